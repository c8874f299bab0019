//! Measures how long a node takes to recover from `kill -9`.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use serde_json::Value;

use super::http::{self, executed_height};
use super::network::{Network, patient_timeout};
use super::report::field;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Kills a follower and starts it again. Returns the time from the signal until it has executed its former height.
///
/// A follower is chosen so that the time includes no election.
pub(super) fn measure(network: &Network) -> anyhow::Result<Duration> {
    let status = network.run(&["network", "status"])?;
    let mut nodes = status.get("nodes").and_then(Value::as_array).into_iter().flatten();
    let follower = nodes.find(|node| field(node, "/role") == "follower");
    let follower = follower.with_context(|| format!("the network has no follower to kill: {status}"))?;
    let name = field(follower, "/name");
    let address = http::address(follower).with_context(|| format!("{name} has no HTTP address"))?;
    let pid = field(follower, "/pid").parse().ok().and_then(Pid::from_raw);
    let process = pidfd_open(pid.with_context(|| format!("{name} has no process"))?, PidfdFlags::empty())?;
    let former_height = executed_height(&address)?;

    // `quipu network stop --kill` would add the time in which it waits for the status of the dead node.
    let killed = Instant::now();
    pidfd_send_signal(&process, Signal::KILL)?;
    poll(&mut [PollFd::new(&process, PollFlags::IN)], None)?;
    thread::scope(|scope| {
        // The command waits for more than the former height, and polls less often.
        let starting = scope.spawn(|| network.run(&["network", "start", &name, &patient_timeout()]));
        let has_recovered = || executed_height(&address).is_ok_and(|height| height >= former_height);
        while !starting.is_finished() && !has_recovered() {
            thread::sleep(POLL_INTERVAL);
        }
        let elapsed = killed.elapsed();
        starting.join().ok().context("the thread of the restart panicked")??;
        ensure!(has_recovered(), "{name} has restarted, but is below its former height {former_height}");
        Ok(elapsed)
    })
}
