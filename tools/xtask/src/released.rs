//! Builds the released commits from git history, for the compatibility checks of the full tier.
//!
//! A release is compiled with today's flags and test profile, and links today's RocksDB library. Its finished programs
//! stay in the user's cache, so a machine builds each release once.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::check::Outcome;
use crate::programs::{PROGRAMS, Profile};
use crate::{command, install, setup};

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
    commit: "0fa70c4c",
    store_format: 5,
    // These need a release that lacks protocol level 4, 6 or 8, BFT, or post-quantum identities.
    skipped_tests: &[
        "released::levels::",
        "released::system::",
        "released::linked::the_released_cli_",
        "released::level_6::",
        "released::level_8::",
        "released::bft::the_released_",
        "released::private::a_released_client_",
    ],
};

/// Tests of what is promised only between release 0.5 and today's programs.
const ONLY_FROM_0_5: [&str; 3] = ["released::busy::", "released::hosted::", "released::tunnels::"];

pub(crate) const ALL: [Release; 5] = [
    Release {
        commit: "cee339a",
        store_format: 3,
        skipped_tests: &[
            ONLY_FROM_0_5[0],
            ONLY_FROM_0_5[1],
            ONLY_FROM_0_5[2],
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
            ONLY_FROM_0_5[0],
            ONLY_FROM_0_5[1],
            ONLY_FROM_0_5[2],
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
        // These need a release that lacks protocol level 4, or one that has BFT and level 7. Only releases from
        // 0.4 on are promised to open today's stores.
        skipped_tests: &[
            ONLY_FROM_0_5[0],
            ONLY_FROM_0_5[1],
            ONLY_FROM_0_5[2],
            "released::rollback::nodes_go_back_in_place",
            "released::levels::",
            "released::system::",
            "released::linked::the_released_cli_",
            "released::level_8::",
            "released::bft_upgrade::",
            "released::private::a_released_client_",
        ],
    },
    Release {
        commit: "f633b7d5",
        store_format: 5,
        // These need a release that lacks protocol level 4, level 6 or BFT.
        skipped_tests: &[
            ONLY_FROM_0_5[0],
            ONLY_FROM_0_5[1],
            ONLY_FROM_0_5[2],
            "released::levels::",
            "released::system::",
            "released::linked::the_released_cli_",
            "released::level_6::",
            "released::bft::the_released_",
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
    /// Builds the programs, unless the cache has them, and the TypeScript client. Returns `None` if the clone does not
    /// have the commit.
    pub(crate) fn build(&self, root: &Path, environment: &setup::Environment) -> anyhow::Result<Option<Variables>> {
        let Some(folder) = self.unpack(root)? else {
            return Ok(None);
        };
        let programs = self.build_programs(root, &folder, environment)?;
        let source = folder.join("source");
        setup::javascript::install_package(&source.join("tools/clients/typescript"), environment);
        Ok(Some([
            ("QUIPU_RELEASED_PROGRAMS", programs.into()),
            ("QUIPU_RELEASED_SOURCE", source.into()),
            ("QUIPU_RELEASED_STORE_FORMAT", self.store_format.to_string().into()),
        ]))
    }

    /// Builds the programs in the `folder` from [`Self::unpack`], unless the cache has them. Returns their folder.
    pub(crate) fn build_programs(
        &self,
        root: &Path,
        folder: &Path,
        environment: &setup::Environment,
    ) -> anyhow::Result<PathBuf> {
        let programs = setup::cache_directory()?.join(format!("released-{}", self.commit));
        if !PROGRAMS.iter().all(|name| programs.join(name).is_file()) {
            fs::create_dir_all(&programs)?;
            let target = folder.join("target");
            let mut cargo = Profile::Test.command(root, environment);
            select(&mut cargo, root, folder)?;
            command::run(cargo.arg("--target-dir").arg(&target))?;
            install::replace(&Profile::Test.folder(&target), &programs)?;
            fs::remove_dir_all(target)?;
        }
        Ok(programs)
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
        Ok(Some(folder))
    }
}

/// Directs a command of cargo that runs in `root`, and so has today's flags, to the release in `folder`.
pub(crate) fn select(cargo: &mut Command, root: &Path, folder: &Path) -> anyhow::Result<()> {
    let source = folder.join("source");
    cargo.arg("--manifest-path").arg(source.join("Cargo.toml"));
    // Cargo gives a workspace's crates the same file names in every checkout. In a shared folder it would take the
    // release's crates for today's, and the reverse.
    cargo.env("CARGO_BUILD_BUILD_DIR", folder.join("target"));
    // The release is built only once, and its users ran it without debug assertions.
    cargo.env("CARGO_INCREMENTAL", "0").env("CARGO_PROFILE_DEV_CODEGEN_UNITS", "1");
    cargo.env("CARGO_PROFILE_DEV_DEBUG_ASSERTIONS", "false");
    // A release's check of the library would look for its own settings in the manifest, which now has today's.
    cargo.env("QUIPU_ROCKSDB_LIB_DIR", "");
    cargo.envs((!setup::rocksdb::is_same_version(root, &source)?).then_some(setup::rocksdb::COMPILE));
    Ok(())
}
