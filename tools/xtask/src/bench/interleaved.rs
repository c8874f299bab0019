//! Keeps how two builds are compared on a machine whose speed changes by the second: each has a network, and their
//! clients take short turns, so that both meet the same machine.
//!
//! Invariant: one client runs at a time, the other is stopped by a signal. Rates and the slowest answers have those
//! pauses in them and are not shown; processor time has what a network takes while it is idle.

use std::fs::File;
use std::path::Path;
use std::process::Child;
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::compare::Place;
use super::{ask, program};

/// Long beside a put, short beside the changes of the machine.
const TURN: Duration = Duration::from_millis(150);
/// What each client does. It ends within a minute: after that, the scrubbers of the idle network would be at work.
const LOAD: [&str; 5] = ["bench", "--clients", "1", "--transactions", "5000"];
/// What pauses leave as it is.
const FIGURES: [(&str, Place); 3] = [
    ("p50, us", Place::Here("/latency_us/p50")),
    ("p90, us", Place::Here("/latency_us/p90")),
    (
        "cpu us a transaction, all processes",
        Place::InAll("cpu_us_per_transaction"),
    ),
];

/// A running client. One that is dropped is killed: stopped, it would stay for ever.
struct Client(Child);

impl Client {
    /// Sends a signal unless it has ended; answers with whether it has not.
    fn signal(&mut self, signal: Signal) -> anyhow::Result<bool> {
        if let Some(status) = self.0.try_wait()? {
            ensure!(status.success(), "a client failed: {status}");
            return Ok(false);
        }
        kill_process(Pid::from_child(&self.0), signal)?;
        Ok(true)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ended_already = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// Lays a single client's puts with the program `ours` beside those with `other`, on networks in `folder`.
pub(super) fn run(other: &Path, ours: &Path, folder: &Path) -> anyhow::Result<()> {
    let builds = [(other, folder.join("other")), (ours, folder.join("ours"))];
    println!("\n== 3 nodes, put, 1 client, in turns of {TURN:?}");
    for (quipu, network) in &builds {
        ask(quipu, network, &["network", "up", "--detach", "--dir"], Some(network))?;
    }
    let mut clients = Vec::new();
    for (quipu, network) in &builds {
        let report = File::create(network.with_extension("json"))?;
        clients.push(Client(program(quipu, network).args(LOAD).stdout(report).spawn()?));
    }
    take_turns(&mut clients)?;
    let [other, ours] = builds.map(|(_, network)| super::compare::read(&network.with_extension("json")));
    print(&other?, &ours?)
}

/// Lets one run after the other, until all have ended.
fn take_turns(clients: &mut [Client]) -> anyhow::Result<()> {
    for client in &mut *clients {
        client.signal(Signal::STOP)?;
    }
    let mut goes_on = true;
    while std::mem::take(&mut goes_on) {
        for client in &mut *clients {
            if client.signal(Signal::CONT)? {
                thread::sleep(TURN);
                goes_on |= client.signal(Signal::STOP)?;
            }
        }
    }
    Ok(())
}

fn print(other: &Value, ours: &Value) -> anyhow::Result<()> {
    println!("{:36} {:>10} {:>10}", "", "other", "ours");
    for (figure, place) in &FIGURES {
        let both = place.read(other).zip(place.read(ours));
        let (other, ours) = both.with_context(|| format!("a report has no '{figure}'"))?;
        println!("{figure:36} {other:>10.0} {ours:>10.0}  x {:.2}", ours / other);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Ends well once it and the other one have seen each other stopped.
    const WATCH: &str = r#"
echo $$ >"$0"
for look in $(seq 500); do
    [ -s "$1" ] && grep -qs stopped "/proc/$(cat "$1")/status" && : >"$0.saw"
    [ -e "$0.saw" ] && [ -e "$1.saw" ] && exit 0
    sleep 0.02
done
exit 1
"#;

    #[test]
    fn each_runs_while_the_other_is_stopped_and_a_failure_is_told() {
        let dir = tempfile::tempdir().unwrap();
        let shell = |words: &[&str]| {
            Client(
                Command::new("sh")
                    .arg("-c")
                    .args(words)
                    .current_dir(&dir)
                    .spawn()
                    .unwrap(),
            )
        };
        take_turns(&mut [shell(&[WATCH, "a", "b"]), shell(&[WATCH, "b", "a"])]).unwrap();
        let error = take_turns(&mut [shell(&["exit 0"]), shell(&["exit 5"])]).unwrap_err();
        assert_eq!(error.to_string(), "a client failed: exit status: 5");
    }
}
