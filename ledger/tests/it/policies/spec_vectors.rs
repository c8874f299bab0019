//! `vectors-level-1.json`: an example of every encoding and hash in section 21 of `FORMAT.md`. A test regenerates the
//! examples and compares them with the file.
//!
//! `UPDATE_VECTORS=1 cargo test --release -p quipu-ledger --test it spec_vectors` writes the file. Use that only to add
//! examples: the existing ones stand for chains that users have.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::TimeMs;
use quipu_crypto::signature::Signature;
use quipu_ledger::asset::{
    self, Amount, AssetAction, AssetDefinition, Balance, Instruction, OpenHold, Payment, RecordKey,
};
use quipu_ledger::block::HEADER_VERSION;
use quipu_ledger::codec;
use quipu_ledger::governance::{Approved, GovernanceRequest, Upgrade};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::{Owner, Policy};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::chain::{ALICE, BOB, account, member, name, namespace, payment, put_bytes};
use crate::generated::chain::{ExportedChain, approve_request, encoded, instruct};
use crate::generated::names::{hold_action, instruction_of, issued_by, post_action, void_action, with_label};
use crate::{fixture, python};

const FILE: &str = "vectors-level-1.json";
pub const MAX_AMOUNT: &str = "99999999999999999999999999999999999999";

pub fn vectors_path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(file)
}

/// An encoding, with its type and its fields named as in `verify.py`.
pub fn example(kind: &str, value: &impl Serialize, fields: &Value) -> Value {
    json!({ "bytes": encoded(value), "type": kind, "value": fields })
}

fn request_encodings() -> Vec<Value> {
    let chain = ExportedChain::new(HEADER_VERSION, |_| ());
    let upgrade = chain.upgrade(1);
    let request = approve_request(chain.request(300, "cash", Policy::Assets));
    let network = encoded(&upgrade.request.network);
    let expires_at = "1700000602000";
    let upgrade_fields = json!({ "expires_at": expires_at, "level": "1", "network": network });
    let request_fields = json!({
        "action": { "set_policy": { "namespace": "cash", "policy": "assets" } },
        "expires_at": expires_at,
        "network": network,
        "sequence": "300",
    });
    let hashed = |mut example: Value, context: Context, hash: Hash| {
        example["context"] = context.string().into();
        example["hash"] = hash.to_string().into();
        example
    };
    let approved = |fields: &Value, approvals: &[(String, Signature)]| {
        let approvals = approvals.iter();
        let approvals = approvals.map(|(by, signature)| json!({ "organisation": by, "signature": encoded(signature) }));
        json!({ "approvals": approvals.collect::<Vec<_>>(), "request": fields })
    };
    vec![
        hashed(example("Upgrade", &upgrade.request, &upgrade_fields), Context::UpgradeRequest, upgrade.request.hash()),
        example("ApprovedUpgrade", &upgrade, &approved(&upgrade_fields, &upgrade.approvals)),
        hashed(
            example("GovernanceRequest", &request.request, &request_fields),
            Context::GovernanceRequest,
            request.request.hash(),
        ),
        example("ApprovedGovernanceRequest", &request, &approved(&request_fields, &request.approvals)),
        example("Policy", &Policy::WriteOnce, &json!("write-once")),
        example("Policy", &Policy::Owned, &json!("owned")),
        example("Policy", &Policy::Assets, &json!("assets")),
    ]
}

fn asset_encodings() -> Vec<Value> {
    let alice = account("alice");
    let alice_fields = json!({ "label": null, "owner": { "member": "alice" } });
    let customer = with_label(Owner::Organisation(name("bank")), "customer-17");
    let customer_fields = json!({ "label": "customer-17", "owner": { "organisation": "bank" } });
    let payment = Payment { from: alice.clone(), to: customer.clone(), amount: Amount::new(1250).unwrap() };
    let payment_fields = json!({ "amount": "1250", "payee": customer_fields, "payer": alice_fields });
    let definition =
        AssetDefinition { issuer: alice.clone(), decimals: 18.try_into().unwrap(), cap: Some(Amount::MAX) };
    let definition_fields = json!({ "cap": MAX_AMOUNT, "decimals": "18", "issuer": alice_fields });
    let id = instruction_of(member("alice"), "invoice-17");
    let id_fields = json!({ "id": "invoice-17", "owner": { "member": "alice" } });
    let asset = name("EUR");
    let hold = name("order");
    let deadline = TimeMs(300);
    let instruction = |action, fields| {
        let asset = asset.clone();
        example("Instruction", &Instruction { asset, action }, &json!({ "action": fields, "asset": "EUR" }))
    };
    let balance = |available, held, credit_limit| Balance { available, held, credit_limit };
    vec![
        example("Owner", &alice.owner, &alice_fields["owner"]),
        example("Owner", &customer.owner, &customer_fields["owner"]),
        example("InstructionId", &id, &id_fields),
        instruction(AssetAction::Define(definition.clone()), json!({ "define": definition_fields })),
        instruction(AssetAction::Open(customer.clone()), json!({ "open": customer_fields })),
        instruction(AssetAction::Transfer(payment.clone()), json!({ "transfer": payment_fields })),
        instruction(
            hold_action(payment.clone(), deadline),
            json!({ "hold": { "deadline": "300", "payment": payment_fields } }),
        ),
        instruction(
            AssetAction::Post { hold: hold.clone(), payment: payment.clone() },
            json!({ "post": { "hold": "order", "payment": payment_fields } }),
        ),
        instruction(
            AssetAction::Void { hold, from: alice, to: customer.clone() },
            json!({ "void": { "hold": "order", "payee": customer_fields, "payer": alice_fields } }),
        ),
        example("RecordKey", &RecordKey::Asset(asset.clone()), &json!({ "asset": "EUR" })),
        example(
            "RecordKey",
            &RecordKey::Account(customer, asset.clone()),
            &json!({ "account": { "account": customer_fields, "asset": "EUR" } }),
        ),
        example("RecordKey", &RecordKey::Hold(id), &json!({ "hold": id_fields })),
        example("Definition", &definition, &definition_fields),
        example("Balance", &balance(64, 1, None), &json!({ "available": "64", "credit_limit": null, "held": "1" })),
        example(
            "Balance",
            &balance(-Amount::MAX.units(), 0, Some(Amount::MAX)),
            &json!({ "available": format!("-{MAX_AMOUNT}"), "credit_limit": MAX_AMOUNT, "held": "0" }),
        ),
        example(
            "OpenHold",
            &OpenHold { asset, payment, deadline },
            &json!({ "asset": "EUR", "deadline": "300", "payment": payment_fields }),
        ),
    ]
}

/// Bytes that do not decode as a `T`.
pub fn rejected<T: Serialize + DeserializeOwned>(kind: &str, why: &str, bytes: &[u8]) -> Value {
    assert!(asset::decode::<T>(bytes).is_err(), "{why}");
    json!({ "bytes": hex::encode(bytes), "type": kind, "why": why })
}

fn malformed() -> Vec<Value> {
    let request = |action: (u8, &str, u8)| codec::encode(&(Hash::ZERO, 0_u64, 0_u64, action, 0_u8));
    assert!(Approved::<GovernanceRequest>::decode(&request((0, "cash", 2))).is_ok());
    let request =
        |why, action| rejected::<Approved<GovernanceRequest>>("ApprovedGovernanceRequest", why, &request(action));
    let decimals = codec::encode(&(account("alice"), 19_u8, None::<Amount>));
    vec![
        rejected::<Owner>("Owner", "an empty name", &[0, 0]),
        rejected::<Owner>("Owner", "a name of 65 bytes", &codec::encode(&(0_u8, "é".repeat(32) + "e"))),
        rejected::<Owner>("Owner", "a name that is not UTF-8", &[0, 1, 0xff]),
        rejected::<Owner>("Owner", "an unknown variant", &[2, 1, b'a']),
        rejected::<Owner>("Owner", "a trailing byte", &[0, 1, b'a', 0]),
        rejected::<Amount>("Amount", "zero", &[0]),
        rejected::<Amount>("Amount", "39 digits", &codec::encode(&10_u128.pow(38))),
        rejected::<Amount>("Amount", "a padded varint", &[0x81, 0]),
        rejected::<AssetDefinition>("Definition", "19 decimal places", &decimals),
        rejected::<Instruction>("Instruction", "an unknown action", &codec::encode(&("EUR", 6_u8, account("alice")))),
        rejected::<Upgrade>("Upgrade", "a level of 33 bits", &codec::encode(&(Hash::ZERO, 1_u64 << 32, 0_u64))),
        request("an unknown action", (1, "cash", 2)),
        request("an invalid namespace", (0, "Cash", 2)),
        request("an unknown policy", (0, "cash", 3)),
    ]
}

/// A transaction, and how a reader of its receipt words the instructions in it.
pub fn reading(why: &str, operations: &[Operation]) -> Value {
    let words = Vec::from_iter(asset::instructions_in(operations).iter().map(ToString::to_string));
    json!({ "operations": Vec::from_iter(operations.iter().map(encoded)), "why": why, "words": words })
}

fn readings() -> Vec<Value> {
    let definition =
        AssetDefinition { issuer: account("mint"), decimals: 2.try_into().unwrap(), cap: Amount::new(100_000).ok() };
    let guards = |space, asset| asset::guards(&namespace(space), &name(asset), &definition).unwrap();
    let [policy, defined] = guards("cash", "EUR");
    let put = |owner, id, action| instruct(member(owner), id, "EUR", action);
    let customer = with_label(Owner::Organisation(name("bank")), "customer-17");
    let hold = name("order");
    let deadline = TimeMs(300);
    let from = account("alice");
    let to = account("bob");
    let reserved = payment("alice", "bob", 5);
    let pay = put("alice", "invoice-17", AssetAction::Transfer(payment("alice", "bob", 1250)));
    let every_action = vec![
        put("mint", "1", AssetAction::Define(definition.clone())),
        instruct(customer.owner.clone(), "2", "EUR", AssetAction::Open(customer)),
        put("mint", "3", AssetAction::Transfer(payment("mint", "alice", 10_000))),
        put("alice", "order", hold_action(reserved.clone(), deadline)),
        put("bob", "4", AssetAction::Post { hold: hold.clone(), payment: reserved }),
        put("bob", "5", AssetAction::Void { hold, from, to }),
        fixture::put("cash", "not", "an instruction"),
        policy.clone(),
        defined.clone(),
    ];
    let [_, other_asset] = guards("cash", "USD");
    let [other_policy, other_namespace] = guards("coins", "EUR");
    let imitation = "EUR\" from alice to bob (id 17, \\ \u{202e}\n\u{20ac})";
    let labelled = with_label(member("carol"), imitation);
    let hold = name(imitation);
    let from = labelled.clone();
    let to = labelled.clone();
    let post = AssetAction::Post {
        hold: hold.clone(),
        payment: Payment { from: labelled.clone(), ..payment("carol", "bob", 1) },
    };
    let imitations = [post, AssetAction::Void { hold, from, to }, AssetAction::Open(labelled)];
    let imitations = imitations.map(|action| instruct(member("carol"), imitation, imitation, action));
    let imitations: Vec<_> = imitations.into_iter().chain(guards("cash", imitation)).collect();
    vec![
        reading("a payment with both guards", &[pay.clone(), policy.clone(), defined.clone()]),
        reading("every action", &every_action),
        reading("names that imitate the sentence", &imitations),
        reading("no guard", std::slice::from_ref(&pay)),
        reading("the definition guard is for another asset", &[pay.clone(), policy.clone(), other_asset]),
        reading("the definition guard is for another namespace", &[pay.clone(), policy, other_namespace]),
        reading("the policy guard is for another namespace", &[pay, other_policy, defined]),
    ]
}

/// A chain with an upgrade, the three policies, every action, a hand-over, and a refusal by each policy.
fn chain() -> ExportedChain {
    let mut chain = ExportedChain::with_policies(HEADER_VERSION);
    let alice = |id, action| (ALICE, instruct(member("alice"), id, "EUR", action));
    let bob = |id, action| (BOB, instruct(member("bob"), id, "EUR", action));
    let deadline = chain.next_time().plus(60_000);
    let hold = |units| hold_action(payment("bob", "alice", units), deadline);
    let definition = issued_by(account("alice"));
    chain.send([
        alice("define", AssetAction::Define(definition)),
        bob("open", AssetAction::Open(account("bob"))),
        alice("issue", AssetAction::Transfer(payment("alice", "bob", 1000))),
        bob("posted", hold(300)),
        bob("voided", hold(200)),
        bob("open-hold", hold(100)),
        bob("overdraft", AssetAction::Transfer(payment("bob", "alice", 401))),
        (ALICE, fixture::put("notary", "contract", "hash")),
        (ALICE, put_bytes("deeds.owner", b"plot", &member("alice").encode())),
        (ALICE, fixture::put("deeds", "plot", "deed")),
    ]);
    chain.send([
        alice("post", post_action("posted", payment("bob", "alice", 250))),
        alice("void", void_action("voided", account("bob"), account("alice"))),
        (BOB, fixture::put("notary", "contract", "other")),
        (ALICE, put_bytes("deeds.owner", b"plot", &member("bob").encode())),
        (ALICE, fixture::delete("deeds", "plot")),
    ]);
    chain.end_with(Vec::new());
    chain
}

#[test]
fn the_vectors_of_level_1_are_unchanged() {
    let vectors = json!({
        "about": "Examples for section 21 of FORMAT.md. Bytes are in hex, and numbers are decimal strings. In a chain, \
                  `details` maps HEIGHT.POSITION to a detail, and `state` maps a namespace and a key to the final \
                  version and value.",
        "chains": [chain().to_json()],
        "encodings": ([request_encodings(), asset_encodings()].concat()),
        "malformed": malformed(),
        "readings": readings(),
    });
    assert_unchanged(FILE, vectors);
}

/// Compares `vectors` with a file of this crate, which it writes first if `UPDATE_VECTORS` is set.
pub fn assert_unchanged(file: &str, mut vectors: Value) {
    // Another crate of a build may make `serde_json` keep the order of insertion.
    vectors.sort_all_objects();
    let made = serde_json::to_string_pretty(&vectors).unwrap() + "\n";
    if std::env::var_os("UPDATE_VECTORS").is_some() {
        fs::write(vectors_path(file), &made).unwrap();
    }
    let kept = fs::read_to_string(vectors_path(file)).unwrap();
    for (line, (kept, made)) in (1..).zip(kept.lines().zip(made.lines())) {
        assert_eq!(kept, made, "{file}, line {line}: the level has changed");
    }
    assert_eq!(kept.len(), made.len());
}

#[test]
fn the_verifier_agrees_with_the_vectors_of_level_1() {
    assert_verifier_agrees(FILE);
}

pub fn assert_verifier_agrees(file: &str) {
    if !python::is_there() {
        return;
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/independent/verify_level_1.py");
    let mut python = Command::new("python3");
    let Output { status, stderr, .. } = python.arg("-B").arg(script).arg(vectors_path(file)).output().unwrap();
    assert!(status.success(), "{}", String::from_utf8_lossy(&stderr));
}
