//! Application rules in intents across two ledgers.

use std::process::Stdio;

use quipu_testkit::wait_until;
use serde_json::json;

use super::market::Market;
use crate::rules::refused_by;
use crate::run::number;

fn set_rule(market: &Market, namespace: &str, check: &str) {
    market.write("rules.toml", &format!("[rule.limit]\ncheck = \"{check}\"\nmessage = 'Too much.'"));
    market.ok("cash", &format!("rules set rules.toml --namespace {namespace}"));
}

/// Each import declares that the key `client` is absent, and then waits for an intent that creates it.
fn imports_declare_again(market: &Market) {
    set_rule(market, "default", "key == 'client' || get('default', 'client') != 0");
    set_rule(market, "assets", "get('default', sender.member) != 0");
    let locks_payee = json!({"op": "transfer", "namespace": "assets", "asset": "cash", "amount": "1", "to": "alice"});
    market.write("limit.json", &json!([{"op": "put", "key": "client", "value": "5"}, {"op": "require", "key": "k", "absent": true}, locks_payee]));
    market.write("other.json", &json!([{"op": "put", "key": "k", "value": "1"}]));
    market.ok("cash", "intent new k.intent --leg cash bob limit.json --leg bonds bob other.json");
    market.ok("cash", "intent sign k.intent --key alice.key");
    market.ok("cash", "intent sign k.intent --key bob.key");
    market.ok("cash", "intent send k.intent --ledger bonds --until prepared");
    market.write("records.json", &json!([{"id": "k", "from": "client", "to": "bob", "amount": "5", "asset": "cash"}]));
    let from = number(&market.ok("cash", "scan")["height"]);
    let saved = "tx import records.json --key id --save k.saved";
    let mut imports = [saved, "tx import records.json --key id", "asset import records.json --namespace assets"]
        .map(|line| market.command("cash", line).stdout(Stdio::null()).spawn().unwrap());
    wait_until("every import has failed at the lock", || {
        assert!(imports.iter_mut().all(|import| import.try_wait().unwrap().is_none()));
        let blocks = market.run("cash", &format!("watch --from {from} --once")).out;
        blocks.matches(r#""status":"failed""#).count() >= imports.len()
    });
    market.ok("cash", "intent send k.intent --ledger bonds");
    for mut import in imports {
        assert!(import.wait().unwrap().success());
    }
    // Whatever the state is by now, the resumed import finds the same transactions.
    market.ok("cash", "tx delete client");
    assert_eq!(market.ok("cash", &format!("{saved} --resume"))["already"], "1");
    assert_eq!(market.ok("cash", "history k")["entries"].as_array().unwrap().len(), 2);
}

#[test]
fn rules_hold_for_legs_and_imports_follow_a_read_that_an_intent_changes() {
    let market = Market::linked(1);
    market.ok("cash", "tx put bob 10");
    set_rule(&market, "assets", "new.amount <= get('default', sender.member)");
    let id = market.trade("large", 11, "1h");
    refused_by(market.run("bonds", "intent send large.intent --ledger cash"), "limit");
    assert!(market.run("cash", &format!("intent show {id} --ledger bonds")).out.contains("Too much."));
    market.trade("small", 10, "1h");
    market.ok("bonds", "intent send small.intent --ledger cash");
    assert_eq!((market.traded(), market.in_doubt()), ((1, 10), [0, 0]));
    imports_declare_again(&market);

    market.ok("cash", "namespace set-writers default --writers member:client");
    let new = "intent new --leg bonds alice bonds.json --leg cash bob cash.json --namespace assets --output text";
    for (rest, warns) in [("a.intent", true), ("b.intent --consent cash client", false)] {
        let notes = market.run("bonds", &format!("{new} {rest}")).expect(0).err;
        assert_eq!(notes.contains("no signer may write"), warns, "{notes}");
    }
}
