//! Scans at an earlier height from the key history, compared with a map that is kept for every height.
#![cfg(feature = "store")]

use std::collections::BTreeMap;

use proptest::prelude::*;
use quipu_crypto::id::Height;
use quipu_ledger::operation::{Namespace, Operation};

use crate::chain::Chain;
use crate::network::{delete, next, put, transactions_of};

type State = BTreeMap<Vec<u8>, Vec<u8>>;

/// Executes one block with a transaction for each list of operations, and returns its height.
fn execute(chain: &mut Chain, transactions: Vec<Vec<Operation>>) -> Height {
    let signed = transactions.into_iter().map(|operations| chain.transaction(operations));
    let signed = signed.collect();
    chain.write(&next(&chain.tip, transactions_of(signed)));
    chain.tip.id().height
}

/// Follows `next` to the end. Returns the entries and the size of each page.
fn scan(chain: &Chain, prefix: &str, after: Option<&str>, at: Height, limit: usize) -> (Vec<Pair>, Vec<usize>) {
    let namespace = Namespace::new("default").unwrap();
    let mut after = after.map(|after| after.as_bytes().to_vec());
    let (mut entries, mut sizes) = (Vec::new(), Vec::new());
    loop {
        let store = &chain.store;
        let page = store.scan_history(&namespace, prefix.as_bytes(), after.as_deref(), at, limit, usize::MAX);
        let page = page.unwrap().unwrap();
        sizes.push(page.items.len());
        entries.extend(page.items.into_iter().map(|entry| (entry.key, entry.value)));
        after = page.next;
        if after.is_none() {
            return (entries, sizes);
        }
    }
}

type Pair = (Vec<u8>, Vec<u8>);

fn operation() -> impl Strategy<Value = Operation> {
    let namespace = prop_oneof![4 => Just("default"), 1 => Just("audit")];
    let value = proptest::option::weighted(0.6, "[xy]{0,3}");
    (namespace, "[\0ab]{1,2}|a[\0b]{3}", value).prop_map(|(namespace, key, value)| match value {
        Some(value) => put(namespace, &key, &value),
        None => delete(namespace, &key),
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        ..ProptestConfig::with_cases(quipu_testkit::by_tier(8, 64))
    })]

    #[test]
    fn every_height_is_scanned_as_it_was(
        blocks in proptest::collection::vec(proptest::collection::vec(operation(), 0..12), 2..10),
        ranges in proptest::collection::vec(("[\0ab]{0,2}", proptest::option::of("[\0ab]{0,5}"), 1..4_usize), 20),
    ) {
        let mut chain = Chain::founded(1);
        let mut state = State::new();
        let mut states = vec![(Height::ZERO, state.clone())];
        for block in blocks {
            for operation in block.iter().filter(|operation| operation.namespace().as_str() == "default") {
                match operation {
                    Operation::Put { key, value, .. } => state.insert(key.clone(), value.clone()),
                    _ => state.remove(operation.key()),
                };
            }
            let height = execute(&mut chain, block.into_iter().map(|operation| vec![operation]).collect());
            states.push((height, state.clone()));
        }
        for (height, state) in &states {
            for (prefix, after, limit) in ranges.iter().chain([&(String::new(), None, 2)]) {
                let mut expected: Vec<Pair> = state.clone().into_iter().collect();
                expected.retain(|(key, _)| {
                    let is_after = after.as_ref().is_none_or(|after| key.as_slice() > after.as_bytes());
                    key.starts_with(prefix.as_bytes()) && is_after
                });
                let (entries, sizes) = scan(&chain, prefix, after.as_deref(), *height, *limit);
                prop_assert_eq!(sizes.len(), expected.len().div_ceil(*limit).max(1));
                prop_assert_eq!(entries, expected);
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
    let (entries, sizes) = scan(&chain, "", None, then, 1000);
    assert_eq!(entries, [(b"z".to_vec(), b"old".to_vec())]);
    assert_eq!(sizes, [0, 1]);
}
