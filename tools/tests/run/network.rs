//! Fixture: development networks in a temporary folder. Their nodes and archive peers are killed on drop.

use std::fs;
use std::ops::Deref;
use std::path::Path;
use std::process::Command;

use quipu_crypto::key::SecretKey;
use quipu_crypto::key_file;
use quipu_genesis::{NodeFile, development};
use quipu_ledger::block::{BFT_HEADER_VERSION, HEADER_VERSION};
use quipu_testkit::{is_bft, print_logs_on_failure, wait_for, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::folder::Folder;
use super::{CommandOutput, command, daemon, node_program, said, text, words};

/// The folder of a development network, or of several in its subfolders.
pub(crate) struct Network(Folder);

impl Deref for Network {
    type Target = Folder;

    fn deref(&self) -> &Folder {
        &self.0
    }
}

impl Network {
    /// Starts `nodes` nodes and checks that one of them is the leader.
    pub(crate) fn up(nodes: u32) -> Self {
        let network = Self::created(nodes);
        let up = network.ok("network up --detach");
        let roles: Vec<&Value> = listed(&up).iter().map(|node| &node["role"]).collect();
        assert_eq!(roles.iter().filter(|role| **role == "leader").count(), 1, "{roles:?}");
        network
    }

    /// Starts `shards` shards of one node each. Their ports are not reserved, so they cannot be restarted.
    pub(crate) fn sharded(shards: u32) -> Self {
        let network = Self::none();
        prepare_shards(network.dir(), shards, 1);
        network.ok(&format!("network up --shards {shards} --nodes 1 --detach"));
        network
    }

    /// A network of `nodes` nodes that have never run.
    pub(crate) fn created(nodes: u32) -> Self {
        let network = Self::none();
        create(network.dir(), nodes);
        network
    }

    /// Ledgers of one node in subfolders, with the same keys. They have never run, and can be restarted.
    pub(crate) fn ledgers(names: &[&str]) -> Self {
        let network = Self::none();
        for name in names {
            create_ledger(&network.path(name), name, 1, &[network.dir(), &network.path(name)]);
        }
        network
    }

    /// A folder with nothing in it.
    pub(crate) fn none() -> Self {
        Self(Folder::new())
    }

    /// Gives these archive peers reserved ports before `network up` draws some, so that they can be restarted.
    pub(crate) fn reserve_peer_ports(&self, peers: &[u8]) {
        for dir in peers.iter().map(|peer| self.path(&format!("peer{peer}"))) {
            fs::create_dir(&dir).unwrap();
            fs::write(dir.join("address"), daemon::free_address()).unwrap();
        }
    }

    /// Runs `quipu` for this network, with JSON output.
    pub(crate) fn quipu(&self, words: &[&str]) -> CommandOutput {
        said(&mut self.command(words))
    }

    /// Like [`Self::quipu`], with arguments that are separated by spaces.
    pub(crate) fn run(&self, line: &str) -> CommandOutput {
        self.quipu(&words(line))
    }

    /// Like [`Self::run`], with text output.
    pub(crate) fn run_text(&self, line: &str) -> CommandOutput {
        said(&mut self.plain(&words(line)))
    }

    /// Like [`Self::run`], for a command that must succeed. Returns its output.
    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> Value {
        self.run(line).expect(0).json()
    }

    /// Runs commands one after the other. Each must succeed.
    #[track_caller]
    pub(crate) fn ok_all(&self, lines: &[&str]) {
        for line in lines {
            self.ok(line);
        }
    }

    /// Builds a `quipu` command for this network, with JSON output.
    pub(crate) fn command(&self, words: &[&str]) -> Command {
        self.plain(&[&["--output", "json"], words].concat())
    }

    /// Builds a `quipu` command for this network, with text output.
    pub(crate) fn plain(&self, words: &[&str]) -> Command {
        let mut command = command(self.dir(), words);
        command.env("QUIPU_NETWORK", self.dir()).env("QUIPU_NODE_BIN", node_program());
        command
    }

    /// Returns the status of each node.
    pub(crate) fn status(&self) -> Vec<Value> {
        listed(&self.ok("network status")).clone()
    }

    /// Waits for a leader, and returns its name.
    pub(crate) fn leader(&self) -> String {
        text(&wait_for_leader(|| self.status())["name"])
    }

    /// Stops everything.
    pub(crate) fn down(&self) {
        let down = self.ok("network down");
        let stopped = |node: &Value| node["role"] == "stopped" && node["pid"].is_null();
        assert!(listed(&down).iter().all(stopped), "{down}");
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        kill_daemons(self.dir());
        print_logs_on_failure(self.dir());
    }
}

/// Creates what `quipu network up` would in `dir`, but with reserved ports. The command takes any free port, so another
/// test could take that of a stopped node. A test that restarts a node therefore creates its network here.
pub(crate) fn create(dir: &Path, nodes: u32) {
    create_ledger(dir, "development", nodes, &[dir]);
}

/// In a run on BFT, creates the ledgers for `network up --shards`, which would insist on four nodes in each.
pub(crate) fn prepare_shards(root: &Path, shards: u32, nodes: u32) {
    for name in (1..=shards).filter(|_| is_bft()).map(|number| format!("shard{number}")) {
        create_ledger(&root.join(&name), &name, nodes, &[root, &root.join(&name)]);
    }
}

/// The chain format of the networks that tests create.
pub(crate) fn chain_format() -> u8 {
    if is_bft() { BFT_HEADER_VERSION } else { HEADER_VERSION }
}

/// Like [`create`]. It puts the keys into each of `key_dirs`, and reuses those that the first already has.
pub(crate) fn create_ledger(dir: &Path, name: &str, nodes: u32, key_dirs: &[&Path]) {
    fs::create_dir_all(dir).unwrap();
    let nodes = Vec::from_iter((1..=nodes).map(|number| {
        daemon::init(dir, &format!("node{number}"));
        NodeFile::read(&dir.join(format!("node{number}/node.pub.toml"))).unwrap()
    }));
    let [administrator, client] = ["administrator.key", "client.key"].map(|file| {
        let key = key_file::read(&key_dirs[0].join(file), None).unwrap_or_else(|_| SecretKey::generate().unwrap());
        for path in key_dirs.iter().map(|dir| dir.join(file)).filter(|path| !path.exists()) {
            key_file::write(&path, &key, None).unwrap();
        }
        key
    });
    let now = quipu_node::clock::wall();
    let genesis =
        development::genesis_in_format(chain_format(), name, now, &nodes, &administrator, client.public()).unwrap();
    for folder in nodes.iter().map(|node| node.name.as_str()).chain([""]) {
        genesis.write(&dir.join(folder).join("genesis.toml")).unwrap();
    }
}

/// Kills the processes in the pid files below `dir`. `quipu network down` would take half a second for each network.
fn kill_daemons(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            kill_daemons(&path);
        } else if let Some(pid) = running_process(&path) {
            let _has_just_exited = kill_process(pid, Signal::KILL);
            wait_until("a killed process has exited", || running_process(&path).is_none());
        }
    }
}

/// The process in a pid file, if it runs. Its start time tells it from a later process with the same id.
fn running_process(file: &Path) -> Option<Pid> {
    file.extension().filter(|extension| *extension == "pid")?;
    let content = fs::read_to_string(file).ok()?;
    let mut fields = content.split(' ');
    let pid = fields.next()?.parse().ok()?;
    let stat = procfs::process::Process::new(pid).ok()?.stat().ok()?;
    let is_running = stat.starttime.to_string() == fields.next()? && !matches!(stat.state, 'Z' | 'X');
    Pid::from_raw(pid).filter(|_| is_running)
}

/// Returns the nodes in the output of a `network` subcommand.
pub(crate) fn listed(answer: &Value) -> &Vec<Value> {
    answer["nodes"].as_array().unwrap()
}

/// Polls the status of all nodes until one is the leader, and returns its status.
#[track_caller]
pub(crate) fn wait_for_leader(status: impl Fn() -> Vec<Value>) -> Value {
    wait_for("there is a leader", || {
        let nodes = status();
        nodes.iter().find(|node| node["role"] == "leader").cloned().ok_or(nodes)
    })
}

/// Sends a signal to the process of a node, which is given by its status.
pub(crate) fn signal(node: &Value, signal: Signal) {
    let pid = node["pid"].as_i64().unwrap().try_into().unwrap();
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
    if signal == Signal::STOP {
        quipu_testkit::wait_until_paused(pid.unsigned_abs());
    }
}
