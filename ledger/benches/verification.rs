//! Measures verification, against the rate at which the same cores check the same signatures in batches.
//!
//! Not a test: prints medians of interleaved runs, by the clock, and by processor time, which others on the machine
//! disturb less. `cargo bench -p quipu-ledger --bench verification -- TRANSACTIONS HEADERS ROUNDS [LEVEL]`. With
//! `QUIPU_BENCH_DIR` the chains stay there for the next run; with the word `unproven` they have no state journal.
#![cfg(feature = "store")]
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::arithmetic_side_effects,
    clippy::indexing_slicing,
    clippy::print_stdout,
    clippy::cast_precision_loss,
    clippy::panic
)]

#[path = "../tests/it/network/mod.rs"]
mod network;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Instant;

use quipu_crypto::id::{Height, Incarnation, Term};
use quipu_crypto::signature::{SignedHash, verify_batch};
use quipu_ledger::block::{Block, Body};
use quipu_ledger::rules::ChainTip;
use quipu_ledger::store::{Executor, LogChange, Store};
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::verify::{self, Level, VerifyOptions};
use rayon::prelude::*;

/// The allocator of the product.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Transactions in a block, about as many as a leader under load puts into one.
const BLOCK: u64 = 600;
/// Signatures in one batch of the measured limit: more save nothing more.
const BATCH: usize = 2048;
/// How often the limit checks its sample in one measurement.
const REPEATS: u64 = 4;

/// A chain on the disk, as a stopped node leaves it.
struct Chain {
    genesis: Block,
    dir: PathBuf,
}

impl Chain {
    /// Takes the one that is there, or makes it.
    fn new(root: &Path, name: &str, make: impl FnOnce(&Store, &Block)) -> Self {
        let mut membership = network::membership(3);
        membership.parameters.state_proofs = has_journal();
        let genesis = network::genesis(1, membership);
        let dir = root.join(name);
        if !dir.join("made").exists() {
            let _ = std::fs::remove_dir_all(&dir);
            let id = genesis.header().network;
            std::fs::create_dir_all(&dir).unwrap();
            let store = Store::create(&dir.join("data"), id, &genesis, Incarnation::default()).unwrap();
            make(&store, &genesis);
            store.flush().unwrap();
            std::fs::write(dir.join("made"), "").unwrap();
        }
        Self { genesis, dir }
    }

    /// Verifies it; gives what one transaction takes, or where there are none, one block.
    fn verify(&self, level: Level) -> Cost {
        let options = VerifyOptions {
            level,
            ..VerifyOptions::default()
        };
        measured(|| {
            let report = verify::run(&self.dir, &self.genesis, options, &mut |_| {}).unwrap();
            assert!(report.ok(), "{:?}", report.findings);
            match report.transactions {
                0 => report.height.next().get(),
                count => count,
            }
        })
    }
}

/// Whether the network keeps a state journal, which the replay must then make as well.
fn has_journal() -> bool {
    !std::env::args().any(|word| word == "unproven")
}

/// What one of many things takes.
#[derive(Clone, Copy, Debug)]
struct Cost {
    /// By the clock, us.
    elapsed: f64,
    /// Of all cores together, us.
    used: f64,
}

/// Does something with many things, and gives what one of them takes.
fn measured(work: impl FnOnce() -> u64) -> Cost {
    let (start, before) = (Instant::now(), used());
    let count = work() as f64 / 1e6;
    Cost {
        elapsed: start.elapsed().as_secs_f64() / count,
        used: (used() - before) / count,
    }
}

fn transaction(tip: &ChainTip, number: u64) -> SignedTransaction {
    let key = format!("account/{:012}", number.wrapping_mul(0x9e37_79b9) % 1_000_000);
    let operation = network::put("default", &key, &format!("balance {number:024}"));
    let expires_at = tip.header().time.plus(30_000);
    network::transaction(tip.network(), 0, number, expires_at, vec![operation])
}

/// Blocks of small transactions, executed, each with the newest result and now and then a certificate.
fn with_transactions(count: u64) -> impl FnOnce(&Store, &Block) {
    move |store, genesis| {
        let mut executor = Executor::open(store).unwrap();
        let mut tip = ChainTip::genesis(genesis).unwrap();
        for height in 1..=count.div_ceil(BLOCK) + 1 {
            let block = if height == 1 {
                network::opening(&tip, Term(1), 0, &[0, 1])
            } else {
                let first = (height - 2) * BLOCK;
                let numbers = first..(first + BLOCK).min(count);
                let signed = numbers.into_par_iter().map(|number| transaction(&tip, number));
                next(&tip, executor.executed(), network::transactions_of(signed.collect()))
            };
            tip = tip.check(&block).unwrap();
            store
                .write_log(&append(&block, height.is_multiple_of(4)), false)
                .unwrap();
            executor.execute(&block).unwrap();
        }
    }
}

/// Blocks without transactions, as many as are asked for; nothing is executed.
fn of_headers(count: u64) -> impl FnOnce(&Store, &Block) {
    move |store, genesis| {
        let mut tip = ChainTip::genesis(genesis).unwrap();
        let mut changes = Vec::new();
        for height in 1..count {
            let block = match height {
                1 => network::opening(&tip, Term(1), 0, &[0, 1]),
                _ => next(&tip, tip.header().executed, network::transactions_of(Vec::new())),
            };
            tip = tip.extend(&block).unwrap();
            changes.extend(append(&block, height.is_multiple_of(100)));
            if changes.len() >= 1000 || height + 1 == count {
                store.write_log(&changes, false).unwrap();
                changes.clear();
            }
        }
    }
}

fn next(tip: &ChainTip, executed: quipu_ledger::block::ExecutionCommitment, body: Body) -> Block {
    let parent = tip.header();
    let header = tip.next(parent.term, parent.time.plus(30), parent.proposer, executed, &body);
    quipu_ledger::rules::seal(header, body, &network::node_key(parent.proposer.get())).unwrap()
}

fn append(block: &Block, certified: bool) -> Vec<LogChange> {
    let mut changes = vec![LogChange::Append(block.clone())];
    if certified {
        let signers = [(0, false, network::node_key(0)), (1, false, network::node_key(1))];
        let certificate = network::certificate(block.header(), block.header().term, &signers);
        changes.push(LogChange::Certify(certificate));
    }
    changes
}

/// Checks signatures of the chain's own transactions on all cores, for about as long as a level takes: many machines
/// are faster for a moment than they are for long.
fn limit(sample: &[SignedHash]) -> Cost {
    measured(|| {
        for _ in 0..REPEATS {
            assert!(sample.par_chunks(BATCH).all(verify_batch));
        }
        sample.len() as u64 * REPEATS
    })
}

/// Claims of the first blocks of transactions.
fn sample(chain: &Chain) -> Vec<SignedHash> {
    let scratch = tempfile::tempdir().unwrap();
    let store = Store::open_read_only(&chain.dir.join("data"), scratch.path()).unwrap();
    let blocks = (2..).map_while(|height| store.block(Height(height)).unwrap());
    let claims = blocks.take(400).flat_map(|block| {
        let claims = block.transactions().iter().map(SignedTransaction::signed_hash);
        claims.collect::<Vec<_>>()
    });
    claims.collect()
}

/// Seconds of all cores that this process has used.
fn used() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit(") ").next().unwrap().split(' ');
    fields
        .skip(11)
        .take(2)
        .map(|ticks| ticks.parse::<f64>().unwrap() / 100.0)
        .sum()
}

/// The most memory that this process has had, MiB.
fn most_memory() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() / 1024
}

/// Prints the median of what was measured, as a share of `limit` where that is given.
fn print(name: &str, costs: &[Cost], limit: Option<Cost>) -> Cost {
    let median = |of: fn(&Cost) -> f64| {
        let mut costs: Vec<f64> = costs.iter().map(of).collect();
        costs.sort_unstable_by(f64::total_cmp);
        costs[costs.len() / 2]
    };
    let cost = Cost {
        elapsed: median(|cost| cost.elapsed),
        used: median(|cost| cost.used),
    };
    let share = limit.map(|limit| {
        let (elapsed, used) = (limit.elapsed / cost.elapsed, limit.used / cost.used);
        format!(
            "{:.0} % of the limit, {:.0} % by processor time",
            100.0 * elapsed,
            100.0 * used
        )
    });
    let (rate, used) = (1e6 / cost.elapsed, cost.used);
    println!(
        "{name:<10} {rate:>9.0} /s, {used:>5.1} us of a core each  {}",
        share.unwrap_or_default()
    );
    cost
}

fn main() {
    let mut numbers = std::env::args().filter_map(|word| word.parse::<u64>().ok());
    let transactions = numbers.next().unwrap_or(1_000_000);
    let headers = numbers.next().unwrap_or(1_000_000);
    let rounds = numbers.next().unwrap_or(5);
    let own = tempfile::tempdir().unwrap();
    let root = std::env::var_os("QUIPU_BENCH_DIR").map_or_else(|| own.path().to_owned(), PathBuf::from);
    let journal = if has_journal() { "" } else { "-unproven" };
    let name = format!("transactions-{transactions}{journal}");
    let chain = Chain::new(&root, &name, with_transactions(transactions));
    let long = Chain::new(&root, &format!("headers-{headers}{journal}"), of_headers(headers));

    let wanted = |level: Level| {
        let named = |word: &String| ["headers", "bodies", "replay"].contains(&word.as_str());
        let mut named = std::env::args().filter(named).peekable();
        named.peek().is_none() || named.any(|word| word == level.name())
    };
    let sample = sample(&chain);
    let (mut limits, mut levels) = (Vec::new(), BTreeMap::<Level, Vec<Cost>>::new());
    for round in 1..=rounds {
        for level in [Level::Bodies, Level::Replay, Level::Headers]
            .into_iter()
            .filter(|level| wanted(*level))
        {
            limits.push(limit(&sample));
            let chain = if level == Level::Headers { &long } else { &chain };
            levels.entry(level).or_default().push(chain.verify(level));
        }
        println!("round {round} of {rounds}");
    }
    println!("{transactions} transactions, {headers} headers, all cores");
    let limit = print("signatures", &limits, None);
    for (level, costs) in levels {
        print(level.name(), &costs, Some(limit).filter(|_| level != Level::Headers));
    }
    println!("most memory: {} MiB", most_memory());
}
