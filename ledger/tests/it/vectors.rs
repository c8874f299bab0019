//! `vectors.json`: an example of every encoding and hash in `FORMAT.md`. The test regenerates the examples and compares
//! them with the file.
//!
//! `UPDATE_VECTORS=1 cargo test --release -p quipu-ledger --test it vectors` writes the file: only for a new format.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, Incarnation, Slot, Term};
use quipu_crypto::lthash::LtHash;
use quipu_crypto::merkle::{self, Frontier};
use quipu_ledger::block::{Block, Items};
use quipu_ledger::codec;
use quipu_ledger::export::ExportWriter;
use quipu_ledger::membership::{MembershipRecord, SignedRequest};
use quipu_ledger::operation::{Condition, Namespace};
use quipu_ledger::proof::StateQuery;
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::recovery::{RECOVERY_TERM_JUMP, RecoveryRequest, SignedRecovery};
use quipu_ledger::result::{Outcome, Reason, TransactionResult};
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::state::{DigestMode, StateKey};
use quipu_ledger::store::schema::{Family, PeerWatermarkRecord, SignedRecord, VoteRecord, decode_state_value};
use quipu_ledger::store::{Executor, LogChange, Store};
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::verify::{self, VerifyOptions};
use quipu_ledger::vote::{EngineId, VoteStatement};
use serde_json::{Value, json};

use crate::chain::{Chain, with_newcomer};
use crate::fixture::*;
use crate::generated::chain::encoded;
use crate::generated::names::version_at;
use crate::proofs::asked;
use crate::receipts::NEWEST;
use crate::{lies, python};

fn hex(bytes: impl AsRef<[u8]>) -> String {
    hex::encode(bytes)
}

/// A chain with every kind of block: (blocks, the store in which they were executed).
fn chain(dir: &std::path::Path) -> (Vec<Block>, Store) {
    let block_0 = genesis(1, membership(3));
    let store = Store::create(dir, block_0.header().network, &block_0, Incarnation([7; 16])).unwrap();
    let mut executor = Executor::open(&store).unwrap();
    let mut tip = ChainTip::genesis(&block_0).unwrap();
    let mut blocks = vec![block_0];
    for height in 1..=6 {
        let block = match height {
            1 => opening(&tip, Term(1), 0, &[0, 2]),
            4 => opening(&tip, Term(3), 1, &[0, 1, 2]),
            2 | 5 => next(&tip, transactions_of(transactions(&tip, &blocks))),
            _ => {
                let mut body = transactions_of(Vec::new());
                body.certificate = (height == 6).then(|| certificate(tip.header(), Term(3), &by(&[0, 1])));
                next_executed(&tip, executor.executed(), body)
            }
        };
        tip = tip.check(&block).unwrap();
        store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
        executor.execute(&block).unwrap();
        blocks.push(block);
    }
    drop(executor);
    let promise = PeerWatermarkRecord { start: 300, vote: Term(3), accepted: blocks[6].id(), accepted_in: Term(3) };
    let vote = VoteRecord { term: Term(3), voted_for: Some(Slot(1)) };
    let changes = [
        LogChange::Vote(vote),
        LogChange::CommitHint(Height(6)),
        LogChange::Start(2),
        LogChange::Signed(SignedRecord { view: Term(3), block: blocks[6].id() }),
        LogChange::Remember { peer: Slot(1), promise },
        LogChange::Certify(blocks[6].body().certificate.clone().unwrap()),
    ];
    store.write_log(&changes, true).unwrap();
    (blocks, store)
}

/// Of block 2: one applied and one failed of each kind. Of block 5: what changes and what may not happen again.
fn transactions(tip: &ChainTip, blocks: &[Block]) -> Vec<SignedTransaction> {
    let network = tip.network();
    let time = tip.header().time.plus(1000);
    let late = time.plus(50_000);
    let make = |sender, number, operations| transaction(network, sender, number, late, operations);
    let wrong_version = Condition::Version(version_at(1, 300));
    if tip.id().height == Height(1) {
        return vec![
            make(0, 1, vec![put("default", "a", "first"), put("default", "b", ""), put("default", "gone", "soon")]),
            make(1, 2, vec![require("audit", "x", Condition::Absent), put("audit", "x", "1"), put("audit", "x", "2")]),
            make(0, 3, vec![require("default", "a", wrong_version)]),
            make(2, 4, vec![put("default", "c", "not permitted")]),
            make(9, 5, vec![put("default", "c", "of a stranger")]),
            transaction(network, 0, 6, time, vec![put("default", "c", "expired")]),
            transaction(network, 0, 7, time.plus(60_001), vec![put("default", "c", "too far")]),
            transaction(network, 0, 8, time.plus(4_000), vec![require("default", "a", Condition::Present)]),
        ];
    }
    let written = Condition::Version(version_at(2, 0));
    vec![
        make(0, 9, vec![require("default", "a", written), put("default", "a", "second")]),
        make(0, 10, vec![require("default", "b", Condition::Value(Vec::new())), delete("default", "gone")]),
        blocks[2].transactions()[0].clone(),
        blocks[2].transactions()[5].clone(),
    ]
}

fn block_vector(block: &Block) -> Value {
    let leaves: Vec<String> = block.body().items.leaves().iter().map(ToString::to_string).collect();
    json!({
        "height": block.header().height.get(),
        "kind": format!("{:?}", block.header().kind),
        "header": hex(block.header_bytes()),
        "hash": block.hash().to_string(),
        "signature": block.signature().map(|signature| hex(signature.as_bytes())),
        "body": hex(block.body_bytes()),
        "leaves": leaves,
        "body_root": block.header().body_root.to_string(),
        "chain_root": block.header().chain_root.to_string(),
        "executed_hash": block.header().executed.hash().to_string(),
        "block": hex(block.encode()),
        "transactions": block.transactions().iter().map(transaction_vector).collect::<Vec<_>>(),
    })
}

fn transaction_vector(transaction: &SignedTransaction) -> Value {
    let body = transaction.body();
    json!({
        "id": transaction.id().to_string(),
        "sender": body.sender.to_string(),
        "nonce": hex(body.nonce),
        "expires_at": body.expires_at.get().to_string(),
        "operations": body.operations.iter().map(encoded).collect::<Vec<_>>(),
        "signature": hex(transaction.signature().as_bytes()),
        "bytes": hex(transaction.bytes()),
    })
}

fn hashes() -> Value {
    let contexts = Context::ALL.iter().map(|context| {
        json!({
            "context": context.string(),
            "empty": Hash::of(*context, &[]).to_string(),
            "quipu": Hash::of(*context, &[b"quipu"]).to_string(),
        })
    });
    let trees = (0..8_u64).map(|count| {
        let leaves: Vec<Hash> =
            (0..count).map(|number| rules::chain_leaf(&Hash::of(Context::Header, &[&number.to_le_bytes()]))).collect();
        let mut frontier = Frontier::new();
        leaves.iter().for_each(|leaf| frontier.push(*leaf));
        json!({
            "count": count,
            "leaves": leaves.iter().map(ToString::to_string).collect::<Vec<_>>(),
            "root": merkle::root(&leaves).to_string(),
            "chain_root": rules::chain_root(&frontier).to_string(),
            "frontier": encoded(&frontier),
        })
    });
    json!({ "contexts": contexts.collect::<Vec<_>>(), "merkle": trees.collect::<Vec<_>>() })
}

fn keys() -> Value {
    let named = [("node 0", node_key(0)), ("organisation 0", administrator_key(0)), ("member 0", member_key(0))];
    let vectors = named.iter().map(|(name, key)| {
        let message = Hash::of(Context::Transaction, &[b"quipu"]);
        json!({
            "name": name,
            "public": key.public().to_string(),
            "message": message.to_string(),
            "signature": hex(key.sign(&message).as_bytes()),
        })
    });
    vectors.collect()
}

fn votes(blocks: &[Block]) -> Value {
    let last = blocks[3].id();
    let opening = &blocks[4];
    let Items::Votes(votes) = &opening.body().items else { panic!() };
    let vectors = votes.iter().map(|entry| {
        let statement = VoteStatement {
            network: opening.header().network,
            engine: EngineId::Raft,
            term: opening.header().term,
            candidate: opening.header().proposer,
            voter: entry.slot,
            last,
        };
        json!({
            "statement": encoded(&statement),
            "hash": statement.hash().to_string(),
            "entry": encoded(entry),
        })
    });
    vectors.collect()
}

fn certificates(blocks: &[Block]) -> Value {
    let certificate = blocks[6].body().certificate.clone().unwrap();
    let statement = commit_statement(blocks[5].header(), certificate.view);
    json!({
        "statement": encoded(&statement),
        "statement_hash": statement.digest().to_string(),
        "certificate": encoded(&certificate),
        "digest": certificate.digest().to_string(),
    })
}

fn change(blocks: &[Block]) -> Value {
    let before = membership(3);
    let after = with_newcomer(3);
    let tip = ChainTip::genesis(&blocks[0]).unwrap();
    let request = change_request(&tip, START.plus(60_000), after.clone());
    let hash = request.hash();
    let approvals = [0, 2].map(|number| (format!("org-{number}"), administrator_key(number).sign(&hash)));
    let signed = SignedRequest { request: request.clone(), approvals: approvals.to_vec() };
    let joint = MembershipRecord::Joint { membership: before.joined_with(&after), request: signed };
    let last = MembershipRecord::Final {
        membership: after,
        joint: Height(7),
        request: hash,
        certificate: blocks[6].body().certificate.clone().unwrap(),
    };
    json!({
        "request": encoded(&request),
        "request_hash": hash.to_string(),
        "joint": encoded(&joint),
        "final": encoded(&last),
    })
}

/// On the last block, whose own certificate it carries: the block whole, and what was signed.
fn recovery(blocks: &[Block]) -> Value {
    let mut tip = ChainTip::genesis(&blocks[0]).unwrap();
    for block in &blocks[1..] {
        tip = tip.check_stored(block).unwrap();
    }
    let request = RecoveryRequest {
        certified: Height(6),
        learners: vec![Slot(0)],
        ..recovery_request(&tip, tip.header().time.plus(60_000), Slot(2))
    };
    let hash = request.hash();
    let approvals = [0, 2].map(|number| (format!("org-{number}"), administrator_key(number).sign(&hash)));
    let signed = SignedRecovery { request: request.clone(), approvals: approvals.to_vec() };
    let mut body = membership_of(tip.recover(signed).unwrap());
    body.certificate = Some(certificate(tip.header(), Term(3), &by(&[1, 2])));
    let term = tip.header().term.plus(RECOVERY_TERM_JUMP);
    let time = tip.header().time.plus(1000);
    let header = tip.next(term, time, Slot(2), tip.header().executed, &body);
    let block = rules::seal(header, body, &node_key(2)).unwrap();
    tip.check(&block).unwrap();
    json!({
        "request": encoded(&request),
        "request_hash": hash.to_string(),
        "block": hex(block.encode()),
    })
}

/// One with everything direct, and two by later certificates: over a header between and a change of who votes, and over
/// a recovery.
fn receipts() -> Value {
    let mut chain = Chain::founded(1);
    let id = chain.put(&by(&[0, 1]));
    let direct = chain.receipt(id);
    for _ in 0..10 {
        chain.put(&by(&[0, 1]));
    }
    chain.change(with_newcomer(3), &by(&[0, 1]));
    chain.put(&by(&[0, 3]));
    let changed = chain.reaching(id, NEWEST);
    chain.enter_joint(chain.request(with_newcomer(4)));
    chain.recover(0);
    chain.put(&by(&[0]));
    let receipts = [direct, changed, chain.reaching(id, NEWEST)].map(|receipt| {
        let proven = receipt.verify(&chain.genesis, &VerifyPolicy::default()).unwrap();
        json!({
            "receipt": hex(receipt.encode()),
            "id": id.to_string(),
            "height": proven.version.height.get(),
            "position": proven.version.position,
            "certified": proven.certified.block.height.get(),
        })
    });
    receipts.into_iter().collect()
}

/// One of each kind: a key now and as it was, one that is not there and one that has gone, a part of several keys and
/// the rest.
fn state_proofs() -> Value {
    let mut chain = Chain::founded(1);
    let first = ["a", "b", "bb", "c"].map(|key| put("default", key, "first"));
    let first = chain.transaction(first.to_vec());
    chain.settle(vec![first], &by(&[0, 1]));
    let then = Some(chain.tip.id().height);
    let second = chain.transaction(vec![put("default", "a", "second"), delete("default", "c")]);
    chain.settle(vec![second], &by(&[0, 1]));
    let namespace = Namespace::new("default").unwrap();
    let key = |key: &str| asked("default", key.as_bytes());
    let keys = |after: Option<&str>| StateQuery::Prefix {
        namespace: namespace.clone(),
        prefix: b"b".to_vec(),
        after: after.map(|after| after.as_bytes().to_vec().into()),
    };
    let questions = [
        (key("a"), None),
        (key("a"), then),
        (key("aa"), None),
        (key("c"), None),
        (keys(None), then),
        (keys(Some("b")), None),
    ];
    let proofs = questions.into_iter().map(|(question, at)| {
        let proof = chain.prove(question, at, 1);
        let proven = chain.proven(&proof);
        let entries = proven.entries.iter().map(|entry| {
            let height = entry.version.height.get();
            let position = entry.version.position;
            json!({ "key": hex(&entry.key), "value": hex(&entry.value), "height": height, "position": position })
        });
        json!({
            "proof": hex(proof.encode()),
            "height": proven.height.get(),
            "entries": entries.collect::<Vec<_>>(),
            "more": proven.next.is_some(),
        })
    });
    proofs.collect()
}

/// The chain in one file, with the certificate that block 6 carries beside the block that it is of.
fn export(blocks: &[Block]) -> Value {
    let certificate = blocks[6].body().certificate.as_ref().unwrap();
    let mut writer = ExportWriter::begin(Vec::new()).unwrap();
    for block in blocks {
        let own = Some(certificate).filter(|certificate| certificate.hash == block.hash());
        writer.put(block, own).unwrap();
    }
    hex(writer.end().unwrap()).into()
}

/// One lie of each kind, the last one of a node that came later.
fn evidence() -> Value {
    let mut chain = Chain::founded(1);
    let lies = lies::of_each_kind(&mut chain).into_iter();
    let evidence = lies.map(|lie| {
        let (evidence, guilty) = chain.store.evidence(lie).unwrap().unwrap();
        let slot = guilty.slot.get();
        let lie = guilty.said.code();
        json!({ "evidence": hex(evidence.encode()), "slot": slot, "node": guilty.node.node, "lie": lie })
    });
    evidence.collect()
}

/// What nodes leave that stop, and who has signed against them.
fn overruled() -> Value {
    let mut chain = Chain::founded(1);
    let left = lies::overruled(&mut chain).into_iter();
    let left = left.map(|overruled| {
        let ruling = overruled.verify(&chain.genesis).unwrap();
        let signers: Vec<String> = ruling.certified.signers.iter().map(ToString::to_string).collect();
        json!({ "overruled": hex(overruled.encode()), "signed_by": signers.join(", ") })
    });
    left.collect()
}

fn execution(blocks: &[Block], store: &Store) -> Value {
    let heights = blocks.iter().map(|block| {
        let height = block.header().height;
        let record = store.view().unwrap().results(height).unwrap().unwrap();
        let results = block.transactions().iter().zip(&record.outcomes).map(|(transaction, outcome)| {
            let result = TransactionResult { id: transaction.id(), outcome: *outcome };
            json!({ "result": encoded(&result), "leaf": result.leaf().to_string(), "code": code(outcome) })
        });
        json!({
            "height": height.get(),
            "results": results.collect::<Vec<_>>(),
            "results_chain": record.executed.results_chain.to_string(),
            "state_digest": record.executed.state_digest.to_string(),
        })
    });
    let heights: Vec<Value> = heights.collect();
    let elements: Vec<String> = store
        .records(Family::State)
        .unwrap()
        .map(|record| record.unwrap())
        .map(|(key, value)| {
            hex(DigestMode::Hashes
                .element(&StateKey::from_bytes(&key).unwrap(), decode_state_value(&value).unwrap().as_ref()))
        })
        .collect();
    let mut lattice = LtHash::new();
    for element in &elements {
        lattice.add_element(&hex::decode(element).unwrap());
    }
    json!({
        "heights": heights,
        "empty_state_digest": LtHash::new().digest().to_string(),
        "elements": elements,
        "accumulator": hex(lattice.to_bytes()),
        "state_digest": lattice.digest().to_string(),
    })
}

fn code(outcome: &Outcome) -> &'static str {
    match outcome {
        Outcome::Applied => "applied",
        Outcome::Failed(reason) => reason.code(),
    }
}

fn records(store: &Store) -> Value {
    let families = Family::ALL.iter().map(|family| {
        let records = store.records(*family).unwrap().map(|record| {
            let (key, value) = record.unwrap();
            json!([hex(key), hex(value)])
        });
        (family.name().to_owned(), records.collect::<Vec<_>>().into())
    });
    Value::Object(families.collect())
}

/// The records of `journal` as they are on disk. [`records`] has one for each entry, as store format 3 does.
fn journal_runs(store: &Store) -> Value {
    store.flush().unwrap();
    let runs = raw::Raw::of(store.dir()).records(Family::Journal).into_iter();
    runs.map(|(key, run)| json!([hex(key), hex(run)])).collect()
}

/// Bytes that postcard's own decoder takes, or nearly, and that must be refused.
fn refused(blocks: &[Block]) -> Value {
    let header = blocks[2].header_bytes().to_vec();
    // Height 2 as a varint of two bytes.
    let long_varint = [&header[..33], &[0x82, 0x00], &header[34..]].concat();
    let left_over = [&header[..], &[0]].concat();
    let short = header[..header.len() - 1].to_vec();
    let mut kind = header.clone();
    kind[67] = 3;
    let cases = [
        ("a varint that is longer than need be", long_varint),
        ("a byte left over", left_over),
        ("a byte missing", short),
        ("an unknown kind", kind),
    ];
    for (what, bytes) in &cases {
        let decoded = codec::decode::<quipu_ledger::block::Header>(bytes, 512);
        assert!(decoded.is_err(), "{what}");
    }
    cases.iter().map(|(what, bytes)| json!({ "what": what, "header": hex(bytes) })).collect()
}

#[test]
fn the_vectors_are_what_the_code_makes() {
    let dir = tempfile::tempdir().unwrap();
    let (blocks, store) = chain(dir.path());
    let outcomes = store.view().unwrap().results(Height(2)).unwrap().unwrap().outcomes;
    assert_eq!(outcomes[2], Outcome::Failed(Reason::RequirementFailed { operation: 0 }));
    let vectors = json!({
        "format": 2,
        "about": "Examples for FORMAT.md. Bytes in hex; keys are Ed25519 keys whose seeds are 32 equal bytes.",
        "hashes": hashes(),
        "keys": keys(),
        "blocks": blocks.iter().map(block_vector).collect::<Vec<_>>(),
        "votes": votes(&blocks),
        "certificate": certificates(&blocks),
        "change": change(&blocks),
        "recovery": recovery(&blocks),
        "receipts": receipts(),
        "evidence": evidence(),
        "overruled": overruled(),
        "state_proofs": state_proofs(),
        "export": export(&blocks),
        "execution": execution(&blocks, &store),
        "store": records(&store),
        "journal_runs": journal_runs(&store),
        "refused": refused(&blocks),
    });
    let made = serde_json::to_string_pretty(&vectors).unwrap() + "\n";
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("vectors.json");
    if std::env::var_os("UPDATE_VECTORS").is_some() {
        std::fs::write(&path, &made).unwrap();
    }
    let kept = std::fs::read_to_string(&path).unwrap();
    for (line, (kept, made)) in (1..).zip(kept.lines().zip(made.lines())) {
        assert_eq!(kept, made, "vectors.json, line {line}: the format has changed");
    }
    assert_eq!(kept.len(), made.len());
}

/// A verifier in another language, written from `FORMAT.md` alone, agrees; and it refuses a changed file.
#[test]
fn an_independent_verifier_agrees() {
    if !python::is_there() {
        return;
    }
    let here = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let output = python::verify_vectors(&here.join("vectors.json"));
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{said}");

    let kept = std::fs::read_to_string(here.join("vectors.json")).unwrap();
    let digest = serde_json::from_str::<Value>(&kept).unwrap()["execution"]["heights"][5]["state_digest"].clone();
    let digest = digest.as_str().unwrap();
    let changed = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(changed.path(), kept.replace(digest, &digest.chars().rev().collect::<String>())).unwrap();
    assert!(!python::verify_vectors(changed.path()).status.success());
}

/// The blocks that were the vectors of format 1. They are never made anew: chains of that format stay true for ever.
#[test]
fn a_chain_of_format_1_comes_to_what_it_always_did() {
    let decode = |line| Block::decode(&hex::decode(line).unwrap()).unwrap();
    let blocks: Vec<Block> = include_str!("../format_1.hex").lines().map(decode).collect();
    let dir = tempfile::tempdir().unwrap();
    let network = blocks[0].header().network;
    let store = Store::create(dir.path(), network, &blocks[0], Incarnation([0; 16])).unwrap();
    let mut executor = Executor::open(&store).unwrap();
    for block in &blocks[1..] {
        store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
        executor.execute(block).unwrap();
    }
    let digest = "bd91862db2fad5f65bed3c517c2e06776921a197dcee9f0e9a9e85e236cfda32";
    assert_eq!(executor.executed().state_digest.to_string(), digest);
    drop(executor);
    store.flush().unwrap();
    drop(store);
    let report = verify::run(dir.path(), &blocks[0], VerifyOptions::default(), &mut |_| ()).unwrap();
    assert_eq!(report.findings, []);
    assert!(!python::is_there() || python::first_false_block(&blocks).is_none());
}

#[test]
fn the_text_names_every_context_in_its_order() {
    let text = include_str!("../../FORMAT.md");
    let places = Context::ALL.map(|context| text.find(&format!("| `{}` |", context.string())));
    assert!(places.iter().all(Option::is_some) && places.is_sorted(), "{places:?}");
}
