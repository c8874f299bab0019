//! State proofs: at every height, exactly the contents of a reference map can be proven.

use crate::{chain, fixture};
mod distant_past;
mod forgery;
use std::collections::BTreeMap;

use chain::*;
use fixture::*;
use proptest::prelude::*;
use quipu_crypto::id::Height;
use quipu_ledger::operation::{Operation, Version};
use quipu_ledger::proof::{StateProof, StateQuery, VerifiedState};
use quipu_ledger::prover::{AssembledProof, HistoricalPage};
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::state::StateKey;

use crate::generated::names::namespace;

/// What keys hold, by namespace and key.
type State = BTreeMap<(String, Vec<u8>), (Version, Vec<u8>)>;

pub(crate) fn asked(name: &str, key: &[u8]) -> StateQuery {
    StateQuery::Key(StateKey::new(&namespace(name), key))
}

impl Chain {
    pub(crate) fn prove(&self, question: StateQuery, at: Option<Height>, limit: usize) -> StateProof {
        match self.store.prove_state(question, at, None, limit).unwrap() {
            AssembledProof::Proof(proof) => *proof,
            other => panic!("{other:?}"),
        }
    }

    /// What a verifier learns from the encoded proof.
    pub(crate) fn proven(&self, proof: &StateProof) -> VerifiedState {
        let read = StateProof::decode(&proof.encode()).unwrap();
        read.verify(&self.genesis, &VerifyPolicy::default()).unwrap()
    }

    /// Puts transactions of one operation each into a block; gives the state after it, from the one before.
    fn apply(&mut self, operations: Vec<Operation>, state: &State) -> State {
        let mut state = state.clone();
        let height = self.tip.id().height.next();
        for (operation, position) in operations.iter().zip(0..) {
            let key = (operation.namespace().as_str().to_owned(), operation.key().to_vec());
            match operation {
                Operation::Put { value, .. } => {
                    state.insert(key, (Version { height, position }, value.clone()));
                }
                _ => drop(state.remove(&key)),
            }
        }
        let transactions = operations.into_iter().map(|operation| self.transaction(vec![operation]));
        let transactions = transactions.collect();
        self.append(transactions);
        state
    }
}

/// What the keys of a prefix hold.
type Held = Vec<(Vec<u8>, Version, Vec<u8>)>;

impl Chain {
    /// All pages of what was so after an earlier block.
    fn read_through(&self, mut question: StateQuery, at: Height, limit: usize) -> Held {
        let mut held = Held::new();
        loop {
            let HistoricalPage::Page(page) = self.store.scan_at(&question, at, limit, usize::MAX).unwrap() else {
                panic!("there is a journal, and it is short")
            };
            assert!(page.items.len() == limit || page.next.is_none(), "a page is full, or the last one");
            held.extend(page.items.into_iter().map(|entry| (entry.key, entry.version, entry.value)));
            let (Some(next), StateQuery::Prefix { after, .. }) = (page.next, &mut question) else {
                return held;
            };
            *after = Some(next.into());
        }
    }
}

/// The same of a map.
fn asked_of(state: &State, name: &str, prefix: &str, after: Option<&str>) -> Held {
    let asked = state.iter().filter(|((namespace, key), _)| {
        namespace == name
            && key.starts_with(prefix.as_bytes())
            && after.is_none_or(|after| key.as_slice() > after.as_bytes())
    });
    asked.map(|((_, key), (version, value))| (key.clone(), *version, value.clone())).collect()
}

fn operation() -> impl Strategy<Value = Operation> {
    let name = prop_oneof![4 => Just("default"), 1 => Just("audit")];
    (name, "[a-c]{1,2}", proptest::option::weighted(0.6, "[xy]{0,2}")).prop_map(|(name, key, value)| match value {
        Some(value) => put(name, &key, &value),
        None => delete(name, &key),
    })
}

proptest! {
    #![proptest_config(quipu_fixtures::cases(6, 24))]

    #[test]
    fn every_key_is_proven_at_every_height_as_a_map_with_history_has_it(
        blocks in proptest::collection::vec(proptest::collection::vec(operation(), 0..6), 1..10),
        certify_at in 0..10_usize,
        prefix in "[a-c]{0,1}",
        after in proptest::option::of("[a-c]{1,2}"),
        limit in 1..4_usize,
    ) {
        let mut chain = Chain::founded(1);
        let mut states = vec![State::new(), State::new()];
        let certify_at = certify_at.min(blocks.len() - 1);
        let mut certified = Height::ZERO;
        for (block, number) in blocks.into_iter().zip(0..) {
            states.push(chain.apply(block, states.last().unwrap()));
            if number == certify_at {
                chain.settle(Vec::new(), &by(&[0, 1]));
                (0..2).for_each(|_| states.push(states.last().unwrap().clone()));
                certified = chain.tip.id().height;
            }
        }
        let keys_of = |name| StateQuery::Prefix {
            namespace: namespace(name),
            prefix: prefix.clone().into_bytes(),
            after: after.clone().map(|after| after.into_bytes().into()),
        };
        let reach = |at: Height| chain.store.prove_state(asked("default", b"a"), Some(at), None, 1).unwrap();
        for (state, at) in states.iter().zip((0..).map(Height)) {
            // A plain read needs no certificate.
            let question = keys_of("default");
            prop_assert_eq!(
                chain.read_through(question, at, limit),
                asked_of(state, "default", &prefix, after.as_deref()),
                "{} at {}", prefix, at
            );
            prop_assert_eq!(matches!(reach(at), AssembledProof::NotCertified), at > certified);
            if at > certified {
                continue;
            }
            for name in ["default", "audit"] {
                for first in b'`'..=b'd' {
                    for key_bytes in [vec![first], vec![first, b'b']] {
                        let proven = chain.proven(&chain.prove(asked(name, &key_bytes), Some(at), 1));
                        let found = proven.entries.first().map(|entry| (entry.version, entry.value.clone()));
                        let expected = state.get(&(name.to_owned(), key_bytes.clone()));
                        prop_assert_eq!(found.as_ref(), expected, "{}/{:?} at {}", name, key_bytes, at);
                        prop_assert_eq!(proven.height, at);
                    }
                }
                let question = keys_of(name);
                let proven = chain.proven(&chain.prove(question, Some(at), limit));
                let wanted = asked_of(state, name, &prefix, after.as_deref());
                let found = Held::from_iter(proven.entries.into_iter().map(|one| (one.key, one.version, one.value)));
                let page = &wanted[..wanted.len().min(found.len())];
                prop_assert_eq!(&found[..], page);
                prop_assert_eq!(proven.next.is_some(), wanted.len() > found.len());
                prop_assert!(found.len() >= wanted.len().min(limit));
            }
        }
    }
}

#[test]
fn a_value_that_was_written_often_since_is_proven_for_the_past() {
    let mut chain = Chain::founded(1);
    let first = chain.transaction(vec![put("default", "b", "first")]);
    chain.settle(vec![first], &by(&[0, 1]));
    let then = chain.tip.id().height;
    for number in 0..40 {
        let write = ["a", "b", "c"].map(|key| put("default", key, &number.to_string()));
        let transaction = chain.transaction(write.to_vec());
        chain.append(vec![transaction]);
    }
    chain.settle(Vec::new(), &by(&[0, 2]));
    let held = |name: &str, at| {
        let proven = chain.proven(&chain.prove(asked("default", name.as_bytes()), at, 1));
        proven.entries.first().map(|entry| entry.value.clone())
    };
    assert_eq!(held("b", Some(then)), Some(b"first".to_vec()));
    assert_eq!((held("a", Some(then)), held("bb", Some(then))), (None, None));
    assert_eq!(held("b", None), Some(b"39".to_vec()));
}

/// The only change of such a block lies elsewhere, and must not pass for the one that the key needs.
#[test]
fn a_key_that_was_deleted_before_it_was_ever_there_is_proven_absent_for_the_past() {
    let mut chain = Chain::founded(1);
    let state = chain.apply(vec![put("default", "b", "2")], &State::new());
    chain.settle(Vec::new(), &by(&[0, 1]));
    let then = chain.tip.id().height;
    chain.apply(vec![delete("default", "c"), put("default", "a", "1")], &state);
    chain.apply(vec![put("default", "c", "3")], &state);
    let proven = chain.proven(&chain.prove(asked("default", b"c"), Some(then), 1));
    assert_eq!(proven.entries, Vec::new());
}

/// Issue: at most 3 KiB with 1,000,000 keys.
#[test]
fn a_proof_among_a_million_keys_is_short() {
    let mut chain = Chain::founded(1);
    let keys: Vec<String> = (0..quipu_testkit::by_tier(100_000, 1_000_000))
        .map(|number| format!("{:07}", number * 7 % 1_000_003))
        .collect();
    for block in keys.chunks(30 * 1024) {
        let transactions = block.chunks(1024).map(|some| {
            let operations = some.iter().map(|key| put("default", key, "value")).collect();
            chain.transaction(operations)
        });
        let transactions = transactions.collect();
        chain.append(transactions);
    }
    let last = chain.transaction(vec![put("default", "0500000", &"v".repeat(200))]);
    chain.settle(vec![last], &by(&[0, 1]));
    let there = chain.prove(asked("default", b"0500000"), None, 1);
    let absent = chain.prove(asked("default", b"0500000x"), None, 1);
    let [there, absent] = [there, absent].map(|proof| {
        let proven = chain.proven(&proof);
        (proof.encode().len(), proven.entries.len())
    });
    println!("a value of 200 bytes: {there:?}, none: {absent:?}");
    assert_eq!((there.1, absent.1), (1, 0));
    assert!(there.0 <= 3072 && absent.0 <= 3072, "{there:?}, {absent:?}");
}
