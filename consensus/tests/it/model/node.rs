//! One node of the model: the real engine with its host, a disk with writes in flight, and a clock.
//!
//! Nodes are immutable: a step returns a new one. Synced writes survive a crash, as does any prefix of the other
//! writes, and a restarted node begins from that. `system` enumerates the steps, and `history` checks the invariants.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quipu_consensus::block::Configuration;
use quipu_consensus::engine::{EngineKind, EngineStatus, Role};
use quipu_consensus::input::{Entropy, PersistSeq, SessionId, Tick};
use quipu_consensus::message::Message;
use quipu_consensus::output::{LogOperation, VoteRecord};
use quipu_consensus::paxos::BallotRules;
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_consensus::simulator::any_engine_host::{AnyEngineHost, AnyEngineSetup, AnyHostMessage, EngineChoice};
use quipu_consensus::simulator::block::SimulatedBlock;
use quipu_consensus::simulator::engine_host::{EngineDisk, EngineSetup, HostMessage};
use quipu_consensus::simulator::process::{ChainLink, ProcessEvent, SimEffect, SimProcess};
use quipu_crypto::id::{BlockId, Height, Slot};

use super::fingerprint::fingerprint;

/// Just less than the longest election timeout: every deadline passes, and a leader that was heard before is silent
/// for long enough to be given up, but a leader of its own right gives up only at the second time.
const SILENCE_MS: u64 = 199;

type Write = Vec<LogOperation<SimulatedBlock>>;

/// What a test's rules must be able to do besides deciding.
pub(super) trait Decides: BallotRules + Clone + std::fmt::Debug + Send + Sync + 'static {}
impl<R: BallotRules + Clone + std::fmt::Debug + Send + Sync + 'static> Decides for R {}

/// Which engine each node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Engines {
    Raft,
    Paxos,
    /// Node 1 begins with Raft and the others with Paxos. A node changes its engine when it restarts.
    Mixed,
}

impl Engines {
    fn kind(self, slot: Slot, life: u64) -> EngineKind {
        match self {
            Self::Raft => EngineKind::Raft,
            Self::Mixed if (slot == Slot(1)) == (life % 2 == 1) => EngineKind::Raft,
            Self::Paxos | Self::Mixed => EngineKind::Paxos,
        }
    }
}

/// The configuration that all nodes share.
pub(super) struct Setup<R> {
    pub(super) host: EngineSetup<R>,
    pub(super) engines: Engines,
}

impl<R: Decides> Setup<R> {
    fn of_process(&self, slot: Slot, life: u64) -> AnyEngineSetup<R> {
        AnyEngineSetup { host: self.host.clone(), engines: EngineChoice::All(self.engines.kind(slot, life)) }
    }
}

/// A message on its way.
#[derive(Debug)]
pub(super) struct Letter {
    pub(super) fingerprint: u64,
    pub(super) from: Slot,
    pub(super) to: Slot,
    pub(super) session: SessionId,
    pub(super) message: AnyHostMessage,
}

impl Letter {
    /// The message, if both engines use it.
    pub(super) const fn shared(&self) -> Option<&Message<SimulatedBlock>> {
        match &self.message {
            AnyHostMessage::Shared(HostMessage::Engine(message)) => Some(message),
            _ => None,
        }
    }

    /// The message, if only Paxos uses it.
    pub(super) const fn paxos(&self) -> Option<&PaxosMessage<SimulatedBlock>> {
        match &self.message {
            AnyHostMessage::Paxos(message) => Some(message),
            _ => None,
        }
    }
}

impl PartialEq for Letter {
    fn eq(&self, other: &Self) -> bool {
        self.fingerprint == other.fingerprint
    }
}

/// What can happen to a node.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Stimulus {
    /// Almost an election timeout passes.
    Silence,
    /// The timers are checked although no time has passed, which begins the first round of Paxos heartbeats.
    Tick,
    /// An operator asks the leader to make these nodes the voters.
    Change(&'static [u32]),
    /// The leader's host asks for a certificate, and a heartbeat interval later the leader asks for signatures.
    Certify,
    /// A client writes.
    Submit(u64),
    /// The oldest write is done.
    Written,
    /// The power fails; so many of the writes that were not synced have reached the disk; the node starts again at
    /// once, under new sessions. Being down for longer is to be heard and to hear later.
    Crash(usize, Vec<(Slot, SessionId)>),
    /// A peer is reached under a new session.
    Connect(Slot, SessionId),
    /// A message arrives.
    Deliver(&'static Letter),
    /// A Paxos heartbeat is lost. Other messages need no such step, because they may stay undelivered.
    Lose(&'static Letter),
}

impl Stimulus {
    /// Tells it from every other.
    pub(super) fn key(&self) -> u64 {
        match self {
            Self::Deliver(letter) => letter.fingerprint,
            other => fingerprint(other, Tick(0), PersistSeq(0)),
        }
    }
}

/// What a step tells the world.
#[derive(Clone, Debug)]
pub(super) enum Told {
    Commit(BlockId),
    Acknowledge(BlockId),
    /// A Paxos node has become leader, having received these votes. Each names the block that it is for.
    Elected(BTreeSet<(Slot, BlockId)>),
    /// A candidate has asked for a piece of the chain that ends with this block.
    Adopts(BlockId),
    Halt,
}

/// What came of a step.
pub(super) struct Outcome<R> {
    pub(super) node: Node<R>,
    pub(super) sent: Vec<&'static Letter>,
    pub(super) told: Vec<Told>,
}

/// A node.
#[derive(Clone, Debug)]
pub(super) struct Node<R> {
    pub(super) fingerprint: u64,
    pub(super) slot: Slot,
    pub(super) status: EngineStatus,
    /// What is there after a crash for sure, and what the process reads back.
    pub(super) durable: EngineDisk,
    pub(super) view: EngineDisk,
    /// Which process of this node it is.
    pub(super) life: u64,
    /// Height that this process took for committed at its start.
    pub(super) began: Height,
    /// The session of each peer that the process knows.
    pub(super) connected: BTreeMap<Slot, SessionId>,
    host: AnyEngineHost<R>,
    /// The signed votes that have reached a Paxos candidate in its term.
    votes: BTreeSet<(Slot, BlockId)>,
    clock: Tick,
    /// Reported without a sync.
    cached: Vec<Write>,
    /// Asked for.
    queue: VecDeque<(PersistSeq, Write, bool)>,
    /// Messages that wait for a write.
    held: Vec<(PersistSeq, &'static Letter)>,
    done: PersistSeq,
}

/// Draws the number of the life, so that no process takes an answer to another one for its own.
struct Life(u64);

impl Entropy for Life {
    fn below(&mut self, bound: u64) -> u64 {
        self.0.min(bound.saturating_sub(1))
    }
}

/// Nothing is left to chance: deadlines are as short as may be, and blocks small.
struct Least;

impl Entropy for Least {
    fn below(&mut self, _bound: u64) -> u64 {
        0
    }
}

/// The configuration of the last membership block in `chain`.
pub(super) fn last_configuration(chain: &[ChainLink]) -> Option<&Configuration> {
    chain.iter().rev().find_map(|link| link.configuration.as_ref())
}

impl<R: Decides> Node<R> {
    /// A node that has just started on `disk`.
    pub(super) fn start(setup: &Setup<R>, slot: Slot, mut disk: EngineDisk, clock: Tick, life: u64) -> Self {
        let host = AnyEngineHost::start(&setup.of_process(slot, life), slot, &mut disk, clock, &mut Life(life));
        let status = host.status();
        Self {
            fingerprint: 0,
            slot,
            began: status.commit.height,
            status,
            view: disk.clone(),
            durable: disk,
            life,
            connected: BTreeMap::new(),
            host,
            votes: BTreeSet::new(),
            clock,
            cached: Vec::new(),
            queue: VecDeque::new(),
            held: Vec::new(),
            done: PersistSeq(0),
        }
    }

    pub(super) fn blank(setup: &Setup<R>, slot: Slot) -> Self {
        // Late enough for "never" to be long ago.
        let clock = Tick(10_000);
        let disk = AnyEngineHost::blank(&setup.of_process(slot, 1), slot);
        let mut node = Self::start(setup, slot, disk, clock, 1);
        node.fingerprint = node.told_apart_by();
        node
    }

    pub(super) fn chain(&self) -> &[ChainLink] {
        AnyEngineHost::<R>::chain(&self.view)
    }

    pub(super) fn durable_chain(&self) -> &[ChainLink] {
        AnyEngineHost::<R>::chain(&self.durable)
    }

    pub(super) fn vote(&self) -> VoteRecord {
        AnyEngineHost::<R>::vote(&self.durable)
    }

    pub(super) fn leads(&self) -> bool {
        self.status.role == Role::Leader
    }

    /// Whether the configuration in effect is a joint one.
    pub(super) fn is_joint(&self) -> bool {
        last_configuration(self.chain()).is_some_and(Configuration::is_joint)
    }

    pub(super) fn has_writes(&self) -> bool {
        !self.queue.is_empty()
    }

    /// How many writes a crash may lose.
    pub(super) fn unsynced(&self) -> usize {
        self.cached.len() + self.queue.len()
    }

    /// What the node is after `stimulus`.
    pub(super) fn step(&self, setup: &Setup<R>, stimulus: &Stimulus) -> Outcome<R> {
        let mut next = self.clone();
        let mut sent = Vec::new();
        let mut told = Vec::new();
        match stimulus {
            Stimulus::Silence => {
                next.clock = next.clock.plus(SILENCE_MS);
                next.handle(ProcessEvent::Tick, &mut sent, &mut told);
            }
            Stimulus::Tick => next.handle(ProcessEvent::Tick, &mut sent, &mut told),
            Stimulus::Change(voters) => {
                let configuration =
                    Configuration { voters: voters.iter().copied().map(Slot).collect(), ..Configuration::default() };
                next.handle(ProcessEvent::Change(configuration), &mut sent, &mut told);
            }
            Stimulus::Certify => {
                next.handle(ProcessEvent::Certify, &mut sent, &mut told);
                next.clock = next.clock.plus(setup.host.settings.heartbeat_ms);
                next.handle(ProcessEvent::Tick, &mut sent, &mut told);
            }
            Stimulus::Lose(_) => {}
            Stimulus::Submit(request) => next.handle(ProcessEvent::Submit(*request), &mut sent, &mut told),
            Stimulus::Written => {
                if let Some(seq) = next.complete(&mut sent) {
                    next.handle(ProcessEvent::Written(seq), &mut sent, &mut told);
                }
            }
            Stimulus::Crash(survive, sessions) => {
                next = self.restart(setup, *survive);
                for (peer, session) in sessions {
                    next.connect(*peer, *session, &mut sent, &mut told);
                }
            }
            Stimulus::Connect(peer, session) => next.connect(*peer, *session, &mut sent, &mut told),
            Stimulus::Deliver(letter) => {
                let event = ProcessEvent::Receive(letter.from, letter.session, letter.message.clone());
                next.handle(event, &mut sent, &mut told);
            }
        }
        if next.host.engine() == EngineKind::Paxos {
            next.track_votes(self, stimulus, &mut told);
        }
        next.fingerprint = next.told_apart_by();
        Outcome { node: next, sent, told }
    }

    /// Records the votes that reach a candidate, and reports them once it leads.
    fn track_votes(&mut self, before: &Self, stimulus: &Stimulus, told: &mut Vec<Told>) {
        if self.status.term != before.status.term {
            self.votes.clear();
        }
        if let Stimulus::Deliver(letter) = stimulus
            && let Some(Message::VoteAnswer(answer)) = letter.shared()
            && answer.granted
            && answer.term == self.status.term
        {
            self.votes.insert((letter.from, answer.last));
        }
        if self.leads() && !before.leads() {
            told.push(Told::Elected(self.votes.clone()));
        }
        if self.status.role != Role::Candidate {
            self.votes.clear();
        }
    }

    /// Everything but what follows from the rest: the view from disk and writes, the status from the engine.
    fn told_apart_by(&self) -> u64 {
        let disk = (&self.durable, &self.cached, &self.queue);
        let process = (&self.host, &self.votes, &self.connected, self.life, self.began);
        let waiting: Vec<_> = self.held.iter().map(|(seq, letter)| (*seq, letter.fingerprint)).collect();
        fingerprint(&(self.slot, process, disk, waiting), self.clock, self.done)
    }

    fn connect(&mut self, peer: Slot, session: SessionId, sent: &mut Vec<&'static Letter>, told: &mut Vec<Told>) {
        self.connected.insert(peer, session);
        self.handle(ProcessEvent::PeerUp(peer, session), sent, told);
    }

    /// The oldest write reaches the disk; what waited for it leaves.
    fn complete(&mut self, sent: &mut Vec<&'static Letter>) -> Option<PersistSeq> {
        let (seq, write, sync) = self.queue.pop_front()?;
        self.cached.push(write);
        if sync {
            for write in self.cached.drain(..) {
                AnyEngineHost::<R>::apply(&mut self.durable, &write);
            }
        }
        self.done = seq;
        let (free, held) = self.held.drain(..).partition(|(after, _)| *after <= seq);
        self.held = held;
        let free: Vec<(PersistSeq, &'static Letter)> = free;
        sent.extend(free.into_iter().map(|(_, letter)| letter));
        Some(seq)
    }

    fn restart(&self, setup: &Setup<R>, survive: usize) -> Self {
        let mut disk = self.durable.clone();
        let unsynced = self.cached.iter().chain(self.queue.iter().map(|(_, write, _)| write));
        for write in unsynced.take(survive) {
            AnyEngineHost::<R>::apply(&mut disk, write);
        }
        Self::start(setup, self.slot, disk, self.clock, self.life + 1)
    }

    fn handle(&mut self, event: ProcessEvent<AnyHostMessage>, sent: &mut Vec<&'static Letter>, told: &mut Vec<Told>) {
        let mut effects = Vec::new();
        self.host.handle(self.clock, &mut Least, &self.view, event, &mut effects);
        self.status = self.host.status();
        for effect in effects {
            match effect {
                SimEffect::Write { seq, write, sync } => {
                    AnyEngineHost::<R>::apply(&mut self.view, &write);
                    self.queue.push_back((seq, write, sync));
                }
                SimEffect::Send { to, session, message, after } => {
                    let letter = self.letter(to, session, message);
                    if let (Role::Candidate, Some(PaxosMessage::SuffixRequest(request))) =
                        (self.status.role, letter.paxos())
                    {
                        told.push(Told::Adopts(request.target));
                    }
                    match after.filter(|seq| *seq > self.done) {
                        Some(seq) => self.hold(seq, letter),
                        None => sent.push(letter),
                    }
                }
                SimEffect::Commit(upto) => told.push(Told::Commit(upto)),
                SimEffect::Acknowledge(_, id) => told.push(Told::Acknowledge(id)),
                SimEffect::Halt(..) => told.push(Told::Halt),
                // What an engine owes by itself is judged in the simulator; here the harm that comes of it counts.
                SimEffect::Broken(..) | SimEffect::See(_) => {}
                // Reads are not asked for, and whole replicas are not modelled.
                other => unreachable!("an engine's host asks for {other:?}"),
            }
        }
    }

    /// Twice the same is once: whatever leaves may arrive more than once.
    fn hold(&mut self, seq: PersistSeq, letter: &'static Letter) {
        let place = (seq, letter.fingerprint);
        if let Err(at) = self.held.binary_search_by_key(&place, |(seq, held)| (*seq, held.fingerprint)) {
            self.held.insert(at, (seq, letter));
        }
    }

    fn letter(&self, to: Slot, session: SessionId, message: AnyHostMessage) -> &'static Letter {
        let from = self.slot;
        let fingerprint = fingerprint(&(from, to, session, &message), Tick(0), PersistSeq(0));
        // States refer to it for as long as the test runs, and there are few.
        Box::leak(Box::new(Letter { fingerprint, from, to, session, message }))
    }
}
