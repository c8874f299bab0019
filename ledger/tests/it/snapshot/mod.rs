//! State sync of a store from honest and Byzantine peers, with interruptions.

mod archived;
use crate::{chain, fixture};
mod byzantine;
mod joining;
mod pruning;
mod volume;

use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use fixture::filled::{Filled, fill_to};
use fixture::*;
use quipu_crypto::id::{Height, Incarnation, Slot, Term};
use quipu_crypto::key::SecretKey;
use quipu_ledger::block::Block;
use quipu_ledger::rules::ChainTip;
use quipu_ledger::snapshot::{
    Backfill, InvalidSyncData, NextFetch, RestoreOutcome, SnapshotDownload, StateSnapshot, StateSyncError,
};
use quipu_ledger::store::schema::{Family, VoteRecord};
use quipu_ledger::store::{ExecutionPool, Executor, LogChange, Store};
use quipu_ledger::sync::{BackfillBlock, HeaderBatch, SignedManifest};
use quipu_ledger::verify::{self, VerifyOptions};
use tempfile::TempDir;

/// The chain that is offered: longer than transactions are remembered, and executed to its end.
const LAST: Height = Height(208);

/// A node that has everything.
struct Source {
    _dir: TempDir,
    store: Store,
    filled: Filled,
}

/// A store with the blocks up to `last`, of which it has executed those up to `executed`.
fn filled_store(executed: Height, last: Height) -> (TempDir, Store, Filled) {
    let dir = tempfile::tempdir().unwrap();
    let filled = fill_to(dir.path(), executed, last);
    let store = Store::open_with(dir.path(), &small_store()).unwrap();
    (dir, store, filled)
}

fn source() -> &'static Source {
    static SOURCE: OnceLock<Source> = OnceLock::new();
    SOURCE.get_or_init(|| {
        let (dir, store, filled) = filled_store(LAST, LAST);
        for height in [40, 41, 90, 150, LAST.get()] {
            certify(&store, &filled, Height(height));
        }
        Source { _dir: dir, store, filled }
    })
}

fn certify(store: &Store, filled: &Filled, height: Height) {
    let header = filled.blocks[usize::try_from(height.get()).unwrap()].header();
    let certified = LogChange::Certify(certificate(header, header.term, &by(&[0, 2])));
    store.write_log(&[certified], false).unwrap();
}

/// What a peer sends; a liar changes it on the way.
trait Peer {
    fn key(&self) -> SecretKey {
        node_key(1)
    }
    fn store(&self) -> &Store {
        &source().store
    }
    fn manifest(&self, honest: SignedManifest) -> SignedManifest {
        honest
    }
    fn chunk(&self, honest: Vec<u8>) -> Vec<u8> {
        honest
    }
    fn headers(&self, honest: HeaderBatch) -> HeaderBatch {
        honest
    }
    fn blocks(&self, honest: Vec<BackfillBlock>) -> Vec<BackfillBlock> {
        honest
    }
}

struct Honest;

impl Peer for Honest {}

/// A node that is new.
struct Newcomer {
    dir: TempDir,
}

impl Newcomer {
    fn new() -> Self {
        let newcomer = Self { dir: tempfile::tempdir().unwrap() };
        let genesis = &source().filled.genesis;
        let store = Store::create_with(
            &newcomer.data(),
            genesis.header().network,
            genesis,
            Incarnation([9; 16]),
            &small_store(),
        );
        let vote = VoteRecord { term: Term(2), voted_for: Some(Slot(2)) };
        let promises = [LogChange::Vote(vote), LogChange::Start(3)];
        store.unwrap().write_log(&promises, true).unwrap();
        std::fs::write(newcomer.data().join("incarnation.toml"), "mine").unwrap();
        newcomer
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    fn store(&self) -> Store {
        Store::open_with(&self.data(), &small_store()).unwrap()
    }

    fn arrival(&self, own: &Store) -> SnapshotDownload {
        SnapshotDownload::open(&self.dir.path().join("arrival"), own, &small_store()).unwrap()
    }

    /// What a killed process leaves, and the next one finds: its files as they are while it runs.
    fn killed(&self, arrival: SnapshotDownload, own: &Store) -> SnapshotDownload {
        let dir = self.dir.path().join("arrival");
        let left = raw::copy_of(&dir).keep();
        drop(arrival);
        std::fs::remove_dir_all(&dir).unwrap();
        std::fs::rename(left, dir).unwrap();
        self.arrival(own)
    }

    /// Asks `peer` for everything, until it is whole or the peer is found out.
    fn fetch(
        &self,
        own: &Store,
        mut arrival: SnapshotDownload,
        peer: &dyn Peer,
    ) -> Result<SnapshotDownload, (SnapshotDownload, InvalidSyncData)> {
        loop {
            let wanted = arrival.wanted().unwrap();
            if wanted == NextFetch::Nothing {
                return match arrival.assemble(own, &small_store(), ExecutionPool::none()).unwrap() {
                    RestoreOutcome::Whole(arrival) => Ok(arrival),
                    RestoreOutcome::Deceived(arrival, signed, deceit) => {
                        assert_eq!(signed.signer, peer.key().public(), "it is the signer's word");
                        Err((arrival, deceit))
                    }
                };
            }
            match give(&mut arrival, &wanted, peer) {
                Ok(()) => {}
                Err(StateSyncError::Deceit(deceit)) => return Err((arrival, deceit)),
                Err(other) => panic!("{other}"),
            }
        }
    }

    /// Completes a download from a peer that must be honest, and opens the store that replaces `own`.
    fn complete(&self, own: Store, arrival: SnapshotDownload, peer: &dyn Peer) -> Store {
        let arrival = self.fetch(&own, arrival, peer);
        let arrival = arrival.unwrap_or_else(|(_, deceit)| panic!("{deceit}"));
        arrival.install(own, &self.data(), &["incarnation.toml"]).unwrap();
        assert!(!self.dir.path().join("arrival").exists());
        let beside = std::fs::read_to_string(self.data().join("incarnation.toml"));
        assert_eq!(beside.unwrap(), "mine");
        self.store()
    }

    /// Brings it up with an honest peer's help.
    fn join(&self) -> Store {
        let own = self.store();
        let arrival = self.arrival(&own);
        self.complete(own, arrival, &Honest)
    }
}

/// Hands over what is wanted.
fn give(arrival: &mut SnapshotDownload, wanted: &NextFetch, peer: &dyn Peer) -> Result<(), StateSyncError> {
    let store = peer.store();
    match *wanted {
        NextFetch::Nothing => Ok(()),
        NextFetch::Manifest => {
            let manifest = StateSnapshot::take(store).unwrap().unwrap().manifest().clone();
            arrival.add_manifest(peer.manifest(manifest.sign(&peer.key())), &peer.key().public())
        }
        NextFetch::Chunk(hash) => {
            let chunk = StateSnapshot::take(store).unwrap().unwrap().chunk(hash).unwrap();
            arrival.add_chunk(hash, &peer.chunk(chunk.unwrap_or_default()))
        }
        NextFetch::Headers(first) => arrival.add_headers(peer.headers(store.header_run(first).unwrap().unwrap())),
        NextFetch::Blocks(first, last) => {
            arrival.add_blocks(peer.blocks(store.backfill_blocks(first, last, 60_000).unwrap()))
        }
    }
}

/// Closes the gap with the blocks of the source.
fn close_gap(store: &Store) {
    let mut past = Backfill::new(store.clone());
    while let Some((first, last)) = past.wanted() {
        let blocks = source().store.backfill_blocks(first, last, 30_000).unwrap();
        past.add(blocks).unwrap();
    }
}

/// Asserts that `store` has the same records as the source, except for digests that no peer can supply.
fn assert_equal(store: &Store, families: &[Family]) {
    for family in families {
        let mut theirs = source().store.records(*family).unwrap().map(Result::unwrap);
        for (key, value) in store.records(*family).unwrap().map(Result::unwrap) {
            let expected = theirs.next().unwrap();
            assert_eq!(key, expected.0, "{family:?}");
            assert!(value == expected.1 || *family == Family::Results, "{family:?} {key:?}");
        }
        assert!(theirs.next().is_none(), "{family:?} ends early");
    }
}

fn report(dir: &Path) -> verify::VerifyReport {
    verify::run(dir, &source().filled.genesis, VerifyOptions::default(), &mut |_| ()).unwrap()
}

fn assert_sound(dir: &Path) {
    let report = report(dir);
    assert_eq!((report.findings, report.height), (vec![], LAST));
}

const STATE: [Family; 3] = [Family::Headers, Family::State, Family::Recent];
const ALL: [Family; 7] = [
    Family::Headers,
    Family::Bodies,
    Family::State,
    Family::Recent,
    Family::Results,
    Family::History,
    Family::Transactions,
];

/// The end of a chain, with the blocks after the first one.
fn tip_of(blocks: &[Block]) -> ChainTip {
    let tip = ChainTip::genesis(&source().filled.genesis).unwrap();
    blocks[1..].iter().fold(tip, |tip, block| tip.extend(block).unwrap())
}

/// A store with the first blocks of the chain, of which it has executed some.
fn with_blocks(newcomer: &Newcomer, executed: u64, blocks: &[Block]) {
    let store = newcomer.store();
    let append: Vec<LogChange> = blocks.iter().cloned().map(LogChange::Append).collect();
    store.write_log(&append, true).unwrap();
    let mut executor = Executor::open(&store).unwrap();
    for block in blocks.iter().filter(|block| block.header().height.get() <= executed) {
        executor.execute(block).unwrap();
    }
    drop(executor);
    store.flush().unwrap();
}
