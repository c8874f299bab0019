//! The workload `failover`: how long writes stop when the leader dies. The time includes the start of `quipu tx put`.

use std::time::Instant;

use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::report::field;
use super::testbed::Testbed;

pub(super) fn measure(Testbed { network, .. }: &Testbed<'_>) -> anyhow::Result<Value> {
    let status = network.run(&["network", "status"])?;
    let mut nodes = status.get("nodes").and_then(Value::as_array).into_iter().flatten();
    let leader = nodes.find(|node| field(node, "/role") == "leader");
    let pid = leader.and_then(|leader| Pid::from_raw(field(leader, "/pid").parse().ok()?));
    let pid = pid.with_context(|| format!("the network has no leader to kill: {status}"))?;
    let killed = Instant::now();
    kill_process(pid, Signal::KILL)?;
    network.run(&["tx", "put", "bench/failover", "x"])?;
    Ok(json!({"figures": {"until writes resume, ms": killed.elapsed().as_secs_f64() * 1000.0}}))
}
