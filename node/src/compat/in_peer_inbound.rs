//! The released validation of a peer's frames.

use crossbeam_channel::Sender;
use quipu_consensus::input::SessionId;
use quipu_crypto::id::Slot;
use quipu_ledger::rules::Ancestors;
use tokio::sync::mpsc;

use crate::collections::drop_oldest::DropOldestQueue;
use crate::event_loop::peer_inbound::{FrameValidator, Route, route_frame};
use crate::inbox::{LoopEvent, LoopInput};
use crate::mempool::ingress::IngressSender;
use crate::network::{InboundEvent, InboundKind, PeerEvent};
use crate::protocol::any_frame::AnyFrame;
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::{PeerFrame, TransactionBytes};
use crate::protocol::peer_v3::PeerFrameV3;
use crate::replica::{Event, Input};
use crate::storage::corruption::CorruptionReporter;
use crate::telemetry::latency::PipelineLatencies;
use crate::validation::{MessageValidator, TipUpdate, ValidationError};

/// The `Route` of a frame of version 1.
#[derive(Debug)]
pub enum FrameRoute {
    On(Event),
    ToAdmission(Vec<TransactionBytes>),
    Left,
    Faulty(ValidationError),
}

pub fn validate_frame(
    validator: &mut MessageValidator,
    stored: &dyn Ancestors,
    from: Slot,
    session: SessionId,
    frame: PeerFrame,
) -> FrameRoute {
    match route_frame(validator, stored, from, session, AnyFrame::V1(frame)) {
        Route::Replica(Input::Event(event)) => FrameRoute::On(event),
        Route::Admission(transactions) => FrameRoute::ToAdmission(transactions),
        // A frame of version 1 becomes no other input.
        Route::Replica(_) | Route::Ignored => FrameRoute::Left,
        Route::Faulty(error) => FrameRoute::Faulty(error),
    }
}

/// Runs the validation thread until the network or the event loop is gone. These queues carry only frames of version
/// 1, so this suits only the Raft engine.
pub fn run(
    validator: MessageValidator,
    stored: &CorruptionReporter,
    mut peer_events: mpsc::Receiver<PeerEvent>,
    tip_updates: &DropOldestQueue<TipUpdate>,
    events: &Sender<LoopEvent>,
    ingress: &IngressSender,
    stages: &PipelineLatencies,
) {
    let mut validator = FrameValidator::new(validator, tip_updates.clone());
    let send = |input| match input {
        LoopInput::Event(event) => events.send(event).is_ok(),
        LoopInput::Replica(Input::Event(event)) => events.send(LoopEvent::Replica(event)).is_ok(),
        LoopInput::Replica(_) => true,
    };
    while let Some(event) = peer_events.blocking_recv() {
        let event = match event {
            PeerEvent::Up { slot, session } => InboundEvent { peer: slot, session, kind: InboundKind::Up },
            PeerEvent::Down { slot, session } => InboundEvent { peer: slot, session, kind: InboundKind::Down },
            PeerEvent::Frame { from, session, frame, since } => {
                let kind = InboundKind::Frame { frame: Box::new(AnyFrame::V1(*frame)), received_at: since };
                InboundEvent { peer: from, session, kind }
            }
        };
        if !validator.validate(stored, ingress, stages, event, Default::default()).all(send) {
            return;
        }
    }
}

impl MessageValidator {
    /// Validates a Paxos frame. Returns `None` for any other.
    #[doc(hidden)]
    pub fn validate_v3(
        &mut self,
        stored: &dyn Ancestors,
        frame: PeerFrameV3,
    ) -> Result<Option<PeerFrameV3<ChainBlock>>, ValidationError> {
        let PeerFrameV3::Paxos(message) = frame else { return Ok(None) };
        Ok(self.validate_paxos(stored, message)?.map(PeerFrameV3::Paxos))
    }

    #[doc(hidden)]
    pub fn validate_v3_from(
        &mut self,
        stored: &dyn Ancestors,
        from: Slot,
        frame: PeerFrameV3,
    ) -> Result<Option<PeerFrameV3<ChainBlock>>, ValidationError> {
        let PeerFrameV3::Bft(message) = frame else { return self.validate_v3(stored, frame) };
        Ok(self.validate_bft(stored, from, message)?.map(PeerFrameV3::Bft))
    }
}
