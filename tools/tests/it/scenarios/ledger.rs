//! The ledgers on which the scenarios run.

use std::collections::BTreeMap;
use std::fs;

use quipu_genesis::text::write_time;
use quipu_ledger::shard::{Bucket, BucketSet, Ring};
use quipu_node::clock;
use quipu_testkit::{http, wait_until};

use super::Runner;
use super::command_line::CommandLine;
use super::http::Http;
use super::program::Program;
use super::rust::Rust;
use crate::gateway::Gateway;
use crate::run::founding::Founding;
use crate::run::network::{Network, listed};
use crate::run::{daemon, text};

/// The members that scenarios may name. Each has the key `NAME.key`.
pub(super) const MEMBERS: [&str; 4] = ["ann", "bob", "mint", "heir"];

pub(super) type Runners = BTreeMap<&'static str, Box<dyn Runner>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    /// The step `age` prunes all blocks so far.
    Pruned,
    /// The namespace `default` is sharded, and the step `age` adds a shard.
    Sharded,
    /// A plain ledger, on which the Python and TypeScript clients are hosted members behind a gateway.
    Hosted,
}

impl Kind {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Plain | Self::Hosted => "plain",
            Self::Pruned => "pruned",
            Self::Sharded => "sharded",
        }
    }
}

pub(super) struct TestLedger {
    pub(super) kind: Kind,
    network: Network,
    /// The address of the first node's HTTP API.
    address: String,
    /// The buckets that [`Self::age`] moves, or all.
    moving: BucketSet,
    /// The gateway of the hosted members.
    host: Option<Gateway>,
}

impl TestLedger {
    pub(super) fn start(kind: Kind) -> Self {
        let mut moving = Bucket::all().collect();
        let network = if kind == Kind::Sharded {
            let names = ["shard1", "shard2", "south"];
            let network = Network::ledgers(&names);
            network.ok_all(&["network up --shards 2 --nodes 1 --detach", "network up --dir south --detach"]);
            let ids = names.map(|name| network.genesis(name).network_id());
            moving = Ring::new(ids.to_vec()).buckets_of(ids[2]);
            network
        } else {
            let network = Network::none();
            daemon::init(network.dir(), "node1");
            let mut founding = Founding::new(network.dir());
            founding.organisation("development", "administrator.key", "client=client.key", &["node1".to_owned()]);
            // A node prunes no block that is younger than twice this lifetime.
            founding.sign("--name scenarios --max-lifetime 10s");
            network.copy("genesis.toml", "node1/genesis.toml");
            network.ok("network up --detach");
            network
        };
        for member in MEMBERS {
            network.ok_all(&[
                &format!("key generate {member}.key"),
                &format!("member add {member} {member}.key --role writer"),
            ]);
        }
        network.write("rules.toml", "[rule.allowances]\non = ['allow']\ncheck = 'true'\nmessage = 'Allowed.'\n");
        fs::create_dir(network.path("vault")).unwrap();
        network.ok_all(&[
            "namespace add cash --policy assets --controls --writers everyone",
            "rules set rules.toml --namespace cash",
            // The gateway's callers may not read this one.
            "namespace add hidden --writers everyone",
            "private init --namespace deals --identity our.age",
        ]);
        let status = network.ok("network status");
        let node = status.pointer("/shards/0").unwrap_or(&status);
        let address = text(&listed(node)[0]["http"]).replace("http://", "");
        let host = (kind == Kind::Hosted).then(|| {
            // The members lack the role, because the other surfaces connect with their keys.
            for member in MEMBERS {
                let rights = format!("--key client.key --member {member} --namespace default,cash --access write");
                let added = network.ok(&format!("gateway token add {member} --dir host {rights}"));
                network.write(&format!("{member}.token"), text(&added["token"]));
            }
            Gateway::start(network.dir(), &network.path("host"), &[])
        });
        Self { kind, network, address, moving, host }
    }

    /// The runner of each surface whose programs are installed.
    pub(super) fn runners(&self) -> Runners {
        let network = &self.network;
        let first = if self.kind == Kind::Sharded { network.path("shard1") } else { network.dir().to_owned() };
        let mut runners = Runners::new();
        runners.insert("cli", Box::new(CommandLine { dir: network.dir().to_owned(), first: first.clone() }));
        runners.insert("node", Box::new(Http::node(&self.address, network.dir(), &first)));
        runners.insert("gateway", Box::new(Http::gateway(network)));
        runners.insert("rust", Box::new(Rust::new(network.dir(), &first)));
        let host = self.host.as_ref().map(Gateway::url);
        let dir = network.dir();
        for (surface, program) in [
            ("python", Program::python(dir, host.as_deref())),
            ("typescript", Program::typescript(dir, host.as_deref())),
        ] {
            runners.extend(program.map(|program| (surface, Box::new(program) as Box<dyn Runner>)));
        }
        runners
    }

    /// A `{tag}` that no other run has, and whose keys [`Self::age`] moves.
    pub(super) fn moving_tag(&self, run: usize) -> String {
        let mut tags = (0..u32::MAX).map(|attempt| format!("{{{run}-{attempt}}}"));
        tags.find(|tag| self.moving.contains(Bucket::of(tag.as_bytes()))).unwrap()
    }

    /// A height and a time that come after all writes so far, and before all later ones.
    pub(super) fn mark(&self) -> (String, String) {
        let time = clock::wall().next();
        wait_until("the clock has passed the mark", || clock::wall() > time);
        let page = http::get(&self.address, &format!("/v1/state/hidden?at={}", write_time(time))).expect(200);
        (text(&page["height"]), time.to_string())
    }

    pub(super) fn age(&self) {
        match self.kind {
            Kind::Plain | Kind::Hosted => {}
            Kind::Sharded => drop(self.network.ok("shard add south --timeout 60s")),
            Kind::Pruned => {
                self.network.ok("tx put last block --namespace hidden");
                self.restart("keep_blocks = 0", "keep_blocks = 1");
                wait_until("the node has pruned", || {
                    http::get(&self.address, "/v1/history/hidden/last").json()["code"] == "not_known_here"
                });
                // The remaining steps rely on their own blocks.
                self.restart("keep_blocks = 1", "keep_blocks = 0");
            }
        }
    }

    fn restart(&self, old: &str, new: &str) {
        self.network.down();
        self.network.configure("node1", |config| config.replace(old, new));
        self.network.ok("network up --detach");
    }
}
