//! `quipu gateway` against real nodes. This file has the harness for its process.

mod access_log;
mod auth;
mod examples;
pub(crate) mod hosted;
pub(crate) mod once;
mod openapi;
mod own_part;
mod private;
mod reads;
mod released_requests;
mod server;
mod writes;

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use quipu_testkit::http::{self, Response};
use quipu_testkit::{Process, reserve_address};
use serde_json::Value;

use crate::run::command;
use crate::run::network::Network;

const STARTED: &str = "the gateway has started";

/// A gateway on a reserved port. It is killed on drop.
pub(crate) struct Gateway {
    pub(crate) process: Process,
    pub(crate) address: SocketAddr,
    /// The token that requests carry: at first the development token, or empty if there is none.
    pub(crate) token: String,
}

impl Gateway {
    pub(crate) fn start(network: &Path, dir: &Path, args: &[&str]) -> Self {
        let mut command = command(dir.parent().unwrap(), &["gateway"]);
        command.env("QUIPU_NETWORK", network).args(args);
        Self::spawn(command, dir)
    }

    /// Runs a `quipu gateway` command, to which it adds `--dir` and `--listen`.
    pub(crate) fn spawn(mut command: Command, dir: &Path) -> Self {
        let address = reserve_address();
        let log = dir.with_extension("log");
        let starts = fs::read_to_string(&log).unwrap_or_default().matches(STARTED).count();
        command.arg("--dir").arg(dir).args(["--listen", &address.to_string()]);
        let process = Process::spawn(command, &log);
        process.wait_until(STARTED, || process.log().matches(STARTED).count() > starts);
        let token = fs::read_to_string(dir.join("token")).unwrap_or_default().trim().to_owned();
        Self { process, address, token }
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub(crate) fn kill(&self) {
        self.process.kill();
    }

    pub(crate) fn restart(&mut self) {
        let starts = self.log().matches(STARTED).count();
        self.process.restart();
        self.process.wait_until(STARTED, || self.log().matches(STARTED).count() > starts);
    }

    pub(crate) fn log(&self) -> String {
        self.process.log()
    }

    pub(crate) fn get(&self, path: &str) -> Response {
        self.send("GET", path, &[], b"")
    }

    pub(crate) fn post(&self, path: &str, body: &Value) -> Response {
        self.send("POST", path, &[], body.to_string().as_bytes())
    }

    /// Adds the token and the JSON content type, unless `headers` has those headers.
    pub(crate) fn send(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &[u8]) -> Response {
        let bearer = format!("Bearer {}", self.token);
        let mut all = vec![("Authorization", bearer.as_str()), ("Content-Type", "application/json")];
        all.retain(|(name, _)| !headers.iter().any(|(given, _)| given.eq_ignore_ascii_case(name)));
        all.extend(headers);
        http::request(self.address, &format!("{method} {path}"), &all, body).unwrap()
    }
}

/// Two running shards of one node each, which can be restarted.
pub(crate) fn two_shards() -> Network {
    let network = Network::ledgers(&["shard1", "shard2"]);
    network.ok("network up --shards 2 --nodes 1 --detach");
    network
}
