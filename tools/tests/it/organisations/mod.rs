//! Fixture: a local network of organisations, each with its own node and keys.
#![allow(dead_code, reason = "each file takes what it needs")]
#![allow(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "test code: a panic is a finding"
)]

use std::collections::BTreeMap;
use std::path::PathBuf;

use quipu_testkit::Process;
use serde_json::Value;

use crate::run::daemon;
use crate::run::{CommandOutput, command, said};

/// Local nodes, each in a folder named after it, and the seed nodes through which commands reach them.
pub(crate) struct Network {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) running: BTreeMap<String, Process>,
    /// `KEY@HOST:PORT` of a node that the genesis may not know.
    pub(crate) contacts: Vec<String>,
}

impl Network {
    /// Creates a network with one node per organisation. Two organisations must approve a change, if there are two.
    pub(crate) fn found(organisations: &[&str]) -> Self {
        Self::found_with(organisations, &[])
    }

    /// Like [`Self::found`], with additional arguments for `genesis new`.
    pub(crate) fn found_with(organisations: &[&str], words: &[&str]) -> Self {
        let mut network = Self {
            dir: tempfile::tempdir().unwrap(),
            running: BTreeMap::new(),
            contacts: Vec::new(),
        };
        let files: Vec<String> = organisations.iter().map(|name| format!("{name}.toml")).collect();
        for (name, file) in organisations.iter().zip(&files) {
            let (administrator, node) = (format!("{name}.key"), format!("{name}/node.pub.toml"));
            network.quipu(&["key", "generate", &administrator]).expect(0);
            network.init(name);
            let member = format!("clerk-{name}=clerk-{name}.key:writer");
            network
                .quipu(&["key", "generate", &format!("clerk-{name}.key")])
                .expect(0);
            let words = ["genesis", "organisation", name, "--administrator", &administrator];
            let more = ["--member", &member, "--node", &node, "--out", file];
            network.quipu(&[&words[..], &more].concat()).expect(0);
        }
        let files: Vec<&str> = files.iter().map(String::as_str).collect();
        let approvals = organisations.len().min(2).to_string();
        let new = [
            "genesis",
            "new",
            "--name",
            "andes",
            "--approvals",
            &approvals,
            "--out",
            "genesis.toml",
        ];
        network.quipu(&[&new[..], words, &files].concat()).expect(0);
        for name in organisations {
            let key = format!("{name}.key");
            network
                .quipu(&["genesis", "sign", "genesis.toml", "--key", &key])
                .expect(0);
        }
        organisations.iter().for_each(|name| network.start(name));
        network
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn quipu(&self, words: &[&str]) -> CommandOutput {
        let mut command = command(self.dir.path(), &[&["--output", "json"], words].concat());
        command
            .env("QUIPU_NETWORK", "genesis.toml")
            .env("QUIPU_KEY", "clerk-acme.key")
            .env("QUIPU_CONTACTS", self.contacts.join(","));
        said(&mut command)
    }

    pub(crate) fn daemon(&self, words: &[&str]) -> CommandOutput {
        daemon::daemon(self.dir.path(), words)
    }

    pub(crate) fn init(&self, name: &str) {
        daemon::init(self.dir.path(), name);
    }

    pub(crate) fn start(&mut self, name: &str) {
        let node = daemon::start(self.dir.path(), name);
        self.running.insert(name.to_owned(), node);
    }

    pub(crate) fn stop(&mut self, name: &str) {
        self.running.remove(name).unwrap().stop();
    }

    /// Simulates the loss of a machine and its disk.
    pub(crate) fn destroy(&mut self, name: &str) {
        drop(self.running.remove(name).unwrap());
        std::fs::remove_dir_all(self.path(name)).unwrap();
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn ok(&self, words: &[&str]) -> Value {
        self.quipu(words).expect(0).json()
    }

    /// The same for a change that two organisations approve.
    #[track_caller]
    pub(crate) fn change(&self, words: &[&str]) -> Value {
        let approving = ["--administrator", "acme.key", "--administrator", "bank.key"];
        self.ok(&[words, &approving].concat())
    }

    /// Stops all nodes and verifies each store against the genesis alone.
    pub(crate) fn verify(&mut self, names: &[&str]) -> Vec<Value> {
        std::mem::take(&mut self.running).values().for_each(Process::stop);
        let verify = |name: &&str| {
            self.quipu(&["verify", name, "--genesis", "genesis.toml"])
                .expect(0)
                .json()
        };
        names.iter().map(verify).collect()
    }

    /// Asserts that no node has recorded evidence of misbehaviour.
    fn assert_no_node_is_accused(&self) {
        let nodes = std::fs::read_dir(self.dir.path())
            .unwrap()
            .map(|node| node.unwrap().path());
        for node in nodes.filter(|path| path.is_dir()) {
            let mut files = std::fs::read_dir(node).unwrap().map(|file| file.unwrap().path());
            let evidence = files.find(|file| file.file_name().unwrap().to_string_lossy().starts_with("evidence-"));
            assert_eq!(evidence, None, "an honest node is accused");
        }
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.running.clear();
        if !std::thread::panicking() {
            self.assert_no_node_is_accused();
        }
    }
}
