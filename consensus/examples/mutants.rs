//! Search for the seeds and scenarios that kill each mutant: `cargo xtask mutants [--name PART,PART] [--seeds N]
//! [--record]`.
//!
//! Prints one line per mutant: the first of N seeds that kills it, the violated invariant, and every scenario that
//! fails. Exits with an error if a mutant survives, or if the result differs from the one recorded in
//! `tests/it/mutant`. `--record` updates that record. `--name paxos` selects the mutants of that engine.

// A developer's tool speaks to its terminal and stops where it fails.
#![allow(clippy::print_stdout, clippy::print_stderr, clippy::expect_used)]
#![allow(clippy::indexing_slicing, clippy::arithmetic_side_effects)]

#[path = "../tests/it/byzantine/mod.rs"]
mod byzantine;
#[path = "../tests/it/mutant/mod.rs"]
mod mutant;
#[path = "../tests/it/network/mod.rs"]
mod network;
#[path = "../tests/it/scenario/mod.rs"]
mod scenario;

use std::collections::BTreeMap;
use std::fs;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::thread;

use mutant::{Mutant, Network, SCENARIO_ONLY, differing, mutants};
use quipu_consensus::engine::EngineKind;
use quipu_consensus::simulator::checkers::Violation;

/// The parsed command line.
struct Wanted {
    name: String,
    seeds: u64,
    record: bool,
}

impl Wanted {
    /// Whether the mutant matches one of the `--name` filters.
    fn names(&self, mutant: &Mutant) -> bool {
        self.name.split(',').any(|part| is_named(mutant, part))
    }
}

/// Parses the options, or says what is wrong with them.
fn parse(mut words: impl Iterator<Item = String>) -> Result<Wanted, String> {
    let mut wanted = Wanted { name: String::new(), seeds: 2000, record: false };
    while let Some(word) = words.next() {
        let mut value = || words.next().ok_or_else(|| format!("{word} needs a value"));
        match word.as_str() {
            "--record" => wanted.record = true,
            "--name" => wanted.name = value()?,
            "--seeds" => {
                let text = value()?;
                let invalid = |_| format!("--seeds needs a whole number, not {text:?}");
                wanted.seeds = text.parse().map_err(invalid)?;
            }
            _ => return Err(format!("unknown option {word:?}")),
        }
    }
    let unmatched = |part: &&str| !mutants().any(|mutant| is_named(mutant, part));
    if let Some(part) = wanted.name.split(',').find(unmatched) {
        return Err(format!(
            "--name: {part:?} is neither an engine nor part of the name of a mutant in consensus/tests/it/mutant"
        ));
    }
    Ok(wanted)
}

/// Whether `part` is part of the mutant's name, or the name of its engine.
fn is_named(mutant: &Mutant, part: &str) -> bool {
    mutant.name.contains(part) || mutant.engine.name() == part
}

/// Writes the seed and the invariant that were found into the table of the mutant.
fn record(mutant: &Mutant, seed: u64, invariant: &str) -> std::io::Result<()> {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/mutant");
    let place = format!("    {}, {:?}", mutant.name, mutant.network);
    let recorded = format!("{place} {}, \"{}\", ", mutant.seed, mutant.invariant);
    let found = format!("{place} {seed}, \"{invariant}\", ");
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        let table = fs::read_to_string(&path)?;
        if table.contains(&recorded) {
            fs::write(path, table.replace(&recorded, &found))?;
        }
    }
    Ok(())
}

/// The first seed that kills a mutant, and the violation that it causes.
type Killed = Option<(u64, Violation)>;

/// Finds, for each mutant, the first of `seeds` seeds that kills it. A seed is skipped for a mutant that makes the same
/// decisions in it as the real rules.
fn search(chosen: &[&'static Mutant], seeds: u64) -> Vec<Killed> {
    let found: Vec<Mutex<Killed>> = chosen.iter().map(|_| Mutex::new(None)).collect();
    let next = AtomicU64::new(1);
    let said = AtomicUsize::new(0);
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            let first = |place: usize| found[place].lock().expect("no search fails").as_ref().map(|(seed, _)| *seed);
            let left = (0..chosen.len()).filter(|place| first(*place).is_none_or(|killed| seed < killed));
            let left: Vec<usize> = left.collect();
            if seed > seeds || left.is_empty() {
                return;
            }
            let engines = [EngineKind::Raft, EngineKind::Paxos].into_iter();
            let profiles = engines.flat_map(|engine| Network::ALL.map(|network| (engine, network)));
            let differ = profiles.flat_map(|profile| {
                let mutants = left.iter().map(|place| chosen[*place]);
                let there: Vec<&Mutant> = mutants.filter(|mutant| (mutant.engine, mutant.network) == profile).collect();
                differing(seed, &there)
            });
            for mutant in differ {
                let place = left.iter().copied().find(|place| chosen[*place].name == mutant.name);
                let (Some(place), Some(violation)) = (place, mutant.run(seed).violation) else {
                    continue;
                };
                let mut killed = found[place].lock().expect("no search fails");
                if killed.as_ref().is_none_or(|(before, _)| seed < *before) {
                    *killed = Some((seed, violation));
                    let dead = said.fetch_add(1, Ordering::Relaxed);
                    eprintln!("seed {seed} kills {}, {} are left", mutant.name, chosen.len().saturating_sub(dead + 1));
                }
            }
        }
    };
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..cores {
            scope.spawn(work);
        }
    });
    let inner = |killed: Mutex<Killed>| killed.into_inner().expect("no search fails");
    // What is rarer than that keeps the seed that a longer search has found.
    let known = |mutant: &Mutant| {
        let violation = (mutant.seed > seeds).then(|| mutant.run(mutant.seed).violation);
        violation.flatten().map(|violation| (mutant.seed, violation))
    };
    let found = found.into_iter().map(inner);
    let pairs = found.zip(chosen);
    pairs.map(|(killed, mutant)| killed.or_else(|| known(mutant))).collect()
}

/// Prints what kills the mutant, and returns whether that matches the record.
fn report(mutant: &Mutant, killed: Killed, wanted: &Wanted, scenarios: &BTreeMap<String, String>) -> bool {
    let broken = mutant.breaks(scenarios);
    let found = killed.as_ref().map(|(seed, violation)| (*seed, violation.invariant));
    let recorded = found.unwrap_or((0, SCENARIO_ONLY)) == (mutant.seed, mutant.invariant);
    // A mutant that has lost its seed needs a longer search or a decision, so its record stays as it is.
    if let Some((seed, invariant)) = found.filter(|_| wanted.record && !recorded)
        && let Err(error) = record(mutant, seed, invariant)
    {
        eprintln!("error: cannot update the tables in consensus/tests/it/mutant: {error}");
    }
    let (seed, invariant, detail) = match killed {
        Some((seed, violation)) => (seed.to_string(), violation.invariant, violation.detail),
        None => ("none".to_owned(), "", format!("survives {} seeds", wanted.seeds)),
    };
    let well = recorded && broken.contains(&mutant.scenario);
    let mark = if well { " " } else { "!" };
    let detail: String = detail.chars().take(90).collect();
    println!(
        "{mark} {:<30} {:<9} {seed:>4} {invariant:<5} {detail}\n  {:<46} {}",
        mutant.name,
        format!("{:?}", mutant.network),
        "",
        broken.join(" ")
    );
    well
}

fn main() -> ExitCode {
    let wanted = match parse(std::env::args().skip(1)) {
        Ok(wanted) => wanted,
        Err(why) => {
            eprintln!("error: {why}\nusage: cargo xtask mutants [--name PART,PART] [--seeds N] [--record]");
            return ExitCode::from(2);
        }
    };
    let scenarios = scenario::scenarios();
    let chosen: Vec<&Mutant> = mutants().filter(|mutant| wanted.names(mutant)).collect();
    let found = search(&chosen, wanted.seeds);
    println!("  mutant, kind of network, first killing seed of {}, invariant, scenarios that break", wanted.seeds);
    let other = chosen
        .iter()
        .zip(found)
        .filter(|(mutant, killed)| !report(mutant, killed.clone(), &wanted, &scenarios))
        .count();
    println!("{} mutants, {other} not as recorded (!)", chosen.len());
    if other == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
