//! The way into the event loop for the threads on a write's path.
//!
//! Waking the loop's thread takes longer than most iterations, and a lone write would wait for that five times. So if the
//! loop is idle, the thread that has an input runs the iteration itself. Under load it queues the input, so that the stages
//! work in parallel and the loop takes batches. Ticks always run on the loop's own thread.
//!
//! Invariant: an input never overtakes one that was queued through the same port, even if the loop's thread has already
//! taken that one from its queue.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam_channel::{Receiver, Sender};
use parking_lot::Mutex;

use super::EventLoop;
use crate::inbox::{EventBatch, ExitReason, Inbox, LoopEvent, PeerInput, QueuedInput};
use crate::mempool::admission::AdmittedBatch;
use crate::panics::guard_thread;
use crate::replica::Event;

/// A node with at most this many transactions in progress is lightly loaded.
pub(super) const LIGHT_LOAD: usize = 8;

/// Passes inputs to the event loop. Clones share it.
#[derive(Clone)]
pub(crate) struct LoopPort {
    shared: Arc<SharedLoop<Box<EventLoop>>>,
    /// The peers' quotas and the limits on work in flight bound this queue.
    inputs: Sender<QueuedInput>,
}

/// A loop, and the count that keeps its inputs in order.
struct SharedLoop<L> {
    /// Present while the loop's own thread waits for input.
    event_loop: Mutex<Option<L>>,
    /// The inputs that were queued and are not handled yet.
    queued: AtomicUsize,
}

impl<L> SharedLoop<L> {
    /// Handles `input` now if that overtakes nothing and the loop `is_ready`. Otherwise returns it, and the caller must
    /// queue it.
    fn try_run<I>(&self, input: I, is_ready: impl Fn(&L) -> bool, handle: impl FnOnce(&mut L, I)) -> Option<I> {
        if self.queued.load(Ordering::Acquire) == 0
            && let Some(mut guard) = self.event_loop.try_lock()
            && let Some(event_loop) = guard.as_mut().filter(|event_loop| is_ready(event_loop))
        {
            // The caller may be a network task, whose panic would not stop the node.
            guard_thread("replica", || handle(event_loop, input));
            return None;
        }
        self.queued.fetch_add(1, Ordering::AcqRel);
        Some(input)
    }
}

impl LoopPort {
    /// Returns the port and the queue that [`Self::run`] needs.
    pub(crate) fn new() -> (Self, Receiver<QueuedInput>) {
        let (inputs, queue) = crossbeam_channel::unbounded();
        let shared = Arc::new(SharedLoop { event_loop: Mutex::new(None), queued: AtomicUsize::new(0) });
        (Self { shared, inputs }, queue)
    }

    /// Runs an iteration with `input`, or queues it. Returns `false` if the event loop is gone.
    pub(crate) fn send(&self, input: QueuedInput) -> bool {
        let queued = self.shared.try_run(
            input,
            |event_loop| event_loop.is_lightly_loaded(),
            |event_loop, input| {
                event_loop.iterate(EventBatch { inputs: vec![input], ..EventBatch::default() }, false);
            },
        );
        queued.is_none_or(|input| self.inputs.send(input).is_ok())
    }

    /// Like [`Self::send`], for an event of the log writer or the executor. A failure goes to `events`, which is
    /// [`Inbox::events`], so that it precedes the report of its thread's exit.
    pub(crate) fn send_event(&self, event: LoopEvent, events: &Sender<LoopEvent>) -> bool {
        match event {
            LoopEvent::Broken(_) | LoopEvent::Replica(Event::PersistFailed { .. }) => {
                // This is never taken back, so no input overtakes the failure.
                self.shared.queued.fetch_add(1, Ordering::AcqRel);
                events.send(event).is_ok()
            }
            event => self.send((PeerInput::Event(event), None)),
        }
    }

    /// Like [`Self::send`], but waits for room in `queue`, which is that of [`Inbox::admitted`].
    pub(crate) fn send_admitted(&self, batch: AdmittedBatch, queue: &Sender<AdmittedBatch>) -> bool {
        let is_small = batch.transactions.len() <= LIGHT_LOAD;
        let queued = self.shared.try_run(
            batch,
            |event_loop| is_small && event_loop.is_lightly_loaded(),
            |event_loop, batch| {
                event_loop.iterate(EventBatch { admitted: Some(batch), ..EventBatch::default() }, false);
            },
        );
        queued.is_none_or(|batch| queue.send(batch).is_ok())
    }

    /// Runs `event_loop` until the node stops. A failure on another thread ends it by the next tick.
    pub(crate) fn run(
        &self,
        mut event_loop: Box<EventLoop>,
        inbox: &Inbox,
        queue: &Receiver<QueuedInput>,
    ) -> Result<ExitReason, String> {
        event_loop.check_locks()?;
        // This thread takes the loop out while it works. So after an exit or a panic, no other thread finds it.
        loop {
            let timeout = event_loop.until_tick();
            let with_transactions = event_loop.can_accept_transactions();
            *self.shared.event_loop.lock() = Some(event_loop);
            let batch = inbox.wait(queue, timeout, with_transactions);
            event_loop = self.shared.event_loop.lock().take().expect("only this thread takes the loop");
            if let Some(reason) = event_loop.poll_exit() {
                return reason;
            }
            let batch = batch.ok_or("all threads that send events to the event loop have exited")?;
            let taken = batch.inputs.len().saturating_add(batch.admitted.iter().len());
            self.shared.queued.fetch_sub(taken, Ordering::AcqRel);
            event_loop.iterate(batch, true);
            if let Some(reason) = event_loop.poll_exit() {
                return reason;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_runs_at_once_only_if_the_loop_is_idle_and_nothing_waits() {
        let shared = SharedLoop { event_loop: Mutex::new(Some(Vec::new())), queued: AtomicUsize::new(0) };
        let offer = |input: u8, is_ready: bool| shared.try_run(input, |_| is_ready, Vec::push);
        let take_queued = || shared.queued.swap(0, Ordering::AcqRel);
        assert_eq!(offer(1, true), None);
        assert_eq!((offer(2, false), offer(3, true), take_queued()), (Some(2), Some(3), 2));
        let busy = shared.event_loop.lock();
        assert_eq!((offer(4, true), take_queued()), (Some(4), 1));
        drop(busy);
        assert_eq!(offer(5, true), None);
        assert_eq!(shared.event_loop.lock().take(), Some(vec![1, 5]));
        assert_eq!(offer(6, true), Some(6));
    }
}
