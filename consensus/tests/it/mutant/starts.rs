//! Mutants of the startup handshake and of amnesia recovery, in which a node's disk has lost acknowledged writes
//! (D-10).

use quipu_consensus::output::VoteRecord;
use quipu_consensus::raft::Rules;
use quipu_crypto::id::{Height, Slot, Term};

use super::{Mutant, Planted};

mutants! {
    /// Amnesia recovery never ends.
    NeverRecovers, Forgetful 1, "L2", "d10_a_recovery_goes_on_after_a_lost_message": {
        fn ends_recovery(&self, _later: bool, _all: bool, _held: bool) -> bool { false }
    }
    /// Becomes active before any peer has reported its watermark.
    DecidesWhileWaiting, Forgetful 1, "I20", "d10_waiting_for_hellos_a_node_decides_nothing": {
        fn takes_part(&self, _waiting: bool, recovering: bool) -> bool { !recovering }
    }
    /// Stays active although it has detected amnesia.
    DecidesWhileRecovering, Forgetful 1, "C-2r", "d10_a_restored_old_copy_does_not_vote": {
        fn takes_part(&self, waiting: bool, _recovering: bool) -> bool { !waiting }
    }
    /// Detects only lost blocks, not lost votes.
    OverlooksForgottenVotes, Forgetful 167, "I3", "d10_a_memory_that_comes_late_counts": {
        fn has_forgotten(&self, _started: bool, _voted: bool, accepted: bool) -> bool { accepted }
    }
    /// A single response ends the startup handshake.
    WaitsForOneResponse, Forgetful 3, "I3", "d10_a_false_watermark_does_not_block_a_node_permanently": {
        fn ends_wait(&self, _all: bool, _waited: bool, _quorum: bool) -> bool { true }
    }
    /// Recovery ends once all peers have responded, even if blocks are still missing.
    RecoversWithoutTheBlocks, Forgetful 1, "D-10", "d10_a_restored_old_copy_does_not_vote": {
        fn ends_recovery(&self, _later: bool, all: bool, _held: bool) -> bool { all }
    }
    /// A leader supposes that a restarted peer still holds all it acknowledged.
    TrustsRestartedPeers, Forgetful 49, "L2", "d10_what_is_new_goes_to_a_recovering_node_at_once": {
        fn asks_again_after_restart(&self) -> bool { false }
    }
    /// Treats its peers' watermarks as complete, although a peer may have lost part of its record in a crash.
    TrustsWhatIsRemembered, Forgetful 1, "D-10", "d10_what_peers_remember_is_the_least_that_was_promised": {
        fn remembers_all(&self) -> bool { true }
    }
    /// Supposes that a peer still holds all that it ever acknowledged.
    SupposesAllIsHeld, Parted 398, "D-10", "d10_what_was_cut_since_is_not_missed": {
        fn still_holds(&self, _upto: Height, _before: Height) -> bool { true }
    }
    /// Does not sync a peer's watermark if there is nothing else to write.
    ForgetsAfterAQuietNight, Ordinary 1, "D-10", "d10_on_an_idle_network_a_promise_is_remembered": {
        fn syncs_promises(&self) -> bool { false }
    }
    /// Accepts an old copy of its disk whose start number equals the one that a peer remembers.
    TakesAnEqualStartForNew, Forgetful 551, "I3", "d10_an_old_copy_that_asks_twice_does_not_vote": {
        fn is_old_start(&self, own: u64, remembered: u64) -> bool { own < remembered }
    }
    /// Persists its start number before the handshake has shown whether it may become active.
    ClaimsWhileItAsks, Forgetful 1570, "I3", "d10_an_old_copy_that_crashes_while_it_asks_does_not_vote": {
        fn claims_while_it_asks(&self) -> bool { true }
    }
    /// A watermark below its own commit height keeps a healthy node in recovery.
    HeldByOldMemories, Forgetful 301, "L2", "d10_a_watermark_below_the_commit_height_does_not_block_a_node": {
        fn settles(&self, _committed: Height, promised: Height) -> bool { promised == Height::ZERO }
    }
    /// Two nodes that lost their disks at the same time end each other's recovery.
    VouchesForEachOther, Forgetful 1, "D-10", "d10_two_who_forgot_do_not_vouch_for_each_other": {
        fn vouches(&self, _takes_part: bool) -> bool { true }
    }
    /// A restart ends a recovery.
    ForgetsThatItRecovers, Forgetful 1, "D-10", "d04_a_restart_ends_no_recovery": {
        fn notes_recovery(&self, _noted: bool) -> bool { false }
    }
    /// D-10: after a restart, does not repeat its hello to a voter that will be a learner once the current change ends.
    AsksOnlyWhoWillVote, Ordinary 28, "D-10", "m06_a_voter_that_will_only_listen_is_asked_again": {
        fn asks_again(&self, _votes: bool, listens: bool) -> bool { !listens }
    }
    /// Mistakes blocks that it correctly truncated for lost ones, although its own watermark shows that its chain has
    /// moved on.
    OverlooksItsNote, Parted 255, "D-10", "d10_what_was_lawfully_cut_holds_no_majority_back": {
        fn sound_in(&self, last: Term, _noted: Term) -> Term { last }
    }
    /// D-10: accepts any start number that a single peer reports for it.
    BelievesEveryStart, Lying 4, "L1", "d10_a_false_number_of_a_start_stops_no_later_one": {
        fn hears_start(&self, _remembered: u64, _near: u64, _named_by_most: bool) -> bool { true }
    }
    /// D-10: accepts a response to the hello of one of its earlier processes.
    BelievesOldWelcomes, Lying 5, "D-10", "d10_a_welcome_to_an_earlier_start_is_void": {
        fn answers_start(&self, _answered: u64, _own: u64) -> bool { true }
    }
    /// D-10: votes in a term in which it may have voted and forgotten it.
    FreesForgottenVotes, Forgetful 1, "D-10", "d10_a_restored_old_copy_does_not_vote": {
        fn spent(&self, record: VoteRecord, _term: Term, _own: Slot) -> VoteRecord { record }
    }
    /// D-4: truncates a corrupt tail and becomes active without recovering it.
    ForgetsTheEndItCut, Forgetful 1, "D-10", "d04_a_damaged_end_is_missed_whatever_was_noted": {
        fn goes_on_recovering(&self) -> bool { false }
    }
}
