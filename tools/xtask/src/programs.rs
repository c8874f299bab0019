//! Builds `quipu` and `quipu-node`: as released, for the tests, or for the demo.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail};

use crate::command;
use crate::setup::{self, Environment, Purpose};

pub(crate) const PROGRAMS: [&str; 2] = ["quipu", "quipu-node"];

/// A profile of `Cargo.toml`. Only the programs of `Release` are fit for production and for measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    Release,
    /// Compiles soonest.
    Dev,
    /// `Dev`, with some more packages optimised.
    Test,
}

impl Profile {
    /// The profile of the programs that a test tier runs.
    pub(crate) const fn of_tier(full: bool) -> Self {
        if full { Self::Release } else { Self::Test }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Release => "release",
            Self::Dev => "dev",
            Self::Test => "test",
        }
    }

    /// The folder into which cargo writes the programs.
    pub(crate) fn folder(self, target: &Path) -> PathBuf {
        target.join(if self == Self::Release { "release" } else { "debug" })
    }

    /// The command that builds both programs.
    pub(crate) fn command(self, root: &Path, environment: &Environment) -> Command {
        let mut cargo = command::cargo(root, environment);
        cargo.args(["build", "--profile", self.name(), "--timings"]);
        cargo.args(PROGRAMS.iter().flat_map(|name| ["--bin", name]));
        cargo
    }
}

/// Builds both programs, and returns their folder.
pub(crate) fn build(root: &Path, profile: Profile) -> anyhow::Result<PathBuf> {
    println!("== What the build needs");
    build_in(root, profile, &setup::prepare(root, Purpose::Build, false)?)
}

/// Like [`build`], but cargo compiles RocksDB itself, so that a release contains nothing from the user's cache.
pub(crate) fn build_from_source(root: &Path) -> anyhow::Result<PathBuf> {
    println!("== What the build needs");
    let mut environment = setup::prepare(root, Purpose::Build, false)?;
    // Without the file the variable has no effect, except that cargo would repeat an earlier build of RocksDB.
    if setup::local_config::exists(root) {
        let (name, value) = setup::rocksdb::COMPILE;
        environment.insert(name.to_owned(), value.to_owned());
    }
    build_in(root, Profile::Release, &environment)
}

fn build_in(root: &Path, profile: Profile, environment: &Environment) -> anyhow::Result<PathBuf> {
    let how = if profile == Profile::Release { "as released" } else { "without optimisation" };
    println!("\n== Building the programs {how}. While cargo compiles RocksDB, it prints nothing for some minutes.");
    command::run(&mut profile.command(root, environment))?;
    Ok(profile.folder(&setup::target_directory(root)?))
}

/// Returns the folder with both programs: `given` if there is one, or else that of a build with `profile`.
pub(crate) fn given_or_built(root: &Path, given: Option<&Path>, profile: Profile) -> anyhow::Result<PathBuf> {
    match given {
        Some(folder) => folder.canonicalize().with_context(|| format!("no folder {}", folder.display())),
        None => build(root, profile),
    }
}

/// Returns [`given_or_built`] programs that are fit to be installed, packed or measured.
pub(crate) fn optimised(root: &Path, given: Option<&Path>) -> anyhow::Result<PathBuf> {
    let folder = given_or_built(root, given, Profile::Release)?;
    ensure_optimised(&folder)?;
    Ok(folder)
}

/// Fails if a program in `folder` is unoptimised.
pub(crate) fn ensure_optimised(folder: &Path) -> anyhow::Result<()> {
    if let Some(program) = find_unoptimised(folder) {
        bail!(
            "{} is unoptimised, so it must not be installed, packed or measured. Without --programs, xtask builds \
             optimised programs, unless a setting of cargo lowers the release profile's opt-level",
            program.display()
        );
    }
    Ok(())
}

/// Returns a program in `folder` whose version says that it is unoptimised; see `node/src/telemetry/version.rs`.
pub(crate) fn find_unoptimised(folder: &Path) -> Option<PathBuf> {
    PROGRAMS.into_iter().map(|name| folder.join(name)).find(|program| {
        let version = command::output_of(&program.to_string_lossy(), ["--version"]);
        version.is_some_and(|version| version.ends_with("+unoptimised"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_unoptimised_program_is_enough_for_a_refusal() {
        let folder = tempfile::tempdir().unwrap();
        let check = |versions: [&str; 2]| {
            for (name, version) in PROGRAMS.into_iter().zip(versions) {
                setup::write_script(&folder.path().join(name), &format!("#!/bin/sh\necho {name} {version}\n")).unwrap();
            }
            optimised(folder.path(), Some(folder.path()))
        };
        check(["0.4.0", "0.4.0"]).unwrap();
        let refusal = |versions| check(versions).unwrap_err().to_string();
        assert!(refusal(["0.4.0+unoptimised", "0.4.0"]).contains("/quipu is unoptimised"));
        assert!(refusal(["0.4.0", "0.4.0+unoptimised"]).contains("/quipu-node is unoptimised"));
    }

    /// The workspace is a miniature of ours, with the test kit's real `programs.rs`.
    #[test]
    fn a_test_of_the_command_line_never_runs_an_outdated_node() {
        let dir = tempfile::tempdir().unwrap();
        let write = |file: &str, text: &str| {
            let path = dir.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("Cargo.toml", "workspace = { members = ['node', 'tools'], resolver = '3' }");
        for name in ["node", "tools"] {
            write(&format!("{name}/Cargo.toml"), &format!("package = {{ name = 'quipu-{name}', edition = '2024' }}"));
        }
        write("tools/src/programs.rs", include_str!("../../testkit/src/programs.rs"));
        write("tools/src/process.rs", "pub fn must<T>(_: &str, result: std::io::Result<T>) -> T { result.unwrap() }");
        let test = "#[test] fn node() { std::process::Command::new(programs::node_program()).status().unwrap(); }";
        write("tools/src/lib.rs", &format!("pub mod programs; mod process; {test}"));

        let test_with_node = |main: &str| {
            write("node/src/main.rs", &format!("fn main() {{ {main} }}"));
            let mut cargo = quipu_testkit::cargo(dir.path());
            cargo.args(["test", "--package", "quipu-tools", "--lib", "--target-dir", "target"]);
            let output =
                cargo.env_remove(quipu_testkit::PROGRAMS).env_remove("CARGO_BUILD_BUILD_DIR").output().unwrap();
            (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
        };
        for word in ["first edition", "second edition"] {
            let (passed, output) = test_with_node(&format!("println!({word:?});"));
            assert!(passed && output.contains(word), "{output}");
        }
        let (passed, output) = test_with_node("undefined();");
        assert!(!passed && output.contains("cannot build quipu-node"), "{output}");
    }
}
