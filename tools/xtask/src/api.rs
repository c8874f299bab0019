//! Checks of the public Rust API: it matches the committed listing, and it keeps the promises of the latest release.
//!
//! Both read rustdoc's JSON output, which is generated here. The tools would otherwise generate it outside the
//! checkout, and so compile RocksDB.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};

use crate::check::Outcome;
use crate::setup::{self, Environment, Purpose};
use crate::{command, released};

const LISTING: &str = "tools/public-api.txt";

/// Only tests or the `quipu` command use these libraries, so they promise nothing.
const INTERNAL_LIBRARIES: [&str; 3] = ["quipu_testkit.json", "quipu_fixtures.json", "quipu_records.json"];

/// Stable rustdoc writes JSON only with `RUSTC_BOOTSTRAP`. If cargo saw that variable, it would run the build scripts
/// of some dependencies again, and recompile everything above them.
const RUSTDOC: &str = "#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc \"$@\"\n";

/// Hidden items count, because `compat` hides released paths.
const RUSTDOC_FLAGS: &str = "-Zunstable-options --output-format=json --document-hidden-items --cap-lints=allow";

/// `cargo xtask api`.
pub(crate) fn run(root: &Path, write: bool) -> anyhow::Result<()> {
    let environment = setup::prepare(root, Purpose::Build, false)?;
    if write {
        fs::copy(generate_listing(root, &environment)?, root.join(LISTING))?;
        return Ok(());
    }
    for check in [check_listing, check_semver] {
        let _ = check(root, &environment)?.report(quipu_testkit::is_ci())?;
    }
    Ok(())
}

/// Checks that the committed listing is up to date.
pub(crate) fn check_listing(root: &Path, environment: &Environment) -> anyhow::Result<Outcome> {
    let mut diff = Command::new("diff");
    diff.args(["-U0", LISTING]).arg(generate_listing(root, environment)?);
    ensure!(
        command::succeeds(diff.current_dir(root))?,
        "the public API differs from {LISTING}. Make new items private unless another crate needs them, and then run \
         `cargo xtask api --write`"
    );
    Ok(Outcome::Passed)
}

/// Runs `cargo-semver-checks` on each library of the latest release.
pub(crate) fn check_semver(root: &Path, environment: &Environment) -> anyhow::Result<Outcome> {
    let target = setup::target_directory(root)?;
    setup::prepare(root, Purpose::Semver, false)?;
    let Some(program) = setup::downloads::cargo_semver_checks(&target) else {
        return Ok(Outcome::Skipped("cargo-semver-checks is not installed"));
    };
    let Some(release) = released::LATEST.unpack(root)? else {
        return Ok(released::NO_HISTORY);
    };
    // Private fields decide whether outside code can build a struct.
    let document = |mut cargo: Command, folder: &Path| rustdoc_json(cargo.arg("--document-private-items"), folder);
    let mut cargo = command::cargo(root, environment);
    released::select(cargo.arg("doc"), root, &release)?;
    let baselines = document(cargo, &release.join("api"))?;
    document(cargo_doc(root, environment)?, &target.join("api"))?;
    let mut broken = Vec::new();
    for baseline in baselines {
        let name = baseline.file_name().unwrap_or_default();
        let current = target.join("api/doc").join(name);
        let mut check = Command::new(&program);
        check.args(["semver-checks", "--release-type", "minor"]);
        for (option, file) in [("--baseline-rustdoc", &baseline), ("--current-rustdoc", &current)] {
            // The tool takes a hidden item for a private one.
            let json = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
            fs::write(file, json.replace("#[doc(hidden)]", "#[doc(inline)]"))?;
            check.arg(option).arg(file);
        }
        if command::run(&mut check).is_err() {
            broken.push(name.to_string_lossy().replace(".json", ""));
        }
    }
    let commit = released::LATEST.commit;
    ensure!(broken.is_empty(), "the API of {commit} is broken in {}; see above", broken.join(", "));
    Ok(Outcome::Passed)
}

/// Writes today's listing into the target folder, and returns its path.
fn generate_listing(root: &Path, environment: &Environment) -> anyhow::Result<PathBuf> {
    let folder = setup::target_directory(root)?.join("api");
    let libraries = rustdoc_json(&mut cargo_doc(root, environment)?, &folder)?;
    let listing = folder.join("listing.txt");
    let mut list = command::cargo(root, environment);
    list.args("run --quiet --package xtask --features public-api --example list_api".split(' '));
    command::run(list.args(libraries).stdout(Stdio::from(fs::File::create(&listing)?)))?;
    Ok(listing)
}

fn cargo_doc(root: &Path, environment: &Environment) -> anyhow::Result<Command> {
    let mut cargo = command::cargo(root, environment);
    cargo.arg("doc").env("CARGO_BUILD_BUILD_DIR", setup::target_directory(root)?);
    Ok(cargo)
}

/// Completes and runs a `cargo doc` that writes into `folder`. Returns the libraries' files, sorted by name.
fn rustdoc_json(cargo: &mut Command, folder: &Path) -> anyhow::Result<Vec<PathBuf>> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    let rustdoc = folder.join("rustdoc");
    setup::write_script(&rustdoc, RUSTDOC)?;
    cargo.args(["--workspace", "--lib", "--no-deps", "--target-dir"]);
    command::run(cargo.arg(folder).env("RUSTDOC", rustdoc).env("RUSTDOCFLAGS", RUSTDOC_FLAGS))?;
    let mut files = Vec::new();
    for entry in fs::read_dir(folder.join("doc"))? {
        files.push(entry?.path());
    }
    files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
    files.retain(|file| !INTERNAL_LIBRARIES.iter().any(|name| file.ends_with(name)));
    files.sort();
    ensure!(!files.is_empty(), "rustdoc wrote no JSON into {}", folder.display());
    Ok(files)
}
