//! Delivery versus payment from the command line, and everything that can stop it.

use std::process::Stdio;

use serde_json::{Value, json};

use super::market::Market;
use crate::run::{CommandOutput, Rows as _, number};

fn first_line(output: &CommandOutput) -> Value {
    serde_json::from_str(output.out.lines().next().unwrap()).unwrap()
}

#[test]
fn a_swap_commits_or_aborts_on_both_ledgers() {
    let _writes = quipu_testkit::beside_writes();
    let market = Market::unlinked(1);
    let send = |name: &str| market.run("cash", &format!("intent send {name}.intent --key bob.key --ledger bonds"));

    // Neither a missing signature nor a missing link uses up the intent.
    let id = market.draft("first", 30, "1h");
    market.ok("bonds", "intent sign first.intent --key alice.key");
    market.run("bonds", "intent sign first.intent").complains(2, "is not a signer");
    send("first").complains(6, "not_signed");
    market.ok("bonds", "intent sign first.intent --key bob.key");
    send("first").complains(6, "not_upgraded");
    market.ok("cash", "network upgrade");
    market.ok("bonds", "link add cash --sign link.request");
    market.ok("bonds", "request send link.request");
    market.ok("bonds", "request send link.request");
    send("first").complains(6, "'cash' has no link to ledger 'bonds'");
    assert_eq!(market.in_doubt(), [0, 0]);
    market.ok("cash", "link add bonds");
    assert_eq!(market.ok("cash", "link add bonds")["requests"], json!([]));

    let sent = send("first").expect(0).json();
    assert_eq!((&sent["id"], &sent["decision"]), (&json!(id), &json!("commit")));
    assert_eq!(send("first").expect(0).json(), sent);
    assert_eq!(market.traded(), (1, 30));
    // Another member has sent the steps, but Alice's key has acted in them too.
    let by_alice = market.run("bonds", "watch --signer alice.key --from 1 --once").expect(0).out;
    let last: Value = by_alice.lines().last().unwrap().parse().unwrap();
    assert_eq!(last["intent"]["id"], json!(id));
    assert_ne!(last["member"], "alice");
    let receipt = market.ok("bonds", "receipt verify first.receipt --genesis bonds/genesis.toml --committed");
    assert_eq!((&receipt["intent"]["id"], &receipt["decision"]), (&json!(id), &json!("commit")));

    // Each ledger has changed its membership since it was linked.
    for ledger in ["bonds", "cash"] {
        market.ok(ledger, "member set-roles bob writer trader");
    }
    let id = market.trade("dear", 71, "1h");
    send("dear").complains(6, "insufficient_funds");
    let shown = market.ok("cash", &format!("intent show {id} --key bob.key"));
    let mut statuses = Vec::from_iter(shown["ledgers"].rows().iter().map(|it| it["status"].to_string()));
    statuses.sort();
    assert_eq!((&shown["decision"], statuses.concat().as_str()), (&json!("abort"), r#""refused""rolled_back""#));
    market.run("bonds", "receipt verify dear.receipt --genesis bonds/genesis.toml --committed").expect(3);

    // An intent in doubt holds its locks against writes, other intents and the removal of the link.
    let id = market.trade("slow", 5, "1h");
    market.ok("bonds", "intent send slow.intent --key alice.key --until prepared");
    assert_eq!(market.ok("cash", "intent list")["intents"][0]["locks"].rows().len(), 3);
    let pay = "asset transfer 1 --to alice --asset cash --namespace assets --key bob.key --timeout 2s";
    market.run("cash", pay).complains(6, "locked");
    market.trade("rival", 6, "1h");
    send("rival").complains(6, "locked");
    market.run("cash", "link remove bonds").complains(6, "link_in_use");
    market.run("cash", &format!("intent end {id} --abort --ledger bonds")).complains(2, "responds, so it decides");
    market.run("cash", &format!("intent end {id} --abort")).complains(6, "stranger");
    assert_eq!(first_line(&market.run("cash", "relay --once --key bob.key").expect(0))["decision"], "commit");
    assert_eq!((market.traded(), market.in_doubt()), ((2, 35), [0, 0]));

    market.ok("cash", "link remove bonds");
    assert_eq!(market.ok("cash", "link list")["links"], json!([]));
    let intents = &market.verify("node1").expect(0).json()["intents"];
    assert_eq!([&intents["committed"], &intents["aborted"], &intents["open"]], [&json!("2"), &json!("2"), &json!([])]);
}

#[test]
fn intents_work_without_a_link_and_end_without_their_home() {
    let _writes = quipu_testkit::beside_writes();
    let market = Market::unlinked(1);
    two_owners_swap_on_one_ledger_without_a_link(&market);
    market.ok("bonds", "link add cash --both");
    administrators_end_an_intent_whose_home_is_lost_and_verify_finds_the_conflict(&market);
}

fn two_owners_swap_on_one_ledger_without_a_link(market: &Market) {
    market.ok("bonds", "network upgrade");
    let swap = |name: &str, condition: &str| {
        market.write(
            "a.json",
            &json!([{"op": "transfer", "namespace": "assets", "asset": "bonds", "amount": "4", "to": "bob"}]),
        );
        market.write(
            "b.json",
            &json!([{"op": "require", "key": "paid", condition: true}, {"op": "put", "key": "paid", "value": name}]),
        );
        market.ok("bonds", &format!("intent new {name}.intent --leg bonds alice a.json --leg bonds bob b.json"));
        for signer in ["alice", "bob"] {
            market.ok("bonds", &format!("intent sign {name}.intent --key {signer}.key"));
        }
        market.run("bonds", &format!("intent send {name}.intent"))
    };
    swap("first", "absent").expect(0);
    swap("second", "absent").complains(6, "condition_failed");
    assert_eq!((market.traded().0, &market.ok("bonds", "get paid")["value"]), (4, &json!("first")));
}

fn administrators_end_an_intent_whose_home_is_lost_and_verify_finds_the_conflict(market: &Market) {
    let [ended, open] = ["ended", "open"];
    let id = market.trade(ended, 10, "1h");
    market.ok("bonds", "intent send ended.intent --key alice.key --until decided");
    market.write("note.json", &json!([{"op": "put", "key": open, "value": ""}]));
    let other =
        market.ok("bonds", "intent new open.intent --leg bonds bob note.json --leg cash bob note.json")["id"].clone();
    market.ok("bonds", "intent sign open.intent --key bob.key");
    market.ok("bonds", "intent send open.intent --key bob.key --until prepared");
    market.ok("bonds", "network down");

    market.ok("cash", &format!("intent end {id} --abort"));
    assert_eq!(market.ok("cash", "intent list")["intents"].rows().len(), 1);
    let verified = market.verify("node1").expect(3);
    assert!(verified.err.contains("not_atomic"), "{}", verified.err);
    let intents = &first_line(&verified)["intents"];
    assert_eq!((&intents["conflicts"][0]["id"], &intents["open"][0]["id"]), (&json!(id), &other));
}

#[test]
fn a_take_over_waits_for_an_intent_that_pays_the_issuer_and_reads_its_balance_again() {
    let market = Market::linked(1);
    let asset = |line: &str| format!("asset {line} --asset cash --namespace assets");
    market.ok("cash", "network upgrade");
    for line in ["set-issuer alice", "accept-issuer --key alice.key", "set-issuer client --key alice.key"] {
        market.ok("cash", &asset(line));
    }
    let id = market.trade("slow", 5, "1h");
    market.ok("bonds", "intent send slow.intent --key alice.key --until prepared");
    let locked = market.run("cash", &asset("accept-issuer --timeout 2s"));
    let watch = format!("watch --once --from {}", number(&locked.json()["height"]) + 1);
    locked.complains(6, &id);

    let mut accept = market.command("cash", &asset("accept-issuer"));
    let mut accept = accept.stdout(Stdio::null()).spawn().unwrap();
    let has_met_lock = (0..500).any(|_| market.run("cash", &watch).out.contains("requirement_failed"));
    market.run("cash", "relay --once --key bob.key").expect(0);
    assert!(accept.wait().unwrap().success() && has_met_lock);
    assert_eq!(market.ok("cash", &asset("balance client"))["available"], "-95");
}
