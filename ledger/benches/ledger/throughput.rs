//! Measures what a 200-byte put costs the store while it grows: time on a core, and bytes written to the disk.
//!
//! Not a test: prints numbers. `cargo bench -p quipu-ledger --bench throughput -- PUTS KEYS MIB THREADS`: how many
//! puts, from how many keys they are drawn (0: each its own, in order), how much memory to write into, with three
//! quarters of it again for the cache (an eighth shows what eight times as many puts cost), and how many threads
//! execute.
#![cfg(feature = "store")]
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::cast_precision_loss
)]

mod core_time;
#[path = "../tests/it/network/mod.rs"]
mod network;

use std::path::Path;
use std::time::Duration;

use core_time::{in_background, on_core};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Incarnation, Slot, Term};
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::execute::Remembered;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::store::{Executor, LogChange, Store, StoreOptions, Workers};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};

/// About as many 200-byte puts as a busy leader puts into one block.
const BLOCK: u64 = 500;
/// Lines of the report.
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
    let put = vec![network::put("default", "key", "value")];
    let model = network::transaction(tip.network(), 0, 0, parent.time.plus(60_000), put);
    let numbers = (0..BLOCK).map(|index| parent.height.get() * BLOCK + index);
    let body = network::transactions_of(numbers.map(|number| transaction(model.body(), number, keys)).collect());
    let header = tip.next(parent.term, parent.time.plus(25), Slot(0), parent.executed, &body);
    rules::seal(header, body, &network::node_key(0)).unwrap()
}

/// Bytes that this process has sent to the disk.
fn written() -> u64 {
    let text = std::fs::read_to_string("/proc/self/io").unwrap();
    let line = text.lines().find_map(|line| line.strip_prefix("write_bytes: "));
    line.unwrap().parse().unwrap()
}

/// Adds the time on a core that `work` takes.
fn timed<T>(sum: &mut Duration, work: impl FnOnce() -> T) -> T {
    let before = on_core();
    let outcome = work();
    *sum += on_core() - before;
    outcome
}

struct Ledger {
    store: Store,
    executor: Executor,
    tip: ChainTip,
}

impl Ledger {
    fn create(dir: &Path, mebibytes: usize, threads: usize) -> Self {
        let genesis = network::genesis(1, network::membership(1));
        let settings = StoreOptions {
            write_buffers: mebibytes * 1024 * 1024,
            block_cache: mebibytes * 768 * 1024,
            ..StoreOptions::default()
        };
        let network = genesis.header().network;
        let store = Store::create_with(dir, network, &genesis, Incarnation::default(), &settings).unwrap();
        let mut executor = Executor::open_with(&store, Workers::new(threads).unwrap()).unwrap();
        let tip = ChainTip::genesis(&genesis).unwrap();
        let opening = network::opening(&tip, Term(1), 0, &[0]);
        store.write_log(&[LogChange::Append(opening.clone())], true).unwrap();
        executor.execute(&opening).unwrap();
        let tip = tip.check(&opening).unwrap();
        Self { store, executor, tip }
    }

    /// Takes so many blocks as a node does, and says what each step took.
    fn grow(&mut self, blocks: u64, keys: u64) -> [Duration; 5] {
        let [mut making, mut asking, mut appending, mut executing] = [Duration::ZERO; 4];
        let before = in_background();
        for _ in 0..blocks {
            let block = timed(&mut making, || next(&self.tip, keys));
            self.tip = self.tip.extend(&block).unwrap();
            let ids: Vec<_> = block.transactions().iter().map(Remembered::of).collect();
            let append = [LogChange::Append(block.clone())];
            timed(&mut asking, || self.store.were_executed(&ids)).unwrap();
            timed(&mut appending, || self.store.write_log(&append, true)).unwrap();
            timed(&mut executing, || self.executor.execute(&block)).unwrap();
        }
        [making, asking, appending, executing, in_background() - before]
    }
}

fn main() {
    let mut numbers = std::env::args().filter_map(|word| word.parse::<u64>().ok());
    let [puts, keys, mebibytes, threads] = [100_000, u64::MAX, 128, 1].map(|usual| numbers.next().unwrap_or(usual));
    let root = std::env::var_os("QUIPU_BENCH_DIR").unwrap_or_else(|| ".".into());
    let dir = tempfile::tempdir_in(root).unwrap();
    let mut ledger = Ledger::create(dir.path(), mebibytes.try_into().unwrap(), threads.try_into().unwrap());
    let blocks = puts.div_ceil(BLOCK * PARTS);
    let (count, first) = (blocks * BLOCK, written());

    println!("for one put, times in us; making it is always the same work, so it shows how the machine drifts");
    println!("      puts     make    admit   append  execute    merge    bytes");
    for part in 1..=PARTS {
        let before = written();
        let times = ledger.grow(blocks, keys);
        let times = times.map(|time| format!("{:9.1}", time.as_secs_f64() * 1e6 / count as f64));
        println!(
            "{:10}{}{:9}",
            part * count,
            times.concat(),
            (written() - before) / count
        );
    }
    ledger.store.flush().unwrap();
    drop(ledger);
    let files = std::fs::read_dir(dir.path()).unwrap();
    let kept: u64 = files.map(|file| file.unwrap().metadata().unwrap().len()).sum();
    let (written, kept) = ((written() - first) / (count * PARTS), kept / (count * PARTS));
    println!("in all: {written} bytes written for a put, {kept} on the disk");
}
