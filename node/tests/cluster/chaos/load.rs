//! Client workload of the chaos tests: concurrent, seeded workers whose operations are recorded for the history
//! checker.
//!
//! Few keys make workers contend, and unique values identify each write. The operations are puts, compare-and-swaps,
//! counters, atomic pairs, reads and scans at random nodes, and lookups of transactions whose response was lost.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quipu_client::protocol::{Consistency, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings};
use quipu_consensus::input::Entropy;
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::id::{NetworkId, Slot, TimeMs, TransactionId};
use quipu_crypto::key::SecretKey;
use quipu_fixtures::fixture;
use quipu_ledger::operation::{Condition, Namespace, Operation, Version};
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::clock;
use tokio::task::JoinHandle;

use super::{CLIENT_SITES, Lab};
use crate::history::{Act, Fate, Recorded, Wanted};

/// Connections per client site.
const CLIENTS_A_SITE: usize = 2;
/// Workers per connection.
const WORKERS_A_CLIENT: usize = 4;
/// The timeout of a request.
const PATIENCE: Duration = Duration::from_secs(6);
const KEYS: u64 = 6;
/// The share of transactions that are submitted to two nodes at once.
const TWICE_PERMILLE: u64 = 100;
/// How often the first worker sends a burst, which is large enough for the pools of a node that plans for many cores.
const BURST_PERMILLE: u64 = 50;
/// The number of recent transactions that may be resubmitted.
const EARLIER: usize = 16;

/// What all workers share.
pub(crate) struct Shared {
    begun: Instant,
    stop: AtomicBool,
    /// Set when the outcome of unresolved transactions can no longer be learned.
    hopeless: AtomicBool,
    /// Transactions acknowledged.
    pub(crate) acknowledged: AtomicU64,
    /// Reads answered.
    pub(crate) read: AtomicU64,
    key: SecretKey,
    network: NetworkId,
    nodes: Vec<Slot>,
    habits: Habits,
}

/// Parameters of the workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Habits {
    /// Pause of a worker between two operations, ms on average.
    pub(crate) pause_ms: u64,
    /// The share of reads that are sent to one specific node, without failover.
    pub(crate) picky_permille: u64,
}

impl Shared {
    /// The current time on the history's clock.
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.begun.elapsed().as_nanos()).unwrap()
    }
}

/// The running load.
pub(crate) struct Load {
    pub(crate) shared: Arc<Shared>,
    workers: Vec<JoinHandle<Vec<Recorded>>>,
}

impl Load {
    pub(crate) fn start(lab: &Lab, random: &mut SimRng, habits: &Habits) -> Self {
        let shared = Arc::new(Shared {
            begun: Instant::now(),
            stop: AtomicBool::new(false),
            hopeless: AtomicBool::new(false),
            acknowledged: AtomicU64::new(0),
            read: AtomicU64::new(0),
            key: lab.processes.client_key.clone(),
            network: lab.processes.genesis.network_id(),
            nodes: lab.processes.genesis.membership().nodes.iter().map(|node| node.slot).collect(),
            habits: *habits,
        });
        let mut workers = Vec::new();
        for site in 0..CLIENT_SITES {
            for _ in 0..CLIENTS_A_SITE {
                let client = lab.client(site, ClientSettings::default());
                for _ in 0..WORKERS_A_CLIENT {
                    let worker = Worker {
                        name: workers.len(),
                        number: 0,
                        client: client.clone(),
                        random: random.split(),
                        shared: Arc::clone(&shared),
                        unresolved: Vec::new(),
                        earlier: VecDeque::new(),
                        recorded: Vec::new(),
                    };
                    workers.push(lab.site(site).spawn(worker.work()));
                }
            }
        }
        Self { shared, workers }
    }

    /// Waits until `count` more transactions have been acknowledged.
    pub(crate) fn wait_for_writes(&self, lab: &Lab, count: u64) {
        let acknowledged = || self.shared.acknowledged.load(Ordering::Relaxed);
        let wanted = acknowledged() + count;
        lab.processes.wait_until("writes make progress", || acknowledged() >= wanted);
    }

    /// Stops the workload without resolving open transactions, and returns the history.
    pub(crate) fn abandon(self, lab: &Lab) -> Vec<Recorded> {
        self.shared.hopeless.store(true, Ordering::Relaxed);
        self.finish(lab)
    }

    /// Stops the workload once every transaction's outcome is known, and returns the history.
    pub(crate) fn finish(self, lab: &Lab) -> Vec<Recorded> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let mut all = Vec::new();
        for worker in self.workers {
            all.extend(lab.site(0).block_on(worker).unwrap());
        }
        all
    }
}

struct Worker {
    name: usize,
    number: u64,
    client: Client,
    random: SimRng,
    shared: Arc<Shared>,
    /// Start time, id and expiry of the transactions whose outcome is unknown.
    unresolved: Vec<(u64, TransactionId, TimeMs)>,
    /// Recently submitted transactions, with their start times.
    earlier: VecDeque<(u64, SignedTransaction)>,
    recorded: Vec<Recorded>,
}

impl Worker {
    async fn work(mut self) -> Vec<Recorded> {
        while !self.shared.stop.load(Ordering::Relaxed) {
            if self.name == 0 && self.random.chance(BURST_PERMILLE) {
                self.burst().await;
            }
            match self.random.below(100) {
                0..5 => self.submit_again().await,
                5..30 => {
                    let put = vec![self.put_register()];
                    self.submit(put).await;
                }
                30..50 => self.swap().await,
                50..60 => self.count().await,
                60..65 => {
                    let value = self.value();
                    self.submit(vec![put("pair/one", &value), put("pair/two", &value)]).await;
                }
                65..68 => {
                    let key = self.register();
                    self.submit(vec![fixture::delete("default", &key)]).await;
                }
                68..85 => {
                    let key = self.register();
                    self.get(&key, true).await;
                }
                85..90 => {
                    let key = self.register();
                    self.get(&key, false).await;
                }
                90..95 => {
                    let prefix = ["pair/", "register/"][usize::from(self.random.chance(500))];
                    self.scan(prefix).await;
                }
                _ => self.look_up(false).await,
            }
            let pause = self.random.below(2 * self.shared.habits.pause_ms + 1);
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
        let begin = Instant::now();
        while !self.unresolved.is_empty() {
            if self.shared.hopeless.load(Ordering::Relaxed) {
                for (begin, id, _) in std::mem::take(&mut self.unresolved) {
                    let fate = Fate::Unresolved;
                    self.record(None, begin, Act::Write { id, fate });
                }
                break;
            }
            assert!(
                begin.elapsed() < Duration::from_secs(90),
                "the fate of {} transactions is not known long after their expiry",
                self.unresolved.len()
            );
            self.look_up(true).await;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.recorded
    }

    fn value(&mut self) -> String {
        self.number += 1;
        format!("{}.{}", self.name, self.number)
    }

    fn register(&mut self) -> String {
        format!("register/{}", self.random.below(KEYS))
    }

    fn put_register(&mut self) -> Operation {
        let key = self.register();
        let value = self.value();
        put(&key, &value)
    }

    fn node(&mut self) -> Slot {
        let index = self.random.below(self.shared.nodes.len() as u64);
        self.shared.nodes[index as usize]
    }

    /// Reads a key and updates it with a compare-and-swap.
    async fn swap(&mut self) {
        let key = self.register();
        let fresh = self.random.chance(700);
        let Some(found) = self.get(&key, fresh).await else {
            return;
        };
        let condition = match found {
            None => Condition::Absent,
            Some((_, version)) if self.random.chance(500) => Condition::Version(version),
            Some((value, _)) => Condition::Value(value),
        };
        let value = self.value();
        self.submit(vec![require(&key, condition), put(&key, &value)]).await;
    }

    async fn count(&mut self) {
        let Some(found) = self.get("counter", true).await else {
            return;
        };
        let (condition, next) = match found {
            None => (Condition::Absent, 1),
            Some((value, _)) => {
                let next = String::from_utf8_lossy(&value).parse::<u64>().unwrap() + 1;
                (Condition::Value(value), next)
            }
        };
        self.submit(vec![require("counter", condition), put("counter", &next.to_string())]).await;
    }

    /// Submits 32 transactions at once, of which the first writes 256 keys.
    async fn burst(&mut self) {
        let expires_at = expiry();
        let transactions = Vec::from_iter((0..32).map(|number| {
            let value = self.value();
            let keys = if number == 0 { 0..256 } else { number..number + 1 };
            let puts = keys.map(|key| put(&format!("burst/{key:032}"), &value)).collect();
            fixture::signed_by(&self.shared.key, self.shared.network, expires_at, puts)
        }));
        let begin = self.shared.now();
        let answers = transactions.iter().map(|transaction| self.client.submit(transaction, PATIENCE));
        let answers = futures_util::future::join_all(answers).await;
        for (transaction, answer) in transactions.iter().zip(answers) {
            match answer {
                Ok(answer @ ResponseBody::Executed(_)) => self.executed(None, begin, transaction.id(), Some(&answer)),
                _ => self.unresolved.push((begin, transaction.id(), expires_at)),
            }
        }
    }

    async fn submit(&mut self, operations: Vec<Operation>) {
        let expires_at = expiry();
        let key = &self.shared.key;
        let transaction = fixture::signed_by(key, self.shared.network, expires_at, operations);
        let id = transaction.id();
        let begin = self.shared.now();
        let twice = self.random.chance(TWICE_PERMILLE);
        let picky = self.random.chance(self.shared.habits.picky_permille / 2);
        let first = self.node();
        let other = self.node();
        let also = async {
            if twice { self.client.call_node(other, submission(&transaction), PATIENCE / 3).await.ok() } else { None }
        };
        let submitted = async {
            // What is asked of one node alone shows who answers that may not.
            if picky {
                let node = self.client.call_node(first, submission(&transaction), PATIENCE / 3).await;
                if let Ok(answer @ ResponseBody::Executed(_)) = node {
                    return Ok(answer);
                }
            }
            self.client.submit(&transaction, PATIENCE).await
        };
        let (answer, also) = tokio::join!(submitted, also);
        self.executed(Some(other), begin, id, also.as_ref());
        self.earlier.push_back((begin, transaction));
        if self.earlier.len() > EARLIER {
            self.earlier.pop_front();
        }
        let fate = match answer {
            Ok(ResponseBody::Executed(receipt)) => {
                assert_eq!(receipt.id, id, "the receipt of another");
                self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
                Fate::Acknowledged(receipt.version, receipt.outcome)
            }
            // Of what was submitted twice a refusal says nothing: another node may have taken it.
            Ok(ResponseBody::Rejected(_)) if !twice && !picky => Fate::Never,
            _ => {
                self.unresolved.push((begin, id, expires_at));
                return;
            }
        };
        self.record(None, begin, Act::Write { id, fate });
    }

    /// Resubmits an earlier transaction to a random node. It must still take effect only once.
    async fn submit_again(&mut self) {
        let drawn = self.random.below(EARLIER as u64) as usize;
        let Some((begin, transaction)) = self.earlier.get(drawn).cloned() else {
            return;
        };
        let node = self.node();
        let call = submission(&transaction);
        let answer = self.client.call_node(node, call, PATIENCE / 3).await.ok();
        self.executed(Some(node), begin, transaction.id(), answer.as_ref());
    }

    /// Records the outcome of a transaction that was submitted twice. A rejection proves nothing, because the node may
    /// not know of the first submission.
    fn executed(&mut self, node: Option<Slot>, begin: u64, id: TransactionId, answer: Option<&ResponseBody>) {
        if let Some(ResponseBody::Executed(receipt)) = answer {
            assert_eq!(receipt.id, id, "the receipt of another");
            let fate = Fate::Acknowledged(receipt.version, receipt.outcome);
            self.record(node, begin, Act::Write { id, fate });
        }
    }

    /// Looks up one transaction whose response was lost, or all of them if `last` is set.
    async fn look_up(&mut self, last: bool) {
        let asked = if last { self.unresolved.len() } else { 1 };
        for (begin, id, expires_at) in self.unresolved.drain(..asked.min(self.unresolved.len())).collect::<Vec<_>>() {
            let call = RequestBody::Lookup { id, expires_at: Some(expires_at) };
            let node = self.node();
            let fate = match self.client.call_node(node, call, PATIENCE / 3).await {
                Ok(ResponseBody::Executed(receipt)) => Fate::Acknowledged(receipt.version, receipt.outcome),
                Ok(ResponseBody::Never { .. }) => Fate::Never,
                _ => {
                    self.unresolved.push((begin, id, expires_at));
                    continue;
                }
            };
            self.record(Some(node), begin, Act::Write { id, fate });
        }
    }

    /// None where there was no answer.
    async fn get(&mut self, key: &str, fresh: bool) -> Option<Option<(Vec<u8>, Version)>> {
        let call =
            RequestBody::Get { namespace: namespace(), key: key.into(), at: None, consistency: consistency(fresh) };
        let (node, begin, answer) = self.ask(call).await;
        let Some(ResponseBody::Value { entry, height }) = answer else {
            return None;
        };
        let found = entry.map(|entry| (entry.key, entry.value, entry.version));
        let act =
            Act::Read { wanted: Wanted::Key(key.into()), found: found.clone().into_iter().collect(), height, fresh };
        self.record(node, begin, act);
        Some(found.map(|(_, value, version)| (value, version)))
    }

    async fn scan(&mut self, prefix: &str) {
        let call = RequestBody::Scan {
            namespace: namespace(),
            prefix: prefix.into(),
            after: None,
            at: None,
            limit: 100,
            consistency: Consistency::Linearizable,
        };
        let (node, begin, answer) = self.ask(call).await;
        if let Some(ResponseBody::Entries { entries, height, .. }) = answer {
            let entry = |entry: quipu_client::protocol::Entry| (entry.key, entry.value, entry.version);
            let act = Act::Read {
                wanted: Wanted::Prefix(prefix.into()),
                found: entries.into_iter().map(entry).collect(),
                height,
                fresh: true,
            };
            self.record(node, begin, act);
        }
    }

    /// Sends a request to a random node, or to any node that responds.
    async fn ask(&mut self, call: RequestBody) -> (Option<Slot>, u64, Option<ResponseBody>) {
        let node = self.node();
        let node = self.random.chance(self.shared.habits.picky_permille).then_some(node);
        let begin = self.shared.now();
        let answer = match node {
            Some(node) => self.client.call_node(node, call, PATIENCE / 3).await,
            None => self.client.call(call, PATIENCE).await,
        };
        (node, begin, answer.ok())
    }

    fn record(&mut self, node: Option<Slot>, begin: u64, act: Act) {
        if matches!(act, Act::Read { .. }) {
            self.shared.read.fetch_add(1, Ordering::Relaxed);
        }
        let end = self.shared.now();
        self.recorded.push(Recorded { client: self.name / WORKERS_A_CLIENT, node, begin, end, act });
    }
}

/// The outcome of a lost transaction is certain only after its expiry, which the end of a run waits for.
fn expiry() -> TimeMs {
    clock::wall().plus(quipu_testkit::by_tier(8_000, 20_000))
}

fn consistency(fresh: bool) -> Consistency {
    if fresh { Consistency::Linearizable } else { Consistency::Local }
}

fn submission(transaction: &SignedTransaction) -> RequestBody {
    RequestBody::Submit { transaction: transaction.bytes().to_vec() }
}

fn namespace() -> Namespace {
    Namespace::new("default").unwrap()
}

fn put(key: &str, value: &str) -> Operation {
    fixture::put("default", key, value)
}

fn require(key: &str, condition: Condition) -> Operation {
    fixture::require("default", key, condition)
}
