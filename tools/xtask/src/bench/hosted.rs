//! The workloads `gateway-hosted` and `gateway-streams`: many hosted members, each with its own part of one namespace,
//! send signed puts through one gateway. A fifth of them have an open stream.

use std::cell::RefCell;
use std::fs;
use std::process::Command;
use std::thread;
use std::time::Instant;

use anyhow::Context as _;
use quipu_testkit::http::Connection;
use serde_json::Value;

use super::gateway::{CALLERS, RunningGateway};
use super::report::field;
use super::testbed::Testbed;
use crate::{command, setup};

/// The number of members at the usual `--size`.
const MEMBERS: u64 = 1000;
/// The puts that are signed in advance for each second of a turn.
const MAX_RATE: u64 = 20_000;

/// The streams watch the namespace `watched`: `default`, which gets the puts, or the quiet `recalls`.
pub(super) fn measure(testbed: &Testbed<'_>, watched: &str) -> anyhow::Result<Value> {
    let members = testbed.sized(MEMBERS).clamp(1, MEMBERS);
    let signed = prepare(testbed, members)?;
    let gateway = RunningGateway::start(testbed, &[]);
    for member in 0..members / 5 {
        let bearer = format!("Bearer token-{member}");
        let path = format!("/v1/events?namespace={watched}");
        let mut stream = Connection::open(&gateway.address)?.subscribe(&path, &[("Authorization", &bearer)]);
        // It reads until the gateway has ended.
        thread::spawn(move || stream.is_ended());
    }
    let mut rest = signed.as_slice();
    let transactions = std::iter::from_fn(|| {
        let (length, others) = rest.split_first_chunk()?;
        let (transaction, others) = others.split_at_checked(u32::from_be_bytes(*length).try_into().ok()?)?;
        rest = others;
        Some(transaction)
    });
    let puts = RefCell::new(transactions.zip((0..members).cycle()));
    gateway.measure(testbed, CALLERS, |connection| {
        let (transaction, member) = puts.borrow_mut().next().context("the signed puts ran out; raise MAX_RATE")?;
        let bearer = format!("Bearer token-{member}");
        let headers = [("Authorization", bearer.as_str()), ("Content-Type", "application/octet-stream")];
        let sent = Instant::now();
        connection.send("POST /v1/transactions", &headers, transaction);
        Ok(sent)
    })
}

/// Adds the members and their tokens, and returns their signed puts.
fn prepare(testbed: &Testbed<'_>, members: u64) -> anyhow::Result<Vec<u8>> {
    let network = &testbed.network;
    let dir = RunningGateway::dir(testbed);
    fs::create_dir_all(&dir)?;
    let path = |name| dir.join(name).to_string_lossy().into_owned();
    network.run(&["key", "generate", &path("host.key")])?;
    network.run(&["member", "add", "host", &path("host.key")])?;
    network.run(&["namespace", "add", "recalls", "--writers", "member:client"])?;
    let id = field(&network.run(&["network", "status"])?, "/network");
    let puts = MAX_RATE.saturating_mul(testbed.seconds.into());
    let packages = setup::python::environment(&setup::target_directory(testbed.root)?).remove("PYTHONPATH");
    let packages = packages.or_else(|| std::env::var("PYTHONPATH").ok()).unwrap_or_default();
    let mut python = Command::new("python3");
    python.env("PYTHONPATH", format!("{}:{packages}", testbed.root.join("tools/clients/python").display()));
    python.arg("-B").arg(testbed.root.join("tools/xtask/src/bench/hosted_members.py")).arg(&dir);
    command::run(python.args([id, members.to_string(), puts.to_string()]))
        .context("cannot sign the puts; `cargo xtask setup` installs the Python packages")?;
    network.run(&["member", "add", "--file", &path("members.json"), "--role", "writer", "--role", "quipu.hosted"])?;
    Ok(fs::read(dir.join("puts"))?)
}
