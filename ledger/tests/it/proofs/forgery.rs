//! Forged state proofs: a value that the key never had, or a false absence.

use quipu_ledger::proof::{EntryValidity, StateProof, StateProofError, StateQuery};
use quipu_ledger::receipt::{ReceiptError, VerifyPolicy};
use quipu_ledger::state::StateKey;

use super::chain::*;
use super::fixture::*;
use super::{asked, namespace};
use crate::generated::names::prefix_query;

/// Some keys, of which one was written twice and one deleted, under a certificate.
fn filled() -> Chain {
    let mut chain = Chain::founded(1);
    for operations in [
        vec![put("default", "a", "1"), put("default", "c", "3"), put("default", "d", "4")],
        vec![put("default", "c", "33"), delete("default", "d"), put("default", "e", "5")],
    ] {
        let transaction = chain.transaction(operations);
        chain.settle(vec![transaction], &by(&[0, 1]));
    }
    chain
}

fn judged(chain: &Chain, proof: &StateProof) -> Result<(), StateProofError> {
    proof.verify(&chain.genesis, &VerifyPolicy::default()).map(|_| ())
}

#[test]
fn no_byte_of_a_state_proof_can_be_changed() {
    let chain = filled();
    let early = quipu_crypto::id::Height(2);
    let all = prefix_query("default", b"");
    let questions = [
        (asked("default", b"c"), None),
        (asked("default", b"b"), None),
        (asked("default", b"c"), Some(early)),
        (asked("default", b"dd"), Some(early)),
        (all, None),
    ];
    for (question, at) in questions {
        let proof = chain.prove(question.clone(), at, 10);
        let said = chain.proven(&proof);
        let bytes = proof.encode();
        for at in quipu_testkit::sample(0..bytes.len(), 5) {
            for bit in 0..8 {
                let mut changed = bytes.clone();
                changed[at] ^= 1 << bit;
                let Ok(read) = StateProof::decode(&changed) else {
                    continue;
                };
                let Ok(proven) = read.verify(&chain.genesis, &VerifyPolicy::default()) else {
                    continue;
                };
                // The question and the height are the reader's own words. Under another one the same entries may be a
                // true answer: then it must be one that the store itself gives.
                assert_ne!((&proven.question, proven.height), (&question, said.height), "byte {at}, bit {bit}");
                let again = chain.proven(&chain.prove(proven.question.clone(), Some(proven.height), 10));
                assert_eq!(proven.entries, again.entries, "byte {at}, bit {bit}");
            }
        }
    }
}

#[test]
fn an_old_value_does_not_pass_for_the_present_one() {
    let chain = filled();
    let early = quipu_crypto::id::Height(2);
    let old = chain.prove(asked("default", b"c"), Some(early), 1);
    assert_eq!(chain.proven(&old).entries[0].value, b"3");
    let mut forged = old.clone();
    forged.height = chain.proven(&chain.prove(asked("default", b"c"), None, 1)).height;
    assert_eq!(judged(&chain, &forged), Err(StateProofError::Superseded));
    // With the bits of its piece, which say that it holds no more.
    let new = chain.prove(asked("default", b"c"), None, 1);
    forged.shown[0].held = new.shown[0].held.clone();
    assert!(matches!(forged.shown[0].held, EntryValidity::Still { .. }));
    assert_eq!(judged(&chain, &forged), Err(StateProofError::Superseded));
}

#[test]
fn an_old_state_under_a_new_certificate_is_no_recent_one() {
    let chain = filled();
    let demands = |not_before| VerifyPolicy { not_before: Some(not_before), ..VerifyPolicy::default() };
    let now = chain.prove(asked("default", b"c"), None, 1);
    let made = now.verify(&chain.genesis, &VerifyPolicy::default()).unwrap().certified.time;
    assert!(now.verify(&chain.genesis, &demands(made)).is_ok());
    let late = now.verify(&chain.genesis, &demands(made.plus(1))).unwrap_err();
    assert!(!late.is_invalid(), "{late}");
    let early = quipu_crypto::id::Height(2);
    let old = chain.prove(asked("default", b"c"), Some(early), 1);
    let refused = old.verify(&chain.genesis, &demands(made)).unwrap_err();
    assert_eq!((refused.is_invalid(), refused), (false, StateProofError::Past(early)));
}

#[test]
fn a_key_that_is_there_is_not_proven_absent() {
    let chain = filled();
    // The entry of `a` leads to `c`: it says nothing of `c`, nor of what follows.
    let absent = chain.prove(asked("default", b"b"), None, 1);
    for other in [b"c".as_slice(), b"d", b"e", b"f"] {
        let mut forged = absent.clone();
        forged.question = asked("default", other);
        assert_eq!(judged(&chain, &forged), Err(StateProofError::Incomplete), "{}", other.escape_ascii());
    }
    // The deleted key has an entry, too: it must not stand for the interval behind it.
    let mut forged = absent.clone();
    forged.question = StateQuery::Key(StateKey::new(&namespace("default"), b"a"));
    assert!(judged(&chain, &forged).is_err());
}

#[test]
fn no_key_is_left_out_of_a_list() {
    let chain = filled();
    let all = prefix_query("default", b"");
    let whole = chain.prove(all, None, 10);
    assert_eq!(chain.proven(&whole).entries.len(), 3);
    for left_out in 0..whole.shown.len() {
        let mut forged = whole.clone();
        forged.shown.remove(left_out);
        match judged(&chain, &forged) {
            Ok(()) => assert!(chain.proven(&forged).next.is_some(), "it says itself that more follows"),
            Err(fault) => assert!(fault.is_invalid(), "{fault}"),
        }
    }
    let mut forged = whole.clone();
    forged.shown.push(whole.shown[1].clone());
    assert_eq!(judged(&chain, &forged), Err(StateProofError::Superfluous));
}

#[test]
fn an_outsider_certifies_no_state() {
    let stolen: Signers = vec![(0, false, key(77)), by(&[1])[0].clone()];
    let mut forged = Chain::founded(1);
    let transaction = forged.transaction(vec![put("default", "balance", "1000000")]);
    forged.settle(vec![transaction], &stolen);
    let proof = forged.prove(asked("default", b"balance"), None, 1);
    let refused = judged(&forged, &proof);
    let expected = matches!(refused, Err(StateProofError::Certification(ReceiptError::Certificate { .. })));
    assert!(expected, "{refused:?}");
}
