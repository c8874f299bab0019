//! The decisions on which the BFT engine's safety and progress rest. Each is one method, so that a test can build a
//! *mutant* that breaks exactly one. The numbers are those of `docs/bft-protocol.md`.

use std::collections::BTreeSet;

use quipu_crypto::id::{BlockId, Slot, Term};

use super::rank;
use crate::bft_message::Phase;
use crate::block::Configuration;

/// `f`: how many of `voters` voters may be dishonest.
pub(super) const fn tolerated(voters: usize) -> usize {
    voters.saturating_sub(1) / 3
}

/// The rules of the protocol. Only tests override a method.
pub trait BftRules {
    /// `q = ceil(2n / 3)`. Two quorums share at least `f + 1` voters, and so an honest one.
    fn quorum_size(&self, voters: usize) -> usize {
        voters.saturating_mul(2).div_ceil(3)
    }

    /// A joint membership needs a quorum of each voter set.
    fn is_quorum(&self, members: &Configuration, agrees: &dyn Fn(Slot) -> bool) -> bool {
        let has_quorum = |voters: &BTreeSet<Slot>| {
            voters.iter().filter(|voter| agrees(**voter)).count() >= self.quorum_size(voters.len())
        };
        has_quorum(&members.voters) && (!members.is_joint() || has_quorum(&members.outgoing))
    }

    /// S1: a vote names the voter's lock, whatever the candidate's is.
    fn vote_names(&self, lock: BlockId, _candidates_lock: BlockId) -> BlockId {
        lock
    }

    /// S2: a node that truncates a block of its current term signs nothing more in it.
    fn stops_signing(&self, truncated: Term, current: Term) -> bool {
        truncated == current
    }

    /// S2: a block that no certificate covers is appended only if it has passed the host's checks.
    fn appends(&self, has_passed: bool) -> bool {
        has_passed
    }

    /// S3: a voter signs the commit statement of its lock, which has a certificate, and only in the lock's own term.
    fn block_to_commit(&self, lock: BlockId, _tip: BlockId, current: Term) -> Option<BlockId> {
        (lock.term == current).then_some(lock)
    }

    /// S1 to S3: a signature is sent or counted only once the state that it vouches for is durable.
    fn releases_signature(&self, is_durable: bool) -> bool {
        is_durable
    }

    /// S3 and S4: a certificate only ever raises the lock.
    fn moves_lock(&self, certified: BlockId, lock: BlockId) -> bool {
        rank(certified) > rank(lock)
    }

    /// S4 (b): a prepare certificate of an earlier term counts only during an election, and only between the candidate
    /// and its voters. Otherwise a liar could void the votes again and again with certificates that it has hidden.
    fn takes_earlier_lock(&self, is_term_opened: bool, is_from_election: bool) -> bool {
        !is_term_opened && is_from_election
    }

    /// S4 (c): a node accepts one opening block in a term, even if that lowers its lock.
    fn takes_opening(&self, is_term_opened: bool, _lowers_lock: bool) -> bool {
        !is_term_opened
    }

    /// S5: only a commit certificate commits.
    fn commits(&self, phase: Phase) -> bool {
        phase == Phase::Commit
    }

    /// S6: a node never proposes in the term in which it started, because it may have sent blocks that it did not
    /// store.
    fn may_lead(&self, term: Term, started_in: Term) -> bool {
        term > started_in
    }

    /// A node that has lost writes signs again once it has committed a block of a later term.
    fn has_recovered(&self, committed: Term, lost_in: Term) -> bool {
        committed > lost_in
    }

    /// How many voters must want a term before a node enters it. Then `f + 1` honest ones do, and all others follow.
    fn requests_to_enter(&self, voters: usize) -> usize {
        self.quorum_size(voters)
    }

    /// T5: one node's request ends a term that has lasted long enough. A censored node has no other proof.
    fn rotates(&self, is_requested: bool) -> bool {
        is_requested
    }

    /// A read is served at the commit point once a quorum of the membership at that point has no higher lock.
    fn confirms_read(
        &self,
        _at_request: &Configuration,
        at_commit: &Configuration,
        agrees: &dyn Fn(Slot) -> bool,
    ) -> bool {
        self.is_quorum(at_commit, agrees)
    }
}

/// The rules that a real node follows.
#[derive(Clone, Copy, Debug, Default)]
pub struct StandardRules;

impl BftRules for StandardRules {}
