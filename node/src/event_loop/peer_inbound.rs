//! The validation thread (named `inspect`), between the network and the event loop. It validates each peer frame in
//! arrival order, and routes it to the event loop or the ingress queue.

use std::time::Instant;

use crossbeam_channel::Sender;
use quipu_consensus::input::SessionId;
use quipu_consensus::message::Message;
use quipu_crypto::id::Slot;
use quipu_ledger::rules::Ancestors;
use tokio::sync::mpsc;

use crate::inbox::LoopEvent;
use crate::mempool::ingress::IngressSender;
use crate::network::PeerEvent;
use crate::protocol::peer::{PeerFrame, TransactionBytes};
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
    /// The frame refers to an unknown block and is ignored.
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
        PeerFrame::Engine(message) => match validator.validate(stored, from, message) {
            Ok(message) => FrameRoute::On(Event::Engine { from, session, message }),
            Err(error) => FrameRoute::Faulty(error),
        },
        PeerFrame::Forward(transactions) => FrameRoute::ToAdmission(transactions),
        PeerFrame::ReadIndex { number } => FrameRoute::On(Event::ReadIndex { from, session, number }),
        PeerFrame::ReadHeight { number, height } => FrameRoute::On(Event::ReadHeight {
            from,
            session,
            number,
            height,
        }),
        PeerFrame::Clock { time } => FrameRoute::On(Event::Clock { from, session, time }),
        PeerFrame::Expire { time } => FrameRoute::On(Event::Expire { time }),
        PeerFrame::Busy {
            transactions,
            retry_after_ms,
        } => FrameRoute::On(Event::Busy {
            from,
            session,
            transactions,
            retry_after_ms,
        }),
        PeerFrame::Signed {
            block,
            outgoing,
            signature,
        } => match validator.validate_commit_signature(from, block, outgoing, signature) {
            Ok(signed) => signed.map_or(FrameRoute::Left, |signed| FrameRoute::On(Event::Signed(signed))),
            Err(error) => FrameRoute::Faulty(error),
        },
        PeerFrame::Certified { certificate, header } => {
            match validator.validate_certificate(stored, &certificate, header.map(|header| *header)) {
                Ok(true) => FrameRoute::On(Event::Certified(*certificate)),
                Ok(false) => FrameRoute::Left,
                Err(error) => FrameRoute::Faulty(error),
            }
        }
    }
}

/// Runs `validate`. For a valid append, records the queueing and validation times, weighted by its number of
/// transactions.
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
        let transactions = append
            .blocks
            .iter()
            .map(|block| block.block().transactions().len())
            .sum::<usize>();
        let count = u64::try_from(transactions).unwrap_or(u64::MAX);
        let waited = started.saturating_duration_since(since);
        stages.inspection.queue.record(waited, count);
        stages.inspection.record_batch(started, count);
    }
    route
}

/// Runs the thread until the network or the event loop is gone.
pub fn run(
    mut validator: MessageValidator,
    stored: &CorruptionReporter,
    mut peer_events: mpsc::Receiver<PeerEvent>,
    tip_updates: &DropOldestQueue<TipUpdate>,
    events: &Sender<LoopEvent>,
    ingress: &IngressSender,
    stages: &PipelineLatencies,
) {
    while let Some(event) = peer_events.blocking_recv() {
        tip_updates
            .take()
            .into_iter()
            .for_each(|update| validator.on_tip_update(update));
        let replica_event = match event {
            PeerEvent::Up { slot, session } => Some(Event::PeerUp { peer: slot, session }),
            PeerEvent::Down { slot, session } => Some(Event::PeerDown { peer: slot, session }),
            PeerEvent::Frame {
                from,
                session,
                frame,
                since,
            } => match with_latency_recorded(stages, since, || {
                validate_frame(&mut validator, stored, from, session, *frame)
            }) {
                FrameRoute::On(event) => Some(event),
                FrameRoute::ToAdmission(transactions) => {
                    let dropped = ingress.offer_forwarded(from, session, transactions);
                    (!dropped.is_empty()).then_some(Event::NoRoom {
                        slot: from,
                        session,
                        transactions: dropped,
                    })
                }
                FrameRoute::Left => None,
                FrameRoute::Faulty(error) => {
                    tracing::error!(%from, finding = %error, "peer sent an invalid message that no honest node sends");
                    Some(Event::Faulty { from })
                }
            },
        };
        let fork = validator.take_fork().map(Box::new).map(Event::Contradicted);
        let candidates = validator
            .take_evidence_candidates()
            .into_iter()
            .map(LoopEvent::Suspicion);
        let replica_events = fork.into_iter().chain(replica_event).map(LoopEvent::Replica);
        for event in candidates.chain(replica_events) {
            if events.send(event).is_err() {
                return;
            }
        }
    }
}
