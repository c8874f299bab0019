//! Bounded model checker for the real engines. It explores every order of events: reordered, duplicated and lost
//! messages, late writes, timeouts, and a crash and restart at any point of the disk's work.
//!
//! The tests in this file check Raft, and those in `paxos` check Paxos and mixed networks. Both use `PaxosRules`, which
//! has the same shared rules as `RaftRules`, so that one checker is compiled for both.
//!
//! `QUIPU_MODEL=long` searches further in configurations that are too large to exhaust.

mod fingerprint;
mod heartbeats;
mod history;
mod milestones;
mod mutants;
mod node;
mod orderly;
mod paxos;
mod start;
mod system;

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Instant;

use mutants::{PLANTED, Planted};
use node::Decides;
use quipu_consensus::paxos::PaxosRules;
use quipu_consensus::simulator::random::SimRng;
use quipu_testkit::by_tier;
use stateright::{Checker, HasDiscoveries, Model};
use system::{Bounds, Network, Step};

/// Two terms, two writes of clients, one crash with a restart.
const TWO_TERMS: Bounds = Bounds::of(2, 3, 2, 1);
/// Two terms and one crash with a restart, in an orderly network: a space with an end. The blocks that open a term are
/// its two proposals.
const TWO_TERMS_IN_ORDER: Bounds = Bounds::of(2, 2, 0, 1).orderly();
const THREADS: usize = 2;
/// Runs drawn by chance, at most.
const WALKS: u32 = 200_000;

/// Prints what a check came to; whether it was the whole space.
fn report<R: Decides>(bounds: Bounds, begun: Instant, checker: &impl Checker<Network<R>>) -> bool {
    let unique = checker.unique_state_count();
    let visited = checker.model().visited.load(Ordering::Relaxed);
    let (nodes, steps) = checker.model().parts();
    let whole = unique == visited;
    println!(
        "{bounds:?}: {unique} unique states, {visited} of them visited, {}, depth {}, {:?}",
        if whole { "finished" } else { "not finished" },
        checker.max_depth(),
        begun.elapsed(),
    );
    println!("  made of {nodes} states of single nodes and {steps} steps between them");
    for (name, path) in checker.discoveries() {
        println!("  {name}: after {} steps", path.into_actions().len());
    }
    whole
}

/// One term, one crash with a restart: everything that can happen does, and nothing breaks. The quick tier
/// searches only an orderly network, which has far fewer states.
#[test]
fn a_term_with_a_crash_and_a_restart_is_safe_to_the_last_state() {
    let bounds = Bounds::of(1, 1, 0, 1);
    search_to_the_last_state(by_tier(bounds.orderly(), bounds));
}

/// The whole space, in which all that it is there for must be met; how many states it has.
fn search_to_the_last_state(bounds: Bounds) -> usize {
    let begun = Instant::now();
    let checker = Network::new(PaxosRules, bounds).checker().threads(THREADS).spawn_dfs().join();
    assert!(report(bounds, begun, &checker), "the space was not finished");
    checker.assert_properties();
    checker.unique_state_count()
}

/// Two terms, two writes of clients, one crash with a restart: a fixed number of states.
#[test]
fn two_terms_with_writes_and_a_crash_are_safe_as_far_as_the_search_goes() {
    let long = std::env::var("QUIPU_MODEL").is_ok_and(|text| text == "long");
    let bounds = TWO_TERMS;
    let begun = Instant::now();
    let checker = Network::new(PaxosRules, bounds)
        .checker()
        .threads(THREADS)
        .target_state_count(if long { 300_000_000 } else { by_tier(600_000, 15_000_000) })
        .spawn_dfs()
        .join();
    report(bounds, begun, &checker);
    nothing_breaks(&checker);
    assert!(checker.unique_state_count() >= by_tier(40_000, 1_000_000), "too few states");
}

/// The same space holds what it is there for: runs drawn by chance meet it all.
#[test]
fn two_terms_with_writes_and_a_crash_come_to_everything_that_matters() {
    let bounds = TWO_TERMS;
    let network = Network::new(PaxosRules, bounds);
    let mut missing = network.properties();
    missing.retain(|property| !property.expectation.discovery_is_failure());
    let mut random = SimRng::new(1);
    for walk in 1..=WALKS {
        let steps = network.walk(&mut random, |state| {
            missing.retain(|property| !(property.condition)(&network, state));
        });
        assert!(steps.is_none(), "{steps:#?}");
        if missing.is_empty() {
            return println!("all met after {walk} walks of {bounds:?}");
        }
    }
    let missing: Vec<_> = missing.iter().map(|property| property.name).collect();
    unreachable!("never met: {missing:?}");
}

fn nothing_breaks<R: Decides>(checker: &impl Checker<Network<R>>) {
    for property in checker.model().properties() {
        if property.expectation.discovery_is_failure() {
            let found = checker.discovery(property.name);
            let steps = found.map(stateright::Path::into_actions);
            assert!(steps.is_none(), "{}: {steps:#?}", property.name);
        }
    }
}

#[test]
fn the_model_refutes_planted_bugs() {
    for (planted, bounds, invariant) in PLANTED {
        let (broken, steps) =
            if bounds.terms == 1 { shortest_harm(planted, bounds) } else { harm_by_chance(planted, bounds) };
        println!("{planted:?} breaks {broken:?} in {} steps:", steps.len());
        for step in &steps {
            println!("    {step:?}");
        }
        assert!(broken.contains(invariant), "{planted:?} breaks {broken:?}");
    }
}

/// The shortest way to a broken invariant, and all that are broken within as many steps.
fn shortest_harm(planted: Planted, bounds: Bounds) -> (BTreeSet<&'static str>, Vec<Step>) {
    let begun = Instant::now();
    let checker = Network::new(planted, bounds).checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    report(bounds, begun, &checker);
    let paths = checker.discoveries().into_values();
    let ways = paths.filter_map(|path| Some((path.last_state().history.broken?, path.into_actions())));
    let ways: Vec<_> = ways.collect();
    let broken = ways.iter().map(|(broken, _)| *broken).collect();
    let shortest = ways.into_iter().map(|(_, steps)| steps).min_by_key(Vec::len);
    (broken, shortest.unwrap_or_default())
}

/// A run to a broken invariant, for what lies too deep for a search in breadth.
fn harm_by_chance(planted: Planted, bounds: Bounds) -> (BTreeSet<&'static str>, Vec<Step>) {
    let network = Network::new(planted, bounds);
    let mut random = SimRng::new(1);
    let broken = (1..=WALKS).find_map(|_| network.walk(&mut random, |_| {}));
    broken.map_or_else(Default::default, |(broken, steps)| (BTreeSet::from([broken]), steps))
}

mod full_tier {
    use super::*;

    /// Two terms, two proposals, one crash with a restart: so many states, and not one that is left out.
    #[test]
    #[ignore = "full tier: searches millions of states"]
    fn two_terms_with_a_crash_in_an_orderly_network_are_safe_to_the_last_state() {
        let unique = search_to_the_last_state(TWO_TERMS_IN_ORDER);
        assert!(unique >= 2_000_000, "too few states: {unique}");
    }

    /// An orderly network hides what needs a late write or, as figure 8, one silence more: the other settings are for that.
    #[test]
    #[ignore = "full tier: searches millions of states"]
    fn an_orderly_network_refutes_planted_bugs() {
        for (planted, _, _) in PLANTED {
            if matches!(planted, Planted::CountsItselfUnsynced | Planted::CommitsOlderTerms) {
                continue;
            }
            let (broken, steps) = shortest_harm(planted, TWO_TERMS_IN_ORDER);
            println!("{planted:?} breaks {broken:?} in {} steps", steps.len());
            assert!(!broken.is_empty(), "{planted:?} breaks nothing");
        }
    }
}
