//! Properties of cosignatures and witness policies, and header batches verified without a store.
//!
//! `tools/tests/compatibility/witnesses.rs` checks the vectors, and the agreement with `verify.py`.

use proptest::prelude::*;
use proptest::sample::{Index, subsequence};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId, TimeMs};
use quipu_ledger::codec::DecodeError;
use quipu_ledger::limits::MAX_COSIGNATURES_BYTES;
use quipu_ledger::witness::{CosignatureError, Cosignatures, Witness, WitnessPolicy, WitnessStatement};

use crate::fixture::key;

const NETWORK: NetworkId = NetworkId(Hash::from_bytes([1; 32]));

/// A policy of the keys with the numbers below `count`, if it is valid.
fn policy(threshold: usize, count: u8) -> Option<WitnessPolicy> {
    let witness = |number| Witness { name: format!("w{number}"), key: key(number).public(), address: None };
    WitnessPolicy::new(NETWORK, threshold, (0..count).map(witness).collect()).ok()
}

fn cosign(signers: impl IntoIterator<Item = u8>, height: u64, time: u64) -> Cosignatures {
    let height = Height(height);
    let hash = Hash::from_bytes([2; 32]);
    let time = TimeMs(time);
    let entries = signers.into_iter().map(key).map(|key| {
        let statement = WitnessStatement { network: NETWORK, witness: key.public(), height, hash, time };
        (key.public(), time, key.sign(&statement.hash()))
    });
    Cosignatures::new(NETWORK, height, hash, entries.collect())
}

proptest! {
    #[test]
    fn only_a_majority_is_a_threshold_and_only_listed_witnesses_count(
        count in 0_u8..7,
        threshold in 0_usize..8,
        signers in subsequence(Vec::from_iter(0_u8..8), 0..=8),
    ) {
        let policy = policy(threshold, count);
        prop_assert_eq!(policy.is_some(), 2 * threshold > count.into() && threshold <= count.into());
        if let Some(policy) = policy {
            let listed = signers.iter().filter(|signer| **signer < count).count();
            let counted = cosign(signers, 1, 2).verify(&policy, NETWORK).map(|signers| signers.len());
            prop_assert_eq!(counted.ok(), (listed >= threshold).then_some(listed));
        }
    }

    #[test]
    fn k_cosignatures_survive_encoding_but_no_edit(
        (height, time, at) in any::<(u64, u64, Index)>(),
        removed in 0_usize..3,
        inserted in prop::collection::vec(any::<u8>(), 0..3),
    ) {
        let policy = policy(2, 3).unwrap();
        let original = cosign([0, 2], height, time);
        let bytes = original.encode();
        prop_assert_eq!(Cosignatures::decode(&bytes), Ok(original));
        let mut edited = bytes.clone();
        let at = at.index(bytes.len() + 1);
        edited.splice(at..bytes.len().min(at + removed), inserted);
        if let Ok(decoded) = Cosignatures::decode(&edited) {
            prop_assert_eq!(&decoded.encode(), &edited);
            prop_assert_eq!(decoded.verify(&policy, NETWORK).is_ok(), edited == bytes);
        }
    }
}

#[test]
fn the_largest_cosignatures_fit_the_size_limit() {
    let largest = cosign(0..32, u64::MAX, u64::MAX);
    assert_eq!(Cosignatures::decode(&largest.encode()), Ok(largest));
    let oversized = Cosignatures::decode(&[1; MAX_COSIGNATURES_BYTES + 1]);
    assert!(matches!(oversized, Err(DecodeError::TooLong { .. })));
}

#[test]
fn cosignatures_that_were_never_decoded_are_checked_too() {
    let policy = policy(2, 3).unwrap();
    let future = Cosignatures { version: 2, ..cosign([0, 1], 1, 2) };
    for malformed in [cosign([0, 1, 1], 1, 2), cosign(0..33, 1, 2), future] {
        assert!(matches!(malformed.verify(&policy, NETWORK), Err(CosignatureError::Malformed(_))));
    }
}

#[test]
fn header_batches_extend_a_tip_without_earlier_headers() {
    use quipu_crypto::id::Term;
    use quipu_ledger::codec;
    use quipu_ledger::rules::{ChainTip, NoAncestors};
    use quipu_ledger::snapshot::HeaderBatchError;
    use quipu_ledger::sync::{HeaderBatch, HeaderLink};

    use crate::fixture::{certificate, genesis, membership, next, node_key, opening, transactions_of};

    let mut chain = ChainTip::genesis(&genesis(1, membership(3))).unwrap();
    chain = chain.check(&opening(&chain, Term(1), 1, &[1, 2])).unwrap();
    let mut head = chain.clone();
    for length in [1, 5, 64] {
        let mut expected = Vec::new();
        for _ in 0..length {
            let block = next(&chain, transactions_of(Vec::new()));
            chain = chain.extend(&block).unwrap();
            let link =
                HeaderLink { header: codec::encode(block.header()), signature: block.signature().copied(), body: None };
            expected.push((block.header().height, block.hash(), link));
        }
        let voters = [1, 2].map(|slot| (slot, false, node_key(slot)));
        let signed_by = |count| HeaderBatch {
            links: expected.iter().map(|(.., link)| link.clone()).collect(),
            certificate: certificate(chain.header(), Term(1), &voters[..count]),
        };
        let minority = signed_by(1).verify_extension(&head, &NoAncestors);
        assert!(matches!(minority, Err(HeaderBatchError::Certificate { .. })));
        let extension = signed_by(2).verify_extension(&head, &NoAncestors).unwrap();
        assert_eq!((extension.tip.id(), &extension.links), (chain.id(), &expected));
        head = extension.tip;
        let repeated = signed_by(2).verify_extension(&head, &NoAncestors);
        assert!(matches!(repeated, Err(HeaderBatchError::Rule { .. })));
    }
}
