//! Fault schedule of the chaos tests, reproducible from a seed.
//!
//! A round injects one to three faults, holds them, and heals some or all. Some rounds affect only a minority and
//! require the majority to make progress. Every few rounds, everything is healed and progress is required.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quipu_client::Client;
use quipu_consensus::engine::EngineKind;
use quipu_consensus::input::Entropy;
use quipu_consensus::simulator::random::SimRng;
use quipu_ledger::quorum::QuorumRule;
use quipu_node::limits::ENGINE_SETTINGS;
use quipu_testkit::wait_until;

use super::switch::Link;
use super::topology::Topology;
use super::{CLIENT_SITES, Lab};

/// The deadline for progress. It is generous because test machines are noisy.
const PROGRESS_WITHIN: Duration = Duration::from_secs(45);
/// A run of this length must cover every kind of fault.
const LONG: Duration = Duration::from_secs(170);
/// The number of acknowledgements that counts as progress.
const PROGRESS: u64 = 40;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    KillAll,
    Restart,
    Pause,
    Nap,
    Deposed,
    Partition,
    OneWay,
    Partial,
    Bridge,
    ClientCut,
    Loss,
    Delay,
    Duplication,
    Clock,
    Members,
}

const FAULTS: [Fault; 16] = [
    Fault::Kill,
    Fault::KillAll,
    Fault::Restart,
    Fault::Pause,
    Fault::Nap,
    Fault::Deposed,
    Fault::Partition,
    Fault::OneWay,
    Fault::Partial,
    Fault::Bridge,
    Fault::ClientCut,
    Fault::Loss,
    Fault::Delay,
    Fault::Duplication,
    Fault::Clock,
    Fault::Members,
];

const CUT: Link = Link { cut: true, loss_permille: 0, double_permille: 0, delay_ms: 0, jitter_ms: 0 };

/// Injects random faults into a [`Lab`].
pub(crate) struct Nemesis<'a> {
    pub(crate) lab: &'a mut Lab,
    /// The number of acknowledged transactions, which shows progress.
    acknowledged: &'a AtomicU64,
    pub(crate) looker: Client,
    pub(crate) random: SimRng,
    done: BTreeMap<Fault, u64>,
    healed: Vec<Duration>,
    /// The number of membership changes that have begun.
    changed: u64,
}

impl<'a> Nemesis<'a> {
    pub(crate) fn new(lab: &'a mut Lab, acknowledged: &'a AtomicU64, looker: Client, random: SimRng) -> Self {
        Self { lab, acknowledged, looker, random, done: BTreeMap::new(), healed: Vec::new(), changed: 0 }
    }

    /// Injects faults for `time`, then heals everything and requires progress.
    pub(crate) fn rage(&mut self, time: Duration) {
        let begin = Instant::now();
        let mut round = 0_u64;
        while begin.elapsed() < time {
            round += 1;
            if round.is_multiple_of(4) {
                self.harm_a_minority();
            } else {
                for _ in 0..=self.random.below(3) {
                    let fault = FAULTS[self.below(FAULTS.len())];
                    self.act(fault);
                }
                self.hold(300, 4_000);
            }
            if self.random.chance(700) {
                self.lab.heal();
            }
            self.hold(100, 1_500);
            if round.is_multiple_of(8) {
                self.lab.heal();
                self.demand_progress("after everything was healed");
            }
        }
        self.lab.heal();
        self.demand_progress("in the end");
    }

    /// Injects the three faults that even the shortest run must have, and requires progress after each.
    pub(crate) fn kill_partition_and_reconfigure(&mut self) {
        for fault in [Fault::KillAll, Fault::Deposed] {
            self.act(fault);
            self.lab.heal();
            self.demand_progress("after a fault was healed");
        }
        let before = self.changed;
        wait_until("the membership changes", || {
            self.act(Fault::Members);
            self.changed > before
        });
        self.demand_progress("after a membership change");
    }

    /// Cuts the network down to a star around an outdated node, and then to a line. Requires progress while each lasts,
    /// which only Paxos guarantees. It must come before any node is killed.
    pub(crate) fn partition_partially(&mut self) {
        let leader = self.lab.wait_until_settled(&self.looker);
        let nodes = self.lab.nodes();
        let hub = (leader + 1 + self.below(nodes - 1)) % nodes;
        self.lab.switch.set_topology(&Topology::full(nodes).without(hub));
        self.demand_progress("with one node cut off");
        self.lab.switch.set_topology(&Topology::star(nodes, hub).without(leader));
        self.demand_progress("in a star around an outdated node");
        self.lab.heal();
        // In a longer line, no node reaches a quorum.
        if nodes <= 5 {
            let leader = self.lab.wait_until_settled(&self.looker);
            self.lab.switch.set_topology(&Topology::line(nodes, leader));
            self.demand_progress("in a line");
            self.lab.heal();
        }
    }

    /// Restarts the nodes with `engine`, one at a time, and injects one round of faults after each.
    pub(crate) fn change_engines(&mut self, engine: EngineKind) {
        let nodes = self.lab.nodes();
        let first = self.victim();
        for node in (first..nodes).chain(0..first) {
            self.lab.change_engine(node, engine);
            self.rage(Duration::from_millis(100));
        }
    }

    fn act(&mut self, fault: Fault) {
        if fault == Fault::Clock && self.lab.clocks.is_none() {
            return;
        }
        *self.done.entry(fault).or_default() += 1;
        match fault {
            Fault::Kill => {
                let node = self.victim();
                self.lab.kill(node);
            }
            Fault::KillAll => (0..self.lab.nodes()).for_each(|node| self.lab.kill(node)),
            Fault::Restart => {
                let node = self.victim();
                self.lab.stop(node);
                self.lab.launch(node);
            }
            Fault::Pause => {
                let node = self.victim();
                self.lab.pause(node);
            }
            Fault::Nap => {
                // As long as it takes the others to elect: it wakes up and believes that it leads.
                let leader = self.lab.leader(&self.looker);
                let node = leader.unwrap_or_else(|| self.below(self.lab.nodes()));
                self.lab.pause(node);
                self.hold(ENGINE_SETTINGS.election_min_ms, 3 * ENGINE_SETTINGS.election_max_ms);
                self.lab.resume(node);
            }
            Fault::Clock => {
                let node = self.victim();
                let ahead = self.random.between(0, 16_000);
                let clocks = self.lab.clocks.as_ref().unwrap();
                clocks.set(node, i64::try_from(ahead).unwrap() - 8_000);
            }
            Fault::Members => {
                // Now and then the node that listens votes again, and another one listens instead.
                let listener = self.victim();
                self.changed += u64::from(self.lab.ask_who_votes(&self.looker, Some(listener)));
            }
            _ => self.disturb(fault),
        }
    }

    /// Injects a network fault.
    fn disturb(&mut self, fault: Fault) {
        let nodes = self.lab.nodes();
        match fault {
            Fault::Partition => {
                let here: Vec<bool> = (0..nodes).map(|_| self.random.chance(500)).collect();
                self.cut_where(|one, other| here[one] != here[other]);
            }
            Fault::Deposed => {
                // The others elect while clients still reach the old leader.
                let leader = self.lab.leader(&self.looker);
                let leader = leader.unwrap_or_else(|| self.below(nodes));
                self.cut_where(|one, other| one == leader || other == leader);
                self.hold(ENGINE_SETTINGS.election_min_ms, 4 * ENGINE_SETTINGS.election_max_ms);
            }
            Fault::OneWay => {
                let node = self.victim();
                let out = self.random.chance(500);
                let switch = &self.lab.switch;
                for other in (0..nodes + CLIENT_SITES).filter(|other| *other != node) {
                    let (from, to) = if out { (node, other) } else { (other, node) };
                    switch.set(from, to, CUT);
                }
            }
            Fault::Partial => {
                let cut: Vec<bool> = (0..nodes * nodes).map(|_| self.random.chance(300)).collect();
                self.cut_where(|one, other| cut[one * nodes + other]);
            }
            Fault::Bridge => {
                // One node sees all; the others see it and every second one.
                let bridge = self.below(nodes);
                self.cut_where(|one, other| one != bridge && other != bridge && (one + other) % 2 == 1);
            }
            Fault::ClientCut => {
                let site = nodes + self.below(CLIENT_SITES);
                for node in 0..nodes {
                    if self.random.chance(600) {
                        self.lab.switch.set_both(site, node, CUT);
                    }
                }
            }
            _ => {
                let link = self.bad(fault);
                let all = self.random.chance(500);
                let node = self.victim();
                let switch = &self.lab.switch;
                if all {
                    switch.set_all(link);
                } else {
                    (0..nodes).filter(|other| *other != node).for_each(|other| switch.set_both(node, other, link));
                }
            }
        }
    }

    fn bad(&mut self, fault: Fault) -> Link {
        let mut link = Link::default();
        match fault {
            Fault::Loss => link.loss_permille = self.random.between(10, 300),
            Fault::Duplication => {
                link.double_permille = self.random.between(50, 500);
                link.jitter_ms = self.random.between(1, 30);
            }
            _ => {
                link.delay_ms = self.random.between(1, 150);
                link.jitter_ms = self.random.between(0, 100);
                link.loss_permille = self.random.between(0, 20);
            }
        }
        link
    }

    fn cut_where(&self, cut: impl Fn(usize, usize) -> bool) {
        let nodes = self.lab.nodes();
        for one in 0..nodes {
            for other in (one + 1..nodes).filter(|other| cut(one, *other)) {
                self.lab.switch.set_both(one, other, CUT);
            }
        }
    }

    /// Injects faults into as many nodes as the engine tolerates, and requires the others to make progress.
    fn harm_a_minority(&mut self) {
        self.lab.heal();
        self.lab.let_all_vote(&self.looker);
        let nodes = self.lab.nodes();
        let rule = QuorumRule::of(self.lab.processes.genesis.block().header().version);
        for _ in 0..rule.tolerated(nodes) {
            let node = self.victim();
            match self.random.below(4) {
                0 => self.lab.kill(node),
                1 => self.lab.pause(node),
                way => {
                    for other in (0..nodes + CLIENT_SITES).filter(|other| *other != node) {
                        self.lab.switch.set(node, other, CUT);
                        if way == 2 {
                            self.lab.switch.set(other, node, CUT);
                        }
                    }
                }
            }
        }
        self.demand_progress("with a minority harmed");
    }

    /// A node drawn at random; the leader more often.
    fn victim(&mut self) -> usize {
        let drawn = self.below(self.lab.nodes());
        if self.random.chance(400) { self.lab.leader(&self.looker).unwrap_or(drawn) } else { drawn }
    }

    fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.random.below(bound as u64)).unwrap()
    }

    fn hold(&mut self, least_ms: u64, most_ms: u64) {
        let time = self.random.between(least_ms, most_ms);
        std::thread::sleep(Duration::from_millis(time));
    }

    fn demand_progress(&mut self, when: &str) {
        let acknowledged = || self.acknowledged.load(Ordering::Relaxed);
        let begin = Instant::now();
        let before = acknowledged();
        self.lab.processes.wait_until(&format!("writes make progress {when}"), || {
            assert!(begin.elapsed() < PROGRESS_WITHIN, "{when}: no progress: {:#?}", self.lab.statuses(&self.looker));
            acknowledged() >= before + PROGRESS
        });
        self.healed.push(begin.elapsed());
    }

    /// Prints the injected faults. In a long run, asserts that every kind occurred.
    pub(crate) fn report(&self, raged: Duration) {
        println!("faults: {:?}", self.done);
        let missing: Vec<&Fault> = FAULTS.iter().filter(|fault| !self.done.contains_key(fault)).collect();
        let clocks = usize::from(self.lab.clocks.is_none());
        assert!(raged < LONG || missing.len() <= 1 + clocks, "never came: {missing:?}");
        assert!(raged < LONG || self.changed > 0, "the members never changed");
        println!("changes of members begun: {}", self.changed);
        println!("datagrams: {:?}", self.lab.switch.counts());
        let longest = self.healed.iter().max().copied().unwrap_or_default();
        println!(
            "progress demanded {} times, {PROGRESS} acknowledgements came within {longest:?} at the longest",
            self.healed.len()
        );
    }
}
