//! Keeps the scrubber: one slow thread that reads every stored block again, so that damage is found, and repaired from
//! a peer, before a reader needs the block and while the peers still have it.
//!
//! Invariants: it reads what lies on the disk, past every cache; it goes down from the last executed block, from hash
//! to hash, so that it also finds a sound block that does not belong there; it reads no more than it is allowed to. How
//! far it is, it knows in memory only: a start begins a new pass. Leaves getting a block from a peer to the engine.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::store::{BlockDamage, OnDisk, Store, StoreError, Tables};

use crate::clock;
use crate::config::Pace;
use crate::priority::be_least_urgent;
use crate::storage::corruption::Damages;
use crate::telemetry::process;

/// How often it looks whether a block was written back.
const STEP: Duration = Duration::from_millis(2);
/// How long it waits for a damaged block before it goes on below it, or, without its header, begins anew at the top.
const PATIENCE: Duration = Duration::from_secs(10);

/// So long it may read ahead of its pace, or make up for what it could not read in time.
const SLACK: Duration = Duration::from_millis(100);
/// It rests so many times as long as others kept it waiting for a processor: they waited for it as well.
const GIVE_WAY: u32 = 4;
/// But no longer than this at a time, so that it gets on however busy the machine is.
const LONGEST_WAY: Duration = Duration::from_millis(250);
/// Shorter rests are put off until they are worth a sleep.
const SHORTEST_REST: Duration = Duration::from_millis(5);

/// Scrubs until the replica is gone. `scratch` is a directory of its own.
pub fn run(store: &Store, pace: Pace, damages: &Damages, scratch: &Path) {
    be_least_urgent();
    loop {
        let mut pass = Pass {
            store,
            damages,
            tables: open(store, scratch),
            mended: false,
        };
        let ended = pass.run(pace);
        // Or the next pass would find in the tables what was written back since, and still lies in memory.
        if pass.mended
            && let Err(error) = store.flush()
        {
            tracing::error!(%error, "the scrubber could not have the repaired blocks written");
        }
        drop(pass);
        match ended {
            Passed::Whole => {
                damages.tally().passed.store(clock::wall().get(), Ordering::Relaxed);
                tracing::debug!("every stored block was read");
            }
            Passed::Stuck => {}
            Passed::Ended => return,
        }
        thread::sleep(pace.rest);
    }
}

/// The tables as they lie on the disk. Without them it reads as everybody does, which is better than nothing.
fn open(store: &Store, scratch: &Path) -> Option<Tables> {
    let opened = std::fs::create_dir_all(scratch).map_err(|error| error.to_string());
    let tables = opened.and_then(|()| store.tables(scratch).map_err(|error| error.to_string()));
    tables
        .inspect_err(|error| tracing::warn!(error, "the scrubber cannot look past the caches"))
        .ok()
}

/// How a pass ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Passed {
    /// At block 0.
    Whole,
    /// At a header that could not be had again in time, or at a block that the system did not let it read.
    Stuck,
    /// Nobody listens any more.
    Ended,
}

/// One way down the chain.
struct Pass<'a> {
    store: &'a Store,
    damages: &'a Damages,
    tables: Option<Tables>,
    /// Whether a block was written back.
    mended: bool,
}

impl Pass<'_> {
    fn run(&mut self, pace: Pace) -> Passed {
        let Some((mut height, mut hash)) = top(self.store) else {
            return Passed::Stuck;
        };
        let mut budget = Budget::new(pace.bytes_per_second);
        loop {
            match self.look(height, hash) {
                Ok(bytes) => budget.spend(bytes),
                Err(error) if error.is_environmental() && !matches!(error, StoreError::DamagedBlock { .. }) => {
                    tracing::warn!(%height, %error, "the scrubber cannot read the store; it will try again later");
                    return Passed::Stuck;
                }
                Err(error) if self.mend(height, hash, &error) => {}
                Err(_) => return Passed::Ended,
            }
            self.damages.tally().scrubbed.fetch_add(1, Ordering::Relaxed);
            let Some(next) = height.previous() else {
                return Passed::Whole;
            };
            let Some(below) = below(self.store, height, hash) else {
                return Passed::Stuck;
            };
            (height, hash) = (next, below);
        }
    }

    /// How many bytes the block has that belongs there.
    fn look(&self, height: Height, hash: Hash) -> Result<u64, StoreError> {
        match self.tables.as_ref().map(|tables| tables.look(height, hash)) {
            Some(Ok(OnDisk::Sound(bytes))) => return Ok(bytes),
            Some(Ok(OnDisk::NotYet)) | None => {}
            Some(Err(error)) => return Err(error),
        }
        match self.store.block(height) {
            Ok(Some(block)) if block.hash() == hash => Ok(u64::try_from(block.size()).unwrap_or(u64::MAX)),
            // Its header was read, and there is no more of it here.
            Err(StoreError::NotHere { .. }) => Ok(0),
            Ok(_) => Err(StoreError::DamagedBlock {
                height,
                damage: BlockDamage::Chain,
            }),
            Err(error) => Err(error),
        }
    }

    /// Has a damaged block written back, and waits for that: one after the other, however many there are. `false` once
    /// nobody listens.
    fn mend(&mut self, height: Height, hash: Hash, error: &StoreError) -> bool {
        let repaired = || self.damages.tally().repaired.load(Ordering::Relaxed);
        let (before, begin) = (repaired(), Instant::now());
        let asked = if error.is_environmental() {
            self.damages.ask_after_io_error(height, hash, error)
        } else {
            tracing::error!(%height, %hash, "the scrubber found a damaged block; it is asked for");
            self.damages.ask(height, hash)
        };
        if !asked {
            return false;
        }
        while repaired() == before && begin.elapsed() < PATIENCE {
            thread::sleep(STEP);
        }
        self.mended |= repaired() > before;
        true
    }
}

/// The last executed block.
fn top(store: &Store) -> Option<(Height, Hash)> {
    let height = store.view().ok()?.height();
    let above = store.header(height.next()).ok().flatten().map(|above| above.previous);
    let hash = above.or_else(|| Some(store.block_id(height).ok()??.hash))?;
    Some((height, hash))
}

/// What the header of `hash` names below itself, where that is the stored one.
fn below(store: &Store, height: Height, hash: Hash) -> Option<Hash> {
    let header = store.header(height).ok()??;
    (header.hash() == hash).then_some(header.previous)
}

/// What may be read, by the time that passes and by what others leave of the machine.
struct Budget {
    bytes_per_second: u64,
    /// What was read is worth the time up to here.
    paid: Instant,
    /// How long others had kept this thread waiting when it last rested.
    waited: Duration,
}

impl Budget {
    fn new(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            paid: Instant::now(),
            waited: process::kept_waiting(),
        }
    }

    /// Notes that so many bytes were read, and rests for them.
    fn spend(&mut self, bytes: u64) {
        let rest = self.rest(bytes, Instant::now(), process::kept_waiting());
        if rest >= SHORTEST_REST {
            thread::sleep(rest);
            self.waited = process::kept_waiting();
        }
    }

    /// How long to rest after so many bytes, where others have kept this thread `waiting` for so long in all.
    fn rest(&mut self, bytes: u64, now: Instant, waiting: Duration) -> Duration {
        let worth = bytes.saturating_mul(1_000_000).checked_div(self.bytes_per_second);
        let worth = Duration::from_micros(worth.unwrap_or_default());
        let paid = self.paid.max(now.checked_sub(SLACK).unwrap_or(now));
        self.paid = paid.checked_add(worth).unwrap_or(paid);
        let early = self.paid.saturating_duration_since(now);
        let way = waiting.saturating_sub(self.waited).saturating_mul(GIVE_WAY);
        early.max(way.min(LONGEST_WAY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn it_keeps_its_pace_and_does_not_make_up_for_an_hour_in_which_it_read_nothing() {
        let mut budget = Budget::new(1000);
        let begin = budget.paid;
        assert_eq!(budget.rest(1000, begin, budget.waited), SECOND);
        assert_eq!(budget.rest(500, begin + SECOND, budget.waited), SECOND / 2);
        assert_eq!(budget.rest(1000, begin + 3600 * SECOND, budget.waited), SECOND - SLACK);
    }

    #[test]
    fn it_gives_way_in_proportion_but_gets_on_on_the_busiest_machine() {
        let mut budget = Budget::new(u64::MAX);
        let (begin, before) = (budget.paid, budget.waited);
        assert_eq!(budget.rest(1, begin, before), Duration::ZERO);
        assert_eq!(
            budget.rest(1, begin, before + Duration::from_millis(10)),
            Duration::from_millis(40)
        );
        assert_eq!(budget.rest(1, begin, before + SECOND), LONGEST_WAY);
    }
}
