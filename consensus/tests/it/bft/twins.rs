//! Seeded runs in which each dishonest voter is two correct engines with one key, called *twins*. Partitions change
//! with every term and within terms, among crashes and faults of disks and clocks.

use std::panic::catch_unwind;

use quipu_consensus::bft_message::{BftMessage, Phase};
use quipu_consensus::engine::EngineSettings;
use quipu_consensus::input::{Entropy as _, Input};
use quipu_consensus::simulator::random::SimRng;
use quipu_testkit::{by_tier, first_seed, number};

use super::block::FULL;
use super::disk::Store;
use super::network::Packet;
use super::rules::{Rules, tolerated};
use super::work::Lie;
use super::world::{SETTINGS, World, members, slot};

/// Short timeouts, because heartbeats are most of a run's cost, and small limits, so that runs reach them.
const HURRIED: EngineSettings = EngineSettings {
    election_min_ms: 150,
    election_max_ms: 300,
    heartbeat_ms: 40,
    stall_ms: 600,
    uncommitted_bytes: 4 * FULL,
    cache_bytes: FULL,
    near_blocks: 12,
    ..SETTINGS
};
const FAULTS_MS: u64 = 1_500;
/// The limit for a write after the faults. They may have raised the timeouts.
const HEALING_MS: u64 = 15_000;

pub(super) fn pick(random: &mut SimRng, count: usize) -> usize {
    random.below(count as u64).try_into().unwrap()
}

struct Run {
    world: World,
    random: SimRng,
    voters: usize,
    /// The number of nodes without the twins. If that includes learners, the membership changes.
    slots: usize,
    /// The one node that loses synced writes, if any, and an older copy of its store.
    frail: Option<(usize, Store)>,
}

impl Run {
    fn new(rules: Rules, seed: u64, extra_twins: usize) -> Self {
        let mut random = SimRng::new(seed);
        let voters = [4, 4, 5, 5, 7][pick(&mut random, 5)];
        let learners = if random.chance(300) { 2 } else { 0 };
        let mut world = World::new(rules, HURRIED, voters, learners, random.bits());
        while world.oracle.liars.len() < tolerated(voters) + extra_twins {
            let liar = pick(&mut random, voters);
            if world.oracle.liars.insert(slot(liar)) {
                world.add_node(slot(liar));
                world.machines[liar].lie = random.chance(200).then_some(Lie::WrongResults);
            }
        }
        let frail = random.chance(200).then(|| world.honest()[0]);
        let frail = frail.map(|node| (node, world.machines[node].disk.durable.clone()));
        Self { world, random, voters, slots: voters + learners, frail }
    }

    fn inject_faults(&mut self) {
        while self.world.network.now < FAULTS_MS {
            let term = self.world.latest_term();
            self.partition();
            for _ in 0..self.random.between(2, 16) {
                self.act();
                if self.world.run_until(self.random.below(20), |world| world.latest_term() > term) {
                    break;
                }
            }
        }
    }

    /// Splits the nodes in two, with twins on different sides. Some kinds of message cross all the same, and some nodes
    /// miss a kind altogether.
    fn partition(&mut self) {
        let mut random = self.random.split();
        let slots = &self.world.network.slots;
        let minority = [0, 200, 500][pick(&mut random, 3)];
        let mut sides: Vec<bool> = slots.iter().map(|_| random.chance(minority)).collect();
        for twin in self.slots..slots.len() {
            sides[twin] = !sides[slots[twin].0 as usize];
        }
        let crossing = [0, 0b1, 0b11, 0b11, random.bits()][pick(&mut random, 5)];
        let scarce = random.bits() & random.bits() & !0b11;
        let missing = random.bits() | random.bits();
        let late = [0, 0, 30][pick(&mut random, 3)];
        self.world.filter(move |sent| {
            let kind = 1
                << match &sent.packet {
                    Packet::Bft(BftMessage::Status(_)) => 0,
                    Packet::Bft(BftMessage::Vote(_)) => 1,
                    Packet::Bft(BftMessage::Propose(_)) => 2,
                    Packet::Bft(BftMessage::Signed(signed)) if signed.phase == Phase::Commit => 3,
                    Packet::Bft(BftMessage::Certified(certificate)) => 4 + certificate.phase as u8,
                    Packet::Bft(BftMessage::Blocks(_)) => 6,
                    _ => 7,
                };
            if random.chance(late) {
                sent.delay_ms += random.below(200);
            }
            (sides[sent.from] == sides[sent.to] || crossing & kind != 0)
                && (scarce & kind == 0 || missing >> sent.to & 1 == 0)
        });
    }

    /// One request of a client, or one fault.
    fn act(&mut self) {
        let Self { world, random, .. } = self;
        let node = pick(random, world.machines.len());
        world.start(node);
        match random.below(100) {
            0..35 => world.write(node, if random.chance(400) { FULL } else { 100 }),
            35..45 if world.honest().contains(&node) => world.read(node),
            45..53 => world.running().into_iter().for_each(|node| world.time_out(node)),
            53..58 => {
                world.crash(node, pick(random, 3));
                if random.chance(600) {
                    world.start(node);
                }
            }
            58 if random.chance(300) => {
                world.running().into_iter().for_each(|node| world.crash(node, pick(random, 2)));
                (0..world.machines.len()).for_each(|node| world.start(node));
            }
            59..61 => world.reconnect(node),
            61..65 => world.machines[node].sync_ms = [0, 5, 40][pick(random, 3)],
            65..67 => world.machines[node].clock_jumps_ms += random.below(500),
            67..71 => world.input(node, Input::MayAppend(random.chance(850))),
            71..75 => world.input(node, Input::MayCampaign(random.chance(850))),
            75..78 => world.machines[node].execution_ms = random.below(60),
            78..82 if self.slots > self.voters => {
                let mut voters: Vec<_> = (0..self.slots).collect();
                let learners: Vec<_> =
                    (0..random.between(1, 2)).map(|_| voters.remove(pick(random, voters.len()))).collect();
                world.request_change(&members(voters, learners));
            }
            82..86 => self.lose_writes(),
            _ => {}
        }
    }

    fn lose_writes(&mut self) {
        let Some((node, older)) = &mut self.frail else { return };
        self.world.crash(*node, 0);
        let store = &mut self.world.machines[*node].disk.durable;
        match self.random.below(4) {
            0 => store.lose_tail(),
            1 => store.roll_back(older.clone()),
            _ => *older = store.clone(),
        }
        self.world.start(*node);
    }

    /// Ends the faults. The twins stay, or all stop, so that every honest voter is needed. A recovering voter counts
    /// towards `f`, so if there may be one, one twin of each pair goes on alone.
    fn heal(&mut self) {
        let world = &mut self.world;
        let liars_stop = self.random.chance(500);
        world.heal();
        for node in 0..world.machines.len() {
            world.machines[node].sync_ms = 0;
            world.machines[node].execution_ms = 0;
            world.start(node);
            world.host(node).process.work.change = None;
            world.input(node, Input::MayAppend(true));
            world.input(node, Input::MayCampaign(true));
            let stops =
                if self.frail.is_some() { node >= self.slots } else { liars_stop && !world.honest().contains(&node) };
            if stops {
                world.crash(node, 0);
            }
        }
        let honest = world.honest();
        world.expect_writes(&honest, HEALING_MS);
        assert!((0..4).any(|_| world.serves_read(honest[0])), "progress: no read is served");
    }
}

pub(super) fn simulate(rules: Rules, seed: u64) -> World {
    let mut run = Run::new(rules, seed, 0);
    run.inject_faults();
    run.heal();
    run.world
}

#[test]
fn no_seed_violates_an_invariant() {
    let mut failed = Vec::new();
    let mut terms = 0;
    let mut committed = 0;
    let mut abandoned = 0;
    let mut changed = 0;
    let seeds = number("QUIPU_SEEDS", by_tier(200, 20_000));
    for seed in (0..seeds).map(|offset| first_seed().wrapping_add(offset)) {
        let Ok(world) = catch_unwind(|| simulate(Rules::Standard, seed)) else {
            println!("cargo xtask simulate --engine bft --trace {seed}");
            failed.push(seed);
            continue;
        };
        let last = &world.oracle.committed;
        terms += last.id.term.0;
        committed += last.id.height.0;
        abandoned += world.oracle.blocks.iter().filter(|block| block.conflicts_with(last)).count();
        changed += u64::from(last.members_since.0 > 0);
    }
    println!(
        "{seeds} seeds, {changed} with new voters: {terms} terms, {committed} blocks committed, {abandoned} abandoned"
    );
    assert!(failed.is_empty(), "failed seeds: {failed:?}");
    assert!(seeds < 100 || (abandoned > 0 && changed > 0), "the faults are too mild");
}

#[test]
fn one_twin_too_many_forks_the_chain_but_cannot_frame_an_honest_node() {
    let forks = |seed: &u64| {
        let mut run = Run::new(Rules::Standard, *seed, 1);
        run.inject_faults();
        run.world.oracle.has_forked
    };
    assert!((1..=by_tier(40, 2_000)).filter(forks).count() > 0);
}

#[test]
fn a_seed_repeats_its_run() {
    let outcome = |seed| format!("{:?}", simulate(Rules::Standard, seed).oracle.blocks);
    assert!(outcome(2) == outcome(2) && outcome(2) != outcome(3));
}
