//! A minimal HTTP/1.1 client for a node's API on this machine.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use super::report::field;

pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The `host:port` of the API of a node in the output of `quipu network`.
pub(super) fn address(node: &Value) -> Option<String> {
    Some(node.get("http")?.as_str()?.strip_prefix("http://")?.to_owned())
}

pub(super) fn connect(node: &str) -> anyhow::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(node).with_context(|| format!("cannot connect to {node}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    Ok(BufReader::new(stream))
}

/// Requests `path`, and returns the body of a successful response.
pub(super) fn get(stream: &mut BufReader<TcpStream>, path: &str) -> anyhow::Result<Vec<u8>> {
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    stream.get_mut().write_all(request.as_bytes())?;
    let mut body = vec![0; read_head(stream)?];
    stream.read_exact(&mut body)?;
    Ok(body)
}

/// Reads the head of a successful response, and returns the length of its body.
pub(super) fn read_head(stream: &mut BufReader<TcpStream>) -> anyhow::Result<usize> {
    let (mut length, mut text) = (0, String::new());
    stream.read_line(&mut text)?;
    ensure!(
        text.starts_with("HTTP/1.1 200"),
        "unexpected response '{}'",
        text.trim_end()
    );
    while text != "\r\n" {
        text.clear();
        ensure!(
            stream.read_line(&mut text)? > 0,
            "the connection closed within the response headers"
        );
        if let Some(value) = text.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    Ok(length)
}

/// The last block that the node at `address` has executed.
pub(super) fn executed_height(address: &str) -> anyhow::Result<u64> {
    let status: Value = serde_json::from_slice(&get(&mut connect(address)?, "/v1/status")?)?;
    let height = field(&status, "/executed").parse();
    height.with_context(|| format!("the status of {address} has no executed height"))
}

/// The first sample of the metric `name` that is served at `address`.
pub(super) fn metric<T: FromStr>(address: &str, name: &str) -> anyhow::Result<T> {
    let text = String::from_utf8(get(&mut connect(address)?, "/metrics")?)?;
    let sample = text.lines().find(|line| line.split(['{', ' ']).next() == Some(name));
    let value = sample.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    value.with_context(|| format!("{address} does not report {name}"))
}
