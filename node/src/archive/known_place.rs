//! The node's record of the place at which it has had an archive.
//!
//! The mount point of a volume that is not mounted looks like a new place. An archive that the node started there would be
//! hidden once the volume is back, together with the only copies of the blocks that the node has pruned meanwhile.

use std::fs;
use std::path::{Path, PathBuf};

use quipu_ledger::atomic_file::{self, WriteOptions};

use crate::config::ArchiveConfig;

/// The file in the node directory. It holds `archive.place`.
const FILE: &str = "archive.place";

impl ArchiveConfig {
    /// The file in which the node in `dir` has recorded that this place had an archive, if it has.
    #[doc(hidden)] // For `quipu doctor`.
    #[must_use]
    pub fn record_of_archive(&self, dir: &Path) -> Option<PathBuf> {
        let file = dir.join(FILE);
        fs::read_to_string(&file).is_ok_and(|place| place.trim_end() == self.place.trim_end()).then_some(file)
    }

    /// Records that the place has an archive. A ring needs no record, because it is meant to be refilled.
    pub(super) fn record_archive(&self, dir: &Path) {
        if self.ring_peers().is_some() || self.record_of_archive(dir).is_some() {
            return;
        }
        let text = format!("{}\n", self.place);
        // A full disk must not stop the archiver, which may be the way to free it.
        if let Err(error) = atomic_file::write(&dir.join(FILE), text.as_bytes(), WriteOptions::default()) {
            tracing::warn!(%error, "cannot record the archive's place in the node's directory");
        }
    }
}
