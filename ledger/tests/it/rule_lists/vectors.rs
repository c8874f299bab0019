//! `vectors-level-5.json`: examples for sections 26 and 27 of `FORMAT.md`.
//!
//! `UPDATE_VECTORS=1 cargo test --release -p quipu-ledger --test it rule_lists::vectors` writes the file. Use that only
//! to add examples: the existing ones stand for chains that users have.

mod level_6;

use quipu_crypto::hash::Context;
use quipu_fixtures::linked::{Ledger, pay, rule, set_rules};
use quipu_ledger::cel::Budget;
use quipu_ledger::codec;
use quipu_ledger::governance::{GovernanceRequest, Level};
use quipu_ledger::operation::Condition::Present;
use quipu_ledger::rule_list::{NamedRule, RuleList};
use serde_json::{Value, json};

use super::expressions::{evaluated, run_script};
use super::{FAILED, PASS, UNDECLARED, assert_block};
use crate::fixture::{START, delete, put, require};
use crate::generated::chain::encoded;
use crate::policies::spec::has_python;
use crate::policies::spec_vectors::{assert_unchanged, assert_verifier_agrees, example, rejected, vectors_path};

const FILE: &str = "vectors-level-5.json";

/// One expression on each line.
const EXPRESSIONS: &str = r#"[null, true, -0x10, 010, '\xe9\u00e9\351', b'\xe9é', r'\n', """'""", type(int)] // comment
{'b': 1, 2: 2, true: 3, 'a': 4, -1: 5}.map(k, k)
{1: 0, true: 0} != {'a': 0}
{'a': 1, 'a': 2}
[doc.price, doc['items'][decimal('1.0')], has(doc.a_field_with_a_long_name)]
doc.absent
[1 + 2 * 3, -7 / 2, -7 % 2, --1]
-9223372036854775808 % -1
9223372036854775807 + 1
[doc.price * 8, doc.price - decimal('12.5'), int(-doc.price), string(decimal('1e-40'))]
decimal('1e37') + 0
decimal('1e38') + 0
decimal('99999999999999999999999999999999999999') + 1
decimal('1e400') * 10
doc.price / 2
[2 == decimal('2.0'), 1 == true, 'a' == b'a', '\uffff' < '😀', false < true, doc == 1]
1 < 'a'
[2 in doc.items, 'price' in doc, doc.items + [[]], 'sixteen bytes: a' + 'b']
[1 / 0 == 1 || true, 1 && false, true ? 1 : 1 / 0]
1 / 0 == 1 || false
[[0, 1].exists(x, 1 / x == 1), doc.items.all(x, x > 1), doc.items.exists_one(x, true), doc.filter(x, x < 'j')]
[size('é😀'), bytes('é').size(), 'ab'.contains(''), 'ab'.startsWith('b'), 'ab'.endsWith('b'), 'aaa'.split('aa')]
[int('+007'), bool('t'), string(b'a'), dyn(decimal(100))]
string(b'\xff')
'ab_xyx'.matches('^[a-z_]{2,8}(x|y)*$')
['a\n'.matches('a$'), '٣'.matches(r'\d'), '\v'.matches(r'\s'), '\n'.matches('.'), '\n'.matches('[^a]')]
'a text of thirty-one bytes: abc'.matches('a{256}') || true
[unix_ms('2000-02-29'), unix_ms('1969-12-31T23:59:59.9999Z'), unix_ms('0001-01-01T00:00:00+23:59')]
unix_ms('1900-02-29')
1.5
1u
timestamp('2000-01-01T00:00:00Z')
'a'.matches('a+?')"#;

/// One JSON text on each line.
const DOCUMENTS: &str = r#"[-0, 1.0, 0e999, 9223372036854775808, "\ud83d\ude00", {"b": null, "a": []}]
{"a": 1, "\u0061": 2}
"\ud83d"
1e401
1.00000000000000000000000000000000000001
NaN"#;

fn expressions() -> Vec<Value> {
    let expressions = EXPRESSIONS.lines().map(|source| (source, r#"{"price": 12.50, "items": [1, 2, 3]}"#));
    let cases = expressions.chain(DOCUMENTS.lines().map(|doc| ("doc", doc)));
    cases.map(|(source, doc)| evaluated(source, doc, Budget::new(1_000))).collect()
}

fn reference() -> NamedRule {
    NamedRule {
        prefix: b"item/".to_vec(),
        on: 3,
        message: "Name an order.".to_owned(),
        ..rule("order", "get('notary', new.order) != null")
    }
}

fn encodings() -> [Value; 3] {
    let NamedRule { name, check, message, .. } = reference();
    let rules = json!([{ "name": name, "prefix": "6974656d2f", "on": "3", "check": check, "message": message }]);
    let network = Ledger::founded(0).network();
    let request =
        GovernanceRequest { network, sequence: 3, expires_at: START, action: set_rules("default", [reference()]) };
    let fields = json!({
        "action": { "set_rules": { "namespace": "default", "rules": rules } },
        "expires_at": "1700000000000",
        "network": encoded(&network),
        "sequence": "3",
    });
    let mut hashed = example("SystemRequest", &request, &fields);
    hashed["context"] = Context::GovernanceRequest.string().into();
    hashed["hash"] = request.hash().to_string().into();
    [
        example("RuleList", &RuleList::default(), &json!([])),
        example("RuleList", &RuleList(vec![reference()]), &rules),
        hashed,
    ]
}

fn chain() -> Value {
    let mut ledger = Ledger::at_level(0, Level::PAYMENTS);
    // The second rule takes 1,023 steps for `item/1` and 1,025 for `item/2`. Their deletes have 1,024.
    let costly = NamedRule { on: 4, ..rule("costly", "!old.note.matches('a{8}')") };
    let action = set_rules("default", [reference(), costly]);
    assert_eq!(ledger.approve(action.clone()), Err("malformed"));
    ledger.upgrade(Level::RULES);
    assert_eq!(ledger.approve(action), PASS);
    ledger.enforce("cash", "!has(new.amount) || new.amount <= 10");
    let item = |key, length| put("default", key, &format!(r#"{{"order":"o","note":"{}"}}"#, "b".repeat(length)));
    let cases = [
        (vec![item("item/1", 0)], UNDECLARED),
        (vec![item("item/1", 0), put("notary", "o", "{}")], FAILED),
        (vec![put("notary", "o", "{}"), item("item/1", 459)], PASS),
        (vec![item("item/2", 460), require("notary", "o", Present)], PASS),
        (vec![delete("default", "item/1")], PASS),
        (vec![delete("default", "item/2")], FAILED),
        (vec![pay("paid", "alice", "bob", 11)], FAILED),
        (vec![pay("paid", "alice", "bob", 10)], PASS),
    ];
    assert_block(&mut ledger, &cases);
    ledger.chain.finish();
    ledger.chain.to_json()
}

#[test]
fn the_vectors_of_level_5_are_unchanged_and_the_verifier_agrees() {
    let vectors = json!({
        "about": "Examples for sections 26 and 27 of FORMAT.md, in the form of vectors-level-1.json. An expression is \
                  evaluated as by `quipu rules eval`, with the JSON text `doc` bound to that name. Its `result` is \
                  invalid_json, unsupported (it does not compile), error, exhausted, or a JSON text with the pair of \
                  the value's type and content.",
        "chains": [chain()],
        "encodings": encodings(),
        "expressions": expressions(),
        "malformed": [
            rejected::<RuleList>("RuleList", "65 rules", &codec::encode(&RuleList(vec![rule("", ""); 65]))),
            rejected::<RuleList>("RuleList", "a check that is not UTF-8", b"\x01\x01a\0\x07\x01\xff\0"),
        ],
    });
    assert_unchanged(FILE, vectors);
    assert_verifier_agrees(FILE);
    if has_python() {
        run_script(&["check", vectors_path(FILE).to_str().unwrap()]);
    }
}
