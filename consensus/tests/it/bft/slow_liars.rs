//! Liars that stay alive, but are as slow as the timers allow, or a little slower. The seed chooses what they delay.
//!
//! Each run measures one kind of request, because a waiting write would end a term that starves only the reads.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::panic::catch_unwind;
use std::rc::Rc;

use quipu_consensus::bft_message::{BftMessage, Phase};
use quipu_consensus::simulator::random::SimRng;
use quipu_crypto::id::{BlockId, Height};
use quipu_testkit::{by_tier, first_seed, number};

use super::network::{Envelope, Packet};
use super::rules::{Rules, tolerated};
use super::work::Lie;
use super::world::{SETTINGS, World, members, promised_ms, slot};

/// The requests that `docs/bft.md` gives a bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Write,
    Read,
    Receipt,
    Removal,
}

const REQUESTS: [Request; 4] = [Request::Write, Request::Read, Request::Receipt, Request::Removal];
const STEP_MS: u64 = 50;

impl Request {
    fn bound_ms(self, voters: usize) -> u64 {
        match self {
            Self::Write => promised_ms(voters),
            Self::Read => promised_ms(voters) + 1_000,
            Self::Receipt | Self::Removal => promised_ms(voters) + 2_000,
        }
    }
}

/// How the liars of one run behave.
#[derive(Clone, Copy, Debug)]
struct Manner {
    /// The delays of proposals, of certificates of each phase, and of the transactions that are forwarded to a liar.
    proposal_ms: u64,
    prepare_ms: u64,
    commit_ms: u64,
    forward_ms: u64,
    /// The delays grow over this time, so that no single gap trips a timer.
    ramp_ms: u64,
    /// A liar that leads adds an empty block at this interval.
    padding_ms: u64,
    /// Whether a liar signs for an honest leader, and whether it asks to end that leader's term.
    signs: bool,
    rotates: bool,
}

impl Manner {
    fn new(random: &mut SimRng) -> Self {
        let mut delay = || match random.between(0, 3) {
            0 => 0,
            1 => random.between(0, 1_000),
            2 => random.between(1_700, 2_100),
            _ => random.between(2_100, 6_000),
        };
        Self {
            proposal_ms: delay(),
            prepare_ms: delay(),
            commit_ms: delay(),
            forward_ms: delay(),
            ramp_ms: random.between(1, 15_000),
            padding_ms: STEP_MS * random.between(5, 55),
            signs: random.between(0, 1) == 0,
            rotates: random.between(0, 1) == 0,
        }
    }

    /// Changes what a liar sends to an honest node, and returns whether to deliver it.
    fn tamper(self, sent: &mut Envelope, now: u64, leads: bool) -> bool {
        let full_ms = match &mut sent.packet {
            Packet::Bft(BftMessage::Status(status)) => {
                // Its status must not give away what it holds back, nor that its own timers have run out.
                status.wanted = status.term.plus(u64::from(self.rotates && !leads));
                status.tip = BlockId::default();
                status.lock = BlockId::default();
                status.commit = Height::ZERO;
                0
            }
            Packet::Bft(BftMessage::Propose(_)) => self.proposal_ms,
            Packet::Bft(BftMessage::Certified(it)) if it.phase == Phase::Prepare => self.prepare_ms,
            Packet::Bft(BftMessage::Certified(_)) => self.commit_ms,
            Packet::Bft(BftMessage::Signed(_)) => return self.signs,
            Packet::Bft(BftMessage::Blocks(_) | BftMessage::Proposed(_) | BftMessage::ReadResponse(..)) => {
                return false;
            }
            _ => 0,
        };
        sent.delay_ms += full_ms * now.min(self.ramp_ms) / self.ramp_ms;
        true
    }
}

struct Run {
    world: World,
    manner: Manner,
    liars: BTreeSet<usize>,
    /// For the filter: the time, and the liar that leads, if any.
    view: Rc<Cell<(u64, Option<usize>)>>,
}

impl Run {
    /// The first liar leads term 1. With seven voters, the second is any other voter.
    fn new(seed: u64, voters: usize, random: &mut SimRng) -> Self {
        let mut world = World::new(Rules::Standard, SETTINGS, voters, 1, seed);
        let second = usize::try_from(random.between(2, 7) % 7).unwrap();
        let liars = BTreeSet::from_iter([1, second].into_iter().take(tolerated(voters)));
        let manner = Manner::new(random);
        let lies = [None, None, Some(Lie::FrozenResults), Some(Lie::NoChange)];
        let lie = lies[usize::try_from(random.between(0, 3)).unwrap()];
        for liar in &liars {
            world.oracle.liars.insert(slot(*liar));
            world.machines[*liar].lie = lie;
        }
        world.machines.iter_mut().for_each(|machine| machine.postpones_commits = seed % 8 < 4);
        let view = Rc::new(Cell::new((0, Some(1))));
        let seen = Rc::clone(&view);
        let senders = liars.clone();
        world.filter(move |sent| match (senders.contains(&sent.from), senders.contains(&sent.to)) {
            (true, false) => manner.tamper(sent, seen.get().0, seen.get().1 == Some(sent.from)),
            (false, true) if matches!(sent.packet, Packet::Forward(_)) => {
                // A delay would hold up the node's other messages on that stream, so the liar ignores it for a while.
                manner.forward_ms == 0 || seen.get().0 % manner.forward_ms < 250
            }
            _ => true,
        });
        Self { world, manner, liars, view }
    }

    fn step(&mut self) {
        let now = self.world.network.now;
        let leads = |liar: &usize| self.world.status(*liar).leader == Some(slot(*liar));
        let leader = self.liars.iter().copied().find(leads);
        self.view.set((now, leader));
        if let Some(liar) = leader.filter(|_| now.is_multiple_of(self.manner.padding_ms)) {
            let host = self.world.host(liar);
            host.process.work.time = Some((now, host.clock()));
        }
        self.world.run(STEP_MS);
    }

    /// Makes `request` at `node`, and returns the time until it is served, or until it is far too late.
    fn measure(&mut self, request: Request, node: usize, voters: usize) -> u64 {
        let began_at = self.world.network.now;
        let served_reads = self.world.machines[node].served_reads;
        let without_liar = members((0..=voters).filter(|each| *each != 1), []);
        let mut written = None;
        match request {
            Request::Write | Request::Receipt => self.world.write(node, 100),
            Request::Removal => self.world.request_change(&without_liar),
            Request::Read => {}
        }
        while self.world.network.now - began_at < 60_000 {
            let process = self.world.process(node);
            let is_written = process.work.writes.is_empty();
            written = written.or(is_written.then_some(process.commit.last_write));
            let is_served = match request {
                Request::Write => is_written,
                Request::Read => self.world.machines[node].served_reads > served_reads,
                Request::Receipt => written.is_some_and(|written| process.commit.executed >= written),
                Request::Removal => *process.commit.members == without_liar,
            };
            if is_served {
                break;
            }
            // A client repeats a read that has failed.
            if request == Request::Read && process.reads.is_empty() {
                self.world.read(node);
            }
            self.step();
        }
        self.world.network.now - began_at
    }
}

/// Returns the index of the seed's request, its number of voters, and the longest time that the request took.
fn simulate(seed: u64) -> (usize, usize, u64) {
    let mut random = SimRng::new(seed);
    let index = usize::try_from(seed % 4).unwrap();
    let request = REQUESTS[index];
    let voters = if seed % 12 < 8 { 4 } else { 7 };
    let mut run = Run::new(seed, voters, &mut random);
    let honest = run.world.honest();
    let mut longest_ms = 0;
    for _ in 0..if request == Request::Removal { 1 } else { 3 } {
        (0..random.between(6, 120)).for_each(|_| run.step());
        let node = honest[usize::try_from(random.between(0, 99)).unwrap() % honest.len()];
        let took_ms = run.measure(request, node, voters);
        assert!(took_ms <= request.bound_ms(voters), "progress: {request:?} took {took_ms} ms under {:?}", run.manner);
        longest_ms = longest_ms.max(took_ms);
    }
    (index, voters, longest_ms)
}

#[test]
fn no_slow_liar_holds_a_write_a_read_a_receipt_or_its_removal_beyond_the_bound() {
    let mut longest_ms = [[0; 4]; 2];
    let mut failed = Vec::new();
    let seeds = number("QUIPU_SEEDS", by_tier(36, 4_000));
    for seed in (0..seeds).map(|offset| first_seed().wrapping_add(offset)) {
        match catch_unwind(|| simulate(seed)) {
            Ok((index, voters, took_ms)) => {
                let longest = &mut longest_ms[tolerated(voters) - 1][index];
                *longest = took_ms.max(*longest);
            }
            Err(_) => failed.push(seed),
        }
    }
    println!("{seeds} seeds; the longest of {REQUESTS:?} with 4 and 7 voters, in ms: {longest_ms:?}");
    assert!(failed.is_empty(), "failed seeds, to be run with QUIPU_FIRST_SEED=N QUIPU_SEEDS=1: {failed:?}");
    assert!(seeds < 100 || longest_ms[0].iter().all(|ms| *ms >= 1_500), "the liars are too mild");
}
