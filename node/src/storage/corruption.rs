//! Keeps what is done when a stored block cannot be read: the replica is told which block of which hash is missing, so
//! that the engine gets it from a peer; whoever needs it waits, or says so.
//!
//! Invariant: a damaged block is never taken for an absent one. Derived records are not blocks: nobody can send them,
//! and a wrong answer is worse than none, so a node that cannot read one it executes from stops, and says which.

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
use quipu_ledger::store::{BlockDamage, Store, StoreError};

use crate::inbox::RunEvent;
use crate::replica::Event;

/// How often whoever waits for a block looks whether it was written back.
const LOOK: Duration = Duration::from_millis(20);
/// How often it tells again, should the engine have had too many at once.
const TELL_AGAIN: Duration = Duration::from_secs(1);
/// How long a read is retried while the process lacks file descriptors, memory or permissions.
const RETRY_FOR: Duration = Duration::from_secs(10);

/// How blocks were found and repaired since the start, and how far the scrubber is.
#[derive(Debug, Default)]
pub struct Tally {
    /// Blocks that were found damaged.
    pub damaged: AtomicU64,
    /// Blocks that were written back.
    pub repaired: AtomicU64,
    /// Blocks that the scrubber has read.
    pub scrubbed: AtomicU64,
    /// When its last whole pass ended, ms; zero for none yet.
    pub passed: AtomicU64,
}

impl Tally {
    /// When the scrubber's last whole pass ended.
    #[must_use]
    pub fn passed(&self) -> Option<TimeMs> {
        let passed = self.passed.load(Ordering::Relaxed);
        (passed > 0).then_some(TimeMs(passed))
    }
}

/// Tells the replica of damaged blocks. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Damages {
    store: Store,
    events: Sender<RunEvent>,
    tally: Arc<Tally>,
}

impl Damages {
    /// A reporter for this store.
    #[must_use]
    pub fn new(store: Store, events: Sender<RunEvent>) -> Self {
        let tally = Arc::default();
        Self { store, events, tally }
    }

    /// What was found and repaired.
    #[must_use]
    pub fn tally(&self) -> &Tally {
        &self.tally
    }

    /// Tells what `error` says of a block; nothing where it is about something else. `false` once nobody listens.
    pub fn tell(&self, error: &StoreError) -> bool {
        let StoreError::DamagedBlock { height, damage } = error else {
            return true;
        };
        match self.store.to_restore(*height) {
            Some((at, hash)) if error.is_environmental() => self.ask_after_io_error(at, hash, error),
            None if error.is_environmental() => {
                tracing::warn!(%error, "reading a stored block failed; check the disk");
                true
            }
            Some((at, hash)) => {
                tracing::error!(height = %at, %hash, %damage, "a stored block is damaged; it is asked for");
                self.ask(at, hash)
            }
            None => {
                tracing::error!(%height, %damage, "a stored block was damaged, and can be read now");
                true
            }
        }
    }

    /// Asks for the block of `hash` at `height`; `false` once nobody listens.
    pub fn ask(&self, height: Height, hash: Hash) -> bool {
        self.tally.damaged.fetch_add(1, Ordering::Relaxed);
        self.request(height, hash)
    }

    /// Asks for a block that the device cannot read. A new copy gets around a bad sector, but the block does not count
    /// as corrupt.
    pub(crate) fn ask_after_io_error(&self, height: Height, hash: Hash, error: &StoreError) -> bool {
        tracing::error!(%height, %error, "I/O error on a stored block; fetching it from a peer. Check the disk");
        self.request(height, hash)
    }

    fn request(&self, height: Height, hash: Hash) -> bool {
        let event = RunEvent::Replica(Event::Damaged { height, hash });
        self.events.send(event).is_ok()
    }

    fn read<T>(&self, read: impl FnOnce(&Store) -> Result<Option<T>, StoreError>) -> Option<T> {
        read(&self.store).unwrap_or_else(|error| {
            self.tell(&error);
            None
        })
    }

    /// Reads a block that must be there, waiting until it is written back where it is damaged.
    ///
    /// # Errors
    /// What is no damage of a block; or the damage, once nobody listens.
    pub fn wait_for(&self, height: Height) -> Result<Block, StoreError> {
        let mut told: Option<Instant> = None;
        let begun = Instant::now();
        loop {
            let error = match self.store.block(height) {
                Ok(Some(block)) => return Ok(block),
                Ok(None) => StoreError::DamagedBlock {
                    height,
                    damage: BlockDamage::NoHeader,
                },
                Err(error) => error,
            };
            let may_pass = error.is_environmental() && begun.elapsed() < RETRY_FOR;
            if !may_pass && !matches!(error, StoreError::DamagedBlock { .. }) {
                return Err(error);
            }
            if told.is_none_or(|told| told.elapsed() >= TELL_AGAIN) {
                told = Some(Instant::now());
                if !self.tell(&error) {
                    return Err(error);
                }
            }
            thread::sleep(LOOK);
        }
    }
}

/// The stored chain, for certificates of earlier blocks. One that is damaged is not there until it is written back.
impl Ancestors for Damages {
    fn header(&self, height: Height) -> Option<(Hash, Header)> {
        let header = self.read(|store| store.header(height))?;
        Some((header.hash(), header))
    }

    fn membership(&self, height: Height) -> Option<Arc<Membership>> {
        let block = self.read(|store| store.block(height))?;
        block.membership().cloned().map(Arc::new)
    }
}
