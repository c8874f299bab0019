//! A network of simulated nodes, and the verbs of the scripts. Node `t mod n` is the candidate of term `t`.

use std::collections::VecDeque;

use quipu_consensus::bft_message::{BftMessage, Branch, Status};
use quipu_consensus::block::Configuration;
use quipu_consensus::engine::{Engine as _, EngineSettings, EngineStatus};
use quipu_consensus::input::{Input, ReadTicket, SessionId};
use quipu_consensus::message::ExecutionReport;
use quipu_consensus::output::StreamClass;
use quipu_crypto::id::{Incarnation, Slot, Term};

use super::block::{FULL, TestBlock, Write};
use super::host::{Host, Machine, Process};
use super::network::{Envelope, Event, Network, Packet};
use super::oracle::Oracle;
use super::rules::{Rules, tolerated};

/// The defaults of a real node.
pub(super) const SETTINGS: EngineSettings = EngineSettings {
    election_min_ms: 300,
    election_max_ms: 600,
    heartbeat_ms: 50,
    stall_ms: 3_000,
    hello_wait_ms: 1_000,
    append_bytes: FULL,
    window_bytes: 8 * FULL,
    uncommitted_bytes: 16 * FULL,
    cache_bytes: 8 * FULL,
    near_blocks: 100,
};

pub(super) fn slot(node: usize) -> Slot {
    Slot(node.try_into().unwrap())
}

pub(super) fn members(
    voters: impl IntoIterator<Item = usize>,
    learners: impl IntoIterator<Item = usize>,
) -> Configuration {
    Configuration {
        voters: voters.into_iter().map(slot).collect(),
        learners: learners.into_iter().map(slot).collect(),
        ..Configuration::default()
    }
}

/// The time within which `docs/bft.md` promises to order a write.
pub(super) fn promised_ms(voters: usize) -> u64 {
    5_000 * tolerated(voters) as u64 + 2_000
}

pub(super) struct World {
    pub(super) network: Network,
    pub(super) oracle: Oracle,
    pub(super) machines: Vec<Machine>,
    processes: Vec<Option<Process>>,
    settings: EngineSettings,
    /// The last number given to a session, a write or a read.
    serial: u64,
    trace: VecDeque<String>,
    trace_lines: u64,
}

impl World {
    pub(super) fn new(rules: Rules, settings: EngineSettings, voters: usize, learners: usize, seed: u64) -> Self {
        let mut world = Self {
            network: Network::new(seed),
            oracle: Oracle::new(rules, members(0..voters, voters..voters + learners)),
            machines: Vec::new(),
            processes: Vec::new(),
            settings,
            serial: 0,
            trace: VecDeque::new(),
            trace_lines: quipu_testkit::number("QUIPU_TRACE_LINES", 0),
        };
        (0..voters + learners).for_each(|node| world.add_node(slot(node)));
        world
    }

    /// An idle network in term 1, with the default settings.
    pub(super) fn open(rules: Rules, voters: usize, learners: usize, liars: &[usize]) -> Self {
        let mut world = Self::new(rules, SETTINGS, voters, learners, 1);
        world.oracle.liars.extend(liars.iter().copied().map(slot));
        world.run(300);
        assert_eq!(world.status(0).commit.term, Term(1));
        world
    }

    pub(super) fn add_node(&mut self, slot: Slot) {
        let mut machine = Machine::default();
        machine.disk.durable.log.push(self.oracle.blocks[0].clone());
        self.machines.push(machine);
        self.processes.push(None);
        self.network.slots.push(slot);
        self.start(self.machines.len() - 1);
    }

    /// Starts a node, unless it is running.
    pub(super) fn start(&mut self, node: usize) {
        if self.processes[node].is_none() {
            self.record(node, &"starts");
            let slot = self.network.slots[node];
            let machine = &mut self.machines[node];
            self.processes[node] =
                Some(Process::start(slot, machine, self.settings, self.oracle.rules, self.network.now));
            self.handle(node, Event::Tick);
            self.reconnect(node);
        }
    }

    /// Cuts a node's power. This many of its unsynced writes survive.
    pub(super) fn crash(&mut self, node: usize, surviving: usize) {
        self.record(node, &"crashes");
        self.processes[node] = None;
        self.machines[node].disk.crash(surviving);
        self.network.cancel_events(node);
        self.reconnect(node);
    }

    /// Replaces the sessions of a node's slot, or ends them if it is down.
    pub(super) fn reconnect(&mut self, node: usize) {
        let session = SessionId(self.next_serial());
        let peer = self.network.slots[node];
        let (copies, others): (Vec<_>, Vec<_>) =
            self.running().into_iter().partition(|each| self.network.slots[*each] == peer);
        for other in others {
            if let Some(session) = self.host(other).process.sessions.remove(&peer) {
                self.input(other, Input::PeerDown { peer, session });
            }
            for (node, peer) in copies.iter().flat_map(|copy| [(*copy, other), (other, *copy)]) {
                let peer = self.network.slots[peer];
                self.host(node).process.sessions.insert(peer, session);
                self.input(node, Input::PeerUp { peer, session });
            }
        }
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    pub(super) fn running(&self) -> Vec<usize> {
        (0..self.processes.len()).filter(|node| self.processes[*node].is_some()).collect()
    }

    /// The honest nodes that are running.
    pub(super) fn honest(&self) -> Vec<usize> {
        let is_honest = |node: &usize| !self.oracle.liars.contains(&self.network.slots[*node]);
        self.running().into_iter().filter(is_honest).collect()
    }

    pub(super) fn process(&self, node: usize) -> &Process {
        self.processes[node].as_ref().unwrap()
    }

    pub(super) fn status(&self, node: usize) -> EngineStatus {
        self.process(node).engine.status()
    }

    pub(super) fn latest_term(&self) -> Term {
        self.processes.iter().flatten().map(|process| process.term).max().unwrap_or_default()
    }

    /// The highest `k` of an honest node.
    pub(super) fn backoff(&self) -> u32 {
        self.honest().into_iter().map(|node| self.process(node).engine.bft_status().unwrap().backoff).max().unwrap()
    }

    /// A measure of an engine's memory: the number of values in its state, without the log's entries.
    pub(super) fn footprint(&self, node: usize) -> usize {
        let state = format!("{:?}", self.process(node).engine);
        let log = state.find(" log: ").unwrap();
        let after_log = state.find(" membership: ").unwrap();
        state.matches(',').count() - state[log..after_log].matches(',').count()
    }

    pub(super) fn host(&mut self, node: usize) -> Host<'_> {
        Host {
            node,
            slot: self.network.slots[node],
            machine: &mut self.machines[node],
            process: self.processes[node].as_mut().unwrap(),
            network: &mut self.network,
            oracle: &mut self.oracle,
        }
    }

    fn handle(&mut self, node: usize, event: Event) {
        if self.processes[node].is_some() {
            self.record(node, &event);
            self.host(node).handle(event);
        }
    }

    fn record(&mut self, node: usize, event: &dyn std::fmt::Debug) {
        if self.trace_lines > 0 {
            self.trace.push_back(format!("{} ms, node {node}: {event:?}", self.network.now));
            if self.trace.len() as u64 > self.trace_lines {
                self.trace.pop_front();
            }
        }
    }

    pub(super) fn input(&mut self, node: usize, input: Input<TestBlock>) {
        self.handle(node, Event::Input(input));
    }

    /// Delivers a liar's message at once, past the filter.
    pub(super) fn inject(&mut self, from: usize, to: usize, message: BftMessage<TestBlock>) {
        let session = self.process(to).sessions[&slot(from)];
        let packet = Packet::Bft(message);
        self.handle(
            to,
            Event::Arrived(Envelope { from, to, session, class: StreamClass::Control, delay_ms: 0, packet }),
        );
    }

    /// Makes a liar propose a new child of `parent`, in the parent's term.
    pub(super) fn propose_as(&mut self, liar: usize, parent: &TestBlock, recipients: &[usize]) -> TestBlock {
        let block = self.oracle.seal(parent.child(parent.id.term, slot(liar)));
        let branch = Branch { blocks: vec![block.clone()], certificates: Vec::new() };
        recipients.iter().for_each(|to| self.inject(liar, *to, BftMessage::Propose(branch.clone())));
        block
    }

    /// The status of a peer that is level with `node`, for a liar to alter.
    pub(super) fn status_like(&self, node: usize) -> Status {
        let EngineStatus { term, tip, commit, .. } = self.status(node);
        Status {
            incarnation: Incarnation([0; 16]),
            term,
            wanted: term,
            complaint: None,
            tip,
            commit: commit.height,
            lock: commit,
            executed: ExecutionReport::default(),
        }
    }

    pub(super) fn filter(&mut self, filter: impl FnMut(&mut Envelope) -> bool + 'static) {
        self.network.filter = Box::new(filter);
    }

    /// Cuts the links between `group` and the other nodes, and only those.
    pub(super) fn isolate(&mut self, group: &[usize]) {
        let group = group.to_vec();
        self.filter(move |sent| group.contains(&sent.from) == group.contains(&sent.to));
    }

    pub(super) fn heal(&mut self) {
        self.filter(|_| true);
    }

    /// Makes a node want the next term, as a timeout would.
    pub(super) fn time_out(&mut self, node: usize) {
        let status = self.status(node);
        let voters = &self.process(node).commit.members.voters;
        let candidate = voters.iter().nth(usize::try_from(status.term.0).unwrap() % voters.len());
        let leader = status.leader.or(candidate.copied()).unwrap();
        self.input(node, Input::Distrust { leader });
    }

    pub(super) fn write(&mut self, node: usize, bytes: u64) {
        let number = self.next_serial();
        let mut host = self.host(node);
        host.process.work.writes.insert(Write { number, bytes }, host.clock());
        host.forward();
        self.input(node, Input::Tick);
    }

    pub(super) fn read(&mut self, node: usize) {
        let ticket = ReadTicket(self.next_serial());
        let host = self.host(node);
        host.process.reads.insert(ticket, host.oracle.decided.clone());
        self.input(node, Input::Read { ticket });
    }

    /// Asks every running node for this membership.
    pub(super) fn request_change(&mut self, wanted: &Configuration) {
        for node in self.running() {
            let host = self.host(node);
            host.process.work.change = Some((wanted.clone(), host.clock()));
        }
    }

    pub(super) fn run(&mut self, ms: u64) {
        self.run_until(ms, |_| false);
    }

    /// Returns whether the condition came true within `ms`.
    pub(super) fn run_until(&mut self, ms: u64, is_done: impl Fn(&Self) -> bool) -> bool {
        let limit = self.network.now + ms;
        while !is_done(self) {
            let Some((node, event)) = self.network.next_event(limit) else {
                return false;
            };
            self.handle(node, *event);
        }
        true
    }

    #[track_caller]
    pub(super) fn expect(&mut self, ms: u64, what: &str, is_done: impl Fn(&Self) -> bool) {
        assert!(self.run_until(ms, is_done), "progress: expected within {ms} ms: {what}");
    }

    /// Gives each of `nodes` a write, and requires that each has committed all of its writes within `ms`.
    #[track_caller]
    pub(super) fn expect_writes(&mut self, nodes: &[usize], ms: u64) {
        nodes.iter().for_each(|node| self.write(*node, 100));
        self.expect(ms, "writes commit", |world| nodes.iter().all(|node| world.process(*node).work.writes.is_empty()));
    }

    /// Returns whether a read at `node` is served.
    pub(super) fn serves_read(&mut self, node: usize) -> bool {
        let before = self.machines[node].served_reads;
        self.read(node);
        self.expect(100_000, "a read ends", |world| world.process(node).reads.is_empty());
        self.machines[node].served_reads > before
    }

    /// Commits `count` blocks of this size, one after the other.
    #[track_caller]
    pub(super) fn grow(&mut self, node: usize, count: usize, bytes: u64) {
        for _ in 0..count {
            self.write(node, bytes);
            self.expect(5_000, "a block commits", |world| world.process(node).work.writes.is_empty());
        }
    }
}

impl Drop for World {
    fn drop(&mut self) {
        self.trace.iter().for_each(|line| println!("{line}"));
        for node in self.running().into_iter().filter(|_| self.trace_lines > 0) {
            println!("node {node} ends as {:?}", self.process(node).engine);
        }
    }
}
