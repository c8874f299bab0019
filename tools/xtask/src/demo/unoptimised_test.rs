//! Tests of the unoptimised programs: they say what they are, and those of the demo are fast enough for the demo and
//! the tutorial on a busy machine.

use std::path::Path;
use std::process::Command;
use std::sync::mpsc::{self, TryRecvError};
use std::thread;

use anyhow::ensure;
use serde_json::Value;

use super::runner::Runner;
use crate::check::Outcome;
use crate::cleanup::CleanupGuard;
use crate::programs::{self, PROGRAMS, Profile};
use crate::{command, manual_test};

pub(crate) fn check(root: &Path) -> anyhow::Result<Outcome> {
    let programs = programs::build(root, Profile::Dev)?;
    check_marks(root, &programs).map(drop)?;
    let _busy = occupy_every_core()?;
    match super::check(root, &programs)? {
        Outcome::Passed => manual_test::check(root, "docs/tutorial.md", &programs),
        skipped => Ok(skipped),
    }
}

/// Starts a spinning thread for each core. The threads end when the result is dropped.
fn occupy_every_core() -> anyhow::Result<Vec<mpsc::Sender<()>>> {
    let spin = |_| {
        let (sender, receiver) = mpsc::channel();
        thread::spawn(move || while receiver.try_recv() == Err(TryRecvError::Empty) {});
        sender
    };
    Ok((0..thread::available_parallelism()?.get()).map(spin).collect())
}

/// Checks that `--version`, a node's log, `doctor` and `bench` say that the build is unoptimised.
pub(crate) fn check_marks(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    let expect = |place: &str, text: &str, expected: &str| {
        ensure!(text.contains(expected), "{place} does not say '{expected}': {text}");
        Ok(())
    };
    for name in PROGRAMS {
        expect(name, &command::stdout(Command::new(programs.join(name)).arg("--version"))?, "+unoptimised")?;
    }
    ensure!(programs::ensure_optimised(programs).is_err(), "xtask would install the unoptimised programs");

    CleanupGuard::scope("unoptimised", &programs.join("quipu"), |folder| {
        let runner = Runner::new(root, programs, folder);
        runner.show(&["network", "up", "--nodes", "1", "--dir", runner.network(), "--detach"])?;
        expect("the log", &std::fs::read_to_string(runner.in_network("node1/node.log"))?, "unoptimised build")?;

        let doctor = runner.json(&["doctor", &runner.in_network("node1")])?;
        let bench = runner.json(&["bench", "--transactions", "10", "--clients", "1"])?;
        for (place, findings) in [("doctor", doctor.get("checks")), ("bench", bench.get("warnings"))] {
            let findings = findings.map(Value::to_string).unwrap_or_default();
            expect(place, &findings, "this quipu is an unoptimised build")?;
            expect(place, &findings, "runs on node1")?;
        }
        ensure!(bench.get("unoptimised") == Some(&Value::Bool(true)), "the report of bench is not marked: {bench}");
        Ok(Outcome::Passed)
    })
}
