//! Mutants of log replication and commit.

use quipu_consensus::block::Configuration;
use quipu_consensus::input::SessionId;
use quipu_consensus::quorum;
use quipu_consensus::raft::Rules;
use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::{Mutant, Planted};

mutants! {
    /// the commit height is one place too high in the sorted list.
    CommitsOneTooFew, Ordinary 1, "I6", "r06_acknowledgements_commit_in_whatever_order": {
        fn quorum_height(&self, configuration: &Configuration, held: &dyn Fn(Slot) -> Height) -> Height {
            let mut heights: Vec<Height> = configuration.voters.iter().map(|voter| held(*voter)).collect();
            heights.sort_unstable();
            let place = heights.len().div_ceil(2);
            heights.get(place).copied().unwrap_or_else(|| quorum::quorum_height(configuration, held))
        }
    }
    /// R-1, figure 8: older blocks are committed by counting.
    CommitsOlderTerms, Ordinary 1, "I7", "r01_older_terms_are_not_committed_by_counting": {
        fn commits_by_counting(&self, _block: Term, _own: Term) -> bool { true }
    }
    /// CCF#6001: acknowledges its whole log, not just the part that the append covered.
    AcknowledgesItsTip, Ordinary 2, "I10", "r03_an_answer_covers_the_message_only": {
        fn acknowledged(&self, _last: BlockId, tip: BlockId) -> BlockId { tip }
    }
    /// CCF#5927: truncates after `previous` even if nothing conflicts.
    CutsWhatMatches, Ordinary 1, "I10", "r04_an_early_message_cuts_nothing": {
        fn cut(&self, _first_difference: Option<Height>, previous: Height) -> Option<Height> {
            Some(previous.next())
        }
    }
    /// Acknowledges blocks that it has not appended.
    AcknowledgesWithoutTaking, Ordinary 1, "I20", "r03_a_commit_beyond_the_message_counts_for_what_it_shows": {
        fn cut(&self, _first_difference: Option<Height>, _previous: Height) -> Option<Height> { None }
    }
    /// Applies the leader's commit height to blocks that are not known to match the leader's.
    CommitsUnseen, Ordinary 1, "I19", "r03_a_commit_beyond_the_message_counts_for_what_it_shows": {
        fn follower_commit(&self, leader_commit: Height, _last: Height, tip: Height) -> Height {
            leader_commit.min(tip)
        }
    }
    /// an older message lowers the commit height.
    CommitFalls, Ordinary 1, "I9", "r04_an_early_message_cuts_nothing": {
        fn raises_commit(&self, learned: Height, commit: Height) -> bool { learned != commit }
    }
    /// CCF#5325: a rejection counts as an acknowledgement.
    BelievesRefusals, Ordinary 1, "I10", "r02_a_refusal_proves_nothing": {
        fn matched_after_rejection(&self, matched: Height, tip: Height) -> Height { matched.max(tip) }
    }
    /// acknowledgements from an earlier term count.
    CountsOldAcknowledgements, Ordinary 14, "I10", "r07_stale_acknowledgements_are_ignored": {
        fn answers_leadership(&self, _answered: Term, _own: Term) -> bool { true }
    }
    /// The consistency check looks at heights only.
    IgnoresThePreviousHash, Ordinary 1, "halt", "h01_two_blocks_where_one_can_be_are_refused": {
        fn same_block(&self, held: BlockId, shown: BlockId) -> bool { held.height == shown.height }
    }
    /// a rejection moves the next height below the acknowledged height.
    GoesBelowTheAcknowledged, Ordinary 25, "R-14", "r14_a_refusal_never_takes_the_next_block_below_the_acknowledged": {
        fn next_after_refusal(&self, hinted: Height, _matched: Height) -> Height { hinted }
    }
    /// Follows leaders of terms that have passed.
    FollowsPassedTerms, Ordinary 6, "I10", "r08_a_leader_of_a_passed_term_is_refused": {
        fn is_current(&self, _sent: Term, _own: Term) -> bool { true }
    }
    /// M-6 (CCF#3837): in joint consensus, a majority of the union of both voter sets commits.
    CommitsOnTheUnion, Ordinary 4, "I6", "m06_while_joint_each_majority_decides": {
        fn quorum_height(&self, configuration: &Configuration, held: &dyn Fn(Slot) -> Height) -> Height {
            let voters = configuration.voters.union(&configuration.outgoing).copied().collect();
            quorum::quorum_height(&Configuration { voters, ..Configuration::default() }, held)
        }
    }
    /// M-11: learners count towards the commit quorum.
    CountsLearners, Ordinary 4, "I6", "m11_who_only_listens_is_never_counted": {
        fn quorum_height(&self, configuration: &Configuration, held: &dyn Fn(Slot) -> Height) -> Height {
            let voters = configuration.voters.union(&configuration.learners).copied().collect();
            quorum::quorum_height(&Configuration { voters, ..configuration.clone() }, held)
        }
    }
    /// the first block of a term is a client's, if one comes.
    LeadsWithoutOpening, Ordinary 1, "R-1", "c01r_a_new_leader_reads_after_its_own_commit": {
        fn must_open(&self, _opened: bool) -> bool { false }
    }
    /// L4: ignores the limit on bytes in flight.
    IgnoresTheWindow, Ordinary 1, "L4", "r17_a_block_larger_than_every_limit_goes_alone": {
        fn window(&self, _bytes: u64) -> u64 { u64::MAX }
    }
    /// a leader without a quorum accepts proposals without limit.
    TakesWithoutEnd, Ordinary 128, "L4", "r15_without_a_quorum_a_leader_takes_a_bounded_amount": {
        fn is_full(&self, _uncommitted_bytes: u64, _limit: u64) -> bool { false }
    }
    /// With a full disk, reports the tip of its divergent branch instead of the block at which the append matched.
    ShowsItsFork, Forgetful 1, "R-16", "d10_on_a_fork_without_room_a_recovering_node_is_fed_once_there_is_room": {
        fn shows(&self, _fits: BlockId, tip: BlockId) -> BlockId { tip }
    }
    /// a leader considers only the height that it probed, although the follower reports that it has more.
    HearsOnlyWhatItAsked, Forgetful 14, "R-16", "r16_a_probe_goes_on_from_what_is_shown": {
        fn heeds_what_is_shown(&self, _shown: bool) -> bool { false }
    }
    /// H-9: accepts messages from a session that has ended.
    HearsEndedSessions, Ordinary 1, "H-9", "h09_what_comes_over_an_ended_session_is_void": {
        fn is_live(&self, _live: Option<SessionId>, _came: SessionId) -> bool { true }
    }
    /// Never resends blocks that were lost in transit.
    NeverSeesALoss, Ordinary 1, "R-13", "r13_blocks_that_were_lost_are_sent_again": {
        fn seems_lost(&self, _stuck: bool) -> bool { false }
    }
    /// H-1: replaces a block with a different one of the same height and term.
    CutsContradictions, Lying 3, "H-1", "h01_two_blocks_where_one_can_be_are_refused": {
        fn contradicts(&self, _held: BlockId, _shown: BlockId, _commit: Height) -> bool { false }
    }
    /// holds back blocks after the response to an empty probe.
    HoldsBackAfterAnEmptyProbe, Ailing 39, "R-7", "r07_two_new_sessions_hold_no_block_back": {
        fn owed(&self, _tip: Height) -> Height { Height::MAX }
    }
    /// D-10: delays new blocks for a recovering node as if they were retransmissions.
    OverlooksNews, Forgetful 1, "R-7", "d10_what_is_new_goes_to_a_recovering_node_at_once": {
        fn heeds_news(&self) -> bool { false }
    }
}
