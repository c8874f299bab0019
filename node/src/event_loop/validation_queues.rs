//! The queues that carry the events of peers from the network, through the validation thread, to the event loop.

use crossbeam_channel::{Receiver, Sender};
use tokio::sync::mpsc;

use super::ack_bypass::AckBypass;
use crate::inbox::PeerInput;
use crate::limits::{EVENT_QUEUE, PEER_QUEUE};
use crate::network::{InboundEvent, InboundSender};

/// The validation thread's ends of its queues.
pub(crate) struct ValidationQueues {
    inbound: mpsc::Receiver<InboundEvent>,
    validated: Sender<PeerInput>,
    bypass: AckBypass,
}

impl ValidationQueues {
    /// Returns the functions that receive an event and that send a result. The caller must send all results of an event
    /// before it receives the next one, because acknowledgements may take the bypass from then on.
    pub(crate) fn split(mut self) -> (impl FnMut() -> Option<InboundEvent>, impl Fn(PeerInput) -> bool) {
        let mut has_received = false;
        let receive = move || {
            if std::mem::replace(&mut has_received, true) {
                self.bypass.finish_one();
            }
            self.inbound.blocking_recv()
        };
        (receive, move |input| self.validated.send(input).is_ok())
    }
}

/// Creates the queues from the network through validation to the event loop, and returns their ends in that order.
pub(crate) fn validation_queues() -> (InboundSender, ValidationQueues, Receiver<PeerInput>) {
    let (peer_events, inbound) = mpsc::channel(PEER_QUEUE);
    let (validated, from_peers) = crossbeam_channel::bounded(EVENT_QUEUE);
    let bypass = AckBypass::new(validated.clone());
    let queues = ValidationQueues {
        inbound,
        validated,
        bypass: bypass.clone(),
    };
    let sender = InboundSender::All(peer_events, Some(Box::new(move |event| bypass.offer(event))));
    (sender, queues, from_peers)
}
