//! Passes acknowledgements from the network straight to the event loop. They have nothing to validate, so waking the
//! validation thread for them would only delay the commit.
//!
//! Invariant: an acknowledgement never overtakes an earlier event. It takes the bypass only while the validation thread
//! has passed on everything that was queued for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use crossbeam_channel::Sender;
use quipu_consensus::message::Message;

use crate::inbox::PeerInput;
use crate::network::{InboundEvent, PeerEvent};
use crate::protocol::peer::PeerFrame;
use crate::replica::Event;

/// The way around the validation thread. Clones share their count.
#[derive(Clone)]
pub(crate) struct AckBypass {
    /// The queue from the validation thread to the event loop.
    validated: Sender<PeerInput>,
    /// The number of events that wait for validation, or are being validated.
    unfinished: Arc<AtomicUsize>,
}

impl AckBypass {
    pub(crate) fn new(validated: Sender<PeerInput>) -> Self {
        let unfinished = Arc::default();
        Self { validated, unfinished }
    }

    /// Delivers `event` if it may take the bypass. Otherwise returns it, and the caller must queue it for validation.
    pub(crate) fn offer(&self, event: InboundEvent) -> Option<InboundEvent> {
        if self.unfinished.load(Ordering::Acquire) == 0
            && let Some(ack) = acknowledgement(&event)
            && self.validated.try_send(ack.into()).is_ok()
        {
            return None;
        }
        self.unfinished.fetch_add(1, Ordering::Relaxed);
        Some(event)
    }

    /// Records that the validation thread has passed on everything that came of one event.
    pub(crate) fn finish_one(&self) {
        self.unfinished.fetch_sub(1, Ordering::Release);
    }
}

fn acknowledgement(event: &InboundEvent) -> Option<Event> {
    let InboundEvent::Peer(PeerEvent::Frame {
        from, session, frame, ..
    }) = event
    else {
        return None;
    };
    let PeerFrame::Engine(Message::Accepted(ack)) = &**frame else {
        return None;
    };
    Some(Event::Engine {
        from: *from,
        session: *session,
        message: Message::Accepted(ack.clone()),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use quipu_consensus::input::SessionId;
    use quipu_consensus::message::{AppendAck, ExecutionReport};
    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::{BlockId, Height, Slot, Term};

    use super::*;
    use crate::event_loop::validation_queues::validation_queues;
    use crate::inbox::LoopEvent;
    use crate::network::InboundSender;

    fn inbound(frame: PeerFrame) -> InboundEvent {
        InboundEvent::Peer(PeerEvent::Frame {
            from: Slot(2),
            session: SessionId(7),
            frame: Box::new(frame),
            since: Instant::now(),
        })
    }

    fn ack() -> AppendAck {
        AppendAck {
            term: Term(1),
            upto: BlockId {
                height: Height(3),
                term: Term(1),
                hash: Hash::ZERO,
            },
            executed: ExecutionReport::default(),
            read_token: 5,
        }
    }

    #[test]
    fn an_acknowledgement_takes_the_bypass_only_if_it_overtakes_nothing() {
        let (validated, delivered) = crossbeam_channel::bounded(1);
        let bypass = AckBypass::new(validated);
        let ack = ack();
        let is_bypassed = || {
            bypass
                .offer(inbound(PeerFrame::Engine(Message::Accepted(ack.clone()))))
                .is_none()
        };

        assert!(bypass.offer(inbound(PeerFrame::ReadIndex { number: 1 })).is_some());
        assert!(!is_bypassed(), "the read is not validated yet");
        bypass.finish_one();
        assert!(!is_bypassed(), "the earlier acknowledgement is still queued");
        (0..2).for_each(|_| bypass.finish_one());
        assert!(delivered.is_empty());

        assert!(is_bypassed());
        assert!(!is_bypassed(), "the event loop's queue is full");
        let input = delivered.try_recv().unwrap();
        let PeerInput::Event(LoopEvent::Replica(Event::Engine { from, session, message })) = input else {
            panic!("{input:?}");
        };
        assert_eq!((from, session), (Slot(2), SessionId(7)));
        assert!(matches!(message, Message::Accepted(received) if received == ack));
    }

    #[test]
    fn the_bypass_opens_when_the_validation_thread_asks_for_its_next_event() {
        let (sender, queues, _delivered) = validation_queues();
        let InboundSender::All(queue, Some(bypass)) = sender else {
            panic!("no bypass")
        };
        let (mut receive, _send) = queues.split();
        let is_bypassed = || {
            let returned = bypass(inbound(PeerFrame::Engine(Message::Accepted(ack()))));
            returned.map(|event| queue.try_send(event).unwrap()).is_none()
        };
        let read = bypass(inbound(PeerFrame::ReadIndex { number: 1 })).unwrap();
        queue.try_send(read).unwrap();
        assert!(receive().is_some());
        assert!(!is_bypassed(), "the read is being validated");
        assert!(receive().is_some());

        drop(queue);
        assert!(receive().is_none());
        assert!(bypass(inbound(PeerFrame::Engine(Message::Accepted(ack())))).is_none());
    }
}
