//! The `inspect` thread, between the network and the event loop. It validates each peer frame in arrival order and
//! routes it onwards.

use std::time::Instant;

use crossbeam_channel::Sender;
use quipu_consensus::input::SessionId;
use quipu_consensus::message::Message;
use quipu_crypto::id::Slot;
use quipu_ledger::rules::Ancestors;
use tokio::sync::mpsc;

use crate::inbox::RunEvent;
use crate::mempool::ingress::Door;
use crate::network::PeerEvent;
use crate::protocol::peer::{PeerFrame, TransactionBytes};
use crate::queue::drop_oldest::Youngest;
use crate::replica::Event;
use crate::storage::corruption::Damages;
use crate::telemetry::latency::Stages;
use crate::validation::{ChainNews, Finding, Inspector};

/// The result of validating a frame.
#[derive(Debug)]
pub enum Passed {
    /// The frame is valid, and becomes this event for the replica.
    On(Event),
    /// The frame carries forwarded transactions, which go to the ingress queue.
    ToAdmission(Vec<TransactionBytes>),
    /// The frame refers to an unknown block and is ignored.
    Left,
    /// The frame is invalid. No honest node sends it.
    Faulty(Finding),
}

/// Validates one frame from the peer `from`, and decides where it goes. `stored` is the chain in the store.
pub fn validate_frame(
    inspector: &mut Inspector,
    stored: &dyn Ancestors,
    from: Slot,
    session: SessionId,
    frame: PeerFrame,
) -> Passed {
    match frame {
        PeerFrame::Engine(message) => match inspector.validate(stored, from, message) {
            Ok(message) => Passed::On(Event::Engine { from, session, message }),
            Err(finding) => Passed::Faulty(finding),
        },
        PeerFrame::Forward(transactions) => Passed::ToAdmission(transactions),
        PeerFrame::ReadIndex { number } => Passed::On(Event::ReadIndex { from, session, number }),
        PeerFrame::ReadHeight { number, height } => Passed::On(Event::ReadHeight {
            from,
            session,
            number,
            height,
        }),
        PeerFrame::Clock { time } => Passed::On(Event::Clock { from, session, time }),
        PeerFrame::Expire { time } => Passed::On(Event::Expire { time }),
        PeerFrame::Busy {
            transactions,
            retry_after_ms,
        } => Passed::On(Event::Busy {
            from,
            session,
            transactions,
            retry_after_ms,
        }),
        PeerFrame::Signed {
            block,
            outgoing,
            signature,
        } => match inspector.validate_commit_signature(from, block, outgoing, signature) {
            Ok(signed) => signed.map_or(Passed::Left, |signed| Passed::On(Event::Signed(signed))),
            Err(finding) => Passed::Faulty(finding),
        },
        PeerFrame::Certified { certificate, header } => {
            match inspector.validate_certificate(stored, &certificate, header.map(|header| *header)) {
                Ok(true) => Passed::On(Event::Certified(*certificate)),
                Ok(false) => Passed::Left,
                Err(finding) => Passed::Faulty(finding),
            }
        }
    }
}

/// Runs `inspect`. For a valid append, records the queueing and validation times, weighted by its number of
/// transactions.
fn with_latency_recorded(stages: &Stages, since: Instant, inspect: impl FnOnce() -> Passed) -> Passed {
    let begun = Instant::now();
    let passed = inspect();
    if let Passed::On(Event::Engine { message, .. }) = &passed
        && let Message::Append(append) = message
    {
        let transactions = append
            .blocks
            .iter()
            .map(|block| block.block().transactions().len())
            .sum::<usize>();
        let count = u64::try_from(transactions).unwrap_or(u64::MAX);
        let waited = begun.saturating_duration_since(since);
        stages.inspection.queue.record(waited, count);
        stages.inspection.record_batch(begun, count);
    }
    passed
}

/// Runs the thread until the network or the event loop is gone.
pub fn run(
    mut inspector: Inspector,
    stored: &Damages,
    mut peers: mpsc::Receiver<PeerEvent>,
    chain: &Youngest<ChainNews>,
    events: &Sender<RunEvent>,
    door: &Door,
    stages: &Stages,
) {
    while let Some(event) = peers.blocking_recv() {
        chain.take().into_iter().for_each(|news| inspector.on_tip_update(news));
        let told = match event {
            PeerEvent::Up { slot, session } => Some(Event::PeerUp { peer: slot, session }),
            PeerEvent::Down { slot, session } => Some(Event::PeerDown { peer: slot, session }),
            PeerEvent::Frame {
                from,
                session,
                frame,
                since,
            } => match with_latency_recorded(stages, since, || {
                validate_frame(&mut inspector, stored, from, session, *frame)
            }) {
                Passed::On(event) => Some(event),
                Passed::ToAdmission(transactions) => {
                    let refused = door.offer_forwarded(from, session, transactions);
                    (!refused.is_empty()).then_some(Event::NoRoom {
                        slot: from,
                        session,
                        transactions: refused,
                    })
                }
                Passed::Left => None,
                Passed::Faulty(finding) => {
                    tracing::error!(%from, %finding, "peer sent an invalid message that no honest node sends");
                    Some(Event::Faulty { from })
                }
            },
        };
        let contradiction = inspector.take_fork().map(Box::new).map(Event::Contradicted);
        let suspicions = inspector
            .take_evidence_candidates()
            .into_iter()
            .map(RunEvent::Suspicion);
        let events_now = contradiction.into_iter().chain(told).map(RunEvent::Replica);
        for event in suspicions.chain(events_now) {
            if events.send(event).is_err() {
                return;
            }
        }
    }
}
