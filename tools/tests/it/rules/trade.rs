//! The example rules, imports and a payment limit, on one ledger.

use quipu_testkit::by_tier;
use serde_json::{Value, json};

use super::{PARENT_RULE, assert_has, refused_by, write_records};
use crate::run::Rows as _;
use crate::run::network::Network;
use crate::run::{CommandOutput, number, said, text};
use crate::site::{replace_file, surroundings};

const SET: &str = "rules set trade.toml --namespace trade";

#[test]
fn rules_are_installed_and_every_writing_command_follows_them() {
    quipu_testkit::needs_quiet("it counts the ledger's transactions");
    let network = Network::up(1);
    for (name, role) in [("ann", "shipper"), ("bob", "carrier"), ("cy", "consignee")] {
        network.ok(&format!("key generate {name}.key"));
        network.ok(&format!("member add {name} {name}.key --role {role} --role approver"));
    }
    network.ok("namespace add trade --writers everyone");
    network.ok("namespace add orders --writers everyone");
    let installed = install(&network);
    let refused = shipments(&network);
    invoices(&network);
    offline_signing(&network);
    removal_keeps_the_history(&network, installed, &refused);
    imports(&network);
    payment_limit(&network);
}

fn put(network: &Network, sender: &str, key: &str, value: &Value) -> CommandOutput {
    network.run(&format!("tx put {key} {value} --namespace trade --key {sender}.key"))
}

fn height(network: &Network) -> u64 {
    number(&network.ok("scan --limit 1")["height"])
}

/// The number of transactions in the blocks above `height`.
fn transactions_after(network: &Network, height: u64) -> u64 {
    let blocks = network.run(&format!("watch --from {height} --once")).expect(0).out;
    let count = |line: &str| line.parse::<Value>().unwrap()["transaction_details"].rows().len();
    blocks.lines().skip(1).map(count).sum::<usize>() as u64
}

fn install(network: &Network) -> u64 {
    network.write("trade.toml", network.run_text("rules show").expect(0).out);
    assert_eq!(network.ok(SET)["already"], true, "no upgrade for no rules");
    network.write("trade.toml", include_str!("../../../data/trade-rules.toml"));
    network.run("rules set trade.toml --namespace trde").expect(2);
    network.run("rules set trade.toml --namespace trade.owner").expect(6);
    network.run("rules show --namespace trde").expect(4);
    network.ok(&format!("{SET} --sign trade.request"));
    let request = crate::run::quipu(network.dir(), &["request", "show", "trade.request"]).out;
    assert_has(&request, "protocol level 5\nsets 4 rules in namespace trade");
    network.ok("request sign trade.request");
    let installed = number(&network.ok("request send trade.request")["height"]);
    let shown = network.run_text("rules show --namespace trade").expect(0).out;
    shown.lines().for_each(|line| assert_has(&request, line));
    network.write("trade.toml", shown);
    assert_eq!(network.ok(SET)["already"], true);
    installed
}

/// Returns the id of a booking that was refused before its order existed.
fn shipments(network: &Network) -> String {
    let ship = |sender, status: &str| put(network, sender, "shipment/1", &json!({"status": status, "order": "o1"}));
    let refused = refused_by(ship("ann", "booked"), "order-exists").json();
    assert_eq!(refused["rule"]["name"], "order-exists");
    network.ok("tx put o1 {} --namespace orders");
    refused_by(ship("bob", "booked"), "booked-first");
    ship("ann", "booked").expect(0);
    refused_by(ship("cy", "delivered"), "next-status");
    refused_by(ship("ann", "in-transit"), "next-status");
    ship("bob", "in-transit").expect(0);
    ship("cy", "delivered").expect(0);
    refused_by(network.run("tx delete shipment/1 --namespace trade"), "booked-first");
    text(&refused["id"])
}

fn invoices(network: &Network) {
    put(network, "ann", "invoice/1", &json!({"maker": "ann", "amount": 12.5})).expect(0);
    let approve = |sender, amount: f64| {
        put(network, sender, "invoice/1", &json!({"maker": "ann", "amount": amount, "checker": sender}))
    };
    refused_by(approve("ann", 12.5), "four-eyes");
    refused_by(approve("bob", 125.0), "four-eyes");
    let mut codes = std::thread::scope(|scope| {
        ["bob", "cy"].map(|sender| scope.spawn(move || approve(sender, 12.5).code)).map(|thread| thread.join().unwrap())
    });
    codes.sort_unstable();
    assert_eq!(codes, [Some(0), Some(6)]);
}

fn offline_signing(network: &Network) {
    let booking = json!({"op": "put", "key": "shipment/2", "value": r#"{"status":"booked","order":"o1"}"#});
    network.write("book.json", json!([booking]).to_string());
    let attempt = "rules try book.json --namespace trade";
    let before = height(network);
    let tried = network.ok(&format!("{attempt} --key ann.key"));
    assert_eq!(tried["reads"], json!([{"namespace": "orders", "key": "o1", "present": true}]));
    refused_by(network.run(attempt), "booked-first");
    network.run("rules try book.json --namespace trde").expect(2);
    assert_has(&network.run_text("rules try book.json").out, "pass; no rule matches");
    network.write("none.toml", "[rule]");
    network.ok(&format!("{attempt} --rules none.toml"));
    assert_eq!(transactions_after(network, before), 0);

    let submit = |sender, file| {
        network.ok(&format!("tx apply book.json --namespace trade --key {sender}.key --offline --save {file}"));
        network.run(&format!("tx submit {file}"))
    };
    refused_by(submit("bob", "1.tx"), "booked-first");
    assert_eq!(submit("ann", "2.tx").expect(6).json()["detail"], "undeclared_read");
    network.write(
        "book.json",
        json!([booking, {"op": "require", "namespace": "orders", "key": "o1", "present": true}]).to_string(),
    );
    let id = text(&submit("ann", "3.tx").expect(0).json()["id"]);
    let explained = network.ok(&format!("rules explain {id}"));
    for field in ["verdict", "reads", "steps", "budget"] {
        assert_eq!(explained[field], tried[field]);
    }
}

fn removal_keeps_the_history(network: &Network, installed: u64, refused: &str) {
    network.ok("rules set none.toml --namespace trade");
    network.ok("member revoke ann");
    network.ok("tx delete shipment/1 --namespace trade");
    network.run("request send trade.request").expect(6);
    assert_eq!(network.ok(&format!("rules show --namespace trade --at {installed}"))["rules"][3]["name"], "four-eyes");
    let cause = "rule 'order-exists' of namespace trade: The shipment must name an existing order.";
    assert_has(&network.run_text(&format!("tx show {refused}")).out, cause);
    let explained = network.run_text(&format!("rules explain {refused}")).expect(0).out;
    assert_has(&explained, cause);
    assert_has(&explained, "get('orders', new.order)  =>  null");
    network.run(&format!("rules explain {}", "0".repeat(64))).expect(4);

    network.write("trade.toml", format!("{PARENT_RULE}on = ['update']"));
    network.ok(&format!("{SET} --sign open.request"));
    assert_has(&network.run_text("request show open.request").err, "no rule checks deletes");
}

/// Records depend on earlier ones, so each must be declared and sent as if those were applied.
fn imports(network: &Network) {
    network.write("parent.toml", PARENT_RULE);
    network.ok("rules set parent.toml --namespace default");
    // The full tier needs more than one batch.
    let children = by_tier(60, 600);
    let child = |id: &str, parent| json!({"id": id, "parent": parent});
    let first = [child("early", "root"), child("orphan", "early"), json!({"id": "root"}), json!({"id": "root"})];
    write_records(network, first.into_iter().chain((0..children).map(|id| child(&id.to_string(), "root"))));
    let import = "tx import records.ndjson --key id";
    let before = height(network);
    let forecast = refused_by(network.run(&format!("{import} --dry-run")), "parent");
    assert_eq!(forecast.json()["failed"], "3");
    assert_has(&forecast.err, "(error: new.parent");
    let imported = refused_by(network.run(&format!("{import} --save saved")), "parent");
    assert_has(&imported.err, "quipu rules explain");
    assert_has(&imported.err, "evaluation error (new.parent");
    let imported = imported.json();
    assert_eq!([&imported["applied"], &imported["failed"]].map(number), [children + 1, 3]);
    assert!(height(network) - before < children, "readers of one key share blocks");
    assert_eq!(number(&network.ok(&format!("{import} --save saved --resume"))["already"]), children + 4);
    assert_eq!(transactions_after(network, before), children + 4);

    // No require can name the empty key, so another attempt would be useless.
    write_records(network, [child("a", "")]);
    network.run(import).expect(6);
    network.run(&format!("tx put a {}", child("a", ""))).expect(6);
    assert_eq!(transactions_after(network, before), children + 6);

    network.ok("namespace add deeds --policy owned --writers everyone");
    network.ok("rules set parent.toml --namespace deeds");
    network.ok("namespace remove deeds");
    assert_has(&network.run("namespace add deeds --writers everyone").out, "rules of an earlier namespace");
    write_records(network, [child("a", "root"), child("a", "0")]);
    network.ok(&format!("{import} --namespace deeds"));
    network.ok(&format!("tx put b {} --namespace deeds", child("b", "root")));
}

fn payment_limit(network: &Network) {
    let asset = |line: &str| network.run(&format!("asset {line} --asset EUR --namespace cash"));
    network.ok("namespace add cash --policy assets --writers everyone");
    network.ok("asset define EUR --decimals 2 --namespace cash");
    asset("open client/shop").expect(0);
    asset("issue 12 --to client/shop --id first").expect(0);
    network.ok("tx put EUR 500 --namespace orders");
    network.write("cash.toml", PARENT_RULE.replace("default", "defualt") + "prefix = 'a'");
    let warned = network.run_text("rules set cash.toml --namespace cash --sign cash.request").err;
    assert_has(&warned, "'defualt', which does not exist");
    assert_has(&warned, "another payment id");
    let check = "!has(new.amount) || new.amount <= get('orders', new.asset)";
    network.write("cash.toml", format!("[rule.limit]\ncheck = \"{check}\"\nmessage = 'Too much.'"));
    assert_eq!(
        network.ok("rules set cash.toml --namespace cash")["warnings"],
        json!(["no test expects a refusal by rule 'limit'"])
    );
    for line in ["transfer 5.01 --to client/shop", "hold 5.01 --to client/shop --deadline 1h", "refund first 5.01"] {
        assert_eq!(refused_by(asset(line), "limit").json()["rule"]["name"], "limit");
        asset(&line.replace("5.01", "5")).expect(0);
    }
    // The funds cover the second row only because the first is refused.
    network.write("pay.csv", "id,from,to,amount\na,client/shop,client,10\nb,client/shop,client,5\n");
    for (line, field) in [("import pay.csv --dry-run", "to_pay"), ("import pay.csv", "applied")] {
        let output = asset(line).expect(6);
        assert_has(&output.err, "line 2 (id a): rule 'limit' of namespace cash: Too much.");
        assert_eq!([&output.json()[field], &output.json()["refused"][0]["rule"]["name"]], ["1", "limit"]);
    }
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_read_that_is_always_wrong_is_declared_five_times() {
        quipu_testkit::needs_quiet("it counts the ledger's transactions");
        let network = &Network::up(1);
        network.ok("namespace add trade --writers everyone");
        network.write("trade.toml", "[rule.r]\ncheck = 'raw(\"default\", string(time)) == null'\nmessage = 'm'");
        network.ok(SET);
        let variables = surroundings(network.dir());
        let before = height(network);
        replace_file(&network.path("clock"), "100");
        let output = said(network.command(&["tx", "put", "k", "1", "--namespace", "trade"]).envs(variables));
        assert_eq!(output.expect(6).json()["detail"], "undeclared_read");
        assert_eq!(transactions_after(network, before), 5);
    }
}
