//! Arbitrary peer messages: an engine must not panic, halt, truncate committed blocks or accumulate state, and the
//! network must make progress once a Byzantine member is silent.

use quipu_consensus::engine::{EngineKind, EngineSettings, Role};
use quipu_consensus::input::{SessionId, Tick};
use quipu_consensus::message::{Message, Welcome};
use quipu_consensus::output::LogOperation;
use quipu_consensus::paxos::PaxosRules;
use quipu_consensus::paxos_message::PaxosMessage;
use quipu_consensus::simulator::any_engine_host::{AnyEngineHost, AnyEngineSetup, AnyHostMessage, EngineChoice};
use quipu_consensus::simulator::engine_host::{EngineDisk, EngineHost, HostMessage};
use quipu_consensus::simulator::process::{ProcessEvent, SimEffect, SimProcess};
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::id::{BlockId, Height, Slot, Term};
use quipu_testkit::by_tier;

use crate::byzantine::Liar;
use crate::byzantine::lying::{Forgeable, lies_at_each_start, lies_for_a_while, setup};
use crate::network::SETTINGS;

type Host = AnyEngineHost<PaxosRules>;
type RaftHost = EngineHost<PaxosRules>;

const PAXOS: EngineChoice = EngineChoice::All(EngineKind::Paxos);

fn any_setup(engines: EngineChoice, count: u32) -> AnyEngineSetup<PaxosRules> {
    let host = setup(PaxosRules, count);
    AnyEngineSetup { host, engines }
}

/// Node 1 of three, whose peers are both Byzantine.
struct Victim {
    seed: u64,
    host: Host,
    disk: EngineDisk,
    random: SimRng,
    liar: Liar,
    /// The events for the next step.
    events: Vec<ProcessEvent<AnyHostMessage>>,
    steps: u64,
    committed: BlockId,
    /// The number of steps in which it stored blocks as a candidate.
    adoptions: u64,
}

impl Victim {
    fn new(engine: EngineKind, seed: u64) -> Self {
        let mut setup = any_setup(EngineChoice::All(engine), 3);
        setup.host.settings = EngineSettings { cache_bytes: seed % 3 * 200, ..SETTINGS };
        let mut disk = Host::blank(&setup, Slot(1));
        let mut random = SimRng::new(seed);
        Self {
            seed,
            host: Host::start(&setup, Slot(1), &mut disk, Tick(0), &mut random),
            disk,
            liar: Liar::new(random.bits()),
            random,
            events: vec![ProcessEvent::PeerUp(Slot(2), SessionId(1)), ProcessEvent::PeerUp(Slot(3), SessionId(1))],
            steps: 0,
            committed: BlockId::default(),
            adoptions: 0,
        }
    }

    /// Delivers a message from a random peer, and sometimes a tick.
    fn receive(&mut self, lie: impl FnOnce(&mut Liar) -> AnyHostMessage) {
        if self.liar.random.chance(100) {
            self.events.push(ProcessEvent::Tick);
        }
        let from = Slot(2 + u32::from(self.liar.random.chance(500)));
        let message = lie(&mut self.liar);
        self.events.push(ProcessEvent::Receive(from, SessionId(1), message));
        self.step();
    }

    /// Delivers the pending events, and checks that the engine neither halts nor loses a committed block.
    fn step(&mut self) {
        let seed = self.seed;
        let mut effects = Vec::new();
        for event in std::mem::take(&mut self.events) {
            let now = Tick(self.steps * 7);
            self.host.handle(now, &mut self.random, &self.disk, event, &mut effects);
        }
        self.steps += 1;
        for effect in effects {
            match effect {
                SimEffect::Write { seq, write, .. } => {
                    let appends = write.iter().any(|operation| matches!(operation, LogOperation::Append(_)));
                    self.adoptions += u64::from(appends && self.host.status().role == Role::Candidate);
                    Host::apply(&mut self.disk, &write);
                    self.events.push(ProcessEvent::Written(seq));
                }
                SimEffect::Send { message, .. } => match message {
                    AnyHostMessage::Shared(HostMessage::Engine(Message::Hello(hello))) => self.liar.nonce = hello.nonce,
                    AnyHostMessage::Paxos(request) => self.liar.overhear(request),
                    _ => {}
                },
                SimEffect::Halt(reason, _) => panic!("seed {seed}, step {}: halted: {reason}", self.steps),
                SimEffect::Commit(upto) => {
                    assert!(upto.height > self.committed.height, "seed {seed}: commit falls");
                    self.committed = upto;
                }
                _ => {}
            }
        }
        self.liar.known = Host::blocks(&self.disk).to_vec();
        let place = usize::try_from(self.committed.height.get()).unwrap();
        let held = self.liar.known.get(place).map(|block| block.id);
        assert!(
            self.committed.height == Height::ZERO || held == Some(self.committed),
            "seed {seed}: a committed block is gone"
        );
    }

    /// Completes the startup handshake with truthful responses.
    fn activate(&mut self) {
        self.step();
        for peer in [Slot(2), Slot(3)] {
            let mut welcome = self.plain_welcome();
            welcome.remembered.start = 0;
            let message = Message::Welcome(welcome).into();
            self.events.push(ProcessEvent::Receive(peer, SessionId(1), message));
        }
        self.step();
        self.step();
        assert_eq!(self.host.status().role, Role::Follower);
    }

    /// A response to this node's `Hello` that is true, except for a start number close to the maximum.
    fn plain_welcome(&mut self) -> Welcome {
        let Message::Welcome(welcome) = self.liar.false_start() else {
            unreachable!("a false start is a Welcome");
        };
        welcome
    }
}

#[test]
fn no_message_makes_an_engine_panic_halt_or_cut_what_is_committed() {
    let mut adoptions = 0;
    for seed in 0..by_tier(400, 2_000) {
        let engine = [EngineKind::Raft, EngineKind::Paxos][usize::from(seed % 2 == 1)];
        let mut victim = Victim::new(engine, seed);
        // Most arbitrary responses to its Hello would keep the node in recovery.
        if seed % 8 >= 2 {
            victim.activate();
        }
        let paxos_permille = if engine == EngineKind::Paxos { 850 } else { 50 };
        for request in 1..=600 {
            if victim.liar.random.chance(100) {
                victim.events.push(ProcessEvent::Submit(request));
            }
            victim.receive(|liar| {
                if liar.random.chance(paxos_permille) {
                    AnyHostMessage::Paxos(liar.paxos_message())
                } else {
                    liar.message().into()
                }
            });
        }
        adoptions += victim.adoptions;
    }
    assert!(adoptions > 0, "the messages never got as far as an adoption");
}

/// The `Debug` output shows everything that an engine keeps. These messages have no blocks, which it would have to
/// keep.
#[test]
fn paxos_messages_do_not_make_an_engine_grow() {
    for seed in 0..by_tier(6, 30) {
        let mut victim = Victim::new(EngineKind::Paxos, seed);
        if seed % 2 == 0 {
            victim.activate();
        }
        let mut size_after = |messages| {
            (0..messages).for_each(|_| victim.receive(AnyHostMessage::lie));
            format!("{:?}", victim.host).len()
        };
        let early = size_after(500);
        let late = size_after(10_000);
        assert!(late < 2 * early, "seed {seed}: grew from {early} to {late}");
    }
}

/// A huge term or start number counts only if a majority of the other voters report it. One peer must not be able to
/// speak for all of them.
#[test]
fn a_relaying_peer_cannot_exhaust_terms_or_start_numbers() {
    for (term, start) in [(u64::MAX, 0), (0, u64::MAX - 1)] {
        let mut victim = Victim::new(EngineKind::Paxos, 1);
        victim.step();
        let mut welcome = victim.plain_welcome();
        welcome.term = Term(term);
        welcome.remembered.vote = Term(term);
        welcome.remembered.start = start;
        for responder in [2, 3, 2, 3].map(Slot) {
            let message = AnyHostMessage::Paxos(PaxosMessage::RelayedWelcome {
                origin: Slot(1),
                responder,
                welcome: welcome.clone(),
            });
            victim.events.push(ProcessEvent::Receive(Slot(3), SessionId(1), message));
            victim.step();
        }
        let status = victim.host.status();
        assert_eq!((status.role, status.term), (Role::Waiting, Term::ZERO));
    }
}

#[test]
fn when_a_member_stops_lying_the_others_elect_and_commit() {
    for (seed, count) in (0..by_tier(30, 300)).flat_map(|seed| [(seed, 3), (seed, 5), (seed, 7)]) {
        let verdict = match seed % 6 {
            0..=2 => lies_for_a_while::<RaftHost>(setup(PaxosRules, count), seed, count),
            3 | 4 => lies_for_a_while::<Host>(any_setup(PAXOS, count), seed, count),
            _ => lies_for_a_while::<Host>(any_setup(EngineChoice::Mixed, count), seed, count),
        };
        assert_eq!(verdict, Ok(()), "seed {seed}, {count} nodes");
    }
}

/// Regression: a false start number near the maximum stopped every later start of the node.
#[test]
fn a_members_messages_at_one_start_do_not_block_a_later_start() {
    for (seed, count) in (0..10).flat_map(|seed| [(seed, 3), (seed, 5), (seed, 7)]) {
        let verdict = match seed % 2 {
            0 => lies_at_each_start::<RaftHost>(setup(PaxosRules, count), seed, count),
            _ => lies_at_each_start::<Host>(any_setup(PAXOS, count), seed, count),
        };
        assert_eq!(verdict, Ok(()), "seed {seed}, {count} nodes");
    }
}
