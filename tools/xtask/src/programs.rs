//! Builds `quipu` and `quipu-node`: as released, or without optimisation for a first demo.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};

use crate::command;
use crate::setup::{self, Purpose};

pub(crate) const PROGRAMS: [&str; 2] = ["quipu", "quipu-node"];

/// A profile of `Cargo.toml`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Profile {
    Release,
    /// Compiles much sooner, but the programs are too slow for production and for measurements.
    Unoptimised,
}

impl Profile {
    /// The profile's name, which is also that of its folder in the target folder.
    const fn name(self) -> &'static str {
        match self {
            Self::Release => "release",
            Self::Unoptimised => "unoptimised",
        }
    }

    /// Chooses the profile for the demo, so that it reuses what the target folder holds.
    pub(crate) fn for_demo(target: &Path) -> Self {
        let has_programs =
            |profile: &Self| PROGRAMS.iter().all(|name| target.join(profile.name()).join(name).is_file());
        // Finished programs come first: the quick tier compiles optimised dependencies but no optimised programs, and
        // a second demo must not wait for those.
        if let Some(profile) = [Self::Release, Self::Unoptimised].into_iter().find(has_programs) {
            return profile;
        }
        // The crate `rocksdb` is compiled after RocksDB itself, which takes longest.
        let mut dependencies = std::fs::read_dir(target.join("release/deps")).into_iter().flatten().flatten();
        let has_rocksdb = dependencies.any(|file| {
            let name = file.file_name();
            let name = name.to_string_lossy();
            name.starts_with("librocksdb-") && name.ends_with(".rlib")
        });
        if has_rocksdb { Self::Release } else { Self::Unoptimised }
    }
}

/// Builds both programs, and returns their folder.
pub(crate) fn build(root: &Path, profile: Profile) -> anyhow::Result<PathBuf> {
    println!("== What the build needs");
    let environment = setup::prepare(root, Purpose::Build, false)?;
    let how = match profile {
        Profile::Release => "as released",
        Profile::Unoptimised => "without optimisation",
    };
    println!(
        "\n== Building the programs {how}. The first build compiles RocksDB, and prints nothing for some minutes."
    );
    let mut cargo = command::cargo(root, &environment);
    cargo.args(["build", "--profile", profile.name(), "--timings"]);
    command::run(cargo.args(PROGRAMS.iter().flat_map(|name| ["--bin", name])))?;
    Ok(setup::target_directory(root)?.join(profile.name()))
}

/// Returns the folder with both programs: `given` if there is one, or else that of a release build.
pub(crate) fn given_or_built(root: &Path, given: Option<&Path>) -> anyhow::Result<PathBuf> {
    match given {
        Some(folder) => folder.canonicalize().with_context(|| format!("no folder {}", folder.display())),
        None => build(root, Profile::Release),
    }
}

/// Returns [`given_or_built`] programs that are fit to be installed, packed or measured.
pub(crate) fn optimised(root: &Path, given: Option<&Path>) -> anyhow::Result<PathBuf> {
    let folder = given_or_built(root, given)?;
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
    fn the_demo_reuses_what_is_already_compiled() {
        let choice = |files: &str| {
            let target = tempfile::tempdir().unwrap();
            for file in files.split_whitespace() {
                setup::write_script(&target.path().join(file), "").unwrap();
            }
            Profile::for_demo(target.path())
        };
        let rocksdb = "release/deps/librocksdb-1f.rlib";
        let unoptimised = "unoptimised/quipu unoptimised/quipu-node";
        assert_eq!(choice(""), Profile::Unoptimised);
        // An interrupted build, and one of `cargo check`.
        assert_eq!(choice("release/deps/libserde-1f.rlib release/deps/librocksdb-1f.rmeta"), Profile::Unoptimised);
        assert_eq!(choice(rocksdb), Profile::Release);
        assert_eq!(choice(&format!("{rocksdb} {unoptimised}")), Profile::Unoptimised);
        assert_eq!(choice(&format!("{rocksdb} {unoptimised} release/quipu release/quipu-node")), Profile::Release);
    }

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
}
