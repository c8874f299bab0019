//! `vectors-level-4.json`: an example of every encoding, sentence and detail in section 25 of `FORMAT.md`.
//!
//! `UPDATE_VECTORS=1 cargo test --release -p quipu-ledger --test it payments::vectors` writes the file. Use that only
//! to add examples: the existing ones stand for chains that users have.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_fixtures::linked::Ledger;
use quipu_ledger::asset::{self, AccountStatus, Amount, AssetAction, Instruction, Payment, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::governance::{GovernanceAction, GovernanceRequest, Level};
use quipu_ledger::operation::{Condition, Operation};
use serde_json::{Value, json};

use crate::generated::chain::{encoded, instruct};
use crate::generated::level_4::*;
use crate::generated::names::*;
use crate::generated::names::{issued_by, member, require_bytes, with_label};
use crate::policies::spec_vectors::{MAX_AMOUNT, assert_unchanged, assert_verifier_agrees, example, reading, rejected};
use crate::policies::store_chain::instruction_id;

const FILE: &str = "vectors-level-4.json";

fn account_fields(owner: &str) -> Value {
    json!({ "label": null, "owner": { "member": owner } })
}

/// Every form of every new action, with its sender and its fields.
fn actions() -> [(&'static str, AssetAction, Value); 10] {
    let [alice, bob, court, mint, bank] = ["alice", "bob", "court", "mint", "bank"].map(account_fields);
    let freezing = |status: Option<&str>| json!({ "freeze": { "account": alice, "status": status } });
    let taking = |issued: Option<&str>| {
        let fields = json!({ "from": mint, "issued": issued, "limit": MAX_AMOUNT, "to": bank });
        json!({ "take_over": fields })
    };
    let refunding = json!({
        "original": { "id": "invoice-17", "owner": alice["owner"] },
        "payment": { "amount": "250", "payee": alice, "payer": bob },
    });
    [
        ("mint", freeze("alice"), freezing(Some("frozen"))),
        ("mint", freeze_debits("alice"), freezing(Some("debits_frozen"))),
        ("mint", unfreeze("alice"), freezing(None)),
        ("mint", order("alice", "court", 500), json!({ "order": { "amount": "500", "payee": court, "payer": alice } })),
        ("alice", close("alice"), json!({ "close": alice })),
        ("bob", refund("invoice-17", "bob", "alice", 250), json!({ "refund": refunding })),
        ("mint", nominate("bank"), json!({ "nominate": bank })),
        ("mint", AssetAction::Nominate(None), json!({ "nominate": null })),
        ("bank", take_over("mint", "bank", 10_000), taking(Some("10000"))),
        ("bank", take_over("mint", "bank", 0), taking(None)),
    ]
}

fn request_encoding() -> Value {
    let request = GovernanceRequest {
        network: NetworkId(Hash::ZERO),
        sequence: 300,
        expires_at: TimeMs(1_700_000_602_000),
        action: GovernanceAction::AllowControls(namespace("cash")),
    };
    let fields = json!({
        "action": { "allow_controls": { "namespace": "cash" } },
        "expires_at": "1700000602000",
        "network": encoded(&request.network),
        "sequence": "300",
    });
    let mut example = example("SystemRequest", &request, &fields);
    example["context"] = Context::GovernanceRequest.string().into();
    example["hash"] = request.hash().to_string().into();
    example
}

fn encodings() -> Vec<Value> {
    let instructions = actions().map(|(_, action, fields)| {
        let asset = name("EUR");
        let fields = json!({ "action": fields, "asset": "EUR" });
        example("Instruction", &Instruction { asset, action }, &fields)
    });
    let keys = [
        (
            RecordKey::Status(account("alice"), name("EUR")),
            json!({ "status": { "account": account_fields("alice"), "asset": "EUR" } }),
        ),
        (RecordKey::Issuer(name("EUR")), json!({ "issuer": "EUR" })),
        (RecordKey::Nominee(name("EUR")), json!({ "nominee": "EUR" })),
        (
            RecordKey::Refunded(instruction_id("alice", "invoice-17")),
            json!({ "refunded": { "id": "invoice-17", "owner": { "member": "alice" } } }),
        ),
    ];
    let mut examples = vec![request_encoding()];
    examples.extend(instructions);
    examples.extend(keys.map(|(key, fields)| example("RecordKey", &key, &fields)));
    examples.extend([
        example("AccountStatus", &AccountStatus::DebitsFrozen, &json!("debits_frozen")),
        example("AccountStatus", &AccountStatus::Frozen, &json!("frozen")),
        example("AccountStatus", &AccountStatus::Closed, &json!("closed")),
        example("Account", &account("bank"), &account_fields("bank")),
        example("Amount", &Amount::new(250).unwrap(), &json!("250")),
    ]);
    examples
}

fn malformed() -> Vec<Value> {
    let instruction = |why, bytes: Vec<u8>| rejected::<Instruction>("Instruction", why, &bytes);
    let taking =
        |issued: u8, limit: u8| codec::encode(&("EUR", 11_u8, account("mint"), account("bank"), Some(issued), limit));
    assert!(asset::decode::<Instruction>(&taking(1, 1)).is_ok());
    vec![
        instruction("a freeze that closes", codec::encode(&("EUR", 6_u8, account("alice"), Some(2_u8)))),
        instruction("an issued amount of zero", taking(0, 1)),
        instruction("a limit of zero", taking(1, 0)),
        instruction("an unknown action", codec::encode(&("EUR", 12_u8, account("alice")))),
        rejected::<RecordKey>("RecordKey", "an unknown variant", &codec::encode(&(7_u8, "EUR"))),
        rejected::<AccountStatus>("AccountStatus", "an unknown status", &[3]),
    ]
}

/// Instructions in which every name has the greatest length and needs quotes. The refund is the longest of all.
fn with_long_names() -> Vec<Operation> {
    let long = format!("{:\"<64}", "x, ordered by the issuer\n");
    let labelled = || with_label(member(&long), &long);
    let original = instruction_id(&long, &long);
    let amount = Amount::MAX;
    let actions = [
        AssetAction::Refund { original, payment: Payment { from: labelled(), to: labelled(), amount } },
        freeze(&long),
        close(&long),
        nominate(&long),
        take_over(&long, &long, 1),
    ];
    actions.map(|action| instruct(member("bob"), "1", &long, action)).into()
}

fn readings() -> Vec<Value> {
    let definition = issued_by(account("mint"));
    let guards = asset::guards(&namespace("cash"), &name("EUR"), &definition).unwrap();
    let issuer = |space, asset, owner| asset::issuer_guard(&namespace(space), &name(asset), &account(owner)).unwrap();
    let put = |owner, action| instruct(member(owner), "1", "EUR", action);
    let every_action = actions().map(|(owner, action, _)| put(owner, action));
    let payments = ["mint", "bank"].map(|payer| put(payer, AssetAction::Transfer(payment(payer, "alice", 1250))));
    let guarded = |why, puts: &[Operation], further: &[Operation]| reading(why, &[puts, &guards, further].concat());
    let [bank, court] = ["bank", "court"].map(|owner| issuer("cash", "EUR", owner));
    let no_account = require_bytes(bank.namespace().as_str(), bank.key(), Condition::Value(codec::encode(&definition)));
    vec![
        guarded("every action", &every_action, &[]),
        reading("no guard", &every_action),
        reading("the longest names", &with_long_names()),
        reading("only the issuer guard", &[payments[1].clone(), bank.clone()]),
        guarded("the first issuer guard that decodes", &payments, &[no_account, bank, court.clone()]),
        guarded(
            "issuer guards for another asset and namespace",
            &payments,
            &[issuer("cash", "USD", "bank"), issuer("coins", "EUR", "bank")],
        ),
        guarded("a take-over names the issuer before it", &[put("court", take_over("bank", "court", 1))], &[court]),
    ]
}

/// A chain with every new action, record and detail. Carol has issued 100 each to Alice and Bob before the upgrade.
fn chain() -> Value {
    let mut ledger = Ledger::at_level(0, Level::POLICIES);
    assert_eq!(ledger.act(CAROL, freeze("alice")), Err("malformed"));
    ledger.upgrade(Level::PAYMENTS);
    assert_eq!(ledger.act(CAROL, freeze("alice")), Err("no_controls"));
    let verdicts = ["deeds", "cash"].map(|space| ledger.approve(GovernanceAction::AllowControls(namespace(space))));
    assert_eq!(verdicts, [Err("not_assets"), Ok(())]);
    for (sender, action, verdict) in [
        (ALICE, refund("define", "alice", "carol", 1), Err("unknown_payment")),
        (ALICE, refund("bob", "alice", "carol", 1), Err("refund_mismatch")),
        (ALICE, refund("alice", "alice", "carol", 70), Ok(())),
        (ALICE, refund("alice", "alice", "carol", 31), Err("exceeds_payment")),
        (CAROL, order("alice", "bob", 5), Err("not_frozen")),
        (CAROL, freeze("dave"), Err("unknown_account")),
        (CAROL, freeze_debits("alice"), Ok(())),
        (ALICE, close("alice"), Err("account_frozen")),
        (CAROL, order("alice", "bob", 5), Ok(())),
        (CAROL, close("carol"), Err("account_not_empty")),
        (CAROL, nominate("bob"), Ok(())),
        (BOB, take_over("carol", "bob", 200), Err("issuer_mismatch")),
        (BOB, take_over("carol", "bob", 130), Ok(())),
        (CAROL, unfreeze("alice"), Err("not_owner")),
        (CAROL, close("carol"), Ok(())),
        (BOB, unfreeze("carol"), Err("account_closed")),
        (BOB, nominate("alice"), Ok(())),
    ] {
        assert_eq!(ledger.act(sender, action), verdict);
    }
    ledger.chain.finish();
    ledger.chain.to_json()
}

#[test]
fn the_vectors_of_level_4_are_unchanged_and_the_verifier_agrees() {
    let vectors = json!({
        "about": "Examples for section 25 of FORMAT.md, in the form of vectors-level-1.json.",
        "chains": [chain()],
        "encodings": encodings(),
        "malformed": malformed(),
        "readings": readings(),
    });
    assert_unchanged(FILE, vectors);
    assert_verifier_agrees(FILE);
}
