//! Checkpoints taken during writes: each is a complete store, and can be assigned to another node.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread;

use quipu_crypto::id::{Height, Incarnation, Slot, Term};
use quipu_ledger::store::schema::{Family, PeerWatermarkRecord, SignedRecord, VoteRecord, meta};
use quipu_ledger::store::{Executor, LogChange, Store};

use super::crash::{chain, number, tiny};
use super::{all_blocks, append, assert_equal, create, decoded, execute};
use crate::model::Model;

#[test]
fn a_copy_made_under_load_has_all_that_was_executed_and_nothing_in_parts() {
    let dir = tempfile::tempdir().unwrap();
    let (membership, blocks) = chain();
    let blocks = &blocks[..600];
    let store = create(&dir.path().join("store"), &blocks[0]);
    let mut executor = Executor::open(&store).unwrap();
    let executed = AtomicU64::new(0);
    let done = AtomicBool::new(false);
    let mut model = Model::new(&blocks[0]);
    let mut copies = 0;
    thread::scope(|scope| {
        let (copied, next_copy) = mpsc::channel();
        scope.spawn(|| {
            let next_copy = next_copy;
            for (index, some) in blocks[1..].chunks(3).enumerate() {
                // However fast the writes are, several copies are made among them.
                if index % 30 == 29 {
                    next_copy.recv().unwrap();
                }
                store.write_log(&append(some), true).unwrap();
                for block in some {
                    executor.execute(block).unwrap();
                    executed.store(block.header().height.get(), Ordering::Release);
                }
            }
            done.store(true, Ordering::Release);
        });
        let mut last = false;
        while !last {
            last = done.load(Ordering::Acquire);
            let before = Height(executed.load(Ordering::Acquire));
            let copy = dir.path().join(format!("copy-{copies}"));
            store.checkpoint(&copy).unwrap();
            copies += 1;

            let copy = Store::open_with(&copy, &tiny()).unwrap();
            let tip = number(copy.tip().height);
            assert_eq!(all_blocks(&copy).unwrap(), blocks[..=tip]);
            let there = copy.view().unwrap().height();
            // No log has what was derived: without a flush it would be missing.
            assert!(there >= before, "executed to {before}, the copy only to {there}");
            for block in &blocks[number(model.last().height) + 1..=number(there)] {
                model.execute(block, &membership);
            }
            assert_equal(&copy, &model);
            let _writer_may_have_ended = copied.send(());
        }
    });
    assert!(copies > 5, "{copies} copies");
}

#[test]
fn a_renewed_copy_has_promised_nothing_and_keeps_the_chain() {
    let dir = tempfile::tempdir().unwrap();
    let (_, blocks) = chain();
    let store = create(&dir.path().join("store"), &blocks[0]);
    store.write_log(&append(&blocks[1..60]), true).unwrap();
    let _executor = execute(&store, &blocks[1..50]);
    let tip = store.tip();
    let promise = PeerWatermarkRecord { start: 3, vote: Term(9), accepted: tip, accepted_in: Term(9) };
    let promised = [
        LogChange::Vote(VoteRecord { term: Term(9), voted_for: Some(Slot(2)) }),
        LogChange::Start(4),
        LogChange::Recover(Some(tip)),
        LogChange::Signed(SignedRecord { view: Term(1), block: tip }),
        LogChange::Remember { peer: Slot(0), promise },
        LogChange::Remember { peer: Slot(u32::MAX), promise },
        LogChange::CommitHint(Height(55)),
    ];
    store.write_log(&promised, true).unwrap();
    let before = store.summary().unwrap();
    let copy = dir.path().join("copy");
    store.checkpoint(&copy).unwrap();
    Store::reset_incarnation(&copy, Incarnation([8; 16])).unwrap();

    let copy = Store::open(&copy).unwrap();
    let renewed = copy.summary().unwrap();
    assert_eq!((renewed.incarnation, before.incarnation), (Incarnation([8; 16]), Incarnation([5; 16])));
    assert_eq!((renewed.tip, renewed.executed), (before.tip, Height(49)));
    let keys_of = |store| decoded(store, Family::Meta, |key, _| key.to_vec());
    let kept = ["commit", "executed", "format", "frontier", "incarnation", "lattice", "network", "vote"];
    assert_eq!(keys_of(&copy), kept.map(str::as_bytes));
    // The checkpoint records no vote, and its term is that of its tip.
    let vote = VoteRecord { term: tip.term, voted_for: None };
    assert_eq!(copy.vote().unwrap(), vote);
    assert_eq!(store.starts().unwrap(), 4, "the store itself is as it was");
    assert!(keys_of(&store).iter().any(|key| key.starts_with(meta::PROMISE)));
}
