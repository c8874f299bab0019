//! The servers that tests start: nodes, archive peers and the programs around them.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use rustix::process::{Pid, Signal, kill_process};

use crate::{wait_for, wait_until};

/// How many lines of each log a failed test prints.
const PRINTED_LINES: usize = 40;

/// Waits until SIGSTOP has stopped all threads of a process. Until then, one of them can still answer a request.
#[track_caller]
pub fn wait_until_paused(pid: u32) {
    // The state is `t` under a tracer, and `Z` or `X` for a thread that has exited.
    let is_stopped = |stat: String| [") T ", ") t ", ") Z ", ") X "].iter().any(|state| stat.contains(state));
    wait_until("the process is paused", || {
        let mut threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        threads.all(|thread| fs::read_to_string(thread.path().join("stat")).map_or(true, is_stopped))
    });
}

/// A server process whose standard error is appended to a log file.
///
/// Dropping it kills the process, and prints the end of the log if the test is failing. The methods panic if the
/// operating system refuses them.
pub struct Process {
    /// `None` if the caller has started the process.
    command: Option<Command>,
    child: Mutex<Child>,
    log_path: PathBuf,
    /// Kept open, because a failing test may delete its directory before it drops the process.
    log: Mutex<File>,
}

impl Process {
    /// Starts the node in `dir`, with its log in `dir/node.log`. `program` is `quipu-node` without arguments, possibly
    /// with environment variables or behind a wrapper that `exec`s it.
    #[must_use]
    #[track_caller]
    pub fn node(mut program: Command, dir: &Path) -> Self {
        program.args(["run", "--dir"]).arg(dir);
        Self::spawn(program, &dir.join("node.log"))
    }

    /// Starts `command`, and does not wait until it is ready.
    #[must_use]
    #[track_caller]
    pub fn spawn(command: Command, log: &Path) -> Self {
        must("start a process", Self::try_spawn(command, log))
    }

    pub(crate) fn try_spawn(mut command: Command, log: &Path) -> io::Result<Self> {
        let output = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(output);
        Ok(Self {
            log: Mutex::new(File::open(log)?),
            log_path: log.to_owned(),
            child: Mutex::new(command.spawn()?),
            command: Some(command),
        })
    }

    /// Takes over a process whose standard error the caller has chosen. It has no log, and cannot be restarted.
    #[must_use]
    pub fn adopt(child: Child) -> Self {
        let log_path = PathBuf::from("/dev/null");
        Self {
            command: None,
            child: Mutex::new(child),
            log: Mutex::new(must("open /dev/null", File::open(&log_path))),
            log_path,
        }
    }

    /// Starts the same command again, after a [`Self::stop`] if the process is still running. The log continues.
    #[track_caller]
    pub fn restart(&mut self) {
        if self.exit_status().is_none() {
            self.stop();
        }
        let command = self.command.as_mut().ok_or(io::ErrorKind::Unsupported.into());
        self.child = Mutex::new(must("restart a process", command.and_then(Command::spawn)));
    }

    /// The process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        lock(&self.child).id()
    }

    /// The exit status, or `None` while the process runs.
    #[must_use]
    pub fn exit_status(&self) -> Option<ExitStatus> {
        must("query a process", lock(&self.child).try_wait())
    }

    /// The whole log, including what earlier processes wrote to the same file.
    #[must_use]
    pub fn log(&self) -> String {
        let mut file = lock(&self.log);
        let mut bytes = Vec::new();
        must("read a log", file.rewind().and_then(|()| file.read_to_end(&mut bytes)));
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Sends a signal, unless the process has exited.
    pub fn signal(&self, signal: Signal) {
        // The id cannot be reused before the child is reaped, which takes this lock.
        let mut child = lock(&self.child);
        if must("query a process", child.try_wait()).is_none() {
            let sent = kill_process(Pid::from_child(&child), signal);
            must("signal a process", sent.map_err(io::Error::from));
        }
    }

    /// Freezes the process with SIGSTOP, and waits until all its threads have stopped.
    #[track_caller]
    pub fn pause(&self) {
        self.signal(Signal::STOP);
        wait_until_paused(self.id());
    }

    /// Ends a [`Self::pause`].
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Sends SIGTERM, resumes the process if it is paused, and waits for its exit.
    #[track_caller]
    pub fn terminate(&self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.resume();
        self.wait_for_exit()
    }

    /// Like [`Self::terminate`], and asserts that the process exits with success.
    #[track_caller]
    pub fn stop(&self) {
        let status = self.terminate();
        assert!(status.success(), "{}: ended with {status}", self.log_path.display());
    }

    /// Asserts that the process is still running, sends SIGKILL and waits for its exit.
    #[track_caller]
    pub fn kill(&self) {
        self.assert_running();
        self.signal(Signal::KILL);
        must("wait for a process", lock(&self.child).wait());
    }

    /// Waits until the process has exited.
    #[track_caller]
    pub fn wait_for_exit(&self) -> ExitStatus {
        wait_for("the process exits", || self.exit_status().ok_or(&self.log_path))
    }

    /// Like [`wait_until`], but fails at once if the process exits before `condition` holds.
    #[track_caller]
    pub fn wait_until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        wait_until(what, || {
            // In this order, because the process may bring the condition about and then exit.
            let status = self.exit_status();
            let holds = condition();
            if let Some(status) = status.filter(|_| !holds) {
                panic!("{}: ended with {status} before {what}", self.log_path.display());
            }
            holds
        });
    }

    /// Waits until the log contains `text`.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) {
        self.wait_until(&format!("the log contains {text:?}"), || self.log().contains(text));
    }

    /// Asserts that the process has not exited.
    #[track_caller]
    pub fn assert_running(&self) {
        if let Some(status) = self.exit_status() {
            panic!("{}: ended with {status}", self.log_path.display());
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let mut child = lock(&self.child);
        let _already_gone = (child.kill(), child.wait());
        if thread::panicking() {
            print_tail(&self.log_path, &self.log());
        }
    }
}

/// Prints the end of every `node.log` and `peer.log` below `dir`, if the test is failing. Fixtures whose nodes
/// `quipu network up` has started call this when they are dropped.
pub fn print_logs_on_failure(dir: &Path) {
    if !thread::panicking() {
        return;
    }
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            print_logs_on_failure(&path);
        } else if path.ends_with("node.log") || path.ends_with("peer.log") {
            print_tail(&path, &String::from_utf8_lossy(&fs::read(&path).unwrap_or_default()));
        }
    }
}

/// The height below which a node has finished pruning, according to its log. The metric `quipu_pruned_height` rises
/// before the blocks are deleted, and until then the node still reads them from its own store.
pub fn deleted_below(log: &str) -> u64 {
    let line = log.lines().rfind(|line| line.contains("pruned the transactions"));
    let height = line.and_then(|line| line.rsplit_once("from=")?.1.trim().parse().ok());
    height.unwrap_or_default()
}

fn print_tail(path: &Path, log: &str) {
    let skipped = log.lines().count().saturating_sub(PRINTED_LINES);
    let tail = Vec::from_iter(log.lines().skip(skipped)).join("\n");
    println!("---- end of {} ----\n{tail}", path.display());
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[track_caller]
pub(crate) fn must<T>(action: &str, result: io::Result<T>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("cannot {action}: {error}"),
    }
}
