//! Measures block execution on an in-memory state, with one thread and with several. Blocks hold 200-byte puts or
//! transfers. The results are medians of interleaved rounds.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::time::Instant;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Term;
use quipu_ledger::block::{Block, Body};
use quipu_ledger::execute::{self, ExecutionProgress, ReplayKey, StateView};
use quipu_ledger::operation::{Condition, Namespace, Operation, Version};
use quipu_ledger::rules::ChainTip;
use quipu_ledger::state::{DigestMode, PriorValue, StateKey, StoredValue};
use quipu_ledger::store::ExecutionPool;

use crate::fixture;
use crate::measure::{foreground_cpu_time, median};

/// How keys are chosen.
#[derive(Clone, Copy, Debug)]
enum Workload {
    /// Puts of keys that no other transaction in the block writes.
    Uncontended,
    /// Puts of 1,000 keys with a Zipf distribution.
    Zipf,
    /// Puts of one key.
    Hot,
    /// Two conditions and two writes each, on accounts with a Zipf distribution.
    Transfers,
}

const WORKLOADS: [Workload; 4] = [Workload::Uncontended, Workload::Zipf, Workload::Hot, Workload::Transfers];
const SIZES: [u64; 3] = [100, 500, 2000];

#[derive(Default)]
struct MemoryState {
    state: HashMap<StateKey, StoredValue>,
    recent: HashSet<ReplayKey>,
}

impl StateView for MemoryState {
    type Error = Infallible;

    fn values(&self, keys: &[StateKey], digesting: DigestMode) -> Result<Vec<Option<PriorValue>>, Infallible> {
        let held = |key| self.state.get(key).map(|stored| digesting.prior_value(stored.clone()));
        Ok(keys.iter().map(held).collect())
    }

    fn seen(&self, ids: &[ReplayKey]) -> Result<Vec<bool>, Infallible> {
        Ok(ids.iter().map(|entry| self.recent.contains(entry)).collect())
    }
}

fn random(seed: u64) -> u64 {
    let mixed = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Samples a rank below `count` from a Zipf distribution with exponent 1, by inverting its continuous form.
fn zipf(seed: u64, count: u64) -> u64 {
    let share = (random(seed) >> 11) as f64 / (1_u64 << 53) as f64;
    ((count as f64).powf(share) as u64).clamp(1, count) - 1
}

fn operations(workload: Workload, number: u64) -> Vec<Operation> {
    let value = |seed: u64| (0..25).flat_map(|at| random(seed * 31 + at).to_le_bytes()).collect();
    let key = |rank: u64| format!("account/{:016x}", random(rank)).into_bytes();
    let namespace = || Namespace::new("default").unwrap();
    let put = |rank: u64, value: Vec<u8>| Operation::Put { namespace: namespace(), key: key(rank), value };
    let present =
        |rank: u64| Operation::Require { namespace: namespace(), key: key(rank), condition: Condition::Present };
    match workload {
        Workload::Uncontended => vec![put(number + 1_000_000, value(number))],
        Workload::Zipf => vec![put(zipf(number, 1000), value(number))],
        Workload::Hot => vec![put(0, value(number))],
        Workload::Transfers => {
            let from = zipf(2 * number, 1000);
            let to = zipf(2 * number + 1, 1000);
            vec![present(from), present(to), put(from, b"999".to_vec()), put(to, b"1001".to_vec())]
        }
    }
}

/// A block of `size` transactions and the state before it, in which every key has a value.
fn block(workload: Workload, size: u64, tip: &ChainTip) -> (Block, MemoryState) {
    let expires_at = tip.header().time.plus(30_000);
    let make = |number: u64| {
        let operations = operations(workload, number);
        fixture::transaction(tip.network(), 0, number, expires_at, operations)
    };
    let block = fixture::next(tip, fixture::transactions_of((0..size).map(make).collect()));
    let mut memory = MemoryState::default();
    for operation in block.transactions().iter().flat_map(|tx| &tx.body().operations) {
        let stored = StoredValue { version: Version::default(), value: vec![7; 200] };
        memory.state.insert(StateKey::new(operation.namespace(), operation.key()), stored);
    }
    (block, memory)
}

/// The elapsed time and the CPU time of one stage in each round, in seconds.
#[derive(Default)]
struct Timings {
    wall: Vec<f64>,
    cpu: Vec<f64>,
}

impl Timings {
    fn time<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let cpu = foreground_cpu_time();
        let start = Instant::now();
        let result = std::hint::black_box(work());
        self.wall.push(start.elapsed().as_secs_f64());
        self.cpu.push((foreground_cpu_time() - cpu).as_secs_f64());
        result
    }
}

pub(crate) fn run(rounds: usize, threads: usize) {
    let membership = fixture::membership(1);
    let tip = ChainTip::genesis(&fixture::genesis(1, membership.clone())).unwrap();
    let tip = tip.check(&fixture::opening(&tip, Term(1), 0, &[0])).unwrap();
    let one = ExecutionPool::none();
    let many = ExecutionPool::new(threads).unwrap();
    println!("us per transaction: CPU time to decode and to commit, and execution with 1 and {threads} threads");
    println!("workload      size  decode commit |  wall 1   wall {threads}  gain  |  cpu 1   cpu {threads}   cost");
    for workload in WORKLOADS {
        for size in SIZES {
            let (block, view) = block(workload, size, &tip);
            let bytes = block.body().encode();
            let [mut decode, mut after, mut serial, mut shared]: [Timings; 4] =
                std::array::from_fn(|_| Timings::default());
            for _ in 0..rounds {
                decode.time(|| Body::decode(&bytes).unwrap());
                let expected = serial.time(|| execute::execute_with(&one, &view, &block, &membership).unwrap());
                let effects = shared.time(|| execute::execute_with(&many, &view, &block, &membership).unwrap());
                assert_eq!(effects, expected);
                after.time(|| ExecutionProgress::genesis().after(&effects, Hash::ZERO));
            }
            let each = |times: Vec<f64>| median(times) * 1e6 / size as f64;
            let decode = each(decode.cpu);
            let after = each(after.cpu);
            let wall = (each(serial.wall), each(shared.wall));
            let cpu = (each(serial.cpu), each(shared.cpu));
            println!(
                "{:12} {size:5} {decode:7.2} {after:6.2} | {:7.2} {:8.2} {:6.2} | {:6.2} {:7.2} {:6.2}",
                format!("{workload:?}"),
                wall.0,
                wall.1,
                wall.0 / wall.1,
                cpu.0,
                cpu.1,
                cpu.1 / cpu.0,
            );
        }
    }
}
