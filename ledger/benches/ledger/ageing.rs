//! Measures open files and the cost of reads after many flushes, relative to a young store with the same blocks.

use std::hint::black_box;
use std::path::Path;
use std::time::{Duration, Instant};

use quipu_crypto::id::Height;
use quipu_ledger::operation::Namespace;
use quipu_ledger::store::schema::{Family, index_key};
use quipu_ledger::store::{Store, StoreOptions};

use crate::aged;
use crate::measure::{median, open_files, temp_dir};

/// Each round times the young store and then the other one. The median of the rounds' ratios is reported.
const ROUNDS: u64 = 31;
const READS_PER_ROUND: u64 = 500;

/// Reads the record with the given number.
type Read = fn(&Store, u64);

const READS: [(&str, Read); 4] = [
    ("block", |store, number| {
        black_box(store.block(Height(number)).unwrap().unwrap());
    }),
    ("results", |store, number| {
        black_box(store.executed_at(Height(number)).unwrap().unwrap());
    }),
    ("journal", |store, number| {
        let view = store.view().unwrap();
        let mut records = view.records_from(Family::Journal, &index_key(number)).unwrap();
        black_box(records.next().unwrap().unwrap());
    }),
    ("key", |store, number| {
        let (view, namespace) = (store.view().unwrap(), Namespace::new("default").unwrap());
        black_box(view.get(&namespace, aged::key(number).as_bytes()).unwrap().unwrap());
    }),
];

fn report(name: &str, store: &Store, young: &Store, count: u64) {
    print!("{name:32}");
    for (_, read) in READS {
        let time = |store, round: u64| {
            let started = Instant::now();
            for index in round * READS_PER_ROUND..(round + 1) * READS_PER_ROUND {
                read(store, (index.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % count);
            }
            started.elapsed().as_secs_f64()
        };
        let ratio = |round| time(young, round).recip() * time(store, round);
        print!("{:9.2}", median((0..ROUNDS).map(ratio).collect()));
    }
    let dir = store.dir();
    println!(
        "{:9}{:9}{:9}",
        aged::files(dir, "sst"),
        aged::files(dir, "blob"),
        open_files(dir)
    );
}

/// Waits until the number of tables has not changed for two seconds.
fn wait_for_compaction(dir: &Path) {
    let mut before = usize::MAX;
    while std::mem::replace(&mut before, aged::files(dir, "sst")) != before {
        std::thread::sleep(Duration::from_secs(2));
    }
}

pub(crate) fn run(flushes: usize, value_bytes: usize) {
    let root = temp_dir();
    let dir = |name: &str| root.path().canonicalize().unwrap().join(name);
    let (count, options) = (flushes as u64, StoreOptions::default());
    let blocks = aged::chain(count, value_bytes);
    drop(aged::write(&dir("young"), &blocks, usize::MAX, &options));
    aged::copy_uncompacted(&dir("young"), &dir("released"), flushes, false);
    let young = Store::open(&dir("young")).unwrap();

    println!(
        "{flushes} blocks with one value of {value_bytes} bytes; time of a random read over that in a young store"
    );
    let names = READS.map(|(name, _)| format!("{name:>9}")).concat();
    println!("{:32}{names}   tables    blobs     open", "");
    report("young: one flush", &young, &young, count);

    let old = aged::write(&dir("old"), &blocks, 1, &options);
    wait_for_compaction(old.dir());
    report("one flush for each block", &old, &young, count);
    drop(old);

    let read_only = Store::open_read_only(&dir("released"), root.path()).unwrap();
    report("uncompacted, read-only", &read_only, &young, count);
    drop(read_only);

    let started = Instant::now();
    let upgraded = Store::open(&dir("released")).unwrap();
    let opened = started.elapsed();
    wait_for_compaction(upgraded.dir());
    report("the same, opened for writing", &upgraded, &young, count);
    println!("opening it for writing took {opened:.1?}");
}
