//! `quipu gateway` against real nodes. This file has the harness: the process, and a minimal HTTP client.

mod auth;
mod examples;
pub(crate) mod once;
mod private;
mod reads;
mod server;
mod writes;

use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quipu_testkit::{Process, reserve_address};
use serde_json::Value;

use crate::run::command;
use crate::run::network::{Network, create_ledger};

const STARTED: &str = "the gateway has started";

/// A gateway on a reserved port. It is killed on drop.
pub(crate) struct Gateway {
    pub(crate) process: Process,
    pub(crate) address: SocketAddr,
    /// The token that requests carry: at first the development token, or empty if there is none.
    pub(crate) token: String,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: Vec<u8>,
}

impl Gateway {
    pub(crate) fn start(network: &Path, dir: &Path, args: &[&str]) -> Self {
        let mut command = command(dir.parent().unwrap(), &["gateway"]);
        command.env("QUIPU_NETWORK", network).args(args);
        Self::spawn(command, dir)
    }

    /// Runs a `quipu gateway` command, to which it adds `--dir` and `--listen`.
    pub(crate) fn spawn(mut command: Command, dir: &Path) -> Self {
        let (address, log) = (reserve_address(), dir.with_extension("log"));
        let starts = fs::read_to_string(&log).unwrap_or_default().matches(STARTED).count();
        command.arg("--dir").arg(dir).args(["--listen", &address.to_string()]);
        let process = Process::spawn(command, &log);
        process.wait_until(STARTED, || process.log().matches(STARTED).count() > starts);
        let token = fs::read_to_string(dir.join("token"))
            .unwrap_or_default()
            .trim()
            .to_owned();
        Self {
            process,
            address,
            token,
        }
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
        self.process
            .wait_until(STARTED, || self.log().matches(STARTED).count() > starts);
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
        try_send(self.address, method, path, &all, body).unwrap()
    }
}

/// Two running shards of one node each, which can be restarted.
pub(crate) fn two_shards() -> Network {
    let network = Network::none();
    for name in ["shard1", "shard2"] {
        create_ledger(&network.path(name), name, 1, &[network.dir(), &network.path(name)]);
    }
    network.ok("network up --shards 2 --nodes 1 --detach");
    network
}

/// Sends one request with only these headers. It uses HTTP/1.0, so the response is never chunked.
pub(crate) fn try_send(
    address: SocketAddr,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<Response> {
    let mut head = format!(
        "{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {}\r\n",
        body.len()
    );
    head.extend(headers.iter().flat_map(|(name, value)| [*name, ": ", *value, "\r\n"]));
    let (mut stream, mut bytes) = (TcpStream::connect(address)?, Vec::new());
    stream.set_read_timeout(Some(Duration::from_secs(120)))?;
    stream.write_all(&[head.as_bytes(), b"\r\n", body].concat())?;
    stream.read_to_end(&mut bytes)?;
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n");
    let body = bytes.split_off(end.ok_or(io::ErrorKind::UnexpectedEof)? + 4);
    let head = String::from_utf8(bytes).unwrap();
    let status = head[9..12].parse().unwrap();
    Ok(Response { status, head, body })
}

impl Response {
    #[track_caller]
    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap()
    }

    /// Checks the status, and returns the JSON.
    #[track_caller]
    pub(crate) fn expect(&self, status: u16) -> Value {
        assert_eq!(self.status, status, "{}", String::from_utf8_lossy(&self.body));
        self.json()
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(": "));
        Some(headers.find(|(given, _)| given.eq_ignore_ascii_case(name))?.1)
    }
}
