//! Passes acknowledgements from the network straight to the event loop. They have nothing to validate, so waking the
//! validation thread for them would only delay the commit.
//!
//! Invariant: an acknowledgement never overtakes an earlier event. It takes the bypass only while the validation thread
//! has passed on everything that was queued for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quipu_consensus::message::Message;

use crate::network::{InboundEvent, PeerEvent};
use crate::protocol::peer::PeerFrame;
use crate::replica::Event;

/// The way around the validation thread. Clones share their count.
#[derive(Clone, Default)]
pub(crate) struct AckBypass {
    /// The number of events that wait for validation, or are being validated.
    unfinished: Arc<AtomicUsize>,
}

impl AckBypass {
    /// Returns the replica's event if `event` may take the bypass. Otherwise the caller must queue it for validation.
    pub(crate) fn offer(&self, event: &InboundEvent) -> Option<Event> {
        let ack = acknowledgement(event).filter(|_| self.unfinished.load(Ordering::Acquire) == 0);
        if ack.is_none() {
            self.unfinished.fetch_add(1, Ordering::Relaxed);
        }
        ack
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
