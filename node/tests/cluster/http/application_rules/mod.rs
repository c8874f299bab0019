//! Application rules on real nodes, through the Rust client and the HTTP API. This file has the shared fixtures.

mod api;
mod copies;
mod interposer;
mod linked;
mod restarts;
mod writes;

use quipu_client::{Applied, WriteError, Writer};
use quipu_crypto::key::SecretKey;
use quipu_fixtures::fixture::delete;
use quipu_fixtures::generated::names::rights;
use quipu_ledger::governance::{GovernanceAction, Level};
use quipu_ledger::membership::{Grant, Member};
use quipu_ledger::operation::Operation;
use quipu_ledger::rule_list::{NamedRule, RuleList, WriteKind};
use quipu_node::api::http::operations_json;
use quipu_testkit::http::{self, Response};
use serde_json::{Value, json};

use super::bank::Bank;
use crate::governed::{Governor, WAIT, namespace, put};

const MEMBERS: [(&str, &str); 4] = [("ann", "shipper"), ("bob", "carrier"), ("cat", "approver"), ("dan", "approver")];
const NO_ORDER: &str = "rule 'order-exists' of namespace trade: The shipment must name an existing order.";

fn key_of(member: &str) -> SecretKey {
    SecretKey::from_seed([member.as_bytes()[0]; 32])
}

/// A rule for every write.
fn rule(name: &str, check: &str) -> NamedRule {
    NamedRule { message: format!("Mind {name}."), ..quipu_fixtures::linked::rule(name, check) }
}

/// The example rules of the manual.
fn trade_rules() -> Vec<NamedRule> {
    let file: Value = toml::from_str(include_str!("../../../../../tools/data/trade-rules.toml")).unwrap();
    Vec::from(["booked-first", "next-status", "order-exists", "four-eyes"].map(|name| {
        let table = &file["rule"][name];
        let text = |field: &str| table[field].as_str().unwrap();
        let is_on = |kind: &WriteKind| table["on"].as_array().is_none_or(|on| on.contains(&json!(kind.name())));
        NamedRule {
            prefix: text("prefix").into(),
            on: WriteKind::ALL.into_iter().filter(is_on).map(WriteKind::bit).sum(),
            message: text("message").to_owned(),
            ..rule(name, text("check"))
        }
    }))
}

fn shipment(id: &str, status: &str, order: &str) -> [Operation; 1] {
    [put("trade", format!("shipment/{id}"), json!({"status": status, "order": order}).to_string())]
}

/// `applied`, or the name of the rule that refused.
fn verdict(result: Result<Applied, WriteError>) -> String {
    match result {
        Ok(_) => "applied".to_owned(),
        Err(WriteError::RuleFailed { rule, .. }) => rule.name,
        Err(error) => panic!("{error}"),
    }
}

impl Governor {
    /// Adds [`MEMBERS`], the namespace `trade` with the example rules, and `orders` with the order `o1`.
    async fn open_trade(&self) {
        self.apply(vec![self.upgrade(Level::RULES)]).await;
        self.change_membership(|membership| {
            membership.members.extend(MEMBERS.map(|(name, role)| Member {
                name: name.to_owned(),
                organisation: "development".to_owned(),
                key: key_of(name).public(),
                roles: vec![role.to_owned()],
            }));
            membership.members.sort_by_key(|member| member.key);
            membership.namespaces.extend(["orders", "trade"].map(|name| rights(name, &[Grant::Everyone])));
        })
        .await;
        self.set_rules("trade", trade_rules()).await;
        self.apply(vec![put("orders", "o1", "{}")]).await;
    }

    async fn set_rules(&self, space: &str, rules: Vec<NamedRule>) {
        self.approve(GovernanceAction::SetRules(namespace(space), RuleList(rules))).await;
    }

    fn writer(&self, member: &str) -> Writer {
        self.client.writer(&key_of(member), self.network, WAIT)
    }
}

/// The operations of `ann`, as a request to try them or as a leg of one.
fn trial(operations: &[Operation]) -> Value {
    json!({"sender": key_of("ann").public().to_string(), "operations": operations_json(operations)})
}

impl Bank {
    fn try_rules(&self, request: impl std::fmt::Display) -> Response {
        let json = [("Content-Type", "application/json")];
        http::request(self.served.address, "POST /v1/rules/try", &json, request.to_string().as_bytes()).unwrap()
    }
}

#[test]
fn a_ledger_enforces_and_explains_its_rules() {
    let bank = Bank::start(|_| {});
    let governor = &bank.governor;
    bank.runtime.block_on(async {
        api::a_chain_at_level_0_has_no_rules(&bank).await;
        governor.open_trade().await;
        writes::the_example_rules_hold(governor).await;
        writes::one_of_two_concurrent_approvals_wins(governor).await;
        writes::a_payment_declares_its_reads_and_is_made_once(governor).await;
        writes::a_trial_takes_other_rules_and_values(governor).await;
        writes::an_explanation_has_the_state_within_its_block(governor).await;
        api::a_trial_lists_the_missing_reads(&bank);
        api::a_trial_has_the_limits_of_a_transaction(&bank).await;
        api::a_refusal_keeps_the_message_of_its_block(&bank).await;
        restarts::check_all(&bank).await;
        api::a_trial_checks_a_claim_with_its_memo(&bank).await;
    });
}
