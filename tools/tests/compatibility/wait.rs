//! Polling for conditions, with a deadline that allows for a heavily loaded machine.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::json::number;

const DEADLINE: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Calls `attempt` until it succeeds. At the deadline, panics with `condition` and the last error.
#[track_caller]
pub(crate) fn until<T>(condition: &str, mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(error) => assert!(start.elapsed() < DEADLINE, "timed out until {condition}: {error}"),
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits until there is a leader and every node has executed the block at `height` and knows a certificate for it.
///
/// `status` returns the `nodes` of `quipu network status`.
#[track_caller]
pub(crate) fn until_certified_everywhere(height: u64, status: impl Fn() -> Vec<Value>) {
    let reached = |value: &Value| !value.is_null() && number(value) >= height;
    until(&format!("every node has executed and certified block {height}"), || {
        let nodes = status();
        let has_leader = nodes.iter().any(|node| node["role"] == "leader");
        let caught_up = |node: &Value| reached(&node["executed"]) && reached(&node["certified"]);
        if has_leader && nodes.iter().all(caught_up) {
            Ok(())
        } else {
            Err(Value::from(nodes).to_string())
        }
    });
}
