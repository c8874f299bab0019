//! The check of archived blocks immediately before the node prunes its own copies.

use std::time::{Duration, Instant};

use quipu_archive::{Segment, SegmentReader};
use quipu_crypto::id::Height;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::store::Store;

use super::{ArchivingError, NodeArchive};

/// No further segment is read after this time, so that the first one is still freshly checked when it is pruned.
const MAX_CHECK_TIME: Duration = Duration::from_secs(60);

impl NodeArchive {
    /// Reads back the whole segments with the unpruned blocks below `below`, whichever node wrote them, and compares
    /// them with the store. Returns the height below which blocks may be pruned now. Failures are logged and counted.
    pub(crate) fn confirm_below(&self, store: &Store, below: Height) -> Height {
        let from = store.pruned();
        let below = below.min(self.stats.next_height());
        if below <= from || self.stats.writes.is_failing() {
            return from;
        }
        match self.compare(store, from, below) {
            Ok(confirmed) => {
                self.stats.checks.clear("pruning has resumed");
                confirmed
            }
            Err(error) => {
                let consequence = "cannot confirm that the archive has the old blocks; pruning is delayed";
                self.stats.checks.record(consequence, &error);
                from
            }
        }
    }

    fn compare(&self, store: &Store, mut next: Height, below: Height) -> Result<Height, ArchivingError> {
        let archive = self.open()?;
        let started = Instant::now();
        while next < below && started.elapsed() < MAX_CHECK_TIME {
            let last = match &self.ring {
                Some(Ok(ring)) => {
                    let needed = below.previous().unwrap_or(next);
                    let last = archive.segment_length().segment_of(next).last.min(needed);
                    let required = usize::try_from(self.config.ring_copies).unwrap_or(usize::MAX);
                    ring.confirm_copies(last, required, |copy| compare_segment(store, copy).map(drop))?;
                    last
                }
                _ => compare_segment(store, archive.segment(next)?)?,
            };
            next = last.next();
        }
        Ok(next.min(below))
    }
}

/// Reads a whole segment and compares it with the store. Returns its last height.
fn compare_segment(store: &Store, segment: Segment) -> Result<Height, ArchivingError> {
    let mut reader = SegmentReader::new(segment)?;
    while let Some(recorded) = reader.next_block()? {
        if !is_own(store, &recorded)? {
            return Err(ArchivingError::Differs(recorded.height()));
        }
    }
    Ok(reader.segment().name().last)
}

/// Whether the store does not contradict `recorded`. Another node may have archived blocks that this one has not
/// executed yet, and the outcomes of blocks that await backfill are covered only by the segment's seal.
fn is_own(store: &Store, recorded: &RecordedBlock) -> Result<bool, ArchivingError> {
    let view = store.view()?;
    if recorded.height() > view.height() {
        return Ok(true);
    }
    let results = view.results(recorded.height())?;
    let has_same_outcomes = results.is_none_or(|results| results.outcomes == recorded.outcomes());
    Ok(has_same_outcomes && store.has_header_of(recorded.block())?)
}
