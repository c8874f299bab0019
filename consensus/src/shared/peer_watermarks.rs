//! The watermarks that this node records for its peers, so that a peer can detect its own lost writes (D-10).
//!
//! A peer's watermark has its highest start number, the highest term in which it voted or campaigned, and the last
//! block that it acknowledged, ordered by the leader's own log. Updates are added to the next log write, or synced
//! separately if no write follows soon.
//!
//! Rule numbers such as D-10 refer to `docs/consensus.md`.

use std::collections::BTreeMap;

use quipu_crypto::id::{Slot, Term};

use super::safety::Rules;
use super::state::{RoleState, SharedCore};
use crate::block::Block;
use crate::message::{AppendAck, Hello, Watermark};

/// The watermark recorded for each peer.
#[derive(Clone, Debug)]
pub(super) struct PeerWatermarks {
    watermarks: BTreeMap<Slot, Watermark>,
    /// The nonce in each peer's latest `Hello`, which identifies its process.
    nonces: BTreeMap<Slot, u64>,
}

impl PeerWatermarks {
    pub(super) fn new(watermarks: BTreeMap<Slot, Watermark>) -> Self {
        Self { watermarks, nonces: BTreeMap::new() }
    }

    pub(super) fn get(&self, peer: Slot) -> Watermark {
        self.watermarks.get(&peer).copied().unwrap_or_default()
    }

    pub(super) fn nonce(&self, peer: Slot) -> Option<u64> {
        self.nonces.get(&peer).copied()
    }

    /// Records the peer's nonce, and returns whether it differs from the previous one, as it does after a restart.
    pub(super) fn record_nonce(&mut self, peer: Slot, nonce: u64) -> bool {
        self.nonces.insert(peer, nonce) != Some(nonce)
    }
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    fn record_peer_watermark(&mut self, peer: Slot, watermark: Watermark) {
        self.peer_watermarks.watermarks.insert(peer, watermark);
        self.writes.piggyback_peer_watermark(peer, watermark, self.now);
    }

    /// Records the start number that a peer has announced.
    pub(super) fn record_peer_start(&mut self, peer: Slot, hello: &Hello) {
        let recorded = self.peer_watermarks.get(peer);
        if hello.start > recorded.start {
            let start = hello.start;
            self.record_peer_watermark(peer, Watermark { start, ..recorded });
        }
    }

    /// Records that a peer requested or granted a vote in `term`.
    pub(crate) fn record_peer_vote(&mut self, peer: Slot, term: Term) {
        let recorded = self.peer_watermarks.get(peer);
        if term > recorded.vote {
            self.record_peer_watermark(peer, Watermark { vote: term, ..recorded });
        }
    }

    /// Records a peer's acknowledgement, if this node is the leader of its term and has the block.
    pub(super) fn record_peer_ack(&mut self, peer: Slot, ack: &AppendAck) {
        let is_leader = matches!(self.role_state, RoleState::Leader(_)) && ack.term == self.vote.term;
        if !is_leader || !self.log.contains(ack.upto) {
            return;
        }
        let recorded = self.peer_watermarks.get(peer);
        // If this log lacks the recorded block, the new one replaces it: a leader never probes below the last block
        // that both logs have.
        let advances = !self.log.contains(recorded.accepted) || ack.upto.height > recorded.accepted.height;
        let covers_recorded = advances || self.rules.still_holds(ack.upto.height, recorded.accepted.height);
        let watermark = Watermark {
            vote: recorded.vote.max(ack.term),
            accepted: if advances { ack.upto } else { recorded.accepted },
            accepted_in: if covers_recorded { ack.term } else { recorded.accepted_in },
            ..recorded
        };
        if watermark != recorded {
            self.record_peer_watermark(peer, watermark);
        }
    }
}
