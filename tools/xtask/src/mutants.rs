//! `cargo xtask mutants`: searches for the seeds and scenarios that kill each mutant of the consensus engines.
//!
//! The mutants are part of the tests of `quipu-consensus`. This only builds and runs that crate's example.

use std::path::Path;

use anyhow::ensure;

use crate::command;

/// Tries the first `seeds` seeds on the mutants that `name` selects. `record` stores the results in the source.
pub(crate) fn run(root: &Path, name: &str, seeds: u64, record: bool) -> anyhow::Result<()> {
    let mut cargo = command::example(root, "quipu-consensus", "mutants");
    cargo.args(["--seeds", &seeds.to_string(), "--name", name]);
    cargo.args(record.then_some("--record"));
    println!("$ {}", command::display(&cargo));
    ensure!(
        command::succeeds(&mut cargo)?,
        "the search failed, see above; if a mutant was killed by another seed than the recorded one, `--record` updates it"
    );
    Ok(())
}
