//! The work of the validation thread (named `inspect`), between the network and the event loop. It validates each
//! peer's frames in arrival order, and routes them to the event loop or the ingress queue.

use std::time::Instant;

use quipu_consensus::input::SessionId;
use quipu_crypto::id::Slot;
use quipu_ledger::rules::Ancestors;

use super::misbehaviour::LogThrottle;
use crate::collections::drop_oldest::DropOldestQueue;
#[doc(hidden)]
pub use crate::compat::in_peer_inbound::*;
use crate::diagnostics::peer_names;
use crate::inbox::{LoopEvent, LoopInput};
use crate::mempool::ingress::IngressSender;
use crate::network::{InboundEvent, InboundKind};
use crate::protocol::any_frame::AnyFrame;
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::{PeerFrame, TransactionBytes};
use crate::protocol::peer_extension::ExtendedPeerFrame;
use crate::protocol::peer_v3::PeerFrameV3;
use crate::replica::{Event, Input};
use crate::telemetry::latency::PipelineLatencies;
use crate::validation::precheck::Prechecked;
use crate::validation::{MessageValidator, TipUpdate, ValidationError};

/// Where a peer's frame goes.
#[derive(Debug)]
pub(crate) enum Route {
    /// The frame is valid, and becomes this input.
    Replica(Input),
    /// The frame carries forwarded transactions, which go to the ingress queue.
    Admission(Vec<TransactionBytes>),
    /// The frame refers to an unknown block, or is for another engine.
    Ignored,
    /// The frame is invalid. No honest node sends it.
    Faulty(ValidationError),
}

/// Validates one frame from the peer `from`, and decides where it goes. `stored` is the chain in the store.
pub(crate) fn route_frame(
    validator: &mut MessageValidator,
    stored: &dyn Ancestors,
    from: Slot,
    session: SessionId,
    frame: AnyFrame,
) -> Route {
    let validated = match frame {
        AnyFrame::V1(frame) if validator.ignores(&frame) => Ok(None),
        AnyFrame::V1(PeerFrame::Forward(transactions)) => return Route::Admission(transactions),
        AnyFrame::V1(PeerFrame::Engine(message)) => {
            let message = validator.validate(stored, from, message);
            message.map(|message| Some(Event::Engine { from, session, message }.into()))
        }
        AnyFrame::V1(PeerFrame::ReadIndex { number }) => Ok(Some(Event::ReadIndex { from, session, number }.into())),
        AnyFrame::V1(PeerFrame::ReadHeight { number, height }) => {
            Ok(Some(Event::ReadHeight { from, session, number, height }.into()))
        }
        AnyFrame::V1(PeerFrame::Clock { time }) => Ok(Some(Event::Clock { from, session, time }.into())),
        AnyFrame::V1(PeerFrame::Expire { time }) => Ok(Some(Event::Expire { time }.into())),
        AnyFrame::V1(PeerFrame::Busy { transactions, retry_after_ms }) => {
            Ok(Some(Event::Busy { from, session, transactions, retry_after_ms }.into()))
        }
        AnyFrame::V1(PeerFrame::Signed { block, outgoing, signature }) => {
            let signed = validator.validate_commit_signature(from, block, outgoing, signature);
            signed.map(|signed| Some(Event::Signed(signed?).into()))
        }
        AnyFrame::V1(PeerFrame::Certified { certificate, header }) => {
            let is_known = validator.validate_certificate(stored, &certificate, header.map(|header| *header));
            is_known.map(|is_known| is_known.then(|| Event::Certified(*certificate).into()))
        }
        AnyFrame::V2(ExtendedPeerFrame::UpgradeRefused(id, blockers)) => {
            Ok(Some(Input::UpgradeRefused { from, session, id, blockers }))
        }
        AnyFrame::V3(PeerFrameV3::Paxos(message)) => {
            let message = validator.validate_paxos(stored, message);
            message.map(|message| Some(Input::Paxos { from, session, message: message? }))
        }
        AnyFrame::V3(PeerFrameV3::Bft(message)) => {
            let message = validator.validate_bft(stored, from, message);
            message.map(|message| Some(Input::Bft { from, session, message: message? }))
        }
        // The session keeps link reports for itself (`network/session.rs`).
        AnyFrame::V3(PeerFrameV3::Links(_)) => Ok(None),
    };
    validated.map_or_else(Route::Faulty, |input| input.map_or(Route::Ignored, Route::Replica))
}

/// The state of the validation thread.
pub(crate) struct FrameValidator {
    validator: MessageValidator,
    /// The updates about the local chain that the validator has yet to see.
    tip_updates: DropOldestQueue<TipUpdate>,
    misbehaviour_log: LogThrottle,
}

impl FrameValidator {
    pub(crate) fn new(validator: MessageValidator, tip_updates: DropOldestQueue<TipUpdate>) -> Self {
        Self { validator, tip_updates, misbehaviour_log: LogThrottle::default() }
    }

    /// The validator, after it has seen the updates.
    pub(crate) fn current(&mut self) -> &mut MessageValidator {
        for update in self.tip_updates.take() {
            self.validator.on_tip_update(update);
        }
        &mut self.validator
    }

    /// Validates one event, and returns the inputs for the event loop that come of it.
    pub(crate) fn validate(
        &mut self,
        stored: &dyn Ancestors,
        ingress: &IngressSender,
        stages: &PipelineLatencies,
        event: InboundEvent,
        prechecked: Prechecked,
    ) -> impl Iterator<Item = LoopInput> + use<> {
        let InboundEvent { peer, session, .. } = event;
        self.validator.prechecked = prechecked;
        let route = self.route(stored, stages, event);
        self.validator.prechecked = Prechecked::default();
        let input = match route {
            Route::Replica(input) => Some(input),
            Route::Admission(transactions) => {
                let dropped = ingress.offer_forwarded(peer, session, transactions);
                (!dropped.is_empty()).then(|| Event::NoRoom { slot: peer, session, transactions: dropped }.into())
            }
            Route::Ignored => None,
            Route::Faulty(error) => {
                if self.misbehaviour_log.allows(peer) {
                    tracing::error!(from = %peer, finding = %error, peer_name = peer_names::get(peer),
                        "peer sent an invalid message that no honest node sends");
                }
                Some(Event::Faulty { from: peer }.into())
            }
        };
        self.take_misbehaviour().chain(input.map(LoopInput::Replica))
    }

    /// Validates one event, and decides where it goes.
    pub(crate) fn route(&mut self, stored: &dyn Ancestors, stages: &PipelineLatencies, event: InboundEvent) -> Route {
        let InboundEvent { peer, session, kind } = event;
        let validator = self.current();
        match kind {
            InboundKind::Up => Route::Replica(Event::PeerUp { peer, session }.into()),
            InboundKind::Down => Route::Replica(Event::PeerDown { peer, session }.into()),
            InboundKind::Frame { frame, received_at } => {
                let started = Instant::now();
                let route = route_frame(validator, stored, peer, session, *frame);
                if let Route::Replica(input) = &route
                    && let Some(blocks) = input.proposed_blocks()
                {
                    record_latency(stages, received_at, started, blocks);
                }
                route
            }
        }
    }

    /// The signs of misbehaviour that frames have revealed since the last call. They precede the frame's own input.
    pub(crate) fn take_misbehaviour(&mut self) -> impl Iterator<Item = LoopInput> + use<> {
        let fork = self.validator.take_fork().map(|fork| Event::Contradicted(Box::new(fork)).into());
        let candidates = self.validator.take_evidence_candidates().into_iter();
        candidates.map(|candidate| LoopInput::Event(LoopEvent::Suspicion(candidate))).chain(fork)
    }
}

/// Records the queueing and validation times of `blocks`, weighted by their number of transactions.
pub(super) fn record_latency(stages: &PipelineLatencies, since: Instant, started: Instant, blocks: &[ChainBlock]) {
    let transactions: usize = blocks.iter().map(|block| block.block().transactions().len()).sum();
    let count = u64::try_from(transactions).unwrap_or(u64::MAX);
    let waited = started.saturating_duration_since(since);
    stages.inspection.queue.record(waited, count);
    stages.inspection.record_batch(started, count);
}
