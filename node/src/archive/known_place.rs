//! The node's record of the place at which it has had an archive.
//!
//! The mount point of a volume that is not mounted looks like a new place. An archive that the node started there would be
//! hidden once the volume is back, together with the only copies of the blocks that the node has pruned meanwhile.

use std::path::{Path, PathBuf};
use std::{fs, io};

use quipu_ledger::atomic_file::{self, WriteOptions};
use quipu_ledger::backup::STORE_DIR;

use crate::config::ArchiveConfig;

/// The file in the node directory. It holds `archive.place`.
const FILE: &str = "archive.place";

/// Where the node in `dir` may have the record. A node that was made from a backup has it in its store's directory.
fn record_files(dir: &Path) -> [PathBuf; 2] {
    [dir.join(FILE), dir.join(STORE_DIR).join(FILE)]
}

/// Copies the record of the node in `dir`, if it has one, into the store of the unfinished backup in `backup`.
pub(crate) fn copy_record(dir: &Path, backup: &Path) -> io::Result<()> {
    let Some(record) = record_files(dir).into_iter().find(|file| file.exists()) else { return Ok(()) };
    let [_, copy] = record_files(backup);
    fs::copy(record, &copy)?;
    fs::File::open(copy)?.sync_all()
}

impl ArchiveConfig {
    /// The file in which the node in `dir` has recorded that this place had an archive, if it has.
    #[doc(hidden)] // For `quipu doctor`.
    #[must_use]
    pub fn record_of_archive(&self, dir: &Path) -> Option<PathBuf> {
        let names_place =
            |file: &PathBuf| fs::read_to_string(file).is_ok_and(|place| place.trim_end() == self.place.trim_end());
        record_files(dir).into_iter().find(names_place)
    }

    /// Records that the place has an archive. A ring needs no record, because it is meant to be refilled.
    pub(super) fn record_archive(&self, dir: &Path) {
        let [own, from_backup] = record_files(dir);
        if self.ring_peers().is_some() || self.record_of_archive(dir).as_ref() == Some(&own) {
            return;
        }
        let text = format!("{}\n", self.place);
        // A full disk must not stop the archiver, which may be the way to free it.
        match atomic_file::write(&own, text.as_bytes(), WriteOptions::default()) {
            // The operator then has only one file to delete.
            Ok(()) => drop(fs::remove_file(from_backup)),
            Err(error) => tracing::warn!(%error, "cannot record the archive's place in the node's directory"),
        }
    }
}
