//! Each broken rule must cause a violation, in a script or a seed that the standard rules pass.

use std::panic::catch_unwind;

use super::rules::Rules;
use super::{liars, membership, reports, storage, twins};

/// Each mutant with its script and the start of the violation.
const BY_SCRIPT: [(Rules, Script, &str); 11] = [
    (Rules::OneVoterSet, membership::split_the_two_voter_sets, "I4"),
    (Rules::ReadUnderEarlierMembers, membership::read_from_replaced_voters, "I18"),
    (Rules::TwoPrepares, liars::equivocate, "accused"),
    (Rules::AppendUnchecked, liars::lie_in_headers, "I19"),
    (Rules::LockFromAnyone, liars::reveal_certificates_one_by_one, "progress"),
    (Rules::EnterOnFewRequests, liars::lure_one_voter_out_of_its_term, "progress"),
    (Rules::NoRotation, liars::censor_one_node, "progress"),
    (Rules::OpeningNeverLowersLock, reports::lock_on_different_blocks, "progress"),
    (Rules::LeadAfterRestart, storage::forget_an_opening_block, "accused"),
    (Rules::RecoverInSameTerm, storage::forget_a_signature, "accused"),
    (Rules::UnlimitedDownload, liars::serve_an_endless_branch, "L4"),
];

/// Each mutant with a seed of the twins. If a change moves a seed, the test names the new one.
const BY_SEED: [(Rules, u64, &str); 10] = [
    (Rules::MajorityQuorum, 14, "I4"),
    (Rules::TwoFPlusOneQuorum, 14, "I4"),
    (Rules::VoteBelowLock, 1, "I4"),
    (Rules::SignCommitUnprepared, 1, "I20"),
    (Rules::SignCommitAfterTerm, 5, "I4"),
    (Rules::SignBeforeSync, 1, "I20"),
    (Rules::LateCertificateLowersLock, 8, "S4"),
    (Rules::TwoOpenings, 16, "S4"),
    (Rules::CommitOnPrepare, 1, "S5"),
    (Rules::ReadOnFewAnswers, 3, "I18"),
];

type Script = fn(Rules);

fn violates(outcome: std::thread::Result<()>, property: &str) -> bool {
    outcome
        .is_err_and(|panic| panic.downcast_ref::<String>().is_some_and(|text| text.contains(&format!("{property}: "))))
}

#[test]
fn scripts_pass_the_standard_rules_and_catch_their_mutants() {
    for (mutant, script, property) in BY_SCRIPT {
        script(Rules::Standard);
        assert!(violates(catch_unwind(|| script(mutant)), property), "{mutant:?} survives");
    }
}

#[test]
fn seeds_pass_the_standard_rules_and_catch_their_mutants() {
    let mut moved = Vec::new();
    for (mutant, seed, property) in BY_SEED {
        twins::simulate(Rules::Standard, seed);
        let catches = |seed: &u64| violates(catch_unwind(|| drop(twins::simulate(mutant, *seed))), property);
        if !catches(&seed) {
            moved.push((mutant, (1..500).find(catches)));
        }
    }
    assert!(moved.is_empty(), "these mutants need other seeds: {moved:?}");
}
