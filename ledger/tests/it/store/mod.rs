//! The store: the log, what is derived from it, reads, restarts, crashes and damage, against the naive model.

use crate::model;

mod ageing;
mod checkpoint;
mod crash;
mod damage;
mod execution;
mod index;
mod index_space;
mod log;
mod opening;
mod reads;
mod records;
mod repair;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use model::Model;
use quipu_crypto::id::{Height, Incarnation};
use quipu_ledger::block::Block;
use quipu_ledger::execute::ExecutionProgress;
use quipu_ledger::state::StateKey;
use quipu_ledger::store::schema::Family;
use quipu_ledger::store::{Executor, LogChange, Store, StoreError, StoreOptions, schema};

/// Small enough that many tests run side by side.
fn small() -> StoreOptions {
    StoreOptions { block_cache: 4 * 1024 * 1024, write_buffers: 4 * 1024 * 1024, ..StoreOptions::default() }
}

fn create(dir: &Path, genesis: &Block) -> Store {
    let incarnation = Incarnation([5; 16]);
    Store::create_with(dir, genesis.header().network, genesis, incarnation, &small()).unwrap()
}

/// Creates a store whose log has these blocks, from block 0 on.
fn with_log(dir: &Path, blocks: &[Block]) -> Store {
    let store = create(dir, &blocks[0]);
    store.write_log(&append(&blocks[1..]), true).unwrap();
    store
}

/// Opens the executor of a new store, and executes these blocks.
fn execute(store: &Store, blocks: &[Block]) -> Executor {
    let mut executor = Executor::open(store).unwrap();
    for block in blocks {
        executor.execute(block).unwrap();
    }
    executor
}

fn open(dir: &Path) -> Store {
    Store::open_with(dir, &small()).unwrap()
}

fn append(blocks: &[Block]) -> Vec<LogChange> {
    blocks.iter().cloned().map(LogChange::Append).collect()
}

/// Every block of the log.
fn all_blocks(store: &Store) -> Result<Vec<Block>, StoreError> {
    Ok(store.blocks(Height::ZERO, store.tip().height, usize::MAX)?.1)
}

/// The path, time of change and content of every file in `dir`.
pub fn listing(dir: &Path) -> Vec<(PathBuf, SystemTime, Vec<u8>)> {
    let describe = |path: PathBuf| {
        let modified = path.metadata().unwrap().modified();
        let content = std::fs::read(&path);
        (path, modified.unwrap(), content.unwrap())
    };
    quipu_testkit::files::paths(dir).into_iter().map(describe).collect()
}

fn decoded<T>(store: &Store, family: Family, decode: impl Fn(&[u8], &[u8]) -> T) -> Vec<T> {
    let records = store.records(family).unwrap().map(Result::unwrap);
    records.map(|(key, value)| decode(&key, &value)).collect()
}

/// Every derived record equals what the model says, and nothing else is there.
fn assert_equal(store: &Store, model: &Model) {
    let state = decoded(store, Family::State, |key, value| {
        let key = StateKey::from_bytes(key).unwrap();
        let stored = schema::decode_state_value(value).unwrap();
        ((key.namespace().to_owned(), key.key().to_vec()), (stored.version, stored.value))
    });
    let mut expected: Vec<_> = model.state.clone().into_iter().collect();
    expected.sort_by_key(|((namespace, key), _)| (namespace.len(), namespace.clone(), key.clone()));
    assert_eq!(state, expected, "state");

    let recent = decoded(store, Family::Recent, |key, value| {
        assert!(value.is_empty());
        let entry = schema::decode_recent_key(key).unwrap();
        (entry.expires_at, entry.id)
    });
    assert_eq!(recent, model.recent(), "replay memory");

    let index = decoded(store, Family::Transactions, |key, value| {
        (schema::decode_id(key).unwrap(), schema::decode_position(value).unwrap())
    });
    let expected: Vec<_> = model.index.iter().map(|(id, version)| (*id, *version)).collect();
    assert_eq!(index, expected, "index");

    let results = decoded(store, Family::Results, |key, value| {
        let height = schema::decode_height_key(key).unwrap();
        let record = schema::decode_results_record(value).unwrap();
        (height, (record.executed, record.outcomes))
    });
    let records = model.executed.iter().copied().zip(model.outcomes.iter().cloned());
    assert_eq!(results, Vec::from_iter((0..).map(Height).zip(records)), "results");
    assert_history(store, model);
}

fn assert_history(store: &Store, model: &Model) {
    let history = decoded(store, Family::History, |key, value| {
        let (key, version) = schema::decode_history_key(key).unwrap();
        let deleted = schema::decode_history_record(value).unwrap().deleted;
        (key, version, deleted)
    });
    let mut expected: Vec<_> = model
        .history
        .iter()
        .flat_map(|((namespace, key), written)| {
            let namespace = quipu_ledger::operation::Namespace::new(namespace.clone()).unwrap();
            let key = StateKey::new(&namespace, key);
            written.iter().map(move |(version, _, value)| (key.clone(), *version, value.is_none()))
        })
        .collect();
    expected.sort_by_key(|(key, version, _)| schema::history_key(key, *version));
    assert_eq!(history, expected, "history");
}

/// Block 0 is executed by the executor itself.
#[test]
fn a_new_store_has_executed_block_0() {
    let dir = tempfile::tempdir().unwrap();
    let (_, blocks) = model::chain(&[]);
    let store = create(dir.path(), &blocks[0]);
    assert_eq!(store.view().unwrap().executed(), None);
    let executor = Executor::open(&store).unwrap();
    assert_eq!(executor.executed(), ExecutionProgress::genesis().executed);
    assert_eq!(store.executed_at(Height::ZERO).unwrap(), Some(ExecutionProgress::genesis().executed));
    assert_equal(&store, &Model::new(&blocks[0]));
}
