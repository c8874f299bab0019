//! Fixture: a network whose members and administrators keep their keys in an ssh-agent.

use std::process::Command;

use quipu_testkit::{Process, SshAgent};
use serde_json::Value;

use super::network::Network;
use super::{CommandOutput, daemon, said, text, words};

/// The public key files of two administrators and two members.
pub(crate) const KEYS: [&str; 4] = ["acme.pub", "bank.pub", "ann.pub", "bob.pub"];
/// The approvals that a change needs after [`AgentNetwork::found`].
pub(crate) const APPROVE: &str = "--administrator agent:acme.pub --administrator agent:bank.pub";

/// A folder with the files in [`KEYS`], and the agent that holds their private keys. Commands sign as Ann by default.
pub(crate) struct AgentNetwork {
    pub(crate) network: Network,
    pub(crate) agent: SshAgent,
}

impl AgentNetwork {
    /// Starts only the agent. Returns `None` if the test must be skipped.
    pub(crate) fn new() -> Option<Self> {
        SshAgent::start().map(Self::with_agent)
    }

    pub(crate) fn with_agent(agent: SshAgent) -> Self {
        let network = Network::none();
        for file in KEYS {
            agent.add_key(&network.path(file), "ed25519");
        }
        Self { network, agent }
    }

    pub(crate) fn command(&self, line: &str) -> Command {
        let mut command = self.network.command(&words(line));
        command.env("SSH_AUTH_SOCK", self.agent.socket());
        command.env("QUIPU_KEY", "agent:ann.pub");
        command
    }

    pub(crate) fn run(&self, line: &str) -> CommandOutput {
        said(&mut self.command(line))
    }

    #[track_caller]
    pub(crate) fn ok(&self, line: &str) -> Value {
        self.run(line).expect(0).json()
    }

    /// Signs a genesis, starts `node1`, admits Bob through a request file, and saves `bob.receipt` for his first write.
    pub(crate) fn found(&self) -> Process {
        daemon::init(self.network.dir(), "node1");
        self.ok("genesis organisation acme --administrator agent:acme.pub --member ann=ann.pub:writer \
             --node node1/node.pub.toml --out acme.toml");
        self.ok("genesis organisation bank --administrator bank.pub --out bank.toml");
        self.ok("genesis new --name andes --approvals 2 --out genesis.toml acme.toml bank.toml");
        self.ok("genesis sign genesis.toml --key agent:acme.pub");
        self.ok("genesis sign genesis.toml --key agent:bank.pub");
        let node = daemon::start(self.network.dir(), "node1");
        self.ok("tx put greeting hello --timeout 60s");

        self.ok("member add bob bob.pub --role writer --administrator agent:acme.pub --sign bob.request");
        self.ok("request sign bob.request --administrator agent:bank.pub");
        self.ok("request send bob.request");
        let id = text(&self.ok("tx put reply hello --key agent:bob.pub")["id"]);
        self.ok(&format!("receipt get {id} --out bob.receipt"));
        node
    }
}
