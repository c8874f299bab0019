//! The lock table of a block: non-blocking, ordered strict two-phase locking.
//!
//! Each lock has a queue in block order, which is complete before any transaction runs. The lock is granted to the
//! front of its queue (one writer, or consecutive readers) and held until the transaction finishes. A transaction
//! therefore waits only for earlier ones. This rules out deadlock, because the first unfinished transaction is always
//! runnable, and it makes conflicting transactions run in block order.
//!
//! The loom test compiles this file with loom's atomics to check all interleavings.

use super::sync::{AtomicUsize, Ordering};

/// How a lock is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    /// Held together with other readers.
    Shared,
    /// Held by a single writer.
    Exclusive,
}

/// A transaction's request for a lock. Transactions and locks are numbered from 0.
#[derive(Clone, Copy, Debug)]
pub(super) struct LockRequest {
    pub(super) transaction: usize,
    pub(super) lock: usize,
    pub(super) mode: Mode,
}

/// The queue of one lock: a range of [`Locks::queued`].
struct Queue {
    /// The number of transactions that currently hold the lock.
    holders: AtomicUsize,
    /// The index of the first request that has not been granted. Only the last holder to release advances it, so there
    /// are no concurrent updates.
    next: AtomicUsize,
    end: usize,
}

/// The lock table for one block.
pub(super) struct Locks {
    /// All requests, grouped by transaction in block order.
    requests: Vec<LockRequest>,
    /// For each transaction, the end of its range in `requests`.
    ends: Vec<usize>,
    /// All requests, grouped by lock, with each group in block order.
    queued: Vec<LockRequest>,
    queues: Vec<Queue>,
    /// How many of its locks each transaction still waits for.
    waiting: Vec<AtomicUsize>,
    /// The transactions that are runnable from the start. `taken` counts those that threads have claimed.
    initially_runnable: Vec<usize>,
    taken: AtomicUsize,
}

impl Locks {
    /// Builds the lock queues. `requests` must be in block order, with at most one for each transaction and lock.
    pub(super) fn new(transactions: usize, locks: usize, requests: Vec<LockRequest>) -> Self {
        let mut queued = requests.clone();
        queued.sort_by_key(|request| request.lock); // stable: each queue keeps the order of the block
        let mut waiting = vec![0_usize; transactions];
        for request in &requests {
            if let Some(count) = waiting.get_mut(request.transaction) {
                *count = count.saturating_add(1);
            }
        }
        let mut ends = Vec::with_capacity(transactions);
        for count in &waiting {
            ends.push(ends.last().map_or(*count, |end: &usize| end.saturating_add(*count)));
        }
        let mut queues = Vec::with_capacity(locks);
        let mut start = 0;
        for lock in 0..locks {
            let rest = queued.get(start..).unwrap_or_default();
            let end = start.saturating_add(rest.iter().take_while(|request| request.lock == lock).count());
            let group = front(queued.get(start..end).unwrap_or_default());
            for request in group {
                if let Some(count) = waiting.get_mut(request.transaction) {
                    *count = count.saturating_sub(1);
                }
            }
            queues.push(Queue {
                holders: AtomicUsize::new(group.len()),
                next: AtomicUsize::new(start.saturating_add(group.len())),
                end,
            });
            start = end;
        }
        let free = (0..).zip(&waiting).filter(|(_, count)| **count == 0);
        Self {
            requests,
            ends,
            initially_runnable: free.map(|(transaction, _)| transaction).collect(),
            taken: AtomicUsize::new(0),
            waiting: waiting.into_iter().map(AtomicUsize::new).collect(),
            queued,
            queues,
        }
    }

    /// Runs transactions until none is runnable for this thread. Several threads may call this concurrently; when all
    /// have returned, every transaction has run exactly once.
    ///
    /// `run` is called for a transaction once it holds all its locks. `on_final_release` is called for a lock after its
    /// final release.
    pub(super) fn work(&self, mut run: impl FnMut(usize), mut on_final_release: impl FnMut(usize)) {
        let mut ready = Vec::new();
        while let Some(transaction) = ready.pop().or_else(|| self.claim_runnable()) {
            run(transaction);
            self.release(transaction, &mut ready, &mut on_final_release);
        }
    }

    /// Claims one of the transactions that were runnable from the start.
    fn claim_runnable(&self) -> Option<usize> {
        // `Relaxed` suffices: the counter only hands out distinct indexes, and these transactions wait for no other.
        self.initially_runnable.get(self.taken.fetch_add(1, Ordering::Relaxed)).copied()
    }

    /// Releases the locks of a finished transaction. Transactions that become runnable are pushed to `ready`, and the
    /// caller must run them because no other thread learns of them.
    fn release(&self, transaction: usize, ready: &mut Vec<usize>, on_final_release: &mut impl FnMut(usize)) {
        for request in self.requests_of(transaction) {
            let Some(queue) = self.queues.get(request.lock) else {
                continue;
            };
            // `AcqRel` ensures that the last holder to release sees everything that earlier holders did.
            if queue.holders.fetch_sub(1, Ordering::AcqRel) != 1 {
                continue;
            }
            let start = queue.next.load(Ordering::Relaxed);
            let group = front(self.queued.get(start..queue.end).unwrap_or_default());
            if group.is_empty() {
                on_final_release(request.lock);
                continue;
            }
            // Both stores must precede the decrements below. Once a transaction's count is zero, another thread may run
            // it and release this lock. The `AcqRel` decrement makes the stores visible to that thread.
            queue.next.store(start.saturating_add(group.len()), Ordering::Relaxed);
            queue.holders.store(group.len(), Ordering::Relaxed);
            for next in group {
                let waiting = self.waiting.get(next.transaction);
                if waiting.is_some_and(|count| count.fetch_sub(1, Ordering::AcqRel) == 1) {
                    ready.push(next.transaction);
                }
            }
        }
    }

    fn requests_of(&self, transaction: usize) -> &[LockRequest] {
        let before = transaction.checked_sub(1).and_then(|before| self.ends.get(before));
        let start = before.copied().unwrap_or(0);
        let end = self.ends.get(transaction).copied().unwrap_or(start);
        self.requests.get(start..end).unwrap_or_default()
    }
}

/// The requests at the front of a queue that are granted together: one writer, or all readers before the next writer.
fn front(queue: &[LockRequest]) -> &[LockRequest] {
    let shared = queue.iter().take_while(|request| request.mode == Mode::Shared).count();
    queue.get(..shared.max(1)).unwrap_or_default()
}
