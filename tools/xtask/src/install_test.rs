//! Tests the manual's `cargo install` command: it installs the checkout's last commit from a git URL, compiles no
//! package twice, and the installed programs run the tutorial outside the checkout.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::check::Outcome;
use crate::{command, manual_test, setup};

/// Runs the check. The build folder is kept inside the target folder, so later runs compile only our crates.
pub(crate) fn check(root: &Path, environment: &setup::Environment) -> anyhow::Result<Outcome> {
    let page = std::fs::read_to_string(root.join("docs/install.md"))?;
    let line = page.lines().find(|line| line.contains("cargo install --locked --git"));
    let line = line.context("docs/install.md has no line with `cargo install --locked --git`")?;
    let build = setup::target_directory(root)?.join("install");
    std::fs::create_dir_all(&build)?;
    forget_own_crates(&build.join("quipu-build/release/.fingerprint"))?;
    let prefix = tempfile::tempdir()?;
    println!("$ {line}");
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).current_dir(&build).envs(environment);
    shell.env("URL", format!("file://{}", root.display()));
    shell.env("CARGO_INSTALL_ROOT", prefix.path()).env("CARGO_TERM_COLOR", "never");
    // Optimisation takes most of the time, and changes neither what is compiled nor what the programs need.
    shell.envs([("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"), ("CXXFLAGS", "-O0")]);
    // `cargo install` ignores the checkout's CPU flags, for which the shared RocksDB was built, so the ledger would refuse
    // that library as ours. These programs run only here, and link it as they would the user's own.
    shell.env_remove(setup::rocksdb::OWN_LIBRARY_FOLDER);
    let (installed, lines) = command::run_captured(shell.env_remove("CARGO_TARGET_DIR"))?;
    ensure!(installed, "the install command failed; see above");
    let twice = compiled_twice(&lines);
    ensure!(twice.is_empty(), "both programs compiled: {}", twice.join(", "));
    manual_test::check(root, "docs/tutorial.md", &prefix.path().join("bin"))
}

/// Makes cargo compile our crates again. It would take those of an earlier commit from the same URL for up to date.
fn forget_own_crates(fingerprints: &Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(fingerprints).into_iter().flatten() {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("quipu-") {
            std::fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

/// The packages that cargo compiled for the first program, and again for the second.
fn compiled_twice(lines: &[String]) -> Vec<&str> {
    let mut earlier = BTreeSet::new();
    let mut twice = Vec::new();
    for build in lines.split(|line| line.trim_start().starts_with("Finished ")) {
        let compiled: BTreeSet<_> = build.iter().filter_map(|line| line.trim().strip_prefix("Compiling ")).collect();
        twice.extend(compiled.intersection(&earlier));
        earlier.extend(compiled);
    }
    twice
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_package_in_both_builds_is_found() {
        let lines = [" Compiling a v1", " Compiling b v1", " Finished `release`", " Compiling b v1", " Compiling a v2"];
        assert_eq!(compiled_twice(&lines.map(str::to_owned)), ["b v1"]);
    }
}
