//! The queues that carry the events of peers from the network, through the validation thread, to the event loop.
//!
//! Invariants: the events of one peer keep their order. The peers share the validation thread's time equally. An event
//! counts against its peer's quota until the event loop takes it, so no peer can fill either queue.

use std::sync::{Arc, mpsc};
use std::time::Instant;

use parking_lot::Mutex;
use quipu_consensus::engine::EngineKind;
use tokio::sync::OwnedSemaphorePermit;

use super::bypass::Bypass;
use super::peer_inbound::FrameValidator;
use super::port::LoopPort;
use crate::collections::time_shared::TimeSharedQueue;
use crate::inbox::LoopInput;
use crate::network::{InboundEvent, InboundKind, InboundSender, QuotaSender};
use crate::telemetry::latency::PipelineLatencies;
use crate::validation::precheck::{Precheck, Prechecked, Prechecker};

/// An event that waits for validation, its share of its peer's quota, and its precheck if it has one.
type QueuedEvent = (InboundEvent, OwnedSemaphorePermit, Option<Precheck>);

/// The validation thread's ends of its queues.
pub(crate) struct ValidationQueues {
    inbound: mpsc::Receiver<QueuedEvent>,
    validated: LoopPort,
    bypass: Option<Arc<Bypass>>,
}

impl ValidationQueues {
    /// Lets the bypass use the validator while this thread is idle.
    pub(crate) fn share(
        &self,
        validator: FrameValidator,
        stages: &Arc<PipelineLatencies>,
    ) -> Arc<Mutex<FrameValidator>> {
        let validator = Arc::new(Mutex::new(validator));
        if let Some(bypass) = &self.bypass {
            bypass.validator.get_or_init(|| (Arc::downgrade(&validator), Arc::clone(stages)));
        }
        validator
    }

    /// Passes each event through `validate` to the event loop, until that or the network is gone.
    pub(crate) fn serve<I: IntoIterator<Item = LoopInput>>(
        self,
        mut validate: impl FnMut(InboundEvent, Prechecked) -> I,
    ) {
        let mut waiting = TimeSharedQueue::new();
        while let Ok(first) = self.inbound.recv() {
            waiting.push(first.0.peer, first);
            while let Some((event, permit, precheck)) = waiting.pop() {
                let peer = event.peer;
                let started = Instant::now();
                let mut permit = Some(permit);
                let prechecked = precheck.map(Precheck::wait).unwrap_or_default();
                let mut inputs = validate(event, prechecked).into_iter();
                waiting.charge(peer, started.elapsed());
                if !inputs.all(|input| self.validated.send((input, permit.take()))) {
                    return;
                }
                self.bypass.iter().for_each(|bypass| bypass.finish_one());
                for next in self.inbound.try_iter() {
                    waiting.push(next.0.peer, next);
                }
            }
        }
    }
}

/// Creates the queues from the network through validation to `validated`, and returns their ends in that order.
pub(crate) fn validation_queues(
    engine: EngineKind,
    validated: LoopPort,
    prechecker: Option<Prechecker>,
) -> (InboundSender, ValidationQueues) {
    // The peers' quotas bound this channel.
    let (peer_events, inbound) = mpsc::channel();
    let has_unsigned_acks = matches!(engine, EngineKind::Raft | EngineKind::Paxos);
    let bypass = has_unsigned_acks.then(Arc::<Bypass>::default);
    let queues = ValidationQueues { inbound, validated: validated.clone(), bypass: bypass.clone() };
    let deliver = move |event: InboundEvent, permit| match bypass.as_ref().and_then(|bypass| bypass.offer(&event)) {
        Some(event) => validated.send((event.into(), Some(permit))),
        None => {
            let precheck = match (&prechecker, &event.kind) {
                (Some(prechecker), InboundKind::Frame { frame, .. }) => prechecker.start(event.peer, frame),
                _ => None,
            };
            peer_events.send((event, permit, precheck)).is_ok()
        }
    };
    (InboundSender::PerPeer(QuotaSender::new(deliver)), queues)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use quipu_consensus::input::SessionId;
    use quipu_consensus::message::{AppendAck, ExecutionReport, Message};
    use quipu_crypto::id::{BlockId, Slot, Term};

    use super::*;
    use crate::limits::PEER_QUOTA_EVENTS;
    use crate::protocol::any_frame::AnyFrame;
    use crate::protocol::peer::{MAX_PEER_FRAME_BYTES, PeerFrame};
    use crate::replica::{Event, Input};

    /// Offers a frame of `peer`, and returns whether it was taken at once.
    fn offer(sender: &InboundSender, peer: u32, frame: PeerFrame, bytes: usize) -> bool {
        let event = InboundEvent::frame(Slot(peer), SessionId(7), AnyFrame::V1(frame));
        sender.send(event, bytes).now_or_never() == Some(true)
    }

    fn read(number: u64) -> PeerFrame {
        PeerFrame::ReadIndex { number }
    }

    fn ack() -> AppendAck {
        AppendAck { term: Term(1), upto: BlockId::default(), executed: ExecutionReport::default(), read_token: 5 }
    }

    #[test]
    fn a_flooding_peer_fills_only_its_own_quota_and_is_overtaken() {
        let (port, delivered) = LoopPort::new();
        let (sender, queues) = validation_queues(EngineKind::Raft, port, None);
        let flood = || (0..1_000).take_while(|number| offer(&sender, 1, read(*number), 10)).count();
        assert_eq!(flood(), PEER_QUOTA_EVENTS);
        assert!(offer(&sender, 2, read(1_000), MAX_PEER_FRAME_BYTES));
        assert!(!offer(&sender, 2, read(1_001), 10), "a large frame takes the whole quota");

        let (served, order) = mpsc::channel();
        std::thread::spawn(move || {
            queues.serve(|event, _| {
                if let InboundKind::Frame { frame, .. } = event.kind {
                    served.send(*frame).ok()?;
                }
                Some(Event::Tick.into())
            });
        });
        for number in [0, 1_000].into_iter().chain(1..PEER_QUOTA_EVENTS as u64) {
            assert_eq!(order.recv().unwrap(), AnyFrame::V1(read(number)));
        }
        assert_eq!(flood(), 0, "the event loop has taken nothing");
        drop(delivered.recv());
        assert_eq!(flood(), 1);
    }

    #[test]
    fn an_acknowledgement_takes_the_bypass_only_if_it_overtakes_nothing() {
        let (port, delivered) = LoopPort::new();
        let (sender, queues) = validation_queues(EngineKind::Raft, port, None);
        let bypassed = || {
            offer(&sender, 2, PeerFrame::Engine(Message::Accepted(ack())), 10);
            delivered.try_recv().map(|(input, _)| input)
        };
        let Ok(LoopInput::Replica(Input::Event(Event::Engine { from, session, message }))) = bypassed() else {
            panic!("nothing was queued");
        };
        assert_eq!((from, session), (Slot(2), SessionId(7)));
        assert!(matches!(message, Message::Accepted(received) if received == ack()));

        assert!(offer(&sender, 2, read(1), 10));
        assert!(bypassed().is_err(), "the read is queued");
        // Each validation takes two steps.
        let (step, steps) = crossbeam_channel::bounded(0);
        std::thread::spawn(move || queues.serve(|_, _| steps.iter().nth(1).and(None)));
        (0..3).for_each(|_| step.send(()).unwrap());
        assert!(bypassed().is_err(), "the earlier acknowledgement is being validated");
        drop(step);
        quipu_testkit::wait_for("the bypass opens", bypassed);
    }
}
