//! The way of one ledger from protocol level 5 to 6, the causes of refusals, and `rules check`.

use serde_json::json;

use super::{assert_has, refused_by, write_records};
use crate::run::network::Network;
use crate::run::{CommandOutput, number, text};

/// Sets the one rule `r`. `rest` has its further fields, and the tests.
fn set(network: &Network, namespace: &str, check: &str, rest: &str) -> CommandOutput {
    network.write("rules.toml", format!("[rule.r]\ncheck = \"{check}\"\nmessage = 'No.'\n{rest}"));
    network.run(&format!("rules set rules.toml --namespace {namespace}"))
}

#[test]
fn the_tools_use_the_level_that_the_ledger_uses() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let network = Network::up(1);
    network.ok("namespace add cash --policy assets --writers everyone");
    network.ok("namespace add land --policy owned --writers everyone");
    let first = set(&network, "cash", "size(new) <= 5 && new.to != 'member:bob'", "").expect(0).json();
    assert_eq!(first["changes"][0], "upgrades the chain to protocol level 5");
    assert_has(&first["warnings"].to_string(), "compares `new.to` with 'member:bob'");
    let whole = "rule 'r' uses the whole of `new`";
    assert_has(&network.ok("rules check --namespace cash")["warnings"].to_string(), whole);

    // Only the budget of level 6 can read this value.
    let large = json!("a".repeat(10_000));
    let check = "op == 'create' || old != null";
    let test = format!("[[test]]\nname = 't'\nkey = 'k'\nold = '{large}'\nexpect = 'pass'");
    assert_has(&set(&network, "default", check, &test).expect(1).err, "they ran at protocol level 5");
    let warnings = || network.ok("rules test rules.toml")["warnings"].to_string();
    assert_has(&warnings(), "passes at protocol level 6, but not at 5");
    set(&network, "default", check, &test.replace("pass", "r")).expect(0);
    assert_has(&warnings(), "passes at protocol level 5, but not at 6");
    network.ok(&format!("tx put k {large}"));
    assert_has(&super::precheck::held_back(&network, "tx delete k").error().1, "evaluation error (old: the budget");
    let refused = refused_by(network.run("tx delete k"), "r");
    assert_has(&refused.error().1, "no effect: evaluation error (old: the budget");
    network.write("delete.json", r#"[{"op": "delete", "key": "k"}]"#);
    network.run("rules try delete.json").expect(6);

    let on = r#"on = ["claim", "hand-over"]"#;
    let upgraded = set(&network, "land", "raw('default', 'permit/' + memo) != null", on).expect(0).json();
    assert_eq!(upgraded["changes"][0], "upgrades the chain to protocol level 6");
    assert_eq!(upgraded["changes"][3], format!("    {on}"));
    assert_has(&upgraded["warnings"].to_string(), &format!("in namespace cash, {whole}"));
    network.ok("rules try delete.json");
    let deleted = network.ok("tx delete k");
    for (sent, verdict) in [(refused.json(), "refused"), (deleted, "pass")] {
        assert_eq!(network.ok(&format!("rules explain {}", text(&sent["id"])))["verdict"], verdict);
    }
    claims_and_payments_declare_the_keys_that_their_memos_name(&network);
}

fn claims_and_payments_declare_the_keys_that_their_memos_name(network: &Network) {
    network.ok("tx put permit/1 {}");
    network.write("claim.json", r#"[{"op": "put", "key": "plot", "value": "1"}]"#);
    for line in ["rules try claim.json", "tx put plot 1", "owner transfer plot --to organisation:development"] {
        let refused = refused_by(network.run(&format!("{line} --namespace land --memo 2")), "r");
        assert_eq!(refused.error_object()["rule"], json!({"namespace": "land", "name": "r", "message": "No."}));
        if let Some(id) = network.ok(&format!("{line} --namespace land --memo 1"))["id"].as_str() {
            assert_eq!(network.ok(&format!("rules explain {id}"))["reads"][0]["key"], "permit/1");
        }
    }
    set(network, "cash", "!has(new.to) || raw('default', memo) != null", "").expect(0);
    network.ok("asset define EUR --decimals 2 --namespace cash");
    network.ok("asset open client/shop --asset EUR --namespace cash");
    network.write("pay.csv", "id,from,to,amount,memo\na,client,client/shop,1,permit/1\n");
    for option in [" --dry-run", ""] {
        network.ok(&format!("asset import pay.csv --memo-column memo --asset EUR --namespace cash{option}"));
    }
}

#[test]
fn check_lists_the_keys_that_can_be_neither_changed_nor_deleted() {
    let network = Network::up(1);
    // These are refused without an error, and fill more than a page.
    let foreign = (0..300).map(|id| json!({"id": id.to_string(), "owner": "ann"}));
    write_records(&network, foreign.chain([json!({"id": "legacy"}), json!({"id": "temporary"})]));
    network.ok("tx import records.ndjson --key id");
    network.run("rules check").complains(4, "has no rules");
    network.run("rules check --namespace missing").expect(2);
    let check = "op == 'delete' && key == 'temporary' || old.owner == sender.member";
    let warnings = set(&network, "default", check, "").expect(0).json()["warnings"].to_string();
    assert_has(&warnings, "quipu rules check");
    let report = network.run("rules check").expect(1).json();
    assert_eq!([&report["checked"], &report["failed"]].map(number), [302, 1]);
    assert_has(&network.run_text("rules check rules.toml").out, "'legacy'  rule 'r': old.owner: ");
    network.write("mended.toml", network.read_text("rules.toml").replace("||", "|| !has(old.owner) ||"));
    assert_eq!(network.ok("rules check mended.toml")["checked"], "302");
}
