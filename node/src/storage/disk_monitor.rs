//! The free-space monitor. When free space falls below the configured minimum (the floor), the node stops accepting
//! blocks and transfers leadership, before a write can fail. The engine implements that response (D-8 in
//! `docs/consensus.md`).
//!
//! The replica is notified only when the threshold is crossed. To avoid flapping, a node resumes only once free space
//! exceeds the floor by an eighth. If a background write fails anyway and the store stalls its writers, the node halts
//! as it does after any failed write.
//!
//! An administrator can open the space below the floor, the *reserve*, for a few seconds to revoke a member. The node then
//! takes blocks, but still refuses its clients' other transactions.
//!
//! This module also estimates the space that a copy of the store needs.

use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use crossbeam_channel::Sender;
use quipu_ledger::store::Store;

use crate::inbox::LoopEvent;
use crate::replica::Event;
use crate::telemetry::status::SharedStatus;

/// How often free space is checked. A check takes a few microseconds, and no disk can fill the reserve within this
/// interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long the store may stall writes after a background error. A stall that is caused by a slow disk and merely
/// coincides with a retried compaction ends sooner.
const WRITE_STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// An open reserve ends at half of the floor, or at this many free bytes if that is less.
const RESERVE_END_BYTES: u64 = 256 * 1024 * 1024;

/// Runs the monitor until the event loop is gone or the store fails.
pub fn run(store: &Store, floor: u64, events: &Sender<LoopEvent>, status: &SharedStatus) {
    let mut threshold = FreeSpaceThreshold { floor, enough: true };
    let mut stall_detector = WriteStallDetector::default();
    let mut takes_blocks = true;
    loop {
        if let Some(reason) = stall_detector.check(store) {
            return drop(events.send(LoopEvent::Broken(reason)));
        }
        let free = match store.free_space() {
            Ok(free) => free,
            Err(error) => {
                let sent =
                    events.send(LoopEvent::Broken(format!("cannot read the free space of the store's disk: {error}")));
                return drop(sent);
            }
        };
        status.set(|node| node.disk.free = free);
        if let Some(enough) = threshold.update(free) {
            status.set(|node| node.disk.full = !enough);
            store.set_min_free(floor, !enough);
            if enough {
                tracing::info!(free, floor, "free disk space has recovered; accepting blocks again");
            } else {
                tracing::error!(free, floor, dir = %store.dir().display(),
                    "the disk is nearly full; this node will not accept blocks or lead until space is freed");
            }
        }
        let uses_reserve = !threshold.enough && status.reserve.is_open() && free >= RESERVE_END_BYTES.min(floor / 2);
        let enough = threshold.enough || uses_reserve;
        if std::mem::replace(&mut takes_blocks, enough) != enough {
            if uses_reserve {
                tracing::warn!(free, floor, "an administrator has opened the disk's reserve; accepting blocks briefly");
            }
            if events.send(LoopEvent::Replica(Event::Space { enough })).is_err() {
                return;
            }
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Detects that the store has stalled writes because of a background error.
#[derive(Default)]
struct WriteStallDetector {
    /// The number of background errors when writes were last unblocked. Those errors do not explain a later stall.
    known_errors: u64,
    since: Option<Instant>,
}

impl WriteStallDetector {
    /// Returns the reason to halt, if such a stall has lasted too long or the store cannot be queried.
    fn check(&mut self, store: &Store) -> Option<String> {
        match store.stopped_and_failed() {
            Ok((stopped, failed)) => self.has_timed_out(stopped, failed, Instant::now()).then(|| {
                let log = store.dir().join("LOG");
                format!(
                    "the store has stopped accepting writes after a background write failed; check whether \
                         the disk is full, and see {}",
                    log.display()
                )
            }),
            Err(error) => Some(format!("cannot read the store's write status: {error}")),
        }
    }

    fn has_timed_out(&mut self, stopped: bool, failed: u64, now: Instant) -> bool {
        if !stopped {
            self.known_errors = failed;
            self.since = None;
        }
        if failed <= self.known_errors {
            return false;
        }
        let since = *self.since.get_or_insert(now);
        now.saturating_duration_since(since) >= WRITE_STALL_TIMEOUT
    }
}

/// The free and the required space on a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskSpace {
    /// The available space, in bytes.
    pub free: u64,
    /// The required space, in bytes.
    pub needed: u64,
}

/// Estimates the space that a copy of the store in `dir` needs. If the store's files can be hard-linked there, only the
/// `in_memory` bytes that must be flushed count. Otherwise the store's files count too.
///
/// # Errors
/// Fails if the file system cannot be queried.
pub fn space_for_copy(store: &Store, dir: &Path, in_memory: u64) -> io::Result<DiskSpace> {
    let stats = rustix::fs::statvfs(dir)?;
    let free = stats.f_bavail.saturating_mul(stats.f_frsize);
    let mut needed = in_memory;
    if !can_link(store, dir) {
        for entry in fs::read_dir(store.dir())? {
            let entry = entry?;
            if Store::is_index_file(entry.file_name()) {
                continue;
            }
            // A table may be deleted while the directory is being listed. It is then not copied either.
            let file = entry.metadata().ok().filter(fs::Metadata::is_file);
            needed = needed.saturating_add(file.map_or(0, |file| file.len()));
        }
    }
    Ok(DiskSpace { free, needed })
}

/// Tries to hard-link a file of the store into `dir`. Equal device numbers are not enough, because no link can cross a
/// bind mount.
fn can_link(store: &Store, dir: &Path) -> bool {
    let link = dir.join(format!(".link-{}", store.incarnation()));
    let _left_by_a_kill = fs::remove_file(&link);
    fs::hard_link(store.dir().join("CURRENT"), &link).is_ok() && fs::remove_file(link).is_ok()
}

/// The free space at which a node that fell below `floor` accepts blocks again.
pub(crate) const fn resume_level(floor: u64) -> u64 {
    floor.saturating_add(floor / 8)
}

/// The free-space threshold, with hysteresis.
struct FreeSpaceThreshold {
    floor: u64,
    enough: bool,
}

impl FreeSpaceThreshold {
    /// Returns whether there is enough free space, or `None` if that has not changed.
    fn update(&mut self, free: u64) -> Option<bool> {
        let required = if self.enough { self.floor } else { resume_level(self.floor) };
        let enough = free >= required;
        (enough != std::mem::replace(&mut self.enough, enough)).then_some(enough)
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::Height;

    use super::*;
    use crate::sync::peer_set::tests::chain::Chain;

    #[test]
    fn each_crossing_is_told_once_and_a_little_more_than_the_floor_ends_it() {
        let mut watch = FreeSpaceThreshold { floor: 800, enough: true };
        let seen = [900, 800, 799, 0, 800, 899, 900, 800, 799].map(|free| watch.update(free));
        let told = [None, None, Some(false), None, None, None, Some(true), None, Some(false)];
        assert_eq!(seen, told);
    }

    #[test]
    fn writers_are_held_for_ever_only_by_a_write_that_has_just_failed() {
        let mut held = WriteStallDetector::default();
        let begun = Instant::now();
        let mut lasts =
            |stopped, failed, seconds| held.has_timed_out(stopped, failed, begun + Duration::from_secs(seconds));
        assert!(!lasts(false, 0, 0));
        // A slow disk, without a failure.
        assert!(!lasts(true, 0, 1) && !lasts(true, 0, 100));
        // A failure that has passed, and a slow disk after it.
        assert!(!lasts(true, 1, 101) && !lasts(false, 1, 102) && !lasts(true, 1, 103) && !lasts(true, 1, 200));
        // The next one lasts.
        assert!(!lasts(true, 2, 201) && !lasts(true, 2, 205) && lasts(true, 2, 206));
    }

    #[test]
    fn a_copy_needs_space_for_the_files_only_where_they_cannot_be_linked() {
        let home = tempfile::tempdir().unwrap();
        let store = Chain::new().begun(&home.path().join("data"), Height::ZERO);
        assert_eq!(space_for_copy(&store, home.path(), 7).unwrap().needed, 7);
        assert_eq!(fs::read_dir(home.path()).unwrap().count(), 1);
        // The device is the same, as with a bind mount, but the link fails.
        fs::create_dir(home.path().join(format!(".link-{}", store.incarnation()))).unwrap();
        assert!(space_for_copy(&store, home.path(), 7).unwrap().needed > 7);
    }

    #[test]
    fn a_floor_of_nothing_is_never_crossed() {
        let mut watch = FreeSpaceThreshold { floor: 0, enough: true };
        assert_eq!(watch.update(0), None);
    }
}
