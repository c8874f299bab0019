//! Which rules check a put or a delete, what they see, and which checks come before them.

use quipu_crypto::id::TimeMs;
use quipu_fixtures::linked::{pay, rule, set_rules};
use quipu_ledger::operation::Condition;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::rule_list::NamedRule;

use super::{FAILED, PASS, assert_block, ledger, replay_in_full_tier};
use crate::fixture::{delete, put, require};
use crate::generated::names::*;

#[test]
fn the_first_matching_rule_that_is_not_true_refuses_the_whole_transaction() {
    let mut ledger = ledger();
    let rules = [
        ("create", "a/", 1, "new == 1"),
        ("update", "a/", 2, "new == old + 1"),
        ("delete", "a/", 4, "old == 2"),
        ("bool", "a/b", 3, "new"),
    ];
    let rules = rules.map(|(name, prefix, on, check)| NamedRule { prefix: prefix.into(), on, ..rule(name, check) });
    assert_eq!(ledger.approve(set_rules("default", rules)), PASS);
    let write = |key, value| put("default", key, value);
    let remove = || delete("default", "a/");
    for (operations, name) in [
        (vec![write("a", "0"), write("ba/", "0"), write("a/", "0")], "create"),
        (vec![write("a/", "not JSON")], "create"),
        (vec![write("a/", "1"), write("a/", "2"), write("a/", "2")], "update"),
        (vec![write("a/", "1"), write("a/", "2"), remove(), write("a/", "3")], "create"),
        (vec![require("default", "a/", Condition::Absent), remove()], "delete"),
        (vec![write("a/b", "0")], "create"),
        (vec![write("a/b", "1")], "bool"),
    ] {
        let operation = operations.len() as u32 - 1;
        assert_eq!(ledger.send(ALICE, operations), FAILED);
        assert_eq!(ledger.chain.rule_details, [format!("rule_failed {name}")]);
        assert_eq!(ledger.chain.results.last().unwrap().1, [Outcome::Failed(Reason::RequirementFailed { operation })]);
        assert_eq!(ledger.scan("default", b""), []);
    }
    // Of two equal updates in one block, the first wins.
    let block = ["1", "2", "2"].map(|value| (ALICE, vec![write("a/", value)]));
    assert_eq!(ledger.run(block), [PASS, PASS, FAILED]);
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_rule_sees_the_write_its_sender_and_the_block_time() {
    let mut ledger = ledger();
    let write = |value| put("default", "é", value);
    let binary = put_bytes("default", b"\xff", b"\"\xff\"");
    for (check, operation, verdict) in [
        ("[op, key, old, old_raw, new, new_raw] == ['create', 'é', null, null, [1], b'[1.0]']", write("[1.0]"), PASS),
        ("[op, old, old_raw, new_raw] == ['update', [1], b'[1.0]', b'']", write(""), PASS),
        ("old == old", write("1"), FAILED),
        ("[op, old_raw, new, new_raw] == ['delete', b'', null, null]", delete("default", "é"), PASS),
        ("[op, old, old_raw] == ['delete', null, null]", delete("default", "é"), PASS),
        ("new == new", write("null"), FAILED),
        ("key == key || new == new", binary.clone(), FAILED),
        ("key == key || new == new || size(new_raw) == 3", binary, PASS),
    ] {
        ledger.enforce("default", check);
        assert_eq!(ledger.send(ALICE, [operation]), verdict, "{check}");
    }

    ledger.enforce("default", "sender == {'member': 'bob', 'organisation': 'org-1', 'roles': ['auditor', 'clerk']}");
    assert_eq!(ledger.send(BOB, [write("")]), FAILED);
    ledger.chain.change_membership(|membership| {
        let bob = membership.members.iter_mut().find(|member| member.name == "bob");
        bob.unwrap().roles.push("clerk".to_owned());
    });
    assert_eq!(ledger.run([ALICE, BOB].map(|by| (by, vec![write("")]))), [FAILED, PASS]);

    ledger.enforce("default", "time == new");
    for (time, seen) in [(1_800_000_000_001, "1800000000001"), (1 << 63, "9223372036854775807")] {
        ledger.chain.clock = Some(TimeMs(time));
        assert_eq!(ledger.send(ALICE, [write(seen)]), PASS);
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn grants_and_policies_come_first_and_companions_have_no_rules() {
    let mut ledger = ledger();
    assert_eq!(ledger.send(ALICE, [put("notary", "taken", "")]), PASS);
    for space in ["audit", "cash", "deeds", "notary"] {
        ledger.enforce(space, "false");
    }
    let ruled = put("notary", "free", "");
    let unmet = require("default", "key", Condition::Present);
    let cases = [
        (vec![ruled.clone(), put("audit", "key", "")], Err("not_permitted")),
        (vec![ruled.clone(), delete("notary", "taken")], Err("read_only")),
        (vec![put("notary", "taken", "")], Err("already_written")),
        (vec![ruled.clone(), put("notary", "taken", "")], FAILED),
        (vec![ruled.clone(), unmet.clone()], FAILED),
        (vec![unmet, ruled], Err("requirement_failed")),
        (vec![put("cash", "key", "")], Err("malformed")),
        (vec![pay("id", "alice", "bob", 101)], Err("insufficient_funds")),
        (vec![pay("id", "alice", "bob", 100)], FAILED),
        (vec![put("deeds", "plot", "")], FAILED),
        (vec![delete("deeds", "plot")], FAILED),
        (vec![put_bytes("deeds.owner", b"plot", &member("bob").encode())], PASS),
        (vec![put("deeds", "plot", "")], Err("not_owner")),
    ];
    assert_block(&mut ledger, &cases);
    replay_in_full_tier(&mut [ledger]);
}
