//! The network under test, the commands that change it, and the checks after each operation and at the end.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write as _;
use std::ops::Deref;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{fs, thread};

use quipu_genesis::NodeFile;
use quipu_testkit::{Process, wait_for};
use rand::RngExt as _;
use rand::rngs::StdRng;
use serde_json::Value;

use super::edits::Edits;
use crate::run::folder::Folder;
use crate::run::founding::Founding;
use crate::run::{CommandOutput, Rows as _, command, daemon, number, said, text, words};

/// The founding organisations. Each has a node and a member of its name. The first two approve all changes.
pub(super) const FOUNDERS: [&str; 4] = ["acme", "bank", "city", "dune"];
/// The node that keeps its address, because running clients need one address from the genesis.
pub(super) const ANCHOR: &str = "acme";
pub(super) const APPROVE: &str = "--administrator acme.admin --administrator bank.admin";
const TRANSCRIPT: &str = "commands.log";

/// What the test expects of a node in the membership.
pub(super) struct Node {
    pub(super) organisation: String,
    pub(super) is_voter: bool,
    /// `None` while it is stopped.
    pub(super) process: Option<Process>,
}

pub(super) struct Consortium {
    /// By name, which is also that of the node's directory.
    pub(super) nodes: BTreeMap<String, Node>,
    pub(super) clerks: Vec<String>,
    pub(super) guests: Vec<String>,
    pub(super) edits: Edits,
    pub(super) random: StdRng,
    /// How many have been performed, including those that prepared another.
    pub(super) operations: usize,
    names: usize,
    /// The commands so far.
    transcript: File,
    started: Instant,
    folder: Folder,
}

impl Deref for Consortium {
    type Target = Folder;

    fn deref(&self) -> &Folder {
        &self.folder
    }
}

impl Drop for Consortium {
    fn drop(&mut self) {
        if thread::panicking() {
            println!("---- the commands, with their times in seconds ----\n{}", self.read_text(TRANSCRIPT));
        }
    }
}

impl Consortium {
    pub(super) fn found(engine: &str, random: StdRng) -> Self {
        let folder = Folder::new();
        let mut founding = Founding::new(folder.dir());
        for (name, cores) in FOUNDERS.into_iter().zip([16, 2].into_iter().cycle()) {
            daemon::init(folder.dir(), name);
            let engine = if engine == "paxos" { "engine = \"paxos\"\n" } else { "" };
            folder.configure(name, |config| format!("cores = {cores}\n{engine}{config}"));
            founding.organisation(name, &format!("{name}.admin"), &format!("{name}={name}.key"), &[name.to_owned()]);
        }
        let engine = if engine == "bft" { "--engine bft" } else { "" };
        founding.sign(&format!("--name trade --approvals 2 --namespace default=everyone --max-lifetime 10s {engine}"));
        let node = |name: &str| Node { organisation: name.to_owned(), is_voter: true, process: None };
        let mut network = Self {
            nodes: BTreeMap::from(FOUNDERS.map(|name| (name.to_owned(), node(name)))),
            clerks: Vec::new(),
            guests: Vec::new(),
            edits: Edits::default(),
            random,
            operations: 0,
            names: 0,
            transcript: File::create(folder.path(TRANSCRIPT)).unwrap(),
            started: Instant::now(),
            folder,
        };
        FOUNDERS.iter().for_each(|name| network.start(name));
        network.settle();
        network
    }

    pub(super) fn new_name(&mut self, stem: &str) -> String {
        self.names += 1;
        format!("{stem}{}", self.names)
    }

    pub(super) fn note(&self, line: &str) {
        let time = self.started.elapsed().as_secs_f32();
        writeln!(&self.transcript, "{time:7.1} {line}").unwrap();
    }

    pub(super) fn public_file(&self, name: &str) -> NodeFile {
        NodeFile::read(&self.path(&format!("{name}/node.pub.toml"))).unwrap()
    }

    /// The nodes' keys and addresses, which the manual prescribes once founding nodes are gone.
    fn contacts(&self, except: &str) -> Vec<String> {
        let files = self.nodes.keys().filter(|name| *name != except).map(|name| self.public_file(name));
        files.map(|file| format!("{}@{}", file.key, file.address)).collect()
    }

    /// A `quipu` command with JSON output, and the key of the member `dune` unless it names another.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = command(self.dir(), &words(line));
        command.envs([("QUIPU_NETWORK", "genesis.toml"), ("QUIPU_OUTPUT", "json"), ("QUIPU_KEY", "dune.key")]);
        if FOUNDERS.iter().any(|name| !self.nodes.contains_key(*name)) || self.path("moved").exists() {
            command.env("QUIPU_CONTACTS", self.contacts("").join(","));
        }
        command
    }

    pub(super) fn run(&self, line: &str) -> CommandOutput {
        self.note(&format!("quipu {line}"));
        let output = said(&mut self.command(line));
        if output.code != Some(0) {
            self.note(&format!("  exit {:?}: {}", output.code, output.err.trim()));
        }
        output
    }

    #[track_caller]
    pub(super) fn ok(&self, line: &str) -> Value {
        self.run(line).expect(0).json()
    }

    pub(super) fn run_node(&self, line: &str) -> CommandOutput {
        self.note(&format!("quipu-node {line}"));
        daemon::daemon(self.dir(), &words(line))
    }

    /// Starts `command`, and kills it at a random moment within `millis`.
    pub(super) fn interrupt(&mut self, mut command: Command, millis: u64) {
        let delay = Duration::from_micros(self.random.random_range(0..millis * 1000));
        self.note(&format!("the next command is first killed after {delay:?}"));
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        thread::sleep(delay);
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// The output of `quipu SUBJECT list`, once no change is under way.
    pub(super) fn list(&self, subject: &str) -> Value {
        let read = |subject| {
            let output = said(&mut self.command(&format!("{subject} list")));
            if output.code == Some(0) { Ok(output.json()) } else { Err(output.err) }
        };
        wait_for("no change is under way", || {
            let nodes = read("node")?;
            match nodes["outgoing"].rows().is_empty() {
                true if subject == "node" => Ok(nodes),
                true => read(subject),
                false => Err(nodes.to_string()),
            }
        })
    }

    /// Runs a change, sometimes after a killed attempt. `is_done` tells from `quipu SUBJECT list` whether it has taken
    /// effect, which must match the exit code.
    pub(super) fn change(&mut self, line: &str, is_done: impl Fn(&Value) -> bool) {
        self.change_as(APPROVE, line, is_done);
    }

    /// Like [`Self::change`], with the options that say who authorises it.
    pub(super) fn change_as(&mut self, authority: &str, line: &str, is_done: impl Fn(&Value) -> bool) {
        let subject = line.split(' ').next().unwrap();
        let line = format!("{line} {authority} --timeout 90s");
        self.operations += 1;
        let is_repeat = self.random.random_bool(0.25);
        if is_repeat {
            self.interrupt(self.command(&line), 150);
        }
        let output = self.run(&line);
        // A repeat may be refused because the first attempt has done the work, but it must not time out.
        assert!(
            output.code == Some(0) || (is_repeat && matches!(output.code, Some(1 | 2 | 6))),
            "{line}: {}",
            output.err
        );
        let listed = self.list(subject);
        assert!(is_done(&listed), "{line} ended with {:?}: {}\n{listed}", output.code, output.err);
    }

    /// Runs a change that must be refused, and must leave the membership as it is.
    pub(super) fn refuse(&self, line: &str) -> CommandOutput {
        let before = self.list("node");
        let output = self.run(&format!("{line} {APPROVE}"));
        assert!(output.code.is_some_and(|code| code != 0), "{line} has succeeded");
        assert_eq!(self.list("node"), before);
        output
    }

    /// Gives a new node the contacts, and makes it part of the expected membership.
    pub(super) fn enlist(&mut self, name: &str, organisation: String) {
        let contacts = format!("contacts = {:?}\n", self.contacts(name));
        self.configure(name, |config| {
            contacts + &String::from_iter(config.split_inclusive('\n').filter(|line| !line.starts_with("contacts")))
        });
        self.nodes.insert(name.to_owned(), Node { organisation, is_voter: false, process: None });
    }

    pub(super) fn start(&mut self, name: &str) {
        self.note(&format!("start {name}"));
        let process = daemon::start(self.dir(), name);
        // A node handles SIGTERM from the moment at which it has a second thread.
        let threads = || fs::read_dir(format!("/proc/{}/task", process.id())).unwrap().count();
        process.wait_until("the node has threads", || threads() > 1);
        self.nodes.get_mut(name).unwrap().process = Some(process);
    }

    pub(super) fn stop(&mut self, name: &str, is_killed: bool) {
        self.note(&format!("{} {name}", if is_killed { "kill" } else { "stop" }));
        let process = self.nodes.get_mut(name).unwrap().process.take().unwrap();
        if is_killed { process.kill() } else { process.stop() }
    }

    /// Waits until a write is certified, and each running node has executed it, and has its listed key as `node.key`.
    pub(super) fn settle(&self) {
        self.note("settle");
        let put = wait_for("a write is certified", || {
            let output = said(&mut self.command("tx put settled yes --wait certified"));
            if output.code == Some(0) { Ok(output.json()) } else { Err(output.err) }
        });
        self.note("a write is certified");
        let listed = self.list("node");
        assert_eq!(listed["nodes"].rows().len(), self.nodes.len(), "{listed}");
        for (name, node) in &self.nodes {
            let record = listed["nodes"].row("name", name);
            assert_eq!(record["role"], if node.is_voter { "voter" } else { "learner" });
            let Some(process) = &node.process else { continue };
            let key = || self.secret_key(&format!("{name}/node.key")).public().to_string();
            process.wait_until(&format!("{name} has its listed key"), || record["key"] == key());
            assert_eq!(record["key"], self.public_file(name).key.to_string());
            wait_for(&format!("{name} has caught up"), || {
                process.assert_running();
                let status = quipu_testkit::http::request(text(&record["address"]), "GET /v1/status", &[], b"");
                let status = status.map_err(|error| error.to_string())?;
                let executed = status.json()["executed"].as_str().and_then(|height| height.parse::<u64>().ok());
                if executed >= Some(number(&put["height"])) { Ok(()) } else { Err(status.text()) }
            });
        }
    }

    /// `doctor` is content with each node, and each copy of the chain verifies.
    pub(super) fn check_copies(&mut self) {
        let names = Vec::from_iter(self.nodes.keys().cloned());
        for name in &names {
            wait_for("doctor is content", || {
                let output = self.run(&format!("doctor {name}"));
                (output.code == Some(0)).then_some(()).ok_or(output.out)
            });
        }
        names.iter().for_each(|name| self.stop(name, false));
        for copy in names.iter().map(String::as_str).chain(["archive"]) {
            self.ok(&format!("verify {copy} --genesis genesis.toml --partial"));
        }
    }
}
