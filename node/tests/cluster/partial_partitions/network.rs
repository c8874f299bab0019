//! Fixture: five nodes that a test partitions, with a record of every acknowledged write.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings};
use quipu_consensus::engine::EngineKind;
use quipu_crypto::id::TransactionId;
use quipu_ledger::operation::Version;
use quipu_ledger::result::Outcome;
use quipu_node::limits::ENGINE_SETTINGS;
use quipu_testkit::wait_until;
use tokio::task::JoinSet;

use crate::chaos::topology::Topology;
use crate::chaos::{CLIENT_SITES, Lab};
use crate::history;
use crate::processes::{copies, put};

pub(super) const NODES: usize = 5;
/// The deadline for a write that must succeed. It allows for a heavily loaded machine.
pub(super) const DEADLINE: Duration = Duration::from_secs(60);
/// How long a writer waits for one response before it sends a new transaction.
const ATTEMPT: Duration = Duration::from_secs(3);
/// The size of each value that the hub misses. Each is in a block of its own.
const MISSED_VALUE_BYTES: u64 = 64 * 1024;

pub(super) struct Network {
    client: Client,
    pub(super) looker: Client,
    acknowledged: Arc<Mutex<Vec<(TransactionId, Version)>>>,
    pub(super) lab: Lab,
}

impl Network {
    /// Starts the nodes, and has each serve a write, so that the client is connected to all of them.
    pub(super) fn start(engine: EngineKind) -> Self {
        let lab = Lab::start_with(&[engine; NODES], 0, false);
        let network = Self {
            client: lab.client(CLIENT_SITES, ClientSettings::default()),
            looker: lab.looker(),
            acknowledged: Arc::default(),
            lab,
        };
        network.settle();
        (0..NODES).for_each(|node| network.write_at(node));
        network
    }

    /// Waits until all nodes are connected. Returns the leader and a follower.
    pub(super) fn settle(&self) -> (usize, usize) {
        let leader = self.lab.wait_until_settled(&self.looker);
        (leader, (leader + 1) % NODES)
    }

    /// Cuts `hub` off until its sessions have ended and it has missed `pieces` times the size of a piece of an
    /// adoption. Returns the leader of the other nodes.
    pub(super) fn leave_behind(&self, hub: usize, pieces: u64) -> usize {
        self.lab.switch.set_topology(&Topology::full(NODES).without(hub));
        let value = "x".repeat(MISSED_VALUE_BYTES as usize);
        for _ in 0..pieces * ENGINE_SETTINGS.append_bytes / MISSED_VALUE_BYTES {
            self.require_write((hub + 1) % NODES, &value);
        }
        wait_until("the hub's sessions have ended", || self.lab.sessions(hub) == 0);
        self.lab.wait_for_leader(&self.looker)
    }

    /// Requires that `node` acknowledges a write.
    pub(super) fn write_at(&self, node: usize) {
        self.require_write(node, "value");
    }

    fn require_write(&self, node: usize, value: &str) {
        assert!(
            self.first_write(&[node], value, DEADLINE).is_some(),
            "node {node} acknowledges no write: {:#?}",
            self.lab.statuses(&self.looker)
        );
    }

    /// Applies `topology`, and returns the time until some node acknowledges a new write, if that is within `limit`.
    /// All nodes are asked at once, so the client's failover is not part of the time.
    pub(super) fn partition(&self, topology: &Topology, limit: Duration) -> Option<Duration> {
        self.lab.switch.set_topology(topology);
        self.first_write(&Vec::from_iter(0..NODES), "value", limit)
    }

    /// Sends new transactions to each of `nodes` until one is acknowledged, and returns how long that took.
    fn first_write(&self, nodes: &[usize], value: &str, limit: Duration) -> Option<Duration> {
        let writers: Vec<_> = nodes.iter().map(|node| self.writer(*node, value)).collect();
        let begin = Instant::now();
        self.lab.aside(async move {
            let mut writers = JoinSet::from_iter(writers);
            let first = tokio::time::timeout(limit, writers.join_next()).await.ok()?;
            first.unwrap().unwrap();
            Some(begin.elapsed())
        })
    }

    /// A task that ends when `node` has acknowledged one of its transactions.
    fn writer(&self, node: usize, value: &str) -> impl Future<Output = ()> + use<> {
        let genesis = &self.lab.processes.genesis;
        let key = self.lab.processes.client_key.clone();
        let network = genesis.network_id();
        let slot = genesis.membership().nodes[node].slot;
        let client = self.client.clone();
        let acknowledged = Arc::clone(&self.acknowledged);
        let value = value.to_owned();
        async move {
            loop {
                let transaction = put(&key, network, "key", &value).bytes().to_vec();
                let response = client.call_node(slot, RequestBody::Submit { transaction }, ATTEMPT).await;
                if let Ok(ResponseBody::Executed(receipt)) = response {
                    assert_eq!(receipt.outcome, Outcome::Applied);
                    return acknowledged.lock().unwrap().push((receipt.id, receipt.version));
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }

    /// Heals the network and stops it. Checks that the nodes converge on a valid chain with every acknowledged write,
    /// and that none blames another.
    pub(super) fn heal_and_check(mut self) {
        self.lab.heal();
        (0..NODES).for_each(|node| self.write_at(node));
        self.lab.finish(&self.looker);
        let processes = &self.lab.processes;
        processes.assert_no_peer_is_blamed();
        copies::compare(processes);
        copies::verify(processes);
        let chain = history::copy(0, &processes.dir(0).join("data")).placed;
        for write in self.acknowledged.lock().unwrap().iter() {
            let is_stored = chain.iter().any(|placed| (placed.id, placed.version) == *write);
            assert!(is_stored, "an acknowledged write is lost: {write:?}");
        }
    }
}
