//! The cargo commands that run at the lowest CPU priority beside other checks. Their output is printed afterwards.

use std::io;
use std::process::Output;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::Suite;
use crate::check::Outcome;
use crate::command;
use crate::setup::quick_rustc;

/// A command that has run.
pub(super) struct Finished {
    name: &'static str,
    command_line: String,
    output: io::Result<Output>,
    took: Duration,
}

impl Suite<'_> {
    /// Starts to build the tests, to lint them, and to run the examples in the API documentation.
    pub(super) fn start_background_jobs(&self) -> JoinHandle<Vec<Finished>> {
        let mut jobs = if self.full {
            let clippy = self.cargo("clippy --workspace --all-targets --release --keep-going -- -D warnings");
            let mut doc = self.cargo("doc --no-deps --workspace --release --document-private-items");
            doc.env("RUSTDOCFLAGS", "-D warnings");
            // A build of the workspace turns on features, such as the ledger's `store`, that applications do not have.
            let client = self.cargo("check --package quipu-client --examples --release");
            vec![
                ("build of the tests", self.compile("build", "--tests --timings")),
                ("Rust lints", clippy),
                ("API documentation", doc),
                ("quipu-client on its own", client),
            ]
        } else {
            // Clippy is the quick tier's compiler, so examples and benchmarks are built to lint them.
            let build = self.compile("build", "--tests --benches --examples --keep-going --timings");
            vec![("build of the tests, with the Rust lints", build)]
        };
        let examples = self.compile("test", "--doc --no-fail-fast");
        // First, because it uses only one core.
        jobs.insert(0, ("examples in the API documentation", examples));
        thread::spawn(move || {
            // On Linux this affects only this thread and what it starts. If it fails, the jobs merely take more CPU.
            let _ = rustix::process::nice(19);
            Vec::from_iter(jobs.into_iter().map(|(name, mut cargo)| {
                let started = Instant::now();
                Finished {
                    name,
                    command_line: command::display(&cargo),
                    output: cargo.output(),
                    took: started.elapsed(),
                }
            }))
        })
    }

    /// Waits for the jobs, prints their output, and counts each as one check.
    pub(super) fn report(&mut self, jobs: JoinHandle<Vec<Finished>>) -> anyhow::Result<()> {
        println!("\nWaiting for the build of the tests and for the Rust lints.");
        for job in jobs.join().ok().context("the thread of the background jobs panicked")? {
            self.check(job.name, |suite| {
                let output = job.output?;
                let command_line = job.command_line;
                let text = [output.stderr, output.stdout].concat();
                let text = String::from_utf8_lossy(&text);
                println!("$ {command_line}\n{text}");
                println!("   took {} s in the background", job.took.as_secs());
                ensure!(output.status.success(), "`{command_line}` failed; see above");
                ensure!(suite.full || !quick_rustc::has_warnings(&text), "rustc or clippy has warnings; see above");
                Ok(Outcome::Passed)
            });
        }
        Ok(())
    }
}
