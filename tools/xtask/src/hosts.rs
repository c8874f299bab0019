//! `cargo xtask hosts`: runs the Debian package, the compose file and the Helm chart in an emulated machine.
//!
//! systemd, dockerd, the kubelet and kube-proxy change the sysctls, cgroups and firewall of their machine, so they run
//! only in that guest. Each step is a script in the folder `hosts`, and boots its own copy of the guest's disk.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum};

use crate::check::Outcome;
use crate::package::{COMPOSE, Parts};
use crate::programs::{self, PROGRAMS};
use crate::setup::Purpose;
use crate::third_party::Inventory;
use crate::{command, released, setup};

const SCRIPTS: &str = "tools/xtask/src/hosts";

#[derive(Args)]
pub(crate) struct Options {
    /// The steps to run [default: all].
    steps: Vec<Step>,
    /// Use the programs in this folder instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Use the programs of the latest release in this folder instead of building them.
    #[arg(long, value_name = "DIR")]
    released_programs: Option<PathBuf>,
}

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Step {
    /// The Debian package under systemd: an upgrade, restarts, a credential and a power cut.
    Package,
    /// The compose file under dockerd.
    Compose,
    /// The chart on a kubelet: deleted pods, an upgrade, a restore and a forced recovery.
    Chart,
}

impl Step {
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Package => "package",
            Self::Compose => "compose",
            Self::Chart => "chart",
        }
    }
}

/// `cargo xtask hosts`.
pub(crate) fn run(root: &Path, options: &Options) -> anyhow::Result<()> {
    let programs = programs::optimised(root, options.programs.as_deref())?;
    let steps = if options.steps.is_empty() { Step::value_variants() } else { &options.steps };
    for &step in steps {
        println!("\n== {}", step.name());
        // A step that was asked for must not be skipped.
        check(root, step, &programs, options.released_programs.as_deref())?.report(true).map(drop)?;
    }
    Ok(())
}

/// Runs one step. Its logs stay in the target folder until its next run.
pub(crate) fn check(
    root: &Path,
    step: Step,
    programs: &Path,
    released_programs: Option<&Path>,
) -> anyhow::Result<Outcome> {
    let has_devices = ["/dev/net/tun", "/dev/loop-control"].iter().all(|device| Path::new(device).exists());
    let can_isolate = command::output_of("unshare", ["--net", "--mount", "id"]).is_some();
    if !(cfg!(target_arch = "x86_64") && setup::can_use_apt() && has_devices && can_isolate) {
        return Ok(Outcome::Skipped("the guest needs Debian on x86-64, root, namespaces, and tap and loop devices"));
    }
    let Some(release) = released::LATEST.unpack(root)? else {
        return Ok(released::NO_HISTORY);
    };
    let environment = setup::prepare(root, Purpose::Hosts, false)?;
    let cache = setup::target_directory(root)?.join("hosts");
    let guest = create_guest(root, &cache.join("guest"))?;
    let folder = cache.join(step.name());
    let stripped = folder.join("programs");
    create_empty(&folder)?;
    fs::create_dir(&stripped)?;
    for program in PROGRAMS {
        let mut strip = Command::new("strip");
        strip.args(["--remove-section=.comment", "--strip-all", "-o"]).arg(stripped.join(program));
        command::run(strip.arg(programs.join(program)))?;
    }

    let mut script = isolated(&["--net"], &root.join(SCRIPTS).join(format!("{}.sh", step.name())));
    match step {
        Step::Package => script.args(build_packages(root, &release, programs, released_programs, &folder)?),
        Step::Compose => script.arg(release.join("source").join(COMPOSE)),
        Step::Chart => &mut script,
    };
    let path = format!("{}:{}", stripped.display(), environment.get("PATH").context("the set-up gave no PATH")?);
    // Without the user's variables, no program finds another cluster, network or proxy.
    script.current_dir(&folder).env_clear().env("PATH", path);
    script.env("CHECKOUT", root).env("GUEST", guest).env("PROGRAMS", stripped);
    let has_passed = command::succeeds(&mut script)?;
    ensure!(has_passed, "the step failed; its logs and the guest's disk are in {}", folder.display());
    fs::remove_file(folder.join("disk"))?;
    Ok(Outcome::Passed)
}

/// Builds the Debian packages of the release, which is unpacked in `release`, and of today, and returns them in that order.
fn build_packages(
    root: &Path,
    release: &Path,
    programs: &Path,
    released_programs: Option<&Path>,
    folder: &Path,
) -> anyhow::Result<[PathBuf; 2]> {
    setup::prepare(root, Purpose::Package, false)?;
    let released_programs = match released_programs {
        Some(given) => given.to_owned(),
        None => released::LATEST.build_programs(root, release, &setup::prepare(root, Purpose::Build, false)?)?,
    };
    let inventory = Inventory::read(root)?;
    let old = folder.join("released.deb");
    let new = folder.join("new.deb");
    Parts::new(&released_programs, &inventory)?.build_package_of(root, &release.join("source"), &old)?;
    Parts::new(programs, &inventory)?.build_package(root, &new)?;
    Ok([old, new])
}

/// Fills `folder` with the guest, unless the same script has already done that, and returns it.
fn create_guest(root: &Path, folder: &Path) -> anyhow::Result<PathBuf> {
    let script = root.join(SCRIPTS).join("create_guest.sh");
    let text = fs::read(&script)?;
    let made_by = folder.join("made-by.sh");
    if !fs::read(&made_by).is_ok_and(|earlier| earlier == text) {
        println!("   creating the guest in {}, which takes some minutes", folder.display());
        create_empty(folder)?;
        command::run(isolated(&[], &script).arg(folder))?;
        fs::write(made_by, text)?;
    }
    Ok(folder.to_owned())
}

/// A command that runs `script` in new mount and PID namespaces, and in those that the options `more` name.
fn isolated(more: &[&str], script: &Path) -> Command {
    let mut unshare = Command::new("unshare");
    unshare.args(["--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]).args(more);
    unshare.arg("bash").arg(script).stdin(Stdio::null());
    unshare
}

fn create_empty(folder: &Path) -> anyhow::Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    Ok(fs::create_dir_all(folder)?)
}
