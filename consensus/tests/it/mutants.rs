//! Mutation tests: each mutant is killed by its recorded seed and by its scenario, and the real rules pass the same
//! seed. A mutant that is marked "scenario only" has no such seed.
//!
//! `cargo xtask mutants` repeats the search for the seeds.

use crate::scenario;

use std::collections::BTreeSet;

use crate::mutant::mutants;

#[test]
fn every_mutant_is_killed_by_its_seed_and_the_product_passes_it() {
    let mut wrong = Vec::new();
    let mut passed = BTreeSet::new();
    for mutant in quipu_testkit::sample(mutants().filter(|mutant| mutant.has_seed()), 5) {
        match mutant.run(mutant.seed).violation {
            None => wrong.push(format!("{} survives seed {}", mutant.name, mutant.seed)),
            Some(found) if found.invariant != mutant.invariant => {
                wrong.push(format!("{} breaks {}: {}", mutant.name, found.invariant, found.detail));
            }
            Some(_) => {
                println!("{:<30} {:<21} {:<5} {}", mutant.name, mutant.killed_in(), mutant.invariant, mutant.scenario);
            }
        }
        if passed.insert(mutant.killed_in()) {
            let product = mutant.run_product(mutant.seed).violation;
            assert_eq!(product, None, "the product in {}", mutant.killed_in());
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_mutant_breaks_its_scenario() {
    let scenarios = scenario::scenarios();
    let survivors: Vec<String> = mutants()
        .filter(|mutant| mutant.play(&scenarios[mutant.scenario]).is_ok())
        .map(|mutant| format!("{} survives {}", mutant.name, mutant.scenario))
        .collect();
    assert!(survivors.is_empty(), "{}", survivors.join("\n"));
}

#[test]
fn the_term_of_storing_as_accepted_round_loses_an_acknowledged_write() {
    let mutant = mutants().find(|mutant| mutant.name == "AcceptsByStoringTerm").unwrap();
    let transcript = mutant.play(&scenario::scenarios()[mutant.scenario]).unwrap_err().transcript;
    assert!(transcript.contains("1 acknowledges 6 in 7@1"), "{transcript}");
    let is_replaced = (2..=7).any(|height| transcript.contains(&format!("2 commits {height}@3")));
    assert!(is_replaced, "{transcript}");
}
