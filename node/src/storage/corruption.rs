//! Reporting of corrupt blocks. When a stored block cannot be read, the replica is given its height and hash, so that
//! the engine fetches it from a peer. The reader either waits for the repair or returns an error.
//!
//! Invariant: a corrupt block is never treated as absent.
//!
//! Derived data cannot be repaired this way, because peers cannot send it. A wrong answer is worse than none, so a node
//! that cannot read a derived record during execution halts and names the record.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam_channel::Sender;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::block::{Block, Header};
use quipu_ledger::membership::Membership;
use quipu_ledger::rules::Ancestors;
use quipu_ledger::store::{BlockCorruption, Store, StoreError};

use crate::inbox::LoopEvent;
use crate::replica::Event;

/// How often a waiting reader checks whether the block has been repaired.
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often a waiting reader repeats its report, in case the engine dropped it because too many repairs were pending.
const REPORT_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a read is retried while the process lacks file descriptors, memory or permissions.
const READ_RETRY_TIMEOUT: Duration = Duration::from_secs(10);

/// Counters of corrupt and repaired blocks since startup, and the scrubber's progress.
#[derive(Debug, Default)]
pub struct CorruptionStats {
    /// The number of times a corrupt block was reported.
    pub damaged: AtomicU64,
    /// The number of blocks that were repaired.
    pub repaired: AtomicU64,
    /// The number of blocks that the scrubber has read.
    pub scrubbed: AtomicU64,
    /// When the scrubber's last complete pass ended, in milliseconds since the Unix epoch. Zero if none has.
    pub passed: AtomicU64,
}

impl CorruptionStats {
    /// Returns when the scrubber's last complete pass ended, if there was one.
    #[must_use]
    pub fn last_scrub_time(&self) -> Option<TimeMs> {
        let passed = self.passed.load(Ordering::Relaxed);
        (passed > 0).then_some(TimeMs(passed))
    }
}

/// Reports corrupt blocks to the replica for repair. Cheap to clone.
#[derive(Clone, Debug)]
pub struct CorruptionReporter {
    store: Store,
    events: Sender<LoopEvent>,
    stats: Arc<CorruptionStats>,
}

impl CorruptionReporter {
    /// Creates a reporter for `store` that sends its reports to the event loop through `events`.
    #[must_use]
    pub fn new(store: Store, events: Sender<LoopEvent>) -> Self {
        let stats = Arc::default();
        Self { store, events, stats }
    }

    pub(super) const fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the corruption and repair counters.
    #[must_use]
    pub fn stats(&self) -> &CorruptionStats {
        &self.stats
    }

    /// Requests a repair if `error` is about a corrupt block, and ignores other errors. Returns `false` if the event
    /// loop is gone.
    pub fn report(&self, error: &StoreError) -> bool {
        let StoreError::DamagedBlock { height, damage } = error else {
            return true;
        };
        match self.store.to_restore(*height) {
            Some((at, hash)) if error.is_environmental() => self.request_repair_after_io_error(at, hash, error),
            None if error.is_environmental() => {
                tracing::warn!(%error, "reading a stored block failed; check the disk");
                true
            }
            Some((at, hash)) => {
                tracing::error!(height = %at, %hash, %damage, "a stored block is corrupt; fetching it from a peer");
                self.request_repair(at, hash)
            }
            None => {
                tracing::error!(%height, %damage, "a stored block was corrupt, but is readable again");
                true
            }
        }
    }

    /// Counts the block with `hash` at `height` as corrupt and requests its repair. Returns `false` if the event loop
    /// is gone.
    pub fn request_repair(&self, height: Height, hash: Hash) -> bool {
        self.stats.damaged.fetch_add(1, Ordering::Relaxed);
        self.send_repair_request(height, hash)
    }

    /// Requests a block that the device cannot read. A new copy gets around a bad sector, but the block does not count
    /// as corrupt.
    pub(crate) fn request_repair_after_io_error(&self, height: Height, hash: Hash, error: &StoreError) -> bool {
        tracing::error!(%height, %error, "I/O error on a stored block; fetching it from a peer. Check the disk");
        self.send_repair_request(height, hash)
    }

    fn send_repair_request(&self, height: Height, hash: Hash) -> bool {
        let event = LoopEvent::Replica(Event::Damaged { height, hash });
        self.events.send(event).is_ok()
    }

    fn read_or_report<T>(&self, read: impl FnOnce(&Store) -> Result<Option<T>, StoreError>) -> Option<T> {
        read(&self.store).unwrap_or_else(|error| {
            self.report(&error);
            None
        })
    }

    /// Reads a block that must exist. If it is corrupt, requests a repair and waits for it.
    ///
    /// # Errors
    /// Returns any error other than a corrupt block; one that is caused by the environment, such as a lack of file
    /// descriptors, is first retried for 10 seconds. Returns the corruption error too if the event loop is gone.
    pub fn wait_for(&self, height: Height) -> Result<Block, StoreError> {
        let mut reported_at: Option<Instant> = None;
        let started = Instant::now();
        loop {
            let error = match self.store.block(height) {
                Ok(Some(block)) => return Ok(block),
                Ok(None) => StoreError::DamagedBlock { height, damage: BlockCorruption::NoHeader },
                Err(error) => error,
            };
            let may_be_transient = error.is_environmental() && started.elapsed() < READ_RETRY_TIMEOUT;
            if !may_be_transient && !matches!(error, StoreError::DamagedBlock { .. }) {
                return Err(error);
            }
            if reported_at.is_none_or(|reported_at| reported_at.elapsed() >= REPORT_RETRY_INTERVAL) {
                reported_at = Some(Instant::now());
                if !self.report(&error) {
                    return Err(error);
                }
            }
            thread::sleep(REPAIR_POLL_INTERVAL);
        }
    }
}

/// Gives access to the stored chain, to verify certificates of earlier blocks. A corrupt block is reported, and reads
/// as `None` until it is repaired.
impl Ancestors for CorruptionReporter {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        let header = self.read_or_report(|store| store.header(height))?;
        Some((header.hash(), header))
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        let block = self.read_or_report(|store| store.block(height))?;
        block.membership().cloned().map(Arc::new)
    }
}
