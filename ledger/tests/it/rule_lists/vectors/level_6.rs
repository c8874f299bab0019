//! `vectors-level-6.json`: an example of every encoding, sentence, function and detail in section 30 of `FORMAT.md`.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_fixtures::linked::{Ledger, SPREAD, pay, set_rules, shard, stored};
use quipu_ledger::asset::{self, Allowance, Amount, AssetAction, Grant, Instruction, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::governance::{GovernanceAction, GovernanceRequest, Level};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Owner;
use quipu_ledger::shard::{Bucket, DiscardStep, GiveUp, Ring, ShardRecord, stored_key};
use quipu_ledger::step::Step;
use serde_json::{Value, json};

use crate::fixture::{START, delete, put};
use crate::generated::chain::{encoded, instruct};
use crate::generated::level_4::refund;
use crate::generated::names::*;
use crate::policies::spec::has_python;
use crate::policies::spec_vectors::{
    assert_unchanged, assert_verifier_agrees, example, reading, rejected, vectors_path,
};
use crate::rule_lists::expressions::steps::send_at_budget;
use crate::rule_lists::expressions::{evaluated_at, judged, rule_on, run_script};
use crate::rule_lists::{FAILED, PASS, assert_block};

const FILE: &str = "vectors-level-6.json";
const DEADLINE: TimeMs = TimeMs(1_800_000_000_000);

/// One expression on each line.
const EXPRESSIONS: &str = r"[sha256('abc'), sha256(b''), sha256('éé')]
sha256(1)
['AzÉ'.lowerAscii(), 'Azé'.upperAscii()]
b'A'.lowerAscii()
[[].sum(), doc.items.sum(), [1, doc.price].sum()]
[9223372036854775807, 1, -1].sum()
[decimal('1e38')].sum()
['a'].sum()
[[].distinct(), ['a', decimal(1), true, 1, b'a', 'a'].distinct()]
[1, null].distinct()
changes('default', '')
paid('cash', 'EUR', {'owner': 'member:bob', 'label': null}, 'sale')
'ab_xyx'.matches('^[a-z_]{2,8}(x|y)*$')
'7 bytes'.matches('(?:[a-éöü_]{2}){2}')
'a'.matches('^[A-Za-z0-9 .,:/-]{1,140}$')
''.matches('[äöüß]{256}')
''.matches('^[äöüß]{256}')
''.matches('(?i)a')";

fn lists() -> Vec<Value> {
    let checks = [
        "memo == ''",
        "[1].all(memo, memo == new.memo)",
        "true || [].sum()",
        "key.matches('(?:a)')",
        "key.matches('[(?:]')",
        "key.matches('[abc]{256}')",
        "key.matches('^[abc]{256}')",
    ];
    let mut lists = Vec::from(checks.map(|check| judged(check, 7, "")));
    lists.extend([0, 8, 16, 32, 33, 64, 95, 128].map(|on| judged("true", on, "")));
    lists.extend([32, 64].map(|on| judged("true", on, "a")));
    lists
}

/// An allowance on Alice's account. A limit of 0 gives a revocation.
fn allow(spender: Owner, limit: u128, deadline: TimeMs) -> AssetAction {
    let account = account("alice");
    let grant = Amount::new(limit).ok().map(|limit| Grant { limit, deadline });
    AssetAction::Allow { account, spender, grant }
}

fn draw(from: &str, units: u128) -> AssetAction {
    AssetAction::Draw(payment(from, "carol", units))
}

fn bank() -> Owner {
    Owner::Organisation(name("bank"))
}

fn give_up(before: ShardRecord, buckets: &[Bucket]) -> GovernanceAction {
    GovernanceAction::GiveUp(Box::new(GiveUp {
        namespace: namespace(SPREAD),
        before,
        buckets: buckets.iter().copied().collect(),
        sent: 5,
        received: vec![(NetworkId(Hash::ZERO), 3)],
    }))
}

fn discard(done: &[Bucket], rest: &[Bucket]) -> Step {
    Step::Discard(DiscardStep { namespace: namespace(SPREAD), done: done.into(), rest: rest.iter().copied().collect() })
}

fn asset_encodings() -> Vec<Value> {
    let [alice, carol] = ["alice", "carol"].map(|owner| json!({ "label": null, "owner": { "member": owner } }));
    let bob = json!({ "member": "bob" });
    let terms = json!({ "deadline": "1800000000000", "limit": "10000" });
    let allowing =
        |spender: &Value, grant: &Value| json!({ "allow": { "account": alice, "grant": grant, "spender": spender } });
    let instruction = |action, fields: Value| {
        let asset = name("EUR");
        let fields = json!({ "action": fields, "asset": "EUR" });
        example("Instruction", &Instruction { asset, action }, &fields)
    };
    let record = |left: u128| {
        let fields = json!({ "deadline": terms["deadline"], "left": left.to_string() });
        example("Allowance", &Allowance { left, deadline: DEADLINE }, &fields)
    };
    vec![
        instruction(allow(member("bob"), 10_000, DEADLINE), allowing(&bob, &terms)),
        instruction(allow(bank(), 10_000, DEADLINE), allowing(&json!({ "organisation": "bank" }), &terms)),
        instruction(allow(member("bob"), 0, DEADLINE), allowing(&bob, &Value::Null)),
        instruction(draw("alice", 3000), json!({ "draw": { "amount": "3000", "payee": carol, "payer": alice } })),
        example(
            "RecordKey",
            &RecordKey::Allowance(account("alice"), name("EUR"), member("bob")),
            &json!({ "allowance": { "account": alice, "asset": "EUR", "spender": bob } }),
        ),
        record(7000),
        record(0),
    ]
}

fn shard_encodings() -> Vec<Value> {
    let buckets = [1, 300, 4095].map(|number| Bucket::all().nth(number).unwrap());
    let before = ShardRecord { serving: buckets.into_iter().collect(), sent: 2, outgoing: None, received: Vec::new() };
    let request = GovernanceRequest {
        network: Ledger::founded(0).network(),
        sequence: 3,
        expires_at: START,
        action: give_up(before, &buckets[1..]),
    };
    let fields = json!({
        "action": { "give_up": {
            "before": { "outgoing": null, "received": [], "sent": "2", "serving": ["1", "300", "4095"] },
            "buckets": ["300", "4095"],
            "namespace": SPREAD,
            "received": [{ "network": encoded(&Hash::ZERO), "number": "3" }],
            "sent": "5",
        } },
        "expires_at": "1700000000000",
        "network": encoded(&request.network),
        "sequence": "3",
    });
    let mut hashed = example("SystemRequest", &request, &fields);
    hashed["context"] = Context::GovernanceRequest.string().into();
    hashed["hash"] = request.hash().to_string().into();
    let fields = json!({ "discard": { "done": ["300"], "namespace": SPREAD, "rest": ["4095"] } });
    vec![hashed, example("SystemStep", &discard(&buckets[1..2], &buckets[2..]), &fields)]
}

fn malformed() -> Vec<Value> {
    let instruction = |why, bytes: Vec<u8>| rejected::<Instruction>("Instruction", why, &bytes);
    let granting = |limit: u128| codec::encode(&("EUR", 12_u8, account("alice"), bank(), Some((limit, DEADLINE))));
    assert!(asset::decode::<Instruction>(&granting(1)).is_ok());
    let discarding = |count| codec::encode(&discard(&Vec::from_iter(Bucket::all().take(count)), &[]));
    let decodes = |count| codec::decode::<Step>(&discarding(count), 4096).is_ok();
    assert_eq!([64, 65].map(decodes), [true, false]);
    vec![
        instruction("a limit of zero", granting(0)),
        instruction("a limit of 39 digits", granting(10_u128.pow(38))),
        instruction("an unknown action", codec::encode(&("EUR", 14_u8, payment("alice", "bob", 1)))),
        rejected::<Step>("SystemStep", "65 buckets that are done", &discarding(65)),
    ]
}

fn readings() -> Vec<Value> {
    let guards = asset::guards(&namespace("cash"), &name("EUR"), &issued_by(account("mint"))).unwrap();
    let actions = |spender: Owner| {
        [
            instruct(member("alice"), "1", "EUR", allow(spender.clone(), 10_000, DEADLINE)),
            instruct(member("alice"), "2", "EUR", allow(spender.clone(), 0, DEADLINE)),
            instruct(spender, "3", "EUR", draw("alice", 3000)),
        ]
    };
    let guarded = |why, puts: &[Operation]| reading(why, &[puts, &guards].concat());
    vec![
        guarded("every action", &actions(member("bob"))),
        reading("no guard", &actions(member("bob"))),
        guarded("an organisation as the spender", &actions(bank())),
        guarded("a spender that needs quotes", &actions(member("bob on the account \"x\"\n"))),
        guarded("a draw on the issuer's account", &[instruct(bank(), "1", "EUR", draw("mint", 3000))]),
    ]
}

/// What level 5 refuses, and a list of that level whose pattern costs 8,256 steps there and 2,064 at level 6.
fn upgrade(ledger: &mut Ledger) {
    let bucket = [Bucket::of(b"stale")];
    let refused = [
        (vec![ledger.instruction(ALICE, allow(bank(), 0, DEADLINE))], Err("malformed")),
        (vec![ledger.instruction(ALICE, draw("bob", 1))], Err("malformed")),
        (ledger.request(0, set_rules("default", [rule_on(32, "new", "true")])), Err("malformed")),
        (ledger.request(0, give_up(ledger.shard_record(SPREAD), &bucket)), Err("read_only")),
        (ledger.operations(&discard(&bucket, &[])), Err("malformed")),
    ];
    assert_block(ledger, &refused);
    ledger.enforce("default", &format!("'{}'.matches('[abc]{{128}}')", "a".repeat(128)));
    assert_eq!(ledger.send(ALICE, [put("default", "coin/1", "10")]), FAILED);
    ledger.upgrade(Level::APPLICATIONS);
    assert_eq!(ledger.send(ALICE, [put("default", "coin/1", "10")]), PASS);
}

fn use_rules(ledger: &mut Ledger) {
    let balanced = "changes('default', 'coin/').map(c, c.new == null ? -c.old : c.new).sum() == 0";
    let coins = [put("default", "coin/2", "4"), delete("default", "coin/1"), put("default", "coin/3", "6")];
    send_at_budget(ledger, "default", &[(32, balanced)], &coins);
    let rules = [
        rule_on(8, "claim", "new.owner == 'member:' + sender.member"),
        rule_on(16, "fee", "paid('cash', 'EUR', {'owner': 'member:carol', 'label': null}, key) == 2"),
    ];
    assert_eq!(ledger.approve(set_rules("deeds", rules)), PASS);
    let owner = |name| put_bytes("deeds.owner", b"field", &member(name).encode());
    let cases = [
        (vec![owner("bob")], FAILED),
        (vec![owner("alice"), put("default", "coin/4", "5"), delete("default", "coin/2")], FAILED),
        (vec![owner("alice")], PASS),
        (vec![owner("bob"), pay("field", "alice", "carol", 1)], FAILED),
        (vec![owner("bob"), pay("field", "alice", "carol", 2)], PASS),
    ];
    assert_block(ledger, &cases);
}

fn use_allowances(ledger: &mut Ledger) {
    let own = |id, action| vec![instruct(member("alice"), id, "EUR", action)];
    let grant = |id, limit| own(id, allow(member("bob"), limit, DEADLINE));
    let drawn = |id, from, units| vec![instruct(member("bob"), id, "EUR", draw(from, units))];
    assert_eq!(ledger.send(ALICE, grant("1", 30)), Err("allowances_off"));
    assert_eq!(ledger.approve(set_rules("cash", [rule_on(64, "limit", "new.limit <= 30")])), PASS);
    let mut refunded = refund("1", "carol", "alice", 5);
    if let AssetAction::Refund { original, .. } = &mut refunded {
        original.owner = member("bob");
    }
    let cases = [
        (ALICE, grant("1", 31), FAILED),
        (ALICE, own("1", allow(bank(), 1, ledger.chain.next_time())), Err("deadline_passed")),
        (ALICE, grant("1", 30), PASS),
        (BOB, drawn("1", "dave", 1), Err("unknown_owner")),
        (BOB, drawn("1", "alice", 20), PASS),
        (CAROL, vec![ledger.instruction(CAROL, refunded)], PASS),
        (BOB, drawn("2", "alice", 11), Err("exceeds_allowance")),
        (ALICE, grant("2", 0), PASS),
        (BOB, drawn("2", "alice", 1), Err("no_allowance")),
        (ALICE, grant("3", 7), PASS),
        (BOB, drawn("2", "alice", 7), PASS),
    ];
    let verdicts = ledger.run(cases.clone().map(|(sender, operations, _)| (sender, operations)));
    assert_eq!(verdicts, cases.map(|(.., verdict)| verdict));
}

fn give_up_a_bucket(ledger: &mut Ledger) {
    let bucket = [Bucket::of(b"stale")];
    let write = vec![stored(SPREAD, "stale", "1")];
    let namespace = namespace(SPREAD);
    let key = stored_key(b"stale");
    let deleting = [ledger.operations(&discard(&[], &bucket)), vec![Operation::Delete { namespace, key }]].concat();
    let last = ledger.operations(&discard(&bucket, &[]));
    let cases = [
        (write.clone(), PASS),
        (ledger.request(0, give_up(ledger.shard_record(SPREAD), &bucket)), PASS),
        (write, Err("wrong_shard")),
        (last.clone(), Err("out_of_turn")),
    ];
    assert_block(ledger, &cases);
    assert_block(ledger, &[(deleting, PASS), (last.clone(), Err("not_empty"))]);
    assert_block(ledger, &[(last, PASS)]);
}

fn chain() -> Value {
    let mut ledger = Ledger::at_level(0, Level::RULES);
    let ring = Ring::new(vec![ledger.network()]);
    shard(std::slice::from_mut(&mut ledger), SPREAD, &ring, &ring);
    for part in [upgrade, use_rules, use_allowances, give_up_a_bucket] {
        part(&mut ledger);
    }
    ledger.chain.finish();
    ledger.chain.to_json()
}

#[test]
fn the_vectors_of_level_6_are_unchanged_and_the_verifier_agrees() {
    let doc = r#"{"price": 12.50, "items": [1, 2, 3]}"#;
    let encodings = [asset_encodings(), shard_encodings()].concat();
    let vectors = json!({
        "about": "Examples for section 30 of FORMAT.md, in the form of vectors-level-5.json. A bucket set is shown as the \
                  list of its buckets. Each of `lists` is a rule list with one rule, and the lowest `level` at which it \
                  is valid, or null.",
        "chains": [chain()],
        "encodings": encodings,
        "expressions": Vec::from_iter(EXPRESSIONS.lines().map(|source| evaluated_at(6, source, doc, 4_000))),
        "lists": lists(),
        "malformed": malformed(),
        "readings": readings(),
    });
    assert_unchanged(FILE, vectors);
    assert_verifier_agrees(FILE);
    if has_python() {
        run_script(&["check", vectors_path(FILE).to_str().unwrap()]);
    }
}
