//! Rules in an assets namespace. Carol is the issuer of EUR.

use quipu_crypto::id::TimeMs;
use quipu_fixtures::linked::{FUNDS, Ledger, declare, intent, leg, pay, rule, set_rules};
use quipu_ledger::asset::{Amount, AssetAction, AssetDefinition, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::operation::Condition;
use quipu_ledger::policy::Owner;
use quipu_ledger::rule_list::NamedRule;
use quipu_ledger::step::Step;
use serde_json::json;

use super::{FAILED, PASS, UNDECLARED, ledger, replay_in_full_tier};
use crate::fixture::put;
use crate::generated::chain::instruct;
use crate::generated::level_4::*;
use crate::generated::names::*;
use crate::generated::names::{hold_action, post_action, void_action, with_label};

fn hold(units: u128) -> AssetAction {
    hold_action(payment("alice", "bob", units), TimeMs(u64::MAX))
}

fn post(units: u128) -> AssetAction {
    post_action("held", payment("alice", "bob", units))
}

/// A ledger on which Alice holds 20 for Bob, under the id `held`.
fn with_hold() -> Ledger {
    let mut ledger = ledger();
    assert_eq!(ledger.send(ALICE, [instruct(member("alice"), "held", "EUR", hold(20))]), PASS);
    ledger
}

#[test]
fn a_limit_holds_for_transfers_holds_posts_refunds_and_legs() {
    let mut ledger = with_hold();
    let home = Ledger::founded(1);
    assert_eq!(ledger.approve(home.link_action()), PASS);
    ledger.enforce("cash", "!has(new.amount) || new.amount <= 10");
    for (units, verdict, left) in [(11, FAILED, FUNDS - 20), (10, PASS, FUNDS - 60)] {
        let paying = |ledger: &Ledger, id| [leg(ledger, ALICE, [pay(id, "alice", "bob", units)]), leg(ledger, BOB, [])];
        let verdicts = [
            ledger.send(ALICE, [pay("paid", "alice", "bob", units)]),
            ledger.act(ALICE, hold(units)),
            ledger.act(BOB, post(units)),
            ledger.act(ALICE, refund("alice", "alice", "carol", units)),
            ledger.step(&Step::Execute(intent(&ledger, paying(&ledger, "local")))),
            ledger.prepare(&intent(&home, paying(&ledger, "remote"))),
        ];
        ledger.commit_open_intents();
        assert_eq!((verdicts, ledger.balance("alice")), ([verdict; 6], left));
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_rule_sees_exactly_the_fields_of_each_action() {
    let mut ledger = with_hold();
    let check = "new == get('default', 'new') && [op, old, old_raw] == ['create', null, null] \
                 && key.startsWith(new.action + '/') && size(new_raw) > 0 \
                 && (!has(new.amount) || type(new.amount) == decimal)";
    ledger.enforce("cash", check);
    let [alice, bob, carol] =
        ["alice", "bob", "carol"].map(|of| json!({ "owner": format!("member:{of}"), "label": null }));
    let fees = with_label(Owner::Organisation(name("org-1")), "fees");
    let of_fees = json!({ "account": { "owner": "organisation:org-1", "label": "fees" } });
    let definition =
        AssetDefinition { issuer: account("bob"), decimals: 0.try_into().unwrap(), cap: Some(Amount::MAX) };
    let paid = |to| json!({ "from": alice, "to": to, "amount": 10 });
    let held = json!({ "from": alice, "to": bob, "amount": 10, "deadline": i64::MAX });
    for (sender, kind, action, mut new) in [
        (BOB, "define", AssetAction::Define(definition), json!({ "account": bob })),
        (BOB, "open", AssetAction::Open(fees.clone()), of_fees.clone()),
        (BOB, "close", AssetAction::Close(fees.clone()), of_fees),
        (ALICE, "transfer", AssetAction::Transfer(payment("alice", "bob", 10)), paid(&bob)),
        (ALICE, "hold", hold(10), held),
        (BOB, "post", post(10), paid(&bob)),
        (ALICE, "refund", refund("alice", "alice", "carol", 10), paid(&carol)),
        (CAROL, "nominate", AssetAction::Nominate(None), json!({})),
        (CAROL, "nominate", nominate("bob"), json!({ "account": bob })),
        (BOB, "takeover", take_over("carol", "bob", 190), json!({ "account": bob })),
    ] {
        let asset = if kind == "define" { "USD" } else { "EUR" };
        new["action"] = kind.into();
        new["asset"] = asset.into();
        let owner = match kind {
            "open" | "close" => fees.owner.clone(),
            _ => member(["alice", "bob", "carol"][usize::from(sender)]),
        };
        let instruction = instruct(owner, &format!("{kind}/{}", ledger.chain.height()), asset, action);
        let expecting = |json: &str| (sender, vec![put("default", "new", json), instruction.clone()]);
        assert_eq!(ledger.run([expecting("{}"), expecting(&new.to_string())]), [FAILED, PASS], "{new}");
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_prefix_matches_the_id_and_no_rule_stops_a_void_a_freeze_or_an_order() {
    let mut ledger = with_hold();
    assert_eq!(ledger.approve(GovernanceAction::AllowControls(namespace("cash"))), PASS);
    let never = NamedRule { prefix: b"x/".to_vec(), ..rule("never", "false") };
    assert_eq!(ledger.approve(set_rules("cash", [never])), PASS);
    let void = void_action("held", account("alice"), account("bob"));
    let block = [
        ("x/1", nominate("bob")),
        ("1x/", nominate("bob")),
        ("x/2", freeze("alice")),
        ("x/3", void),
        ("x/4", order("alice", "bob", 100)),
        ("x/5", unfreeze("alice")),
    ];
    let block = block.map(|(id, action)| (CAROL, vec![instruct(member("carol"), id, "EUR", action)]));
    assert_eq!(ledger.run(block), [FAILED, PASS, PASS, PASS, PASS, PASS]);
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_rule_reads_a_balance_after_earlier_payments_and_before_its_own() {
    let mut ledger = ledger();
    // Alice's balance is 100.
    ledger.enforce("cash", r"raw('cash.balance', b'\x01\x00\x05alice\x00\x03EUR') == b'\xc8\x01\x00\x00'");
    let record = codec::encode(&RecordKey::Account(account("alice"), name("EUR")));
    let read = declare(&put_bytes("cash.balance", &record, b""), Condition::Present);
    let [first, second] = ["first", "second"].map(|id| pay(id, "alice", "bob", 1));
    let block = [
        vec![first.clone()],
        vec![first.clone(), second.clone(), read.clone()],
        vec![first, read.clone()],
        vec![second, read],
    ];
    assert_eq!(ledger.run(block.map(|operations| (ALICE, operations))), [UNDECLARED, FAILED, PASS, FAILED]);
    replay_in_full_tier(&mut [ledger]);
}
