//! The model checks of the Paxos engine, alone and beside Raft.
//!
//! Each search covers every state of a small space that begins in one of the scripted states of `start`, and must reach
//! that space's `milestones`. A silence allows one ballot, so the scripts leave the other voters ready to promise.
//! Random runs cover larger bounds.
//!
//! These things are abstracted or left out:
//! - Heartbeats are answered at once or lost (`heartbeats`).
//! - Most spaces have an orderly network (`orderly`). The others also reorder and repeat messages, and delay writes.
//! - Some spaces isolate node 1, which leaves room for more steps between the other two.
//! - There are three nodes, and each piece of a chain has one block.
//! - No run is long enough for a takeover by a better connected voter, and no disk loses synced writes. The scenarios
//!   and the simulator cover both.

use std::time::Instant;

use quipu_consensus::paxos::PaxosRules;
use quipu_consensus::simulator::random::SimRng;
use quipu_testkit::by_tier;
use stateright::{Checker, HasDiscoveries, Model};

use super::milestones::Milestone::{
    self, AdopterCommits, AdopterCompletesChange, AdopterRetires, AdoptionInPieces, AdoptionTruncates, CatchUp,
    ChangeCompletes, CommitAfterCrashInAdoption, CrashInAdoption, RestartedNodeLeads,
};
use super::mutants::Planted;
use super::node::Engines;
use super::start::Start;
use super::system::{Bounds, Network, Space};
use super::{nothing_breaks, report};

/// One ballot, in a network that reorders and repeats messages. The silences end a run before the terms do.
const BALLOT: Bounds = Bounds::of(9, 1, 0, 0);
/// One ballot, and a crash and restart of any node at any point.
const BALLOT_AND_CRASH: Bounds = Bounds::of(9, 1, 0, 1).orderly();
/// Two ballots, which may compete or follow each other.
const TWO_BALLOTS: Bounds = Bounds::of(9, 2, 0, 0).orderly();
/// Two ballots and a crash, between nodes 2 and 3 only. A restarted node spends one silence on its startup handshake.
const TWO_BALLOTS_AND_CRASH: Bounds = Bounds::of(9, 2, 0, 1).orderly().without(1);
/// A whole membership change under one leader, with a crash and restart of any node at any point.
const CHANGE_AND_CRASH: Bounds = Bounds::of(9, 0, 0, 1).orderly().with_membership(1, 1);
/// Ends a search that a fault has made endless, counting repeated states. With one thread, the checker ignores a
/// timeout.
const MAX_STATES: usize = 100_000_000;

const fn paxos(start: Start, bounds: Bounds, milestones: &'static [Milestone]) -> Space {
    Space { engines: Engines::Paxos, start, bounds, milestones }
}

/// Searches every state of each space. The `large` ones are left to the full tier.
fn search(small: &[Space], large: &[Space]) {
    for space in small.iter().chain(by_tier(&[][..], large)) {
        println!("{:?} from {:?}", space.engines, space.start);
        let begun = Instant::now();
        let checker = Network::of(PaxosRules, *space).checker().target_state_count(MAX_STATES).spawn_dfs().join();
        let is_finished = report(space.bounds, begun, &checker);
        nothing_breaks(&checker);
        assert!(is_finished, "the space was not finished");
        checker.assert_properties();
    }
}

#[test]
fn adoption_and_catch_up_are_safe_with_a_crash_at_any_point() {
    search(
        &[
            paxos(Start::Lagging, BALLOT_AND_CRASH, &[AdopterCommits, AdoptionInPieces, CrashInAdoption, CatchUp]),
            paxos(Start::Divergent, BALLOT_AND_CRASH, &[AdopterCommits, AdoptionTruncates, CatchUp]),
            paxos(Start::HalfAdopted, BALLOT_AND_CRASH, &[CommitAfterCrashInAdoption]),
        ],
        &[
            paxos(Start::Blank, BALLOT_AND_CRASH, &[RestartedNodeLeads]),
            paxos(Start::Uncommitted, BALLOT_AND_CRASH, &[AdopterCommits, CrashInAdoption]),
        ],
    );
}

#[test]
fn a_membership_change_is_safe_with_a_crash_at_any_point() {
    let certified = |bounds: Bounds| bounds.with_membership(0, 1);
    search(
        &[
            paxos(Start::Joint, certified(TWO_BALLOTS_AND_CRASH), &[AdopterCompletesChange, RestartedNodeLeads]),
            paxos(Start::Removed, BALLOT_AND_CRASH, &[AdopterRetires, CrashInAdoption]),
        ],
        &[
            paxos(Start::Settled, CHANGE_AND_CRASH, &[ChangeCompletes]),
            paxos(Start::Joint, BALLOT_AND_CRASH, &[AdopterCommits]),
            paxos(Start::Joint, certified(BALLOT.orderly()), &[AdopterCompletesChange]),
        ],
    );
}

#[test]
fn adoption_is_safe_with_other_ballots_and_with_reordered_messages() {
    search(
        &[
            paxos(Start::Uncommitted, BALLOT.orderly(), &[AdopterCommits, AdoptionInPieces]),
            paxos(Start::Lagging, TWO_BALLOTS_AND_CRASH, &[AdopterCommits, AdoptionInPieces]),
            paxos(Start::Lagging, BALLOT.without(1), &[AdopterCommits, AdoptionInPieces]),
        ],
        &[
            paxos(Start::Lagging, Bounds::of(9, 2, 0, 0).without(1), &[AdopterCommits, AdoptionInPieces]),
            paxos(Start::Divergent, BALLOT, &[AdopterCommits, AdoptionTruncates, CatchUp]),
            paxos(Start::Divergent, TWO_BALLOTS, &[AdopterCommits, AdoptionTruncates, CatchUp]),
        ],
    );
}

#[test]
fn a_mixed_network_is_safe_when_a_node_restarts_with_the_other_engine() {
    let space = paxos(Start::Lagging, BALLOT_AND_CRASH, &[AdopterCommits, CrashInAdoption, RestartedNodeLeads]);
    search(&[Space { engines: Engines::Mixed, ..space }], &[]);
}

/// These bounds are too large to search exhaustively.
#[test]
fn random_runs_with_more_ballots_writes_and_crashes_are_safe() {
    for engines in [Engines::Paxos, Engines::Mixed] {
        let bounds = Bounds::of(9, 6, 2, 2).with_membership(1, 2);
        let space = paxos(Start::Lagging, bounds, &[AdopterCommits, CatchUp]);
        let network = Network::of(PaxosRules, Space { engines, ..space });
        let mut missing = network.properties();
        missing.retain(|property| !property.expectation.discovery_is_failure());
        let mut random = SimRng::new(1);
        for _ in 0..by_tier(50, 500) {
            let violation = network.walk(&mut random, |state| {
                assert!(!state.history.adopts_worse_chain, "{state:?}");
                missing.retain(|property| !(property.condition)(&network, state));
            });
            assert!(violation.is_none(), "{violation:#?}");
        }
        let missing: Vec<_> = missing.iter().map(|property| property.name).collect();
        assert!(missing.is_empty(), "never met with {engines:?}: {missing:?}");
    }
}

/// Each fault, a space in which it is found, and the first word of the property that it breaks.
///
/// Ranking by the stored term makes a candidate fetch a chain that is a prefix of its own. That alone loses nothing,
/// because a log is truncated only at a conflict. It loses a committed block once adoption replaces the suffix.
const PLANTED: [(Planted, Start, Bounds, &str); 7] = [
    (Planted::RanksByStoredTerm, Start::HalfAdopted, BALLOT.orderly(), "adoption"),
    (Planted::RanksByStoredTermAndReplacesSuffix, Start::HalfAdopted, BALLOT.orderly(), "I5"),
    (Planted::AdoptsWorseChain, Start::Divergent, BALLOT.orderly(), "I5"),
    (Planted::KeepsVotesForOldTip, Start::Uncommitted, BALLOT.orderly(), "V-5"),
    (Planted::StandsAfterRemoval, Start::Removed, BALLOT.orderly(), "M-7"),
    (Planted::ForgetsPromise, Start::Uncommitted, TWO_BALLOTS, "I8"),
    (Planted::CommitsByHeight, Start::Divergent, BALLOT.orderly(), "I4"),
];

#[test]
fn the_model_refutes_planted_bugs() {
    for (planted, start, bounds, code) in PLANTED {
        let network = Network::of(planted, paxos(start, bounds, &[]));
        let mut names = network.properties().into_iter().map(|property| property.name);
        let name = names.find(|name| name.split(' ').next() == Some(code)).unwrap();
        let checker = network
            .checker()
            .finish_when(HasDiscoveries::AnyOf([name].into()))
            .target_state_count(2_000_000)
            .spawn_bfs()
            .join();
        let steps = checker.discovery(name).map(|path| path.into_actions().len());
        println!("{planted:?} breaks {name:?} in {steps:?} steps, among {} states", checker.unique_state_count());
        assert!(steps.is_some(), "{planted:?} does not break {name:?}");
    }
}

/// The control for `RanksByStoredTermAndReplacesSuffix`: in that space, the block is lost through the ranking.
#[test]
fn replacing_the_suffix_loses_nothing_if_chains_are_ranked_by_their_tips() {
    let space = paxos(Start::HalfAdopted, BALLOT.orderly(), &[AdopterCommits]);
    let checker = Network::of(Planted::ReplacesSuffix, space).checker().spawn_bfs().join();
    checker.assert_properties();
}
