//! Builds the released commits from git history, for the compatibility checks of the full tier.
//!
//! A release is compiled with today's flags and profiles in today's build folder, so cargo reuses every dependency that
//! is the same in both. It compiles the others, such as the RocksDB of `cee339a`, which has an older zstd.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::check::Outcome;
use crate::setup::quick_rustc::{self, Compiler};
use crate::{command, setup};

/// A commit whose programs, clients and data must keep working.
pub(crate) struct Release {
    pub(crate) commit: &'static str,
    /// The format of its stores at protocol level 0.
    store_format: u32,
    /// The tests of `tools/tests/compatibility` that do not apply to it.
    pub(crate) skipped_tests: &'static [&'static str],
}

/// The release whose Rust API is checked. It has kept that of the earlier ones.
pub(crate) const LATEST: Release = Release {
    commit: "f633b7d5",
    store_format: 5,
    // These need a release that lacks protocol level 4, level 6 or BFT.
    skipped_tests: &[
        "released::levels::",
        "released::system::",
        "released::linked::the_released_cli_",
        "released::level_6::",
        "released::bft::the_released_",
    ],
};

pub(crate) const ALL: [Release; 4] = [
    Release {
        commit: "cee339a",
        store_format: 3,
        skipped_tests: &[
            "released::rollback::nodes_go_back_in_place",
            "released::bft::a_released_ledger_",
            "released::bft::the_released_services_",
            "released::bft_upgrade::",
            "released::differential::",
            "released::level_6::",
            "released::level_8::",
            "released::linked::",
            "released::private::",
        ],
    },
    Release {
        commit: "f71a5ca",
        store_format: 3,
        // These need a release that does not know protocol levels, one of level 5 with its services, level 7, or
        // today's store formats.
        skipped_tests: &[
            "released::rollback::nodes_go_back_in_place",
            "released::levels::",
            "released::system::",
            "released::level_6::",
            "released::level_8::",
            "released::bft::the_released_services_",
            "released::bft_upgrade::",
            "released::private::a_released_client_",
        ],
    },
    Release {
        commit: "5be288a",
        store_format: 5,
        // These need a release that lacks protocol level 4, or one that has BFT and level 7. Only the latest
        // release is promised to open today's stores.
        skipped_tests: &[
            "released::rollback::nodes_go_back_in_place",
            "released::levels::",
            "released::system::",
            "released::linked::the_released_cli_",
            "released::level_8::",
            "released::bft_upgrade::",
            "released::private::a_released_client_",
        ],
    },
    LATEST,
];

/// The outcome in a clone that does not have a release's commit.
pub(crate) const NO_HISTORY: Outcome =
    Outcome::Skipped("the released commit is not in this clone; run `git fetch --unshallow`");

/// The variables that tell `tools/tests/compatibility` about the release.
type Variables = [(&'static str, OsString); 3];

impl Release {
    /// Builds the programs and the TypeScript client inside the target folder, where later runs find them built.
    /// Returns `None` if the clone does not have the commit.
    pub(crate) fn build(&self, root: &Path, environment: &setup::Environment) -> anyhow::Result<Option<Variables>> {
        let Some(folder) = self.unpack(root)? else {
            return Ok(None);
        };
        let mut cargo = cargo(root, environment, "build", &folder)?;
        cargo.args(["--release", "--bin", "quipu", "--bin", "quipu-node"]);
        command::run(cargo.arg("--target-dir").arg(&folder))?;
        let source = folder.join("source");
        setup::javascript::install_package(&source.join("tools/clients/typescript"), environment);
        Ok(Some([
            ("QUIPU_RELEASED_PROGRAMS", folder.join("release").into()),
            ("QUIPU_RELEASED_SOURCE", source.into()),
            ("QUIPU_RELEASED_STORE_FORMAT", self.store_format.to_string().into()),
        ]))
    }

    /// Returns the release's folder, with its files in `source`, or `None` if the clone does not have the commit.
    pub(crate) fn unpack(&self, root: &Path) -> anyhow::Result<Option<PathBuf>> {
        let commit = self.commit;
        if command::git(root, &["rev-parse", "--verify", &format!("{commit}^{{commit}}")]).is_none() {
            return Ok(None);
        }
        let folder = setup::target_directory(root)?.join(format!("released-{commit}"));
        let source = folder.join("source");
        let archive = folder.join("source.tar");
        fs::create_dir_all(&source)?;
        // The files get the commit's time, so unpacking them again does not make cargo rebuild.
        let mut git = Command::new("git");
        command::run(git.args(["archive", commit, "--output"]).arg(&archive).current_dir(root))?;
        command::run(Command::new("tar").arg("-xf").arg(&archive).current_dir(&source))?;

        let read = |dir: &Path| anyhow::Ok(fs::read_to_string(dir.join("Cargo.toml"))?.parse::<toml::Table>()?);
        let mut manifest = read(&source)?;
        manifest.extend(read(root)?.remove_entry("profile"));
        fs::write(source.join("Cargo.toml"), manifest.to_string())?;
        // Today a macro of `age` enables the default features of `memchr`, on which RocksDB's build script depends. Unless
        // the release does so too, cargo compiles RocksDB again. The release's lock file still decides every version.
        let ledger = source.join("ledger/Cargo.toml");
        let text = fs::read_to_string(&ledger)? + "\n[build-dependencies]\nmemchr = \"2\"\n";
        fs::write(ledger, text)?;
        Ok(Some(folder))
    }
}

/// A cargo command for the release in `folder`. The caller adds a `--target-dir`, for the final files only.
pub(crate) fn cargo(
    root: &Path,
    environment: &setup::Environment,
    subcommand: &str,
    folder: &Path,
) -> anyhow::Result<Command> {
    // Cargo gives a workspace's crates the same file names in every checkout, and tells by their times whether they are
    // up to date. It would take the release's crates for today's, and the reverse. So each release gets its own
    // copy of the wrapper, which also saves optimising its crates.
    let wrapper = quick_rustc::install(folder, Compiler::Rustc)?;
    // Cargo takes the compiler's flags from the folder in which it runs.
    let mut cargo = command::cargo(root, environment);
    cargo.args([subcommand, "--manifest-path"]);
    cargo
        .arg(folder.join("source/Cargo.toml"))
        .env("RUSTC_WORKSPACE_WRAPPER", wrapper)
        .env("CARGO_BUILD_BUILD_DIR", setup::target_directory(root)?)
        .env("CARGO_INCREMENTAL", "0");
    Ok(cargo)
}
