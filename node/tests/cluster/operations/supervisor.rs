//! systemd notifications: readiness, watchdog pings while the event loop runs, and stopping.

use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use quipu_testkit::{Process, reserve_address, wait_until};

use crate::processes::Processes;

/// The next word to the supervisor that holds `text`, within `wait`.
fn hears(socket: &UnixDatagram, text: &str, wait: Duration) -> bool {
    let begun = Instant::now();
    let mut bytes = [0; 1024];
    while begun.elapsed() < wait {
        let heard = socket.recv(&mut bytes).map_or(0, |length| length);
        if String::from_utf8_lossy(&bytes[..heard]).contains(text) {
            return true;
        }
    }
    false
}

#[test]
fn a_node_is_called_alive_only_while_its_loop_turns() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    let command = move |_| {
        // As systemd does it: the variable names the very process.
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"export WATCHDOG_PID=$$; exec "$0" "$@""#, quipu_testkit::node_program()]);
        shell.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "600000");
        shell
    };
    let home = reserve_address();
    let mut network = Processes::make_at(vec![(home, home)], Box::new(command), |_| {});
    network.launch(0);
    let long = Duration::from_secs(60);
    assert!(hears(&socket, "READY=1", long));
    assert!(hears(&socket, "WATCHDOG=1", long) && hears(&socket, "WATCHDOG=1", long));
    if let Some(held) = hold_loop(network.process(0).id()) {
        network.wait_until("the node withholds its pings", || {
            // A full socket would block the node.
            while socket.recv(&mut [0; 1024]).is_ok() {}
            network.logged(0).contains("withholding the systemd watchdog keep-alive")
        });
        while socket.recv(&mut [0; 1024]).is_ok() {}
        assert!(!hears(&socket, "WATCHDOG=1", Duration::from_secs(1)), "its loop is stuck");
        held.kill();
        assert!(hears(&socket, "WATCHDOG=1", long), "it goes on");
    }
    network.stop(0);
    assert!(hears(&socket, "STOPPING=1", Duration::from_secs(1)));
}

/// Holds every wait of the node's loop, where `strace` may do that, until it is killed.
fn hold_loop(pid: u32) -> Option<Process> {
    let tasks = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().map(Result::unwrap);
    // Another thread may have exited since it was listed.
    let named =
        |task: &std::fs::DirEntry| std::fs::read(task.path().join("comm")).is_ok_and(|name| name == b"replica\n");
    let thread = { tasks }.find(named).expect("the loop has a thread").file_name();
    let mut strace = Command::new("strace");
    strace.args(["-qq", "-o", "/dev/null", "-e", "trace=futex", "-e", "inject=futex:delay_enter=60s", "-p"]);
    let held = strace.arg(&thread).stdin(Stdio::null()).spawn().ok().map(Process::adopt);
    let status = format!("/proc/{pid}/task/{}/status", thread.display());
    let held = held.filter(|held| {
        wait_until("strace attaches or gives up", || {
            held.exit_status().is_some() || !std::fs::read_to_string(&status).unwrap().contains("TracerPid:\t0\n")
        });
        held.exit_status().is_none()
    });
    if held.is_none() {
        quipu_testkit::skip("strace is missing, or may not trace, so the event loop cannot be blocked");
    }
    held
}
