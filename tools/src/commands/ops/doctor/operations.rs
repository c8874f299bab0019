//! Requests to the operations endpoint of the running node. They get no answer unless it serves plain HTTP.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use quipu_node::start::PreparedNode;
use serde_json::Value;

/// The longest wait for the node.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of an answer.
const MAX_ANSWER_BYTES: u64 = 4 * 1024 * 1024;

/// The node's answer to `/readyz`.
pub(super) fn readiness(prepared: &PreparedNode) -> Option<Value> {
    serde_json::from_str(&get(prepared, "/readyz")?).ok()
}

/// The value of a metric that has no labels and counts whole units.
pub(super) fn metric(prepared: &PreparedNode, name: &str) -> Option<u64> {
    let metrics = get(prepared, "/metrics")?;
    let value = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    value.split('.').next()?.parse().ok()
}

fn get(prepared: &PreparedNode, path: &str) -> Option<String> {
    let operations = &prepared.config.operations;
    let address = operations.listen.filter(|_| operations.tls.is_none())?;
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT).ok()?;
    let mut answer = String::new();
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").ok()?;
    stream.take(MAX_ANSWER_BYTES).read_to_string(&mut answer).ok()?;
    Some(answer.split_once("\r\n\r\n")?.1.to_owned())
}
