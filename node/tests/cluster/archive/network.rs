//! Fixture: real nodes whose transactions expire quickly, so that their blocks can soon be pruned.

use std::fs;
use std::net::SocketAddr;
use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::{RequestBody, ResponseBody, TransactionStatus, Unavailable};
use quipu_crypto::id::{Height, Slot};
use quipu_genesis::NodeFile;
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::config::{CONFIG_FILE, PUBLIC_FILE};
use quipu_testkit::{http, reserve_address, wait_for};
use tokio::runtime::Runtime;

use crate::processes::{Processes, SHORT_LIFETIME_MS, body};
use crate::{operations, snapshot};

const PATIENCE: Duration = Duration::from_secs(120);

pub(super) struct Network {
    pub(super) processes: Processes,
    client: Client,
    /// The public file and the operations address of each node.
    nodes: Vec<(NodeFile, SocketAddr)>,
    runtime: Runtime,
}

impl Network {
    /// Starts `count` nodes, each with `sections` in its `node.toml`.
    pub(super) fn start(count: usize, sections: &str) -> Self {
        let runtime = Runtime::new().unwrap();
        let processes = Processes::make_forgetful(count, |_| {});
        let public = |node| NodeFile::read(&processes.dir(node).join(PUBLIC_FILE)).unwrap();
        let mut network = Self {
            nodes: (0..count).map(|node| (public(node), reserve_address())).collect(),
            client: runtime.block_on(async { processes.client() }),
            processes,
            runtime,
        };
        (0..count).for_each(|node| network.restart(node, sections));
        network
    }

    /// Stops a node if it runs, and starts it with `sections`.
    pub(super) fn restart(&mut self, node: usize, sections: &str) {
        self.processes.stop(node);
        let listen = self.http(node);
        let operations = self.nodes[node].1;
        let listeners = format!("listen = '{listen}'\nhttp.listen = '{listen}'\noperations.listen = '{operations}'");
        let path = self.processes.dir(node).join(CONFIG_FILE);
        fs::write(path, format!("{listeners}\n{sections}")).unwrap();
        self.processes.launch(node);
        self.processes.wait_until("the node serves its metrics", || {
            operations::metrics(operations).is_some_and(|metrics| metrics.contains("quipu_pruned_height"))
        });
    }

    /// Adds a learner and starts it. Returns its number.
    pub(super) fn join(&mut self, sections: &str) -> usize {
        let node = self.nodes.len();
        let file = self.processes.join(|_| {});
        self.runtime.block_on(snapshot::add(&self.processes, &self.client, &file));
        self.nodes.push((file, reserve_address()));
        self.restart(node, sections);
        node
    }

    pub(super) fn wait_for_backfill(&self, node: usize) {
        self.processes.wait_for_log(node, "backfill complete");
    }

    /// The HTTP API uses the number of the UDP port.
    pub(super) fn http(&self, node: usize) -> SocketAddr {
        self.nodes[node].0.address.parse().unwrap()
    }

    /// Waits until `/readyz` has this status and contains `text`.
    pub(super) fn wait_for_readiness(&self, node: usize, status: u16, text: &str) {
        operations::wait_for(self.nodes[node].1, "/readyz", status, text);
    }

    /// The value of a metric, rounded down.
    pub(super) fn metric(&self, node: usize, name: &str) -> u64 {
        let text = http::get(self.nodes[node].1, "/metrics").text();
        let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        let value = value.unwrap_or_else(|| panic!("no {name}: {text}"));
        value.split('.').next().unwrap().parse().unwrap()
    }

    pub(super) fn pruned(&self, node: usize) -> Height {
        Height(self.metric(node, "quipu_pruned_height"))
    }

    /// Sends a request to one node over QUIC, and repeats it while there is no leader.
    pub(super) fn call(&self, node: usize, request: &RequestBody) -> ResponseBody {
        wait_for("the node responds", || {
            self.runtime.block_on(async {
                let client = snapshot::client_of(&self.processes, Slot(1), &self.nodes[node].0);
                let response = client.call_node(Slot(1), request.clone(), PATIENCE).await;
                client.close().await;
                match response {
                    Ok(response) if response != ResponseBody::Unavailable(Unavailable::NoLeader) => Ok(response),
                    other => Err(format!("{other:?}")),
                }
            })
        })
    }

    /// Sets a key. The transaction is signed again only if it has expired without being executed.
    pub(super) fn put(&self, key: &str, value: &str) -> TransactionStatus {
        let sender = &self.processes.client_key;
        let network = self.processes.genesis.network_id();
        wait_for(&format!("{key} is written"), || {
            let mut body = body(sender, network, key, value);
            body.expires_at = self.processes.now().plus(SHORT_LIFETIME_MS - 1_000);
            let transaction = SignedTransaction::sign(body, sender).unwrap();
            match self.runtime.block_on(self.client.submit(&transaction, PATIENCE)) {
                Ok(ResponseBody::Executed(status)) if status.outcome == Outcome::Applied => Ok(status),
                other => Err(format!("{other:?}")),
            }
        })
    }

    /// Commits until the chain is higher than `height`.
    pub(super) fn write_beyond(&self, height: Height) {
        while self.put("filler", "value").version.height <= height {}
    }

    /// Commits one block, which advances the chain's time, and waits until `condition` holds.
    pub(super) fn write_and_wait(&self, what: &str, condition: impl Fn() -> bool) {
        self.put("filler", "value");
        self.processes.wait_until(what, condition);
    }
}
