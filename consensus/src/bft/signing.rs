//! What this node signs: a vote for its lock (S1), the prepare statement of its tip (S2), and the commit statement of
//! its lock (S3).
//!
//! Invariant: a signature leaves this module only once every synced write up to its step is durable.

use std::collections::{BTreeMap, VecDeque};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot};

use super::{Bft, BftBlock, BftRules, rank};
use crate::bft_message::{BftMessage, Phase, Signed, Vote};
use crate::input::PersistSeq;
use crate::output::LogOperation;
use crate::step_down::StepDownReason;

/// The kind of a signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Vote,
    Block(Phase),
}

#[derive(Clone, Debug)]
enum OwnSignature {
    Vote(Vote),
    Block(Signed),
}

/// This node's signatures in the current term.
#[derive(Debug, Default)]
pub(super) struct OwnSignatures {
    /// The block that the newest signature of each kind names.
    newest: BTreeMap<Kind, BlockId>,
    /// The signatures that wait for a write, in order.
    held: VecDeque<(PersistSeq, Kind, OwnSignature)>,
    /// The newest released signature of each kind, to be repeated until it has had its effect.
    released: BTreeMap<Kind, OwnSignature>,
}

impl OwnSignatures {
    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty() && self.released.is_empty()
    }
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    pub(super) fn may_sign(&self) -> bool {
        self.lost_in.is_none() && rank(self.signed) != (self.vote.term, Height::MAX)
    }

    /// Gives up signing and leading for the rest of the term.
    pub(super) fn stop_signing(&mut self) {
        self.record_signed(BlockId { height: Height::MAX, term: self.vote.term, hash: Hash::ZERO });
        // The signatures that wait for a write or are being repeated may name blocks that the log no longer has.
        self.signatures = OwnSignatures::default();
        self.end_leadership(StepDownReason::Behind);
    }

    fn record_signed(&mut self, block: BlockId) {
        self.signed = block;
        self.writes.stage(LogOperation::Signed { view: block.term, block });
    }

    /// Signs what the state calls for and is not signed yet.
    pub(super) fn sign(&mut self) {
        if !self.may_sign() {
            return;
        }
        let tip = self.log.tip();
        let lock = self.lock.block;
        if !self.is_term_opened() {
            self.sign_vote();
        } else if tip != lock {
            // One signature covers the tip's ancestors too. A tip that is the lock needs none.
            self.sign_block(Phase::Prepare, tip);
        }
        if let Some(block) = self.rules.block_to_commit(lock, tip, self.vote.term) {
            self.sign_block(Phase::Commit, block);
        }
    }

    fn sign_vote(&mut self) {
        let Some(candidate) = self.candidate() else { return };
        let candidates_lock = self.status_of(candidate).map_or(self.lock.block, |status| status.lock);
        let term = self.vote.term;
        let last = self.rules.vote_names(self.lock.block, candidates_lock);
        if !self.begin_signature(Kind::Vote, last) {
            return;
        }
        // Only the first vote of a term changes the record. Stage it before `hold`, so that the signature waits for it.
        if self.vote.voted_for.replace(candidate).is_none() {
            self.writes.stage_vote(LogOperation::SetVote(self.vote));
        }
        let signature = self.signer.sign_vote(term, candidate, last);
        self.hold(Kind::Vote, OwnSignature::Vote(Vote { term, last, signature }));
    }

    fn sign_block(&mut self, phase: Phase, block: BlockId) {
        if block.height <= self.commit.height || !self.begin_signature(Kind::Block(phase), block) {
            return;
        }
        let signatures = self.log.block(block.height).map(|block| self.signer.sign_block(phase, block));
        let Some(signatures) = signatures.filter(|signatures| !signatures.is_empty()) else {
            return;
        };
        if phase == Phase::Prepare {
            // This must precede `hold`, so that the signature waits for the record. For a commit signature, the stored
            // lock is the record.
            self.record_signed(block);
        }
        let executed = self.executed;
        self.hold(Kind::Block(phase), OwnSignature::Block(Signed { phase, block, signatures, executed }));
    }

    /// Records that a signature for `block` is due. Returns `false` if it exists already, or would not count.
    fn begin_signature(&mut self, kind: Kind, block: BlockId) -> bool {
        self.signatures.newest.insert(kind, block) != Some(block) && self.members_at(block).is_voter(self.slot)
    }

    fn hold(&mut self, kind: Kind, signature: OwnSignature) {
        // Even if this step writes nothing, the block or the lock may be in an earlier write that is still in flight.
        let write = if self.needs_synced_write() { self.writes.next_seq() } else { self.last_synced_write };
        self.signatures.held.push_back((write, kind, signature));
    }

    /// Sends or counts the signatures whose writes are durable. Returns whether there were any.
    pub(super) fn release_signatures(&mut self) -> bool {
        let mut has_released = false;
        while let Some((_, kind, signature)) =
            self.signatures.held.pop_front_if(|(write, ..)| self.rules.releases_signature(self.writes.is_done(*write)))
        {
            has_released = true;
            self.signatures.released.insert(kind, signature.clone());
            match (self.leader_or_candidate(), signature) {
                (Some(to), signature) if to != self.slot => self.send_signature(to, signature),
                (_, OwnSignature::Block(signed)) => self.on_signed(self.slot, signed),
                // `count_votes` reads the candidate's own vote from `released`.
                (_, OwnSignature::Vote(_)) => {}
            }
        }
        has_released
    }

    /// This node's newest durable vote.
    pub(super) fn own_vote(&self) -> Option<&Vote> {
        match self.signatures.released.get(&Kind::Vote)? {
            OwnSignature::Vote(vote) => Some(vote),
            OwnSignature::Block(_) => None,
        }
    }

    pub(super) fn repeat_signatures(&mut self, to: Slot) {
        for signature in self.signatures.released.clone().into_values() {
            self.send_signature(to, signature);
        }
    }

    /// Sends a signature, unless its opening block or certificate has arrived.
    fn send_signature(&mut self, to: Slot, signature: OwnSignature) {
        match signature {
            OwnSignature::Vote(vote) if !self.is_term_opened() => self.send(to, BftMessage::Vote(vote)),
            OwnSignature::Block(signed) if self.lacks_certificate(signed.phase, signed.block) => {
                let executed = self.executed;
                self.send(to, BftMessage::Signed(Signed { executed, ..signed }));
            }
            OwnSignature::Vote(_) | OwnSignature::Block(_) => {}
        }
    }

    /// Whether no certificate of this phase covers `block`, which is in the log.
    pub(super) fn lacks_certificate(&self, phase: Phase, block: BlockId) -> bool {
        let covered = match phase {
            Phase::Prepare => self.lock.block,
            Phase::Commit => self.commit,
        };
        block.height > covered.height
    }
}
