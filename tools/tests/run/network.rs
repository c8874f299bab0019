//! Fixture: a development network in a temporary folder. Its nodes are stopped on drop.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{CommandOutput, command, node_program, said, text};

/// The folder of a development network.
pub(crate) struct Network(tempfile::TempDir);

impl Network {
    /// Starts `nodes` nodes and checks that one of them is the leader.
    pub(crate) fn up(nodes: u32) -> Self {
        let network = Self::none();
        let count = nodes.to_string();
        let up = network.quipu(&["network", "up", "--nodes", &count, "--detach"]);
        let up = up.expect(0).json();
        let roles: Vec<&Value> = listed(&up).iter().map(|node| &node["role"]).collect();
        assert_eq!(roles.iter().filter(|role| **role == "leader").count(), 1, "{roles:?}");
        network
    }

    /// A folder with nothing in it.
    pub(crate) fn none() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    pub(crate) fn dir(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir().join(name)
    }

    /// `quipu` for this network, in JSON.
    pub(crate) fn quipu(&self, words: &[&str]) -> CommandOutput {
        said(&mut self.command(words))
    }

    pub(crate) fn command(&self, words: &[&str]) -> Command {
        self.plain(&[&["--output", "json"], words].concat())
    }

    /// Builds a `quipu` command for this network, with text output.
    pub(crate) fn plain(&self, words: &[&str]) -> Command {
        let mut command = command(self.dir(), words);
        command
            .env("QUIPU_NETWORK", self.dir())
            .env("QUIPU_NODE_BIN", node_program());
        command
    }

    /// Returns the status of each node.
    pub(crate) fn status(&self) -> Vec<Value> {
        listed(&self.quipu(&["network", "status"]).expect(0).json()).clone()
    }

    pub(crate) fn leader(&self) -> String {
        let begun = Instant::now();
        loop {
            let nodes = self.status();
            if let Some(leader) = nodes.iter().find(|node| node["role"] == "leader") {
                return text(&leader["name"]);
            }
            assert!(begun.elapsed() < Duration::from_secs(60), "no leader: {nodes:?}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Stops everything.
    pub(crate) fn down(&self) {
        let down = self.quipu(&["network", "down"]).expect(0).json();
        let stopped = |node: &Value| node["role"] == "stopped" && node["pid"].is_null();
        assert!(listed(&down).iter().all(stopped), "{down}");
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let _ended = self.quipu(&["network", "down"]);
    }
}

/// Returns the nodes in the output of a `network` subcommand.
pub(crate) fn listed(answer: &Value) -> &Vec<Value> {
    answer["nodes"].as_array().unwrap()
}
