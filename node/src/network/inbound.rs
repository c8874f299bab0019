//! The queue on which sessions report their events and frames.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quipu_consensus::input::SessionId;
use quipu_crypto::id::Slot;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::{PeerEvent, Peers};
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

    /// The released form of the event. Returns the event itself if it has none.
    fn into_peer_event(self) -> Result<PeerEvent, Self> {
        let Self { peer, session, kind } = self;
        match kind {
            InboundKind::Up => Ok(PeerEvent::Up { slot: peer, session }),
            InboundKind::Down => Ok(PeerEvent::Down { slot: peer, session }),
            InboundKind::Frame { frame, received_at } => match *frame {
                AnyFrame::V1(frame) => {
                    Ok(PeerEvent::Frame { from: peer, session, frame: Box::new(frame), since: received_at })
                }
                later => Err(Self::frame(peer, session, later)),
            },
        }
    }
}

/// The sending end of the queue.
pub(crate) enum InboundSender {
    PerPeer(QuotaSender),
    /// The released queue, which all peers share, and which carries only frames of version 1. The others are discarded,
    /// unless the released event loop takes them ([`Peers::set_released_loop`]).
    PeerEvents(mpsc::Sender<PeerEvent>, Peers),
}

impl InboundSender {
    /// Waits for space and queues `event`, which took `bytes` on the wire. Returns false if the receiver is gone.
    pub(crate) async fn send(&self, event: InboundEvent, bytes: usize) -> bool {
        match self {
            Self::PerPeer(sender) => sender.send(event, bytes).await,
            Self::PeerEvents(queue, peers) => match event.into_peer_event() {
                Ok(event) => queue.send(event).await.is_ok(),
                Err(event) => {
                    if let Some(released_loop) = peers.released_loop() {
                        released_loop.send(event, bytes).await;
                    }
                    // A discarded frame waits for nothing, so a flood of them must not keep the runtime's thread.
                    tokio::task::yield_now().await;
                    true
                }
            },
        }
    }
}

/// A sender that gives each peer a quota of [`PEER_QUOTA_EVENTS`], which its successive sessions share.
pub(crate) struct QuotaSender {
    quotas: Mutex<BTreeMap<Slot, Arc<Semaphore>>>,
    deliver: Box<dyn Fn(InboundEvent, OwnedSemaphorePermit) -> bool + Send + Sync>,
}

impl QuotaSender {
    /// Creates a sender that passes each event to `deliver`, which must not block, and returns false if the receiver is
    /// gone. The event counts against its peer's quota until the permit is dropped.
    pub(crate) fn new(deliver: impl Fn(InboundEvent, OwnedSemaphorePermit) -> bool + Send + Sync + 'static) -> Self {
        Self { quotas: Mutex::default(), deliver: Box::new(deliver) }
    }

    async fn send(&self, event: InboundEvent, bytes: usize) -> bool {
        let new_quota = || Arc::new(Semaphore::new(PEER_QUOTA_EVENTS));
        let quota = Arc::clone(self.quotas.lock().entry(event.peer).or_insert_with(new_quota));
        let cost = bytes.div_ceil(MAX_PEER_FRAME_BYTES / PEER_QUOTA_EVENTS);
        let cost = u32::try_from(cost.clamp(1, PEER_QUOTA_EVENTS)).expect("the quota is small");
        let permit = quota.acquire_many_owned(cost).await;
        permit.is_ok_and(|permit| (self.deliver)(event, permit))
    }
}

impl fmt::Debug for QuotaSender {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("QuotaSender")
    }
}
