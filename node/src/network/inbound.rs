//! The queue on which sessions report their events and frames.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quipu_consensus::input::SessionId;
use quipu_crypto::id::Slot;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::PeerEvent;
use crate::limits::PEER_QUOTA_EVENTS;
use crate::protocol::peer::MAX_PEER_FRAME_BYTES;
use crate::protocol::peer_v3::PeerFrameV3;

/// A [`PeerEvent`], or a frame that it cannot carry because applications match on its variants.
#[derive(Debug)]
pub(crate) enum InboundEvent {
    Peer(PeerEvent),
    FrameV3 {
        from: Slot,
        session: SessionId,
        frame: Box<PeerFrameV3>,
        /// When the frame was received.
        since: Instant,
    },
}

impl InboundEvent {
    /// The peer whose session reports the event.
    pub(crate) const fn peer(&self) -> Slot {
        match self {
            Self::Peer(PeerEvent::Up { slot, .. } | PeerEvent::Down { slot, .. }) => *slot,
            Self::Peer(PeerEvent::Frame { from, .. }) | Self::FrameV3 { from, .. } => *from,
        }
    }
}

/// The sending end of the queue.
pub(crate) enum InboundSender {
    /// Each peer has a quota of [`PEER_QUOTA_EVENTS`], which its successive sessions share.
    PerPeer {
        quotas: Mutex<BTreeMap<Slot, Arc<Semaphore>>>,
        deliver: Box<dyn Fn(InboundEvent, OwnedSemaphorePermit) -> bool + Send + Sync>,
    },
    /// One queue for all peers, for a receiver that has no use for frames of version 3. They are discarded.
    PeerEvents(mpsc::Sender<PeerEvent>),
}

impl InboundSender {
    /// Creates a sender that passes each event to `deliver`, which must not block, and returns false if the receiver is
    /// gone. The event counts against its peer's quota until the permit is dropped.
    pub(crate) fn with_quotas(
        deliver: impl Fn(InboundEvent, OwnedSemaphorePermit) -> bool + Send + Sync + 'static,
    ) -> Self {
        let quotas = Mutex::default();
        let deliver = Box::new(deliver);
        Self::PerPeer { quotas, deliver }
    }

    /// Waits for space and queues `event`, which took `bytes` on the wire. Returns false if the receiver is gone.
    pub(crate) async fn send(&self, event: InboundEvent, bytes: usize) -> bool {
        match (self, event) {
            (Self::PerPeer { quotas, deliver }, event) => {
                let new_quota = || Arc::new(Semaphore::new(PEER_QUOTA_EVENTS));
                let quota = Arc::clone(quotas.lock().entry(event.peer()).or_insert_with(new_quota));
                let cost = bytes.div_ceil(MAX_PEER_FRAME_BYTES / PEER_QUOTA_EVENTS);
                let cost = u32::try_from(cost.clamp(1, PEER_QUOTA_EVENTS)).expect("the quota is small");
                let permit = quota.acquire_many_owned(cost).await;
                permit.is_ok_and(|permit| deliver(event, permit))
            }
            (Self::PeerEvents(queue), InboundEvent::Peer(event)) => queue.send(event).await.is_ok(),
            (Self::PeerEvents(_), InboundEvent::FrameV3 { .. }) => true,
        }
    }
}
