//! Bugs of starts: the hello exchange, and the recovery of a node whose disk is older than its promises (D-10).

use quipu_consensus::output::VoteRecord;
use quipu_consensus::raft::Rules;
use quipu_crypto::id::{Height, Slot, Term};

use super::{Mutant, Planted};

mutants! {
    /// A recovery has no end.
    NeverRecovers, Forgetful 1, "L2", "d10_a_recovery_goes_on_after_a_lost_message": {
        fn ends_recovery(&self, _later: bool, _all: bool, _held: bool) -> bool { false }
    }
    /// Takes part before anybody told what it promised.
    DecidesWhileWaiting, Forgetful 1, "I20", "d10_waiting_for_hellos_a_node_decides_nothing": {
        fn takes_part(&self, _waiting: bool, recovering: bool) -> bool { !recovering }
    }
    /// Knows that it forgot a promise, and decides all the same.
    DecidesWhileRecovering, Forgetful 1, "C-2r", "d10_a_restored_old_copy_does_not_vote": {
        fn takes_part(&self, waiting: bool, _recovering: bool) -> bool { !waiting }
    }
    /// Only blocks can be forgotten.
    OverlooksForgottenVotes, Forgetful 167, "I3", "d10_a_memory_that_comes_late_counts": {
        fn has_forgotten(&self, _started: bool, _voted: bool, accepted: bool) -> bool { accepted }
    }
    /// One answer ends the wait.
    WaitsForNobody, Forgetful 3, "I3", "d10_a_false_memory_holds_nobody_for_ever": {
        fn ends_wait(&self, _all: bool, _waited: bool, _quorum: bool) -> bool { true }
    }
    /// Whoever has heard all is recovered.
    RecoversWithoutTheBlocks, Forgetful 1, "D-10", "d10_a_restored_old_copy_does_not_vote": {
        fn ends_recovery(&self, _later: bool, all: bool, _held: bool) -> bool { all }
    }
    /// A leader supposes that a restarted peer still holds all it acknowledged.
    TrustsRestartedPeers, Forgetful 49, "L2", "d10_what_is_new_goes_to_a_recovering_node_at_once": {
        fn asks_again_after_restart(&self) -> bool { false }
    }
    /// Takes what its peers remember for all that it promised, though a crash has taken some of it from them.
    TrustsWhatIsRemembered, Forgetful 1, "D-10", "d10_what_peers_remember_is_the_least_that_was_promised": {
        fn remembers_all(&self) -> bool { true }
    }
    /// Supposes that a peer still holds all that it ever acknowledged.
    SupposesAllIsHeld, Parted 398, "D-10", "d10_what_was_cut_since_is_not_missed": {
        fn still_holds(&self, _upto: Height, _before: Height) -> bool { true }
    }
    /// Writes what a peer promised without a sync where nothing else is written.
    ForgetsAfterAQuietNight, Ordinary 1, "D-10", "d10_on_an_idle_network_a_promise_is_remembered": {
        fn syncs_promises(&self) -> bool { false }
    }
    /// An old copy of a disk that starts with a remembered number is taken for sound.
    TakesAnEqualStartForNew, Forgetful 551, "I3", "d10_an_old_copy_that_asks_twice_does_not_vote": {
        fn is_old_start(&self, own: u64, remembered: u64) -> bool { own < remembered }
    }
    /// The number of a start is on record before it is known whether the node may take part.
    ClaimsWhileItAsks, Forgetful 1570, "I3", "d10_an_old_copy_that_crashes_while_it_asks_does_not_vote": {
        fn claims_while_it_asks(&self) -> bool { true }
    }
    /// A memory of a block below its own commit height holds a sound node.
    HeldByOldMemories, Forgetful 301, "L2", "d10_a_memory_below_the_own_commit_holds_nobody": {
        fn settles(&self, _committed: Height, promised: Height) -> bool { promised == Height::ZERO }
    }
    /// Two that have lost their disks at once end each other's recovery.
    VouchesForEachOther, Forgetful 1, "D-10", "d10_two_who_forgot_do_not_vouch_for_each_other": {
        fn vouches(&self, _takes_part: bool) -> bool { true }
    }
    /// A restart ends a recovery.
    ForgetsThatItRecovers, Forgetful 1, "D-10", "d04_a_restart_ends_no_recovery": {
        fn notes_recovery(&self, _noted: bool) -> bool { false }
    }
    /// D-10: after a start asks nobody again who is to listen once a change has ended, though it votes until then.
    AsksOnlyWhoWillVote, Ordinary 28, "D-10", "m06_a_voter_that_will_only_listen_is_asked_again": {
        fn asks_again(&self, _votes: bool, listens: bool) -> bool { !listens }
    }
    /// Takes what it has lawfully cut for forgotten, though its note says that its chain has moved on since.
    OverlooksItsNote, Parted 255, "D-10", "d10_what_was_lawfully_cut_holds_no_majority_back": {
        fn sound_in(&self, last: Term, _noted: Term) -> Term { last }
    }
    /// D-10: takes any number for one of its starts that a single peer names.
    BelievesEveryStart, Lying 4, "L1", "d10_a_false_number_of_a_start_stops_no_later_one": {
        fn hears_start(&self, _remembered: u64, _near: u64, _named_by_most: bool) -> bool { true }
    }
    /// D-10: takes the answer to an earlier process of its own for one to this.
    BelievesOldWelcomes, Lying 5, "D-10", "d10_a_welcome_to_an_earlier_start_is_void": {
        fn answers_start(&self, _answered: u64, _own: u64) -> bool { true }
    }
    /// D-10: votes in a term in which it may have voted and forgotten it.
    FreesForgottenVotes, Forgetful 1, "D-10", "d10_a_restored_old_copy_does_not_vote": {
        fn spent(&self, record: VoteRecord, _term: Term, _own: Slot) -> VoteRecord { record }
    }
    /// D-4: cuts a damaged end, and takes part without it.
    ForgetsTheEndItCut, Forgetful 1, "D-10", "d04_a_damaged_end_is_missed_whatever_was_noted": {
        fn goes_on_recovering(&self) -> bool { false }
    }
}
