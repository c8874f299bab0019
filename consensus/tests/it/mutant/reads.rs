//! Mutants of linearizable reads (ReadIndex).

use quipu_consensus::raft::Rules;
use quipu_crypto::id::Term;

use super::{Mutant, Planted};

mutants! {
    /// C-1r: a new leader reads before it knows what is committed.
    ReadsTooEarly, Ordinary 1, "I18", "c01r_a_new_leader_reads_after_its_own_commit": {
        fn reads_at(&self, _committed: Term, _own: Term) -> bool { true }
    }
    /// C-2r: a deposed leader answers reads.
    ReadsWithoutRound, Ordinary 6, "I18", "c02r_a_deposed_leader_answers_no_read": {
        fn read_needs_round(&self) -> bool { false }
    }
    /// C-2r: the response to an earlier heartbeat confirms a read.
    CountsEarlierEchoes, Ordinary 6, "I18", "c02r_a_deposed_leader_answers_no_read": {
        fn confirms(&self, echoed: u64, round: u64) -> bool { echoed.saturating_add(1) >= round }
    }
    /// C-7r: a leader that steps down does not fail its pending reads.
    LosesReadsSilently, Ordinary 1, "C-7r", "c07r_every_pending_read_gets_an_answer": {
        fn tells_lost_reads(&self) -> bool { false }
    }
    /// C-2r: a read is confirmed by the response to a heartbeat that was sent before the read began.
    JoinsARunningRound, Ordinary 2, "I18", "c02r_a_read_joins_no_round_that_has_begun": {
        fn joins_round(&self) -> bool { true }
    }
    /// C-2r: a recovering node confirms a read of a leader, having forgotten that it voted in a later term.
    EchoesWhileItRecovers, Forgetful 1, "C-2r", "d10_a_recovering_node_confirms_no_read": {
        fn echoes(&self, asked: Term, own: Term, _takes_part: bool) -> bool { asked == own }
    }
    /// C-2r: a rejection in a later term echoes the heartbeat of an earlier term.
    EchoesPassedTerms, Ordinary 3, "C-2r", "c02r_a_refusal_of_an_earlier_term_confirms_nothing": {
        fn echoes(&self, _asked: Term, _own: Term, takes_part: bool) -> bool { takes_part }
    }
}
