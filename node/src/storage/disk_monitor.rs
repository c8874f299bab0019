//! Keeps the watch over free space: below the floor a node takes no blocks and hands over, before a write can fail.
//!
//! Invariant: the replica is told at each crossing, never in between; a node that was below the floor goes on only with
//! an eighth more than the floor, so that it does not flap. Leaves what follows from it to the engine (D-8).
//! Where a write fails all the same and the store holds its writers for it, the node ends as at any failed write.
//! Also says what room a copy of the store needs.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use crossbeam_channel::Sender;
use quipu_ledger::store::Store;

use crate::inbox::RunEvent;
use crate::replica::Event;
use crate::telemetry::status::SharedStatus;

/// How often the file system is asked: it costs a few microseconds, and no disk writes a floor full in that time.
const EVERY: Duration = Duration::from_millis(100);

/// How long the store may hold its writers for a write that failed. A merge that failed and is tried again, beside
/// writers who are held because the disk is slow, is over sooner.
const PATIENCE: Duration = Duration::from_secs(5);

/// Watches until the replica is gone, or the store takes no more.
pub fn run(store: &Store, floor: u64, events: &Sender<RunEvent>, status: &SharedStatus) {
    let mut watch = Watch { floor, enough: true };
    let mut held = Held::default();
    loop {
        if let Some(why) = held.look(store) {
            return drop(events.send(RunEvent::Broken(why)));
        }
        let crossed = match store.free_space() {
            Ok(free) => {
                status.set(|node| node.disk.free = free);
                watch.look(free).map(|enough| (enough, free))
            }
            Err(error) => {
                let gone = events.send(RunEvent::Broken(format!("the store's disk does not answer: {error}")));
                return drop(gone);
            }
        };
        if let Some((enough, free)) = crossed {
            status.set(|node| node.disk.full = !enough);
            if enough {
                tracing::info!(free, floor, "the disk has room again: the node takes blocks");
            } else {
                tracing::error!(free, floor, dir = %store.dir().display(),
                    "the disk is nearly full: the node takes no blocks and does not lead until there is room");
            }
            if events.send(RunEvent::Replica(Event::Space { enough })).is_err() {
                return;
            }
        }
        thread::sleep(EVERY);
    }
}

/// Whether the store holds its writers for a write of its own that failed.
#[derive(Default)]
struct Held {
    /// Writes that had failed when writers were last let through: what has passed is no reason any more.
    failed: u64,
    since: Option<Instant>,
}

impl Held {
    /// Why the node cannot go on, where that has lasted for too long.
    fn look(&mut self, store: &Store) -> Option<String> {
        match store.stopped_and_failed() {
            Ok((stopped, failed)) => self.lasts(stopped, failed, Instant::now()).then(|| {
                let log = store.dir().join("LOG");
                format!(
                    "the store takes no writes since one in the background failed; is the disk full? {} says more",
                    log.display()
                )
            }),
            Err(error) => Some(format!("the store does not answer: {error}")),
        }
    }

    fn lasts(&mut self, stopped: bool, failed: u64, now: Instant) -> bool {
        if !stopped {
            (self.failed, self.since) = (failed, None);
        }
        if failed <= self.failed {
            return false;
        }
        let since = *self.since.get_or_insert(now);
        now.saturating_duration_since(since) >= PATIENCE
    }
}

/// Room on a file system, bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Room {
    /// What there is.
    pub free: u64,
    /// What is asked for.
    pub needed: u64,
}

/// The room that a copy of the store in `dir` needs: on the store's own file system only for the `in_memory` bytes that
/// are written for it, for the files are shared; elsewhere for the files as well.
///
/// # Errors
/// Where the file system does not answer.
pub fn for_copy(store: &Store, dir: &Path, in_memory: u64) -> io::Result<Room> {
    let answer = rustix::fs::statvfs(dir)?;
    let free = answer.f_bavail.saturating_mul(answer.f_frsize);
    let mut needed = in_memory;
    if fs::metadata(dir)?.dev() != fs::metadata(store.dir())?.dev() {
        for entry in fs::read_dir(store.dir())? {
            // A table may go while the list is read: then it is not copied either.
            needed = needed.saturating_add(entry?.metadata().map_or(0, |file| file.len()));
        }
    }
    Ok(Room { free, needed })
}

/// What was seen last.
struct Watch {
    floor: u64,
    enough: bool,
}

impl Watch {
    /// Whether there is enough now, where that is news.
    fn look(&mut self, free: u64) -> Option<bool> {
        let wanted = if self.enough {
            self.floor
        } else {
            self.floor.saturating_add(self.floor / 8)
        };
        let enough = free >= wanted;
        (enough != std::mem::replace(&mut self.enough, enough)).then_some(enough)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_crossing_is_told_once_and_a_little_more_than_the_floor_ends_it() {
        let mut watch = Watch {
            floor: 800,
            enough: true,
        };
        let seen = [900, 800, 799, 0, 800, 899, 900, 800, 799].map(|free| watch.look(free));
        let told = [None, None, Some(false), None, None, None, Some(true), None, Some(false)];
        assert_eq!(seen, told);
    }

    #[test]
    fn writers_are_held_for_ever_only_by_a_write_that_has_just_failed() {
        let (mut held, begun) = (Held::default(), Instant::now());
        let mut lasts = |stopped, failed, seconds| held.lasts(stopped, failed, begun + Duration::from_secs(seconds));
        assert!(!lasts(false, 0, 0));
        // A slow disk, without a failure.
        assert!(!lasts(true, 0, 1) && !lasts(true, 0, 100));
        // A failure that has passed, and a slow disk after it.
        assert!(!lasts(true, 1, 101) && !lasts(false, 1, 102) && !lasts(true, 1, 103) && !lasts(true, 1, 200));
        // The next one lasts.
        assert!(!lasts(true, 2, 201) && !lasts(true, 2, 205) && lasts(true, 2, 206));
    }

    #[test]
    fn a_floor_of_nothing_is_never_crossed() {
        let mut watch = Watch { floor: 0, enough: true };
        assert_eq!(watch.look(0), None);
    }
}
