//! The archiver thread, which copies executed blocks to the archive.
//!
//! It needs no space on the node's disk, so that it can free a full one. After any error it opens the archive again, and
//! continues where the archive ends or has its first gap. That also covers other nodes that write to the same place, and
//! a place that has lost files.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use quipu_archive::{Archive, ArchiveError, ArchiveWriter, Backend};
use quipu_crypto::id::Height;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::store::schema::Family;
use quipu_ledger::store::{RecordCorruption, Store, StoreError};

use super::{ArchivingError, NodeArchive};
use crate::telemetry::status::SharedStatus;

/// The longest pause between two looks at the chain.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a first failure. It doubles up to the configured interval, but at most to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The pause between two listings is at least this many times as long as a listing takes.
const LISTING_PAUSE_FACTOR: u32 = 100;
/// The upper limit of that pause, because failing storage can make a listing very slow.
const MAX_LISTING_PAUSE: Duration = Duration::from_secs(3600);
/// An incomplete segment with up to this many bytes of blocks is stored at every interval.
const SMALL_SEGMENT_BYTES: usize = 4 * 1024 * 1024;
/// The longest time for which a larger one is not stored.
const MAX_FLUSH_DELAY: Duration = Duration::from_secs(3600);
/// How often the manifest is read while there is nothing to archive, so that failed storage is still noticed.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
const RESUMED: &str = "archiving has resumed";

/// Follows the executed chain with an [`ArchiveWriter`].
pub(crate) struct Archiver {
    pub(crate) archive: NodeArchive,
    /// A handle without an archive.
    pub(crate) store: Store,
    pub(crate) status: Arc<SharedStatus>,
}

impl Archiver {
    /// Runs until the process exits. Errors of the store go to `report`, so that a corrupt block is repaired.
    pub(crate) fn run(&self, report: impl Fn(&StoreError)) {
        let failures = &self.archive.stats.writes;
        let mut backoff = MIN_BACKOFF;
        loop {
            let Err(error) = self.follow();
            if let ArchivingError::Store(error) = &error {
                report(error);
            }
            if !failures.is_failing() {
                backoff = MIN_BACKOFF;
            }
            failures.record("cannot archive blocks; retrying, and pruning nothing meanwhile", &error);
            thread::sleep(backoff);
            backoff = backoff.saturating_mul(2).min(self.interval()).min(MAX_BACKOFF);
        }
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(self.archive.config.interval_seconds)
    }

    /// Opens the archive and appends to it, until something fails.
    fn follow(&self) -> Result<Infallible, ArchivingError> {
        let backend = self.archive.connect()?;
        let mut writer = self.open_writer(&backend)?;
        self.archive.stats.set_archived(writer.stored());
        let mut tail = ShortSegment::resumed(&writer)?;
        let mut listed = (Instant::now(), self.interval());
        let mut probed_at = Instant::now();
        loop {
            if listed.0.elapsed() >= listed.1 {
                let started = Instant::now();
                self.check_nothing_is_lost(&backend, &writer)?;
                let pause = started.elapsed().saturating_mul(LISTING_PAUSE_FACTOR);
                listed = (Instant::now(), pause.min(MAX_LISTING_PAUSE).max(self.interval()));
            }
            // Taken before the executed height, so that it is likely to be for a block that is pushed.
            let certificate = self.store.newest_certificate()?;
            let executed = self.store.view()?.height();
            self.check_same_chain(&writer, executed)?;
            if writer.stored() < Some(executed) || probed_at.elapsed() >= PROBE_INTERVAL {
                // A segment must not be written to a place that has lost its manifest, such as an empty mount point.
                Archive::open(Arc::clone(&backend))?;
                probed_at = Instant::now();
            }
            while writer.next_height() <= executed {
                self.push_next(&mut writer, &mut tail)?;
            }
            if let Some(certificate) = certificate {
                self.write(&mut writer, |writer| writer.certify(&certificate))?;
            }
            // While the disk is full, the segment cannot grow, and only archived blocks can be pruned.
            let is_due = tail.is_due(self.interval()) || self.status.disk_full().is_some();
            if is_due && self.write(&mut writer, ArchiveWriter::flush)? {
                tail.on_stored();
            }
            writer.update_manifest_if_due()?;
            self.archive.stats.writes.clear(RESUMED);
            thread::sleep(self.interval().min(MAX_POLL_INTERVAL));
        }
    }

    fn open_writer(&self, backend: &Arc<dyn Backend>) -> Result<ArchiveWriter, ArchivingError> {
        let NodeArchive { config, dir, .. } = &self.archive;
        if matches!(Archive::open(Arc::clone(backend)), Err(ArchiveError::NoArchive(_))) {
            self.archive.stats.set_archived(None);
            // A node that has pruned cannot fill a new archive, so it leaves the place untouched.
            if self.store.pruned() > Height(1) {
                return Err(ArchivingError::Pruned(Height(1)));
            }
            if let Some(record) = config.record_of_archive(dir) {
                return Err(ArchivingError::Vanished(record));
            }
        }
        let archive = Archive::open_or_create(Arc::clone(backend), self.archive.network, config.segment_length()?)?;
        config.record_archive(dir);
        let store = self.store.clone();
        let read_block = move |height| read_own(&store, height).map_err(io::Error::other);
        Ok(ArchiveWriter::open_streaming(archive, read_block)?)
    }

    fn check_nothing_is_lost(&self, backend: &Arc<dyn Backend>, writer: &ArchiveWriter) -> Result<(), ArchivingError> {
        let last = Archive::open(Arc::clone(backend))?.list()?.last();
        if last < writer.stored() {
            self.archive.stats.set_archived(last);
            return Err(ArchivingError::Lost(self.archive.stats.next_height()));
        }
        Ok(())
    }

    /// Compares the writer's last block with this node's, unless the archive is ahead.
    fn check_same_chain(&self, writer: &ArchiveWriter, executed: Height) -> Result<(), ArchivingError> {
        match writer.context().map(|context| context.tip().id()) {
            Some(last) if last.height <= executed && self.store.block_id(last.height)? != Some(last) => {
                Err(ArchivingError::Differs(last.height))
            }
            _ => Ok(()),
        }
    }

    fn push_next(&self, writer: &mut ArchiveWriter, tail: &mut ShortSegment) -> Result<(), ArchivingError> {
        let height = writer.next_height();
        let recorded = read_own(&self.store, height)?;
        self.write(writer, |writer| writer.push(&recorded))?;
        if let Some(certificate) = self.store.certificate(height)? {
            self.write(writer, |writer| writer.certify(&certificate))?;
        }
        if writer.archive().segment_length().segment_of(height).first == height {
            tail.bytes = 0;
            tail.stored_bytes = 0;
        }
        tail.bytes = tail.bytes.saturating_add(recorded.block().size());
        Ok(())
    }

    /// Makes one call of the writer and publishes its progress. Returns whether it stored a segment.
    fn write(
        &self,
        writer: &mut ArchiveWriter,
        call: impl FnOnce(&mut ArchiveWriter) -> Result<(), ArchiveError>,
    ) -> Result<bool, ArchiveError> {
        let stats = &self.archive.stats;
        let stored = writer.stored();
        let bytes = writer.totals().bytes;
        let result = call(writer);
        let written = writer.totals().bytes.saturating_sub(bytes);
        stats.written_bytes.fetch_add(written, Ordering::Relaxed);
        stats.set_archived(writer.stored());
        result?;
        let has_stored = writer.stored() != stored;
        if has_stored {
            // Catching up can take hours, and pruning should not wait for its end.
            stats.writes.clear(RESUMED);
        }
        Ok(has_stored)
    }
}

fn read_own(store: &Store, height: Height) -> Result<RecordedBlock, ArchivingError> {
    if store.check_known(height, height).is_err() {
        return Err(ArchivingError::NotBackfilled(height));
    }
    let block = match store.block(height) {
        Err(StoreError::NotHere { .. }) => return Err(ArchivingError::Pruned(height)),
        block => block?,
    };
    let results = store.view()?.results(height)?;
    let outcomes = results.map_or_else(Vec::new, |results| results.outcomes);
    let recorded = block.and_then(|block| RecordedBlock::new(block, outcomes).ok());
    Ok(recorded.ok_or_else(|| StoreError::DamagedRecord {
        family: Family::Results.name(),
        key: height.to_string(),
        error: RecordCorruption::Dangling,
    })?)
}

/// Decides when to store the incomplete last segment. Each time uploads all of it, so a large one must grow by half
/// first, which limits the uploads to about three times its size.
struct ShortSegment {
    bytes: usize,
    stored_bytes: usize,
    /// `None` until this writer has stored it.
    stored_at: Option<Instant>,
}

impl ShortSegment {
    fn resumed(writer: &ArchiveWriter) -> Result<Self, ArchiveError> {
        let last = writer.stored().map(|last| writer.archive().segment(last)).transpose()?;
        let bytes = last.map_or(0, |segment| usize::try_from(segment.bytes()).unwrap_or(usize::MAX));
        Ok(Self { bytes, stored_bytes: bytes, stored_at: None })
    }

    fn is_due(&self, interval: Duration) -> bool {
        self.stored_at.is_none_or(|at| self.is_due_after(at.elapsed(), interval))
    }

    fn is_due_after(&self, waited: Duration, interval: Duration) -> bool {
        let has_grown = self.bytes.saturating_sub(self.stored_bytes) >= self.stored_bytes / 2;
        waited >= interval && (self.bytes <= SMALL_SEGMENT_BYTES || has_grown || waited >= MAX_FLUSH_DELAY)
    }

    fn on_stored(&mut self) {
        self.stored_bytes = self.bytes;
        self.stored_at = Some(Instant::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_growing_segment_is_uploaded_only_a_few_times_over() {
        const MIB: usize = 1024 * 1024;
        let interval = Duration::from_secs(30);
        let mut tail = ShortSegment { bytes: MIB, stored_bytes: MIB, stored_at: None };
        assert!(tail.is_due_after(interval, interval) && !tail.is_due_after(interval / 2, interval));
        let mut uploaded = 0;
        for mib in 1..=1024 {
            tail.bytes = mib * MIB;
            if tail.is_due_after(interval, interval) {
                uploaded += mib;
                tail.on_stored();
            }
        }
        assert!((1024..=3 * 1024).contains(&uploaded), "{uploaded} MiB");
        assert!(tail.is_due_after(MAX_FLUSH_DELAY, interval));
    }
}
