//! Pruned stores: they still serve state sync, and their remaining data verifies.

use quipu_ledger::store::StoreError;

use super::*;

/// A node that has pruned all that it may.
struct Pruned(Store);

impl Peer for Pruned {
    fn store(&self) -> &Store {
        &self.0
    }
}

#[test]
fn of_a_node_that_prunes_all_it_may_another_one_is_made_also_after_a_long_silence() {
    // Wherever the last body that stays stands between those heights whose results headers name.
    for (last, silence) in [(208, false), (198, false), (188, false), (208, true)] {
        let last = Height(last);
        let (_dir, store, filled) = filled_store(last, last);
        certify(&store, &filled, last);
        if silence {
            // Somebody was elected a day after the last transaction.
            let tip = tip_of(&filled.blocks);
            let header = tip.header();
            let votes = [0, 1].map(|voter| vote(&tip, Term(9), Slot(0), Slot(voter), &node_key(voter)));
            let body = votes_of(votes.to_vec());
            let next = tip.next(Term(9), header.time.plus(86_400_000), Slot(0), header.executed, &body);
            let next = quipu_ledger::rules::seal(next, body, &node_key(0)).unwrap();
            store.write_log(&[LogChange::Append(next.clone())], true).unwrap();
            Executor::open(&store).unwrap().execute(&next).unwrap();
            let certified = LogChange::Certify(certificate(next.header(), Term(9), &by(&[0, 2])));
            store.write_log(&[certified], true).unwrap();
        }
        assert!(store.prune(Height(u64::MAX)).unwrap() > Height(40));
        let newcomer = Newcomer::new();
        let own = newcomer.store();
        let pruned = Pruned(store);
        let arrival = newcomer.arrival(&own);
        assert_eq!(newcomer.complete(own, arrival, &pruned).tip(), pruned.0.tip());
    }
}

#[test]
fn the_blocks_of_a_snapshot_are_not_pruned_while_it_is_offered() {
    let (_dir, store, filled) = filled_store(Height(150), LAST);
    let image = StateSnapshot::take(&store).unwrap().unwrap();
    let mut executor = Executor::open(&store).unwrap();
    for block in &filled.blocks[151..] {
        executor.execute(block).unwrap();
    }
    certify(&store, &filled, LAST);
    let meanwhile = store.prune(LAST).unwrap();
    drop(image);
    assert!(store.prune(LAST).unwrap() > meanwhile.plus(40));
}

#[test]
fn pruning_takes_old_transactions_and_leaves_the_rest_as_it_was() {
    let (dir, store, filled) = filled_store(LAST, LAST);
    certify(&store, &filled, LAST);
    assert_eq!(store.prune(Height(30)).unwrap(), Height(30));
    // Whatever is asked for, what may still be remembered stays.
    let from = store.prune(LAST).unwrap();
    assert!(from > Height(60) && from < Height(100), "{from}");
    assert_eq!(store.prune(Height(10)).unwrap(), from);

    let not_here = |height| StoreError::NotHere { height, from };
    assert_eq!(store.block(Height(29)).unwrap_err(), not_here(Height(29)));
    assert!(store.block(Height(0)).unwrap().is_some() && store.block(from).unwrap().is_some());
    let old = &filled.blocks[5].transactions()[0];
    let found = store.view().unwrap().transaction(old.id()).unwrap().unwrap();
    assert_eq!(found.version.height, Height(5), "the index knows it");
    drop(store);
    let pruned = report(dir.path());
    assert_eq!((&pruned.findings, pruned.height), (&vec![], LAST));
    assert!(pruned.partial && pruned.unchecked[0].contains("were pruned"), "{pruned:?}");

    // Of such a node another one can still be made.
    let store = Store::open_with(dir.path(), &small_store()).unwrap();
    assert_eq!(store.pruned(), from);
    assert!(store.backfill_blocks(Height(1), LAST, usize::MAX).unwrap().len() > 100);
    assert_eq!(store.backfill_blocks(Height(1), Height(20), 1).unwrap_err(), not_here(Height(20)));
}
