//! Chaos tests of real nodes: under all injected faults, histories are linearizable, each transaction is in the chain
//! at most once, no acknowledged write is lost, and all stores are equal.
//!
//! `QUIPU_CHAOS_SECONDS` sets the duration, `QUIPU_CHAOS_SEED` the fault schedule, `QUIPU_CHAOS_NODES` the number of
//! nodes, and `QUIPU_CHAOS_ENGINE` their engine: `raft`, `paxos`, `mixed` or `bft`.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use history::forks::fork;
use history::{Act, Copy, Fate, Recorded, checker};
use quipu_client::Client;
use quipu_consensus::engine::EngineKind;
use quipu_consensus::simulator::random::SimRng;
use quipu_ledger::result::{Outcome, Reason};
use quipu_node::limits::ENGINE_SETTINGS;
use quipu_testkit::{by_tier, number, wait_until};

use crate::chaos::load::{Habits, Load};
use crate::chaos::nemesis::Nemesis;
use crate::chaos::{Lab, seed};
use crate::history;
use crate::processes::copies;

/// What the clients do where nothing else is wanted.
const LOAD: Habits = Habits { pause_ms: 20, picky_permille: 700 };

/// The number of acknowledged writes that a history must have.
const MIN_WRITES: u64 = 300;

/// What a thread ended with.
type Panic = Box<dyn std::any::Any + Send>;

/// The quick tier has only this run, so it mixes both engines there.
#[test]
fn client_histories_are_linearizable_under_node_and_network_faults() {
    let time = duration(by_tier(3, 90));
    let seed = seed();
    let choice = std::env::var("QUIPU_CHAOS_ENGINE").unwrap_or_else(|_| by_tier("mixed", "raft").to_owned());
    println!("QUIPU_CHAOS_ENGINE={choice}");
    let engines: &[EngineKind] = match choice.as_str() {
        "raft" => &[EngineKind::Raft],
        "paxos" => &[EngineKind::Paxos],
        "mixed" => &[EngineKind::Paxos, EngineKind::Raft],
        "bft" => &[EngineKind::Bft],
        _ => panic!("QUIPU_CHAOS_ENGINE must be raft, paxos, mixed or bft, but is {choice:?}"),
    };
    run_chaos(engines, seed, time, |nemesis| {
        nemesis.kill_partition_and_reconfigure();
        nemesis.rage(time);
    });
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches random faults"]
    fn client_histories_are_linearizable_with_paxos() {
        let time = duration(30);
        run_chaos(&[EngineKind::Paxos], seed(), time, |nemesis| {
            nemesis.partition_partially();
            nemesis.rage(time);
        });
    }

    #[test]
    #[ignore = "full tier: searches random faults"]
    fn client_histories_are_linearizable_with_bft() {
        let time = duration(60);
        run_chaos(&[EngineKind::Bft], seed(), time, |nemesis| {
            nemesis.kill_partition_and_reconfigure();
            nemesis.rage(time);
        });
    }

    #[test]
    #[ignore = "full tier: searches random faults"]
    fn client_histories_are_linearizable_while_the_engine_changes() {
        run_chaos(&[EngineKind::Raft], seed(), Duration::ZERO, |nemesis| {
            nemesis.change_engines(EngineKind::Paxos);
            nemesis.change_engines(EngineKind::Raft);
        });
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_node_whose_clock_is_wrong_does_not_lead_and_the_others_go_on() {
        let seed = seed();
        let mut random = SimRng::new(seed);
        let mut lab = Lab::start(5, seed);
        if lab.clocks.is_none() {
            return;
        }
        let looker = lab.looker();
        lab.wait_for_leader(&looker);
        let load = Load::start(&lab, &mut random, &LOAD);
        for ahead_ms in [3_500, -8_000, -3_500, 8_000] {
            let leader = lab.wait_for_leader(&looker);
            let wrong = (leader + 1) % 5;
            lab.clocks.as_ref().unwrap().set(wrong, ahead_ms);
            lab.wait_for_status(&looker, wrong, "told that its clock is wrong", |status| {
                status.clock.wrong && (status.clock.ahead_ms - ahead_ms).abs() < 1_000
            });
            let mut leader = lab.wait_for_leader(&looker);
            if leader == wrong {
                // Elected in the moment before it was told; the others just must not elect it again.
                lab.kill(wrong);
                lab.launch(wrong);
                leader = lab.wait_for_leader(&looker);
            }
            let before = load.shared.acknowledged.load(Ordering::Relaxed);
            lab.kill(leader);
            let begin = Instant::now();
            lab.processes.wait_until("the others go on, and for several election timeouts", || {
                assert_ne!(lab.leader(&looker), Some(wrong), "its clock is {ahead_ms} ms ahead");
                load.shared.acknowledged.load(Ordering::Relaxed) >= before + 50 && begin.elapsed().as_secs() >= 2
            });
            lab.heal();
            lab.wait_for_status(&looker, wrong, "told that its clock is right again", |status| !status.clock.wrong);
        }
        // A leader whose clock jumps ahead: its blocks are refused, and another leads.
        let leader = lab.wait_for_leader(&looker);
        lab.clocks.as_ref().unwrap().set(leader, 9_000);
        lab.processes.wait_until("another node leads", || lab.leader(&looker).is_some_and(|now| now != leader));
        load.wait_for_writes(&lab, 50);
        lab.heal();
        lab.wait_for_status(&looker, leader, "told that its clock is right again", |status| !status.clock.wrong);
        end(&mut lab, load, &looker, Ok(()));
    }
}

/// How long to inject random faults.
fn duration(default_seconds: u64) -> Duration {
    let seconds = number("QUIPU_CHAOS_SECONDS", default_seconds);
    println!("QUIPU_CHAOS_SECONDS={seconds}");
    Duration::from_secs(seconds)
}

/// Runs `inject` under load, and checks the history and the stores. The nodes take their engines from `engines` in
/// turn. `time` is how long `inject` draws random faults.
fn run_chaos(engines: &[EngineKind], seed: u64, time: Duration, inject: impl FnOnce(&mut Nemesis<'_>)) {
    let nodes = number("QUIPU_CHAOS_NODES", 5) as usize;
    println!("QUIPU_CHAOS_NODES={nodes}");
    let engines: Vec<EngineKind> = engines.iter().copied().cycle().take(nodes).collect();
    let mut random = SimRng::new(seed);
    let mut lab = Lab::start_with(&engines, seed, true);
    let looker = lab.looker();
    lab.wait_for_leader(&looker);
    let load = Load::start(&lab, &mut random, &LOAD);
    let mut nemesis = Nemesis::new(&mut lab, &load.shared.acknowledged, looker.clone(), random);
    let raged = catch_unwind(AssertUnwindSafe(|| inject(&mut nemesis)));
    nemesis.report(if raged.is_ok() { time } else { Duration::ZERO });
    end(&mut lab, load, &looker, raged);
    lab.processes.assert_no_peer_is_blamed();
    copies::verify(&lab.processes);
}

/// Ends the load and the nodes, and judges; also where the nodes did not go on, for a reason that the history may name.
fn end(lab: &mut Lab, load: Load, looker: &Client, before: Result<(), Panic>) {
    let (history, stopped) = match before {
        Ok(()) => {
            // A slow machine needs longer for a history that is worth checking.
            wait_until("the load has made progress", || load.shared.acknowledged.load(Ordering::Relaxed) >= MIN_WRITES);
            let history = load.finish(lab);
            (history, catch_unwind(AssertUnwindSafe(|| lab.finish(looker))))
        }
        Err(panic) => (load.abandon(lab), Err(panic)),
    };
    let Err(panic) = stopped else {
        judge(lab, &history);
        return copies::compare(&lab.processes);
    };
    println!("the nodes did not go on as they should; what can be said of it:");
    lab.processes.end_all();
    let copies = (0..lab.nodes()).map(|node| history::copy(node, &lab.processes.dir(node).join("data")));
    let copies: Vec<Copy> = copies.collect();
    for (index, one) in copies.iter().enumerate() {
        let forks = copies.iter().skip(index + 1).filter_map(|other| fork(one, other, &history));
        forks.for_each(|fork| println!("{fork}"));
    }
    let longest = copies.iter().max_by_key(|copy| copy.tip).unwrap();
    println!("judged by the copy of node {}, the longest:", longest.node);
    for violation in checker::check(&longest.placed, longest.tip, &history).iter().take(20) {
        println!("{violation}");
    }
    resume_unwind(panic);
}

/// Kills the leader again and again: how long until a write is acknowledged that was submitted after the kill, and for
/// how long does each client hear of no write at all?
///
/// `QUIPU_FAILOVER_ROUNDS` says how often.
#[test]
fn writes_resume_soon_after_the_leader_was_killed() {
    let rounds = number("QUIPU_FAILOVER_ROUNDS", by_tier(2, 6));
    let seed = seed();
    let mut random = SimRng::new(seed);
    let mut lab = Lab::start(3, seed);
    let looker = lab.looker();
    lab.wait_for_leader(&looker);
    // A client that insists on an answer of the dead node would be silent for another reason.
    let habits = Habits { picky_permille: 0, ..LOAD };
    let load = Load::start(&lab, &mut random, &habits);
    let mut kills = Vec::new();
    for _ in 0..rounds {
        load.wait_for_writes(&lab, random.between(50, 150));
        let leader = lab.wait_for_leader(&looker);
        kills.push(load.shared.now());
        lab.kill(leader);
        load.wait_for_writes(&lab, 100);
        lab.launch(leader);
        lab.wait_for_status(&looker, leader, "following or leading", |status| {
            matches!(status.role.as_str(), "follower" | "leader") && status.leader.is_some()
        });
    }
    let history = load.finish(&lab);
    lab.finish(&looker);
    judge(&lab, &history);
    let writes: Vec<&Recorded> = history
        .iter()
        .filter(|recorded| {
            let Act::Write { fate, .. } = recorded.act else {
                return false;
            };
            matches!(fate, Fate::Acknowledged(..))
        })
        .collect();
    let failovers = kills.iter().map(|kill| failover(&writes, *kill)).collect();
    let worst = quantiles("from the kill to the first acknowledgement of a write submitted after it", failovers);
    let clients = writes.iter().map(|write| write.client).max().unwrap() + 1;
    let silences = kills.iter().flat_map(|kill| (0..clients).map(|client| silence(&writes, client, *kill))).collect();
    let silent = quantiles("without any acknowledgement at one client", silences);
    let gate = Duration::from_millis(10 * 2 * ENGINE_SETTINGS.election_max_ms);
    assert!(worst < gate, "writes resume only after {worst:?}");
    assert!(silent < gate, "a client hears of no write for {silent:?}");
}

/// From the kill to the first acknowledgement of a write that was submitted after it.
fn failover(writes: &[&Recorded], kill: u64) -> Duration {
    let later = writes.iter().filter(|write| write.begin >= kill);
    Duration::from_nanos(later.map(|write| write.end).min().unwrap() - kill)
}

/// The longest time around the kill in which a client heard of no write.
fn silence(writes: &[&Recorded], client: usize, kill: u64) -> Duration {
    let mut ends: Vec<u64> = writes.iter().filter(|write| write.client == client).map(|write| write.end).collect();
    ends.sort_unstable();
    let after = ends.partition_point(|end| *end < kill);
    let around = &ends[after.saturating_sub(1)..];
    let near = around.iter().take_while(|end| **end < kill + 5_000_000_000).count() + 1;
    let around = &around[..near.min(around.len())];
    let longest = around.windows(2).map(|pair| pair[1] - pair[0]).max();
    Duration::from_nanos(longest.unwrap_or_default())
}

/// Prints the distribution, and gives the longest.
fn quantiles(what: &str, mut times: Vec<Duration>) -> Duration {
    times.sort_unstable();
    let at = |permille: usize| times[(times.len() - 1) * permille / 1000].as_millis();
    let p50 = at(500);
    let p90 = at(900);
    let p99 = at(990);
    let max = at(1000);
    println!("{what}: n {}, p50 {p50} ms, p90 {p90} ms, p99 {p99} ms, max {max} ms", times.len());
    *times.last().unwrap()
}

/// Holds what was seen against the chain of the first node; that the others have the same is compared elsewhere.
fn judge(lab: &Lab, history: &[Recorded]) {
    let Copy { placed: chain, tip, .. } = history::copy(0, &lab.processes.dir(0).join("data"));
    let count = |wanted: fn(&Act) -> bool| history.iter().filter(|recorded| wanted(&recorded.act)).count();
    println!(
        "{} operations: {} transactions acknowledged, {} refused or expired, {} reads; {} in the chain, {} of them \
         again, {tip} blocks",
        history.len(),
        count(|act| matches!(act, Act::Write { fate: Fate::Acknowledged(..), .. })),
        count(|act| matches!(act, Act::Write { fate: Fate::Never, .. })),
        count(|act| matches!(act, Act::Read { .. })),
        chain.len(),
        chain.iter().filter(|placed| placed.outcome == Outcome::Failed(Reason::Duplicate)).count()
    );
    let begin = Instant::now();
    let violations = checker::check(&chain, tip, history);
    println!("{} violations, found in {:?}", violations.len(), begin.elapsed());
    let told: Vec<String> = violations.iter().take(20).map(ToString::to_string).collect();
    assert!(violations.is_empty(), "{}", told.join("\n"));
}
