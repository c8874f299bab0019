//! Local `quipu-node` processes, each in a folder named after the node.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use super::{CommandOutput, node_program, said};

/// Runs `quipu-node` with `words`, in `dir`.
pub(crate) fn daemon(dir: &Path, words: &[&str]) -> CommandOutput {
    said(Command::new(node_program()).args(words).current_dir(dir))
}

/// Returns an address that no other test uses, even while the node on it is stopped.
pub(crate) fn free_address() -> String {
    quipu_testkit::reserve_address().to_string()
}

/// Makes a node in `dir`.
pub(crate) fn init(dir: &Path, name: &str) {
    let words = ["init", "--dir", name, "--name", name, "--address", &free_address()];
    daemon(dir, &words).expect(0);
}

/// A running node, killed on drop.
pub(crate) struct Daemon(Child);

impl Daemon {
    /// Runs the node in this folder of `dir`, for the network whose genesis lies in `dir`. It logs into its `node.log`.
    pub(crate) fn start(dir: &Path, name: &str) -> Self {
        Self::start_program(&node_program(), dir, name)
    }

    /// Like [`Self::start`], with another build of `quipu-node`.
    pub(crate) fn start_program(program: &Path, dir: &Path, name: &str) -> Self {
        let own = dir.join(name);
        fs::copy(dir.join("genesis.toml"), own.join("genesis.toml")).unwrap();
        let log = File::options().create(true).append(true).open(own.join("node.log"));
        let mut node = Command::new(program);
        node.args(["run", "--dir", name])
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log.unwrap());
        Self(node.spawn().unwrap())
    }

    /// Runs `quipu-node` with `words` in `dir`, and appends its log to the file `log` there.
    pub(crate) fn spawn(dir: &Path, words: &[&str], log: &str) -> Self {
        let log = File::options().create(true).append(true).open(dir.join(log));
        let mut daemon = Command::new(node_program());
        daemon
            .args(words)
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        Self(daemon.stderr(log.unwrap()).spawn().unwrap())
    }

    /// The exit code, if the process has exited by itself.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        self.0.try_wait().unwrap()?.code()
    }

    /// Kills the process through a shared reference, without reaping it.
    pub(crate) fn kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Stops the node gracefully.
    pub(crate) fn stop(mut self) {
        self.signal(Signal::TERM);
        assert!(self.0.wait().unwrap().success());
    }

    fn signal(&self, signal: Signal) {
        let pid = Pid::from_raw(self.0.id().try_into().unwrap()).unwrap();
        kill_process(pid, signal).unwrap();
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _gone = self.0.kill();
        let _reaped = self.0.wait();
    }
}
