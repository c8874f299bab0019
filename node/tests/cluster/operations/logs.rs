//! A node survives whatever happens to its standard error, and SIGHUP at any stage of its start.

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::Duration;

use quipu_node::config::{CONFIG_FILE, ConfigFile};
use quipu_node::telemetry::logging;
use quipu_node::telemetry::logging::LogFilter;
use quipu_testkit::{Process, http, reserve_address, wait_until};
use rustix::process::Signal;

use super::{get, value, wait_for, watched};
use crate::http::access::edit;
use crate::processes::Processes;

const DROPPED: &str = "quipu_log_lines_dropped_total";

fn node_logging_to(network: &Processes, mut command: Command, stderr: impl Into<Stdio>) -> Process {
    command.args(["run", "--dir"]).arg(network.dir(0));
    Process::adopt(command.stderr(stderr).spawn().unwrap())
}

/// One node whose token has a name of 50 kB. The name is logged when the token is used.
fn verbose_node() -> (Processes, SocketAddr) {
    let (network, addresses) = watched(1);
    let name = "n".repeat(50_000);
    edit(&network.dir(0), |config| config.operations.tokens[0].name = name);
    (network, addresses[0])
}

/// Makes the node log this many lines of 50 kB.
fn log_long_lines(address: SocketAddr, count: usize) {
    let headers = [("Host", "x"), ("Authorization", "Bearer secret")];
    for _ in 0..count {
        let answer = http::request(address, "PUT /log", &headers, b"info").expect("the node is blocked");
        assert_eq!(answer.status, 200);
    }
}

#[test]
fn a_log_that_cannot_be_written_is_counted_and_the_node_runs() {
    let (network, addresses) = watched(1);
    let (_, closed_pipe) = io::pipe().unwrap();
    let full_disk = File::options().write(true).open("/dev/full").unwrap();
    let huge = network.dir(0).join("sparse.log");
    let over_the_limit = File::options().create(true).append(true).open(huge).unwrap();
    over_the_limit.set_len(8 << 30).unwrap();
    for stderr in [Stdio::from(closed_pipe), full_disk.into(), over_the_limit.into()] {
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"ulimit -f 4000000; exec "$0" "$@""#, quipu_testkit::node_program()]);
        let node = node_logging_to(&network, shell, stderr);
        wait_for(addresses[0], "/readyz", 200, "true");
        wait_until("lines are counted", || value(&get(addresses[0], "/metrics").text(), DROPPED) > 0.0);
        node.stop();
    }
}

/// Destroying RocksDB's statics under the scrubber aborted about one stop in a hundred. The dynamic loader's trace shows
/// reliably whether any destructor runs.
#[test]
fn a_node_exits_without_running_the_destructors_of_statics() {
    let (network, addresses) = watched(1);
    let trace = network.dir(0).join("trace.log");
    let mut command = Command::new(quipu_testkit::node_program());
    command.env("LD_DEBUG", "files");
    let node = node_logging_to(&network, command, File::create(&trace).unwrap());
    wait_for(addresses[0], "/readyz", 200, "true");
    node.stop();
    let trace = fs::read_to_string(trace).unwrap();
    assert!(trace.contains("calling init") && trace.contains("node stopped"));
    assert!(!trace.contains("calling fini"));
}

#[test]
fn a_pipe_that_is_not_read_blocks_neither_the_node_nor_its_exit() {
    let (network, address) = verbose_node();
    let (_unread, pipe) = io::pipe().unwrap();
    let node = node_logging_to(&network, Command::new(quipu_testkit::node_program()), pipe.try_clone().unwrap());
    wait_for(address, "/readyz", 200, "true");
    log_long_lines(address, 30);
    assert!(value(&get(address, "/metrics").text(), DROPPED) > 0.0);
    wait_for(address, "/readyz", 200, "true");

    fs::remove_file(network.dir(0).join(CONFIG_FILE)).unwrap();
    let failing = node_logging_to(&network, Command::new(quipu_testkit::node_program()), pipe);
    node.stop();
    assert_eq!(failing.wait_for_exit().code(), Some(1));
}

#[test]
fn a_reader_that_fell_behind_learns_of_the_gap_and_gets_the_last_lines() {
    let (network, address) = verbose_node();
    let (reader, pipe) = io::pipe().unwrap();
    let node = node_logging_to(&network, Command::new(quipu_testkit::node_program()), pipe);
    wait_for(address, "/readyz", 200, "true");
    log_long_lines(address, 30);
    let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("log lines were dropped")));

    log_long_lines(address, 20);
    node.signal(Signal::TERM);
    // Slowly, so that the node has nothing left to do but to wait for the reader.
    let last = lines.inspect(|_| std::thread::sleep(Duration::from_millis(30))).last();
    assert!(last.unwrap().contains("node stopped"));
    assert!(node.wait_for_exit().success());
}

/// The test runs itself as a child process, because a node cannot be made to panic.
#[test]
fn a_panic_is_logged_and_does_not_block() {
    const IS_CHILD: &str = "QUIPU_TEST_PANICKING_CHILD";
    if std::env::var_os(IS_CHILD).is_some() {
        LogFilter::begin_queued(&ConfigFile::new(reserve_address()), None).unwrap();
        tracing::info!("{}", "more than a pipe holds ".repeat(10_000));
        assert!(std::thread::spawn(|| panic!("on purpose")).join().is_err());
        return logging::flush();
    }
    let child = |stderr: io::PipeWriter| {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--nocapture", "--exact", std::thread::current().name().unwrap()]);
        command.env(IS_CHILD, "1").stdout(Stdio::null()).stderr(stderr);
        Process::adopt(command.spawn().unwrap())
    };
    let (_unread, blocked) = io::pipe().unwrap();
    let (mut reader, working) = io::pipe().unwrap();
    let blocked = child(blocked);
    let working = child(working);
    let mut log = String::new();
    reader.read_to_string(&mut log).unwrap();
    assert!(log.contains("panicked at") && log.contains("on purpose"));
    assert!(working.wait_for_exit().success() && blocked.wait_for_exit().success());
}

#[test]
fn sighup_reloads_a_node_that_is_starting_or_waiting_to_be_added() {
    let (mut network, _) = watched(1);
    let address = reserve_address();
    network.join(|config| config.operations.listen = Some(address));
    let path = network.dir(1).join(CONFIG_FILE);
    let mut config = ConfigFile::read(&network.dir(1)).unwrap();

    // A named pipe holds the node at the first thing that it does, which is to read its configuration.
    fs::remove_file(&path).unwrap();
    assert!(Command::new("mkfifo").arg(&path).status().unwrap().success());
    network.launch(1);
    let mut pipe = File::options().write(true).open(&path).unwrap();
    let first = config.to_toml();
    let mut reload_with = |filter: &str| {
        filter.clone_into(&mut config.log);
        fs::remove_file(&path).unwrap();
        fs::write(&path, config.to_toml()).unwrap();
        network.process(1).signal(Signal::HUP);
    };
    reload_with("info,first=debug");
    pipe.write_all(first.as_bytes()).unwrap();
    drop(pipe);
    wait_for(address, "/log", 200, "first=debug");

    network.wait_for_log(1, "quipu node add");
    reload_with("info,second=debug");
    wait_for(address, "/log", 200, "second=debug");
    network.stop(1);
}
