//! The input channels of the event loop.
//!
//! A waiting thread must sleep instead of spinning. Crossbeam's `recv` and `ready` first yield the CPU a few times, and
//! if there are more threads than cores, idle threads then yield to each other and delay those that have work.
//! Crossbeam's `select` does not do this, so the event loop uses it. The other threads on a transaction's path use the
//! standard library's channels for the same reason.

use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Select};
use quipu_ledger::membership::SignedRequest;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use crate::evidence::equivocation::EvidenceCandidate;
use crate::limits::MAX_EVENTS_PER_ITERATION;
use crate::mempool::admission::AdmittedBatch;
use crate::protocol::responder::Responder;
use crate::replica::{Event, ExecutedBlock, Input};

/// A message to the event loop.
#[derive(Debug)]
pub enum LoopEvent {
    /// An event to pass to the replica unchanged.
    Replica(Event),
    /// A block was executed.
    Executed {
        /// The result of the execution.
        block: ExecutedBlock,
        /// When the execution finished.
        since: Instant,
    },
    /// A client's linearizable read. The response says whether the read was confirmed.
    Read(oneshot::Sender<bool>),
    /// A request for a membership change.
    Change {
        /// The signed request.
        request: Box<SignedRequest>,
        /// The handle for responding to the client.
        reply: Responder,
    },
    /// A peer may have misbehaved.
    Suspicion(EvidenceCandidate),
    /// A fatal error in another thread. The node must halt.
    Broken(String),
    /// Transfer leadership, then exit with this reason.
    Stop(ExitReason),
}

/// An input of the event loop. Unlike the released [`LoopEvent`], it can be any input of the replica.
#[derive(Debug)]
pub(crate) enum LoopInput {
    Event(LoopEvent),
    Replica(Input),
}

/// An input from a peer, the log writer or the executor, with the part of its peer's quota that it holds until the event
/// loop has handled it. These share one channel, which keeps all frames in order.
pub(crate) type QueuedInput = (LoopInput, Option<OwnedSemaphorePermit>);

impl From<Event> for LoopInput {
    fn from(event: Event) -> Self {
        Self::Replica(event.into())
    }
}

/// The receiving ends of the event loop's channels.
pub struct Inbox {
    /// Events such as client reads, loaded blocks and failures. They are processed first.
    pub events: Receiver<LoopEvent>,
    /// Batches from admission. At most one is taken per iteration, and only while the replica accepts transactions.
    pub admitted: Receiver<AdmittedBatch>,
}

/// The inputs that the event loop takes in one iteration.
#[derive(Debug, Default)]
pub(crate) struct EventBatch {
    /// The events in arrival order, at most [`MAX_EVENTS_PER_ITERATION`].
    pub(crate) events: Vec<LoopEvent>,
    /// The inputs from peers, the log writer and the executor in arrival order, with the same limit.
    pub(crate) inputs: Vec<QueuedInput>,
    pub(crate) admitted: Option<AdmittedBatch>,
}

impl EventBatch {
    /// How many of the inputs were queued through the loop's port. Only `events` has another way in.
    pub(crate) fn count_from_port(&self) -> usize {
        self.inputs.len().saturating_add(self.admitted.iter().len())
    }
}

impl From<QueuedInput> for EventBatch {
    fn from(input: QueuedInput) -> Self {
        Self { inputs: vec![input], ..Self::default() }
    }
}

impl From<AdmittedBatch> for EventBatch {
    fn from(admitted: AdmittedBatch) -> Self {
        Self { admitted: Some(admitted), ..Self::default() }
    }
}

impl Inbox {
    /// Sleeps until an input arrives or `timeout` elapses, then takes what is available. A batch of transactions is
    /// taken only if `with_transactions` is set. Returns `None` if every event sender is dropped.
    pub(crate) fn wait(
        &self,
        peers: &Receiver<QueuedInput>,
        timeout: Duration,
        with_transactions: bool,
    ) -> Option<EventBatch> {
        let mut select = Select::new();
        let events_index = select.recv(&self.events);
        let peers_index = select.recv(peers);
        if with_transactions {
            select.recv(&self.admitted);
        }
        let mut batch = EventBatch::default();
        match select.select_timeout(timeout) {
            Ok(first) if first.index() == events_index => batch.events.push(first.recv(&self.events).ok()?),
            // If the validation or the admission thread has exited, a separate event reports that.
            Ok(first) if first.index() == peers_index => batch.inputs.extend(first.recv(peers)),
            Ok(first) => batch.admitted = first.recv(&self.admitted).ok(),
            Err(_timeout) => {}
        }
        let room = |taken: usize| MAX_EVENTS_PER_ITERATION.checked_sub(taken).expect("at most one is taken so far");
        batch.events.extend(self.events.try_iter().take(room(batch.events.len())));
        batch.inputs.extend(peers.try_iter().take(room(batch.inputs.len())));
        if with_transactions && batch.admitted.is_none() {
            batch.admitted = self.admitted.try_recv().ok();
        }
        Some(batch)
    }
}

/// The reason why a node exited without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// The node was asked to stop.
    Stopped,
    /// The node must be restarted at once, because the membership lists its next key.
    BeginsAgain,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_events_nor_transactions_keep_the_others_out_and_none_is_lost() {
        let (tell, events) = crossbeam_channel::unbounded();
        let (admit, admitted) = crossbeam_channel::unbounded();
        let inbox = Inbox { events, admitted };
        let (validated, peers) = crossbeam_channel::unbounded();
        // `select` picks a ready channel at random, so run enough iterations to cover both.
        let turns = 40;
        let reasons = || (0..(turns + 1) * MAX_EVENTS_PER_ITERATION).map(|number| number.to_string());
        reasons().for_each(|reason| tell.send(LoopEvent::Broken(reason)).unwrap());
        reasons().for_each(|reason| {
            validated.send((LoopInput::Event(LoopEvent::Broken(reason)), None)).unwrap();
        });
        for _ in 0..turns {
            let transactions = Vec::new();
            let since = Instant::now();
            admit.send(AdmittedBatch { transactions, since }).unwrap();
        }
        let mut expected = reasons();
        for turn in 0..=turns {
            let with_transactions = turn > 0;
            let mail = inbox.wait(&peers, Duration::ZERO, with_transactions).unwrap();
            assert_eq!(mail.admitted.is_some(), with_transactions, "turn {turn}");
            assert_eq!(mail.events.len(), MAX_EVENTS_PER_ITERATION, "turn {turn}");
            assert_eq!(mail.inputs.len(), MAX_EVENTS_PER_ITERATION, "turn {turn}");
            assert_eq!(mail.count_from_port(), MAX_EVENTS_PER_ITERATION + usize::from(with_transactions));
            for ((event, (input, _)), expected) in mail.events.into_iter().zip(mail.inputs).zip(&mut expected) {
                assert!(matches!(input, LoopInput::Event(LoopEvent::Broken(reason)) if reason == expected));
                assert!(matches!(event, LoopEvent::Broken(reason) if reason == expected));
            }
        }
        assert!(inbox.wait(&peers, Duration::ZERO, true).unwrap().events.is_empty());
        drop(tell);
        assert!(inbox.wait(&peers, Duration::ZERO, true).is_none());
    }
}
