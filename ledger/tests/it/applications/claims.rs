//! Rules on claims and hand-overs in `deeds`, where Alice owns `plot`.

use quipu_fixtures::linked::{assign, rule, rule_on, set_rules};
use quipu_ledger::operation::{Condition, Version};
use quipu_ledger::policy::Owner;
use quipu_ledger::rule_list::NamedRule;

use super::{enforce, execute, ledger};
use crate::fixture::{delete, put, require};
use crate::generated::names::*;
use crate::rule_lists::{FAILED, PASS, UNDECLARED, assert_block, replay_in_full_tier};

#[test]
fn only_the_registrar_claims_a_key_and_a_refusal_names_the_owned_namespace() {
    let mut ledger = ledger();
    let registrar = NamedRule { prefix: b"p".to_vec(), ..rule_on("claim", "registrar", "sender.member == 'bob'") };
    let rules = [rule("writes", "false"), rule_on("transaction", "end", "false"), registrar];
    assert_eq!(ledger.approve(set_rules("deeds", rules)), PASS);
    let cases = [
        (vec![assign("park", "alice")], FAILED),
        (vec![assign("park", "nobody")], Err("unknown_owner")),
        (vec![put("deeds.owner", "park", "junk")], Err("malformed")),
        (vec![delete("deeds.owner", "plot")], Err("read_only")),
        (vec![assign("other", "alice"), assign("plot", "bob")], PASS),
    ];
    assert_block(&mut ledger, &cases);
    let store = ledger.store();
    let version = Version { height: store.tip().height, position: 0 };
    let text = store.view().unwrap().detail_text(version).unwrap().unwrap();
    assert_eq!(text.to_string(), "rule_failed registrar deeds");

    let verdicts = [ALICE, BOB].map(|signer| execute(&mut ledger, &[(signer, vec![assign("park", "alice")])]));
    assert_eq!(verdicts, [FAILED, PASS]);
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_rule_sees_both_owners_and_their_records() {
    let mut ledger = ledger();
    let to_organisation = put_bytes("deeds.owner", b"park", &Owner::Organisation(name("org-0")).encode());
    let check = r"key == 'park' && [op, old, old_raw, new, new_raw] in [
        ['claim', null, null, {'owner': 'organisation:org-0'}, b'\x01\x05org-0'],
        ['hand-over', {'owner': 'organisation:org-0'}, b'\x01\x05org-0', {'owner': 'member:bob'}, b'\x00\x03bob']]";
    enforce(&mut ledger, "deeds", "claim hand-over", check);
    let cases = [
        (vec![assign("park", "bob")], FAILED),
        (vec![to_organisation.clone(); 2], FAILED),
        (vec![to_organisation, put("deeds", "park", ""), assign("park", "bob")], PASS),
        (vec![assign("park", "alice")], Err("not_owner")),
    ];
    assert_block(&mut ledger, &cases);

    enforce(&mut ledger, "deeds", "hand-over", "old.owner == 'member:alice' && get('default', key) == null");
    let cases = [
        (vec![assign("free", "bob")], PASS),
        (vec![assign("plot", "bob")], UNDECLARED),
        (vec![put("default", "plot", "1"), assign("plot", "bob")], FAILED),
        (vec![assign("plot", "bob"), require("default", "plot", Condition::Absent)], PASS),
    ];
    assert_block(&mut ledger, &cases);
    replay_in_full_tier(&mut [ledger]);
}
