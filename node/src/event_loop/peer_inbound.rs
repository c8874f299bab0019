//! The validation thread (named `inspect`), between the network and the event loop. It validates each peer's frames in
//! arrival order, and routes them to the event loop or the ingress queue.

use std::time::Instant;

use crossbeam_channel::Sender;
use quipu_consensus::bft_message::BftMessage;
use quipu_consensus::input::SessionId;
use quipu_consensus::message::Message;
use quipu_crypto::id::Slot;
use quipu_ledger::rules::Ancestors;
use tokio::sync::mpsc;

use super::misbehaviour::LogThrottle;
use crate::diagnostics::peer_names;
use crate::inbox::{LoopEvent, PeerInput};
use crate::mempool::ingress::IngressSender;
use crate::network::{InboundEvent, PeerEvent};
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::{PeerFrame, TransactionBytes};
use crate::protocol::peer_v3::PeerFrameV3;
use crate::queue::drop_oldest::DropOldestQueue;
use crate::replica::Event;
use crate::storage::corruption::CorruptionReporter;
use crate::telemetry::latency::PipelineLatencies;
use crate::validation::{MessageValidator, TipUpdate, ValidationError};

/// The result of validating a frame.
#[derive(Debug)]
pub enum FrameRoute {
    /// The frame is valid, and becomes this event for the replica.
    On(Event),
    /// The frame carries forwarded transactions, which go to the ingress queue.
    ToAdmission(Vec<TransactionBytes>),
    /// The frame is ignored: it refers to an unknown block, or is for another engine.
    Left,
    /// The frame is invalid. No honest node sends it.
    Faulty(ValidationError),
}

/// Validates one frame from the peer `from`, and decides where it goes. `stored` is the chain in the store.
pub fn validate_frame(
    validator: &mut MessageValidator,
    stored: &dyn Ancestors,
    from: Slot,
    session: SessionId,
    frame: PeerFrame,
) -> FrameRoute {
    match frame {
        frame if validator.ignores(&frame) => FrameRoute::Left,
        PeerFrame::Engine(message) => match validator.validate(stored, from, message) {
            Ok(message) => FrameRoute::On(Event::Engine { from, session, message }),
            Err(error) => FrameRoute::Faulty(error),
        },
        PeerFrame::Forward(transactions) => FrameRoute::ToAdmission(transactions),
        PeerFrame::ReadIndex { number } => FrameRoute::On(Event::ReadIndex { from, session, number }),
        PeerFrame::ReadHeight { number, height } => FrameRoute::On(Event::ReadHeight { from, session, number, height }),
        PeerFrame::Clock { time } => FrameRoute::On(Event::Clock { from, session, time }),
        PeerFrame::Expire { time } => FrameRoute::On(Event::Expire { time }),
        PeerFrame::Busy { transactions, retry_after_ms } => {
            FrameRoute::On(Event::Busy { from, session, transactions, retry_after_ms })
        }
        PeerFrame::Signed { block, outgoing, signature } => {
            match validator.validate_commit_signature(from, block, outgoing, signature) {
                Ok(signed) => signed.map_or(FrameRoute::Left, |signed| FrameRoute::On(Event::Signed(signed))),
                Err(error) => FrameRoute::Faulty(error),
            }
        }
        PeerFrame::Certified { certificate, header } => {
            match validator.validate_certificate(stored, &certificate, header.map(|header| *header)) {
                Ok(true) => FrameRoute::On(Event::Certified(*certificate)),
                Ok(false) => FrameRoute::Left,
                Err(error) => FrameRoute::Faulty(error),
            }
        }
    }
}

/// Runs `validate`, and records its latency if the frame is a valid append.
fn with_latency_recorded(
    stages: &PipelineLatencies,
    since: Instant,
    validate: impl FnOnce() -> FrameRoute,
) -> FrameRoute {
    let started = Instant::now();
    let route = validate();
    if let FrameRoute::On(Event::Engine { message, .. }) = &route
        && let Message::Append(append) = message
    {
        record_latency(stages, since, started, &append.blocks);
    }
    route
}

/// Records the queueing and validation times of `blocks`, weighted by their number of transactions.
pub(super) fn record_latency(stages: &PipelineLatencies, since: Instant, started: Instant, blocks: &[ChainBlock]) {
    let transactions: usize = blocks.iter().map(|block| block.block().transactions().len()).sum();
    let count = u64::try_from(transactions).unwrap_or(u64::MAX);
    let waited = started.saturating_duration_since(since);
    stages.inspection.queue.record(waited, count);
    stages.inspection.record_batch(started, count);
}

/// The blocks that a BFT leader proposes in `frame`.
pub(super) fn proposed_blocks(frame: &PeerFrameV3<ChainBlock>) -> &[ChainBlock] {
    match frame {
        PeerFrameV3::Bft(BftMessage::Propose(branch)) => &branch.blocks,
        _ => &[],
    }
}

/// The validator, with the updates about the local chain that it has yet to see.
pub(crate) struct FrameValidator {
    pub(crate) validator: MessageValidator,
    pub(crate) tip_updates: DropOldestQueue<TipUpdate>,
}

impl FrameValidator {
    /// Applies the updates.
    pub(crate) fn current(&mut self) -> &mut MessageValidator {
        for update in self.tip_updates.take() {
            self.validator.on_tip_update(update);
        }
        &mut self.validator
    }
}

/// The channels of the validation thread.
pub(crate) struct ValidationThread<'a> {
    pub(crate) stored: &'a CorruptionReporter,
    pub(crate) ingress: &'a IngressSender,
    pub(crate) stages: &'a PipelineLatencies,
    pub(crate) misbehaviour_log: LogThrottle,
}

impl ValidationThread<'_> {
    /// Validates one event, and returns the inputs for the event loop that come of it.
    pub(crate) fn validate(
        &mut self,
        validator: &mut MessageValidator,
        event: InboundEvent,
    ) -> impl Iterator<Item = PeerInput> + use<> {
        let input = match event {
            InboundEvent::Peer(event) => self.route(validator, event).map(PeerInput::from),
            InboundEvent::FrameV3 { from, session, frame, since } => {
                self.route_v3(validator, from, session, *frame, since)
            }
        };
        let fork = validator.take_fork().map(Box::new).map(Event::Contradicted);
        let candidates = validator.take_evidence_candidates().into_iter();
        let candidates = candidates.map(LoopEvent::Suspicion).map(PeerInput::Event);
        candidates.chain(fork.map(PeerInput::from)).chain(input)
    }

    fn route(&mut self, validator: &mut MessageValidator, event: PeerEvent) -> Option<Event> {
        match event {
            PeerEvent::Up { slot, session } => Some(Event::PeerUp { peer: slot, session }),
            PeerEvent::Down { slot, session } => Some(Event::PeerDown { peer: slot, session }),
            PeerEvent::Frame { from, session, frame, since } => match with_latency_recorded(self.stages, since, || {
                validate_frame(validator, self.stored, from, session, *frame)
            }) {
                FrameRoute::On(event) => Some(event),
                FrameRoute::ToAdmission(transactions) => {
                    let dropped = self.ingress.offer_forwarded(from, session, transactions);
                    (!dropped.is_empty()).then_some(Event::NoRoom { slot: from, session, transactions: dropped })
                }
                FrameRoute::Left => None,
                FrameRoute::Faulty(error) => Some(self.report_faulty(from, &error)),
            },
        }
    }

    fn route_v3(
        &mut self,
        validator: &mut MessageValidator,
        from: Slot,
        session: SessionId,
        frame: PeerFrameV3,
        since: Instant,
    ) -> Option<PeerInput> {
        let started = Instant::now();
        match validator.validate_v3_from(self.stored, from, frame) {
            Ok(frame) => frame.map(|frame| {
                if let blocks @ [_, ..] = proposed_blocks(&frame) {
                    record_latency(self.stages, since, started, blocks);
                }
                PeerInput::FrameV3 { from, session, frame }
            }),
            Err(error) => Some(self.report_faulty(from, &error).into()),
        }
    }

    fn report_faulty(&mut self, from: Slot, error: &ValidationError) -> Event {
        if self.misbehaviour_log.allows(from) {
            tracing::error!(%from, finding = %error, peer_name = peer_names::get(from),
                "peer sent an invalid message that no honest node sends");
        }
        Event::Faulty { from }
    }
}

/// Runs the thread until the network or the event loop is gone. These queues cannot carry frames of `quipu-peer/3`, so
/// this suits only the Raft engine.
pub fn run(
    validator: MessageValidator,
    stored: &CorruptionReporter,
    mut peer_events: mpsc::Receiver<PeerEvent>,
    tip_updates: &DropOldestQueue<TipUpdate>,
    events: &Sender<LoopEvent>,
    ingress: &IngressSender,
    stages: &PipelineLatencies,
) {
    let mut validator = FrameValidator { validator, tip_updates: tip_updates.clone() };
    let mut thread = ValidationThread { stored, ingress, stages, misbehaviour_log: LogThrottle::default() };
    let send = |input| match input {
        PeerInput::Event(event) => events.send(event).is_ok(),
        PeerInput::FrameV3 { .. } => true,
    };
    while let Some(event) = peer_events.blocking_recv() {
        if !thread.validate(validator.current(), InboundEvent::Peer(event)).all(send) {
            return;
        }
    }
}
