//! Daemons while they start: signals, the service manager, passphrases and the process's name.

use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use quipu_testkit::{Process, wait_for, wait_until};
use rustix::process::Signal;

use crate::run::daemon::{free_address, node_command, start_with};
use crate::run::{assert_has, command, said, words};
use crate::site::Site;

/// Starts `program`, which must read the named pipe `pipe`, and returns once it waits for the contents.
fn held_at_pipe(site: &Site, program: Command) -> (Process, File) {
    let pipe = site.path("pipe");
    fs::remove_file(&pipe).ok();
    site.tool("mkfifo", "-m 600 pipe").expect(0);
    let process = Process::spawn(program, &site.path("daemon.log"));
    let open = || rustix::fs::open(&pipe, rustix::fs::OFlags::WRONLY | rustix::fs::OFlags::NONBLOCK, 0.into());
    let writer = wait_for("the daemon opens the pipe", || {
        process.assert_running();
        open()
    });
    (process, writer.into())
}

#[test]
fn a_daemon_that_is_still_starting_survives_sighup_and_exits_with_0_at_sigterm() {
    let site = Site::of(&["a"]);
    site.copy("genesis.toml", "a/genesis.toml");
    let address = free_address();
    let key = site.key("a");
    let client = |line: &str| command(site.dir(), &words(&format!("{line} --network .")));
    let node = |line: &str| node_command(site.dir(), &words(line));
    for program in [
        node("run --dir a --passphrase-file pipe"),
        client("gateway --dir gateway --config pipe"),
        client("mirror copy.db --follow --key pipe"),
        client("relay --key pipe"),
        client("witness feed --witnesses witnesses.toml --key pipe"),
        node(&format!(
            "witness --dir witness --genesis genesis.toml --listen {address} --feeder {key} --passphrase-file pipe"
        )),
        node(&format!(
            "archive-peer --dir peer --genesis genesis.toml --key client.key --address {address} --max-size 1GB --passphrase-file pipe"
        )),
    ] {
        println!("{program:?}");
        let (process, _pipe) = held_at_pipe(&site, program);
        process.signal(Signal::HUP);
        assert_eq!(process.terminate().code(), Some(0), "{}", process.log());
    }

    // After --leave, exit code 0 would say that the peer's disk can be wiped.
    let peer = format!("archive-peer --dir peer --genesis genesis.toml --key client.key --address {address}");
    let leaving = node(&format!("{peer} --max-size 1GB --join {address} --leave --passphrase-file pipe"));
    let (leaving, _pipe) = held_at_pipe(&site, leaving);
    assert!(!leaving.terminate().success());
}

#[test]
fn a_node_that_waits_to_be_added_reports_itself_as_started() {
    let mut site = Site::of(&["a"]);
    site.init("new", &free_address(), &[]);
    site.copy("genesis.toml", "new/genesis.toml");
    let manager = UnixDatagram::bind(site.path("notify")).unwrap();
    manager.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    site.variables.push(("NOTIFY_SOCKET", site.path("notify").display().to_string()));
    site.start("new");
    let mut message = [0; 256];
    let length = manager.recv(&mut message).unwrap();
    assert_has(&String::from_utf8_lossy(&message[..length]), "READY=1\nSTATUS=waiting to be added");
}

#[test]
fn no_unit_limits_its_starts() {
    let files = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../node/packaging")).unwrap();
    let units =
        Vec::from_iter(files.map(|file| file.unwrap().path()).filter(|it| it.extension() == Some("service".as_ref())));
    assert_eq!(units.len(), 7);
    for unit in units {
        let text = fs::read_to_string(unit).unwrap();
        assert_has(text.split_once("[Service]").unwrap().0, "\nStartLimitIntervalSec=0\n");
        assert_has(&text, "\nRestartForceExitStatus=SIGHUP\n");
    }
}

#[test]
fn a_passphrase_file_in_the_environment_reaches_every_command_and_a_reload_needs_none() {
    let mut site = Site::new();
    site.write("passphrase", "secret\n");
    site.init("a", &free_address(), &["--passphrase-file", "passphrase"]);
    site.found();
    site.copy("genesis.toml", "a/genesis.toml");
    let node = |line: &str| node_command(site.dir(), &words(line));
    let with_file = |mut command: Command| {
        command.env("QUIPU_NODE_PASSPHRASE_FILE", site.path("passphrase"));
        command
    };
    said(&mut node("config check --dir a")).complains(1, "passphrase");
    let process = start_with(with_file(node_command(site.dir(), &[])), site.dir(), "a");
    site.put("first");
    let check_reload = || said(node("config check --dir a").env("MAINPID", process.id().to_string()));
    assert_has(&check_reload().expect(0).out, "valid for a reload");
    said(node("config check --dir a").env("QUIPU_NODE_PASSPHRASE_FILE", "")).complains(1, "encrypted");
    assert_has(&said(&mut with_file(node("config check --dir a"))).expect(0).out, "ok: node 'a'");
    let config = site.read("a/node.toml");
    site.write("a/node.toml", "unknown = ");
    check_reload().expect(1);
    site.write("a/node.toml", config);

    // The node restarts itself for its next key, and keeps its name.
    said(&mut with_file(node("rotate --dir a"))).expect(0);
    assert!(quipu_crypto::key_file::is_encrypted(&site.path("a/node.next.key")).unwrap());
    site.ok("node rotate a a/node.next.pub.toml --timeout 60s");
    wait_until("the node has adopted its key", || !site.path("a/node.next.key").exists());
    site.put("second");
    assert_eq!(fs::read_to_string(format!("/proc/{}/comm", process.id())).unwrap(), "quipu-node\n");
}

#[test]
fn the_classical_key_exchange_makes_a_hello_fit_one_packet() {
    let mut site = Site::of(&["a"]);
    site.start_all();
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let hello_bytes = |setting: &str| {
        let line = format!(
            "verify s3://ledger/main --genesis genesis.toml --s3-endpoint https://{} --s3-retries 0",
            server.local_addr().unwrap()
        );
        let mut verify = command(site.dir(), &words(&line));
        verify.envs([
            ("AWS_ACCESS_KEY_ID", "id"),
            ("AWS_SECRET_ACCESS_KEY", "secret"),
            ("QUIPU_KEY_EXCHANGE", setting),
        ]);
        let _verify = Process::spawn(verify, &site.path("verify.log"));
        let mut header = [0; 5];
        std::io::Read::read_exact(&mut server.accept().unwrap().0, &mut header).unwrap();
        u16::from_be_bytes([header[3], header[4]])
    };
    assert!(hello_bytes("classical") < 1_000);
    assert!(hello_bytes("hybrid") > 1_216);

    site.variables.push(("QUIPU_KEY_EXCHANGE", "classical".to_owned()));
    site.put("key");
    site.variables.push(("QUIPU_KEY_EXCHANGE", "off".to_owned()));
    site.run("get key").fails(2, "usage");
    said(node_command(site.dir(), &words("config check --dir a")).envs(site.variables.clone()))
        .complains(1, "classical");
}
