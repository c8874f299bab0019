//! Every decoder of the crate on random and on mutated bytes: never a panic, and what is accepted is canonical.

use std::fmt::Debug;
use std::sync::OnceLock;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, Incarnation, NetworkId, Slot, Term};
use quipu_crypto::merkle::Frontier;
use quipu_ledger::asset::{self, AssetDefinition, Balance, Instruction, InstructionId, OpenHold, RecordKey};
use quipu_ledger::backup::{BackupManifest, FileRecord};
use quipu_ledger::block::{Block, Body, ExecutionCommitment, Header};
use quipu_ledger::certificate::{Certificate, CommitStatement};
use quipu_ledger::codec::{self, DecodeError};
use quipu_ledger::evidence::Evidence;
use quipu_ledger::governance::{Approved, GovernanceRequest, Upgrade};
use quipu_ledger::membership::{ChangeRequest, Membership, MembershipRecord, SignedRequest};
use quipu_ledger::operation::{Condition, Namespace, Operation, Version};
use quipu_ledger::policy::{Detail, Owner, Policy};
use quipu_ledger::recovery::{RecoveryRequest, SignedRecovery};
use quipu_ledger::result::{Outcome, TransactionResult};
use quipu_ledger::rules::ChainTip;
use quipu_ledger::state::{StateKey, StoredValue};
use quipu_ledger::store::schema::{
    HeaderRecord, HistoryRecord, PeerWatermarkRecord, ResultsRecord, SignedRecord, VoteRecord,
};
use quipu_ledger::store::{StoreSummary, schema};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};
use quipu_ledger::vote::{SignatureEntry, VoteStatement};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::fixture::*;
use crate::generated::names::version_at;

const CAP: usize = 1024 * 1024;

/// Gives `bytes` to the decoder of `T`; what it accepts must be what it writes.
fn strict<T: Serialize + DeserializeOwned + Debug>(bytes: &[u8]) {
    if let Ok(value) = codec::decode::<T>(bytes, CAP) {
        assert_eq!(codec::encode(&value), bytes, "{value:?}");
    }
}

fn ignore<T>(_: Result<T, DecodeError>) {}

/// Gives `bytes` to the decoders of protocol level 1. Returns whether any accepts them.
fn decode_level_1(bytes: &[u8]) -> bool {
    fn again<T: Serialize>(decoded: Result<T, DecodeError>) -> Option<Vec<u8>> {
        decoded.ok().map(|value| codec::encode(&value))
    }
    let write = schema::decode_stored_write(bytes).ok().map(|write| match write.computed {
        Some(value) => schema::encode_computed_write(write.record, &value),
        None => codec::encode(&write.record),
    });
    let encodings = [
        again(Approved::<Upgrade>::decode(bytes)),
        again(Approved::<GovernanceRequest>::decode(bytes)),
        again(Owner::decode(bytes)),
        again(asset::decode::<Policy>(bytes)),
        again(asset::decode::<Instruction>(bytes)),
        again(asset::decode::<InstructionId>(bytes)),
        again(asset::decode::<RecordKey>(bytes)),
        again(asset::decode::<Balance>(bytes)),
        again(asset::decode::<OpenHold>(bytes)),
        again(asset::decode::<AssetDefinition>(bytes)),
        again(schema::decode_required_levels(bytes)),
        schema::decode_detail(bytes).ok().map(|detail| detail.code().into()),
        write,
    ];
    let accepted = Vec::from_iter(encodings.into_iter().flatten());
    assert!(accepted.iter().all(|encoding| encoding == bytes), "{accepted:?}");
    let operations = codec::decode::<Vec<Operation>>(bytes, CAP).unwrap_or_default();
    let found = asset::instructions_in(&operations);
    assert!(found.iter().all(|found| !found.to_string().contains(char::is_control)));
    !accepted.is_empty() || !found.is_empty()
}

/// Valid bytes for [`decode_level_1`]: the published vectors, and the records that only a store has.
fn level_1_samples() -> &'static [Vec<u8>] {
    static SAMPLES: OnceLock<Vec<Vec<u8>>> = OnceLock::new();
    SAMPLES.get_or_init(|| {
        let vectors: Value = serde_json::from_str(include_str!("../../vectors-level-1.json")).unwrap();
        let bytes = |text: &Value| hex::decode(text.as_str().unwrap()).unwrap();
        let list = |value: &Value| value.as_array().unwrap().clone();
        // A request occurs only together with its approvals.
        let encodings = list(&vectors["encodings"]).into_iter();
        let encodings = encodings.filter(|example| example["hash"].is_null());
        let mut samples = Vec::from_iter(encodings.map(|example| bytes(&example["bytes"])));
        let level_4: Value = serde_json::from_str(include_str!("../../vectors-level-4.json")).unwrap();
        for reading in [list(&vectors["readings"]), list(&level_4["readings"])].concat() {
            let operations = Vec::from_iter(list(&reading["operations"]).iter().map(bytes));
            samples.push([codec::encode(&operations.len()), operations.concat()].concat());
        }
        let record = |deleted| HistoryRecord { deleted, operation: 300 };
        samples.extend([
            schema::encode_computed_write(record(false), &codec::encode(&Balance::default())),
            schema::encode_computed_write(record(true), &[]),
            Detail::InsufficientFunds.code().into(),
            codec::encode(&vec![(1_u32, Height(300))]),
        ]);
        samples
    })
}

/// Gives `bytes` to everything that reads bytes from outside or from the store.
fn decode_all(bytes: &[u8]) {
    decode_level_1(bytes);
    strict::<Header>(bytes);
    strict::<ExecutionCommitment>(bytes);
    strict::<Certificate>(bytes);
    strict::<Evidence>(bytes);
    ignore(Evidence::decode(bytes));
    strict::<CommitStatement>(bytes);
    strict::<Membership>(bytes);
    strict::<MembershipRecord>(bytes);
    strict::<ChangeRequest>(bytes);
    strict::<SignedRequest>(bytes);
    strict::<RecoveryRequest>(bytes);
    strict::<SignedRecovery>(bytes);
    strict::<Operation>(bytes);
    strict::<Condition>(bytes);
    strict::<Namespace>(bytes);
    strict::<Version>(bytes);
    strict::<Outcome>(bytes);
    strict::<TransactionResult>(bytes);
    strict::<TransactionBody>(bytes);
    strict::<SignatureEntry>(bytes);
    strict::<VoteStatement>(bytes);
    strict::<StoredValue>(bytes);
    strict::<VoteRecord>(bytes);
    strict::<PeerWatermarkRecord>(bytes);
    strict::<SignedRecord>(bytes);
    strict::<HeaderRecord>(bytes);
    strict::<ResultsRecord>(bytes);
    strict::<HistoryRecord>(bytes);
    strict::<Frontier>(bytes);
    if let Ok(transaction) = SignedTransaction::decode(bytes.to_vec()) {
        assert_eq!(transaction.bytes(), bytes);
        // What may be known of it before it is decoded.
        let claimed = SignedTransaction::claimed_sender(bytes);
        assert_eq!(claimed, Some(transaction.body().sender));
        assert_eq!(SignedTransaction::id_of(bytes), Some(transaction.id()));
    }
    if let Ok(body) = Body::decode(bytes) {
        assert_eq!(body.encode(), bytes);
    }
    if let Ok(block) = Block::decode(bytes) {
        assert_eq!(block.encode(), bytes);
        let tip = &blocks()[0];
        drop(ChainTip::genesis(&block));
        drop(ChainTip::genesis(tip).unwrap().check(&block));
    }
    if let Ok(key) = StateKey::from_bytes(bytes) {
        assert_eq!(key.as_bytes(), bytes);
    }
    // A forger puts the right hash under what he changed.
    for text in [bytes.to_vec(), sealed(bytes)] {
        if let Ok(manifest) = BackupManifest::decode(&text) {
            assert_eq!(manifest.encode().as_bytes(), text);
            assert!(manifest.files.keys().all(|name| !name.contains('/') && name != ".."));
        }
    }
    if let Ok((key, version)) = schema::decode_history_key(bytes) {
        assert_eq!(schema::history_key(&key, version), bytes);
    }
    ignore(schema::decode_header_record(bytes));
    ignore(schema::decode_state_value(bytes));
    ignore(schema::decode_results_record(bytes));
    ignore(schema::decode_history_record(bytes));
    ignore(schema::decode_position(bytes));
    ignore(schema::decode_id(bytes));
    ignore(schema::decode_hash(bytes));
    ignore(schema::decode_frontier(bytes));
    ignore(schema::decode_recent_key(bytes));
    ignore(schema::decode_peer_watermark_key(bytes));
    ignore(schema::decode_peer_watermark(bytes));
    ignore(schema::decode_height_key(bytes));
}

/// The lines of a manifest with the last one made anew.
fn sealed(bytes: &[u8]) -> Vec<u8> {
    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    let lines: Vec<u8> = lines.filter(|line| !line.starts_with(b"end ")).flatten().copied().collect();
    let end = format!("end {}\n", Hash::of(Context::BackupManifest, &[&lines]));
    [lines, end.into_bytes()].concat()
}

fn manifest() -> BackupManifest {
    let record = |length| FileRecord { length, hash: Hash::of(Context::BackupFile, &[b"content"]) };
    BackupManifest {
        node: "node-1".to_owned(),
        standing: StoreSummary {
            network: NetworkId(Hash::of(Context::Network, &[])),
            incarnation: Incarnation([7; 16]),
            tip: blocks()[2].id(),
            executed: Height(1),
            certified: Height::ZERO,
        },
        files: [("000012.sst", 70_000), ("CURRENT", 16)].map(|(name, length)| (name.to_owned(), record(length))).into(),
    }
}

/// What is not in the text of a manifest is refused, also where its last line fits.
#[test]
fn a_manifest_has_one_text_and_names_that_stay_in_their_folder() {
    let text = manifest().encode();
    assert_eq!(BackupManifest::decode(text.as_bytes()), Ok(manifest()));
    assert_eq!(sealed(text.as_bytes()), text.as_bytes());
    for (from, to) in [
        // In the place of the first file, where they are in order.
        ("000012.sst", "../000012.sst"),
        ("000012.sst", ".."),
        ("CURRENT", "a b"),
        ("CURRENT", "000012.sst"),
        ("file 16 ", "file 016 "),
        ("file 16 ", "file +16 "),
        ("file 16 ", "file 99999999999999999999 "),
        ("node node-1", "node"),
        ("executed 1\n", ""),
        ("certified 0\n", "certified 0\ncertified 0\n"),
        ("quipu-backup 1", "quipu-backup 2"),
        ("\n", "\r\n"),
    ] {
        let forged = text.replace(from, to);
        assert_ne!(forged, text);
        assert!(BackupManifest::decode(&sealed(forged.as_bytes())).is_err(), "{from:?} -> {to:?}");
    }
    let length = text.len();
    assert!((0..length).all(|end| BackupManifest::decode(&text.as_bytes()[..end]).is_err()));
}

fn blocks() -> &'static [Block] {
    static BLOCKS: OnceLock<Vec<Block>> = OnceLock::new();
    BLOCKS.get_or_init(|| {
        let block_0 = genesis(1, membership(3));
        let tip = ChainTip::genesis(&block_0).unwrap();
        let first = opening(&tip, Term(1), 0, &[0, 1, 2]);
        let tip = tip.check(&first).unwrap();
        let version = version_at(300, 70_000);
        let operations = vec![
            put("default", "key", "value"),
            delete("default", "key"),
            require("default", "key", Condition::Version(version)),
            require("audit", "key", Condition::Value(vec![1, 2, 3])),
        ];
        let transactions = (0..3).map(|number| transaction(tip.network(), 0, number, START, operations.clone()));
        let mut body = transactions_of(transactions.collect());
        body.certificate =
            Some(certificate(tip.header(), Term(1), &[(0, false, node_key(0)), (1, false, node_key(1))]));
        let second = next(&tip, body);
        vec![block_0, first, second]
    })
}

/// As it stands on the last block.
fn recovery() -> MembershipRecord {
    let request = RecoveryRequest {
        network: blocks()[0].header().network,
        expires_at: START.plus(60_000),
        tip: blocks()[2].id(),
        certified: Height(1),
        expected_height: Height::ZERO,
        expected_hash: blocks()[0].hash(),
        survivor: Slot(2),
        learners: vec![Slot(0)],
    };
    let approvals = vec![("org-0".to_owned(), administrator_key(0).sign(&request.hash()))];
    MembershipRecord::Recovery {
        membership: membership(3).recovered(Slot(2), &[Slot(0)]).unwrap(),
        request: SignedRecovery { request, approvals },
    }
}

/// Valid bytes of many kinds, to be mutated.
fn samples() -> &'static [Vec<u8>] {
    static SAMPLES: OnceLock<Vec<Vec<u8>>> = OnceLock::new();
    SAMPLES.get_or_init(|| {
        let mut samples = Vec::new();
        for block in blocks() {
            samples.extend([block.encode(), block.header_bytes().to_vec(), block.body_bytes().to_vec()]);
            let record = HeaderRecord {
                hash: block.hash(),
                signature: block.signature().copied(),
                header: block.header_bytes().to_vec(),
            };
            samples.push(codec::encode(&record));
        }
        let transaction = &blocks()[2].transactions()[0];
        samples.push(transaction.bytes().to_vec());
        samples.extend(transaction.body().operations.iter().map(codec::encode));
        samples.push(codec::encode(&membership(3)));
        samples.push(codec::encode(&recovery()));
        samples.push(codec::encode(&blocks()[2].body().certificate));
        let key = StateKey::new(&Namespace::new("default").unwrap(), b"key");
        samples.push(schema::history_key(&key, Version::default()));
        samples.push(key.as_bytes().to_vec());
        samples.push(schema::peer_watermark_key(Slot(7)));
        samples.push(codec::encode(&greatest_promise()));
        let outcomes = vec![Outcome::Applied; 20];
        let executed = ExecutionCommitment::genesis();
        samples.push(codec::encode(&ResultsRecord { executed, outcomes }));
        samples.push(manifest().encode().into_bytes());
        samples
    })
}

/// What an attacker does to bytes: changes some, cuts, repeats or inserts a piece, writes a great length.
#[derive(Clone, Debug)]
enum Mutation {
    Set(Index, u8),
    Cut(Index),
    Insert(Index, Vec<u8>),
    Repeat(Index, Index),
    Length(Index),
}

fn mutation() -> impl Strategy<Value = Mutation> {
    prop_oneof![
        (any::<Index>(), any::<u8>()).prop_map(|(at, byte)| Mutation::Set(at, byte)),
        any::<Index>().prop_map(Mutation::Cut),
        (any::<Index>(), vec(any::<u8>(), 1..9)).prop_map(|(at, bytes)| Mutation::Insert(at, bytes)),
        (any::<Index>(), any::<Index>()).prop_map(|(from, to)| Mutation::Repeat(from, to)),
        any::<Index>().prop_map(Mutation::Length),
    ]
}

fn mutate(bytes: &mut Vec<u8>, mutation: &Mutation) {
    let at = |index: &Index| index.index(bytes.len() + 1);
    match mutation {
        Mutation::Set(index, byte) => {
            let at = at(index).min(bytes.len() - 1);
            bytes[at] = *byte;
        }
        Mutation::Cut(index) => bytes.truncate(at(index).max(1)),
        Mutation::Insert(index, piece) => drop(bytes.splice(at(index)..at(index), piece.iter().copied())),
        Mutation::Repeat(from, to) => {
            let (from, to) = (at(from).min(at(to)), at(from).max(at(to)));
            let piece = bytes[from..to].to_vec();
            drop(bytes.splice(to..to, piece));
        }
        Mutation::Length(index) => {
            let great = [0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01];
            drop(bytes.splice(at(index)..at(index), great));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_never_panic(bytes in vec(any::<u8>(), 0..300)) {
        decode_all(&bytes);
    }

    #[test]
    fn mutated_bytes_never_panic(sample in any::<Index>(), mutations in vec(mutation(), 1..4)) {
        let samples = samples();
        let mut bytes = samples[sample.index(samples.len())].clone();
        for mutation in &mutations {
            mutate(&mut bytes, mutation);
        }
        decode_all(&bytes);
    }

    #[test]
    fn mutated_bytes_of_level_1_never_panic(sample in any::<Index>(), mutations in vec(mutation(), 1..4)) {
        let mut bytes = sample.get(level_1_samples()).clone();
        for mutation in &mutations {
            mutate(&mut bytes, mutation);
        }
        decode_level_1(&bytes);
    }
}

/// Peers say the numbers in it.
fn greatest_promise() -> PeerWatermarkRecord {
    PeerWatermarkRecord {
        start: u64::MAX,
        vote: Term::MAX,
        accepted: BlockId { height: Height::MAX, term: Term::MAX, hash: blocks()[0].hash() },
        accepted_in: Term::MAX,
    }
}

#[test]
fn the_greatest_promise_can_be_read_again() {
    let promise = greatest_promise();
    assert_eq!(schema::decode_peer_watermark(&codec::encode(&promise)), Ok(promise));
}

#[test]
fn oversized_input_is_refused_before_it_is_read() {
    let long = vec![0; CAP + 1];
    assert!(matches!(codec::decode::<Header>(&long, 512), Err(DecodeError::TooLong { .. })));
    assert!(matches!(Body::decode(&long), Err(DecodeError::TooLong { .. })));
    assert!(matches!(SignedTransaction::decode(long), Err(DecodeError::TooLong { .. })));
}

/// A list that claims more elements than bytes can hold must not make the decoder reserve room for them.
#[test]
fn a_great_length_allocates_nothing() {
    for variant in 0..3_u8 {
        let bytes = [&[variant][..], &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f]].concat();
        assert_eq!(Body::decode(&bytes).unwrap_err(), DecodeError::Malformed);
    }
}

#[test]
fn every_sample_is_taken_by_some_decoder() {
    for block in blocks() {
        assert_eq!(&Block::decode(&block.encode()).unwrap(), block);
        assert_eq!(codec::decode::<Header>(block.header_bytes(), 512).unwrap(), *block.header());
    }
    samples().iter().for_each(|sample| decode_all(sample));
    for sample in level_1_samples() {
        assert!(decode_level_1(sample), "{sample:?}");
    }
}
