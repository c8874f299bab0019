//! Measurement of the time from a partial partition until a new write is acknowledged, for both engines.
//!
//! Each sample has a new, otherwise idle network, and the engines alternate. `QUIPU_PARTITION_ROUNDS` sets the number
//! of samples, and `QUIPU_NODE_PROGRAM` the node's executable.

use std::time::Duration;

use quipu_consensus::engine::EngineKind;

use super::network::{NODES, Network};
use crate::chaos::topology::Topology;

/// How long a sample waits for a write.
const LIMIT: Duration = Duration::from_secs(10);
/// How many pieces of an adoption, of 1 MiB each, the hub lacks in the constrained election.
const MISSED_PIECES: u64 = 4;
const ENGINES: [EngineKind; 2] = [EngineKind::Raft, EngineKind::Paxos];

/// Prepares a network, and returns the topology to apply to it.
type Scenario = fn(&Network) -> Topology;

const SCENARIOS: [(&str, Scenario); 3] = [
    ("Quorum loss", |network| Topology::star(NODES, network.settle().1)),
    ("Constrained election", |network| {
        let (_, hub) = network.settle();
        let leader = network.leave_behind(hub, MISSED_PIECES);
        Topology::star(NODES, hub).without(leader)
    }),
    ("Chained", |network| Topology::line(NODES, network.settle().0)),
];

#[test]
#[ignore = "a measurement; see docs/contributing.md"]
fn time_until_writes_resume() {
    let rounds = quipu_testkit::number("QUIPU_PARTITION_ROUNDS", 5);
    assert!(rounds > 0, "QUIPU_PARTITION_ROUNDS must be at least 1");
    let rows = SCENARIOS.map(|(name, scenario)| {
        let mut samples = ENGINES.map(|_| Vec::new());
        for round in 1..=rounds {
            for (engine, samples) in ENGINES.into_iter().zip(&mut samples) {
                let network = Network::start(engine);
                let time = network.partition(&scenario(&network), LIMIT);
                println!("{name}, round {round}, {engine}: {time:.2?}");
                samples.push(time);
            }
        }
        let [raft, paxos] = samples.map(summary);
        format!("| {name} | {raft} | {paxos} |")
    });
    println!("\nTime until writes resume, median (range) of {rounds} rounds:\n");
    println!("| Topology | Raft | Paxos |\n| --- | --- | --- |\n{}", rows.join("\n"));
}

/// The median and the range of the rounds in which writes resumed, and the number of the other rounds.
fn summary(samples: Vec<Option<Duration>>) -> String {
    let rounds = samples.len();
    let mut times: Vec<u128> = samples.into_iter().flatten().map(|time| time.as_millis()).collect();
    times.sort_unstable();
    let none = format!("none within {} s", LIMIT.as_secs());
    let (Some(min), Some(max)) = (times.first(), times.last()) else {
        return none;
    };
    let median = u128::midpoint(times[(times.len() - 1) / 2], times[times.len() / 2]);
    let resumed = format!("{median} ms ({min} to {max})");
    match rounds - times.len() {
        0 => resumed,
        missed => format!("{resumed}; {none} in {missed} of {rounds} rounds"),
    }
}
