//! The watermarks that this node records for its peers, so that a peer can detect its own lost writes (D-10).
//!
//! A peer's watermark has its highest start number, the highest term in which it voted or campaigned, and the last
//! block that it acknowledged, ordered by the leader's own log. Updates are added to the next log write, or synced
//! separately if no write follows soon.

use std::collections::BTreeMap;

use quipu_crypto::id::{Slot, Term};

use super::safety::Rules;
use super::state::{Raft, RoleState};
use crate::block::Block;
use crate::message::{AppendAck, Hello, Watermark};

/// The watermark recorded for each peer.
#[derive(Clone, Debug)]
pub(super) struct PeerWatermarks {
    promises: BTreeMap<Slot, Watermark>,
    /// The nonce in each peer's latest `Hello`, which identifies its process.
    nonces: BTreeMap<Slot, u64>,
}

impl PeerWatermarks {
    pub(super) fn new(promises: BTreeMap<Slot, Watermark>) -> Self {
        Self {
            promises,
            nonces: BTreeMap::new(),
        }
    }

    pub(super) fn get(&self, peer: Slot) -> Watermark {
        self.promises.get(&peer).copied().unwrap_or_default()
    }

    /// Records the peer's nonce, and returns whether it differs from the previous one, as it does after a restart.
    pub(super) fn record_nonce(&mut self, peer: Slot, nonce: u64) -> bool {
        self.nonces.insert(peer, nonce) != Some(nonce)
    }
}

impl<B: Block, R: Rules> Raft<B, R> {
    fn record_promise(&mut self, peer: Slot, promise: Watermark) {
        self.peer_promises.promises.insert(peer, promise);
        self.writes.piggyback_promise(peer, promise, self.now);
    }

    /// Records the start number that a peer has announced.
    pub(super) fn record_peer_start(&mut self, peer: Slot, hello: &Hello) {
        let known = self.peer_promises.get(peer);
        if hello.start > known.start {
            let start = hello.start;
            self.record_promise(peer, Watermark { start, ..known });
        }
    }

    /// Records that a peer requested or granted a vote in `term`.
    pub(super) fn record_peer_vote(&mut self, peer: Slot, term: Term) {
        let known = self.peer_promises.get(peer);
        if term > known.vote {
            self.record_promise(peer, Watermark { vote: term, ..known });
        }
    }

    /// Records a peer's acknowledgement, if this node is the leader of its term and has the block.
    pub(super) fn record_peer_ack(&mut self, peer: Slot, accepted: &AppendAck) {
        let leads = matches!(self.role_state, RoleState::Leader(_)) && accepted.term == self.vote.term;
        if !leads || !self.log.contains(accepted.upto) {
            return;
        }
        let known = self.peer_promises.get(peer);
        // If this log lacks the recorded block, the new one replaces it: a leader never probes below the last block
        // that both logs have.
        let further = !self.log.contains(known.accepted) || accepted.upto.height > known.accepted.height;
        let shown = further || self.rules.still_holds(accepted.upto.height, known.accepted.height);
        let promise = Watermark {
            vote: known.vote.max(accepted.term),
            accepted: if further { accepted.upto } else { known.accepted },
            accepted_in: if shown { accepted.term } else { known.accepted_in },
            ..known
        };
        if promise != known {
            self.record_promise(peer, promise);
        }
    }
}
