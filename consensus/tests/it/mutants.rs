//! The planted bugs: each is killed by its recorded seed and by its scenario; the product's rules pass the same seed.
//!
//! `cargo xtask mutants` searches the seeds anew.

use crate::script;

use std::collections::BTreeSet;

use crate::planted::{Mutant, mutants};

#[test]
fn every_mutant_is_killed_by_its_seed_and_the_product_passes_it() {
    let mut wrong = Vec::new();
    let mut passed = BTreeSet::new();
    for mutant in mutants() {
        match mutant.run(mutant.seed).violation {
            None => wrong.push(format!("{} survives seed {}", mutant.name, mutant.seed)),
            Some(found) if found.invariant != mutant.invariant => {
                wrong.push(format!("{} breaks {}: {}", mutant.name, found.invariant, found.detail));
            }
            Some(_) => println!(
                "{:<30} {:<15} {:<5} {}",
                mutant.name,
                mutant.killed_in(),
                mutant.invariant,
                mutant.scenario
            ),
        }
        if passed.insert(mutant.killed_in()) {
            let product = mutant.run_product(mutant.seed).violation;
            assert_eq!(product, None, "the product in {}", mutant.killed_in());
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// `found.md` names for each bug of the engine the scenarios that show it, the planted bug that is the old mistake, and
/// the seed that kills that one.
#[test]
fn every_bug_that_was_found_is_shown_by_its_scenario_and_killed_by_its_seed() {
    let scenarios = script::scenarios();
    let table = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/found.md");
    let mut wrong = Vec::new();
    for row in std::fs::read_to_string(table).unwrap().lines() {
        let names: Vec<&str> = row.split('`').skip(1).step_by(2).collect();
        let shown: Vec<&str> = names
            .iter()
            .copied()
            .filter(|name| scenarios.contains_key(*name))
            .collect();
        let planted: Vec<&Mutant> = mutants().filter(|mutant| names.contains(&mutant.name)).collect();
        if planted.is_empty() != shown.is_empty() && row.starts_with('|') {
            wrong.push(format!("either a scenario or a planted bug is missing: {row}"));
        }
        for mutant in planted {
            if !row.ends_with(&format!("| {} |", mutant.killed_in())) {
                wrong.push(format!("{} is killed in {}", mutant.name, mutant.killed_in()));
            }
            let survived = shown.iter().filter(|name| mutant.play(&scenarios[**name]).is_ok());
            wrong.extend(survived.map(|name| format!("{} survives {name}", mutant.name)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_mutant_breaks_its_scenario() {
    let scenarios = script::scenarios();
    let survivors: Vec<String> = mutants()
        .filter(|mutant| mutant.play(&scenarios[mutant.scenario]).is_ok())
        .map(|mutant| format!("{} survives {}", mutant.name, mutant.scenario))
        .collect();
    assert!(survivors.is_empty(), "{}", survivors.join("\n"));
}
