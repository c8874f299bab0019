//! Reads the status and the metrics of programs on this machine.

use std::str::FromStr;

use anyhow::{Context, ensure};
use quipu_testkit::http::{self, Response};
use serde_json::Value;

use super::report::field;

/// The URL of the API of a node in the output of `quipu network`.
pub(super) fn address(node: &Value) -> Option<String> {
    Some(node.get("http")?.as_str()?.to_owned())
}

/// Requests `path`, and returns the response if it is a success.
pub(super) fn get(address: &str, path: &str) -> anyhow::Result<Response> {
    let response = http::request(address, &format!("GET {path}"), &[], b"");
    let response = response.with_context(|| format!("no response from {address}"))?;
    ensure!(response.status == 200, "unexpected response {response:?}");
    Ok(response)
}

/// The last block that the node at `address` has executed.
pub(super) fn executed_height(address: &str) -> anyhow::Result<u64> {
    let height = field(&get(address, "/v1/status")?.json(), "/executed").parse();
    height.with_context(|| format!("the status of {address} has no executed height"))
}

/// The first sample of the metric `name` that is served at `address`.
pub(super) fn metric<T: FromStr>(address: &str, name: &str) -> anyhow::Result<T> {
    let text = get(address, "/metrics")?.text();
    let sample = text.lines().find(|line| line.split(['{', ' ']).next() == Some(name));
    let value = sample.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    value.with_context(|| format!("{address} does not report {name}"))
}
