//! A network whose nodes have chosen addresses and environments, founded with the commands of the manual.

pub(crate) mod hosts;
pub(crate) mod link;

use std::collections::BTreeMap;
use std::fs;
use std::ops::Deref;
use std::path::Path;
use std::process::Command;

use quipu_testkit::Process;
use serde_json::Value;

use crate::run::daemon::{daemon, free_address, node_command, start_with};
use crate::run::folder::Folder;
use crate::run::founding::Founding;
use crate::run::network::wait_for_leader;
use crate::run::{CommandOutput, command, said, text};

/// Environment variables of a process.
pub(crate) type Variables = Vec<(&'static str, String)>;

/// The folder of a network, and its running nodes, which are killed at the end.
pub(crate) struct Site {
    running: BTreeMap<String, Process>,
    home: Folder,
    names: Vec<String>,
    /// For nodes and commands that are started from now on.
    pub(crate) variables: Variables,
}

impl Deref for Site {
    type Target = Folder;

    fn deref(&self) -> &Folder {
        &self.home
    }
}

impl Site {
    pub(crate) fn new() -> Self {
        Self { home: Folder::new(), names: Vec::new(), running: BTreeMap::new(), variables: Vec::new() }
    }

    /// A founded network of these nodes on 127.0.0.1. None runs yet.
    pub(crate) fn of(names: &[&str]) -> Self {
        let mut site = Self::new();
        names.iter().for_each(|name| site.init(name, &free_address(), &[]));
        site.found();
        site
    }

    /// Makes a node's directory, without an operations listener.
    pub(crate) fn init(&mut self, name: &str, address: &str, options: &[&str]) {
        let init = ["init", "--dir", name, "--name", name, "--address", address];
        daemon(self.dir(), &[&init, options, &["--operations", "127.0.0.1:0"]].concat()).expect(0);
        self.names.push(name.to_owned());
    }

    /// Founds a network of the nodes that were made so far.
    pub(crate) fn found(&self) {
        Founding::new(self.dir())
            .organisation("one", "administrator.key", "client=client.key", &self.names)
            .sign("--name site --namespace default=role:writer");
    }

    /// Gives a node an operations listener, and returns its address.
    pub(crate) fn with_operations(&self, name: &str) -> String {
        let address = free_address();
        self.configure(name, |config| config.replace("127.0.0.1:0", &address));
        address
    }

    pub(crate) fn start(&mut self, name: &str) {
        let mut program = node_command(self.dir(), &[]);
        program.envs(self.variables.clone());
        let node = start_with(program, self.dir(), name);
        assert!(self.running.insert(name.to_owned(), node).is_none());
    }

    pub(crate) fn start_all(&mut self) {
        self.names.clone().iter().for_each(|name| self.start(name));
    }

    pub(crate) fn kill(&mut self, name: &str) {
        self.running.remove(name).unwrap().kill();
    }

    pub(crate) fn pause(&self, name: &str) {
        self.running[name].pause();
    }

    pub(crate) fn resume(&self, name: &str) {
        self.running[name].resume();
    }

    /// Makes a node read its configuration again, and waits until it has logged `text`.
    pub(crate) fn reload(&self, name: &str, text: &str) {
        self.running[name].wait_for_log("role, term or leader changed");
        self.running[name].signal(rustix::process::Signal::HUP);
        self.running[name].wait_for_log(text);
    }

    pub(crate) fn log(&self, name: &str) -> String {
        self.read_text(&format!("{name}/node.log"))
    }

    /// A node's key, from its public file.
    pub(crate) fn key(&self, name: &str) -> String {
        let public = self.read_text(&format!("{name}/node.pub.toml"));
        let line = public.lines().find(|line| line.starts_with("key ")).unwrap();
        line.split('"').nth(1).unwrap().to_owned()
    }

    /// Runs `quipu` for this network, in JSON. `line` is split at spaces.
    pub(crate) fn run(&self, line: &str) -> CommandOutput {
        let mut command = command(self.dir(), &line.split(' ').collect::<Vec<_>>());
        command.env("QUIPU_NETWORK", self.dir()).env("QUIPU_OUTPUT", "json");
        said(command.envs(self.variables.clone()))
    }

    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> Value {
        self.run(line).expect(0).json()
    }

    /// Writes a key, and expects that to be applied.
    #[track_caller]
    pub(crate) fn put(&self, key: &str) {
        let said = self.run(&format!("tx put {key} value --timeout 60s"));
        assert_eq!(said.expect(0).json()["status"], "applied");
    }

    /// What `quipu network status` says of each node.
    pub(crate) fn status(&self) -> Vec<Value> {
        let status = self.run("network status").json();
        status["nodes"].as_array().unwrap().clone()
    }

    pub(crate) fn leader(&self) -> String {
        text(&wait_for_leader(|| self.status())["name"])
    }
}

/// Compiles the C file `name` of this folder into a shared library in `dir`, and returns its path.
pub(crate) fn compile_library(dir: &Path, name: &str) -> String {
    let library = dir.join(format!("{name}.so"));
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/it/site/{name}.c"));
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-Wall", "-Wextra", "-Werror", "-o"]);
    said(compile.arg(&library).arg(source).arg("-ldl")).expect(0);
    library.display().to_string()
}

/// Compiles `surroundings.c` into `dir`, and returns the variables with which a process takes its wall clock offset
/// and its DNS answers from the files `clock` and `hosts` there.
pub(crate) fn surroundings(dir: &Path) -> Variables {
    let path = |name: &str| dir.join(name).display().to_string();
    vec![
        ("LD_PRELOAD", compile_library(dir, "surroundings")),
        ("TEST_CLOCK_FILE", path("clock")),
        ("TEST_HOSTS_FILE", path("hosts")),
    ]
}

/// Replaces a file that running processes read.
pub(crate) fn replace_file(file: &Path, content: &str) {
    let draft = file.with_extension("draft");
    fs::write(&draft, content).unwrap();
    fs::rename(draft, file).unwrap();
}
