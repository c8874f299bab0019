//! Failover time: after the leader is killed under load, writes resume within two election timeouts, with
//! either engine.
//!
//! The networks are healthy, with three or five nodes and ordinary delays. Time is measured from the kill until a
//! client has the acknowledgement of a write that it first sent after the kill. As with kill -9 over QUIC, the other
//! nodes notice only silence. The unit is the upper bound of the randomised election timeout.

use std::collections::BTreeMap;

use quipu_consensus::engine::{EngineKind, Role};
use quipu_consensus::input::{Entropy, PersistSeq, SessionId, Tick};
use quipu_consensus::output::LogOperation;
use quipu_consensus::paxos::PaxosRules;
use quipu_consensus::simulator::any_engine_host::{AnyEngineHost, AnyEngineSetup, AnyHostMessage, EngineChoice};
use quipu_consensus::simulator::block::SimulatedBlock;
use quipu_consensus::simulator::engine_host::{EngineDisk, EngineSetup};
use quipu_consensus::simulator::process::{ProcessEvent, SimEffect, SimProcess};
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::id::Slot;

use crate::network::{SETTINGS, voters};

type Host = AnyEngineHost<PaxosRules>;
type Told = AnyHostMessage;

const TICK_MS: u64 = 10;
/// Between two attempts of a client, each at another node.
const CLIENT_MS: u64 = 5;
/// A network that takes longer than this is broken.
const PATIENCE_MS: u64 = 20_000;

struct Node {
    host: Host,
    entropy: SimRng,
    /// Messages that wait for a write.
    held: Vec<(PersistSeq, Slot, SessionId, Told)>,
    done: PersistSeq,
    disk: EngineDisk,
    /// When its disk has done everything that it was asked for.
    disk_free: u64,
}

#[expect(clippy::large_enum_variant, reason = "one queue, one list")]
enum Happening {
    Event(Slot, ProcessEvent<Told>),
    Tick(Slot),
    Client,
}

struct Network {
    now: u64,
    random: SimRng,
    nodes: BTreeMap<Slot, Node>,
    queue: BTreeMap<(u64, u64), Happening>,
    planned: u64,
    requests: u64,
    /// The first request that was sent after the kill.
    fresh: Option<u64>,
    resumed: bool,
}

impl Network {
    fn new(count: u32, engine: EngineKind, seed: u64) -> Self {
        let host = EngineSetup { settings: SETTINGS, rules: PaxosRules, configuration: voters(count), large_one_of: 0 };
        let engines = EngineChoice::All(engine);
        let setup = AnyEngineSetup { host, engines };
        let mut network = Self {
            now: 0,
            random: SimRng::new(seed),
            nodes: BTreeMap::new(),
            queue: BTreeMap::new(),
            planned: 0,
            requests: 0,
            fresh: None,
            resumed: false,
        };
        let slots = (1..=count).map(Slot);
        for slot in slots.clone() {
            let mut entropy = network.random.split();
            let mut disk = Host::blank(&setup, slot);
            let host = Host::start(&setup, slot, &mut disk, Tick(0), &mut entropy);
            let node = Node { host, entropy, held: Vec::new(), done: PersistSeq(0), disk, disk_free: 0 };
            network.nodes.insert(slot, node);
            let phase = network.random.below(TICK_MS);
            network.plan(phase, Happening::Tick(slot));
            for peer in slots.clone().filter(|peer| *peer != slot) {
                let wait = network.random.below(20);
                network.plan(wait, Happening::Event(slot, ProcessEvent::PeerUp(peer, SessionId(1))));
            }
        }
        network.plan(0, Happening::Client);
        network
    }

    fn plan(&mut self, after_ms: u64, happening: Happening) {
        self.planned += 1;
        self.queue.insert((self.now + after_ms, self.planned), happening);
    }

    fn advance(&mut self) {
        let ((at, _), happening) = self.queue.pop_first().unwrap();
        self.now = at;
        match happening {
            Happening::Event(slot, event) => self.event(slot, event),
            Happening::Tick(slot) => {
                self.plan(TICK_MS, Happening::Tick(slot));
                self.event(slot, ProcessEvent::Tick);
            }
            Happening::Client => {
                self.plan(CLIENT_MS, Happening::Client);
                self.client();
            }
        }
    }

    /// A write under way at a node that does not lead comes to nothing; the client tries the next node.
    fn client(&mut self) {
        self.requests += 1;
        let slots: Vec<Slot> = self.nodes.keys().copied().collect();
        let place = self.requests % u64::try_from(slots.len()).unwrap();
        let slot = slots[usize::try_from(place).unwrap()];
        let wait = self.random.between(1, 5);
        self.plan(wait, Happening::Event(slot, ProcessEvent::Submit(self.requests)));
    }

    fn event(&mut self, slot: Slot, event: ProcessEvent<Told>) {
        let Some(node) = self.nodes.get_mut(&slot) else { return };
        if let ProcessEvent::Written(seq) = event {
            node.done = seq;
        }
        let mut effects = Vec::new();
        node.host.handle(Tick(self.now), &mut node.entropy, &node.disk, event, &mut effects);
        let (free, held) = std::mem::take(&mut node.held).into_iter().partition(|(after, ..)| *after <= node.done);
        node.held = held;
        let free: Vec<(PersistSeq, Slot, SessionId, Told)> = free;
        for (_, to, session, message) in free {
            self.send(slot, to, session, message);
        }
        for effect in effects {
            self.perform(slot, effect);
        }
    }

    fn perform(&mut self, slot: Slot, effect: SimEffect<Told, Vec<LogOperation<SimulatedBlock>>>) {
        match effect {
            SimEffect::Write { seq, write, sync } => {
                let takes = if sync { self.random.between(1, 8) } else { 0 };
                let node = self.nodes.get_mut(&slot).unwrap();
                Host::apply(&mut node.disk, &write);
                // One after the other: writes are reported in the order in which they were asked for.
                node.disk_free = node.disk_free.max(self.now) + takes;
                let wait = node.disk_free - self.now;
                self.plan(wait, Happening::Event(slot, ProcessEvent::Written(seq)));
            }
            SimEffect::Send { to, session, message, after } => {
                let node = self.nodes.get_mut(&slot).unwrap();
                match after.filter(|seq| *seq > node.done) {
                    Some(seq) => node.held.push((seq, to, session, message)),
                    None => self.send(slot, to, session, message),
                }
            }
            SimEffect::Acknowledge(request, _) => {
                self.resumed |= self.fresh.is_some_and(|fresh| request >= fresh);
            }
            SimEffect::Halt(reason, _) => unreachable!("{slot} halts: {reason}"),
            SimEffect::Broken(found) => unreachable!("{slot} breaks {}: {}", found.invariant, found.detail),
            SimEffect::Commit(_)
            | SimEffect::ReadReady(..)
            | SimEffect::Wake(_)
            | SimEffect::Restart(_)
            | SimEffect::See(_) => {}
        }
    }

    fn send(&mut self, from: Slot, to: Slot, session: SessionId, message: Told) {
        let wait = self.random.between(1, 8);
        self.plan(wait, Happening::Event(to, ProcessEvent::Receive(from, session, message)));
    }

    fn leader(&self) -> Option<Slot> {
        let leads = |node: &Node| node.host.status().role == Role::Leader;
        self.nodes.iter().find(|(_, node)| leads(node)).map(|(slot, _)| *slot)
    }
}

/// How long no write came through after the leader was killed, ms.
fn interruption(count: u32, engine: EngineKind, seed: u64) -> u64 {
    let mut network = Network::new(count, engine, seed);
    while network.leader().is_none() {
        network.advance();
        assert!(network.now < PATIENCE_MS, "seed {seed}: no leader");
    }
    let kill = network.now + network.random.between(1000, 2000);
    while network.now < kill {
        network.advance();
    }
    let leader = network.leader().unwrap();
    network.nodes.remove(&leader);
    network.fresh = Some(network.requests + 1);
    let killed = network.now;
    while !network.resumed {
        network.advance();
        assert!(network.now < killed + PATIENCE_MS, "seed {seed}: writes never resume");
    }
    network.now - killed
}

#[test]
fn writes_resume_within_two_election_timeouts_of_a_kill() {
    let seeds = quipu_testkit::number("QUIPU_SEEDS", quipu_testkit::by_tier(100, 400));
    for (engine, count) in
        [EngineKind::Raft, EngineKind::Paxos].into_iter().flat_map(|engine| [(engine, 3), (engine, 5)])
    {
        let mut times: Vec<u64> = (0..seeds).map(|seed| interruption(count, engine, seed)).collect();
        times.sort_unstable();
        let at = |permille: usize| times[(times.len() * permille).div_ceil(1000) - 1];
        let timeout = SETTINGS.election_max_ms;
        let shown = |ms: u64| format!("{}.{:02}", ms / timeout, ms % timeout * 100 / timeout);
        println!(
            "{engine}, {count} nodes, {seeds} kills, in election timeouts: p50 {}, p99 {}, max {}",
            shown(at(500)),
            shown(at(990)),
            shown(at(1000))
        );
        assert!(
            at(990) <= 2 * timeout,
            "{engine}, {count} nodes: p99 is {} ms, two election timeouts are {}",
            at(990),
            2 * timeout
        );
    }
}
