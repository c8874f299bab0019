//! Mutants of votes, terms, elections and leadership.

use quipu_consensus::block::Configuration;
use quipu_consensus::output::VoteRecord;
use quipu_consensus::quorum;
use quipu_consensus::raft::Rules;
use quipu_crypto::id::{BlockId, Slot, Term};

use super::{Mutant, Planted};

mutants! {
    /// V-3: stepping down within a term frees its vote.
    ForgetsVoteOnStepDown, Ordinary 1, "I8", "v03_a_vote_is_kept_on_step_down": {
        fn step_down(&self, _record: VoteRecord, term: Term) -> VoteRecord {
            VoteRecord { term, voted_for: None }
        }
    }
    /// V-1: the vote of a term may be given again.
    VotesTwice, Ordinary 1, "I8", "v03_a_vote_is_kept_on_step_down": {
        fn vote_is_free(&self, record: VoteRecord, term: Term, _candidate: Slot) -> bool { term >= record.term }
    }
    /// Votes for a term that has passed.
    VotesInPassedTerms, Ordinary 14, "halt", "v07_an_old_node_learns_the_term_from_a_refusal": {
        fn vote_is_free(&self, record: VoteRecord, term: Term, candidate: Slot) -> bool {
            term > record.term || record.voted_for.is_none_or(|slot| slot == candidate)
        }
    }
    /// V-4: a candidacy does not use up the own vote.
    ForgetsOwnVote, Ordinary 1, "I20", "v04_the_own_vote_is_a_vote": {
        fn candidacy(&self, term: Term, _own: Slot) -> VoteRecord { VoteRecord { term, voted_for: None } }
    }
    /// V-5: answers to an earlier candidacy count.
    CountsOldAnswers, Ordinary 72, "I1", "v05_a_vote_counts_once_and_for_one_candidacy": {
        fn answers_candidacy(&self, _answered: (Term, u64, BlockId), _asked: (Term, u64, BlockId)) -> bool { true }
    }
    /// V-6: the longer chain wins, whatever its term.
    LongerChainWins, Ordinary 3, "V-6", "v06_the_later_term_wins_over_the_longer_chain": {
        fn up_to_date(&self, candidate: BlockId, own: BlockId) -> bool { candidate.height >= own.height }
    }
    /// V-6: the later term wins, however short the chain.
    LaterTermSuffices, Ordinary 1, "V-6", "v06_of_one_term_the_shorter_chain_loses": {
        fn up_to_date(&self, candidate: BlockId, own: BlockId) -> bool { candidate.term >= own.term }
    }
    /// Votes for a candidate regardless of its log.
    AnyChainWins, Ordinary 1, "V-6", "v06_the_later_term_wins_over_the_longer_chain": {
        fn up_to_date(&self, _candidate: BlockId, _own: BlockId) -> bool { true }
    }
    /// An equal chain is not good enough.
    OnlyBetterChainsWin, Ordinary 1, "L1", "v01_term_and_vote_are_one_record": {
        fn up_to_date(&self, candidate: BlockId, own: BlockId) -> bool {
            (candidate.term, candidate.height) > (own.term, own.height)
        }
    }
    /// Half of the voters suffices to win.
    HalfIsEnough, Ordinary 1, "I1", "v05_a_vote_counts_once_and_for_one_candidacy": {
        fn quorum(&self, configuration: &Configuration, agree: &dyn Fn(Slot) -> bool) -> bool {
            let agreeing = configuration.voters.iter().filter(|voter| agree(**voter)).count();
            agreeing >= configuration.voters.len() / 2
        }
    }
    /// Requires unanimity instead of a majority.
    AllMustAgree, Ordinary 1, "P-6", "v08_a_deposed_leader_may_ask_again": {
        fn quorum(&self, configuration: &Configuration, agree: &dyn Fn(Slot) -> bool) -> bool {
            configuration.voters.iter().all(|voter| agree(*voter))
        }
    }
    /// P1: the candidate counts its own vote before its own sync.
    CountsOwnVoteUnsynced, Ordinary 16, "I1", "r09_alone_a_leader_waits_for_its_own_sync": {
        fn own_vote_counts(&self, _durable: bool) -> bool { true }
    }
    /// V-10: campaigns without a pre-vote, so a partitioned node returns with a higher term.
    StandsWithoutAsking, Ordinary 51, "L1", "v10_who_comes_back_takes_the_term_of_the_others": {
        fn asks_before_standing(&self) -> bool { false }
    }
    /// V-7: a stale node does not learn the term from rejections.
    IgnoresLaterTerms, Ordinary 11, "L1", "v07_an_old_node_learns_the_term_from_a_refusal": {
        fn heeds_later_term(&self, _seen: Term, _own: Term) -> bool { false }
    }
    /// V-7: a pre-vote rejection carries the requested term instead of the node's own.
    HidesItsTerm, Ordinary 1, "I20", "v07_an_old_node_learns_the_term_from_a_refusal": {
        fn refusal_names(&self, _own: Term, asked: Term) -> Term { asked }
    }
    /// An idle leader sends no heartbeats.
    FallsSilent, Ordinary 1, "L5", "v10_who_comes_back_takes_the_term_of_the_others": {
        fn contacts(&self, _due: bool) -> bool { false }
    }
    /// V-12: a leader whose transfer failed takes no blocks any more.
    NeverGivesUpTransfer, Ordinary 19, "V-12", "v12_a_failed_transfer_is_given_up": {
        fn gives_up_transfer(&self, _expired: bool) -> bool { false }
    }
    /// V-11: election timeouts are not randomised.
    WaitsWithoutChance, Ordinary 13, "L1", "v11_a_storm_of_elections_ends": {
        fn election_wait(&self, least_ms: u64, _drawn_ms: u64) -> u64 { least_ms }
    }
    /// M-6 (CCF#3837): in joint consensus, a majority of the union of both voter sets decides.
    MajorityOfTheUnion, Ordinary 28, "I1", "m06_while_joint_each_majority_decides": {
        fn quorum(&self, configuration: &Configuration, agree: &dyn Fn(Slot) -> bool) -> bool {
            let all = configuration.voters.union(&configuration.outgoing).copied().collect();
            quorum::is_majority(&all, agree)
        }
    }
    /// M-6: while joint, the incoming voters decide alone.
    IncomingDecideAlone, Ordinary 12, "I1", "m06_while_joint_each_majority_decides": {
        fn quorum(&self, configuration: &Configuration, agree: &dyn Fn(Slot) -> bool) -> bool {
            quorum::is_majority(&configuration.voters, agree)
        }
    }
    /// P-2, P-5: a leader that gets no responses does not step down.
    LeadsUnanswered, Ordinary 14, "L1", "v08_a_deposed_leader_may_ask_again": {
        fn keeps_leading(&self, _answered_by_quorum: bool) -> bool { true }
    }
    /// Restarts a leadership transfer on every request for one.
    BeginsTransfersAnew, Ailing 6, "V-12", "v12_a_transfer_asked_for_again_and_again_ends": {
        fn begins_transfer(&self, _one_runs: bool) -> bool { true }
    }
    /// Remembers only the last failed transfer target, and so alternates between two.
    RemembersOneTarget, Ailing 61, "L1", "v12_transfers_that_fail_try_every_target": {
        fn remembers_targets(&self) -> bool { false }
    }
    /// A leader steps down because of followers that are still catching up.
    GivesWayToThoseBehind, Ordinary 16, "P-6", "p06_a_leader_waits_for_one_that_catches_up": {
        fn gives_way(&self, waiting_ms: u64, stall_ms: u64, _quorum_gets_on: bool) -> bool { waiting_ms >= stall_ms }
    }
    /// P8: compares a candidate's log only with its own durable blocks, and acknowledges the rest afterwards.
    WeighsOnlyWhatIsDurable, Ordinary 13, "V-6", "v06_a_voter_weighs_what_is_on_its_way_to_the_disk": {
        fn weighed(&self, _tip: BlockId, durable: BlockId) -> BlockId { durable }
    }
    /// V-10: grants votes although it has a live leader.
    DeposesLiveLeaders, Ordinary 1, "V-10", "v10_a_partitioned_node_with_huge_terms_does_not_depose_the_leader": {
        fn keeps_to_leader(&self, _silence_ms: u64, _election_min_ms: u64, _transfer: bool) -> bool { false }
    }
    /// V-12: campaigns on a `TimeoutNow` from any node.
    ObeysEverybody, Ordinary 81, "V-12", "v12_a_failed_transfer_is_given_up": {
        fn obeys_order(&self, _ordered: Term, _own: Term, _by_leader: bool) -> bool { true }
    }
    /// D-9: remains leader with a disk that never catches up.
    KeepsASlowDisk, Ordinary 47, "D-9", "d09_a_leader_with_a_slow_disk_hands_over": {
        fn disk_is_too_slow(&self, _behind_ms: u64, _window_ms: u64) -> bool { false }
    }
    /// H-1: votes for a node that has just equivocated.
    ForgivesAtOnce, Lying 3, "H-1", "h01_two_blocks_where_one_can_be_are_refused": {
        fn shuns(&self, _suspect: bool) -> bool { false }
    }
    /// V-10: accepts any term, so one peer can exhaust the terms.
    HearsEveryTerm, Lying 1, "L1", "v10_a_term_without_room_is_not_heard": {
        fn hears_term(&self, _asked: Term, _near: Term, _named_by_most: bool) -> bool { true }
    }
    /// H-1: records new evidence each time that two conflicting blocks alternate.
    KeepsEveryLie, Lying 1, "H-1", "h01_contradictions_in_turn_are_kept_once_a_penalty": {
        fn keeps_evidence(&self, same: bool, _punished: bool) -> bool { !same }
    }
}
