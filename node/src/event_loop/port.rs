//! The way into the event loop for the threads on a write's path.
//!
//! Waking the loop's thread takes longer than most iterations, and a lone write would wait for that five times. So if the
//! loop is idle, the thread that has an input runs the iteration itself. Under load it queues the input, so that the stages
//! work in parallel and the loop takes batches. Ticks always run on the loop's own thread.
//!
//! Invariant: an input never overtakes one that was queued through the same port, even if the loop's thread has already
//! taken that one from its queue.

use std::sync::Arc;

use crossbeam_channel::{Receiver, Sender};

use super::ReplicaLoop;
use super::hand_over::SharedLoop;
use super::node_environment::NodeEnvironment;
use crate::inbox::{EventBatch, ExitReason, Inbox, LoopEvent, LoopInput, QueuedInput};
use crate::mempool::admission::AdmittedBatch;
use crate::replica::Event;
use crate::threads::panics::guard_thread;

/// A node with at most this many transactions in progress is lightly loaded.
const LIGHT_LOAD: usize = 8;

type NodeLoop = ReplicaLoop<NodeEnvironment>;

/// Passes inputs to the event loop. Clones share it.
#[derive(Clone)]
pub(crate) struct LoopPort {
    shared: Arc<SharedLoop<Box<NodeLoop>>>,
    /// The peers' quotas and the limits on work in flight bound this queue.
    inputs: Sender<QueuedInput>,
}

impl LoopPort {
    /// Returns the port and the queue that [`Self::run`] needs.
    pub(crate) fn new() -> (Self, Receiver<QueuedInput>) {
        let (inputs, queue) = crossbeam_channel::unbounded();
        (Self { shared: Arc::new(SharedLoop::new()), inputs }, queue)
    }

    /// Runs an iteration with `input`, or queues it. Returns `false` if the event loop is gone.
    pub(crate) fn send(&self, input: QueuedInput) -> bool {
        self.run_or_queue(input, true, &self.inputs)
    }

    /// Like [`Self::send`], for an event of the log writer or the executor. A failure goes to `events`, which is
    /// [`Inbox::events`], so that it precedes the report of its thread's exit.
    pub(crate) fn send_event(&self, event: LoopEvent, events: &Sender<LoopEvent>) -> bool {
        match event {
            LoopEvent::Broken(_) | LoopEvent::Replica(Event::PersistFailed { .. }) => {
                // No input may overtake the failure.
                self.shared.close();
                events.send(event).is_ok()
            }
            event => self.send((LoopInput::Event(event), None)),
        }
    }

    /// Like [`Self::send`], but waits for room in `queue`, which is that of [`Inbox::admitted`].
    pub(crate) fn send_admitted(&self, batch: AdmittedBatch, queue: &Sender<AdmittedBatch>) -> bool {
        let is_small = batch.transactions.len() <= LIGHT_LOAD;
        self.run_or_queue(batch, is_small, queue)
    }

    fn run_or_queue<I: Into<EventBatch>>(&self, input: I, is_small: bool, queue: &Sender<I>) -> bool {
        let queued = self.shared.try_run(
            input,
            // The iteration must be short. A shutdown stays on the loop's own thread.
            |event_loop| is_small && event_loop.replica().waiting() <= LIGHT_LOAD && event_loop.shutdown.is_none(),
            // The caller may be a network task, whose panic would not stop the node.
            |event_loop, input| guard_thread("replica", || event_loop.iterate(input.into(), false)),
        );
        queued.is_none_or(|input| queue.send(input).is_ok())
    }

    /// Runs `event_loop` until the node stops. A failure on another thread ends it by the next tick.
    pub(crate) fn run(
        &self,
        event_loop: NodeLoop,
        inbox: &Inbox,
        queue: &Receiver<QueuedInput>,
    ) -> Result<ExitReason, String> {
        let mut event_loop = Box::new(event_loop);
        let reason = loop {
            let timeout = event_loop.until_tick();
            let with_transactions = event_loop.can_accept_transactions();
            let batch;
            (event_loop, batch) = self.shared.lend(event_loop, || {
                let batch = inbox.wait(queue, timeout, with_transactions);
                let count = batch.as_ref().map_or(0, EventBatch::count_from_port);
                (batch, count)
            });
            // An iteration on another thread may have halted the node.
            if let Some(reason) = event_loop.poll_exit() {
                break reason;
            }
            event_loop.iterate(batch.ok_or("all threads that send events to the event loop have exited")?, true);
            if let Some(reason) = event_loop.poll_exit() {
                break reason;
            }
        };
        event_loop.environment.status.report_suppressed_writes(true);
        reason
    }
}
