//! The file that keeps a node from starting after a forced recovery has removed it, or has discarded its blocks.
//!
//! Such a node can never follow the network again, and its blocks, results and values look like true ones.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use quipu_crypto::id::Height;
use quipu_ledger::atomic_file::{self, WriteOptions};

const FILE: &str = "abandoned";
/// How much of the file is shown.
const MAX_REASON_BYTES: u64 = 1024;

/// What a forced recovery, whose block has the given height, has done to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Abandoned {
    #[error(
        "a forced recovery has removed this node from the network, in block {0}. Set the machine up as a new node, with \
         `quipu node add`; `quipu export` still reads this node's blocks from its directory"
    )]
    Removed(Height),
    #[error(
        "the network's block {0} does not continue this node's chain: a forced recovery has discarded blocks that this \
         node had committed. Replace the node with `quipu node replace`; `quipu export` still reads the discarded blocks \
         from its directory"
    )]
    Discarded(Height),
}

impl Abandoned {
    /// Saves the record in the node directory `dir`.
    pub(super) fn save(self, dir: &Path) {
        let text = format!("{self}\n");
        if let Err(error) = atomic_file::write(&dir.join(FILE), text.as_bytes(), WriteOptions::default()) {
            tracing::error!(%error, "cannot record that the chain is abandoned; do not start this node again");
        }
    }
}

/// Why the node in `dir` must not start, if it has the record.
pub(crate) fn saved_reason(dir: &Path) -> Option<String> {
    let file = dir.join(FILE);
    if !file.exists() {
        return None;
    }
    let mut reason = String::new();
    let read = File::open(&file).and_then(|file| file.take(MAX_REASON_BYTES).read_to_string(&mut reason));
    let reason = if read.is_ok() { reason.trim_end() } else { "a forced recovery has abandoned this node's chain" };
    Some(format!(
        "{reason}. The file {} records this; delete it only if the recovered chain is lost too, to recover from this node",
        file.display()
    ))
}
