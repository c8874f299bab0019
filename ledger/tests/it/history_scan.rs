//! Scans of the state, the key history and the state journal, compared with a map that is kept for every height.

use std::collections::BTreeMap;

use proptest::prelude::*;
use quipu_crypto::id::Height;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::prover::HistoricalPage;
use quipu_ledger::range::KeyRange;
use quipu_ledger::state::StateEntry;
use quipu_ledger::store::Page;

use crate::chain::Chain;
use crate::fixture::{delete, put};

type State = BTreeMap<(Namespace, Vec<u8>), Vec<u8>>;

/// Executes one block with a transaction for each list of operations, and returns its height.
fn execute(chain: &mut Chain, transactions: Vec<Vec<Operation>>) -> Height {
    let signed = transactions.into_iter().map(|operations| chain.transaction(operations));
    let signed = signed.collect();
    chain.append(signed);
    chain.tip.id().height
}

type Pair = (Vec<u8>, Vec<u8>);

/// Follows `next` to the end. Returns the entries and the size of each page.
fn follow(
    mut after: Option<Vec<u8>>,
    read: impl Fn(Option<&[u8]>) -> Page<StateEntry, Vec<u8>>,
) -> (Vec<Pair>, Vec<usize>) {
    let mut entries = Vec::new();
    let mut sizes = Vec::new();
    for _ in 0..1000 {
        let page = read(after.as_deref());
        sizes.push(page.items.len());
        entries.extend(page.items.into_iter().map(|entry| (entry.key, entry.value)));
        after = page.next;
        if after.is_none() {
            return (entries, sizes);
        }
    }
    panic!("the pages do not end");
}

/// Short keys of few different bytes, including the least and the greatest, so that they often meet the bounds.
fn key(lengths: std::ops::Range<usize>) -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(proptest::sample::select(&[0, b'a', b'b', 0xff][..]), lengths)
}

fn operation() -> impl Strategy<Value = Operation> {
    let namespace = prop_oneof![4 => Just("default"), 1 => Just("audit")];
    let value = proptest::option::weighted(0.6, "[xy]{0,3}");
    (namespace, prop_oneof![3 => key(1..3), 1 => key(4..5)], value).prop_map(|(namespace, key, value)| {
        let namespace = Namespace::new(namespace).unwrap();
        match value.map(String::into_bytes) {
            Some(value) => Operation::Put { namespace, key, value },
            None => Operation::Delete { namespace, key },
        }
    })
}

/// A range, the key to continue after, and the size of a page.
fn request() -> impl Strategy<Value = (KeyRange, Option<Vec<u8>>, usize)> {
    let bound = || proptest::option::of(prop_oneof![key(0..3), key(3..6)]);
    let namespace = prop_oneof![4 => Just("default"), 1 => Just("audit")];
    let prefix = prop_oneof![key(0..1), key(1..3)];
    (namespace, prefix, bound(), any::<bool>(), bound(), 1..4_usize).prop_map(
        |(name, prefix, end, reverse, after, limit)| {
            let mut range = KeyRange::new(Namespace::new(name).unwrap(), prefix);
            range.end = end;
            range.reverse = reverse;
            (range, after, limit)
        },
    )
}

fn expected(state: &State, range: &KeyRange, after: Option<&Vec<u8>>) -> Vec<Pair> {
    let listed = state.iter().filter(|((namespace, key), _)| {
        let is_after = after.is_none_or(|after| if range.reverse { key < after } else { key > after });
        let is_in_range = key.starts_with(&range.prefix) && range.end.as_ref().is_none_or(|end| key < end);
        *namespace == range.namespace && is_in_range && is_after
    });
    let mut pairs: Vec<Pair> = listed.map(|((_, key), value)| (key.clone(), value.clone())).collect();
    if range.reverse {
        pairs.reverse();
    }
    pairs
}

proptest! {
    #![proptest_config(quipu_fixtures::cases(8, 64))]

    #[test]
    fn every_height_is_scanned_as_it_was(
        blocks in proptest::collection::vec(proptest::collection::vec(operation(), 0..12), 2..10),
        requests in proptest::collection::vec(request(), 40),
    ) {
        let mut chain = Chain::founded(1);
        let mut state = State::new();
        let mut states = vec![(Height::ZERO, state.clone())];
        for block in blocks {
            for operation in &block {
                let key = (operation.namespace().clone(), operation.key().to_vec());
                match operation {
                    Operation::Put { value, .. } => state.insert(key, value.clone()),
                    _ => state.remove(&key),
                };
            }
            let height = execute(&mut chain, block.into_iter().map(|operation| vec![operation]).collect());
            states.push((height, state.clone()));
        }
        for (height, state) in &states {
            for (range, after, limit) in &requests {
                let expected = expected(state, range, after.as_ref());
                let store = &chain.store;
                let at = *height;
                let from_history = follow(after.clone(), |after| {
                    store.scan_range_history(range, after, at, *limit, usize::MAX).unwrap().unwrap()
                });
                let from_journal = follow(after.clone(), |after| {
                    match store.scan_range_at(range, after, at, *limit, usize::MAX).unwrap() {
                        HistoricalPage::Page(page) => page,
                        other => panic!("{other:?}"),
                    }
                });
                for (entries, sizes) in [from_history, from_journal] {
                    prop_assert_eq!(&entries, &expected, "{:?} after {:?} at {}", range, after, at);
                    prop_assert_eq!(sizes.len(), expected.len().div_ceil(*limit).max(1));
                }
            }
        }
    }
}

#[test]
fn a_scan_continues_past_more_new_keys_than_one_page_examines() {
    let mut chain = Chain::founded(1);
    let then = execute(&mut chain, vec![vec![put("default", "z", "old")]]);
    let new_keys = |batch| (0..250).map(move |number| put("default", &format!("k{batch}.{number}"), ""));
    let mut transactions: Vec<Vec<Operation>> = (0..41).map(|batch| new_keys(batch).collect()).collect();
    transactions.push(vec![delete("default", "z")]);
    execute(&mut chain, transactions);
    let namespace = Namespace::new("default").unwrap();
    let (entries, sizes) = follow(None, |after| {
        let page = chain.store.scan_history(&namespace, b"", after, then, 1000, usize::MAX);
        page.unwrap().unwrap()
    });
    assert_eq!(entries, [(b"z".to_vec(), b"old".to_vec())]);
    assert_eq!(sizes, [0, 1]);
}
