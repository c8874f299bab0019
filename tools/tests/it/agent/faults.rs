//! An agent that is missing, locked or faulty gives a clear error, and nothing is sent or saved.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, thread};

use quipu_testkit::Process;

use crate::run::agent::{APPROVE, AgentNetwork};
use crate::run::{assert_has, said};

const PUT: &str = "tx put never v";
/// Here the agent's first signature is that of the transaction, not of a handshake.
const CONNECTED_PUT: &str = "tx put never v --connect-key reader.key";
const FAILURE: u8 = 5;
const SIGN_RESPONSE: u8 = 14;

#[test]
fn a_failing_agent_is_named_and_nothing_is_sent() {
    let Some(net) = AgentNetwork::new() else { return };
    let _node = net.found();
    net.agent.add_key_with(&net.network.path("cara.pub"), "ed25519", &["-c"]);
    net.ok("key generate reader.key");
    net.ok(&format!("member add reader reader.key {APPROVE}"));
    net.ok(&format!("member add cara cara.pub --role writer {APPROVE}"));

    the_real_agent_cannot_sign(&net);
    a_mock_agent_answers_badly(&net);
    the_agent_fails_half_way(&net);
    a_declined_prompt_is_the_last_and_ends_the_command(&net);
    net.ok("key generate agent:file.key");
    net.ok("key show agent:file.key");
    net.ok(CONNECTED_PUT);
    assert_eq!(net.ok("history never")["entries"].as_array().unwrap().len(), 1);
}

fn the_real_agent_cannot_sign(net: &AgentNetwork) {
    check(net.command(PUT).env_remove("SSH_AUTH_SOCK"), "no_agent", "SSH_AUTH_SOCK");
    check(&mut through(net, &net.network.path("gone"), PUT), "no_agent", "gone");

    let with_key = |line: &str, file: &str| net.command(&format!("{line} --key agent:{file}"));
    net.agent.ssh_add(&["-d", net.network.path("bob.pub").to_str().unwrap()]);
    check(&mut with_key(PUT, "bob.pub"), "agent_key_missing", "ssh-add");
    net.agent.add_key(&net.network.path("ecdsa.pub"), "ecdsa");
    check(&mut with_key(PUT, "ecdsa.pub"), "key_file", "ssh-ed25519");
    for line in [PUT, CONNECTED_PUT] {
        check(&mut with_key(line, "cara.pub"), "agent_refused", "refused");
    }
    net.ok("get greeting --key agent:cara.pub --connect-key reader.key");

    net.agent.ssh_add(&["-x"]);
    check(&mut net.command(PUT), "agent_key_missing", "locked");
    net.agent.ssh_add(&["-X"]);
    net.run("bench").expect(2);
}

fn a_mock_agent_answers_badly(net: &AgentNetwork) {
    net.ok("member revoke bob --administrator agent:acme.pub --sign revoke.request");
    net.ok("genesis new --name other --out other.toml acme.toml bank.toml");
    net.network.write("rows.csv", "id,n\nnever,1\n");
    let files = || ["revoke.request", "other.toml"].map(|file| net.network.read(file));
    let before = files();

    let wrong = mock(net, "wrong", |frame| *frame.last_mut().unwrap() ^= 1);
    for line in [
        PUT,
        CONNECTED_PUT,
        "--network genesis.toml network status",
        "tx import rows.csv --key id --connect-key reader.key",
        "request sign revoke.request --administrator agent:bank.pub --connect-key reader.key",
        "genesis sign other.toml --key agent:acme.pub",
    ] {
        check(&mut through(net, &wrong, line), "agent_bad_signature", "invalid signature");
    }
    assert_eq!(files(), before);

    let huge = mock(net, "huge", |frame| frame[0] = 0xff);
    let silent = mock(net, "silent", Vec::clear);
    check(&mut through(net, &huge, PUT), "agent_protocol", "agent");
    thread::scope(|scope| {
        for line in [PUT, CONNECTED_PUT] {
            let mut command = through(net, &silent, &format!("{line} --timeout 3s"));
            scope.spawn(move || check(&mut command, "agent_timeout", "in time"));
        }
    });
}

fn the_agent_fails_half_way(net: &AgentNetwork) {
    // These connect once for the membership, and again for the status. The node must not be shown as down.
    for line in ["--network genesis.toml network status", "top --once"] {
        check(&mut refused_after(net, 1, line), "agent_refused", "cannot connect");
    }
    net.network.write("half.csv", "id,n\nhalf1,1\nhalf2,2\n");
    let import = "tx import half.csv --key id --save half.signed --connect-key reader.key";
    check(&mut refused_after(net, 1, import), "agent_refused", "--resume");
    net.ok(&format!("{import} --resume"));
    for key in ["half1", "half2"] {
        assert_eq!(net.ok(&format!("history {key}"))["entries"].as_array().unwrap().len(), 1);
    }
}

fn a_declined_prompt_is_the_last_and_ends_the_command(net: &AgentNetwork) {
    for line in [PUT, "relay", "watch", "mirror ledger.db --follow"] {
        let asked = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&asked);
        let socket = mock(net, "declining", move |frame| {
            count.fetch_add(1, Ordering::Relaxed);
            *frame = vec![0, 0, 0, 1, FAILURE];
        });
        // A command that misses the refusal runs for ever, so the wait has a deadline.
        let log = format!("{line}.log");
        let process = Process::spawn(through(net, &socket, line), &net.network.path(&log));
        assert_eq!(process.wait_for_exit().code(), Some(1), "{line}");
        assert_has(&net.network.read_text(&log), "agent_refused");
        assert_eq!(asked.load(Ordering::Relaxed), 1, "{line}");
    }
}

/// `apply` writes across shards. Its first signature is that of the intent, and its second that of the first step.
pub(super) fn an_intent_is_in_doubt_only_after_a_step_was_sent(net: &AgentNetwork, apply: &str) {
    let line = format!("{apply} --connect-key shard1/administrator.key");
    check(&mut refused_after(net, 1, &line), "agent_refused", "refused");
    said(&mut refused_after(net, 2, &line)).expect(5);
    net.run("relay --once").expect(0);
}

/// The command `line`, with an agent that gives only `count` signatures.
fn refused_after(net: &AgentNetwork, count: usize, line: &str) -> Command {
    let asked = Arc::new(AtomicUsize::new(0));
    let socket = mock(net, "limited", move |frame| {
        if asked.fetch_add(1, Ordering::Relaxed) >= count {
            *frame = vec![0, 0, 0, 1, FAILURE];
        }
    });
    through(net, &socket, line)
}

/// Asserts that the command fails with `code` and a hint, and that the error contains `text`.
#[track_caller]
fn check(command: &mut Command, code: &str, text: &str) {
    println!("{:?}", command.get_args());
    let error = said(command).expect(1).error_object();
    assert_eq!(error["code"], code, "{error}");
    let explanation = format!("{} {}", error["message"], error["hint"]);
    assert!(error["hint"].is_string() && explanation.contains(text), "{error}");
}

fn through(net: &AgentNetwork, socket: &Path, line: &str) -> Command {
    let mut command = net.command(line);
    command.env("SSH_AUTH_SOCK", socket);
    command
}

/// Starts a proxy of the test's agent that applies `change` to each frame with a signature. Returns its socket.
fn mock(net: &AgentNetwork, name: &str, change: impl Fn(&mut Vec<u8>) + Clone + Send + 'static) -> PathBuf {
    let socket = net.network.path(name);
    let real = net.agent.socket();
    let _earlier = fs::remove_file(&socket);
    let listener = UnixListener::bind(&socket).unwrap();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut agent = UnixStream::connect(&real).unwrap();
            let change = change.clone();
            thread::spawn(move || -> io::Result<()> {
                loop {
                    agent.write_all(&read_frame(&mut client)?)?;
                    let mut response = read_frame(&mut agent)?;
                    if response[4] == SIGN_RESPONSE {
                        change(&mut response);
                    }
                    client.write_all(&response)?;
                }
            });
        }
    });
    socket
}

/// Reads one message of the agent protocol, with its length prefix.
fn read_frame(stream: &mut UnixStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut frame = length.to_vec();
    stream.take(u32::from_be_bytes(length).into()).read_to_end(&mut frame)?;
    Ok(frame)
}
