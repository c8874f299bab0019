//! The estimate of the key index's disk space, against the files that a build writes.

use std::fs;

use quipu_crypto::id::Height;
use quipu_ledger::store::{Executor, Store, StoreOptions};

use super::{append, create, open};
use crate::chain::Chain;
use crate::fixture::raw::Raw;
use crate::fixture::{by, put};

/// What the estimate adds for RocksDB, if that has no write buffers.
const MANIFEST_BYTES: u64 = 4 << 20;

fn check(keys: usize, key_bytes: usize) {
    let mut chain = Chain::founded(1);
    let key = |number: usize| format!("{:0key_bytes$}", number * 7919 % keys);
    let writes = Vec::from_iter((0..keys).map(|number| put("default", &key(number), "v")));
    for block in writes.chunks(2000) {
        let transactions = block.chunks(50).map(|writes| chain.transaction(writes.to_vec())).collect();
        chain.settle(transactions, &by(&[0, 1]));
    }
    let dir = tempfile::tempdir().unwrap();
    let scratch = tempfile::tempdir().unwrap();
    let store = create(dir.path(), &chain.genesis);
    let mut executor = Executor::open(&store).unwrap();
    let (_, blocks) = chain.store.blocks(Height(1), chain.executed().height, usize::MAX).unwrap();
    store.write_log(&append(&blocks), false).unwrap();
    for block in &blocks {
        executor.execute(block).unwrap();
    }
    store.close().unwrap();
    drop((executor, store));

    let options = StoreOptions { write_buffers: 0, ..StoreOptions::default() };
    let estimate = || {
        let store = Store::open_read_only(dir.path(), scratch.path()).unwrap();
        store.space_for_index(&options).unwrap()
    };
    let [checkpoint, cache] = ["journal.index", "journal.cache"].map(|name| dir.path().join(name));
    assert_eq!(estimate(), 0, "the index is built");
    fs::remove_file(&checkpoint).unwrap();
    assert_eq!(estimate(), 0, "after a crash, the cache is only rewritten");
    fs::remove_file(&cache).unwrap();
    let estimated = estimate() - MANIFEST_BYTES;
    if key_bytes > 8 {
        let old = Raw::in_format_3(dir.path()).into_dir();
        let old = Store::open_read_only(old.path(), scratch.path()).unwrap();
        assert_eq!(old.space_for_index(&options).unwrap(), estimated + MANIFEST_BYTES, "format 3");
    }

    let store = open(dir.path());
    drop(Executor::open(&store).unwrap());
    store.close().unwrap();
    let measured = checkpoint.metadata().unwrap().len() + cache.metadata().unwrap().len();
    assert!(
        (measured..measured * 5 / 4).contains(&estimated),
        "{keys} keys of {key_bytes} bytes: estimated {estimated}, measured {measured}"
    );
}

#[test]
fn the_estimate_is_a_little_above_what_a_build_writes() {
    check(2000, 8);
    check(500, 1000);
}

mod full_tier {
    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn the_estimate_holds_if_it_reads_only_samples() {
        super::check(300_000, 8);
    }
}
