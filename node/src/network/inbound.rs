//! The queue on which sessions report their events and frames.

use quipu_consensus::input::SessionId;
use quipu_crypto::id::Slot;
use tokio::sync::mpsc;

use super::PeerEvent;
use crate::protocol::peer_v3::PeerFrameV3;

/// A [`PeerEvent`], or a frame that it cannot carry because applications match on its variants.
#[derive(Debug)]
pub(crate) enum InboundEvent {
    Peer(PeerEvent),
    FrameV3 {
        from: Slot,
        session: SessionId,
        frame: Box<PeerFrameV3>,
    },
}

/// Delivers an event without the queue, or returns it to be queued. It must not block.
pub(crate) type Bypass = Box<dyn Fn(InboundEvent) -> Option<InboundEvent> + Send + Sync>;

/// The sending end of the queue.
pub(crate) enum InboundSender {
    /// Each event is first offered to the bypass, if there is one. An event that it returns is queued at once.
    All(mpsc::Sender<InboundEvent>, Option<Bypass>),
    /// For a receiver that has no use for frames of version 3. They are discarded.
    PeerEvents(mpsc::Sender<PeerEvent>),
}

impl InboundSender {
    /// Waits for space and queues `event`. Returns false if the receiver is gone.
    pub(super) async fn send(&self, event: InboundEvent) -> bool {
        match (self, event) {
            (Self::All(queue, None), event) => queue.send(event).await.is_ok(),
            (Self::All(queue, Some(bypass)), event) => {
                let Ok(space) = queue.reserve().await else { return false };
                if let Some(event) = bypass(event) {
                    space.send(event);
                }
                true
            }
            (Self::PeerEvents(queue), InboundEvent::Peer(event)) => queue.send(event).await.is_ok(),
            (Self::PeerEvents(_), InboundEvent::FrameV3 { .. }) => true,
        }
    }
}
