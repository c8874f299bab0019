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
use crate::protocol::any_frame::AnyFrame;
use crate::protocol::peer::MAX_PEER_FRAME_BYTES;

/// What a session reports. Unlike the released [`PeerEvent`], it carries frames of every version.
#[derive(Debug)]
pub(crate) struct InboundEvent {
    pub(crate) peer: Slot,
    pub(crate) session: SessionId,
    pub(crate) kind: InboundKind,
}

/// See the variants of [`PeerEvent`].
#[derive(Debug)]
pub(crate) enum InboundKind {
    Up,
    Down,
    Frame { frame: Box<AnyFrame>, received_at: Instant },
}

impl InboundEvent {
    /// A frame that has just been received.
    pub(crate) fn frame(peer: Slot, session: SessionId, frame: AnyFrame) -> Self {
        Self { peer, session, kind: InboundKind::Frame { frame: Box::new(frame), received_at: Instant::now() } }
    }

    /// The released form of the event, if it has one.
    fn into_peer_event(self) -> Option<PeerEvent> {
        let Self { peer, session, kind } = self;
        match kind {
            InboundKind::Up => Some(PeerEvent::Up { slot: peer, session }),
            InboundKind::Down => Some(PeerEvent::Down { slot: peer, session }),
            InboundKind::Frame { frame, received_at } => match *frame {
                AnyFrame::V1(frame) => {
                    Some(PeerEvent::Frame { from: peer, session, frame: Box::new(frame), since: received_at })
                }
                AnyFrame::V2(_) | AnyFrame::V3(_) => None,
            },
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
    /// One queue for all peers, for a receiver that has no use for frames after version 1. They are discarded.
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
        match self {
            Self::PerPeer { quotas, deliver } => {
                let new_quota = || Arc::new(Semaphore::new(PEER_QUOTA_EVENTS));
                let quota = Arc::clone(quotas.lock().entry(event.peer).or_insert_with(new_quota));
                let cost = bytes.div_ceil(MAX_PEER_FRAME_BYTES / PEER_QUOTA_EVENTS);
                let cost = u32::try_from(cost.clamp(1, PEER_QUOTA_EVENTS)).expect("the quota is small");
                let permit = quota.acquire_many_owned(cost).await;
                permit.is_ok_and(|permit| deliver(event, permit))
            }
            Self::PeerEvents(queue) => match event.into_peer_event() {
                Some(event) => queue.send(event).await.is_ok(),
                None => {
                    // Nothing slows down a flood of such frames, so it must not keep the runtime's thread.
                    tokio::task::yield_now().await;
                    true
                }
            },
        }
    }
}
