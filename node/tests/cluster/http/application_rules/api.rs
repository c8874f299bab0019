//! The HTTP routes and fields for rules, and the limits of a trial.

use quipu_client::ReadError;
use quipu_client::rules::MAX_LOADED_BYTES;
use quipu_crypto::id::Height;
use quipu_ledger::governance::Level;
use quipu_ledger::limits::{MAX_KEY_BYTES, MAX_LEGS, MAX_OPERATIONS, MAX_TRANSACTION_BYTES};
use quipu_ledger::policy::Policy;
use quipu_ledger::rule_list::{RuleList, Trigger};
use quipu_testkit::http::{self, Connection};
use serde_json::json;

use super::{delete, key_of, put, rule, shipment, trial};
use crate::governed::{WAIT, namespace};
use crate::http::access::token;
use crate::http::bank::{Bank, row, rows, text};

pub(super) async fn a_chain_at_level_0_has_no_rules(bank: &Bank) {
    assert_eq!(bank.read("/v1/rules/try")["rules"], json!([]));
    assert_eq!(bank.read("/v1/governance").get("ruled"), None);
    let client = &bank.governor.client;
    let default = namespace("default");
    assert_eq!(client.rules(&default, None, WAIT).await, Ok(RuleList::default()));
    let future = client.rules(&default, Some(Height(9999)), WAIT).await;
    assert!(matches!(future, Err(ReadError::NotExecuted { .. })), "{future:?}");
    bank.get("/v1/rules/default?at=9999").refused(400, "invalid_request");
}

pub(super) fn a_trial_lists_the_missing_reads(bank: &Bank) {
    let [known, unknown] = [shipment("8", "booked", "o1"), shipment("9", "booked", "o9")].map(|write| trial(&write));
    assert_eq!(row(&bank.try_rules(&known).expect(200), "verdict detail rule"), "pass - -");
    let refused = bank.try_rules(json!({"legs": [known, unknown]})).expect(200);
    assert_eq!(row(&refused, "verdict detail failed_operation"), "refused rule_failed 1");
    assert_eq!(row(&refused["rule"], "namespace name"), "trade order-exists");
    let read = |leg, key, present| json!({"leg": leg, "namespace": "orders", "key": key, "present": present});
    assert_eq!(refused["reads"], json!([read("0", "o1", true), read("1", "o9", false)]));

    let namespaces = bank.read("/v1/network")["namespaces"].take();
    assert_eq!(rows(&namespaces, "name"), ["cash", "default", "orders", "trade"]);
    assert_eq!(namespaces[1].get("rules"), None, "its list is empty");
    assert_eq!(namespaces[3]["rules"], json!({"count": "4", "reads": true}));
    assert_eq!(bank.read("/v1/governance")["ruled"], json!(["cash", "trade"]));
}

pub(super) async fn a_trial_checks_a_claim_with_its_memo(bank: &Bank) {
    let governor = &bank.governor;
    let mut permit = rule("permit", "raw('orders', memo) != null");
    permit.on = Trigger::Claim.bit();
    governor.apply(vec![governor.upgrade(Level::APPLICATIONS)]).await;
    governor.add_namespace("land", Policy::Owned).await;
    governor.set_rules("land", vec![permit]).await;
    assert_eq!(bank.read("/v1/rules/land")["rules"][0]["on"], json!(["claim"]));
    let claim = trial(&[put("land.owner", "plot", "\0\x03ann")]);
    let with_memo = |memo| {
        let mut request = claim.clone();
        request["memo"] = memo;
        bank.try_rules(request)
    };
    let passed = with_memo(json!("o1")).expect(200);
    assert_eq!(row(&passed, "verdict budget"), "pass 4044");
    assert_eq!(rows(&passed["reads"], "key"), ["o1"]);
    let refused = with_memo(json!({"hex": "61".repeat(1024)})).expect(200);
    assert_eq!(row(&refused["rule"], "namespace name"), "land permit");
    with_memo(json!("a".repeat(1025))).refused(400, "invalid_request");
    bank.try_rules(json!({"legs": [claim], "memo": "o1"})).refused(400, "invalid_request");
}

pub(super) async fn a_trial_has_the_limits_of_a_transaction(bank: &Bank) {
    let small = trial(&[delete("trade", "k")]);
    let check = |limit, status, request: &dyn Fn(usize) -> String| {
        bank.try_rules(request(limit)).expect(200);
        bank.try_rules(request(limit + 1)).expect(status);
    };
    check(MAX_OPERATIONS, 400, &|count| trial(&vec![delete("trade", "k"); count]).to_string());
    check(MAX_LEGS, 400, &|count| json!({"legs": vec![&small; count]}).to_string());
    check(MAX_KEY_BYTES, 400, &|bytes| trial(&[delete("trade", &"k".repeat(bytes))]).to_string());
    check(MAX_TRANSACTION_BYTES, 413, &|bytes| trial(&[put("trade", "k", vec![0; bytes - 1])]).to_string());
    check(2 << 20, 413, &|bytes| small.to_string() + &" ".repeat(bytes - small.to_string().len()));
    for (old, new) in
        [("delete", "put"), ("\"k\"", "\"\""), ("\"k\"", r#"{"hex":"f"}"#), ("trade", "no name"), ("sender", "signer")]
    {
        bank.try_rules(small.to_string().replace(old, new)).refused(400, "invalid_request");
    }
    bank.try_rules(trial(&[])).refused(400, "invalid_request");
    let stranger = json!({"sender": key_of("eve").public().to_string(), "operations": small["operations"]});
    bank.try_rules(stranger).refused(403, "unknown_member");

    let endless = rule("endless", "new.all(a, new.all(b, new.all(c, new.all(d, true))))");
    bank.governor.set_rules("default", vec![endless]).await;
    let stopped = bank.try_rules(trial(&[put("default", "k", json!(vec![0; 1000]).to_string())])).expect(200);
    assert_eq!(stopped["rule"]["name"], "endless");
    assert_eq!(stopped["steps"], stopped["budget"]);
    assert!(text(&stopped["rule"]["error"]).contains("budget"), "{stopped}");
}

pub(super) async fn a_refusal_keeps_the_message_of_its_block(bank: &Bank) {
    let governor = &bank.governor;
    let mut closed = rule("closed", "false");
    closed.message = "Closed\x1b[2J".to_owned();
    governor.set_rules("default", vec![closed.clone()]).await;
    let write = vec![put("orders", "k", "1"), put("default", "k", "1")];
    let submitted = bank.send(write.clone());
    let status = governor.send(write.clone()).await;
    governor.set_rules("default", vec![rule("closed", "false")]).await;

    let height = status.version.height;
    let position = usize::try_from(status.version.position).unwrap();
    let path = format!("/v1/events?from={height}&only=transactions");
    let mut events = Connection::open(bank.served.address).unwrap().subscribe(&path, &[]);
    let mut events = events.events("transaction");
    for outcome in [
        submitted,
        bank.read(&format!("/v1/transactions/{}", status.id)),
        bank.read(&format!("/v1/blocks/{height}"))["transactions"][position].take(),
        events.find(|event| event.data["id"] == status.id.to_string()).unwrap().data,
    ] {
        assert_eq!(outcome["detail"], "rule_failed");
        assert_eq!(outcome["rule"], json!({"namespace": "default", "name": "closed", "message": closed.message}));
    }
    let (_, refusal) = governor.client.refusal(&status, &write, WAIT).await.unwrap();
    assert_eq!(refusal.unwrap().to_string(), "rule 'closed' of namespace default: Closed\\u{1b}[2J");

    let request = events.find(|event| !event.data["set_rules"].is_null()).unwrap().data;
    let current = bank.read("/v1/rules/default");
    let on = ["create", "update", "delete"];
    let rules = json!([{"name": "closed", "prefix": "", "on": on, "check": "false", "message": "Mind closed."}]);
    assert_eq!(request["set_rules"], json!({"namespace": "default", "rules": rules}));
    assert_eq!((&current["rules"], &current["version"]["height"]), (&rules, &request["height"]));
    let earlier = bank.read(&format!("/v1/rules/default?at={height}"));
    assert_eq!(text(&earlier["rules"][0]["message"]), closed.message);
    assert_eq!(governor.client.rules(&namespace("default"), Some(height), WAIT).await, Ok(RuleList(vec![closed])));
}

#[test]
fn a_trial_needs_the_token_and_the_origin_of_a_read() {
    let bank = Bank::start(|http| http.tokens = vec![token("secret")]);
    let mut request = trial(&[delete("default", "k")]);
    request["sender"] = json!(bank.governor.key.public().to_string());
    let headers =
        [("Content-Type", "application/json"), ("Authorization", "Bearer secret"), ("Origin", "https://other.example")];
    let post = |count| {
        http::request(bank.served.address, "POST /v1/rules/try", &headers[..count], request.to_string().as_bytes())
            .unwrap()
    };
    post(1).refused(401, "unauthorized");
    assert_eq!(post(2).expect(200)["verdict"], "pass");
    post(3).refused(403, "foreign_origin");
}

#[test]
fn a_trial_loads_a_limited_amount_and_the_client_reads_it_in_pages() {
    let bank = Bank::start(|_| {});
    bank.runtime.block_on(async {
        let governor = &bank.governor;
        let mut updates = Vec::new();
        governor.open_trade().await;
        for (number, bytes) in [MAX_LOADED_BYTES / 256; 256].into_iter().chain([1]).enumerate() {
            // Such long keys also fill more than one request.
            let key = format!("{number:01017}");
            governor.apply(vec![put("default", key.as_str(), vec![0; bytes])]).await;
            updates.push(put("default", key, ""));
        }
        governor.set_rules("default", vec![rule("exists", "op == 'update'")]).await;
        assert_eq!(bank.try_rules(trial(&updates[..256])).expect(200)["verdict"], "pass");
        let refused = bank.try_rules(trial(&updates)).expect(413);
        assert!(text(&refused["detail"]).contains("32 MiB"), "{refused}");
        let run = governor.client.try_rules(governor.key.public(), &updates[..256], None, &[].into(), WAIT).await;
        assert!(run.unwrap().refusal.is_none());
    });
}
