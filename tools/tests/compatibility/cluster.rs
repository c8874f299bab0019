//! Today's `quipu-node` processes, running on the node directories of a fixture.

use std::fs::File;

use quipu_testkit::{Process, wait_for};
use serde_json::Value;

use crate::fixture::{Fixture, store_format};
use crate::run::network::listed;
use crate::run::{daemon, number, text};

/// The nodes of the fixtures of a release. The fixture of level 1 has only the first, and that of BFT has a fourth.
pub(crate) const NODES: [&str; 3] = ["node1", "node2", "node3"];

/// Running nodes. Dropping the cluster kills them.
pub(crate) struct Cluster<'a> {
    fixture: &'a Fixture,
    /// Each node's directory, relative to the fixture, and its process.
    nodes: Vec<(String, Process)>,
    /// Declared after `nodes`, so that the processes are gone before the lock is released.
    addresses: File,
}

impl<'a> Cluster<'a> {
    /// Starts the nodes in `folder` (`stopped` or `killed`), and waits until they are ready.
    pub(crate) fn start(fixture: &'a Fixture, folder: &str) -> Self {
        let mut cluster = Self { fixture, nodes: Vec::new(), addresses: fixture.lock_addresses() };
        for name in NODES.into_iter().chain(["node4"]) {
            let dir = format!("{folder}/{name}");
            if fixture.path(&dir).exists() {
                let path = fixture.path(&dir).join("node.toml");
                let config = std::fs::read_to_string(&path).unwrap();
                if name == "node1" && !config.starts_with("cores") {
                    std::fs::write(path, format!("cores = 16\n{config}")).unwrap();
                }
                cluster.start_node(&dir);
            }
        }
        cluster.wait_until_certified(1);
        cluster
    }

    /// Starts one more node, without waiting for it.
    pub(crate) fn start_node(&mut self, dir: &str) {
        self.nodes.push((dir.to_owned(), daemon::start(self.fixture.dir(), dir)));
    }

    /// Kills the node that runs in `dir`.
    pub(crate) fn kill_node(&mut self, dir: &str) {
        self.nodes.retain(|(running, _)| running != dir);
    }

    /// Commits a new transaction, stops the nodes, and checks that every node's copy verifies and contains it.
    ///
    /// The transaction overwrites a value that the release stored, which is where the chain formats differ.
    pub(crate) fn commit_and_verify(self) {
        let fixture = self.fixture;
        let put = fixture.quipu(&["tx", "put", "greeting", "hello today", "--wait", "certified"]);
        let put = put.expect(0).json();
        assert_eq!(put["status"], "applied");
        assert_eq!(fixture.ok("get greeting --proof")["value"], "hello today");
        let height = number(&put["height"]);
        self.wait_until_certified(height);

        let (dirs, nodes): (Vec<String>, Vec<Process>) = self.nodes.into_iter().unzip();
        stop_all(&nodes);
        drop(self.addresses);
        for dir in dirs {
            let report = fixture.verify(&dir, &format!("{height}:{}", text(&put["block"])));
            assert!(number(&report["executed"]) >= height, "{dir}: {report}");
            assert!(matches!(store_format(&fixture.path(&dir)), 5 | 6), "{dir} is not migrated");
        }
    }

    /// Waits until every node of the current membership has executed and certified the block at `height`.
    pub(crate) fn wait_until_certified(&self, height: u64) {
        wait_until_certified(height, || {
            self.nodes.iter().for_each(|(_, node)| node.assert_running());
            listed(&self.fixture.ok("network status")).clone()
        });
    }
}

/// Stops the processes at the same time, which is faster than one by one.
pub(crate) fn stop_all(processes: &[Process]) {
    std::thread::scope(|scope| {
        for process in processes {
            scope.spawn(|| process.stop());
        }
    });
}

/// Waits until there is a leader and every node has executed the block at `height` and knows a certificate for it.
///
/// `status` returns the `nodes` of `quipu network status`.
#[track_caller]
pub(crate) fn wait_until_certified(height: u64, status: impl Fn() -> Vec<Value>) {
    let reached = |value: &Value| !value.is_null() && number(value) >= height;
    wait_for(&format!("every node has executed and certified block {height}"), || {
        let nodes = status();
        let has_leader = nodes.iter().any(|node| node["role"] == "leader");
        let caught_up = |node: &Value| reached(&node["executed"]) && reached(&node["certified"]);
        (has_leader && nodes.iter().all(caught_up)).then_some(()).ok_or(nodes)
    });
}
