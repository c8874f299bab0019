//! Mutants of membership changes and certificate signing.

use quipu_consensus::raft::Rules;
use quipu_crypto::id::{BlockId, Term};

use super::{Mutant, Planted};

mutants! {
    /// M-1: a new leader begins a change before it has committed a block of its own term.
    ChangesBeforeItsOwnCommit, Changing 29, "I1", "m01_a_new_leader_changes_nothing_before_its_own_commit": {
        fn begins_change(&self, _committed: Term, _own: Term, pending: bool) -> bool { !pending }
    }
    /// M-13: begins a change while another one is under way.
    ChangesTwiceAtOnce, Ordinary 12, "I11", "m13_changes_come_one_after_the_other": {
        fn begins_change(&self, committed: Term, own: Term, _pending: bool) -> bool { committed == own }
    }
    /// Ends a joint membership that is not committed.
    EndsChangesEarly, Ordinary 4, "I11", "m06_a_change_that_is_not_committed_does_not_end": {
        fn ends_change(&self, joint: bool, _committed: bool) -> bool { joint }
    }
    /// Thesis 4.2.2: a node that is being removed no longer campaigns, although it may be the only one with the whole
    /// chain.
    StandsOnlyAsAVoter, Changing 51, "L1", "m07_who_alone_has_the_end_may_stand": {
        fn stands(&self, votes: bool, _may_still_vote: bool) -> bool { votes }
    }
    /// M-7: a leader that has removed itself keeps proposing.
    ProposesAfterItLeft, Ordinary 12, "M-7", "m07_a_leader_that_is_removed_goes_last": {
        fn proposes(&self, _votes: bool) -> bool { true }
    }
    /// M-7 (CCF#5919): a leader that has removed itself leaves before any other node knows that the change is
    /// committed.
    LeavesTooEarly, Ordinary 20, "I7", "m07_a_leader_that_is_removed_goes_last": {
        fn leaves(&self, _known: bool) -> bool { true }
    }
    /// H-2: signs blocks of earlier terms.
    SignsOlderTerms, Ordinary 36, "I16", "h02_only_a_block_of_its_own_term_is_signed": {
        fn signs(&self, last: Option<(Term, BlockId)>, view: Term, block: BlockId, _stands_on_last: bool) -> bool {
            last.is_none_or(|(signed, id)| (view, block.height) > (signed, id.height))
        }
    }
    /// H-5: signs any block that its leader asks for.
    SignsAnything, Ordinary 12, "H-5", "h05_after_a_restart_the_same_is_signed_or_nothing": {
        fn signs(&self, _last: Option<(Term, BlockId)>, view: Term, block: BlockId, _stands_on_last: bool) -> bool {
            block.term == view
        }
    }
}
