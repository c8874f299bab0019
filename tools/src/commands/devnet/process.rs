//! Node processes of a development network: spawning them so that they outlive this program, and finding them again
//! through a pid file.
//!
//! A signal never reaches an unrelated process that has reused the pid. The pid file also records the process's start
//! time and the boot id, and signals go through a pidfd that is opened before these are checked.

use std::fs::{self, OpenOptions};
use std::io::{Read, Seek, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quipu_ledger::atomic_file::{self, SyncMode, WriteOptions};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::error::CliError;

/// The name of the daemon.
const PROGRAM: &str = "quipu-node";
/// The environment variable that overrides the daemon's path.
const PROGRAM_PATH_VARIABLE: &str = "QUIPU_NODE_BIN";

/// A node that was started by this program.
pub(super) struct SpawnedNode {
    pub(super) name: String,
    process: std::process::Child,
    log: PathBuf,
    /// The length of the log when the node was started.
    log_start: u64,
}

/// A running node.
pub(super) struct NodeProcess {
    pid: u32,
    handle: OwnedFd,
}

/// The name of a node or a companion, and the files of its process.
pub(super) struct DaemonFiles {
    pub(super) name: String,
    /// Receives its standard output and standard error.
    pub(super) log: PathBuf,
    pub(super) pid: PathBuf,
}

impl DaemonFiles {
    /// The files `STEM.log` and `STEM.pid` in `dir`.
    pub(super) fn new(name: &str, dir: &Path, stem: &str) -> Self {
        Self { name: name.to_owned(), log: dir.join(format!("{stem}.log")), pid: dir.join(format!("{stem}.pid")) }
    }

    /// The process, if it is running.
    pub(super) fn process(&self) -> Result<Option<NodeProcess>, CliError> {
        NodeProcess::find(&self.pid)
    }
}

/// Finds `quipu-node`: at `QUIPU_NODE_BIN`, next to this program, or on the `PATH`.
pub(super) fn find_node_program() -> Result<PathBuf, CliError> {
    if let Some(path) = std::env::var_os(PROGRAM_PATH_VARIABLE).map(PathBuf::from) {
        if path.is_file() {
            return Ok(path);
        }
        return Err(CliError::general(
            "no_program",
            format!("{PROGRAM_PATH_VARIABLE} is set to {}, but there is no such file", path.display()),
        ));
    }
    let sibling = std::env::current_exe().ok().and_then(|exe| Some(exe.parent()?.join(PROGRAM)));
    let path = std::env::var_os("PATH").unwrap_or_default();
    let on_path = std::env::split_paths(&path).map(|dir| dir.join(PROGRAM));
    let found = sibling.into_iter().chain(on_path).find(|candidate| candidate.is_file());
    found.ok_or_else(|| {
        let text = format!("{PROGRAM} was not found next to quipu or on the PATH");
        let hint = format!("build it with `cargo build --release`, or set {PROGRAM_PATH_VARIABLE} to its path");
        CliError::general("no_program", text).hint(hint)
    })
}

/// Keeps this program's standard input and a node's passphrase from a child.
pub(super) fn without_input(command: &mut Command) -> &mut Command {
    command.env_remove("QUIPU_NODE_PASSPHRASE").env_remove("QUIPU_NODE_PASSPHRASE_FILE").stdin(Stdio::null())
}

impl SpawnedNode {
    pub(super) fn spawn(command: &mut Command, files: &DaemonFiles) -> Result<Self, CliError> {
        let log = &files.log;
        let pid_file = &files.pid;
        let open = || {
            let out = OpenOptions::new().create(true).append(true).open(log)?;
            Ok((out.try_clone()?, out))
        };
        let (out, err) = open().map_err(|error: std::io::Error| CliError::file(log, "open", &error))?;
        let log_start = out.metadata().map_or(0, |metadata| metadata.len());
        // Use a separate process group, so that Ctrl-C reaches only this program and the node can outlive it.
        let process = without_input(command)
            .stdout(out)
            .stderr(err)
            .process_group(0)
            .spawn()
            .map_err(|error| CliError::file(Path::new(command.get_program()), "run", &error))?;
        let pid = process.id();
        let child = Self { name: files.name.clone(), process, log: log.clone(), log_start };
        // The child has not been reaped, so its pid cannot have been reused. If it has already exited, the fingerprint
        // is empty and matches no process.
        let fingerprint = process_fingerprint(pid).unwrap_or_default();
        let options = WriteOptions { durability: SyncMode::None, ..WriteOptions::default() };
        atomic_file::write(pid_file, format!("{pid} {fingerprint}\n").as_bytes(), options)
            .map_err(|error| CliError::file(pid_file, "write", &error))?;
        Ok(child)
    }

    /// If the node has exited, returns an error with the end of its log.
    pub(super) fn exit_error(&mut self) -> Option<CliError> {
        let status = self.process.try_wait().ok().flatten()?;
        let text = format!("{} has exited ({status}); the end of its log:\n{}", self.name, tail(&self.recent_log()));
        Some(CliError::general("node_ended", text).hint(format!("the full log is in {}", self.log.display())))
    }

    /// Whether the node reported that its directory is locked by another process, which may be about to exit.
    pub(super) fn found_directory_in_use(&self) -> bool {
        self.recent_log().contains("is in use by another process")
    }

    /// Whether the node reported that the network has removed it.
    pub(super) fn found_itself_removed(&self) -> bool {
        self.recent_log().contains("this node was removed from the network")
    }

    /// The last 4 KiB of the log, without the output of earlier runs.
    fn recent_log(&self) -> String {
        let read = || {
            let mut log = fs::File::open(&self.log)?;
            let end = log.metadata()?.len();
            log.seek(SeekFrom::Start(self.log_start.max(end.saturating_sub(4096))))?;
            let mut bytes = Vec::new();
            log.take(4096).read_to_end(&mut bytes)?;
            Ok(String::from_utf8_lossy(&bytes).into_owned())
        };
        read().unwrap_or_else(|_: std::io::Error| String::new())
    }
}

/// The last six lines of `text`, indented.
fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let last = lines.get(lines.len().saturating_sub(6)..).unwrap_or_default();
    Vec::from_iter(last.iter().map(|line| format!("  {line}"))).join("\n")
}

impl NodeProcess {
    /// The process recorded in a pid file, if it is still running.
    pub(super) fn find(pid_file: &Path) -> Result<Option<Self>, CliError> {
        let text = match fs::read_to_string(pid_file) {
            Ok(text) => text,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(CliError::file(pid_file, "read", &error)),
        };
        Ok(Self::open(&text))
    }

    /// The process with the id and the fingerprint in `record`.
    fn open(record: &str) -> Option<Self> {
        let (pid, expected) = record.trim_end().split_once(' ')?;
        let pid: u32 = pid.parse().ok()?;
        let handle = pidfd_open(Pid::from_raw(pid.try_into().ok()?)?, PidfdFlags::empty()).ok()?;
        // Check after opening the pidfd, which cannot come to refer to a later process with the same pid.
        (process_fingerprint(pid)? == expected).then_some(Self { pid, handle })
    }

    pub(super) fn pid(&self) -> u32 {
        self.pid
    }

    /// Sends SIGTERM, or SIGKILL if `kill` is set.
    pub(super) fn signal(&self, kill: bool) -> Result<(), CliError> {
        let signal = if kill { Signal::KILL } else { Signal::TERM };
        match pidfd_send_signal(&self.handle, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => {
                Err(CliError::general("signal", format!("process {} cannot be signalled: {error}", self.pid)))
            }
        }
    }

    /// Waits up to `timeout` for the process to exit, which also releases its files. Returns whether it did.
    pub(super) fn wait_for_exit(&self, timeout: Duration) -> bool {
        let started = Instant::now();
        loop {
            let remaining = Timespec::try_from(timeout.saturating_sub(started.elapsed())).ok();
            let mut handle = [PollFd::new(&self.handle, PollFlags::IN)];
            match poll(&mut handle, remaining.as_ref()) {
                Err(rustix::io::Errno::INTR) => {}
                Err(_) => return false,
                Ok(count) => return count > 0,
            }
        }
    }
}

/// Identifies a process across pid reuse, by its start time in clock ticks and the boot id. `None` if it has exited.
///
/// The fingerprint is stored in pid files, so its format must not change.
fn process_fingerprint(pid: u32) -> Option<String> {
    let stat = procfs::process::Process::new(pid.try_into().ok()?).ok()?.stat().ok()?;
    // A zombie or dead process has exited, but has not been reaped yet.
    if matches!(stat.state, 'Z' | 'X') {
        return None;
    }
    let boot = procfs::sys::kernel::random::boot_id().unwrap_or_default();
    Some(format!("{} {boot}", stat.starttime))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fingerprint_is_the_start_time_and_the_boot_id() {
        let script = "printf '%s %s' $(cut -d ' ' -f 22 /proc/$0/stat) $(cat /proc/sys/kernel/random/boot_id)";
        let pid = std::process::id();
        let expected = Command::new("sh").args(["-c", script, &pid.to_string()]).output().unwrap();
        assert_eq!(process_fingerprint(pid), String::from_utf8(expected.stdout).ok());
    }

    fn sleeper() -> std::process::Child {
        Command::new("sleep").arg("60").spawn().unwrap()
    }

    #[test]
    fn a_process_is_found_by_its_mark_and_stopped() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.pid");
        let mut child = sleeper();
        fs::write(&file, format!("{} {}\n", child.id(), process_fingerprint(child.id()).unwrap())).unwrap();
        let process = NodeProcess::find(&file).unwrap().expect("it runs");
        assert!(!process.wait_for_exit(Duration::from_millis(50)));
        process.signal(false).unwrap();
        child.wait().unwrap();
        assert!(process.wait_for_exit(Duration::from_secs(5)));
        assert!(NodeProcess::find(&file).unwrap().is_none());
    }

    #[test]
    fn only_what_this_child_said_counts() {
        let dir = tempfile::tempdir().unwrap();
        let files = DaemonFiles::new("n", dir.path(), "node");
        let script = dir.path().join("node");
        for (says, in_use) in [("/x is in use by another process", true), ("no", false)] {
            fs::write(&script, format!("echo {says}; exit 1\n")).unwrap();
            let program = Path::new("/bin/sh");
            let mut child = SpawnedNode::spawn(Command::new(program).arg(&script), &files).unwrap();
            while child.exit_error().is_none() {
                std::thread::sleep(Duration::from_millis(5));
            }
            assert_eq!(child.found_directory_in_use(), in_use);
        }
    }

    #[test]
    fn a_stranger_with_the_same_id_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("node.pid");
        let mut stranger = sleeper();
        fs::write(&file, format!("{} 1 another-boot\n", stranger.id())).unwrap();
        assert!(NodeProcess::find(&file).unwrap().is_none());
        for nonsense in ["", "x y", "0 1 b", "4294967295 1 b"] {
            fs::write(&file, nonsense).unwrap();
            assert!(NodeProcess::find(&file).unwrap().is_none());
        }
        stranger.kill().unwrap();
        stranger.wait().unwrap();
    }
}
