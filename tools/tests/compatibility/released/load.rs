//! Continuous write load from both the released CLI and today's, with a record of every acknowledged write.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use quipu_testkit::wait_for;

use super::released_cli;
use crate::run::bursts::Bursts;
use crate::run::network::Network;
use crate::run::{number, said, text};

const WRITERS: [&str; 2] = ["released", "current"];

/// An acknowledged write. Each has a key of its own, and its value equals its key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Write {
    pub(super) key: String,
    pub(super) id: String,
    pub(super) height: u64,
}

/// The state that the writer threads share with the test.
#[derive(Default)]
pub(super) struct Load {
    /// One list per entry of [`WRITERS`].
    acknowledged: Mutex<[Vec<Write>; 2]>,
    failures: Mutex<Vec<String>>,
    stopped: AtomicBool,
}

/// Stops the writers when dropped, so that a failed assertion does not leave them running.
struct StopOnDrop<'a>(&'a Load);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.stopped.store(true, Ordering::Relaxed);
    }
}

impl Load {
    /// Writes continuously while `scenario` runs, and returns all writes. Panics if any write fails.
    pub(super) fn during(network: &Network, scenario: impl FnOnce(&Self)) -> Vec<Write> {
        let load = &Self::default();
        let bursts = Bursts::start(&network.path("genesis.toml"), &network.path("client.key"));
        std::thread::scope(|scope| {
            let _stop = StopOnDrop(load);
            for writer in 0..WRITERS.len() {
                scope.spawn(move || load.write_until_stopped(network, writer));
            }
            scenario(load);
        });
        bursts.finish();
        load.assert_no_failures();
        load.acknowledged.lock().unwrap().concat()
    }

    /// Waits until each writer has had `count` more writes acknowledged. Returns the greatest height so far.
    pub(super) fn wait_for_writes(&self, count: usize) -> u64 {
        let before = self.acknowledged.lock().unwrap().each_ref().map(Vec::len);
        wait_for("both writers make progress", || {
            self.assert_no_failures();
            let writes = self.acknowledged.lock().unwrap();
            let now = writes.each_ref().map(Vec::len);
            if now.iter().zip(before).all(|(now, before)| *now >= before + count) {
                Ok(writes.iter().flatten().map(|write| write.height).max().unwrap())
            } else {
                Err(format!("{before:?} writes before, {now:?} now"))
            }
        })
    }

    fn write_until_stopped(&self, network: &Network, writer: usize) {
        let name = WRITERS[writer];
        for sequence in (0_u64..).take_while(|_| !self.stopped.load(Ordering::Relaxed)) {
            let key = format!("{name}/{sequence}");
            let arguments = ["tx", "put", &key, &key, "--timeout", "60s"];
            let result = match name {
                "released" => said(&mut released_cli(network, &arguments)),
                _ => network.quipu(&arguments),
            };
            if result.code != Some(0) {
                self.failures.lock().unwrap().push(format!("{key}: {}", result.err));
                return;
            }
            let receipt = result.json();
            let id = text(&receipt["id"]);
            let height = number(&receipt["height"]);
            self.acknowledged.lock().unwrap()[writer].push(Write { key, id, height });
        }
    }

    fn assert_no_failures(&self) {
        let failures = self.failures.lock().unwrap().clone();
        assert!(failures.is_empty(), "writes failed: {failures:?}");
    }
}
