//! A fault-free network of honest nodes, plus one Byzantine member that may send any message.
//!
//! No honest node may halt or violate its contracts. Once the Byzantine member is silent, the others must elect a
//! leader and commit.

use std::collections::{BTreeMap, VecDeque};

use quipu_consensus::engine::Role;
use quipu_consensus::input::{Entropy, SessionId, Tick};
use quipu_consensus::message::{Message, RepairRequest};
use quipu_consensus::raft::{RaftRules, Rules};
use quipu_consensus::simulator::any_engine_host::AnyHostMessage;
use quipu_consensus::simulator::block::SimulatedBlock;
use quipu_consensus::simulator::checkers::{InvariantResult, Violation};
use quipu_consensus::simulator::engine_host::{EngineDisk, EngineHost, EngineSetup, HostMessage};
use quipu_consensus::simulator::process::{DiskFault, ProcessEvent, SimEffect, SimProcess};
use quipu_consensus::simulator::random::SimRng;
use quipu_consensus::simulator::run::RunReport;
use quipu_crypto::id::{Height, Slot, Term};

use super::Liar;
use crate::network::{SETTINGS, voters};

/// The messages between the processes of a network, as the Byzantine member reads and forges them.
pub trait Forgeable: From<Message<SimulatedBlock>> + Clone {
    /// The message in the form that includes Paxos messages.
    fn opened(&self) -> AnyHostMessage;

    /// A message that a crash-tolerant engine must survive.
    fn lie(liar: &mut Liar) -> Self;
}

impl Forgeable for HostMessage {
    fn opened(&self) -> AnyHostMessage {
        self.clone().into()
    }

    fn lie(liar: &mut Liar) -> Self {
        liar.message_of_a_member().into()
    }
}

/// The setup of `count` voters.
pub fn setup<R>(rules: R, count: u32) -> EngineSetup<R> {
    EngineSetup { settings: SETTINGS, rules, configuration: voters(count), large_one_of: 0 }
}

/// The network of `seed`: it has 3, 5 or 7 members.
pub fn run<R: Rules + Clone>(rules: R, seed: u64) -> RunReport {
    let count = [3, 5, 7][usize::try_from(seed % 3).unwrap()];
    let verdict = if seed.is_multiple_of(4) {
        lies_at_each_start::<EngineHost<R>>(setup(rules, count), seed, count)
    } else {
        lies_for_a_while::<EngineHost<R>>(setup(rules, count), seed, count)
    };
    RunReport { seed, violation: verdict.err(), ..RunReport::default() }
}

/// One of `count` members sends arbitrary messages for a while. Afterwards the others must elect a leader and commit,
/// in a term that is not close to the maximum.
pub fn lies_for_a_while<P>(setup: P::Setup, seed: u64, count: u32) -> InvariantResult
where
    P: SimProcess<Image = EngineDisk, Message: Forgeable>,
{
    let mut bus = Bus::<P>::new(setup, count, seed);
    if count == 3 {
        bus.drain();
        bus.pass(500);
    }
    for step in 0..400 {
        bus.lie();
        bus.drain();
        if step % 3 == 0 {
            bus.pass(10);
        }
        // A node that the liar can hold in recovery counts as a second fault: five nodes tolerate it, three do not,
        // not even at their first start. No network tolerates several (d10_a_liar_can_hold_all_who_start_at_once). At
        // the first start of all nodes the liar does not know their processes, so what it remembers of them is void.
        if step < 200 {
            bus.processes.clear();
        } else if count > 3 && step == 200 {
            bus.start(Slot(1));
        }
        if step == 300 {
            bus.damage(Slot(1));
        }
        if let Some(leader) = bus.leader().filter(|_| step % 10 == 0) {
            bus.queue.push_back((leader, ProcessEvent::Submit(step + 1)));
        }
    }
    bus.pass(3000);
    bus.commits("when a member has stopped lying")?;
    let terms = bus.nodes.values().map(|(host, _)| host.status().term);
    match terms.max().filter(|term| *term >= Term(u64::MAX / 2)) {
        Some(term) => broken("V-10", format!("a liar brought {count} nodes to term {term}")),
        None => Ok(()),
    }
}

/// One of `count` members lies during one startup of each other member, and is then silent. A node that is restarted
/// later must become active again.
pub fn lies_at_each_start<P>(setup: P::Setup, seed: u64, count: u32) -> InvariantResult
where
    P: SimProcess<Image = EngineDisk, Message: Forgeable>,
{
    let mut bus = Bus::<P>::new(setup, count, seed);
    bus.drain();
    bus.pass(1000);
    for slot in (1..count).map(Slot) {
        bus.start(slot);
        bus.drain();
        bus.tell(slot, |liar| liar.false_start().into());
        bus.pass(1000);
        // A node that believed the lie becomes active again after a block of a later term.
        let leader = bus.leads("after a lie at a start")?;
        bus.queue.push_back((leader, ProcessEvent::Transfer(None)));
        bus.pass(1000);
    }
    (1..count).map(Slot).for_each(|slot| bus.start(slot));
    bus.pass(3000);
    bus.commits("after a restart of all")
}

struct Bus<P: SimProcess> {
    setup: P::Setup,
    now: u64,
    random: SimRng,
    nodes: BTreeMap<Slot, (P, EngineDisk)>,
    queue: VecDeque<(Slot, ProcessEvent<P::Message>)>,
    liar: Liar,
    /// The slot of the Byzantine member.
    lies: Slot,
    /// The current process of each node, from the hello that it sent to the Byzantine member.
    processes: BTreeMap<Slot, u64>,
    given: u64,
    acknowledged: u64,
    failed: Option<Violation>,
}

impl<P: SimProcess<Image = EngineDisk, Message: Forgeable>> Bus<P> {
    fn new(setup: P::Setup, count: u32, seed: u64) -> Self {
        let mut bus = Self {
            setup,
            now: 0,
            random: SimRng::new(seed),
            nodes: BTreeMap::new(),
            queue: VecDeque::new(),
            liar: Liar::new(seed + 1000),
            lies: Slot(count),
            processes: BTreeMap::new(),
            given: 0,
            acknowledged: 0,
            failed: None,
        };
        (1..count).map(Slot).for_each(|slot| bus.start(slot));
        bus
    }

    fn start(&mut self, slot: Slot) {
        let old = self.nodes.remove(&slot).map(|(_, disk)| disk);
        let mut disk = old.unwrap_or_else(|| P::blank(&self.setup, slot));
        let host = P::start(&self.setup, slot, &mut disk, Tick(self.now), &mut self.random);
        self.queue.retain(|(to, _)| *to != slot);
        self.nodes.insert(slot, (host, disk));
        self.given += 1;
        let session = SessionId(self.given);
        let mut others: Vec<Slot> = self.nodes.keys().copied().filter(|other| *other != slot).collect();
        others.push(self.lies);
        for other in others {
            self.queue.push_back((slot, ProcessEvent::PeerUp(other, session)));
            self.queue.push_back((other, ProcessEvent::PeerUp(slot, session)));
        }
    }

    /// Delivers everything in flight. Stops at the first violation.
    fn drain(&mut self) {
        while let Some((slot, event)) = self.queue.pop_front().filter(|_| self.failed.is_none()) {
            let Some((host, disk)) = self.nodes.get_mut(&slot) else {
                continue;
            };
            let mut effects = Vec::new();
            host.handle(Tick(self.now), &mut self.random, disk, event, &mut effects);
            let mut wanted = Vec::new();
            for effect in effects {
                match effect {
                    SimEffect::Write { seq, write, .. } => {
                        P::apply(disk, &write);
                        self.queue.push_back((slot, ProcessEvent::Written(seq)));
                    }
                    SimEffect::Send { to, session, message, .. } => {
                        match message.opened() {
                            AnyHostMessage::Shared(HostMessage::Engine(Message::Hello(hello))) if to == self.lies => {
                                self.processes.insert(slot, hello.nonce);
                            }
                            AnyHostMessage::Shared(HostMessage::Engine(Message::Want(want))) => wanted.push(want),
                            AnyHostMessage::Paxos(request) if to == self.lies => self.liar.overhear(request),
                            _ => {}
                        }
                        self.queue.push_back((to, ProcessEvent::Receive(slot, session, message)));
                    }
                    SimEffect::Acknowledge(..) => self.acknowledged += 1,
                    SimEffect::Halt(detail, _) => {
                        let invariant = "halt";
                        self.failed.get_or_insert(Violation { invariant, detail });
                    }
                    SimEffect::Broken(found) => _ = self.failed.get_or_insert(found),
                    SimEffect::Commit(_)
                    | SimEffect::ReadReady(..)
                    | SimEffect::Wake(_)
                    | SimEffect::Restart(_)
                    | SimEffect::See(_) => {}
                }
            }
            wanted.into_iter().for_each(|want| self.offer(slot, want));
        }
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 10 {
            self.now += 10;
            let slots: Vec<Slot> = self.nodes.keys().copied().collect();
            self.queue.extend(slots.into_iter().map(|slot| (slot, ProcessEvent::Tick)));
            self.drain();
        }
    }

    fn leader(&self) -> Option<Slot> {
        let leads = |host: &P| host.status().role == Role::Leader;
        let found = self.nodes.iter().find(|(_, (host, _))| leads(host));
        found.map(|(slot, _)| *slot)
    }

    /// Returns the leader, or the violation if there has been one.
    fn leads(&self, when: &str) -> Result<Slot, Violation> {
        if let Some(violation) = &self.failed {
            return Err(violation.clone());
        }
        self.leader().ok_or_else(|| Violation {
            invariant: "L1",
            detail: format!("{when} none of the {} nodes leads", self.nodes.len()),
        })
    }

    fn commits(&mut self, when: &str) -> InvariantResult {
        let leader = self.leads(when)?;
        let before = self.acknowledged;
        self.queue.push_back((leader, ProcessEvent::Submit(1000)));
        self.pass(100);
        if self.acknowledged == before {
            return broken("L3", format!("{when} nothing is committed by {}", self.nodes.len()));
        }
        self.leads(when).map(|_| ())
    }

    /// Corrupts the first stored blocks of a node.
    fn damage(&mut self, slot: Slot) {
        if let Some((_, disk)) = self.nodes.get_mut(&slot) {
            for height in (1..=3).map(Height) {
                P::damage(disk, DiskFault::Rot, height);
            }
        }
    }

    /// Sends an arbitrary message from the Byzantine member to one of the others.
    fn lie(&mut self) {
        let count = u64::try_from(self.nodes.len()).unwrap();
        let to = Slot(u32::try_from(1 + self.liar.random.below(count)).unwrap());
        self.tell(to, P::Message::lie);
    }

    fn tell(&mut self, to: Slot, lie: fn(&mut Liar) -> P::Message) {
        self.liar.known = EngineHost::<RaftRules>::blocks(&self.nodes[&to].1).to_vec();
        self.liar.nonce = self.processes.get(&to).copied().unwrap_or_default();
        let message = lie(&mut self.liar);
        self.say(to, &message);
    }

    /// Answers a repair request with a wrong block before the honest peer can answer.
    fn offer(&mut self, to: Slot, want: RepairRequest) {
        self.liar.known = EngineHost::<RaftRules>::blocks(&self.nodes[&to].1).to_vec();
        let message = self.liar.false_block(want);
        self.say(to, &message.into());
    }

    /// Sends the message over every session that has existed, including the live one.
    fn say(&mut self, to: Slot, message: &P::Message) {
        for session in (1..=self.given).map(SessionId) {
            let event = ProcessEvent::Receive(self.lies, session, message.clone());
            self.queue.push_back((to, event));
        }
    }
}

fn broken(invariant: &'static str, detail: String) -> InvariantResult {
    Err(Violation { invariant, detail })
}
