//! Nodes and commands on hosts of their own, which are network namespaces around one router.

use std::collections::BTreeMap;
use std::process::Command;

use quipu_testkit::{Host, Process, Router};

use super::Site;
use crate::run::daemon::{node_command, start_with};
use crate::run::{CommandOutput, command, said, words};

/// Each node has a host of its name, and the commands run on the host `client`.
pub(crate) struct Hosts {
    pub(crate) nodes: BTreeMap<&'static str, Process>,
    pub(crate) site: Site,
    pub(crate) hosts: BTreeMap<&'static str, Host>,
    pub(crate) router: Router,
}

impl Hosts {
    /// Makes the nodes' directories. The node `forwarded` has the router's address, and a port forward.
    pub(crate) fn new(names: &[&'static str], forwarded: Option<&str>) -> Option<Self> {
        let mut router = Router::new()?;
        let hosts = BTreeMap::from_iter(names.iter().chain(&["client"]).map(|name| (*name, router.add_host())));
        let mut site = Site::new();
        for name in names {
            let address = if forwarded == Some(name) { Router::PUBLIC } else { hosts[name].ip };
            site.init(name, &format!("{address}:7400"), &[]);
        }
        forwarded.inspect(|name| router.forward_to(&hosts[name]));
        Some(Self { nodes: BTreeMap::new(), site, hosts, router })
    }

    pub(crate) fn start(&mut self, names: &[&'static str]) {
        for name in names {
            let program = self.hosts[name].wrap(&node_command(self.site.dir(), &[]));
            self.nodes.insert(name, start_with(program, self.site.dir(), name));
        }
    }

    pub(crate) fn command(&self, host: &str, line: &str) -> Command {
        let mut command = command(self.site.dir(), &words(line));
        command.env("QUIPU_NETWORK", self.site.dir()).env("QUIPU_OUTPUT", "json");
        self.hosts[host].wrap(command.envs(self.site.variables.clone()))
    }

    pub(crate) fn run(&self, host: &str, line: &str) -> CommandOutput {
        said(&mut self.command(host, line))
    }

    /// Starts a command on the host `client`. Its log has both of its outputs.
    pub(crate) fn daemon(&self, name: &str, line: &str) -> Process {
        let inner = self.command("client", line);
        let mut shell = Command::new("sh");
        shell.args(["-c", r#"exec "$@" >&2"#, "sh"]).arg(inner.get_program()).args(inner.get_args());
        shell.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?)))).current_dir(self.site.dir());
        Process::spawn(shell, &self.site.path(&format!("{name}.log")))
    }

    pub(crate) fn sessions(&self, name: &str) -> usize {
        self.nodes[name].log().matches("peer is up").count()
    }

    /// The status and the text of each check of `doctor` on a node's own host.
    pub(crate) fn doctor(&self, name: &str) -> CommandOutput {
        said(self.command(name, &format!("doctor {name}")).env("QUIPU_OUTPUT", "text"))
    }
}
