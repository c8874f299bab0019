//! The scrubber: a thread that rereads every stored block. It finds corruption and has the engine repair it
//! from a peer, before a reader needs the block and while the peers still have it.
//!
//! It reads from disk, bypassing all caches, at a limited rate. It follows parent hashes down from the last executed
//! block, so it also finds a well-formed block that does not belong to the chain. Its position is kept only in memory,
//! so a restart begins a new pass. After a failure, the pass resumes at the same block.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::store::{BlockCorruption, OnDisk, Store, StoreError, UncachedReader};

use crate::clock;
use crate::config::ScrubRate;
use crate::storage::corruption::CorruptionReporter;
use crate::telemetry::process;

const TASK: &str = "scrubber";
/// How often to check whether a block has been repaired.
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long to wait for a repair. After that the scrubber continues below the block, or tries again later if the
/// block's header is unreadable.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(10);

/// A smaller or pruned block counts as this many bytes, which take about as much CPU time to check as any block does. So
/// the rate limit is a CPU budget too.
const MIN_BLOCK_BYTES: u64 = 8 * 1024;
/// How far the scrubber may catch up after falling behind its rate limit.
const MAX_CATCH_UP: Duration = Duration::from_millis(100);
/// The scrubber sleeps this many times as long as it waited for a CPU, because such waiting means that it delayed other
/// threads too.
const CPU_BACKOFF_FACTOR: u32 = 4;
/// The limit on each such sleep, so that the scrubber makes progress however busy the machine is.
const MAX_CPU_BACKOFF: Duration = Duration::from_millis(250);
/// Sleeps shorter than this are postponed until they add up.
const MIN_SLEEP: Duration = Duration::from_millis(5);

/// Runs the scrubber until the event loop is gone. `scratch` is a directory for its exclusive use.
pub fn run(store: &Store, rate: ScrubRate, corruption: &CorruptionReporter, scratch: &Path) {
    // The block at which the pass has failed, and when it first failed there.
    let mut stuck: Option<((Height, Hash), Instant)> = None;
    loop {
        let mut pass = ScrubPass {
            store,
            damages: corruption,
            tables: open_uncached(store, scratch),
            position: stuck.map(|(position, _)| position),
            has_repaired: false,
        };
        let mut outcome = pass.run(rate);
        // Flush the repaired blocks. Otherwise they stay in the memtable, and the next pass finds the corrupt copies on
        // disk again.
        if pass.has_repaired
            && let Err(error) = store.flush()
        {
            outcome = ScrubOutcome::Failed(format!("cannot flush the repaired blocks to disk: {error}"));
        }
        let position = pass.position;
        drop(pass);
        match outcome {
            ScrubOutcome::Complete => {
                store.tasks().succeeded(TASK);
                corruption.stats().passed.store(clock::wall().get(), Ordering::Relaxed);
                tracing::debug!("the scrubber completed a pass over all stored blocks");
                stuck = None;
                thread::sleep(rate.rest);
            }
            ScrubOutcome::Failed(error) => {
                let at_same_block = stuck.filter(|(before, _)| Some(*before) == position);
                let since = at_same_block.map_or_else(Instant::now, |(_, since)| since);
                // A lasting failure must not keep the scrubber from the blocks above it.
                stuck = position.zip(Some(since)).filter(|_| since.elapsed() < rate.rest);
                thread::sleep(store.tasks().failed(TASK, &error));
            }
            ScrubOutcome::Shutdown => return,
        }
    }
}

/// Opens the tables for uncached reads. If that fails, the scrubber falls back to ordinary cached reads.
fn open_uncached(store: &Store, scratch: &Path) -> Option<UncachedReader> {
    let opened = std::fs::create_dir_all(scratch).map_err(|error| error.to_string());
    let tables = opened.and_then(|()| store.tables(scratch).map_err(|error| error.to_string()));
    tables.inspect_err(|error| tracing::warn!(error, "the scrubber cannot bypass the caches; using cached reads")).ok()
}

/// How a pass ended.
enum ScrubOutcome {
    /// The pass reached block 0.
    Complete,
    /// The pass stopped early, for this reason.
    Failed(String),
    /// The event loop is gone.
    Shutdown,
}

/// One pass down the chain.
struct ScrubPass<'a> {
    store: &'a Store,
    damages: &'a CorruptionReporter,
    tables: Option<UncachedReader>,
    /// The block to check next, or `None` for the last executed one.
    position: Option<(Height, Hash)>,
    /// Whether a block was repaired during this pass.
    has_repaired: bool,
}

impl ScrubPass<'_> {
    fn run(&mut self, rate: ScrubRate) -> ScrubOutcome {
        let Some((mut height, mut hash)) = self.position.or_else(|| last_executed_block(self.store)) else {
            return ScrubOutcome::Failed("cannot read the header of the last executed block".to_owned());
        };
        let mut throttle = ScrubThrottle::new(rate.bytes_per_second);
        loop {
            self.position = Some((height, hash));
            match self.check_block(height, hash) {
                Ok(bytes) => throttle.spend(bytes.max(MIN_BLOCK_BYTES)),
                Err(error) if error.is_environmental() && !matches!(error, StoreError::DamagedBlock { .. }) => {
                    return ScrubOutcome::Failed(format!("cannot read block {height}: {error}"));
                }
                Err(error) if self.repair(height, hash, &error) => {}
                Err(_) => return ScrubOutcome::Shutdown,
            }
            self.damages.stats().scrubbed.fetch_add(1, Ordering::Relaxed);
            let Some(next) = height.previous() else {
                return ScrubOutcome::Complete;
            };
            let Some(parent) = parent_hash(self.store, height, hash) else {
                let error = format!("the header of block {height} is corrupt, and no peer has supplied the block");
                return ScrubOutcome::Failed(error);
            };
            self.store.tasks().succeeded(TASK);
            height = next;
            hash = parent;
        }
    }

    /// Checks that the block at `height` is readable and has `hash`, and returns its size in bytes.
    fn check_block(&self, height: Height, hash: Hash) -> Result<u64, StoreError> {
        match self.tables.as_ref().map(|tables| tables.check_block(height, hash)) {
            Some(Ok(OnDisk::Sound(bytes))) => return Ok(bytes),
            Some(Ok(OnDisk::NotYet)) | None => {}
            Some(Err(error)) => return Err(error),
        }
        match self.store.block(height) {
            Ok(Some(block)) if block.hash() == hash => Ok(u64::try_from(block.size()).unwrap_or(u64::MAX)),
            // The header was read, and this node does not store the body.
            Err(StoreError::NotHere { .. }) => Ok(0),
            Ok(_) => Err(StoreError::DamagedBlock { height, damage: BlockCorruption::Chain }),
            Err(error) => Err(error),
        }
    }

    /// Requests the repair of a corrupt block and waits for it, so that blocks are repaired one at a time. Returns
    /// `false` if the event loop is gone.
    fn repair(&mut self, height: Height, hash: Hash, error: &StoreError) -> bool {
        let repaired = || self.damages.stats().repaired.load(Ordering::Relaxed);
        let before = repaired();
        let started = Instant::now();
        let requested = if error.is_environmental() {
            self.damages.request_repair_after_io_error(height, hash, error)
        } else {
            tracing::error!(%height, %hash, "the scrubber found a corrupt block; fetching it from a peer");
            self.damages.request_repair(height, hash)
        };
        if !requested {
            return false;
        }
        while repaired() == before && started.elapsed() < REPAIR_TIMEOUT {
            thread::sleep(REPAIR_POLL_INTERVAL);
        }
        self.has_repaired |= repaired() > before;
        true
    }
}

/// Returns the height and hash of the last executed block.
fn last_executed_block(store: &Store) -> Option<(Height, Hash)> {
    let height = store.view().ok()?.height();
    let above = store.header(height.next()).ok().flatten().map(|above| above.previous);
    let hash = above.or_else(|| Some(store.block_id(height).ok()??.hash))?;
    Some((height, hash))
}

/// Returns the parent hash from the stored header at `height`, if that header has `hash`.
fn parent_hash(store: &Store, height: Height, hash: Hash) -> Option<Hash> {
    let header = store.header(height).ok()??;
    (header.hash() == hash).then_some(header.previous)
}

/// Limits the scrubber's read rate, and slows it further when the CPUs are busy.
struct ScrubThrottle {
    bytes_per_second: u64,
    /// The time at which the bytes read so far are within the rate limit.
    within_rate_at: Instant,
    /// This thread's total run-queue wait when it last slept.
    waited: Duration,
}

impl ScrubThrottle {
    fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, within_rate_at: Instant::now(), waited: process::run_queue_wait() }
    }

    /// Accounts for `bytes` read, and sleeps if necessary.
    fn spend(&mut self, bytes: u64) {
        let pause = self.sleep_time(bytes, Instant::now(), process::run_queue_wait());
        if pause >= MIN_SLEEP {
            thread::sleep(pause);
            self.waited = process::run_queue_wait();
        }
    }

    /// Returns how long to sleep after reading `bytes`. `total_wait` is this thread's total run-queue wait so far.
    fn sleep_time(&mut self, bytes: u64, now: Instant, total_wait: Duration) -> Duration {
        let cost = bytes.saturating_mul(1_000_000).checked_div(self.bytes_per_second);
        let cost = Duration::from_micros(cost.unwrap_or_default());
        let paid = self.within_rate_at.max(now.checked_sub(MAX_CATCH_UP).unwrap_or(now));
        self.within_rate_at = paid.checked_add(cost).unwrap_or(paid);
        let rate_delay = self.within_rate_at.saturating_duration_since(now);
        let backoff = total_wait.saturating_sub(self.waited).saturating_mul(CPU_BACKOFF_FACTOR);
        rate_delay.max(backoff.min(MAX_CPU_BACKOFF))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn it_keeps_its_pace_and_does_not_make_up_for_an_hour_in_which_it_read_nothing() {
        let mut budget = ScrubThrottle::new(1000);
        let begin = budget.within_rate_at;
        assert_eq!(budget.sleep_time(1000, begin, budget.waited), SECOND);
        assert_eq!(budget.sleep_time(500, begin + SECOND, budget.waited), SECOND / 2);
        assert_eq!(budget.sleep_time(1000, begin + 3600 * SECOND, budget.waited), SECOND - MAX_CATCH_UP);
    }

    #[test]
    fn it_gives_way_in_proportion_but_gets_on_on_the_busiest_machine() {
        let mut budget = ScrubThrottle::new(u64::MAX);
        let begin = budget.within_rate_at;
        let before = budget.waited;
        assert_eq!(budget.sleep_time(1, begin, before), Duration::ZERO);
        assert_eq!(budget.sleep_time(1, begin, before + Duration::from_millis(10)), Duration::from_millis(40));
        assert_eq!(budget.sleep_time(1, begin, before + SECOND), MAX_CPU_BACKOFF);
    }
}
