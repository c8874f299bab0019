//! Record encodings: they round-trip, and other bytes are rejected.

use proptest::prelude::*;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Slot, Term, TimeMs, TransactionId};
use quipu_ledger::block::ExecutionCommitment;
use quipu_ledger::codec::{self, DecodeError};
use quipu_ledger::execute::ReplayKey;
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::state::{StateKey, StoredValue};
use quipu_ledger::store::schema;
use quipu_ledger::store::schema::{
    HeaderRecord, HistoryRecord, PeerWatermarkRecord, ResultsRecord, SignedRecord, VoteRecord,
};
use serde::Serialize;

use crate::generated::names::version_at;

/// What each decoder makes of `bytes`, encoded again: must be nothing or `bytes`.
fn again(bytes: &[u8]) -> Vec<Option<Vec<u8>>> {
    fn encoded(decoded: Result<impl Serialize, DecodeError>) -> Result<Vec<u8>, DecodeError> {
        decoded.map(|record| codec::encode(&record))
    }
    let results = [
        schema::decode_height_key(bytes).map(|height| schema::height_key(height).to_vec()),
        schema::decode_peer_watermark_key(bytes).map(schema::peer_watermark_key),
        encoded(schema::decode_header_record(bytes)),
        schema::decode_state_value(bytes).map(|stored| schema::encode_state_value(stored.as_ref())),
        encoded(schema::decode_results_record(bytes)),
        schema::decode_history_key(bytes).map(|(key, version)| schema::history_key(&key, version)),
        encoded(schema::decode_history_record(bytes)),
        schema::decode_position(bytes).map(schema::encode_position),
        schema::decode_id(bytes).map(|id| id.0.as_bytes().to_vec()),
        schema::decode_recent_key(bytes).map(|entry| schema::recent_key(&entry).to_vec()),
        schema::decode_incarnation(bytes).map(|incarnation| incarnation.0.to_vec()),
        encoded(schema::decode_frontier(bytes)),
        StateKey::from_bytes(bytes).map(|key| key.as_bytes().to_vec()),
    ];
    results.map(Result::ok).into()
}

fn hash() -> impl Strategy<Value = Hash> {
    any::<[u8; 32]>().prop_map(Hash::from_bytes)
}

fn version() -> impl Strategy<Value = Version> {
    (any::<u64>(), any::<u32>()).prop_map(|(height, position)| version_at(height, position))
}

fn state_key() -> impl Strategy<Value = StateKey> {
    ("[a-z0-9._-]{1,64}", proptest::collection::vec(any::<u8>(), 1..1025))
        .prop_map(|(namespace, key)| StateKey::new(&Namespace::new(namespace).unwrap(), &key))
}

fn outcome() -> impl Strategy<Value = Outcome> {
    prop_oneof![
        Just(Outcome::Applied),
        Just(Outcome::Failed(Reason::Expired)),
        any::<u32>().prop_map(|operation| Outcome::Failed(Reason::RequirementFailed { operation })),
    ]
}

/// Bytes of one record of each kind.
fn valid() -> impl Strategy<Value = Vec<Vec<u8>>> {
    let key = (state_key(), version(), proptest::collection::vec(any::<u8>(), 0..99), hash());
    let rest = (any::<(u64, u32, bool)>(), proptest::collection::vec(outcome(), 0..9));
    (key, rest).prop_map(|((key, version, bytes, hash), ((number, small, flag), outcomes))| {
        let executed =
            ExecutionCommitment { height: Height(number), state_digest: hash, ..ExecutionCommitment::default() };
        let entry = ReplayKey { expires_at: TimeMs(number), id: TransactionId(hash) };
        let accepted = BlockId { height: Height(number), term: Term(number), hash };
        let stored = StoredValue { version, value: bytes.clone() };
        let header = HeaderRecord { hash, signature: None, header: bytes };
        let results = ResultsRecord { executed, outcomes };
        vec![
            key.as_bytes().to_vec(),
            schema::history_key(&key, version),
            schema::encode_state_value(stored.as_ref()),
            codec::encode(&header),
            codec::encode(&results),
            codec::encode(&HistoryRecord { deleted: flag, operation: small }),
            schema::encode_position(version),
            schema::recent_key(&entry).to_vec(),
            schema::peer_watermark_key(Slot(small)),
            codec::encode(&VoteRecord { term: Term(number), voted_for: flag.then_some(Slot(small)) }),
            codec::encode(&SignedRecord { view: Term(number), block: accepted }),
            codec::encode(&PeerWatermarkRecord {
                start: number,
                vote: Term(number),
                accepted,
                accepted_in: Term(number),
            }),
        ]
    })
}

proptest! {
    #[test]
    fn random_bytes_are_refused_or_canonical(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        for found in again(&bytes).into_iter().flatten() {
            prop_assert_eq!(&found, &bytes);
        }
    }

    #[test]
    fn changed_bytes_are_refused_or_canonical(
        records in valid(), at in any::<prop::sample::Index>(), with in any::<u8>(), cut in any::<bool>(),
    ) {
        for mut bytes in records {
            let at = at.index(bytes.len());
            if cut {
                bytes.truncate(at);
            } else {
                bytes[at] = with;
            }
            for found in again(&bytes).into_iter().flatten() {
                prop_assert_eq!(&found, &bytes);
            }
        }
    }

    #[test]
    fn records_are_read_back(records in valid()) {
        // Each of the kinds that have a decoder of their own here is read back by at least that one.
        for bytes in &records[..9] {
            prop_assert!(again(bytes).contains(&Some(bytes.clone())));
        }
    }

    #[test]
    fn keys_sort_as_what_they_stand_for(a in (state_key(), version()), b in (state_key(), version())) {
        let order = |key: &StateKey| (key.namespace().len(), key.namespace().to_owned(), key.key().to_vec());
        prop_assert_eq!(a.0.as_bytes().cmp(b.0.as_bytes()), order(&a.0).cmp(&order(&b.0)));
        let one = schema::history_key(&a.0, a.1);
        let two = schema::history_key(&a.0, b.1);
        prop_assert_eq!(one.cmp(&two), a.1.cmp(&b.1));
        prop_assert!(a.0 == b.0 || !one.starts_with(&schema::history_prefix(&b.0)));
    }
}

#[test]
fn the_longest_records_are_within_their_caps() {
    let failed = Outcome::Failed(Reason::RequirementFailed { operation: u32::MAX });
    let hash = Hash::from_bytes([255; 32]);
    let executed =
        ExecutionCommitment { height: Height::MAX, state_digest: hash, results_chain: hash, state_root: hash };
    let outcomes = vec![failed; quipu_ledger::limits::MAX_BLOCK_TRANSACTIONS];
    let results = ResultsRecord { executed, outcomes };
    assert_eq!(schema::decode_results_record(&codec::encode(&results)), Ok(results));
    let version = Version { height: Height::MAX, position: u32::MAX };
    assert_eq!(schema::decode_position(&schema::encode_position(version)), Ok(version));
    let history = HistoryRecord { deleted: true, operation: u32::MAX };
    assert_eq!(schema::decode_history_record(&codec::encode(&history)), Ok(history));
}
