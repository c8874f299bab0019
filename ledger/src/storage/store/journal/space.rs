//! The estimate of the disk space that building the index takes.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::checkpoint::{self, CACHE_FILE};
use super::key_tree::MAX_SLOTS;
use super::leaf::Slot;
use super::runs::EntryRef;
use super::{cache, widen};
use crate::storage::store::{ReadView, Store, StoreError, StoreOptions};

/// The estimate reads at most this many evenly spaced samples of the journal.
const SAMPLES: u64 = 1024;
/// The consecutive entries in a sample.
const SAMPLE_ENTRIES: usize = 256;
/// The most that a killed process can have kept of the cache in memory only.
const UNWRITTEN_BYTES: u64 = 2 << 20;
/// What RocksDB preallocates for its MANIFEST.
const MANIFEST_BYTES: u64 = 4 << 20;

/// The bytes that some entries add to the index's files.
#[derive(Default)]
struct FileSizes {
    cache: u64,
    checkpoint: u64,
}

impl Store {
    /// Estimates by how many bytes the store's directory grows if the store is opened with `options` and builds its key
    /// index. That includes what RocksDB preallocates. The store may be read-only.
    ///
    /// Returns 0 if there is no journal, or if the index is built. An index that only rewrites its files, as after a
    /// crash, counts as built.
    ///
    /// # Errors
    /// If the journal cannot be read.
    pub fn space_for_index(&self, options: &StoreOptions) -> Result<u64, StoreError> {
        let cache_bytes = fs::metadata(self.dir().join(CACHE_FILE)).ok().map(|file| file.len());
        let saved = checkpoint::saved_extent(self.dir()).filter(|(_, bytes)| Some(*bytes) <= cache_bytes);
        let (saved_entries, saved_bytes) = saved.unwrap_or_default();
        let added = measure(&self.view()?, saved_entries)?;
        let reused = cache_bytes.unwrap_or(0).saturating_sub(saved_bytes);
        // The quarter allows for the error of sampling.
        let tolerance = cache_bytes.map_or(0, |_| UNWRITTEN_BYTES.saturating_add(reused / 4));
        let cache = added.cache.saturating_sub(reused);
        if cache <= tolerance {
            return Ok(0);
        }
        // A leaf takes up to a third more in memory than in the checkpoint, and up to twice as much in a page.
        let resident = (widen(self.index_memory()) / 4).saturating_mul(3);
        let pages = added.checkpoint.saturating_sub(resident).saturating_mul(2);
        // A checkpoint is written before the previous one is removed.
        let checkpoints = added.checkpoint.saturating_mul(2);
        let preallocation = widen(options.write_buffers)
            .min(options.max_wal)
            .saturating_add(MANIFEST_BYTES)
            .saturating_sub(preallocated(self.dir()));
        Ok([pages, checkpoints, preallocation].into_iter().fold(cache, u64::saturating_add))
    }
}

/// The sizes for the entries from index `from` on. A deleted key still counts, because a build passes through the time
/// when it existed.
fn measure(view: &ReadView<'_>, from: u64) -> Result<FileSizes, StoreError> {
    let end = view.journal_size()?;
    let count = end.saturating_sub(from);
    let step = usize::try_from(count.div_ceil(SAMPLES)).unwrap_or(usize::MAX);
    let mut sampled = 0_u64;
    let mut sizes = FileSizes::default();
    for start in (from..end).step_by(step.max(SAMPLE_ENTRIES)) {
        for record in view.journal_entries(start)?.take(SAMPLE_ENTRIES) {
            let (_, bytes) = record?;
            sampled = sampled.saturating_add(1);
            let Some(entry) = EntryRef::parse(&bytes).filter(EntryRef::starts_active) else {
                continue;
            };
            sizes.cache = sizes.cache.saturating_add(widen(cache::record_bytes(bytes.len())));
            if !entry.starts_group() {
                // A new key has a slot, and a share of the first key of a leaf that is at least half full.
                let share = entry.key.unwrap_or_default().len().div_ceil(MAX_SLOTS / 2);
                let key_bytes = widen(share.saturating_add(size_of::<Slot>()));
                sizes.checkpoint = sizes.checkpoint.saturating_add(key_bytes);
            }
        }
    }
    let scale = |bytes: u64| bytes.saturating_mul(count).checked_div(sampled).unwrap_or(0);
    Ok(FileSizes {
        cache: scale(sizes.cache),
        // The Merkle trees take less than half a byte for each entry.
        checkpoint: scale(sizes.checkpoint).saturating_add(count / 2),
    })
}

/// The bytes that the files in `dir` occupy beyond their length. An open store has them, and a killed one leaves them.
fn preallocated(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.metadata().ok())
        .map(|file| file.blocks().saturating_mul(512).saturating_sub(file.len()))
        // Every file is rounded up to whole blocks.
        .filter(|bytes| *bytes >= 1 << 20)
        .fold(0, u64::saturating_add)
}
