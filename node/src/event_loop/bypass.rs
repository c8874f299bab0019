//! Passes acknowledgements and small appends from the network straight to the event loop. Waking the validation thread
//! for them would only delay the commit.
//!
//! Invariants: no event overtakes an earlier one, because it takes the bypass only while the validation thread has passed on
//! everything that was queued for it. The network's thread uses the store only to save the evidence for a halt,
//! because a slow disk would stall every connection.

use std::cell::Cell;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use quipu_consensus::message::Message;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::block::Header;
use quipu_ledger::membership::Membership;
use quipu_ledger::rules::Ancestors;

use super::hand_over::Backlog;
use super::peer_inbound::{FrameValidator, record_latency};
use crate::network::{InboundEvent, InboundKind};
use crate::protocol::any_frame::AnyFrame;
use crate::protocol::peer::PeerFrame;
use crate::replica::Event;
use crate::telemetry::latency::PipelineLatencies;
use crate::threads::panics::guard_thread;

/// The blocks of a small append have at most this many bytes, and so only a few signatures.
const SMALL_APPEND_BYTES: usize = 2048;

/// The way around the validation thread.
#[derive(Default)]
pub(super) struct Bypass {
    /// The events that wait for validation, or are being validated.
    unfinished: Backlog,
    pub(super) validator: OnceLock<(Weak<Mutex<FrameValidator>>, Arc<PipelineLatencies>)>,
}

impl Bypass {
    /// Returns the replica's event if `event` may take the bypass. Otherwise the caller must queue it for validation.
    pub(super) fn offer(&self, event: &InboundEvent) -> Option<Event> {
        self.unfinished.try_shortcut(|| {
            let mut validated = None;
            guard_thread("inspect", || validated = self.validate(event));
            validated
        })
    }

    /// Records that the validation thread has passed on everything that came of one event.
    pub(super) fn finish_one(&self) {
        self.unfinished.finish(1);
    }

    /// An append that is invalid or reveals misbehaviour is left to the validation thread, which reports it.
    fn validate(&self, event: &InboundEvent) -> Option<Event> {
        let &InboundEvent { peer: from, session, kind: InboundKind::Frame { ref frame, received_at } } = event else {
            return None;
        };
        let AnyFrame::V1(frame) = &**frame else { return None };
        let message = match frame {
            PeerFrame::Engine(Message::Accepted(ack)) => Message::Accepted(ack.clone()),
            PeerFrame::Engine(message @ Message::Append(append))
                if append.blocks.iter().map(|block| block.as_slice().len()).sum::<usize>() <= SMALL_APPEND_BYTES =>
            {
                let (validator, stages) = self.validator.get()?;
                let started = Instant::now();
                let store = NoStore::default();
                let validator = validator.upgrade()?;
                let mut validator = validator.try_lock()?;
                let validated = validator.current().validate(&store, from, message.clone());
                let needs_thread = store.was_needed.get() || validator.current().has_evidence_candidates();
                let (Ok(Message::Append(append)), false) = (validated, needs_thread) else {
                    return None;
                };
                record_latency(stages, received_at, started, &append.blocks);
                Message::Append(append)
            }
            _ => return None,
        };
        Some(Event::Engine { from, session, message })
    }
}

/// Stands in for the store, and notes whether the result would have depended on it.
#[derive(Default)]
struct NoStore {
    was_needed: Cell<bool>,
}

impl Ancestors for NoStore {
    fn header(&self, _: Height) -> Option<(Hash, Header)> {
        self.was_needed.set(true);
        None
    }

    fn membership(&self, _: Height) -> Option<Arc<Membership>> {
        self.was_needed.set(true);
        None
    }
}

#[cfg(test)]
mod tests {
    use quipu_consensus::input::SessionId;
    use quipu_consensus::message::Append;
    use quipu_crypto::id::{Slot, Term};
    use quipu_fixtures::fixture;
    use quipu_ledger::block::{Block, HEADER_VERSION};
    use quipu_ledger::rules::ChainTip;

    use super::*;
    use crate::collections::drop_oldest::DropOldestQueue;
    use crate::validation::MessageValidator;

    /// Whether an append of `blocks` takes the bypass at a node with this tip.
    fn bypasses(tip: &ChainTip, blocks: &[Block]) -> bool {
        bypasses_after(tip, &[], blocks)
    }

    fn bypasses_after(tip: &ChainTip, earlier: &[Block], blocks: &[Block]) -> bool {
        let validator = MessageValidator::new(Slot(2), Arc::default(), Arc::new(tip.clone()), std::iter::empty());
        let validator = Arc::new(Mutex::new(FrameValidator::new(validator, DropOldestQueue::new(1))));
        let bypass = Bypass::default();
        bypass.validator.get_or_init(|| (Arc::downgrade(&validator), Arc::default()));
        assert!(offer(&bypass, tip, earlier));
        offer(&bypass, tip, blocks)
    }

    fn offer(bypass: &Bypass, tip: &ChainTip, blocks: &[Block]) -> bool {
        let append = Append {
            term: Term(1),
            previous: tip.id(),
            blocks: blocks.iter().map(|block| block.encode().into()).collect(),
            commit: tip.id(),
            read_token: 0,
            sign_at: Height::ZERO,
        };
        let frame = AnyFrame::V1(PeerFrame::Engine(Message::Append(append)));
        bypass.offer(&InboundEvent::frame(Slot(1), SessionId(1), frame)).is_some()
    }

    #[test]
    fn only_a_small_valid_append_that_needs_no_store_takes_the_bypass() {
        let genesis =
            ChainTip::genesis(&fixture::genesis_in(HEADER_VERSION, 1, fixture::with_nodes(&[1, 2, 3]))).unwrap();
        let mut tip = genesis.clone();
        let mut chain = Vec::new();
        for term in 1..=8 {
            let block = fixture::opening(&tip, Term(term), 1, &[1, 2]);
            tip = tip.check(&block).unwrap();
            chain.push(block);
        }
        assert!(bypasses(&genesis, &chain[..1]));
        assert!(!bypasses(&genesis, &chain), "too large");
        let rival = fixture::opening(&genesis, Term(1), 1, &[1, 3]);
        assert!(!bypasses_after(&genesis, &chain[..1], &[rival]), "equivocation");
        assert!(!bypasses(&genesis, &[fixture::opening(&genesis, Term(1), 1, &[1])]), "too few votes");
        assert!(!bypasses(&tip, &chain[..1]), "only the store has that height");
    }
}
