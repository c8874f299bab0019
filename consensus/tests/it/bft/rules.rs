//! The engine's rules, with at most one of them broken.

use std::cmp::min_by_key;

use quipu_consensus::bft::{BftRules, StandardRules};
use quipu_consensus::bft_message::Phase;
use quipu_consensus::block::Configuration;
use quipu_crypto::id::{BlockId, Slot, Term};

use super::block::rank;

/// One type for all mutants, so that the engine is compiled once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rules {
    Standard,
    MajorityQuorum,
    TwoFPlusOneQuorum,
    OneVoterSet,
    VoteBelowLock,
    TwoPrepares,
    AppendUnchecked,
    SignCommitUnprepared,
    SignCommitAfterTerm,
    SignBeforeSync,
    LateCertificateLowersLock,
    LockFromAnyone,
    TwoOpenings,
    OpeningNeverLowersLock,
    CommitOnPrepare,
    LeadAfterRestart,
    RecoverInSameTerm,
    EnterOnFewRequests,
    NoRotation,
    ReadOnFewAnswers,
    ReadUnderEarlierMembers,
    /// The limit of a download's buffer is no rule. This mutant's blocks escape it, because they report no size.
    UnlimitedDownload,
}

pub(super) fn tolerated(voters: usize) -> usize {
    (voters - 1) / 3
}

/// The standard rules, on top of a mutant's quorum size.
struct WithSizeOf(Rules);

impl BftRules for WithSizeOf {
    fn quorum_size(&self, voters: usize) -> usize {
        self.0.quorum_size(voters)
    }
}

// A new rule needs a mutant.
#[warn(clippy::missing_trait_methods)]
impl BftRules for Rules {
    fn quorum_size(&self, voters: usize) -> usize {
        match self {
            Self::MajorityQuorum => voters / 2 + 1,
            Self::TwoFPlusOneQuorum => 2 * tolerated(voters) + 1,
            _ => StandardRules.quorum_size(voters),
        }
    }

    fn is_quorum(&self, members: &Configuration, agrees: &dyn Fn(Slot) -> bool) -> bool {
        match self {
            Self::OneVoterSet => count(members, agrees) >= self.quorum_size(members.voters.len()),
            _ => WithSizeOf(*self).is_quorum(members, agrees),
        }
    }

    fn vote_names(&self, lock: BlockId, candidates_lock: BlockId) -> BlockId {
        match self {
            Self::VoteBelowLock => min_by_key(lock, candidates_lock, |block| rank(*block)),
            _ => StandardRules.vote_names(lock, candidates_lock),
        }
    }

    fn stops_signing(&self, truncated: Term, current: Term) -> bool {
        *self != Self::TwoPrepares && StandardRules.stops_signing(truncated, current)
    }

    fn appends(&self, has_passed: bool) -> bool {
        *self == Self::AppendUnchecked || StandardRules.appends(has_passed)
    }

    fn block_to_commit(&self, lock: BlockId, tip: BlockId, current: Term) -> Option<BlockId> {
        match self {
            Self::SignCommitUnprepared => (tip.term == current).then_some(tip),
            Self::SignCommitAfterTerm => Some(lock),
            _ => StandardRules.block_to_commit(lock, tip, current),
        }
    }

    fn releases_signature(&self, is_durable: bool) -> bool {
        *self == Self::SignBeforeSync || StandardRules.releases_signature(is_durable)
    }

    fn moves_lock(&self, certified: BlockId, lock: BlockId) -> bool {
        (*self == Self::LateCertificateLowersLock && certified != lock) || StandardRules.moves_lock(certified, lock)
    }

    fn takes_earlier_lock(&self, is_term_opened: bool, is_from_election: bool) -> bool {
        StandardRules.takes_earlier_lock(is_term_opened, is_from_election || *self == Self::LockFromAnyone)
    }

    fn takes_opening(&self, is_term_opened: bool, lowers_lock: bool) -> bool {
        match self {
            Self::TwoOpenings => true,
            Self::OpeningNeverLowersLock if lowers_lock => false,
            _ => StandardRules.takes_opening(is_term_opened, lowers_lock),
        }
    }

    fn commits(&self, phase: Phase) -> bool {
        *self == Self::CommitOnPrepare || StandardRules.commits(phase)
    }

    fn may_lead(&self, term: Term, started_in: Term) -> bool {
        *self == Self::LeadAfterRestart || StandardRules.may_lead(term, started_in)
    }

    fn has_recovered(&self, committed: Term, lost_in: Term) -> bool {
        (*self == Self::RecoverInSameTerm && committed == lost_in) || StandardRules.has_recovered(committed, lost_in)
    }

    fn requests_to_enter(&self, voters: usize) -> usize {
        match self {
            Self::EnterOnFewRequests => tolerated(voters) + 1,
            _ => WithSizeOf(*self).requests_to_enter(voters),
        }
    }

    fn rotates(&self, is_requested: bool) -> bool {
        *self != Self::NoRotation && StandardRules.rotates(is_requested)
    }

    fn confirms_read(
        &self,
        at_request: &Configuration,
        at_commit: &Configuration,
        agrees: &dyn Fn(Slot) -> bool,
    ) -> bool {
        match self {
            Self::ReadOnFewAnswers => count(at_commit, agrees) > tolerated(at_commit.voters.len()),
            Self::ReadUnderEarlierMembers => self.is_quorum(at_request, agrees),
            _ => StandardRules.confirms_read(at_request, at_commit, agrees),
        }
    }
}

fn count(members: &Configuration, agrees: &dyn Fn(Slot) -> bool) -> usize {
    members.voters.iter().filter(|voter| agrees(**voter)).count()
}
