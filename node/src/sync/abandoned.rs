//! Finds and records that a forced recovery has discarded blocks which this node has executed.
//!
//! Such a node can never follow the network again, and its blocks, results and values look like true ones. So it halts, and a
//! file in its directory keeps it from starting.

use std::path::Path;

use quipu_client::Client;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::atomic_file::{self, WriteOptions};
use quipu_ledger::receipt::{VerifiedCertification, VerifyPolicy};
use quipu_ledger::store::Store;

use super::membership_query::REQUEST_TIMEOUT;

const FILE: &str = "abandoned";
const EXPLANATION: &str = "a forced recovery has discarded blocks that this node had committed. Replace the node with \
                           `quipu node replace`; `quipu export` still reads the discarded blocks from its directory";

/// How many uncertified blocks of the survivor a node fetches to compare the chains.
const MAX_UNCERTIFIED_BLOCKS: usize = 256;

/// The height of a recovery in `proof` that does not continue the executed blocks in `store`. `peer` has sent the proof.
pub(super) async fn discarding_recovery(store: &Store, proof: &VerifiedCertification, peer: &Client) -> Option<Height> {
    let executed = store.header(store.view().ok()?.height()).ok()??;
    // Of two chains that both had a recovery, the one with the later term is the network's.
    if proof.block.term <= executed.term {
        return None;
    }
    let is_proven = |height, hash: Hash| {
        proof.check_policy(&VerifyPolicy { trust: Some((height, hash)), not_before: None }).is_ok()
    };
    for recovery in &proof.recoveries {
        let height = recovery.height;
        let differs = if height <= executed.height {
            !is_proven(height, store.header(height).ok()??.hash())
        } else if recovery.certified < executed.height {
            // The survivor may have had blocks that were never committed, in place of this node's last ones.
            let reader = peer.reader(REQUEST_TIMEOUT);
            let mut link = None;
            for at in (executed.height.next().0..=height.0).rev().take(MAX_UNCERTIFIED_BLOCKS) {
                let recorded = reader.block(Height(at)).await.ok()?;
                let hash = recorded.block().hash();
                if !link.map_or_else(|| is_proven(height, hash), |(_, parent)| parent == hash) {
                    return None;
                }
                link = Some((Height(at), recorded.block().header().previous));
            }
            link.is_some_and(|(at, parent)| at == executed.height.next() && parent != executed.hash())
        } else {
            false
        };
        if differs {
            return Some(height);
        }
    }
    None
}

/// Saves the record in the node directory `dir`, and returns the reason to halt. `recovery` is the recovery block's height.
pub(crate) fn save(dir: &Path, recovery: Height) -> String {
    let reason = format!("the network's block {recovery} does not continue this node's chain: {EXPLANATION}");
    if let Err(error) = atomic_file::write(&dir.join(FILE), format!("{reason}\n").as_bytes(), WriteOptions::default()) {
        tracing::error!(%error, "cannot record that the chain is abandoned; do not start this node again");
    }
    reason
}

/// Why the node in `dir` must not start, if it has the record.
pub(crate) fn saved_reason(dir: &Path) -> Option<String> {
    let file = dir.join(FILE);
    file.exists().then(|| format!(
        "{EXPLANATION}. The file {} records this; delete it only if the recovered chain is lost too, to recover from this node",
        file.display()
    ))
}
