//! Exhaustive and random searches. Each fails if it reaches a forbidden state, or misses a required one.

use quipu_consensus::simulator::random::SimRng;
use stateright::{Checker, HasDiscoveries, Model, Path, Property};

use super::block::Nodes;
use super::properties::{ALL, Condition};
use super::rules::{Mutant, Network, Record, State, Step};

/// How often a random walk tries to take a step.
const WALK_LENGTH: usize = 150;

impl Model for Network {
    type State = State;
    /// A node's index, and its step.
    type Action = (usize, Step);

    fn init_states(&self) -> Vec<State> {
        vec![self.start()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Self::Action>) {
        for index in 0..state.nodes.len() {
            actions.extend(self.steps(state, index).into_iter().map(|step| (index, step)));
        }
    }

    /// All nodes enter a term together. No violation is lost: a step depends only on signatures of its own term and of
    /// earlier ones, so the steps of any schedule can be sorted by term. Random walks do not use this reduction.
    fn next_state(&self, state: &State, (index, step): Self::Action) -> Option<State> {
        let mut next = state.clone();
        match step {
            Step::Enter(_) if index > 0 => return None,
            Step::Enter(term) => {
                (0..state.nodes.len()).for_each(|index| self.apply(&mut next, index, step));
                next.blocks.values_mut().for_each(|record| forget_ended_terms(self, term, record));
            }
            _ => self.apply(&mut next, index, step),
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let conditions = ALL.concat().into_iter();
        conditions.map(|(name, holds)| Property::sometimes(name, holds)).collect()
    }
}

/// Merges states that differ only in signatures which can have no more effect, because every node has left their term.
fn forget_ended_terms(network: &Network, new_term: u8, record: &mut Record) {
    record.votes[..usize::from(new_term)].fill(0);
    if !network.is_prepared(record) {
        record.prepares = 0;
    } else if network.liars == 1 && network.mutant != Some(Mutant::PrepareAfterTerm) {
        // Otherwise a conflicting block of this term may have signers too, and they would be accused falsely.
        record.prepares = Nodes::MAX;
    }
    if !network.is_committed(record) {
        record.commits = 0;
    }
}

/// Visits every state within the bounds. If nothing is forbidden, it stops once it has reached the required states.
pub(super) fn exhaust(network: Network, forbidden: &[Condition], required: &[&[Condition]]) {
    let names = |conditions: &[Condition]| conditions.iter().map(|(name, _)| *name).collect();
    let finish = match forbidden {
        [] => HasDiscoveries::AllOf(names(&required.concat())),
        _ => HasDiscoveries::AnyOf(names(forbidden)),
    };
    let checker = network.checker().finish_when(finish).spawn_dfs().join();
    println!("{network:?}: {} states", checker.unique_state_count());
    let mut found = checker.discoveries();
    for (name, _) in forbidden {
        let schedule = found.remove(name).map(Path::into_actions);
        assert!(schedule.is_none(), "{name}: {schedule:?}");
    }
    for (name, _) in required.concat() {
        assert!(found.contains_key(name), "not reached: {name}");
    }
}

/// Takes random walks from fixed seeds. If nothing is forbidden, it stops once it has reached the required states.
pub(super) fn sample(network: Network, walks: u64, forbidden: &[Condition], required: &[&[Condition]]) {
    let mut missing = required.concat();
    let mut seed = 0;
    let mut steps = 0;
    while seed < walks && !(forbidden.is_empty() && missing.is_empty()) {
        seed += 1;
        walk(&network, seed, |state, schedule| {
            steps += 1;
            missing.retain(|(_, holds)| !holds(&network, state));
            for (name, holds) in forbidden {
                assert!(!holds(&network, state), "{name} in {network:?}: {schedule:?}");
            }
        });
    }
    println!("{network:?}: {seed} walks, {steps} steps");
    let missing: Vec<_> = missing.iter().map(|(name, _)| name).collect();
    assert!(missing.is_empty(), "not reached: {missing:?}");
}

/// Calls `visit` after each step of one walk. Uniform choices would use up the terms before any quorum forms, so a
/// walk seldom starts a new term, and offers each step to several nodes.
fn walk(network: &Network, seed: u64, mut visit: impl FnMut(&State, &[(usize, Step)])) {
    let mut random = SimRng::new(seed);
    let new_term_permille = random.between(30, 400);
    let delivery_permille = random.between(300, 900);
    let mut state = network.start();
    let mut schedule = Vec::new();
    let mut next_term = 2;
    for _ in 0..WALK_LENGTH {
        let mut actions = Vec::new();
        network.actions(&state, &mut actions);
        let Some(choice) = random.bits().checked_rem(actions.len() as u64) else {
            return;
        };
        let (chosen, step) = actions[usize::try_from(choice).unwrap()];
        if step == Step::Enter(next_term) {
            if !random.chance(new_term_permille) {
                continue;
            }
            next_term += 1;
        }
        // One node's step never disables the same step for another node.
        for (index, _) in actions.into_iter().filter(|(_, other)| *other == step) {
            if index == chosen || random.chance(delivery_permille) {
                network.apply(&mut state, index, step);
                schedule.push((index, step));
                visit(&state, &schedule);
            }
        }
    }
}
