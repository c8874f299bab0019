//! A power cut at every write and every sync of two hundred operations on a real store.
//!
//! A process runs the script under `strace`. From the trace, the directory is rebuilt as a power cut at each boundary
//! would leave it, in several variants (see [`disk::Cut`]). Each image is opened and written to again. The process runs
//! three times: it is killed twice, and the second run leaves a torn tail, so that recovery is interrupted as well.
//!
//! A *boundary* is a point between two system calls that change or sync the directory. An *image* is the set of files
//! that a power cut leaves there. A *life* is one run of the traced process.
//!
//! `QUIPU_POWER_CUT_EVERY=1` tests torn and scattered writes at every boundary instead of a sample, and
//! `QUIPU_POWER_CUT_SEED` selects other torn writes. A failing image is kept.

use crate::model;

mod check;
mod damage;
mod disk;
mod images;
mod lines;
mod migration;
mod runs;
mod script;
mod trace;

use std::collections::BTreeMap;

use quipu_ledger::store::Executor;
use quipu_testkit::{first_seed, number, sample};

use check::{Derived, Reference};
use disk::Cut;
use images::{Boundary, Images};
use model::Model;
use runs::{End, Recording};
use script::Script;

/// The records that execution has written after each height, from a store without faults. Each height is compared with
/// the naive model first.
fn derived(script: &Script) -> Vec<Derived> {
    let dir = images::scratch();
    let store = check::create(dir.path(), script).unwrap();
    let mut executor = Executor::open(&store).unwrap();
    let mut model = Model::new(&script.genesis);
    let mut all = vec![check::derived(&store).unwrap()];
    let committed = script.points.last().unwrap().committed;
    for block in script.final_chain().skip(1).take_while(|block| block.id().height <= committed) {
        let append = quipu_ledger::store::LogChange::Append(block.clone());
        store.write_log(&[append], false).unwrap();
        let done = executor.execute(block).unwrap();
        assert_eq!(done.results, model.execute(block, &script.membership));
        assert_eq!(done.executed, model.last());
        all.push(check::derived(&store).unwrap());
    }
    all
}

fn reference(script: &Script) -> Reference<'_> {
    let derived = derived(script);
    Reference { script, derived }
}

#[test]
fn nothing_acknowledged_is_lost_wherever_the_power_is_cut() {
    if !runs::can_trace() {
        return;
    }
    let script = script::write();
    let reference = reference(&script);
    let every = number("QUIPU_POWER_CUT_EVERY", 4);
    let seed = number("QUIPU_POWER_CUT_SEED", first_seed());

    let mut recording = Recording::new(&script);
    recording.live(script.unsafe_from(70), End::Killed);
    recording.live(script.unsafe_from(140), End::Killed);
    let torn = recording.tear(&reference, seed);
    recording.live(script::LENGTH, End::Stopped);

    let mut images = Images::new(&reference, &recording);
    for (index, boundary) in sample((0..).zip(0..recording.boundaries.len()), 47) {
        let mut cuts = vec![Cut::Killed, Cut::Synced, Cut::Journal];
        if index % every == 0 {
            let seed = seed.wrapping_mul(1_000_003).wrapping_add(index);
            cuts.extend([Cut::Torn(seed), Cut::Holed(seed), Cut::Scattered(seed)]);
        }
        for cut in cuts {
            images.add(boundary, cut);
        }
    }
    // The negative control below needs cuts that lose an operation, and a sample might have none.
    let first_start = recording.boundaries.iter().position(|at| at.started == 1).unwrap();
    images.add(first_start, Cut::Killed);
    images.add(first_start, Cut::Synced);
    let found = images.check();
    eprintln!("{}", recording.figures());
    eprintln!("the third life begins after operation {torn}");
    eprintln!("{}", images.figures(&found));
    images.judge(&found, Boundary::is_lawful);
    recording.assert_eventful();

    // Negative control: had every operation been acknowledged when it began, some would be missing.
    let eager = |boundary: &Boundary, found: &check::Found| {
        let acknowledged = boundary.started;
        let eager = Boundary { acknowledged, ..boundary.clone() };
        eager.is_lawful(found)
    };
    let early = images.failures(&found, eager);
    let mut by_cut: BTreeMap<&str, usize> = BTreeMap::new();
    for failure in &early {
        *by_cut.entry(failure.cut.name()).or_default() += 1;
    }
    eprintln!("acknowledged too early, found by: {by_cut:?}");
    for cut in [Cut::Synced, Cut::Killed] {
        assert!(by_cut.contains_key(cut.name()), "{cut:?}");
    }
}

/// Negative control: a batch that is written in pieces is seen in pieces.
#[test]
fn a_batch_in_two_pieces_is_found() {
    if !runs::can_trace() {
        return;
    }
    let script = script::write();
    let reference = reference(&script);
    let mut recording = Recording::new(&script);
    recording.live(30, End::Split);
    let mut images = Images::new(&reference, &recording);
    for boundary in 0..recording.boundaries.len() {
        images.add(boundary, Cut::Synced);
    }
    let found = images.check();
    let failures = images.failures(&found, Boundary::is_lawful);
    let pieces = |failure: &&images::Failure| failure.what.contains("the log is as it never was");
    assert!(failures.iter().filter(pieces).count() > 3, "{} failures", failures.len());
}
