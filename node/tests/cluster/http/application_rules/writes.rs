//! What the Rust client's writes, trials and explanations make of the rules on one ledger.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use quipu_client::WriteError;
use quipu_client::rules::RulesError;
use quipu_ledger::asset::AssetAction;
use quipu_ledger::result::Outcome;
use quipu_ledger::rule_list::RuleList;
use quipu_ledger::state::StateKey;
use quipu_testkit::wait_for_async;
use serde_json::json;

use super::{NO_ORDER, delete, key_of, put, rule, shipment, verdict};
use crate::governed::{Governor, WAIT, name, namespace, payment};

pub(super) async fn the_example_rules_hold(governor: &Governor) {
    for (member, write, expected) in [
        ("bob", shipment("1", "booked", "o1"), "booked-first"),
        ("ann", shipment("1", "booked", "o1"), "applied"),
        ("ann", shipment("1", "in-transit", "o1"), "next-status"),
        ("bob", shipment("1", "in-transit", "o1"), "applied"),
        ("ann", [delete("trade", "shipment/1")], "booked-first"),
        ("ann", [put("trade", "shipment/2", "no JSON")], "booked-first"),
        ("bob", [put("trade", "note", "no JSON")], "applied"),
    ] {
        assert_eq!(verdict(governor.writer(member).apply(&write).await), expected, "{member}: {write:?}");
    }
    let ann = governor.writer("ann");
    let write = shipment("2", "booked", "o2");
    let error = ann.apply(&write).await.unwrap_err();
    let WriteError::RuleFailed { id, .. } = error else { panic!("{error}") };
    let (place, message) = NO_ORDER.split_once(": ").unwrap();
    assert_eq!(error.to_string(), format!("{message} ({place}; transaction {id} had no effect)"));
    ann.apply(&[[put("orders", "o2", "{}")], write].concat()).await.unwrap();
    // Both keys exist by now.
    let refusal = governor.client.explain_rules(id, WAIT).await.unwrap().report.refusal.unwrap();
    assert!(
        refusal.parts.iter().any(|(part, value)| part.trim() == "get('orders', new.order)" && value == "null"),
        "{refusal:?}"
    );
}

pub(super) async fn one_of_two_concurrent_approvals_wins(governor: &Governor) {
    let invoice = json!({"maker": "ann", "amount": 5});
    governor.writer("ann").apply(&[put("trade", "invoice/1", invoice.to_string())]).await.unwrap();
    let approve = async |checker| {
        let approved = json!({"maker": "ann", "amount": 5, "checker": checker});
        verdict(governor.writer(checker).apply(&[put("trade", "invoice/1", approved.to_string())]).await)
    };
    let mut verdicts = join_all(["cat", "dan"].map(approve)).await;
    verdicts.sort();
    assert_eq!(verdicts, ["applied", "four-eyes"]);
}

pub(super) async fn a_payment_declares_its_reads_and_is_made_once(governor: &Governor) {
    governor.open_bank(&["a", "b"], 100).await;
    governor.set_rules("cash", vec![rule("limit", "new.amount <= get('orders', 'limit/' + new.from.label)")]).await;
    governor.apply(vec![put("orders", "limit/a", "10")]).await;
    let assets = governor.client.assets(&namespace("cash"), WAIT).await.unwrap().unwrap();
    let euro = assets.asset(&name("EUR")).await.unwrap().unwrap();
    let writer = governor.client.writer(&governor.key, governor.network, WAIT);
    let pay = |units| writer.instruct(&euro, name("p"), AssetAction::Transfer(payment("a", "b", units)));
    assert_eq!(verdict(pay(11).await), "limit");
    let paid = pay(10).await.unwrap();
    governor.apply(vec![delete("orders", "limit/a")]).await;
    let again = pay(10).await.unwrap();
    assert_eq!((paid.repeated, again.repeated, again.id), (false, true, paid.id));
}

pub(super) async fn a_trial_takes_other_rules_and_values(governor: &Governor) {
    let write = shipment("3", "booked", "o3");
    let trade = namespace("trade");
    let refusing = async |member, replaced, overrides| {
        let run = governor.client.try_rules(key_of(member).public(), &write, replaced, overrides, WAIT).await;
        run.map(|run| run.refusal.map(|refusal| refusal.rule.name).unwrap_or_default())
    };
    let order = BTreeMap::from([(StateKey::new(&namespace("orders"), b"o3"), Some("{}".into()))]);
    let none = BTreeMap::new();
    let closed = RuleList(vec![rule("closed", "false")]);
    assert_eq!(refusing("ann", None, &none).await.unwrap(), "order-exists");
    assert_eq!(refusing("ann", None, &order).await.unwrap(), "");
    assert_eq!(refusing("bob", None, &order).await.unwrap(), "booked-first");
    assert_eq!(refusing("ann", Some((&trade, &closed)), &order).await.unwrap(), "closed");
    assert_eq!(refusing("eve", None, &none).await, Err(RulesError::UnknownSender(key_of("eve").public())));
}

/// Each write flips a key, or is refused. Its verdict depends on the transaction just before it.
pub(super) async fn an_explanation_has_the_state_within_its_block(governor: &Governor) {
    governor.set_rules("default", vec![rule("changes", "old != new")]).await;
    let statuses = wait_for_async("a block has two applied writes", async || {
        let sent =
            ["0", "1", "1", "0", "0", "1", "0", "1"].map(|value| governor.send(vec![put("default", "flip", value)]));
        let statuses = join_all(sent).await;
        let applied = Vec::from_iter(statuses.iter().filter(|status| status.outcome == Outcome::Applied));
        let is_shared = applied.windows(2).any(|pair| pair[0].version.height == pair[1].version.height);
        is_shared.then_some(statuses).ok_or(())
    })
    .await;
    governor.set_rules("default", Vec::new()).await;
    for status in statuses {
        let report = governor.client.explain_rules(status.id, WAIT).await.unwrap().report;
        assert_eq!(report.refusal.is_none(), status.outcome == Outcome::Applied, "{status:?}");
        assert!(report.steps > 0);
    }
}
