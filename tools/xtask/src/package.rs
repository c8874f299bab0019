//! Keeps the Debian package: how it is made of built programs, and the test that installs it.
//!
//! The test plays in a room of its own, a small Debian in a folder that vanishes: the package is really installed, by
//! dpkg and with its scripts, and nothing of it stays. That needs root, and no other right.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, ensure};

use crate::check::Outcome;
use crate::setup::Purpose;
use crate::{command, demo, setup};

/// Makes the room.
const ROOM: &str = include_str!("package/room.sh");
/// What happens in it.
const PLAY: &str = include_str!("package/play.sh");
/// Where a Debian has its programs.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
const COMPOSE: &str = "node/packaging/docker/compose.yaml";
const UNIT: &str = "node/packaging/quipu-node.service";

/// `cargo xtask package`.
pub(crate) fn run(root: &Path, built: Option<&Path>, try_it: bool) -> anyhow::Result<()> {
    setup::prepare(root, Purpose::Package, false)?;
    let programs = demo::programs(root, built)?;
    if try_it {
        return play(root, &programs)?.report(quipu_testkit::is_ci()).map(drop);
    }
    let folder = setup::target_directory(root)?.join("package");
    std::fs::create_dir_all(&folder)?;
    let package = folder.join("quipu.deb");
    make(root, &programs, &package)?;
    println!("{}", package.display());
    Ok(())
}

/// Makes the package, with the manual pages and completions that the programs write themselves.
fn make(root: &Path, programs: &Path, package: &Path) -> anyhow::Result<()> {
    let target = setup::target_directory(root)?;
    let cargo_deb = setup::fetched::cargo_deb(&target).context("cargo-deb is missing: see `cargo xtask setup`")?;
    let parts = target.join("release/package");
    if parts.exists() {
        std::fs::remove_dir_all(&parts)?;
    }
    std::fs::create_dir_all(&parts)?;
    for program in ["quipu", "quipu-node"] {
        let path = parts.join(program);
        std::fs::copy(programs.join(program), &path).with_context(|| format!("there is no built {program}"))?;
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
    // By its own name: cargo would look for it on the PATH only.
    let mut deb = Command::new(cargo_deb);
    deb.current_dir(root)
        .args([
            "deb",
            "--no-build",
            "--strip",
            "--fast",
            "--compress-system",
            "--package",
            "quipu-node",
            "--output",
        ])
        .arg(package);
    println!("$ {}", command::shown(&deb));
    ensure!(command::succeeds(&mut deb)?, "cargo-deb made no package");
    Ok(())
}

/// Makes the package, installs it, runs a node of it and a network as the compose file does, and removes it again.
pub(crate) fn play(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    let target = setup::target_directory(root)?;
    let has_systemd = command::answer("systemd-analyze", ["--version"]).is_some();
    if !setup::apt_is_ours() || !has_systemd || setup::fetched::cargo_deb(&target).is_none() {
        return Ok(Outcome::Skipped(
            "testing the package needs Debian, root, systemd and cargo-deb",
        ));
    }
    check_unit(root, &programs.join("quipu-node"))?;
    let folder = tempfile::Builder::new().prefix("quipu-package-").tempdir()?;
    let room = folder.path();
    let made = command::succeeds(Command::new("sh").args(["-c", ROOM, "room.sh"]).arg(room))?;
    ensure!(made, "no room to install the package in; see above");
    make(root, programs, &room.join("quipu.deb"))?;
    std::fs::copy(root.join(COMPOSE), room.join("compose.yaml"))?;
    std::fs::copy(root.join(demo::PACKAGES), room.join("records.ndjson"))?;
    std::fs::write(room.join("play.sh"), PLAY)?;
    let mut play = Command::new("timeout");
    play.args(["--foreground", "120", "chroot"])
        .arg(room)
        .args(["sh", "/play.sh", &own_address()]);
    play.env_clear()
        .env("PATH", PATH)
        .env("HOME", "/root")
        .env("LC_ALL", "C.UTF-8");
    ensure!(
        command::succeeds(&mut play)?,
        "the package does not do what it should; see above"
    );
    Ok(Outcome::Passed)
}

/// One of the many addresses of this machine itself; two runs at a time have two.
fn own_address() -> String {
    let [.., high, low] = std::process::id().to_be_bytes();
    format!("127.77.{high}.{}", low.clamp(1, 254))
}

/// Lets systemd read the unit, with a program that is there.
fn check_unit(root: &Path, program: &Path) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let unit = folder.path().join("quipu-node.service");
    let text = std::fs::read_to_string(root.join(UNIT))?;
    std::fs::write(
        &unit,
        text.replace("/usr/bin/quipu-node", &program.display().to_string()),
    )?;
    let mut verify = Command::new("systemd-analyze");
    let output = verify
        .args(["verify", "--man=no"])
        .arg(&unit)
        .output()
        .context("cannot start systemd-analyze")?;
    let said = String::from_utf8_lossy(&output.stderr);
    // It reads the units of this machine as well, and has its opinion of them.
    let ours: Vec<&str> = said.lines().filter(|line| line.contains("quipu")).collect();
    ensure!(ours.is_empty(), "systemd does not take the unit: {}", ours.join("; "));
    println!("   systemd takes the unit");
    Ok(())
}
