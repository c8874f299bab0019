//! `cargo xtask package`: builds the Debian package, and tests installing it.
//!
//! The test creates a minimal Debian in a temporary chroot, and installs the package there with dpkg, including its
//! maintainer scripts. It needs root, but no mounts or further privileges.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};
use tempfile::TempDir;

use crate::check::Outcome;
use crate::programs::{self, PROGRAMS};
use crate::setup::Purpose;
use crate::third_party::Inventory;
use crate::{command, demo, setup};

/// The script that creates the chroot.
const CREATE_CHROOT: &str = include_str!("package/create_chroot.sh");
/// The script that runs inside the chroot.
const TEST_INSTALL: &str = include_str!("package/test_install.sh");
/// The `PATH` inside the chroot.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
pub(crate) const COMPOSE: &str = "node/packaging/docker/compose.yaml";
/// The systemd units in `node/packaging`.
const UNITS: [&str; 7] = [
    "quipu-node.service",
    "quipu-archive-peer.service",
    "quipu-mirror.service",
    "quipu-witness.service",
    "quipu-feeder.service",
    "quipu-gateway.service",
    "quipu-relay.service",
];

/// `cargo xtask package`.
pub(crate) fn run(root: &Path, built: Option<&Path>, test: bool) -> anyhow::Result<()> {
    setup::prepare(root, Purpose::Package, false)?;
    let programs = programs::optimised(root, built)?;
    if test {
        return check(root, &programs)?.report(quipu_testkit::is_ci()).map(drop);
    }
    let folder = setup::target_directory(root)?.join("package");
    std::fs::create_dir_all(&folder)?;
    let package = folder.join("quipu.deb");
    build(root, &programs, &package)?;
    println!("{}", package.display());
    Ok(())
}

fn build(root: &Path, programs: &Path, package: &Path) -> anyhow::Result<()> {
    Parts::new(programs, &Inventory::read(root)?)?.build_package(root, package)
}

/// The generated files of the package and of the tarball: stripped programs, manual pages, completions and notices.
pub(crate) struct Parts {
    /// The folder that cargo-deb takes for cargo's target folder.
    target: TempDir,
}

impl Parts {
    /// Where the assets in `node/Cargo.toml` expect the files in the target folder.
    const FOLDER: &str = "release/package";

    pub(crate) fn new(programs: &Path, inventory: &Inventory) -> anyhow::Result<Self> {
        let target = tempfile::tempdir()?;
        let parts = target.path().join(Self::FOLDER);
        inventory.write_notices(&parts.join("licenses"))?;
        for program in PROGRAMS {
            let path = parts.join(program);
            std::fs::copy(programs.join(program), &path).with_context(|| format!("there is no built {program}"))?;
            command::run(Command::new("strip").arg("--remove-section=.comment").arg("--strip-all").arg(&path))?;
            let done = command::succeeds(Command::new(&path).args(["man", "--dir"]).arg(parts.join("man")))?;
            ensure!(done, "{program} wrote no manual pages");
            for shell in ["bash", "zsh", "fish"] {
                let script = Command::new(&path).args(["completions", shell]).output()?;
                ensure!(script.status.success(), "{program} wrote no completions for {shell}");
                let folder = parts.join(shell);
                std::fs::create_dir_all(&folder)?;
                std::fs::write(folder.join(program), script.stdout)?;
            }
        }
        let mut gzip = Command::new("gzip");
        gzip.args(["--best", "--no-name", "--recursive"]).arg(parts.join("man"));
        ensure!(command::succeeds(&mut gzip)?, "the manual pages cannot be compressed");
        Ok(Self { target })
    }

    pub(crate) fn folder(&self) -> PathBuf {
        self.target.path().join(Self::FOLDER)
    }

    /// Writes the Debian package to the file `package`.
    pub(crate) fn build_package(&self, root: &Path, package: &Path) -> anyhow::Result<()> {
        self.build_package_of(root, root, package)
    }

    /// Writes a Debian package with the manifest, units and maintainer scripts of the source tree `source`.
    pub(crate) fn build_package_of(&self, root: &Path, source: &Path, package: &Path) -> anyhow::Result<()> {
        let cargo_deb = setup::downloads::cargo_deb(&setup::target_directory(root)?)
            .context("cargo-deb is missing: run `cargo install --locked cargo-deb`")?;
        // Run it directly, because cargo would look for it only on the `PATH`.
        let mut deb = Command::new(cargo_deb);
        deb.current_dir(source)
            .env("CARGO_TARGET_DIR", self.target.path())
            .args([
                "deb",
                "--no-build",
                "--no-strip",
                "--fast",
                "--compress-system",
                "--package",
                "quipu-node",
                "--output",
            ])
            .arg(package);
        println!("$ {}", command::display(&deb));
        ensure!(command::succeeds(&mut deb)?, "cargo-deb failed; see above");
        Ok(())
    }
}

/// Builds the package and installs it in a chroot, runs a single node and the compose file's network, and removes it.
pub(crate) fn check(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    let target = setup::target_directory(root)?;
    let has_systemd = command::output_of("systemd-analyze", ["--version"]).is_some();
    if !setup::can_use_apt() || !has_systemd || setup::downloads::cargo_deb(&target).is_none() {
        return Ok(Outcome::Skipped("testing the package needs Debian, root, systemd and cargo-deb"));
    }
    for name in UNITS {
        check_unit(root, name, programs)?;
    }
    let folder = tempfile::tempdir()?;
    let package = folder.path().join("quipu.deb");
    build(root, programs, &package)?;
    test_install(root, &package, create_chroot()?.path())?;
    Ok(Outcome::Passed)
}

/// Creates a minimal Debian, which has no compiler, in a temporary folder.
pub(crate) fn create_chroot() -> anyhow::Result<TempDir> {
    let folder = tempfile::Builder::new().prefix("quipu-package-").tempdir()?;
    let chroot = folder.path();
    let made = command::succeeds(Command::new("sh").args(["-c", CREATE_CHROOT, "create_chroot.sh"]).arg(chroot))?;
    ensure!(made, "cannot create the chroot; see above");
    Ok(folder)
}

/// Installs `package` in the chroot, uses it, and removes it.
pub(crate) fn test_install(root: &Path, package: &Path, chroot: &Path) -> anyhow::Result<()> {
    std::fs::copy(package, chroot.join("quipu.deb"))?;
    std::fs::copy(root.join(COMPOSE), chroot.join("compose.yaml"))?;
    std::fs::copy(root.join(demo::PACKAGES), chroot.join("records.ndjson"))?;
    std::fs::write(chroot.join("test_install.sh"), TEST_INSTALL)?;
    let mut script = Command::new("timeout");
    script.args(["--foreground", "120", "chroot"]).arg(chroot).args(["sh", "/test_install.sh", &loopback_address()]);
    script.env_clear().env("PATH", PATH).env("HOME", "/root").env("LC_ALL", "C.UTF-8");
    ensure!(command::succeeds(&mut script)?, "the test of the installed package failed; see above");
    Ok(())
}

/// Returns a loopback address derived from the process id, so that concurrent runs do not collide.
fn loopback_address() -> String {
    let [.., high, low] = std::process::id().to_be_bytes();
    format!("127.77.{high}.{}", low.clamp(1, 254))
}

/// Checks the unit file with systemd. The program's path is replaced, because systemd requires it to exist.
fn check_unit(root: &Path, name: &str, programs: &Path) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let unit = folder.path().join(name);
    let text = std::fs::read_to_string(root.join("node/packaging").join(name))?;
    std::fs::write(&unit, text.replace("/usr/bin/quipu", &programs.join("quipu").display().to_string()))?;
    let mut verify = Command::new("systemd-analyze");
    let output = verify.args(["verify", "--man=no"]).arg(&unit).output().context("cannot start systemd-analyze")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    // systemd also reports problems in this machine's own units.
    let ours: Vec<&str> = errors.lines().filter(|line| line.contains("quipu")).collect();
    ensure!(ours.is_empty(), "systemd rejects {name}: {}", ours.join("; "));
    println!("   systemd accepts {name}");
    Ok(())
}
