//! Harness: a single-threaded cluster of replicas on real stores. Each action is performed immediately or queued.

pub(crate) mod bft;
mod change;
pub(crate) mod liar;
mod look;
mod paxos;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use quipu_client::protocol::{ChangeRejection, Rejection, TransactionStatus};
use quipu_consensus::bft_message::QuorumCertificate;
use quipu_consensus::engine::{EngineKind, EngineSettings};
use quipu_consensus::input::{Entropy, PersistSeq, SessionId, Tick};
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
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::store::{Executor, LogChange, Store};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};
use quipu_node::event_loop::peer_inbound;
use quipu_node::event_loop::peer_inbound::FrameRoute;
use quipu_node::evidence::EvidenceFiles;
use quipu_node::evidence::divergence::Divergence;
use quipu_node::evidence::equivocation::EvidenceCandidate;
use quipu_node::evidence::fork::CertifiedFork;
use quipu_node::limits::{CACHED_BLOCKS, ENGINE_SETTINGS};
use quipu_node::membership::keyring::Keyring;
use quipu_node::protocol::block::ChainBlock;
use quipu_node::protocol::peer::{MAX_PEER_FRAME_BYTES, PeerFrame, TransactionBytes};
use quipu_node::protocol::peer_extension::ExtendedPeerFrame;
use quipu_node::protocol::peer_v3::PeerFrameV3;
use quipu_node::replica::{Action, Event, ExecutedBlock, Origin, Replica, StepContext, Ticket};
use quipu_node::start::load;
use quipu_node::storage::corruption::CorruptionReporter;
use quipu_node::storage::executor::FetchRequest;
use quipu_node::storage::log_writer;
use quipu_node::validation::signature_cache::SignatureCache;
use quipu_node::validation::{MessageValidator, TipUpdate, ValidatedBlock};

pub(crate) use self::paxos::Engines;
use crate::genesis::{BEGIN_MS, Founding, slot_of};

pub(crate) fn put_operation(key: &str, value: &str) -> Operation {
    fixture::put("default", key, value)
}

struct Seeded(u64);

impl Entropy for Seeded {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33).checked_rem(bound).unwrap_or(0)
    }
}

struct Running {
    replica: Replica,
    inspector: MessageValidator,
    store: Store,
    /// The stored chain, as the message validator reads it.
    stored: CorruptionReporter,
    executor: Executor,
    durable: Option<PersistSeq>,
    /// The BFT engine's locks, until their writes are performed.
    locks: BTreeMap<PersistSeq, QuorumCertificate>,
    gated: VecDeque<(PersistSeq, Slot, SessionId, bytes::Bytes)>,
    evidence: EvidenceFiles,
    /// Blocks that wait for an executor that stands still.
    stalled: Option<VecDeque<(Height, Option<Block>)>>,
    /// Writes that wait for a disk that stands still.
    unwritten: Option<VecDeque<Action>>,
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
    tickets: u64,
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
    /// On a BFT chain: the response to the last membership request.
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
            change_outcome: None,
            engines,
            entropy: Seeded(7),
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
        let inspector = MessageValidator::new(
            slot,
            Arc::new(SignatureCache::default()),
            Arc::clone(&restart.base),
            restart.blocks.into_iter(),
        )
        .with_engine(kind);
        let governance = store.governance_in_log(restart.base.id().height).unwrap();
        let replica = Replica::new(restart.beginning).with_governance(governance);
        self.members[node].running = Some(Running {
            replica,
            inspector,
            evidence: EvidenceFiles::open(store.clone()),
            stored: CorruptionReporter::new(store.clone(), crossbeam_channel::unbounded().0),
            store,
            executor,
            durable: None,
            locks: BTreeMap::new(),
            gated: VecDeque::new(),
            stalled: None,
            unwritten: None,
        });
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
        self.handle(node, Event::Stop);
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

    /// The executor of a node stands still until [`Self::resume_execution`].
    pub(crate) fn stall_execution(&mut self, node: usize) {
        let running = self.members[node].running.as_mut().unwrap();
        running.stalled.get_or_insert_default();
    }

    /// The executor of a node goes on with what waits for it.
    pub(crate) fn resume_execution(&mut self, node: usize) {
        let running = self.members[node].running.as_mut().unwrap();
        let mut events = VecDeque::new();
        for (height, block) in running.stalled.take().unwrap_or_default() {
            self.perform(node, Action::Execute { height, block }, &mut events);
        }
        events.into_iter().for_each(|event| self.handle(node, event));
        self.deliver();
    }

    /// An executor that stands still executes one block.
    pub(crate) fn execute_one(&mut self, node: usize) {
        let running = self.members[node].running.as_mut().unwrap();
        let rest = running.stalled.as_mut().unwrap().split_off(1);
        self.resume_execution(node);
        self.members[node].running.as_mut().unwrap().stalled = Some(rest);
    }

    /// The disk of a node stands still until [`Self::resume_disk`]. A crash loses the writes that wait for it.
    pub(crate) fn stall_disk(&mut self, node: usize) {
        self.members[node].running.as_mut().unwrap().unwritten.get_or_insert_default();
    }

    /// The disk of a node performs at most `count` of the waiting writes, and stands still again if any are left.
    pub(crate) fn resume_disk(&mut self, node: usize, count: u64) {
        for _ in 0..count {
            let unwritten = &mut self.members[node].running.as_mut().unwrap().unwritten;
            let Some(write) = unwritten.as_mut().and_then(VecDeque::pop_front) else {
                *unwritten = None;
                break;
            };
            let mut events = VecDeque::new();
            self.perform_now(node, write, &mut events);
            events.into_iter().for_each(|event| self.handle(node, event));
        }
        self.deliver();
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
            running.inspector.cache_block(known);
        }
    }

    /// Lets `ms` pass.
    pub(crate) fn run(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.now += 10;
            for node in 0..self.members.len() {
                self.handle(node, Event::Tick);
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
        let transaction = self.sign(operation).verify().unwrap();
        let ticket = Ticket(self.tickets);
        self.handle(node, Event::Submit { origin: Origin::Client { key: self.client.public(), ticket }, transaction });
        ticket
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
        self.handle(node, Event::Read { ticket });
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

    fn handle(&mut self, node: usize, event: Event) {
        self.step(node, |replica, context, actions| {
            replica.handle(context, event, actions);
        });
    }

    /// Gives a node one input, and then the events that follow from it.
    fn step(&mut self, node: usize, input: impl FnOnce(&mut Replica, &mut StepContext<'_>, &mut Vec<Action>)) {
        let mut input = Some(input);
        let mut events = VecDeque::new();
        let ahead = self.clocks_ahead.get(&node).copied().unwrap_or(0);
        let wall = TimeMs(self.time().get().saturating_add_signed(ahead));
        while let Some(running) = self.members[node].running.as_mut() {
            let mut actions = Vec::new();
            let mut moment = StepContext { now: Tick(self.now), wall, entropy: &mut self.entropy };
            match (input.take(), events.pop_front()) {
                (Some(input), _) => input(&mut running.replica, &mut moment, &mut actions),
                (None, Some(event)) => running.replica.handle(&mut moment, event, &mut actions),
                (None, None) => return,
            }
            running.replica.advance(&mut moment, &mut actions);
            running.replica.sign(&mut actions);
            running.locks.extend(running.replica.take_locks());
            for action in actions {
                self.perform(node, action, &mut events);
            }
        }
    }

    fn perform(&mut self, node: usize, action: Action, events: &mut VecDeque<Event>) {
        let running = self.members[node].running.as_mut().unwrap();
        if let Action::Persist { operations, .. } = &action {
            for operation in operations {
                self.history.record(node, operation);
                if let LogOperation::Append(blocks) = operation {
                    blocks.iter().for_each(|block| {
                        running.inspector.on_tip_update(TipUpdate::Ends(ValidatedBlock::of(block).unwrap()));
                    });
                }
            }
        }
        match (&action, &mut running.unwritten) {
            (Action::Persist { .. } | Action::Certify(_), Some(unwritten)) => unwritten.push_back(action),
            _ => self.perform_now(node, action, events),
        }
    }

    fn perform_now(&mut self, node: usize, action: Action, events: &mut VecDeque<Event>) {
        let member = &mut self.members[node];
        let running = member.running.as_mut().unwrap();
        match action {
            Action::Persist { seq, operations, sync } => {
                let changes: Vec<LogChange> = operations.into_iter().flat_map(log_writer::to_log_changes).collect();
                let lock = running.locks.remove(&seq).map(|lock| codec::encode(&lock));
                running.store.write_log_with_lock(&changes, lock.as_deref(), sync).unwrap();
                running.durable = Some(seq);
                events.push_back(Event::Persisted { seq });
                let due: Vec<_> = running.gated.iter().take_while(|gated| gated.0 <= seq).cloned().collect();
                running.gated.drain(..due.len());
                for (_, to, session, frame) in due {
                    self.send(node, to, session, frame);
                }
            }
            Action::Send { to, session, frame, after, .. } => match after {
                Some(after) if running.durable.is_none_or(|durable| durable < after) => {
                    running.gated.push_back((after, to, session, frame));
                }
                _ => self.send(node, to, session, frame),
            },
            Action::Recall(end) => running.inspector.on_tip_update(TipUpdate::Meets(end)),
            Action::Execute { height, block } => {
                if let Some(stalled) = &mut running.stalled {
                    stalled.push_back((height, block));
                    return;
                }
                let block = block.unwrap_or_else(|| running.store.block(height).unwrap().unwrap());
                let mut done = running.executor.execute(&block).unwrap();
                if self.wrong.contains(&node) {
                    done.executed.state_digest = Hash::from_bytes([66; 32]);
                }
                self.history.computed.push((node, done.executed));
                events.push_back(Event::Executed(ExecutedBlock {
                    id: block.id(),
                    time: block.header().time,
                    executed: done.executed,
                    results: done.results,
                }));
            }
            Action::Fetch { fetch, first, last, max_bytes } => {
                events.push_back(running.fetch(FetchRequest { fetch, first, last, max_bytes }));
            }
            Action::Answer { ticket, receipt } => {
                assert!(member.receipts.insert(ticket, receipt).is_none(), "answered twice");
            }
            Action::AnswerFromIndex { ticket, id } => {
                let receipt =
                    quipu_node::mempool::admission::find_transaction_status(&running.store, id).unwrap().unwrap();
                member.receipts.insert(ticket, receipt);
            }
            Action::Reject { ticket, rejection } => {
                let is_expected = self.doors != Doors::Open || self.upgrades.contains(&ticket);
                assert!(is_expected, "{ticket:?}: {rejection}");
                member.rejections.insert(ticket, rejection);
            }
            Action::ReadNow { ticket, confirmed } => {
                member.reads.insert(ticket, confirmed);
            }
            Action::Members { .. } => {}
            Action::Changed { ticket, outcome: Err(ChangeRejection::Invalid(reason)) }
                if self.upgrades.contains(&ticket) =>
            {
                assert_eq!(self.refusals.insert(ticket, reason), None);
            }
            Action::Changed { outcome, .. } if self.genesis.is_bft() => self.change_outcome = Some(outcome),
            Action::Changed { outcome, .. } => assert!(outcome.is_ok(), "the change does not begin: {outcome:?}"),
            Action::Certify(certificate) => {
                running.store.write_log(&[LogChange::Certify(certificate)], false).unwrap();
            }
            Action::Evidence(evidence) => assert!(self.lies, "{evidence:?}"),
            Action::Contradicted(found) if found.report(&running.store).is_none() => {
                let saved = running.store.dir().with_file_name(format!("contradiction-{}", found.held.height));
                assert!(saved.exists() || saved.with_extension("txt").exists());
                assert!(self.lies, "{found:?}");
                self.warned_of_fork.push(node);
            }
            Action::Contradicted(found) => self.contradicted.push((node, *found)),
            Action::Diverged(found) => self.diverged.push((node, *found)),
            Action::Distrusted { leader, said } => {
                self.distrusted.push((node, leader));
                self.suspect(node, EvidenceCandidate::Result(said.unwrap()));
            }
            Action::Halt(reason) => panic!("node {node} halts: {reason}"),
        }
    }

    /// Sends a frame. For a signature, asserts that the block and the signing record are stored, and that the node has
    /// never signed a different block of that term and height (P8, H-5).
    fn send(&mut self, node: usize, to: Slot, session: SessionId, frame: bytes::Bytes) {
        if let Some(liar) = self.liar.as_mut().filter(|liar| liar.node == node) {
            let frame = (liar.rewrite)(frame);
            let to = self.index(to);
            return self.wires.extend(frame.map(|frame| (node, to, session, frame)));
        }
        if ExtendedPeerFrame::decode(&frame).is_some() {
            let to = self.index(to);
            assert_ne!(self.levels.get(&to), Some(&Level::INITIAL), "it cannot decode this");
            return self.wires.push_back((node, to, session, frame));
        }
        if let Some(message) = bft::decode(&frame) {
            self.record_bft(node, to, message);
        }
        if PeerFrameV3::is_marked(&frame) {
            return self.wires.push_back((node, self.index(to), session, frame));
        }
        let sent = codec::decode(&frame, MAX_PEER_FRAME_BYTES).unwrap();
        self.questions += usize::from(matches!(sent, PeerFrame::ReadIndex { .. }));
        if let PeerFrame::Signed { block, .. } = sent {
            let store = self.store(node);
            assert_eq!(store.block_id(block.height).unwrap(), Some(block), "it is stored");
            assert_eq!(store.signed().unwrap().map(|signed| signed.block), Some(block));
            let first = *self.signed.entry((node, block.term, block.height)).or_insert(block.hash);
            assert_eq!(first, block.hash, "node {node} signs two blocks at {}", block.height);
        }
        let to = self.index(to);
        self.wires.push_back((node, to, session, frame));
    }

    /// Validates a frame from `from` at `to`, without passing it to the replica.
    pub(crate) fn shown(&mut self, from: usize, to: usize, frame: PeerFrame) -> FrameRoute {
        let slot = self.slot(from);
        let session = self.sessions[&(from.min(to), from.max(to))];
        let running = self.members[to].running.as_mut().unwrap();
        let passed = peer_inbound::validate_frame(&mut running.inspector, &running.stored, slot, session, frame);
        self.hear_of_lies(to);
        passed
    }

    fn suspect(&mut self, node: usize, suspicion: EvidenceCandidate) {
        assert!(self.lies || !self.wrong.is_empty(), "node {node} suspects: {suspicion:?}");
        let running = self.members[node].running.as_mut().unwrap();
        let guilty = running.evidence.examine(suspicion).unwrap();
        self.accused.extend(guilty.map(|guilty| (node, guilty)));
    }

    /// Makes a node recheck its pending evidence of wrong results against the certificates that it now has.
    pub(crate) fn look_again(&mut self, node: usize) {
        let running = self.members[node].running.as_mut().unwrap();
        let found = running.evidence.recheck_pending().unwrap();
        self.accused.extend(found.into_iter().map(|guilty| (node, guilty)));
    }

    fn hear_of_lies(&mut self, node: usize) {
        let suspicions = self.members[node].running.as_mut().unwrap().inspector.take_evidence_candidates();
        suspicions.into_iter().for_each(|suspicion| self.suspect(node, suspicion));
        let running = self.members[node].running.as_mut().unwrap();
        if let Some(found) = running.inspector.take_fork() {
            self.handle(node, Event::Contradicted(Box::new(found)));
        }
    }

    /// Like [`Self::shown`], and passes a valid frame to the replica.
    pub(crate) fn told(&mut self, from: usize, to: usize, frame: PeerFrame) {
        match self.shown(from, to, frame) {
            FrameRoute::On(event) => self.handle(to, event),
            other => panic!("{other:?}"),
        }
    }

    fn deliver(&mut self) {
        while self.deliver_next() {}
    }

    /// Delivers the oldest message under way; whether there was one.
    fn deliver_next(&mut self) -> bool {
        let Some((from, to, session, bytes)) = self.wires.pop_front() else {
            return false;
        };
        // A session that has ended swallows what is sent over it.
        if self.cut.contains(&(from, to)) || self.sessions.get(&(from.min(to), from.max(to))) != Some(&session) {
            return true;
        }
        if let Some(liar) = self.liar.as_mut().filter(|liar| liar.node == to) {
            liar.heard.extend(liar::decode(&bytes).map(|frame| (from, frame)));
        }
        let sender = from;
        let from = self.slot(from);
        let Some(running) = self.members[to].running.as_mut() else {
            return true;
        };
        if let Some(frame) = PeerFrameV3::decode(&bytes) {
            self.deliver_v3(sender, to, session, frame.unwrap());
            return true;
        }
        if let Some(frame) = ExtendedPeerFrame::decode(&bytes) {
            let mut actions = Vec::new();
            running.replica.on_extended_frame(from, session, frame.unwrap(), &mut actions);
            for action in actions {
                self.perform(to, action, &mut VecDeque::new());
            }
            return true;
        }
        let frame = codec::decode::<PeerFrame>(&bytes, MAX_PEER_FRAME_BYTES).unwrap();
        let passed = peer_inbound::validate_frame(&mut running.inspector, &running.stored, from, session, frame);
        self.hear_of_lies(to);
        match passed {
            FrameRoute::On(event) => self.handle(to, event),
            FrameRoute::Left => {}
            FrameRoute::Faulty(_) if self.liar.as_ref().is_some_and(|liar| liar.node == sender) => {
                self.handle(to, Event::Faulty { from });
            }
            FrameRoute::Faulty(finding) => panic!("{from}: {finding}"),
            FrameRoute::ToAdmission(transactions) => self.forwarded(from, to, session, transactions),
        }
        true
    }

    fn forwarded(&mut self, from: Slot, to: usize, session: SessionId, transactions: Vec<TransactionBytes>) {
        let decode = |bytes: TransactionBytes| SignedTransaction::decode(bytes.into_vec()).unwrap();
        let transactions = transactions.into_iter().map(decode);
        match self.doors {
            Doors::Open => {
                for transaction in transactions {
                    let origin = Origin::Peer { slot: from, session };
                    let transaction = transaction.verify().unwrap();
                    self.handle(to, Event::Submit { origin, transaction });
                }
            }
            Doors::Full => {
                let refused = Event::NoRoom {
                    slot: from,
                    session,
                    transactions: transactions.map(|transaction| transaction.id()).collect(),
                };
                self.handle(to, refused);
            }
            Doors::Deaf => {}
        }
    }
}
