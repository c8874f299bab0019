//! Model check of the BFT safety rules S1 to S5, with membership changes and linearizable reads. It checks the rules
//! of `docs/bft-protocol.md`, and shares no code with the engine.
//!
//! Liars lead every term, sign anything and control the network, so a state holds sets of signatures, not messages.
//! The model allows more than the engine does:
//! - A node signs at once all that the rules allow. A further signature never disables a step, so this covers the
//!   engine, which prepares only its tip and signs the commit statement only for its lock.
//! - A node may enter the next term at any time, and its vote counts for any candidate.
//! - A node has no commit point that would keep it from truncating, and may serve a read at any committed block.
//!
//! Each step is atomic and durable. Crashes, S6 and progress are left to the simulator.

mod block;
mod properties;
mod rules;
mod search;

use properties::{
    ACCUSED, CHANGES, Condition, EQUIVOCATIONS, FORK, INTERRUPTED_CHANGES, LEADER_CHANGES, LOST_LOCK, SECOND_CHANGE,
    STALE_READ, TRUNCATION, VIOLATIONS,
};
use quipu_testkit::by_tier;
use rules::{Mutant, Network};
use search::{exhaust, sample};

/// Four voters, of which one lies. `blocks` has the number of blocks for each term.
const fn four_voters(blocks: &'static [usize]) -> Network {
    Network { liars: 1, voter_sets: &[0b111], blocks, transactions: true, mutant: None }
}

/// Five voters, so that a quorum is more than a majority.
const fn five_voters(blocks: &'static [usize]) -> Network {
    Network { voter_sets: &[0b1111], ..four_voters(blocks) }
}

const fn two_liars(blocks: &'static [usize]) -> Network {
    Network { liars: 2, voter_sets: &[0b11], ..four_voters(blocks) }
}

/// One of four voters is replaced, so an old and a new quorum may share only the liar.
const fn replacement(blocks: &'static [usize]) -> Network {
    Network { voter_sets: &[0b0111, 0b1011], transactions: false, ..four_voters(blocks) }
}

/// Each removed rule, the network that shows its effect, and that effect.
const MUTANTS: &[(Mutant, Network, Condition)] = &[
    (Mutant::VoteBelowLock, four_voters(&[1, 1]), FORK),
    (Mutant::VoteBeforeTerm, four_voters(&[1, 1]), FORK),
    (Mutant::OpenWithoutVotes, four_voters(&[1, 1]), FORK),
    (Mutant::PrepareConflicting, four_voters(&[3, 1]), FORK),
    (Mutant::PrepareAfterTerm, four_voters(&[2, 1]), ACCUSED),
    (Mutant::SignAfterTruncation, four_voters(&[2]), ACCUSED),
    (Mutant::CommitWithoutCertificate, four_voters(&[1, 1]), FORK),
    (Mutant::CommitWithoutLock, four_voters(&[1, 1]), FORK),
    (Mutant::CommitAfterTerm, four_voters(&[1, 1]), FORK),
    (Mutant::LateCertificateLowersLock, four_voters(&[2, 1]), FORK),
    (Mutant::SwitchToLowerCertificate, four_voters(&[1, 1, 1]), FORK),
    (Mutant::OpenTermTwice, four_voters(&[1, 1]), FORK),
    (Mutant::OpenTermTwice, four_voters(&[1]), LOST_LOCK),
    (Mutant::OpenEarlierTerm, four_voters(&[2, 1]), FORK),
    (Mutant::PrepareCertificateCommits, four_voters(&[1, 1]), FORK),
    (Mutant::MajorityQuorum, five_voters(&[2]), FORK),
    (Mutant::OnlyIncomingVoters, replacement(&[2, 1]), FORK),
    (Mutant::OnlyOutgoingVoters, replacement(&[3, 1]), FORK),
    (Mutant::FinalWithoutCommit, replacement(&[3, 1]), FORK),
    (Mutant::ReadAfterOneHonestAnswer, four_voters(&[1]), STALE_READ),
    (Mutant::ReadUnderEarlierMembership, replacement(&[3]), STALE_READ),
];

#[test]
fn two_short_terms_are_safe() {
    exhaust(four_voters(&[1, 2]), VIOLATIONS, &[LEADER_CHANGES, EQUIVOCATIONS]);
    exhaust(four_voters(&[2, 1]), VIOLATIONS, &[LEADER_CHANGES, &[TRUNCATION]]);
    exhaust(five_voters(&[2]), VIOLATIONS, &[&[TRUNCATION]]);
}

#[test]
fn membership_changes_within_a_term_are_safe() {
    exhaust(replacement(&[4]), VIOLATIONS, &[CHANGES, &[SECOND_CHANGE]]);
}

#[test]
fn two_liars_fork_the_chain_but_cannot_accuse_an_honest_voter() {
    exhaust(two_liars(by_tier(&[2, 1], &[2, 2])), &[ACCUSED], &[&[FORK, TRUNCATION]]);
    sample(two_liars(&[3; 7]), by_tier(50, 5_000), &[ACCUSED], &[&[FORK], EQUIVOCATIONS]);
}

#[test]
fn seven_terms_are_safe_in_random_walks() {
    sample(four_voters(&[3; 7]), by_tier(100, 20_000), VIOLATIONS, &[LEADER_CHANGES, EQUIVOCATIONS]);
}

#[test]
fn competing_membership_changes_are_safe_in_random_walks() {
    let network = Network { voter_sets: &[0b0111, 0b1011, 0b1101, 0b1111], ..four_voters(&[5; 7]) };
    let milestones = [LEADER_CHANGES, EQUIVOCATIONS, CHANGES, &[SECOND_CHANGE], INTERRUPTED_CHANGES];
    sample(network, by_tier(300, 20_000), VIOLATIONS, &milestones);
}

#[test]
fn removing_a_rule_causes_a_violation() {
    for &(mutant, network, violation) in MUTANTS {
        let mutant = Some(mutant);
        sample(Network { mutant, ..network }, 100_000, &[], &[&[violation]]);
    }
}

mod full_tier {
    use super::*;

    /// Shows that the reductions of the exhaustive search hide none of these violations.
    #[test]
    #[ignore = "full tier: searches millions of states"]
    fn the_exhaustive_search_finds_each_removed_rule() {
        for &(mutant, network, violation) in MUTANTS {
            let mutant = Some(mutant);
            exhaust(Network { mutant, ..network }, &[], &[&[violation]]);
        }
    }

    #[test]
    #[ignore = "full tier: searches millions of states"]
    fn two_and_three_terms_are_safe() {
        for network in [four_voters(&[2, 2]), four_voters(&[1, 1, 2]), five_voters(&[1, 2])] {
            exhaust(network, VIOLATIONS, &[LEADER_CHANGES, EQUIVOCATIONS]);
        }
    }

    /// The first term has room for an opening block, a whole change, and the joint block of the next change.
    #[test]
    #[ignore = "full tier: searches millions of states"]
    fn a_new_term_during_a_membership_change_is_safe() {
        let milestones = [LEADER_CHANGES, CHANGES, &[SECOND_CHANGE], INTERRUPTED_CHANGES];
        exhaust(replacement(&[4, 1]), VIOLATIONS, &milestones);
    }

    #[test]
    #[ignore = "full tier: searches millions of states"]
    fn a_membership_change_that_ends_in_the_next_term_is_safe() {
        exhaust(replacement(&[2, 2]), VIOLATIONS, &[LEADER_CHANGES, EQUIVOCATIONS, CHANGES]);
    }
}
