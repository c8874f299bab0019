//! Builds the released commit from git history, for the compatibility tests of the full tier.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::check::Outcome;
use crate::{command, setup};

/// The commit whose programs, clients and data must keep working.
pub(crate) const COMMIT: &str = "cee339a";

/// The outcome in a clone that does not have [`COMMIT`].
pub(crate) const NO_HISTORY: Outcome =
    Outcome::Skipped("the released commit is not in this clone; run `git fetch --unshallow`");

/// The variables that tell `tools/tests/compatibility` where the release is.
type Variables = [(&'static str, PathBuf); 2];

/// Builds the release's programs and TypeScript client inside the target folder, where later runs find them built.
/// Returns `None` if the clone does not have the commit.
pub(crate) fn build(root: &Path, environment: &setup::Environment) -> anyhow::Result<Option<Variables>> {
    if command::git(root, &["rev-parse", "--verify", &format!("{COMMIT}^{{commit}}")]).is_none() {
        return Ok(None);
    }
    let folder = setup::target_directory(root)?.join(format!("released-{COMMIT}"));
    let (source, target) = (folder.join("source"), folder.join("target"));
    std::fs::create_dir_all(&source)?;
    // The files get the commit's time, so unpacking them again does not make cargo rebuild.
    let archive = folder.join("source.tar");
    let mut git = Command::new("git");
    command::run(
        git.args(["archive", COMMIT, "--output"])
            .arg(&archive)
            .current_dir(root),
    )?;
    command::run(Command::new("tar").arg("-xf").arg(&archive).current_dir(&source))?;
    let mut cargo = command::cargo(&source, environment);
    cargo.args([
        "build",
        "--release",
        "--locked",
        "--bin",
        "quipu",
        "--bin",
        "quipu-node",
    ]);
    // CI and a developer's shell differ in this variable, and each change of it would rebuild the release.
    cargo.env_remove("CARGO_INCREMENTAL");
    command::run(cargo.env("CARGO_TARGET_DIR", &target))?;
    setup::javascript::install_package(&source.join("tools/clients/typescript"), environment);
    Ok(Some([
        ("QUIPU_RELEASED_PROGRAMS", target.join("release")),
        ("QUIPU_RELEASED_SOURCE", source),
    ]))
}
