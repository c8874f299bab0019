//! Signing of blocks for commit certificates: which block the leader requests, and whether a voter may sign it.
//!
//! A node signs only blocks that it accepted in their own term, in ascending (term, height) order, and never two blocks
//! for one term and height (P8, H-5). The signature is sent only once the block and a record of the signature are
//! durable. It may be repeated in case it was lost. The host creates, collects and verifies the signatures.
//!
//! Rule numbers such as H-5 refer to `docs/consensus.md`.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Term};

use super::safety::Rules;
use super::state::{RoleState, SharedCore};
use crate::block::Block;
use crate::input::{PersistSeq, Tick};
use crate::output::{LogOperation, Output};

/// The record of this node's last commit signature.
#[derive(Clone, Debug)]
pub(super) struct SigningState {
    /// The term and block of the last signature.
    last: Option<(Term, BlockId)>,
    /// When this process last output that signature, and the write that contains its record.
    last_output: Option<(Tick, PersistSeq)>,
}

/// The leader's request for commit signatures.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SignatureRequest {
    /// The height of the block to sign, or zero for none.
    pub(super) height: Height,
    /// Set if the host wants a new certificate. The next proposed block is used, or the tip if none is proposed by this
    /// time.
    next_due: Option<Tick>,
}

impl SigningState {
    pub(super) fn new(last: Option<(Term, BlockId)>) -> Self {
        Self { last, last_output: None }
    }
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Schedules a request for signatures because the host wants a certificate.
    pub(super) fn on_certify(&mut self) {
        let due = self.now.plus(self.settings.heartbeat_ms);
        if let RoleState::Leader(leader) = &mut self.role_state {
            // Repeated requests must not postpone the deadline.
            leader.signature_request.next_due.get_or_insert(due);
        }
    }

    /// Stops requesting signatures once the block at `height` is certified, unless a higher block has been requested
    /// since.
    pub(super) fn on_certified(&mut self, height: Height) {
        if let RoleState::Leader(leader) = &mut self.role_state
            && leader.signature_request.height <= height
        {
            leader.signature_request.height = Height::ZERO;
        }
    }

    /// Selects the tip as the block to sign, if the host wants a certificate.
    pub(super) fn request_signatures(&mut self) {
        let tip = self.log.tip().height;
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        if leader.signature_request.next_due.take().is_some() {
            leader.signature_request.height = tip;
            self.sign_block(tip);
        }
    }

    /// Requests signatures for the tip if no block was proposed in time. The tip must be of the current term.
    pub(super) fn request_tip_signatures_if_due(&mut self) {
        let tip = self.log.tip();
        let RoleState::Leader(leader) = &self.role_state else {
            return;
        };
        let due = leader.signature_request.next_due.is_some_and(|due| self.now >= due);
        if due && tip.term == self.vote.term {
            self.request_signatures();
            self.broadcast_heartbeat();
        }
    }

    /// Outputs a request to sign the block at `height`, if it is in the log and may be signed. A block that has not
    /// arrived yet is ignored, because the leader repeats its request.
    pub(super) fn sign_block(&mut self, height: Height) {
        // Height 0 means that the leader requests no signature.
        let requested = height > Height::ZERO && self.is_active();
        let Some(block) = self.log.id(height).filter(|_| requested) else {
            return;
        };
        let in_effect = self.membership.at(height);
        let Some((membership, _)) = in_effect.filter(|(_, members)| members.is_voter(self.slot)) else {
            return;
        };
        let membership = *membership;
        let term = self.vote.term;
        let last = self.signatures.last;
        // The leader still asks for the block that was signed last, so the signature may have been lost. Repeating it
        // is safe and needs no new record (H-5).
        let record_write = if last == Some((term, block)) {
            let resend_ms = self.settings.election_max_ms;
            match self.signatures.last_output {
                Some((at, _)) if self.now.since(at) < resend_ms => return,
                Some((_, record_write)) => record_write,
                // An earlier process wrote the record, so it is durable. Write 0 always counts as done.
                None => PersistSeq(0),
            }
        } else {
            let descends_from_last = last.is_some_and(|(_, id)| self.log.contains(id));
            if !self.rules.signs(last, term, block, descends_from_last) {
                return;
            }
            self.signatures.last = Some((term, block));
            self.writes.stage(LogOperation::Signed { view: term, block })
        };
        self.signatures.last_output = Some((self.now, record_write));
        let block_write = self.writes.pending_block_write(height);
        let last_write = block_write.max((!self.writes.is_done(record_write)).then_some(record_write));
        let after = self.rules.gate(self.writes.pending_vote_write(), last_write);
        self.effects.push(Output::Sign { view: term, block, membership, after });
    }

    /// Forbids further signatures in the current term, because a recovered node does not know what it signed before.
    ///
    /// The node cannot have signed in a later term. The leader of any term in which it signed was elected before this
    /// start, so every quorum of other nodes includes one that had reached that term when it responded. The recovery
    /// ended either with a block of a term later than such a quorum reported, or after all voters responded and the
    /// node adopted their highest term.
    pub(super) fn stop_signing_in_term(&mut self) {
        let term = self.vote.term;
        let block = BlockId { height: Height::MAX, term, hash: Hash::ZERO };
        self.signatures.last = Some((term, block));
        self.writes.stage(LogOperation::Signed { view: term, block });
    }
}
