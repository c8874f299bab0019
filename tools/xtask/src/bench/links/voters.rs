//! A network whose nodes have far addresses, so that they reach each other over the link.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::Context as _;
use quipu_testkit::Process;
use serde_json::Value;

use super::link::{FAR, NEAR};
use super::{System, Transport};
use crate::bench::network::Network;
use crate::bench::report::field;
use crate::command;

pub(super) struct Voters {
    /// Stopped before the folder is removed.
    nodes: Vec<Process>,
    pub(super) network: Network,
    system: System,
    /// For the port of each voter, its tunnel port.
    tunnel_ports: BTreeMap<u16, u16>,
    /// The option with which a client reaches the voters directly.
    near: String,
    _folder: tempfile::TempDir,
}

impl Voters {
    /// Founds and starts a network, and waits until it has applied a put.
    pub(super) fn start(
        quipu: &Path,
        system: System,
        count: u16,
        transport: Transport,
        election_ms: Option<u32>,
    ) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("quipu-links-").tempdir()?;
        let network = Network::new(quipu, folder.path().to_owned());
        let port = || quipu_testkit::reserve_address().port();
        let ports = Vec::from_iter((0..count).map(|_| (port(), port())));
        let tunnel_ports = ports.iter().copied().collect();
        let mut voters =
            Self { nodes: Vec::new(), network, system, tunnel_ports, near: String::new(), _folder: folder };
        let names = Vec::from_iter((1..=count).map(|number| format!("node{number}")));
        let mut contacts = Vec::new();
        for (name, (port, _)) in names.iter().zip(ports) {
            contacts.push(voters.init(name, port, transport)?);
            if let Some(election_ms) = election_ms {
                voters.configure(name, |config| format!("{config}\n[timing]\nelection_ms = {election_ms}\n"))?;
            }
        }
        voters.near = format!("--contact {}", contacts.join(","));
        let files = String::from_iter(names.iter().map(|name| format!(" --node {name}/node.pub.toml")));
        let engine = if system == System::Bft { " --engine bft" } else { "" };
        for line in [
            "key generate administrator.key",
            "key generate client.key",
            &format!(
                "genesis organisation one --administrator administrator.key --member client=client.key --out one.toml{files}"
            ),
            &format!("genesis new --name links --namespace default=everyone one.toml --out genesis.toml{engine}"),
            "genesis sign genesis.toml --key administrator.key",
        ] {
            command::stdout(&mut voters.command(line))?;
        }
        voters.nodes = names.iter().map(|name| voters.run_node(name)).collect::<anyhow::Result<_>>()?;
        voters.run_near("tx put first x --timeout 1min")?;
        // Raft's and Paxos's clients move to the leader, but a BFT client stays with its first contact.
        let leader = voters.leader()?;
        contacts.swap(0, names.iter().position(|name| *name == leader).context("an unknown node leads")?);
        voters.near = format!("--contact {}", contacts.join(","));
        Ok(voters)
    }

    /// Waits for a leader. A BFT node that has just started shows itself as one only once it has sampled its links.
    fn leader(&self) -> anyhow::Result<String> {
        let mut name = None;
        command::wait_until("a node leads", Duration::from_secs(30), Duration::from_millis(100), || {
            let status = self.run_near("network status")?;
            let mut nodes = status.get("nodes").and_then(Value::as_array).into_iter().flatten();
            name = nodes.find(|node| field(node, "/role") == "leader").map(|node| field(node, "/name"));
            Ok(name.is_some())
        })?;
        name.context("no node leads")
    }

    /// The highest term of any voter.
    pub(super) fn term(&self) -> anyhow::Result<u32> {
        let status = self.run_near("network status")?;
        let nodes = status.get("nodes").and_then(Value::as_array).into_iter().flatten();
        let terms = nodes.filter_map(|node| field(node, "/term").parse().ok());
        terms.max().with_context(|| format!("no node has a term: {status}"))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.network.dir.join(name)
    }

    fn daemon(&self) -> Command {
        let mut daemon = Command::new("setpriv");
        daemon.args(["--pdeathsig", "KILL"]).arg(self.network.quipu.with_file_name("quipu-node"));
        daemon.current_dir(&self.network.dir);
        daemon
    }

    /// Creates the directory of a node that dials the voters by `transport`, and returns its direct contact.
    pub(super) fn init(&self, name: &str, port: u16, transport: Transport) -> anyhow::Result<String> {
        let line = format!(
            "init --dir {name} --name {name} --address {FAR}:{port} --listen 0.0.0.0:{port} --operations 127.0.0.1:0"
        );
        command::stdout(self.daemon().args(line.split(' ')))?;
        if self.system == System::Paxos {
            self.configure(name, |config| format!("engine = \"paxos\"\n{config}"))?;
        }
        if transport != Transport::Udp {
            let listen =
                self.tunnel_ports.get(&port).map(|tcp| format!("listen = '0.0.0.0:{tcp}'")).unwrap_or_default();
            let routes = Vec::from_iter(self.tunnel_ports.iter().map(|(udp, tcp)| format!("{FAR}:{udp}={FAR}:{tcp}")));
            self.configure(name, |config| format!("{config}\n[tcp]\nroutes = {routes:?}\n{listen}\n"))?;
        }
        let public: toml::Table = fs::read_to_string(self.path(name).join("node.pub.toml"))?.parse()?;
        let key = public.get("key").and_then(toml::Value::as_str).context("node.pub.toml has no key")?;
        Ok(format!("{key}@{NEAR}:{port}"))
    }

    pub(super) fn configure(&self, name: &str, edit: impl FnOnce(String) -> String) -> anyhow::Result<()> {
        let file = self.path(name).join("node.toml");
        Ok(fs::write(&file, edit(fs::read_to_string(&file)?))?)
    }

    pub(super) fn run_node(&self, name: &str) -> anyhow::Result<Process> {
        fs::copy(self.path("genesis.toml"), self.path(name).join("genesis.toml"))?;
        Ok(Process::node(self.daemon(), &self.path(name)))
    }

    /// A `quipu` command in the network's folder. It reaches the nodes over the link.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = self.network.command(&Vec::from_iter(line.split(' ')));
        command.current_dir(&self.network.dir).env("XDG_CACHE_HOME", self.path("cache"));
        command
    }

    /// Runs a command that reaches the voters directly, and returns its output.
    pub(super) fn run_near(&self, line: &str) -> anyhow::Result<Value> {
        let output = command::stdout(&mut self.command(&format!("{line} {}", self.near)))?;
        serde_json::from_str(&output).with_context(|| format!("`quipu {line}` printed no JSON"))
    }
}
