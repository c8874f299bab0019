//! Measures the CPU time and the bytes written for a 200-byte put, as the store grows.

use std::path::Path;
use std::time::Duration;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Incarnation, Slot, Term};
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::execute::ReplayKey;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::store::{ExecutionPool, Executor, LogChange, Store, StoreOptions};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};

use crate::fixture;
use crate::measure::{background_cpu_time, bytes_written, foreground_cpu_time, temp_dir};

/// About as many 200-byte puts as a busy leader puts into one block.
const BLOCK: u64 = 500;
/// The number of lines in the report.
const PARTS: u64 = 10;

/// A put like `model`. Its signature is random bytes: the store checks none, and signing would take half of a run.
fn transaction(model: &TransactionBody, number: u64, keys: u64) -> SignedTransaction {
    let random = |part: u8| *Hash::of(Context::Network, &[&number.to_le_bytes(), &[part]]).as_bytes();
    let random: Vec<u8> = (0..9).flat_map(random).collect();
    let drawn = u64::from_le_bytes(random[..8].try_into().unwrap()).checked_rem(keys);
    let key = drawn.map_or(number, |rank| rank.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let body = TransactionBody {
        nonce: random[8..24].try_into().unwrap(),
        operations: vec![Operation::Put {
            namespace: Namespace::new("default").unwrap(),
            key: format!("account/{key:016x}").into_bytes(),
            value: random[24..224].to_vec(),
        }],
        memo: Vec::new(),
        ..*model
    };
    SignedTransaction::decode([&codec::encode(&body), &random[224..]].concat()).unwrap()
}

fn next(tip: &ChainTip, keys: u64) -> Block {
    let parent = tip.header();
    let put = vec![fixture::put("default", "key", "value")];
    let model = fixture::transaction(tip.network(), 0, 0, parent.time.plus(60_000), put);
    let numbers = (0..BLOCK).map(|index| parent.height.get() * BLOCK + index);
    let body = fixture::transactions_of(numbers.map(|number| transaction(model.body(), number, keys)).collect());
    let header = tip.next(parent.term, parent.time.plus(25), Slot(0), parent.executed, &body);
    rules::seal(header, body, &fixture::node_key(0)).unwrap()
}

/// Runs `work`, and adds its CPU time to `sum`.
fn timed<T>(sum: &mut Duration, work: impl FnOnce() -> T) -> T {
    let before = foreground_cpu_time();
    let outcome = work();
    *sum += foreground_cpu_time() - before;
    outcome
}

struct Ledger {
    store: Store,
    executor: Executor,
    tip: ChainTip,
}

impl Ledger {
    fn create(dir: &Path, mebibytes: usize, threads: usize) -> Self {
        let genesis = fixture::genesis(1, fixture::membership(1));
        let settings = StoreOptions {
            write_buffers: mebibytes * 1024 * 1024,
            block_cache: mebibytes * 768 * 1024,
            ..StoreOptions::default()
        };
        let network = genesis.header().network;
        let store = Store::create_with(dir, network, &genesis, Incarnation::default(), &settings).unwrap();
        let mut executor = Executor::open_with(&store, ExecutionPool::new(threads).unwrap()).unwrap();
        let tip = ChainTip::genesis(&genesis).unwrap();
        let opening = fixture::opening(&tip, Term(1), 0, &[0]);
        store.write_log(&[LogChange::Append(opening.clone())], true).unwrap();
        executor.execute(&opening).unwrap();
        let tip = tip.check(&opening).unwrap();
        Self { store, executor, tip }
    }

    /// Processes `blocks` blocks as a node would, and returns the CPU time of each step.
    fn grow(&mut self, blocks: u64, keys: u64) -> [Duration; 5] {
        let [mut making, mut admitting, mut appending, mut executing] = [Duration::ZERO; 4];
        let before = background_cpu_time();
        for _ in 0..blocks {
            let block = timed(&mut making, || next(&self.tip, keys));
            self.tip = self.tip.extend(&block).unwrap();
            let ids: Vec<_> = block.transactions().iter().map(ReplayKey::of).collect();
            let append = [LogChange::Append(block.clone())];
            timed(&mut admitting, || self.store.were_executed(&ids)).unwrap();
            timed(&mut appending, || self.store.write_log(&append, true)).unwrap();
            timed(&mut executing, || self.executor.execute(&block)).unwrap();
        }
        [making, admitting, appending, executing, background_cpu_time().saturating_sub(before)]
    }
}

/// Each put picks one of `keys` keys at random. If `keys` is 0, it writes a new key, in ascending order.
pub(crate) fn run(puts: u64, keys: u64, mebibytes: usize, threads: usize) {
    let dir = temp_dir();
    let mut ledger = Ledger::create(dir.path(), mebibytes, threads);
    let blocks = puts.div_ceil(BLOCK * PARTS);
    let count = blocks * BLOCK;
    let first = bytes_written();

    println!("CPU time per put, in us; `make` is constant work, so it shows how the machine's speed drifts");
    println!("      puts     make    admit   append  execute  compact    bytes");
    for part in 1..=PARTS {
        let before = bytes_written();
        let times = ledger.grow(blocks, keys);
        let times = times.map(|time| format!("{:9.1}", time.as_secs_f64() * 1e6 / count as f64));
        println!("{:10}{}{:9}", part * count, times.concat(), (bytes_written() - before) / count);
    }
    ledger.store.flush().unwrap();
    drop(ledger);
    let files = std::fs::read_dir(dir.path()).unwrap();
    let kept: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    let written = (bytes_written() - first) / (count * PARTS);
    let kept = kept / (count * PARTS);
    println!("total per put: {written} bytes written, {kept} bytes on disk");
}
