//! The scenarios of `docs/consensus.md`, "Scenarios". Each is a text file named after the required behaviour.
//!
//! Every scenario runs on both engines, unless a comment in it says why it applies to one. A file records the output
//! of one engine: Paxos if its code is X, and otherwise Raft. On the other engine its `expect` lines and the checks of
//! the interpreter must hold. A line that starts with `raft:` or `paxos:` runs only on that engine, and a comment must
//! explain the difference.
//!
//! `QUIPU_UPDATE=1` regenerates the output of each command, but not the `expect` lines. `scenarios/INDEX.md` lists the
//! tests for each scenario, including those in other crates that need clients, stores or connections.

use crate::scenario::{self, Checks};

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use quipu_consensus::engine::EngineKind;
use quipu_consensus::paxos::PaxosRules;

/// The engine whose output a scenario file records, and the other one.
fn engines_of(name: &str) -> (EngineKind, EngineKind) {
    let raft = EngineKind::Raft;
    let paxos = EngineKind::Paxos;
    if name.starts_with('x') { (paxos, raft) } else { (raft, paxos) }
}

/// Plays a scenario with the production rules. Prints the transcript if it fails.
fn play(name: &str, engine: EngineKind, text: &str) -> Result<String, String> {
    scenario::play(engine, PaxosRules, Checks::All, text).map_err(|failure| {
        println!("==== {name} on {engine}\n{}", failure.transcript);
        format!("{name} on {engine}: {}", failure.reason)
    })
}

#[test]
fn every_scenario_goes_as_its_transcript_says() {
    let update = std::env::var("QUIPU_UPDATE").is_ok();
    let mut wrong = Vec::new();
    for (name, file) in scenario::files() {
        let text = fs::read_to_string(&file).unwrap();
        match play(&name, engines_of(&name).0, &text) {
            Err(why) => wrong.push(why),
            Ok(played) if update => fs::write(&file, played).unwrap(),
            Ok(played) if played != text => {
                let differs = played.lines().zip(text.lines()).find(|(now, then)| now != then);
                wrong.push(format!("{name}: the transcript differs, first at {differs:?}"));
            }
            Ok(_) => {}
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn every_scenario_holds_on_the_other_engine_or_says_why_not() {
    let mut wrong = Vec::new();
    for (name, text) in scenario::scenarios() {
        let (own, other) = engines_of(&name);
        let differs = text.lines().any(|line| scenario::engine_of_line(line).is_some());
        if differs && !text.contains("\n# On Paxos: ") {
            wrong.push(format!("{name} has lines for one engine, but no comment `# On Paxos: ...` that says why"));
        }
        match scenario::only_engine(&text) {
            None => wrong.extend(play(&name, other, &text).err()),
            Some((only, _)) if only != own => wrong.push(format!("{name} records {own}, but applies only to {only}")),
            Some((_, why)) if why.trim().is_empty() => wrong.push(format!("{name} does not say why it needs {own}")),
            Some(_) if scenario::play(other, PaxosRules, Checks::All, &text).is_ok() => {
                wrong.push(format!("{name} holds on {other} too: remove its exception"));
            }
            Some(_) => {}
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// Every scenario code of `docs/consensus.md`, "Scenarios", as `INDEX.md` writes it.
fn ids() -> BTreeSet<String> {
    let kinds = [
        ("V", 12, ""),
        ("P", 6, ""),
        ("R", 18, ""),
        ("M", 13, ""),
        ("S", 7, ""),
        ("D", 10, ""),
        ("C", 8, "r"),
        ("X", 18, ""),
    ];
    let numbered = kinds.into_iter().flat_map(|(letter, last, end)| {
        let id = move |number| format!("{letter}-{number}{end}");
        (1..=last).map(id)
    });
    // The second of them is called by its place in the list.
    let last = (1..=10).map(|number| if number == 2 { "76".to_owned() } else { format!("H-{number}") });
    numbered.chain(last).collect()
}

/// The scenarios and tests that a table names in backquotes, each of which must be there.
fn named(line: &str, wrong: &mut Vec<String>) -> Vec<String> {
    let names: Vec<String> = line.split('`').skip(1).step_by(2).map(str::to_owned).collect();
    for name in &names {
        let there = match name.split_once(".rs: ") {
            Some((file, test)) => {
                let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(format!("{file}.rs"));
                fs::read_to_string(path).is_ok_and(|text| text.contains(&format!("fn {test}(")))
            }
            None => scenario::files().contains_key(name),
        };
        if !there {
            wrong.push(format!("there is no {name}"));
        }
    }
    names
}

#[test]
fn the_index_names_every_scenario_and_nothing_that_is_not_there() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests");
    let mut wrong = Vec::new();
    let mut missing = ids();
    let mut texts = scenario::files();
    for line in fs::read_to_string(folder.join("scenarios/INDEX.md")).unwrap().lines() {
        let mut cells = line.split('|').map(str::trim).skip(1);
        let (Some(id), Some(shown)) = (cells.next(), cells.next()) else {
            continue;
        };
        let names = named(shown, &mut wrong);
        if missing.remove(id) && names.is_empty() {
            wrong.push(format!("{id} is shown by nothing"));
        }
        names.iter().for_each(|name| _ = texts.remove(name));
    }
    wrong.extend(missing.iter().map(|id| format!("{id} has no row")));
    wrong.extend(texts.keys().map(|name| format!("{name} is in no row")));
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
