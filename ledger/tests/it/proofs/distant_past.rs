//! Proofs and scans at an early height, after many blocks have changed the neighbours of the keys.

use quipu_crypto::id::Height;
use quipu_ledger::operation::Operation;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::prover::HistoricalPage;
use quipu_ledger::range::KeyRange;
use rocksdb::PerfMetric;

use super::asked;
use crate::chain::{Chain, with_counter};
use crate::fixture::{by, delete, put};
use crate::generated::names::namespace;

/// The keys at the early height. A series of later keys follows each but the last.
const OLD_KEYS: [&str; 5] = ["down/", "nightly/", "queue/", "up/", "z"];
/// The series `nightly/` gets a key in this many blocks at the start of each period.
const NIGHTLY_BLOCKS: u64 = 1_000;
const PERIOD_BLOCKS: u64 = 50_000;

fn numbered(series: &str, number: u64) -> String {
    format!("{series}/{number:07}")
}

fn descending(number: u64) -> String {
    numbered("down", 9_999_999 - number)
}

/// Blocks take turns to add an ascending key, to add a descending key, and to replace the only key of a queue.
fn operations(block: u64) -> Vec<Operation> {
    let turn = block / 3;
    let add = |key: String| put("default", &key, "new");
    let mut operations = match block % 3 {
        0 => vec![add(numbered("up", turn))],
        1 => vec![add(descending(turn))],
        _ => vec![add(numbered("queue", turn + 1)), delete("default", &numbered("queue", turn))],
    };
    if block % PERIOD_BLOCKS < NIGHTLY_BLOCKS {
        operations.push(add(numbered("nightly", block)));
    }
    operations
}

/// Checks that `read` finds the keys `expected`, and returns the number of bytes that it has read from the store.
fn bytes_read(expected: &[&str], read: impl FnOnce() -> Vec<Vec<u8>>) -> u64 {
    let ((found, scanned), fetched) =
        with_counter(PerfMetric::GetReadBytes, || with_counter(PerfMetric::IterReadBytes, read));
    assert_eq!(Vec::from_iter(found.into_iter().map(|key| String::from_utf8(key).unwrap())), expected);
    scanned + fetched
}

/// Asks several questions about the state at `then`, which `blocks` blocks follow. Returns the bytes read for each.
fn costs(chain: &Chain, then: Height, blocks: u64) -> Vec<(String, u64)> {
    let prove = |query| {
        let proven = chain.proven(&chain.prove(query, Some(then), 10));
        Vec::from_iter(proven.entries.into_iter().map(|entry| entry.key))
    };
    let half = blocks / 6;
    let outside = ["down/0", "nightly/x", "queue/0", "queue/x", "up/x"].map(str::to_owned);
    let inside = [descending(half), numbered("queue", half), numbered("up", half)];
    let mut costs = Vec::new();
    for key in outside.into_iter().chain(inside) {
        let bytes = bytes_read(&[], || prove(asked("default", key.as_bytes())));
        costs.push((key, bytes));
    }
    let all = StateQuery::Prefix { namespace: namespace("default"), prefix: Vec::new(), after: None };
    costs.push(("the proof of a prefix".to_owned(), bytes_read(&OLD_KEYS, || prove(all))));
    let mut range = KeyRange::new(namespace("default"), "");
    range.reverse = true;
    let scan_down = || match chain.store.scan_range_at(&range, None, then, 10, usize::MAX).unwrap() {
        HistoricalPage::Page(page) => Vec::from_iter(page.items.into_iter().rev().map(|entry| entry.key)),
        other => panic!("{other:?}"),
    };
    costs.push(("a reverse scan".to_owned(), bytes_read(&OLD_KEYS, scan_down)));
    costs
}

/// Checks that no question costs much more after `many` later blocks than after `few`. The binary searches get longer.
fn check_costs(few: u64, many: u64) {
    let mut chain = Chain::founded(1);
    let old = chain.transaction(OLD_KEYS.map(|key| put("default", key, "old")).to_vec());
    chain.settle(vec![old], &by(&[0, 1]));
    let then = chain.tip.id().height;
    let [early, late] = [0..few, few..many].map(|blocks| {
        chain.append_unsigned(blocks.clone().map(operations));
        chain.settle(Vec::new(), &by(&[0, 1]));
        // RocksDB does not count reads of the overlay.
        chain.store.flush().unwrap();
        costs(&chain, then, blocks.end)
    });
    for ((_, early), (question, late)) in early.into_iter().zip(late) {
        assert!(late < 3 * early, "{question}: {early} bytes after {few} blocks, and {late} after {many}");
    }
}

/// Regression: the search took a step for each later neighbour, and gave up after 10,000.
#[test]
fn ten_times_as_many_later_blocks_cost_few_more_reads() {
    check_costs(150, 1_500);
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn the_past_is_proven_a_million_blocks_back() {
        check_costs(10_000, 1_000_000);
    }
}
