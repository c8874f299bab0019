//! The requests and responses of `quipu-client/2` on changed bytes: no panic, and only canonical encodings accepted.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use quipu_client::protocol::{
    AnyRequestBody, Consistency, Entry, ExtendedRequestBody, ExtendedResponseBody, MAX_VALUE_KEYS, NodeLevels,
    ResponseBody, ShardPage,
};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot};
use quipu_ledger::asset::{Account, PostingKind, StatementFilter};
use quipu_ledger::codec;
use quipu_ledger::governance::Level;
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::policy::{Name, Owner, Policy};
use quipu_ledger::range::KeyRange;
use quipu_ledger::shard::{Bucket, BucketSet};
use quipu_ledger::state::StateEntry;

const VERSION: Version = Version { height: Height(300), position: 70_000 };

fn account() -> Account {
    Account { owner: Owner::Organisation(Name::new("bank").unwrap()), label: Name::new("customer-17").ok() }
}

fn buckets() -> BucketSet {
    Bucket::all().step_by(3).collect()
}

fn requests() -> Vec<Vec<u8>> {
    let consistency = Consistency::Local;
    let statement = ExtendedRequestBody::Statement {
        namespace: Namespace::new("cash").unwrap(),
        account: account(),
        asset: Name::new("EUR").unwrap(),
        after: Some(VERSION),
        limit: 1000,
        consistency,
    };
    let requests = [
        ExtendedRequestBody::Governance { consistency },
        ExtendedRequestBody::Levels,
        ExtendedRequestBody::Detail { version: VERSION },
        statement,
        ExtendedRequestBody::Links,
        ExtendedRequestBody::ScanShard {
            range: KeyRange::new(Namespace::new("default").unwrap(), "user/"),
            buckets: buckets(),
            after: Some(b"user/7".to_vec().into()),
            limit: 1000,
            consistency,
        },
        ExtendedRequestBody::CountKeys {
            namespace: Namespace::new("default").unwrap(),
            after: Some(b"user/7".to_vec().into()),
        },
        ExtendedRequestBody::StatementLines {
            namespace: Namespace::new("cash").unwrap(),
            account: account(),
            asset: Name::new("EUR").unwrap(),
            filter: StatementFilter {
                since: Some(quipu_crypto::id::TimeMs(1_700_000_000_000)),
                until: None,
                reverse: true,
            },
            after: Some(VERSION),
            at: Some(Height(301)),
            limit: 1000,
            consistency,
        },
        ExtendedRequestBody::Values { keys: vec![b"\x01nkey".to_vec().into(); 2], before: Some(VERSION) },
    ];
    Vec::from(requests.map(|request| [vec![7], AnyRequestBody::Extended(request).encode()].concat()))
}

/// Only the product can build a governance or a posting, so those are tuples with the same encoding.
fn responses() -> Vec<Vec<u8>> {
    let levels = NodeLevels::new(Level::POLICIES, vec![(Slot(2), Level::INITIAL)]);
    let policies = vec![("cash", Policy::Assets), ("deeds", Policy::Owned)];
    let posting = (
        (VERSION, Hash::ZERO, 1_700_000_000_000_u64),
        (account().owner, "invoice-17"),
        (PostingKind::Post, account(), Some("order")),
        (-1250_i128, -2000_i128, i128::MAX, 0_i128),
    );
    let line = (posting.clone(), "March", Some((account().owner, "invoice-16")));
    let entry = Entry::from(StateEntry { key: "user/7".into(), value: "value".into(), version: VERSION });
    let page = ShardPage { buckets: buckets(), entries: vec![entry; 2], next: Some(b"user/7".to_vec().into()) };
    vec![
        codec::encode(&(0_u8, Height(300), Level::POLICIES, true, 2_u64, policies)),
        codec::encode(&ExtendedResponseBody::Levels(levels)),
        codec::encode(&ExtendedResponseBody::Detail(Some("not_owner".to_owned()))),
        codec::encode(&(3_u8, Some((vec![posting; 2], Some(VERSION), Height(301))))),
        codec::encode(&(4_u8, vec![(Slot(1), 1_u8, Some(vec![Slot(2)])), (Slot(2), 0, None)])),
        codec::encode(&ExtendedResponseBody::ShardPage(page)),
        codec::encode(&ExtendedResponseBody::KeyCount(200_000, Some(b"user/7".to_vec().into()))),
        codec::encode(&(7_u8, Some((vec![line; 2], Some(VERSION), Height(301))))),
        codec::encode(&ExtendedResponseBody::Values(vec![None, Some(b"value".to_vec().into())])),
    ]
}

/// Returns whether the bytes are a request or a response.
fn decode(bytes: &[u8]) -> bool {
    let request = AnyRequestBody::decode_request(bytes).ok();
    if let Some((number, body)) = &request {
        assert_eq!([codec::encode(number), body.encode()].concat(), bytes);
    }
    let receipt = bytes.to_vec().into();
    let carrier = ResponseBody::Proof { receipt };
    let response = ExtendedResponseBody::from_response(&carrier);
    assert!(response.iter().all(|response| response.to_response() == carrier));
    request.is_some() || response.is_some()
}

#[test]
fn every_sample_is_accepted_but_not_with_a_trailing_byte() {
    for sample in [requests(), responses()].concat() {
        assert!(decode(&sample), "{sample:?}");
        assert!(!decode(&[&sample[..], &[0]].concat()), "{sample:?}");
    }
}

#[test]
fn a_read_of_values_has_a_limited_number_of_keys() {
    for (count, is_accepted) in [(MAX_VALUE_KEYS, true), (MAX_VALUE_KEYS + 1, false)] {
        let keys = vec![b"\x01nkey".to_vec().into(); count];
        let before = None;
        let request = AnyRequestBody::Extended(ExtendedRequestBody::Values { keys, before });
        assert_eq!(decode(&[vec![7], request.encode()].concat()), is_accepted);
        assert_eq!(decode(&codec::encode(&ExtendedResponseBody::Values(vec![None; count]))), is_accepted);
    }
}

/// A few random bytes, or the greatest length.
fn piece() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![4 => vec(any::<u8>(), 0..3), 1 => Just(codec::encode(&u64::MAX))]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_are_refused_or_canonical(tag in 0..11_u8, bytes in vec(any::<u8>(), 0..100)) {
        decode(&[&[tag], &bytes[..]].concat());
        decode(&[&[7, 0x7f, tag], &bytes[..]].concat());
    }

    #[test]
    fn changed_bytes_are_refused_or_canonical(
        mut bytes in select([requests(), responses()].concat()),
        edits in vec((any::<Index>(), 0..3_usize, piece()), 1..4),
    ) {
        for (at, removed, inserted) in edits {
            let at = at.index(bytes.len() + 1);
            let end = bytes.len().min(at + removed);
            drop(bytes.splice(at..end, inserted));
        }
        decode(&bytes);
    }
}
