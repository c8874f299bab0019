//! `cargo xtask dist`: makes the files of a release. It uploads nothing.
//!
//! It signs nothing either, because the build scripts and tools that it runs could use the key. `release.yml` signs the
//! checksums in a job of its own.
//!
//! The files are made in a temporary folder, which is renamed at the end, so a failed run leaves no partial release.

mod sbom;
#[cfg(test)]
mod signing_test;
mod test_install;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::check::Outcome;
use crate::programs::{self, PROGRAMS};
use crate::setup::{Environment, Purpose};
use crate::third_party::Inventory;
use crate::{book, command, package, setup};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const CHART: &str = "node/packaging/helm/quipu";
const PYTHON: &str = "tools/clients/python";
const TYPESCRIPT: &str = "tools/clients/typescript";
const CHECKSUMS: &str = "SHA256SUMS";
/// What the tarball takes from the checkout. The paths stay the same, so that the manual's commands work in both.
const SHIPPED: [&str; 9] = [
    "CHANGELOG.md",
    "LICENSE",
    "README.md",
    "SECURITY.md",
    "docs",
    "ledger/FORMAT.md",
    "node/packaging",
    "tools/clients/gateway",
    "tools/data",
];

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Use the programs in this folder instead of building them. They must have been built from this checkout.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Fail unless this tag is `v` followed by the version, names the current commit, and the checkout is clean.
    #[arg(long, value_name = "TAG")]
    tag: Option<String>,
    /// Then install and use each file, and run the tutorial in a chroot without Rust. Needs root.
    #[arg(long)]
    play: bool,
}

/// `cargo xtask dist`.
pub(crate) fn run(root: &Path, options: &Options) -> anyhow::Result<()> {
    if let Some(tag) = &options.tag {
        check_tag(root, tag)?;
    }
    println!("== What the release needs");
    let environment = setup::prepare(root, Purpose::Dist, false)?;
    let programs = options.programs.clone().map_or_else(|| programs::build_from_source(root), Ok)?;
    let programs = programs::optimised(root, Some(&programs))?;
    let target = setup::target_directory(root)?;
    let scratch = tempfile::Builder::new().prefix("dist-").tempdir_in(&target)?;
    let release = Release::make(root, &environment, &programs, scratch.path())?;
    if options.play {
        test_install::check(&release)?.report(quipu_testkit::is_ci()).map(drop)?;
    }
    let folder = target.join("dist");
    if folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("cannot replace {}", folder.display()))?;
    }
    fs::rename(&release.folder, &folder)?;
    println!();
    for name in release.names.all().into_iter().chain([CHECKSUMS]) {
        println!("{}", folder.join(name).display());
    }
    Ok(())
}

/// Makes a release in a temporary folder, and installs and uses each of its files.
pub(crate) fn check(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    let Ok(environment) = setup::prepare(root, Purpose::Dist, false) else {
        return Ok(Outcome::Skipped("a tool that makes the release is not installed"));
    };
    let scratch = tempfile::tempdir()?;
    test_install::check(&Release::make(root, &environment, programs, scratch.path())?)
}

fn check_tag(root: &Path, tag: &str) -> anyhow::Result<()> {
    ensure!(
        tag == format!("v{VERSION}"),
        "the version in Cargo.toml is {VERSION}, so the tag must be v{VERSION}, not {tag}"
    );
    ensure!(
        command::git(root, &["tag", "--points-at", "HEAD", "--list", tag]).is_some(),
        "the current commit has no tag {tag}; check that tag out, or create it"
    );
    ensure!(
        command::git(root, &["status", "--porcelain"]).is_none(),
        "the checkout differs from {tag}; see `git status`"
    );
    Ok(())
}

/// The names of a release's files. Each follows the convention of its package manager.
struct Names {
    tarball: String,
    debian: String,
    wheel: String,
    npm: String,
    chart: String,
    sbom: String,
}

impl Names {
    fn new() -> anyhow::Result<Self> {
        let architecture = command::stdout(Command::new("dpkg").arg("--print-architecture"))?;
        Ok(Self {
            tarball: format!("{}.tar.gz", tarball_folder()),
            debian: format!("quipu_{VERSION}-1_{}.deb", architecture.trim()),
            wheel: format!("quipu_client-{VERSION}-py3-none-any.whl"),
            npm: format!("quipu-client-{VERSION}.tgz"),
            chart: format!("quipu-{VERSION}.tgz"),
            sbom: format!("{}.cdx.json", tarball_folder()),
        })
    }

    fn all(&self) -> [&str; 6] {
        [&self.tarball, &self.debian, &self.wheel, &self.npm, &self.chart, &self.sbom]
    }
}

/// The only top-level entry of the tarball.
fn tarball_folder() -> String {
    format!("quipu-{VERSION}-{}-linux", std::env::consts::ARCH)
}

struct Release<'a> {
    root: &'a Path,
    environment: &'a Environment,
    /// Holds intermediate files, and `folder`.
    scratch: &'a Path,
    /// Holds the finished files.
    folder: PathBuf,
    names: Names,
}

impl<'a> Release<'a> {
    fn make(root: &'a Path, environment: &'a Environment, programs: &Path, scratch: &'a Path) -> anyhow::Result<Self> {
        for name in PROGRAMS {
            let version = command::stdout(Command::new(programs.join(name)).arg("--version"))
                .with_context(|| format!("{} has no working {name}", programs.display()))?;
            ensure!(
                version.split_whitespace().nth(1) == Some(VERSION),
                "{name} in {} is not version {VERSION}; build it again",
                programs.display()
            );
        }
        let release = Self { root, environment, scratch, folder: scratch.join("dist"), names: Names::new()? };
        let Self { folder, names, .. } = &release;
        fs::create_dir(folder)?;
        let commit_time = command::git(root, &["log", "-1", "--no-show-signature", "--format=%cI"])
            .context("a release is made from a git checkout, and this folder is none")?;

        release.pack_clients_and_chart()?;
        let inventory = Inventory::read(root)?;
        let sbom = sbom::document(&inventory, &commit_time)?;
        fs::write(folder.join(&names.sbom), format!("{sbom:#}\n"))?;
        let parts = package::Parts::new(programs, &inventory)?;
        parts.build_package(root, &folder.join(&names.debian))?;
        release.pack_tarball(&parts.folder(), &commit_time)?;
        let checksums = command::stdout(release.tool("sha256sum", folder).args(names.all()))?;
        fs::write(folder.join(CHECKSUMS), checksums)?;
        Ok(release)
    }

    fn pack_clients_and_chart(&self) -> anyhow::Result<()> {
        // npm packs a copy, because the checkout may still hold the compiled files of deleted sources.
        self.copy_from_checkout(&[TYPESCRIPT], self.scratch)?;
        setup::javascript::install_package(&self.scratch.join(TYPESCRIPT), self.environment);
        // npm would warn users of the `prepare` script. It runs here first, because `install_package` ignores a failure.
        for line in ["npm run --silent prepare", "npm pkg delete scripts"] {
            command::run(&mut self.tool(line, &self.scratch.join(TYPESCRIPT)))?;
        }
        let helm = format!("helm package . --app-version {VERSION} --destination");
        for (base, source, line, name) in [
            (self.root, PYTHON, "python3 -B -m hatchling build --target wheel --directory", &self.names.wheel),
            (self.scratch, TYPESCRIPT, "npm pack --loglevel=error --pack-destination", &self.names.npm),
            (self.root, CHART, &helm, &self.names.chart),
        ] {
            command::run(self.tool(line, &base.join(source)).arg(&self.folder))?;
            ensure!(
                self.folder.join(name).is_file(),
                "{source} did not produce {name}; give it the version in Cargo.toml, {VERSION}"
            );
        }
        Ok(())
    }

    fn pack_tarball(&self, parts: &Path, commit_time: &str) -> anyhow::Result<()> {
        let top = self.scratch.join(tarball_folder());
        self.copy_from_checkout(&SHIPPED, &top)?;
        book::build(self.root, &top.join("manual"))?;
        for (names, folder) in [
            (&PROGRAMS[..], "bin"),
            (&["bash", "fish", "zsh"], "share/completions"),
            (&["man/."], "share/man/man1"),
            (&["licenses"], "."),
        ] {
            fs::create_dir_all(top.join(folder))?;
            command::stdout(self.tool("cp --recursive", parts).args(names).arg(top.join(folder)))?;
        }
        // The archive records neither the user, the umask nor the time of the run.
        let line = "tar --create --gzip --format=gnu --sort=name --owner=0 --group=0 --numeric-owner --mode=a=rX,u+w";
        let mut tar = self.tool(line, self.scratch);
        tar.args(["--mtime", commit_time, "--file"]).arg(self.folder.join(&self.names.tarball));
        command::run(tar.arg(tarball_folder()))
    }

    /// Copies the files at or below `paths` that git does not ignore to the same paths in `destination`.
    fn copy_from_checkout(&self, paths: &[&str], destination: &Path) -> anyhow::Result<()> {
        let mut files = command::git_files(self.root)?;
        files.retain(|file| paths.iter().any(|path| Path::new(file).starts_with(path)));
        fs::create_dir_all(destination)?;
        command::stdout(self.tool("cp --parents", self.root).args(files).arg(destination)).map(drop)
    }

    /// A command that runs in `folder` with the release's tools. The words of `line` are separated by spaces.
    fn tool(&self, line: &str, folder: &Path) -> Command {
        let mut words = line.split(' ');
        let mut tool = Command::new(words.next().unwrap_or_default());
        tool.args(words).current_dir(folder).envs(self.environment);
        tool
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_must_name_the_version_and_the_unchanged_commit() {
        let root = tempfile::tempdir().unwrap();
        let git = |line: &str| {
            let mut git = Command::new("git");
            git.args(["-c", "user.name=a", "-c", "user.email=a@example.org"]).args(line.split(' '));
            command::stdout(git.env("GIT_CONFIG_GLOBAL", "/dev/null").current_dir(&root)).unwrap();
        };
        let error = |tag: &str| check_tag(root.path(), tag).unwrap_err().to_string();
        let tag = format!("v{VERSION}");
        git("init --quiet");
        git("commit --allow-empty -m one");
        git(&format!("tag {tag}"));
        check_tag(root.path(), &tag).unwrap();
        assert!(error("v0.0.0").contains("the tag must be"));
        fs::write(root.path().join("stray"), "").unwrap();
        assert!(error(&tag).contains("differs"));
        git("commit --allow-empty -m two");
        assert!(error(&tag).contains("has no tag"));
    }
}
