//! Harness: a single-threaded cluster of nodes on real stores, in which a test scripts every step. Disks and executors
//! work at once unless the test stalls them, and messages take no time.

pub(crate) mod bft;
mod change;
pub(crate) mod liar;
mod links;
mod look;
mod own_members;
mod paxos;
mod recovery;
mod upgrade;
mod workers;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::{Arc, mpsc};
use std::time::Instant;

use quipu_client::protocol::{ChangeRejection, Rejection, ResponseBody, TransactionStatus};
use quipu_consensus::bft_message::QuorumCertificate;
use quipu_consensus::engine::{EngineKind, EngineSettings};
use quipu_consensus::input::{Entropy, SessionId, Tick};
use quipu_consensus::message::{Append, Message};
use quipu_consensus::output::LogOperation;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot, Term, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_fixtures::fixture;
use quipu_fixtures::fixture::votes_of;
use quipu_genesis::Genesis;
use quipu_ledger::block::{Block, Body, ExecutionCommitment, Header, Items};
use quipu_ledger::codec;
use quipu_ledger::evidence::VerifiedEvidence;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::{Membership, SignedRequest};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::store::{Executor, Store};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody, VerifiedTransaction};
use tokio::sync::oneshot;

pub(crate) use self::paxos::Engines;
use crate::evidence::EvidenceFiles;
use crate::evidence::divergence::Divergence;
use crate::evidence::fork::CertifiedFork;
use crate::inbox::{EventBatch, ExitReason, LoopEvent, LoopInput};
use crate::limits::{CACHED_BLOCKS, ENGINE_SETTINGS};
use crate::membership::keyring::Keyring;
use crate::mempool::admission::{AdmittedBatch, find_transaction_status};
use crate::mempool::ingress::Submitter;
use crate::protocol::block::ChainBlock;
use crate::protocol::peer::{MAX_PEER_FRAME_BYTES, PeerFrame};
use crate::protocol::peer_v3::PeerFrameV3;
use crate::protocol::responder::Responder;
use crate::replica::{Event, Replica, Ticket};
use crate::start::load;
use crate::storage::corruption::CorruptionReporter;
use crate::storage::executor::ExecuteRequest;
use crate::storage::log_writer::LogJob;
use crate::tests::genesis::{BEGIN_MS, Founding, slot_of};
use crate::tests::node::{NodeOptions, TestNode};
use crate::validation::ValidatedBlock;

pub(crate) fn put_operation(key: &str, value: &str) -> Operation {
    fixture::put("default", key, value)
}

/// The randomness of all nodes. Clones share one sequence.
#[derive(Clone)]
struct Seeded(Rc<Cell<u64>>);

impl Entropy for Seeded {
    fn below(&mut self, bound: u64) -> u64 {
        self.0.update(|state| state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407));
        (self.0.get() >> 33).checked_rem(bound).unwrap_or(0)
    }
}

struct Running {
    node: TestNode,
    store: Store,
    /// The stored chain, as the message validator reads it.
    stored: CorruptionReporter,
    executor: Executor,
    evidence: EvidenceFiles,
    /// Blocks that wait for an executor that stands still.
    stalled: Option<VecDeque<ExecuteRequest>>,
    /// Writes that wait for a disk that stands still.
    unwritten: Option<VecDeque<LogJob>>,
    /// The reads that have no response yet.
    readers: Vec<(Ticket, oneshot::Receiver<bool>)>,
}

/// A node's response to the request with this ticket.
struct Response {
    node: usize,
    ticket: Ticket,
    body: ResponseBody,
}

/// What a node does with transactions that a peer forwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Doors {
    Open,
    /// Rejects them because its ingress queue is full.
    Full,
    /// Drops them silently.
    Deaf,
}

struct Member {
    dir: tempfile::TempDir,
    key: SecretKey,
    running: Option<Running>,
    receipts: HashMap<Ticket, TransactionStatus>,
    rejections: HashMap<Ticket, Rejection>,
    reads: HashMap<Ticket, bool>,
}

/// The network, its clock and the messages under way.
pub(crate) struct Cluster {
    genesis: Genesis,
    client: SecretKey,
    members: Vec<Member>,
    wires: VecDeque<(usize, usize, SessionId, bytes::Bytes)>,
    now: u64,
    session: u64,
    sessions: BTreeMap<(usize, usize), SessionId>,
    /// The partitioned directions, as (sender, receiver).
    cut: BTreeSet<(usize, usize)>,
    /// The last number given to a client's request.
    tickets: u64,
    responses: (mpsc::Sender<Response>, mpsc::Receiver<Response>),
    /// The number of ReadIndex requests that followers have sent.
    pub(crate) questions: usize,
    /// Every signature for a certificate that ever left a node: whose, of which term and height, and what it signed.
    pub(crate) signed: BTreeMap<(usize, Term, Height), Hash>,
    /// The nodes that halted because a certified block conflicts with one that they committed.
    pub(crate) contradicted: Vec<(usize, CertifiedFork)>,
    /// The nodes that learned of such a block, but went on because its branch was not executed.
    pub(crate) warned_of_fork: Vec<usize>,
    liar: Option<liar::Liar>,
    pub(crate) history: liar::History,
    /// Whether the test misbehaves with a node's key. If not, no node may suspect another.
    pub(crate) lies: bool,
    /// Verified evidence, with the node that found it.
    pub(crate) accused: Vec<(usize, VerifiedEvidence)>,
    /// The nodes that compute a wrong state.
    pub(crate) wrong: BTreeSet<usize>,
    /// The nodes that halted because their state diverged.
    pub(crate) diverged: Vec<(usize, Divergence)>,
    /// The nodes that rejected a leader because of its execution commitment, with that leader.
    pub(crate) distrusted: Vec<(usize, Slot)>,
    /// How far each node's wall clock is ahead, ms.
    pub(crate) clocks_ahead: BTreeMap<usize, i64>,
    /// How every node treats forwarded transactions.
    pub(crate) doors: Doors,
    /// The level that a node reports from its next start on, if it is not that of this program.
    pub(crate) levels: BTreeMap<usize, Level>,
    /// The reasons for which upgrades were refused.
    pub(crate) refusals: HashMap<Ticket, String>,
    /// The tickets of the submitted upgrades, which may be refused or rejected.
    upgrades: BTreeSet<Ticket>,
    /// Whether the chain has a delegation, so that a transaction may be rejected for its sender.
    is_delegated: bool,
    /// The response to the last membership request.
    pub(crate) change_outcome: Option<Result<Height, ChangeRejection>>,
    pub(crate) engines: Engines,
    entropy: Seeded,
}

impl Cluster {
    /// A fresh network of `count` nodes.
    pub(crate) fn start(count: usize) -> Self {
        Self::of(Founding::new(count as u8))
    }

    /// Starts a cluster and runs it until it has a leader, which is also returned.
    pub(crate) fn with_leader(count: usize) -> (Self, usize) {
        let mut cluster = Self::start(count);
        let leader = cluster.run_until_leader();
        (cluster, leader)
    }

    /// Starts a Raft cluster from this genesis.
    pub(crate) fn of(founding: Founding) -> Self {
        Self::with_engines(founding, Engines::new(EngineKind::Raft, ENGINE_SETTINGS))
    }

    pub(crate) fn with_engines(founding: Founding, engines: Engines) -> Self {
        let Founding { genesis, keys, client } = founding;
        let count = keys.len();
        let members = keys
            .into_iter()
            .map(|key| Member {
                dir: tempfile::tempdir().unwrap(),
                key,
                running: None,
                receipts: HashMap::new(),
                rejections: HashMap::new(),
                reads: HashMap::new(),
            })
            .collect();
        let mut cluster = Self {
            genesis,
            client,
            members,
            wires: VecDeque::new(),
            now: 0,
            session: 0,
            sessions: BTreeMap::new(),
            cut: BTreeSet::new(),
            tickets: 0,
            responses: mpsc::channel(),
            questions: 0,
            signed: BTreeMap::new(),
            contradicted: Vec::new(),
            warned_of_fork: Vec::new(),
            liar: None,
            history: liar::History::default(),
            lies: false,
            accused: Vec::new(),
            wrong: BTreeSet::new(),
            diverged: Vec::new(),
            distrusted: Vec::new(),
            clocks_ahead: BTreeMap::new(),
            doors: Doors::Open,
            levels: BTreeMap::new(),
            refusals: HashMap::new(),
            upgrades: BTreeSet::new(),
            is_delegated: false,
            change_outcome: None,
            engines,
            entropy: Seeded(Rc::new(Cell::new(7))),
        };
        (0..count).for_each(|node| cluster.restart(node));
        cluster
    }

    fn membership(&self) -> &Membership {
        self.genesis.membership()
    }

    pub(crate) fn slot(&self, node: usize) -> Slot {
        slot_of(&self.genesis, &self.members[node].key)
    }

    fn index(&self, slot: Slot) -> usize {
        (0..self.members.len()).find(|node| self.slot(*node) == slot).unwrap()
    }

    /// Starts a node from its directory.
    pub(crate) fn restart(&mut self, node: usize) {
        let slot = self.slot(node);
        let member = self.membership().node(slot).unwrap().clone();
        let dir = self.members[node].dir.path().join("data");
        let store = if dir.exists() {
            Store::open_with(&dir, &fixture::small_store()).unwrap()
        } else {
            Store::create_with(
                &dir,
                self.genesis.network_id(),
                &self.genesis.block(),
                member.incarnation,
                &fixture::small_store(),
            )
            .unwrap()
        };
        let executor = Executor::open(&store).unwrap();
        let keys = Keyring::new(self.members[node].key.clone(), None);
        let start = load::LoadOptions { node: &member, keys: &keys, settings: self.engines.settings, watermark: None };
        let kind = self.engines.kind;
        let now = Tick(self.now);
        let restart =
            load::read_with_engine(kind, &store, executor.executed(), &start, now, &mut self.entropy).unwrap();
        let indexed = store.clone();
        let options = NodeOptions {
            now,
            entropy: Box::new(self.entropy.clone()),
            index: Box::new(move |id| Some(find_transaction_status(&indexed, id).unwrap().expect("it was executed"))),
            governance: store.governance_in_log(restart.base.id().height).unwrap(),
            cached_blocks: CACHED_BLOCKS,
        };
        self.members[node].running = Some(Running {
            node: TestNode::start(restart, options),
            evidence: EvidenceFiles::open(store.clone()),
            stored: CorruptionReporter::new(store.clone(), crossbeam_channel::unbounded().0),
            store,
            executor,
            stalled: None,
            unwritten: None,
            readers: Vec::new(),
        });
        self.publish_records(node);
        for other in 0..self.members.len() {
            if other != node && self.members[other].running.is_some() {
                self.session += 1;
                let session = SessionId(self.session);
                self.sessions.insert((node.min(other), node.max(other)), session);
                self.report_level(node, other, session);
                self.report_level(other, node, session);
                self.handle(node, Event::PeerUp { peer: self.slot(other), session });
                self.handle(other, Event::PeerUp { peer: slot, session });
            }
        }
    }

    /// Crashes a node. Its pending writes are lost.
    pub(crate) fn kill(&mut self, node: usize) {
        self.members[node].running = None;
        let slot = self.slot(node);
        self.wires.retain(|(from, to, ..)| *from != node && *to != node);
        for other in 0..self.members.len() {
            if other != node && self.members[other].running.is_some() {
                let session = self.sessions[&(node.min(other), node.max(other))];
                self.handle(other, Event::PeerDown { peer: slot, session });
            }
        }
    }

    /// Nothing that `from` sends arrives at `to` any more.
    pub(crate) fn cut(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
    }

    /// Heals all partitions.
    pub(crate) fn mend(&mut self) {
        self.cut.clear();
    }

    /// Begins a graceful shutdown, in which a leader transfers its leadership.
    pub(crate) fn stop(&mut self, node: usize) {
        self.handle(node, LoopInput::Event(LoopEvent::Stop(ExitReason::Stopped)));
        self.deliver();
    }

    /// Whether `to` acknowledges an append from `from`.
    pub(crate) fn accepts(&mut self, from: usize, to: usize, append: Append<ChainBlock>) -> bool {
        let session = self.sessions[&(from.min(to), from.max(to))];
        let from = self.slot(from);
        let message = Message::Append(append);
        self.handle(to, Event::Engine { from, session, message });
        self.wires.iter().any(|(sender, _, _, bytes)| {
            let frame = codec::decode::<PeerFrame>(bytes, MAX_PEER_FRAME_BYTES);
            *sender == to && matches!(frame, Ok(PeerFrame::Engine(Message::Accepted(_))))
        })
    }

    /// A node hears late of a session with `peer` that ended before the present one began.
    pub(crate) fn hear_of_an_ended_session(&mut self, node: usize, peer: usize) {
        let session = SessionId(0);
        let peer = self.slot(peer);
        self.handle(node, Event::PeerUp { peer, session });
    }

    /// Makes a node validate enough blocks from other branches to overflow its validator's cache.
    pub(crate) fn crowd_inspector(&mut self, node: usize) {
        let genesis = ChainTip::genesis(&self.genesis.block()).unwrap();
        let slot = self.slot(node);
        for n in 0..=CACHED_BLOCKS as u64 {
            let body = votes_of(Vec::new());
            let header = genesis.next(Term(1), TimeMs(BEGIN_MS + n), slot, ExecutionCommitment::genesis(), &body);
            let block = rules::seal(header, body, &self.members[node].key).unwrap();
            let tip = Arc::new(genesis.extend(&block).unwrap());
            let running = self.members[node].running.as_mut().unwrap();
            let known = ValidatedBlock::of(&ChainBlock::new(block, tip)).unwrap();
            running.node.validator.current().cache_block(known);
        }
    }

    /// Lets `ms` pass.
    pub(crate) fn run(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.now += 10;
            for node in 0..self.members.len() {
                self.iterate(node, EventBatch::default(), true);
            }
            self.deliver();
        }
    }

    /// Runs until a node leads.
    pub(crate) fn run_until_leader(&mut self) -> usize {
        for _ in 0..500 {
            self.run(10);
            if let Some(leader) = (0..self.members.len()).find(|node| self.leads(*node)) {
                self.run(200);
                return leader;
            }
        }
        panic!("no leader within five seconds");
    }

    /// A client of `node` sets a key.
    pub(crate) fn put(&mut self, node: usize, key: &str, value: &str) -> Ticket {
        let ticket = self.submit(node, put_operation(key, value));
        self.deliver();
        ticket
    }

    /// A new transaction of the client.
    pub(crate) fn sign(&mut self, operation: Operation) -> SignedTransaction {
        self.sign_lasting(operation, 60_000)
    }

    pub(crate) fn sign_lasting(&mut self, operation: Operation, lifetime_ms: u64) -> SignedTransaction {
        self.tickets += 1;
        let mut nonce = [0; 16];
        nonce[..8].copy_from_slice(&self.tickets.to_le_bytes());
        let network = self.genesis.network_id();
        let expires_at = TimeMs(BEGIN_MS + self.now + lifetime_ms);
        let body = TransactionBody { nonce, ..fixture::body_of(&self.client, network, expires_at, vec![operation]) };
        SignedTransaction::sign(body, &self.client).unwrap()
    }

    /// A client of `node` submits a transaction, and nothing is delivered yet.
    fn submit(&mut self, node: usize, operation: Operation) -> Ticket {
        let transaction = self.sign(operation);
        self.submit_signed(node, transaction)
    }

    /// Like [`Self::submit`], for the transaction that was signed last.
    pub(crate) fn submit_signed(&mut self, node: usize, transaction: SignedTransaction) -> Ticket {
        let transaction = transaction.verify().unwrap();
        let ticket = Ticket(self.tickets);
        let client = Submitter::Client { key: self.client.public(), reply: self.responder(node, ticket) };
        self.admit(node, transaction, client);
        ticket
    }

    /// Gives a node a transaction that has passed admission.
    fn admit(&mut self, node: usize, transaction: VerifiedTransaction, submitter: Submitter) {
        let batch = AdmittedBatch { transactions: vec![(transaction, submitter)], since: Instant::now() };
        self.iterate(node, batch.into(), false);
    }

    /// The administrator sends `node` a request for a membership change.
    fn request_change(&mut self, node: usize, request: SignedRequest) {
        self.tickets += 1;
        let reply = self.responder(node, Ticket(self.tickets));
        self.handle(node, LoopInput::Event(LoopEvent::Change { request: Box::new(request), reply }));
    }

    fn responder(&self, node: usize, ticket: Ticket) -> Responder {
        let responses = self.responses.0.clone();
        // The cluster is gone if its nodes are dropped with it.
        Responder::new(move |body| drop(responses.send(Response { node, ticket, body })))
    }

    /// Delivers stale responses to a node's first ReadIndex requests, over an ended session with `peer`. They were
    /// meant for an earlier process that used the same request numbers.
    pub(crate) fn answer_reads_of_an_earlier_process(&mut self, node: usize, peer: usize) {
        for number in 0..10 {
            let answer =
                Event::ReadHeight { from: self.slot(peer), session: SessionId(0), number, height: Some(Height::ZERO) };
            self.handle(node, answer);
        }
    }

    /// Whether a read was answered, and whether it was confirmed.
    pub(crate) fn read_answer(&self, node: usize, ticket: Ticket) -> Option<bool> {
        self.members[node].reads.get(&ticket).copied()
    }

    /// A client of `node` wants to read.
    pub(crate) fn read(&mut self, node: usize) -> Ticket {
        self.tickets += 1;
        let ticket = Ticket(self.tickets);
        let (reply, response) = oneshot::channel();
        if let Some(running) = &mut self.members[node].running {
            running.readers.push((ticket, response));
        }
        self.handle(node, LoopInput::Event(LoopEvent::Read(reply)));
        self.deliver();
        ticket
    }

    /// The true time.
    pub(crate) fn time(&self) -> TimeMs {
        TimeMs(BEGIN_MS + self.now)
    }

    /// A client of `node` asks for a block of the present time, as it does for a fresh proof.
    pub(crate) fn ask_for_block(&mut self, node: usize) {
        self.ask_for_block_at(node, self.time());
    }

    pub(crate) fn ask_for_block_at(&mut self, node: usize, time: TimeMs) {
        self.handle(node, Event::Expire { time });
    }

    fn running(&mut self, node: usize) -> &mut Running {
        self.members[node].running.as_mut().unwrap()
    }

    fn handle(&mut self, node: usize, input: impl Into<LoopInput>) {
        self.iterate(node, (input.into(), None).into(), false);
    }

    /// Runs an iteration of a node's event loop, and one more for each result of the work that it asks for.
    fn iterate(&mut self, node: usize, batch: EventBatch, mut may_tick: bool) {
        let ahead = self.clocks_ahead.get(&node).copied().unwrap_or(0);
        let wall = TimeMs(self.time().get().saturating_add_signed(ahead));
        let mut batches = VecDeque::from([batch]);
        while let Some(running) = &mut self.members[node].running
            && let Some(batch) = batches.pop_front()
        {
            running.node.environment().now = Tick(self.now);
            running.node.environment().wall = wall;
            running.node.event_loop.iterate(batch, std::mem::take(&mut may_tick));
            let exit = running.node.event_loop.poll_exit();
            for work in std::mem::take(&mut running.node.environment().work) {
                batches.extend(self.perform(node, work).map(|result| (result, None).into()));
            }
            self.collect_responses(node);
            match exit {
                Some(Ok(_)) => self.kill(node),
                Some(Err(reason)) => panic!("node {node} halts: {reason}"),
                None => {}
            }
        }
    }

    fn collect_responses(&mut self, node: usize) {
        let Member { running, reads, .. } = &mut self.members[node];
        running.as_mut().unwrap().readers.retain_mut(|(ticket, response)| {
            response.try_recv().map(|is_confirmed| reads.insert(*ticket, is_confirmed)).is_err()
        });
        for Response { node, ticket, body } in self.responses.1.try_iter() {
            match body {
                ResponseBody::Executed(receipt) => _ = self.members[node].receipts.insert(ticket, receipt),
                ResponseBody::Rejected(rejection) => {
                    let is_revoked = self.is_delegated && rejection == Rejection::UnknownMember;
                    let is_expected = self.doors != Doors::Open || self.upgrades.contains(&ticket) || is_revoked;
                    assert!(is_expected, "{ticket:?}: {rejection}");
                    self.members[node].rejections.insert(ticket, rejection);
                }
                ResponseBody::Refused(ChangeRejection::Invalid(reason)) if self.upgrades.contains(&ticket) => {
                    self.refusals.insert(ticket, reason);
                }
                ResponseBody::Refused(rejection) => {
                    let is_expected = self.genesis.is_bft() || matches!(rejection, ChangeRejection::Behind { .. });
                    assert!(is_expected, "the change does not begin: {rejection:?}");
                    self.change_outcome = Some(Err(rejection));
                }
                ResponseBody::Changing { begun } => self.change_outcome = Some(Ok(begun)),
                // The node has stopped, or the client has waited too long. The request stays without a result.
                ResponseBody::Unavailable(_) | ResponseBody::Pending => {}
                other => panic!("{ticket:?}: {other:?}"),
            }
        }
    }
}
