//! Builds stores that were flushed many times, by the current code or in the layout that the release leaves.

#![allow(dead_code, missing_docs, unreachable_pub)] // the tests and a benchmark each use a part

use std::path::Path;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Incarnation, Term};
use quipu_ledger::block::Block;
use quipu_ledger::rules::ChainTip;
use quipu_ledger::store::schema::Family;
use quipu_ledger::store::{Executor, LogChange, Store, StoreOptions};
use rocksdb::{DB, DBCompressionType, IteratorMode, Options, WriteBatch};

use super::fixture;

pub const LOG_FAMILIES: [Family; 3] = [Family::Headers, Family::Bodies, Family::Journal];

/// Block 0, an opening block, and `count` blocks that each put a new key with a value of `value_bytes`.
pub fn chain(count: u64, value_bytes: usize) -> Vec<Block> {
    let genesis = fixture::genesis(1, fixture::membership(1));
    let mut tip = ChainTip::genesis(&genesis).unwrap();
    let mut blocks = vec![genesis, fixture::opening(&tip, Term(1), 0, &[0])];
    for number in 0..count {
        tip = tip.extend(blocks.last().unwrap()).unwrap();
        let part = |part: usize| Hash::of(Context::Network, &[&number.to_le_bytes(), &part.to_le_bytes()]).to_string();
        let value: String = (0..value_bytes.div_ceil(64)).map(part).collect();
        let put = vec![fixture::put("default", &key(number), &value[..value_bytes])];
        let transaction = fixture::transaction(tip.network(), 0, number, tip.header().time.plus(50_000), put);
        blocks.push(fixture::next(&tip, fixture::transactions_of(vec![transaction])));
    }
    blocks
}

pub fn key(number: u64) -> String {
    format!("key/{number:08}")
}

/// Appends and executes `blocks` in a new store, and flushes after every `flush_every` of them.
pub fn write(dir: &Path, blocks: &[Block], flush_every: usize, options: &StoreOptions) -> Store {
    let network = blocks[0].header().network;
    let store = Store::create_with(dir, network, &blocks[0], Incarnation([5; 16]), options).unwrap();
    extend(&store, &blocks[1..], flush_every);
    store
}

pub fn extend(store: &Store, blocks: &[Block], flush_every: usize) {
    let mut executor = Executor::open(store).unwrap();
    for run in blocks.chunks(flush_every) {
        for block in run {
            store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
            executor.execute(block).unwrap();
        }
        store.flush().unwrap();
    }
}

/// Opens a database without compacting it.
pub fn raw(dir: &Path) -> DB {
    let mut options = Options::default();
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_max_open_files(32);
    options.set_table_cache_num_shard_bits(0);
    options.set_disable_auto_compactions(true);
    options.set_compression_type(DBCompressionType::Lz4);
    let families = Family::ALL.map(|family| {
        let mut options = options.clone();
        options.set_enable_blob_files(family == Family::Bodies);
        options.set_min_blob_size(4096);
        (family.name(), options)
    });
    DB::open_cf_with_opts(&options, dir, families).unwrap()
}

/// Copies a closed store so that each log family has `tables` tables, all in level 0, as after that many flushes by
/// the release. With `overlap`, two of them share a key, as after a truncation.
pub fn copy_uncompacted(from: &Path, to: &Path, tables: usize, overlap: bool) {
    let (source, copy) = (raw(from), raw(to));
    for family in Family::ALL {
        let handle = copy.cf_handle(family.name()).unwrap();
        let records = source.iterator_cf(source.cf_handle(family.name()).unwrap(), IteratorMode::Start);
        let records: Vec<_> = records.map(Result::unwrap).collect();
        let tables = if LOG_FAMILIES.contains(&family) { tables } else { 1 };
        for table in 0..tables {
            let first = table * records.len() / tables - usize::from(overlap && table == 7);
            let mut batch = WriteBatch::default();
            for (key, value) in &records[first..(table + 1) * records.len() / tables] {
                batch.put_cf(handle, key, value);
            }
            copy.write_without_wal(batch).unwrap();
            copy.flush_cf(handle).unwrap();
        }
    }
}

/// The number of files in `dir` with this extension.
pub fn files(dir: &Path, extension: &str) -> usize {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .count()
}
