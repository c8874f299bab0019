//! Watches the processes of a network's nodes, to count the writes and the memory that follow the end of a load.

use std::time::Duration;

use anyhow::Context;
use procfs::process::Process;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::http;
use super::network::{Network, PATIENCE};
use super::report::field;
use super::usage::cpu_seconds_of;
use crate::command::wait_until;

/// Short, because a process's counters disappear with it, and the last reading must come after its last flush.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Nodes count as idle after `IDLE_CHECKS` checks in a row, this far apart. A store looks for tables to compact as often.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_CHECKS: u32 = 3;
/// How the names of the threads that flush and compact begin.
const STORE_THREADS: [&str; 3] = ["rocksdb", "compactor", "prefetch"];

/// What a process has used since its start.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) pid: i32,
    /// The bytes that it has sent to the disk, or left in the page cache for the kernel to write.
    pub(super) written: u64,
    pub(super) peak_kib: u64,
}

/// The running nodes of a network.
pub(super) struct Nodes {
    processes: Vec<Process>,
    /// The addresses of their HTTP APIs.
    addresses: Vec<String>,
}

impl Nodes {
    /// Fails unless every node is running.
    pub(super) fn of(network: &Network) -> anyhow::Result<Self> {
        let status = network.run(&["network", "status"])?;
        let open = |node: &Value| {
            let process = field(node, "/pid").parse().ok().and_then(|pid| Process::new(pid).ok());
            let found = process.zip(http::address(node));
            found.with_context(|| format!("{} is not running", field(node, "/name")))
        };
        let nodes = status.get("nodes").and_then(Value::as_array).into_iter().flatten();
        let (processes, addresses) = nodes.map(open).collect::<anyhow::Result<_>>()?;
        Ok(Self { processes, addresses })
    }

    /// Waits until all nodes have executed the same blocks, and none writes, flushes or compacts.
    pub(super) fn wait_until_idle(&self) -> anyhow::Result<Vec<Usage>> {
        let mut latest = Vec::<Usage>::new();
        let mut idle_checks = 0_u32;
        wait_until("the nodes are idle", PATIENCE, IDLE_INTERVAL, || {
            let previous = std::mem::replace(&mut latest, self.usage()?);
            let written = |usage: &Usage| usage.written;
            let is_idle = previous.iter().map(written).eq(latest.iter().map(written))
                && !self.processes.iter().any(has_busy_store)
                && self.have_one_height();
            idle_checks = if is_idle { idle_checks.saturating_add(1) } else { 0 };
            Ok(idle_checks >= IDLE_CHECKS)
        })?;
        Ok(latest)
    }

    /// Waits until the nodes are idle, and stops them, which flushes their stores. Returns their last usage.
    ///
    /// `quipu network down` would kill a node that takes long to stop.
    pub(super) fn stop(self) -> anyhow::Result<Vec<Usage>> {
        let mut latest = self.wait_until_idle()?;
        for pid in self.processes.iter().filter_map(|process| Pid::from_raw(process.pid)) {
            kill_process(pid, Signal::TERM)?;
        }
        wait_until("the nodes have stopped", PATIENCE, POLL_INTERVAL, || {
            for (process, latest) in self.processes.iter().zip(&mut latest) {
                *latest = usage(process).unwrap_or(*latest);
            }
            Ok(!self.processes.iter().any(Process::is_alive))
        })?;
        Ok(latest)
    }

    pub(super) fn usage(&self) -> anyhow::Result<Vec<Usage>> {
        let read =
            |process| usage(process).with_context(|| format!("the node with process id {} has ended", process.pid));
        self.processes.iter().map(read).collect()
    }

    /// The mean CPU time that the nodes have used since their start.
    pub(super) fn mean_cpu_seconds(&self) -> anyhow::Result<f64> {
        let each = self.processes.iter().map(|process| cpu_seconds_of(process.pid.try_into()?));
        Ok(each.sum::<anyhow::Result<f64>>()? / self.processes.len() as f64)
    }

    /// The last block that any of the nodes has executed.
    pub(super) fn greatest_height(&self) -> anyhow::Result<u64> {
        let mut heights = self.addresses.iter().map(|address| http::executed_height(address));
        heights.try_fold(0, |greatest, height| Ok(height?.max(greatest)))
    }

    fn have_one_height(&self) -> bool {
        let mut heights = Vec::from_iter(self.addresses.iter().map(|address| http::executed_height(address).ok()));
        heights.dedup();
        matches!(heights.as_slice(), [Some(_)])
    }
}

fn usage(process: &Process) -> Option<Usage> {
    let io = process.io().ok()?;
    Some(Usage {
        pid: process.pid,
        written: io.write_bytes.saturating_sub(io.cancelled_write_bytes),
        peak_kib: process.status().ok()?.vmhwm?,
    })
}

/// Whether a thread that flushes, compacts or prefetches is running, or waiting for the disk.
fn has_busy_store(process: &Process) -> bool {
    let threads = process.tasks().into_iter().flatten();
    let mut threads = threads.filter_map(|thread| thread.ok()?.stat().ok());
    threads.any(|thread| thread.state != 'S' && STORE_THREADS.iter().any(|name| thread.comm.starts_with(name)))
}
