//! A simulated disk. Writes complete asynchronously and in order, and a crash can lose those that were not synced.
//!
//! Writes are atomic. Synced writes survive a crash, and so does a random prefix of the unsynced ones. Only
//! [`SimDisk::corrupt`] and [`SimDisk::replace`] can lose synced data.

use std::collections::VecDeque;

use super::faults::Fault;
use super::process::SimProcess;
use super::random::SimRng;
#[doc(hidden)]
pub use crate::compat::in_simulator_disk::*;
use crate::input::{Entropy, PersistSeq};

/// The disk of one node.
pub struct SimDisk<P: SimProcess> {
    /// The contents that are certain to survive a crash.
    pub durable: P::Image,
    /// The contents as the process reads them, including all submitted writes.
    pub view: P::Image,
    /// Writes that have completed but are not synced.
    cached: Vec<P::Write>,
    /// Writes that have been submitted but have not completed.
    queue: VecDeque<(PersistSeq, P::Write, bool)>,
    /// How many of the queued writes are in the running batch.
    batch_len: usize,
}

impl<P: SimProcess> SimDisk<P> {
    /// A disk that holds `image`.
    pub fn new(image: P::Image) -> Self {
        Self { view: image.clone(), durable: image, cached: Vec::new(), queue: VecDeque::new(), batch_len: 0 }
    }

    /// Queues a write, which is visible to the process immediately.
    pub fn submit(&mut self, seq: PersistSeq, write: P::Write, sync: bool) {
        P::apply(&mut self.view, &write);
        self.queue.push_back((seq, write, sync));
    }

    /// Starts a batch of all queued writes, with at most one fsync (group commit), and returns whether it syncs.
    /// Returns `None` if a batch is running or the queue is empty.
    pub fn begin(&mut self) -> Option<bool> {
        if self.batch_len > 0 || self.queue.is_empty() {
            return None;
        }
        self.batch_len = self.queue.len();
        Some(self.queue.iter().any(|(_, _, sync)| *sync))
    }

    /// Completes the running batch and returns the number of its last write.
    pub fn complete(&mut self) -> Option<PersistSeq> {
        let drained: Vec<_> = self.queue.drain(..self.batch_len).collect();
        self.batch_len = 0;
        let last = drained.last().map(|(seq, _, _)| *seq);
        let sync = drained.iter().any(|(_, _, sync)| *sync);
        self.cached.extend(drained.into_iter().map(|(_, write, _)| write));
        if sync {
            for write in self.cached.drain(..) {
                P::apply(&mut self.durable, &write);
            }
        }
        last
    }

    /// The write that would complete next.
    pub fn next(&self) -> Option<PersistSeq> {
        self.queue.front().map(|(seq, _, _)| *seq)
    }

    /// The number of queued writes.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Whether all submitted writes are durable.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.cached.is_empty() && self.queue.is_empty()
    }

    /// Simulates a power failure. With a probability of `all_lost_permille`, all unsynced writes are lost.
    /// Otherwise a random prefix survives. Returns the fault that occurred if any write was lost.
    pub fn crash(&mut self, all_lost_permille: u64, random: &mut SimRng) -> Option<Fault> {
        let mut unsynced: Vec<P::Write> = std::mem::take(&mut self.cached);
        unsynced.extend(self.queue.drain(..).map(|(_, write, _)| write));
        self.batch_len = 0;
        let count = u64::try_from(unsynced.len()).unwrap_or(0);
        let surviving = if random.chance(all_lost_permille) { 0 } else { random.below(count.saturating_add(1)) };
        for write in unsynced.iter().take(usize::try_from(surviving).unwrap_or(0)) {
            P::apply(&mut self.durable, write);
        }
        if count > 0 {
            self.view = self.durable.clone();
        }
        match surviving {
            _ if surviving == count => None,
            0 => Some(Fault::LostWrites),
            _ => Some(Fault::TornWrites),
        }
    }

    /// Modifies the durable contents, provided that all writes are durable. Returns whether anything was changed.
    pub fn corrupt(&mut self, modify: impl FnOnce(&mut P::Image) -> bool) -> bool {
        let changed = self.is_synced() && modify(&mut self.durable);
        if changed {
            self.view = self.durable.clone();
        }
        changed
    }

    /// Undoes a transient fault, even if writes are in flight.
    pub fn heal(&mut self, undo: impl Fn(&mut P::Image)) {
        undo(&mut self.durable);
        undo(&mut self.view);
    }

    /// Replaces the disk's contents with `image`, and drops all pending writes.
    pub fn replace(&mut self, image: P::Image) {
        *self = Self::new(image);
    }
}
