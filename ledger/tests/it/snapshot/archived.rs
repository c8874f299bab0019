//! Pruned stores with a slow archive: a page ends early, and its cursor leads to the rest.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quipu_ledger::operation::Namespace;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::prover::AssembledProof;
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::store::{BlockArchive, Page};

use super::*;

/// An archive whose next read can be made to outlast the time of a page.
struct SlowArchive {
    blocks: Vec<Block>,
    is_slow: AtomicBool,
}

impl BlockArchive for SlowArchive {
    fn block(&self, height: Height, is_own: &dyn Fn(&Block) -> bool) -> Result<Block, String> {
        if self.is_slow.swap(false, Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(500));
        }
        let block = &self.blocks[usize::try_from(height.get()).unwrap()];
        assert!(is_own(block));
        Ok(block.clone())
    }
}

/// Checks that the first page from a slow archive is short, and that all pages together are those of `whole`.
fn assert_continues<T: PartialEq + std::fmt::Debug, C>(
    whole: &Store,
    pruned: &Store,
    archive: &SlowArchive,
    read: impl Fn(&Store, Option<C>) -> Page<T, C>,
) {
    let expected = read(whole, None);
    assert!(expected.next.is_none());
    archive.is_slow.store(true, Ordering::Relaxed);
    let Page { mut items, mut next } = read(pruned, None);
    assert!((1..expected.items.len()).contains(&items.len()));
    while next.is_some() {
        let page = read(pruned, next);
        items.extend(page.items);
        next = page.next;
    }
    assert_eq!(items, expected.items);
}

#[test]
fn histories_scans_and_proofs_from_a_slow_archive_end_early_and_continue() {
    let (_dir, store, filled) = filled_store(LAST, LAST);
    certify(&store, &filled, LAST);
    let at = Height(30);
    assert!(store.prune(LAST).unwrap() > at);
    let archive = Arc::new(SlowArchive { blocks: filled.blocks, is_slow: AtomicBool::new(false) });
    let pruned = store.with_archive(Arc::<SlowArchive>::clone(&archive));
    let whole = &source().store;
    let namespace = Namespace::new("default").unwrap();

    assert_continues(whole, &pruned, &archive, |store, after| {
        let view = store.view().unwrap();
        view.history(&namespace, b"counter", after, 1000, usize::MAX).unwrap()
    });
    assert_continues(whole, &pruned, &archive, |store, after: Option<Vec<u8>>| {
        let page = store.scan_history(&namespace, b"k", after.as_deref(), at, 1000, usize::MAX);
        page.unwrap().unwrap()
    });
    assert_continues(whole, &pruned, &archive, |store, after: Option<Vec<u8>>| {
        let query =
            StateQuery::Prefix { namespace: namespace.clone(), prefix: b"k".to_vec(), after: after.map(Into::into) };
        let AssembledProof::Proof(proof) = store.prove_state(query, Some(at), None, 1000).unwrap() else {
            panic!("no proof")
        };
        let proven = proof.verify(&filled.genesis, &VerifyPolicy::default()).unwrap();
        let items = proven.entries;
        let next = proven.next;
        Page { items, next }
    });
}
