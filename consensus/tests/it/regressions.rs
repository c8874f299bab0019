//! Bugs that the simulator, the model checker and tests of whole nodes found in the engine.
//!
//! Each bug is kept as a mutant (`mutant/`) and as a scenario that fails with that mutant. `mutants.rs` checks that a
//! seed of the simulator kills each mutant, too. Tests of bugs outside the engine have a "Regression:" comment.

use crate::mutant::mutants;
use crate::scenario;

/// The mutant that reintroduces each bug, and the scenario that must detect it.
const REGRESSIONS: &[(&str, &str)] = &[
    // A rejection echoed a heartbeat of an earlier term, and so confirmed a read.
    ("EchoesPassedTerms", "c02r_a_refusal_of_an_earlier_term_confirms_nothing"),
    // A node with a stale disk left recovery on the word of peers that had lost part of their records in a crash.
    ("TrustsWhatIsRemembered", "d10_what_peers_remember_is_the_least_that_was_promised"),
    // A peer's record of a block below the node's commit height kept a healthy node in recovery.
    ("HeldByOldMemories", "d10_a_watermark_below_the_commit_height_does_not_block_a_node"),
    // A node that restarted during recovery passed the start number that its peers remembered, and took part. The same
    // happened when a power cut lost the recovery marker, which was not fsynced.
    ("ForgetsThatItRecovers", "d04_a_restart_ends_no_recovery"),
    // A recovering node's rejection confirmed a read for a leader that the node had voted out and forgotten.
    ("EchoesWhileItRecovers", "d10_a_recovering_node_confirms_no_read"),
    // A node with a stale disk that sent its hello over two sessions mistook the start number that a peer remembered
    // for that of its own first hello.
    ("TakesAnEqualStartForNew", "d10_an_old_copy_that_asks_twice_does_not_vote"),
    // A node with a stale disk that crashed during the hello exchange counted past the start number that its peers
    // remembered.
    ("ClaimsWhileItAsks", "d10_an_old_copy_that_crashes_while_it_asks_does_not_vote"),
    // Two nodes that lost their disks at the same time ended each other's recovery.
    ("VouchesForEachOther", "d10_two_who_forgot_do_not_vouch_for_each_other"),
    // A stale watermark beside a truncated log was taken as the full extent of the loss.
    ("TrustsWhatIsRemembered", "d04_an_old_note_ends_no_recovery"),
    // If one message with blocks for a recovering node was lost, the leader never sent them again.
    ("SendsOnlyOnce", "d10_a_recovery_goes_on_after_a_lost_message"),
    // An acknowledgement without progress made the leader resend its window, endlessly if the follower was holding the
    // blocks back.
    ("SendsForEveryAnswer", "r13_a_refused_contact_races_an_acknowledgement"),
    // A follower with a full disk acknowledged the block before the new ones, and the leader resent them endlessly.
    ("SendsForEveryAnswer", "d08_without_room_a_leader_hands_over_and_follows"),
    // A recovering node with a full disk reported the tip of its fork, so the leader probed ever lower, for blocks that
    // both already had.
    ("ShowsItsFork", "d10_on_a_fork_without_room_a_recovering_node_is_fed_once_there_is_room"),
    // With three possible successors, a leader kept trying to transfer leadership to the two that could not hear it.
    ("RemembersOneTarget", "v12_transfers_that_fail_try_every_target"),
    // Two sessions in quick succession delayed the first new block.
    ("HoldsBackAfterAnEmptyProbe", "r07_two_new_sessions_hold_no_block_back"),
    // Each repeated request restarted a leadership transfer, so the leader never accepted blocks again.
    ("BeginsTransfersAnew", "v12_a_transfer_asked_for_again_and_again_ends"),
    // New blocks for a recovering node waited for the retransmission timer.
    ("OverlooksNews", "d10_what_is_new_goes_to_a_recovering_node_at_once"),
    // A leader stepped down again and again while a quorum was still catching up.
    ("GivesWayToThoseBehind", "p06_a_leader_waits_for_one_that_catches_up"),
    // A node that had truncated a damaged log tail skipped recovery if its watermark was older and its peers remembered
    // nothing.
    ("ForgetsTheEndItCut", "d04_a_damaged_end_is_missed_whatever_was_noted"),
    // In a joint configuration, a starting node sent only one hello to a voter that was becoming a learner, and waited
    // forever if it was lost.
    ("AsksOnlyWhoWillVote", "m06_a_voter_that_will_only_listen_is_asked_again"),
    // A leader that probed a recovering node for old blocks ignored an answer that showed a later block, and resent the
    // same blocks endlessly.
    ("HearsOnlyWhatItAsked", "r16_a_probe_goes_on_from_what_is_shown"),
    // A node mistook a legitimate truncation for data loss if its chain had no block of a later term than a peer's
    // record, which left a healthy majority without a leader.
    ("OverlooksItsNote", "d10_what_was_lawfully_cut_holds_no_majority_back"),
    // A false start number near the maximum made a node reuse remembered start numbers at every later start. Two such
    // lies stopped a network of three permanently.
    ("BelievesEveryStart", "d10_a_false_number_of_a_start_stops_no_later_one"),
    // Two conflicting blocks, sent in turn, counted as new evidence each time, so the stored evidence grew without
    // bound.
    ("KeepsEveryLie", "h01_contradictions_in_turn_are_kept_once_a_penalty"),
    // A peer's last promise before an idle period was not fsynced. After a power cut, a stale copy of that peer's disk
    // could vote an acknowledged block away.
    ("ForgetsAfterAQuietNight", "d10_on_an_idle_network_a_promise_is_remembered"),
    // A leader took any acknowledgement as proof that a peer still held all it had acknowledged in earlier terms,
    // although another leader had truncated it. After a restart, the healthy peer entered recovery.
    ("SupposesAllIsHeld", "d10_what_was_cut_since_is_not_missed"),
];

#[test]
fn every_fixed_bug_is_detected_by_its_scenario() {
    let scenarios = scenario::scenarios();
    for (name, scenario) in REGRESSIONS {
        let mutant = mutants().find(|mutant| mutant.name == *name);
        let mutant = mutant.unwrap_or_else(|| panic!("there is no mutant {name}"));
        assert!(mutant.play(&scenarios[*scenario]).is_err(), "{name} survives {scenario}");
    }
}
