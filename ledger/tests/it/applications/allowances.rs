//! Allowances. Bob draws on Alice's account, and Carol is the issuer.

use quipu_fixtures::linked::{Ledger, Verdict, allow, draw, intent, leg, pay, rule_on, set_rules};
use quipu_ledger::asset::{self, Allowance, Amount, AssetAction, Grant, PostingKind, RecordKey, StatementFilter};
use quipu_ledger::codec;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::operation::Condition;
use quipu_ledger::policy::Owner;

use super::{NEVER, enforce, execute, ledger, link, refused_operation};
use crate::generated::chain::instruct;
use crate::generated::level_4::{close, freeze, freeze_debits, refund, unfreeze};
use crate::generated::names::*;
use crate::linked::copies::assert_copies_continue;
use crate::rule_lists::{FAILED, PASS, replay_in_full_tier};

fn grant(limit: u128) -> AssetAction {
    allow("alice", "bob", limit, NEVER)
}

fn revocation() -> AssetAction {
    grant(0)
}

fn take(units: u128) -> AssetAction {
    draw("alice", "bob", units)
}

/// A ledger with controls, on which Bob may draw 10.
fn granted() -> Ledger {
    let mut ledger = ledger();
    assert_eq!(ledger.approve(GovernanceAction::AllowControls(namespace("cash"))), PASS);
    enforce(&mut ledger, "cash", "allow", "true");
    assert_eq!(ledger.act(ALICE, grant(10)), PASS);
    ledger
}

fn record_key() -> Vec<u8> {
    codec::encode(&RecordKey::Allowance(account("alice"), name("EUR"), member("bob")))
}

fn left(ledger: &Ledger) -> Option<u128> {
    let record = ledger.value("cash.balance", &record_key())?;
    Some(asset::decode::<Allowance>(record).unwrap().left)
}

/// Sends each action in a block of its own.
#[track_caller]
fn assert_actions(ledger: &mut Ledger, cases: &[(u8, AssetAction, Verdict)]) {
    for (index, (sender, action, verdict)) in cases.iter().enumerate() {
        assert_eq!(ledger.act(*sender, action.clone()), *verdict, "{index}: {action:?}");
        if let Err("no_allowance" | "exceeds_allowance" | "allowances_off") = verdict {
            assert_eq!(refused_operation(ledger), Some(0));
        }
    }
}

#[test]
fn draws_in_one_block_use_up_an_allowance_and_a_grant_replaces_it() {
    let mut ledger = granted();
    let exceeds = Err("exceeds_allowance");
    let by_bob = |id, units| instruct(member("bob"), id, "EUR", take(units));
    let block = [
        (BOB, vec![by_bob("a", 6), by_bob("b", 5)]),
        (CAROL, vec![by_bob("a", 6)]),
        (BOB, vec![by_bob("a", 6)]),
        (BOB, vec![by_bob("a", 6)]),
        (BOB, vec![by_bob("b", 4)]),
        (BOB, vec![by_bob("c", 1)]),
    ];
    assert_eq!(ledger.run(block), [exceeds, Err("not_owner"), PASS, Err("id_used"), PASS, exceeds]);
    assert_eq!((left(&ledger), ledger.balance("alice"), ledger.balance("bob")), (Some(0), 90, 110));
    for (action, after) in [(grant(7), Some(7)), (grant(3), Some(3)), (revocation(), None), (revocation(), None)] {
        assert_eq!((ledger.act(ALICE, action), left(&ledger)), (PASS, after));
    }
    assert_eq!(ledger.act(BOB, take(1)), Err("no_allowance"));
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_grant_needs_its_owner_an_active_account_and_a_future_deadline() {
    let mut ledger = granted();
    let late = allow("alice", "bob", 1, ledger.chain.next_time());
    let cases = [
        (ALICE, late.clone(), Err("deadline_passed")),
        (BOB, grant(99), Err("not_owner")),
        (BOB, revocation(), Err("not_owner")),
        (CAROL, freeze_debits("alice"), PASS),
        (ALICE, late.clone(), Err("account_frozen")),
        (ALICE, revocation(), PASS),
        (CAROL, unfreeze("alice"), PASS),
        (ALICE, grant(101), PASS),
        (BOB, take(100), PASS),
        (ALICE, close("alice"), PASS),
        (ALICE, late.clone(), Err("account_closed")),
        (BOB, take(1), Err("account_closed")),
        (ALICE, revocation(), PASS),
    ];
    assert_actions(&mut ledger, &cases);
    let block = [late, revocation()].map(|action| (ALICE, vec![instruct(member("alice"), "id", "USD", action)]));
    assert_eq!(ledger.run(block), [Err("unknown_account"), PASS]);
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_draw_checks_the_allowance_and_then_all_that_a_transfer_does() {
    let mut ledger = granted();
    let cases = [
        (BOB, draw("nobody", "bob", 1), Err("unknown_owner")),
        (CAROL, take(1), Err("no_allowance")),
        (ALICE, take(1), Err("no_allowance")),
        (BOB, draw("alice", "alice", 11), Err("exceeds_allowance")),
        (BOB, draw("alice", "alice", 1), Err("same_account")),
        (BOB, draw("alice", "nobody", 1), Err("unknown_payee")),
        (ALICE, hold_action(payment("alice", "bob", 95), NEVER), PASS),
        (BOB, take(6), Err("insufficient_funds")),
        (CAROL, freeze("bob"), PASS),
        (BOB, take(1), Err("account_frozen")),
        (BOB, draw("alice", "carol", 1), PASS),
        (CAROL, unfreeze("bob"), PASS),
        (CAROL, freeze_debits("alice"), PASS),
        (BOB, take(1), Err("account_frozen")),
    ];
    assert_actions(&mut ledger, &cases);
    assert_eq!(left(&ledger), Some(9));

    // A draw on the issuer's account issues.
    let cases = [
        (CAROL, allow("carol", "bob", 500, ledger.chain.next_time().plus(2_000)), PASS),
        (BOB, draw("carol", "bob", 500), PASS),
        (BOB, draw("carol", "bob", 1), Err("deadline_passed")),
    ];
    assert_actions(&mut ledger, &cases);
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn the_members_of_an_organisation_share_its_allowance_until_the_owner_is_revoked() {
    let mut ledger = granted();
    let spender = Owner::Organisation(name("org-1"));
    let shared = AssetAction::Allow {
        account: account("alice"),
        spender: spender.clone(),
        grant: Some(Grant { limit: Amount::new(2).unwrap(), deadline: NEVER }),
    };
    assert_eq!(ledger.act(ALICE, shared), PASS);
    let block = [(ALICE, "a"), (BOB, "b"), (CAROL, "c"), (BOB, "d")];
    let block = block.map(|(sender, id)| (sender, vec![instruct(spender.clone(), id, "EUR", take(1))]));
    assert_eq!(ledger.run(block), [Err("not_owner"), PASS, PASS, Err("exceeds_allowance")]);

    ledger.chain.change_membership(|membership| membership.members.retain(|member| member.name != "alice"));
    assert_eq!((ledger.act(BOB, take(1)), left(&ledger)), (Err("unknown_owner"), Some(10)));
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn allowances_work_only_while_a_rule_is_on_allow() {
    let mut ledger = ledger();
    let off = Err("allowances_off");
    assert_actions(&mut ledger, &[(ALICE, grant(10), off), (BOB, take(1), Err("no_allowance"))]);
    enforce(&mut ledger, "cash", "allow", "true");
    assert_eq!(ledger.act(ALICE, grant(10)), PASS);
    let block = [(CAROL, ledger.request(0, set_rules("cash", []))), (BOB, vec![ledger.instruction(BOB, take(1))])];
    assert_eq!(ledger.run(block), [PASS; 2]);
    assert_eq!(ledger.act(BOB, take(1)), off);
    ledger.enforce("cash", "false");
    let cases = [(BOB, take(1), off), (BOB, take(10), Err("exceeds_allowance")), (ALICE, revocation(), PASS)];
    assert_actions(&mut ledger, &cases);
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn only_rules_on_allow_check_a_grant_and_rules_see_a_draw_as_a_transfer() {
    let mut ledger = granted();
    let check = "[op, new] in [
        ['allow', {'action': 'allow', 'asset': 'EUR', 'spender': 'member:bob', 'limit': 5, 'deadline': 9223372036854775807,
            'account': {'owner': 'member:alice', 'label': null}}],
        ['create', {'action': 'transfer', 'asset': 'EUR', 'spender': 'member:bob', 'amount': 1,
            'from': {'owner': 'member:alice', 'label': null}, 'to': {'owner': 'member:bob', 'label': null}}]]";
    enforce(&mut ledger, "cash", "allow create", check);
    let cases = [
        (ALICE, revocation(), PASS),
        (ALICE, grant(6), FAILED),
        (ALICE, grant(5), PASS),
        (BOB, take(2), FAILED),
        (BOB, take(1), PASS),
    ];
    assert_actions(&mut ledger, &cases);
    assert_eq!(ledger.send(ALICE, [pay("own", "alice", "bob", 1)]), FAILED);
    for on in ["create update delete", "transaction"] {
        let rules = [rule_on("allow", "on", "true"), rule_on(on, "never", "false")];
        assert_eq!(ledger.approve(set_rules("cash", rules)), PASS);
        assert_actions(&mut ledger, &[(ALICE, grant(9), PASS), (BOB, take(1), FAILED), (ALICE, revocation(), PASS)]);
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn no_intent_has_an_allowance_and_only_a_lock_on_a_balance_stops_a_draw() {
    let mut ledger = granted();
    let home = link(&mut ledger);
    let actions = [(ALICE, revocation()), (ALICE, grant(5)), (BOB, take(1))];
    for (signer, action) in actions.clone() {
        let put = ledger.instruction(signer, action);
        assert_eq!(execute(&mut ledger, &[(signer, vec![put.clone()])]), Err("malformed"));
        assert_eq!(ledger.prepare(&intent(&home, [leg(&ledger, signer, [put])])), Err("malformed"));
    }
    for (signer, key, drawing) in [
        (CAROL, record_key(), PASS),
        (ALICE, balance_key("alice"), Err("locked")),
        (BOB, balance_key("bob"), Err("locked")),
    ] {
        let locking = leg(&ledger, signer, [require_bytes("cash.balance", &key, Condition::Present)]);
        assert_eq!(ledger.prepare(&intent(&home, [locking])), PASS);
        assert_eq!(actions.clone().map(|(sender, action)| ledger.act(sender, action)), [PASS, PASS, drawing]);
        // The intent commits even though what it required is gone.
        assert_eq!(ledger.act(ALICE, revocation()), PASS);
        ledger.commit_open_intents();
    }
    replay_in_full_tier(&mut [ledger]);
}

#[test]
fn a_refund_restores_no_allowance_and_copies_list_a_draw_as_a_transfer() {
    let mut ledger = granted();
    let after = version_at(ledger.chain.height() as u64 + 1, 0);
    let back = |units| AssetAction::Refund {
        original: instruction_of(member("bob"), "fee"),
        payment: payment("carol", "alice", units),
    };
    let extend = |ledger: &mut Ledger| {
        assert_eq!(ledger.send(BOB, [instruct(member("bob"), "fee", "EUR", draw("alice", "carol", 6))]), PASS);
        let cases = [
            (CAROL, refund("fee", "carol", "bob", 1), Err("refund_mismatch")),
            (CAROL, back(6), PASS),
            (CAROL, back(1), Err("exceeds_payment")),
            (BOB, take(5), Err("exceeds_allowance")),
            (ALICE, revocation(), PASS),
        ];
        assert_actions(ledger, &cases);
    };
    assert_copies_continue(&mut ledger, extend, |_, store| {
        let view = store.view().unwrap();
        let cursor = (Some(after), store.tip().height);
        let page = view.statement_lines(
            &namespace("cash"),
            (&account("alice"), &name("EUR")),
            StatementFilter::default(),
            cursor,
            9,
        );
        let postings = page.unwrap().unwrap().items.into_iter().map(|line| line.posting);
        assert_eq!(
            Vec::from_iter(postings.map(|posting| (posting.kind, posting.amount, posting.available))),
            [(PostingKind::Transfer, -6, 94), (PostingKind::Refund, 6, 100)]
        );
    });
    replay_in_full_tier(&mut [ledger]);
}
