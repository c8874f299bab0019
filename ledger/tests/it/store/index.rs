//! The index of the state journal: roots and proofs do not depend on its files, its memory limit or concurrent readers.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use quipu_crypto::id::Height;
use quipu_ledger::block::{Block, ExecutionCommitment};
use quipu_ledger::proof::StateProof;
use quipu_ledger::prover::AssembledProof;
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::store::schema::Family;
use quipu_ledger::store::{Executor, LogChange, Store};
use tempfile::TempDir;

use super::{append, create, open};
use crate::chain::Chain;
use crate::fixture::raw::{copy_of, flip_first};
use crate::fixture::{by, delete, put};
use crate::generated::names::prefix_query;

const CACHE: &str = "journal.cache";
const CHECKPOINT: &str = "journal.index";

/// A block of writes and its certification, with the results in a store that was never disturbed.
struct Round {
    log: Vec<LogChange>,
    executed: ExecutionCommitment,
    proof: StateProof,
}

impl Round {
    fn apply(&self, store: &Store, executor: &mut Executor) {
        store.write_log(&self.log, true).unwrap();
        self.execute(store, executor);
    }

    fn execute(&self, store: &Store, executor: &mut Executor) {
        while let Some(block) = store.block(executor.executed().height.next()).unwrap() {
            executor.execute(&block).unwrap();
        }
        assert_eq!(executor.executed(), self.executed);
        assert!(prove(store, None) == self.proof, "the proofs differ");
    }
}

/// Returns block 0, and `count` rounds that each insert, overwrite or delete `keys` keys. The first round is the same for
/// every `value`.
fn history(value: &str, count: usize, keys: usize) -> (Block, Vec<Round>) {
    let mut chain = Chain::founded(1);
    let mut from = Height(1);
    let rounds = Vec::from_iter((0..count).map(|round| {
        let writes = Vec::from_iter((0..keys).map(|number| {
            let key = (number * (1 + round % 3)).to_string();
            if (number + round) % 7 == 0 {
                delete("default", &key)
            } else {
                put("default", &key, if round == 0 { "first" } else { value })
            }
        }));
        let transactions = writes.chunks(1000).map(|writes| chain.transaction(writes.to_vec())).collect();
        chain.settle(transactions, &by(&[0, 1]));
        let executed = chain.executed();
        let mut log = append(&chain.store.blocks(from, executed.height, usize::MAX).unwrap().1);
        log.extend(chain.store.newest_certificate().unwrap().map(LogChange::Certify));
        from = executed.height.next();
        Round { log, executed, proof: prove(&chain.store, None) }
    }));
    (chain.genesis, rounds)
}

fn prove(store: &Store, at: Option<Height>) -> StateProof {
    let query = prefix_query("default", b"");
    match store.prove_state(query, at, None, 200).unwrap() {
        AssembledProof::Proof(proof) => *proof,
        other => panic!("{other:?}"),
    }
}

fn closed_after(genesis: &Block, rounds: &[Round]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let store = create(dir.path(), genesis);
    let mut executor = Executor::open(&store).unwrap();
    for round in rounds {
        round.apply(&store, &mut executor);
    }
    store.close().unwrap();
    dir
}

/// Runs `work`, and returns whether it built the index in `dir` again, which unlinks the cache.
fn rebuilds(dir: &Path, work: impl FnOnce()) -> bool {
    let cache = File::open(dir.join(CACHE)).unwrap();
    work();
    cache.metadata().unwrap().nlink() == 0
}

#[derive(Clone, Copy, Debug)]
enum Damage<'d> {
    Removed,
    Truncated,
    Flipped,
    CopiedFrom(&'d Path),
}

impl Damage<'_> {
    /// Writes in place, so an open store sees the change.
    fn apply(self, dir: &Path, name: &str) {
        let path = dir.join(name);
        let mut bytes = fs::read(&path).unwrap();
        let length = bytes.len();
        match self {
            Self::Removed => return fs::remove_file(path).unwrap(),
            Self::Truncated => bytes.truncate(length / 2),
            Self::Flipped => (length / 2..length).step_by(101).for_each(|at| bytes[at] ^= 1),
            Self::CopiedFrom(other) => bytes = fs::read(other.join(name)).unwrap(),
        }
        fs::write(path, bytes).unwrap();
    }
}

#[test]
fn a_restart_uses_the_files_with_any_memory_limit() {
    let (genesis, rounds) = history("value", 4, 300);
    let dir = closed_after(&genesis, &rounds[..1]);
    for (round, memory) in rounds[1..].iter().zip([0, 2000, usize::MAX]) {
        let store = open(dir.path());
        store.set_index_memory(memory);
        assert!(!rebuilds(dir.path(), || round.apply(&store, &mut Executor::open(&store).unwrap())));
        store.close().unwrap();
    }
}

/// A store is also poisoned when its disk is full, and a rebuild would then only destroy the checkpoint.
#[test]
fn a_poisoned_store_leaves_the_files_alone() {
    let (genesis, rounds) = history("value", 1, 300);
    let dir = closed_after(&genesis, &rounds);
    let store = open(dir.path());
    prove(&store, None);
    store.close().unwrap();
    Damage::Truncated.apply(dir.path(), CACHE);
    let query = rounds[0].proof.question.clone();
    assert!(!rebuilds(dir.path(), || drop(store.prove_state(query, None, None, 200).unwrap_err())));
}

#[test]
fn files_that_are_wrong_at_the_start_change_no_root_or_proof() {
    let (genesis, rounds) = history("value", 3, 300);
    let [stale, sound, ahead] = [1, 2, 3].map(|count| closed_after(&genesis, &rounds[..count]));
    // It has the same keys at the same offsets.
    let foreign = closed_after(&genesis, &history("other", 2, 300).1);
    let copied = [&stale, &ahead, &foreign].map(|dir| Damage::CopiedFrom(dir.path()));
    for damage in [copied, [Damage::Removed, Damage::Truncated, Damage::Flipped]].concat() {
        for names in [&[CACHE][..], &[CHECKPOINT], &[CACHE, CHECKPOINT]] {
            eprintln!("{damage:?}: {names:?}");
            let copy = copy_of(sound.path());
            for name in names {
                damage.apply(copy.path(), name);
            }
            let store = open(copy.path());
            rounds[2].apply(&store, &mut Executor::open(&store).unwrap());
        }
    }
}

#[test]
fn files_that_are_damaged_while_open_change_no_root_or_proof() {
    let (genesis, rounds) = history("value", 4, 300);
    let [stale, sound] = [1, 2].map(|count| closed_after(&genesis, &rounds[..count]));
    let foreign = closed_after(&genesis, &history("other", 2, 300).1);
    for damage in [
        Damage::CopiedFrom(foreign.path()),
        Damage::Removed,
        Damage::Truncated,
        Damage::Flipped,
        Damage::CopiedFrom(stale.path()),
    ] {
        for proves_first in [false, true] {
            eprintln!("{damage:?}, proof first: {proves_first}");
            let copy = copy_of(sound.path());
            let store = open(copy.path());
            let mut executor = Executor::open(&store).unwrap();
            damage.apply(copy.path(), CACHE);
            damage.apply(copy.path(), CHECKPOINT);
            assert!(!proves_first || prove(&store, None) == rounds[1].proof);
            rounds[2].apply(&store, &mut executor);
            store.close().unwrap();
            drop((executor, store));
            let store = open(copy.path());
            rounds[3].apply(&store, &mut Executor::open(&store).unwrap());
        }
    }
}

/// A restore in place that is interrupted mixes the files of two copies of one directory.
#[test]
fn records_of_an_abandoned_history_change_no_root_or_proof() {
    let [(genesis, kept), (_, lost)] = ["kept", "lost"].map(|value| history(value, 3, 300));
    let common = closed_after(&genesis, &kept[..1]);
    let [sound, abandoned] = [&kept, &lost].map(|rounds| {
        let copy = copy_of(common.path());
        let store = open(copy.path());
        rounds[1].apply(&store, &mut Executor::open(&store).unwrap());
        store.close().unwrap();
        copy
    });
    let stale = fs::read(abandoned.path().join(CACHE)).unwrap();
    for proves_first in [false, true] {
        let copy = copy_of(sound.path());
        let cache = File::options().write(true).open(copy.path().join(CACHE)).unwrap();
        cache.write_all_at(&stale[..stale.len() - 4096], 0).unwrap();
        assert!(rebuilds(copy.path(), || {
            let store = open(copy.path());
            assert!(!proves_first || prove(&store, None) == kept[1].proof);
            kept[2].apply(&store, &mut Executor::open(&store).unwrap());
        }));
    }
}

#[test]
fn a_value_that_the_journal_does_not_vouch_for_gets_no_proof() {
    let (genesis, rounds) = history("value", 1, 8);
    let dir = closed_after(&genesis, &rounds);
    flip_first(dir.path(), Family::State, |key| key.ends_with(b"3"));
    let query = rounds[0].proof.question.clone();
    let error = open(dir.path()).prove_state(query, None, None, 200).unwrap_err();
    assert!(error.to_string().contains("does not match"), "{error}");
}

#[test]
fn proofs_are_right_while_blocks_are_executed() {
    let (genesis, rounds) = history("value", quipu_testkit::by_tier(7, 20), 80);
    let dir = closed_after(&genesis, &rounds[..1]);
    let store = open(dir.path());
    let mut executor = Executor::open(&store).unwrap();
    let entries = |proof: &StateProof| proof.verify(&genesis, &VerifyPolicy::default()).unwrap().entries;
    for (before, round) in rounds.iter().zip(&rounds[1..]) {
        let at = Some(before.executed.height);
        let expected = entries(&before.proof);
        let race = || {
            std::thread::scope(|scope| {
                let execution = scope.spawn(|| round.apply(&store, &mut executor));
                let mut is_finished = false;
                while !std::mem::replace(&mut is_finished, execution.is_finished()) {
                    assert!(entries(&prove(&store, at)) == expected, "at {at:?}");
                }
            });
        };
        assert!(!rebuilds(dir.path(), race), "a race was taken for damage");
    }
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: searches a large amount of data"]
    fn a_start_after_a_crash_continues_from_the_periodic_checkpoint() {
        let (genesis, mut rounds) = history("v", 22, 30_000);
        let dir = tempfile::tempdir().unwrap();
        let last = rounds.pop().unwrap();
        let store = create(dir.path(), &genesis);
        let mut executor = Executor::open(&store).unwrap();
        for round in &rounds {
            round.apply(&store, &mut executor);
        }
        quipu_testkit::wait_until("a checkpoint is in place", || dir.path().join(CHECKPOINT).exists());
        // The start has to index the entries up to this flush, and to execute the last round again.
        store.flush().unwrap();
        last.apply(&store, &mut executor);

        let killed = copy_of(dir.path());
        let store = open(killed.path());
        assert!(!rebuilds(killed.path(), || last.execute(&store, &mut Executor::open(&store).unwrap())));
    }
}

#[test]
fn a_failed_checkpoint_is_tried_again_and_fails_the_close_but_loses_nothing() {
    let (genesis, rounds) = history("value", 2, 10);
    // A directory in the way fails the writing of the checkpoint, or its installation.
    for obstacle in ["journal.index.new", CHECKPOINT] {
        let dir = tempfile::tempdir().unwrap();
        let store = create(dir.path(), &genesis);
        rounds[0].apply(&store, &mut Executor::open(&store).unwrap());
        fs::create_dir(dir.path().join(obstacle)).unwrap();
        let error = store.close().unwrap_err().to_string();
        assert!(error.contains("journal.index") && error.contains("no data is lost"), "{error}");
        assert_eq!(store.tasks().statuses()["checkpoint"].failures, 1);
        drop(store);
        fs::remove_dir(dir.path().join(obstacle)).unwrap();

        let store = open(dir.path());
        let mut executor = Executor::open(&store).unwrap();
        rounds[1].apply(&store, &mut executor);
        store.close().unwrap();
        drop((executor, store));

        // After a failure, a checkpoint is written even if the journal has not grown.
        let store = open(dir.path());
        store.tasks().failed("checkpoint", &"no space");
        drop(Executor::open(&store).unwrap());
        store.close().unwrap();
    }
}
