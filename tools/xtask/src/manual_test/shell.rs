//! The bash process in which all commands of a page run.
//!
//! Each command writes its output to one file and then, atomically, its exit code to another. With a pipe, a program
//! that the command leaves running would block the reader.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, ensure};
use quipu_testkit::{PostgresServer, Process};

use crate::{command, setup};

/// How long one command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) struct Shell {
    /// Killed when dropped, because a hanging command would keep it from seeing the end of its input.
    process: Process,
    input: ChildStdin,
    /// Holds the output files. It is outside the working folder, which must look empty.
    scratch: tempfile::TempDir,
    /// The path of `scratch` as the shell sees it, which differs in a chroot.
    scratch_in_shell: PathBuf,
}

impl Shell {
    /// Starts a shell in `folder`, with the programs on its `PATH` and a link to the checkout's `tools`.
    pub(super) fn new(
        root: &Path,
        programs: &Path,
        folder: &Path,
        database: Option<&PostgresServer>,
    ) -> anyhow::Result<Self> {
        std::os::unix::fs::symlink(root.join("tools"), folder.join("tools"))?;
        let scratch = tempfile::tempdir()?;
        write_browser(root, scratch.path())?;
        // Some tests run outside a checkout, where no tools have been installed.
        let target = setup::target_directory(root);
        let installed = target.map(|target| setup::interpreter_environment(&target)).unwrap_or_default();
        let path = installed.get("PATH").cloned().unwrap_or_else(|| std::env::var("PATH").unwrap_or_default());
        let mut bash = Command::new("bash");
        bash.args(["--noprofile", "--norc"]).current_dir(folder);
        bash.envs(installed)
            .env("PATH", format!("{}:{}:{path}", scratch.path().display(), programs.display()))
            .env("LC_ALL", "C.UTF-8")
            .env("NO_COLOR", "1");
        for (name, _) in std::env::vars_os() {
            if ["QUIPU_", "PG", "SSH_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                bash.env_remove(name);
            }
        }
        if let Some(server) = database {
            std::os::unix::fs::symlink(server.client("psql").get_program(), scratch.path().join("psql"))?;
            bash.envs(server.environment()).env("DATABASE_URL", server.url());
        }
        Self::start(bash, scratch.path().to_owned(), scratch)
    }

    /// Starts a shell in `/folder` of `chroot`, with `/folder/bin` on its `PATH`. It has a PID namespace of its own, so
    /// its nodes and its mount of `/proc` end with it.
    pub(super) fn in_chroot(chroot: &Path, folder: &str) -> anyhow::Result<Self> {
        let scratch = tempfile::tempdir_in(chroot)?;
        let mut bash = Command::new("unshare");
        bash.args(["--pid", "--kill-child", "--mount-proc", "--root"]).arg(chroot);
        bash.args([&format!("--wd=/{folder}"), "bash", "--noprofile", "--norc"]);
        bash.env_clear().env("PATH", format!("/{folder}/bin:/usr/bin:/bin")).env("LC_ALL", "C.UTF-8");
        Self::start(bash, Path::new("/").join(scratch.path().strip_prefix(chroot)?), scratch)
    }

    fn start(mut bash: Command, scratch_in_shell: PathBuf, scratch: tempfile::TempDir) -> anyhow::Result<Self> {
        bash.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut shell = bash.spawn().context("cannot start `bash`")?;
        let input = shell.stdin.take().context("standard input is not piped")?;
        Ok(Shell { process: Process::adopt(shell), input, scratch, scratch_in_shell })
    }

    /// Runs a command, and returns its exit code and its combined output.
    pub(super) fn run(&self, command: &str) -> anyhow::Result<(i32, String)> {
        let [output, exit] = ["output", "exit"].map(|name| self.scratch.path().join(name));
        let line = format!(
            "{{ {command}\n}} </dev/null >'{0}/output' 2>&1; echo $? >'{0}/written'; mv '{0}/written' '{0}/exit'\n",
            self.scratch_in_shell.display(),
        );
        (&self.input).write_all(line.as_bytes()).context("the shell exited")?;
        command::wait_until(&format!("`{command}` ends"), COMMAND_TIMEOUT, Duration::from_millis(5), || {
            let is_running = self.process.exit_status().is_none();
            let has_ended = exit.exists();
            ensure!(is_running || has_ended, "the shell exited");
            Ok(has_ended)
        })?;
        let code = std::fs::read_to_string(&exit)?.trim().parse().context("the exit code is not a number")?;
        std::fs::remove_file(exit)?;
        Ok((code, String::from_utf8_lossy(&std::fs::read(output)?).into_owned()))
    }
}

/// Writes an `xdg-open` that opens its argument in headless Chromium.
fn write_browser(root: &Path, folder: &Path) -> anyhow::Result<()> {
    let look = root.join("tools/tests/explorer/look.js");
    let browser = quipu_testkit::chromium().unwrap_or_else(|| "chromium".into());
    let look = look.display();
    let browser = browser.display();
    let script = format!("#!/bin/sh\nexec node '{look}' '{browser}' \"$1\"\n");
    setup::write_script(&folder.join("xdg-open"), &script)
}
