//! Allowances, from the command line and over HTTP.

use quipu_ledger::asset::{Account, Allowance, Amount, AssetAction, Instruction, InstructionId, Payment};
use quipu_ledger::codec;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Name, Owner};
use quipu_testkit::{wait_for, wait_until};
use serde_json::{Value, json};

use super::Bank;
use crate::load::{connect, keep_busy_with};
use crate::run::{Rows as _, assert_has, text};

const GRANT: &str = "asset allow 50 --spender bob --deadline 30d EUR! --key alice.key";
const REVOKE: &str = "asset allow --revoke --spender bob EUR! --key alice.key";

fn draw(words: &str) -> String {
    format!("asset draw {words} --from alice --to mint EUR! --key bob.key")
}

fn enable(bank: &Bank) {
    bank.write("rules.toml", r#"rule.allow = { on = ["allow"], check = "true", message = "Allowed." }"#);
    bank.ok("rules set rules.toml --namespace cash");
}

#[test]
fn a_spender_draws_within_its_allowance_until_that_is_revoked() {
    let bank = Bank::open();
    bank.fails(6, GRANT, "need protocol level 6, and the chain has level 1");
    enable(&bank);
    let grant = format!("{GRANT} --id mandate");
    let granted = bank.ok(&grant);
    let fields = ["kind", "account", "spender", "amount"].map(|it| text(&granted["instructions"][0][it]));
    assert_eq!(fields, ["allow", "alice", "bob", "50.00"]);
    for is_repeat in [false, true] {
        assert_eq!(bank.ok(&draw("30 --id rent"))["already"], is_repeat);
    }
    assert_eq!(bank.ok(&grant)["already"], true);
    bank.ok("asset refund rent 5 --to alice EUR! --key mint.key");
    bank.refuses(&draw("21"), "exceeds_allowance", "bob may still draw 20.00 EUR");
    assert_has(&bank.text("asset balance alice EUR!"), "20.00 EUR for bob, until ");
    assert_eq!(bank.balance("alice"), "75.00 + 0.00");
    for account in ["alice", "mint"] {
        let statement = bank.text(&format!("asset statement {account} EUR!"));
        assert_has(&statement, "rent (drawn by bob)");
        assert_eq!(statement.matches("drawn by").count(), 1, "{statement}");
    }
    let csv = bank.text("asset statement alice EUR! --csv --spenders");
    let last_cells = Vec::from_iter(csv.lines().map(|row| row.rsplit(',').next().unwrap()));
    assert_eq!(last_cells, ["spender", "", "bob", ""]);
    check_http(&bank, &granted);

    let replaced = bank.ok(GRANT);
    assert_eq!(replaced["previous_allowance"]["left"], "20.00");
    let receipt = bank.text(&format!("receipt get {} --out receipt", text(&replaced["id"])));
    assert!(receipt.contains("allowance of 50.00 EUR") && !receipt.contains("\noperation "), "{receipt}");
    let deadline = text(&granted["instructions"][0]["deadline"]).parse().unwrap();
    let read = hex::encode(codec::encode(&Allowance { left: 2000, deadline }));
    assert_has(&bank.first_operation(&replaced).to_string(), &read);
    assert_eq!(bank.first_operation(&bank.ok(REVOKE))["kind"], "put", "no draw may stop a revocation");
    bank.refuses(&draw("1"), "no_allowance", "bob has no allowance on the EUR account of alice");
    bank.fails(6, &grant, "has since been undone");
}

fn check_http(bank: &Bank, granted: &Value) {
    let gateway = bank.gateway();
    let earlier = format!("at={}", text(&granted["height"]));
    for (query, left) in [("account=alice", "20.00"), (&earlier, "50.00"), ("account=bob", "")] {
        let page = gateway.get(&format!("/v1/assets/cash/EUR/allowances?{query}")).expect(200);
        assert_eq!(page["allowances"].column("left").concat(), left);
    }
    let drawn = gateway.get("/v1/instructions/cash/bob/rent").expect(200);
    let fields = ["kind", "from", "spender", "refunded"].map(|it| text(&drawn[it]));
    assert_eq!(fields, ["transfer", "alice", "bob", "5.00"]);
}

fn granted() -> Bank {
    let bank = Bank::open();
    enable(&bank);
    bank.ok(GRANT);
    bank
}

const APPLY: &str = "tx apply steps.json --namespace cash --key alice.key";

#[test]
fn files_and_the_gateway_refuse_to_revoke_for_a_mistyped_spender() {
    let bank = granted();
    let revoke = |name| json!([{"op": "revoke", "namespace": "cash", "asset": "EUR", "spender": name, "id": "x"}]);
    bank.write("steps.json", &revoke("bbo").to_string());
    bank.fails(6, APPLY, "bbo is not in the network");
    let reply = bank.gateway().post("/v1/apply", &json!({"operations": revoke("bbo")}));
    assert_eq!(reply.expect(422)["code"], "unknown_owner");
    bank.ok("member revoke bob");
    bank.write("steps.json", &revoke("bob").to_string());
    for is_repeat in [false, true] {
        assert_eq!(bank.ok(APPLY)["already"], is_repeat);
    }
}

#[test]
fn files_and_the_gateway_have_the_checks_of_each_command() {
    let bank = granted();
    bank.ok("namespace allow-controls cash");
    bank.ok("asset define USD --decimals 2 --namespace cash");
    for account in ["client/a", "client/b"] {
        bank.ok(&format!("asset open {account} --asset USD --namespace cash"));
    }
    let gateway = bank.gateway();
    let file = |mut operation: Value| {
        operation["asset"] = json!("USD");
        bank.write("steps.json", &json!([operation]).to_string());
        json!({"namespace": "cash", "operations": [operation]})
    };
    let apply = "tx apply steps.json --namespace cash";
    for (operation, warning) in [
        (json!({"op": "revoke", "spender": "bob"}), "had no allowance"),
        (json!({"op": "unfreeze", "account": "client/a"}), "was not frozen"),
        (json!({"op": "set-issuer", "withdraw": true}), "had no nominee"),
    ] {
        let body = file(operation).to_string();
        assert_has(&bank.ok(apply)["warnings"].to_string(), warning);
        let key = warning.replace(' ', "-");
        for _first_and_repeat in 0..2 {
            let reply = gateway.send("POST", "/v1/apply", &[("Idempotency-Key", key.as_str())], body.as_bytes());
            assert_has(&reply.expect(200)["warnings"].to_string(), warning);
        }
    }
    bank.ok("asset hold 1 --to client/b --deadline 1h --asset USD --namespace cash");
    let closed = gateway.post("/v1/apply", &file(json!({"op": "close", "account": "client/b"})));
    assert_has(&closed.expect(200)["warnings"].to_string(), "can no longer be posted");

    let freeze = json!({"op": "freeze", "account": "client/a", "id": "sanctions"});
    let body = file(freeze.clone()).to_string();
    let freeze_once = || gateway.send("POST", "/v1/apply", &[("Idempotency-Key", "k")], body.as_bytes());
    let first = freeze_once().expect(200);
    assert_eq!(bank.ok(&format!("{apply} --precheck"))["id"], first["id"]);
    let mut weaken = json!({"op": "freeze", "account": "client/a", "debits_only": true});
    gateway.post("/v1/apply", &file(weaken.clone())).refused(422, "weakens_freeze");
    bank.fails(6, apply, "weakens_freeze");
    weaken["replace"] = json!(true);
    file(weaken);
    assert_eq!(bank.ok(apply)["previous_status"], "frozen");

    gateway.post("/v1/apply", &file(freeze)).refused(422, "id_used");
    for option in ["", " --precheck"] {
        bank.fails(6, &format!("{apply}{option}"), "has since been undone");
    }
    assert_eq!(freeze_once().expect(200), first);
    bank.fails(6, "asset transfer 101 --to bob EUR! --key alice.key --precheck", "nothing was sent");
}

#[test]
fn files_and_the_gateway_guard_the_allowance_that_a_grant_replaces() {
    let bank = granted();
    let grants = json!(["first", "second"].map(|id| json!({
        "op": "allow", "namespace": "cash", "asset": "EUR", "spender": "bob",
        "amount": 5, "deadline": "1h", "id": id,
    })));
    bank.write("steps.json", &grants.to_string());
    bank.ok("asset open EUR!");
    let gateway = bank.gateway();
    let post = || gateway.post("/v1/apply", &json!({"operations": grants})).expect(200);
    for (first, again) in [(bank.ok(APPLY), bank.ok(APPLY)), (post(), post())] {
        assert_eq!(bank.first_operation(&first)["kind"], "require");
        assert_eq!(first["id"], again["id"]);
    }
}

#[test]
fn a_grant_is_undone_by_a_higher_one_with_the_same_deadline() {
    let bank = granted();
    let grant = |words| GRANT.replace("50", words).replace("30d", "2999-01-01T00:00:00Z");
    for is_repeat in [false, true] {
        assert_eq!(bank.ok(&grant("10 --id low"))["already"], is_repeat);
    }
    bank.ok(&grant("300 --id high"));
    bank.fails(6, &grant("10 --id low"), "undone: the allowance is now 300.00 EUR");
}

#[test]
fn a_changed_draw_keeps_the_spender_of_its_id() {
    let bank = granted();
    bank.ok(&GRANT.replace("bob", "development"));
    bank.ok(&draw("5 --id rent --spender development"));
    bank.refuses(&draw("6 --id rent"), "id_used", "5.00 EUR");
    bank.ok(&draw("7 --id rent --spender bob"));
    for words in ["5 --id rent", "7 --id rent"] {
        assert_eq!(bank.ok(&draw(words))["already"], true);
    }
    assert_eq!(bank.balance("alice"), "88.00 + 0.00");
}

#[test]
fn a_revocation_warns_while_the_organisation_may_draw() {
    let bank = granted();
    bank.ok(&GRANT.replace("bob", "development"));
    assert_has(&bank.ok(REVOKE)["warnings"].to_string(), "50.00 EUR for development");
    bank.ok(&draw("50"));
    bank.ok(GRANT);
    assert_eq!(bank.ok(REVOKE)["warnings"], Value::Null);
}

#[test]
fn refusals_are_explained_and_an_organisation_draws_once() {
    let bank = Bank::open();
    bank.ok(&format!("{GRANT} --account alice --offline --issuer mint --decimals 2 --save early"));
    bank.refuses("tx submit early", "malformed", "protocol level 6");
    bank.ok("network upgrade");
    bank.refuses(GRANT, "allowances_off", "quipu rules set");
    enable(&bank);
    for line in [GRANT, REVOKE] {
        bank.fails(6, &line.replace("bob", "bobb"), "bobb is not in the network");
    }
    bank.fails(2, &GRANT.replace("bob", "bob/x"), "not one of its accounts");
    bank.refuses(&format!("{GRANT} --account mint"), "not_owner", "only mint can change");
    bank.refuses(&GRANT.replace("30d", "2020-01-01T00:00:00Z"), "deadline_passed", "a later deadline");
    assert_has(&bank.ok(REVOKE)["warnings"].to_string(), "had no allowance");

    bank.ok(&GRANT.replace("bob", "development"));
    let spender = |words| bank.ok(&draw(words))["instructions"][0]["spender"].take();
    assert_eq!(spender("1 --id once"), "development");
    bank.ok(GRANT);
    assert_eq!(bank.ok(&draw("1 --id once"))["already"], true);
    assert_eq!([spender("1"), spender("1 --spender development")], ["bob", "development"]);
    bank.refuses(&draw("1 --spender mint"), "not_owner", "only mint can use");
    bank.ok(&draw("1 --spender bob --offline --issuer mint --decimals 2 --save draw"));
    bank.ok("tx submit draw");
    assert_eq!(bank.balance("alice"), "96.00 + 0.00");

    bank.write("leg.json", &json!([{"op": "revoke", "asset": "EUR", "spender": "bob"}]).to_string());
    bank.fails(2, "intent new deal --leg . alice leg.json --namespace cash", "an allowance");
    bank.ok("member revoke bob");
    assert_eq!(bank.ok(REVOKE)["previous_allowance"]["left"], "48.00");
    let balance = "asset balance alice EUR!";
    assert!(!bank.text(balance).contains("unusable"));
    bank.ok("member revoke alice");
    assert_has(&bank.text(balance), "(unusable: ");
    assert_has(&bank.ok(balance)["warnings"].to_string(), "allowances are unusable");
    bank.fails(1, "member add bob bob.key", "allowances granted by or to it");
    bank.refuses("asset draw 1 --from alice --to mint EUR!", "unknown_owner", "alice is not in the network");
    bank.0.down();
    bank.ok("verify node1 --genesis genesis.toml");
}

#[test]
fn an_owner_replaces_an_allowance_while_the_spender_draws() {
    let bank = granted();
    bank.ok("asset issue 500 --to alice EUR! --key mint.key");
    let member = |name| Owner::Member(Name::new(name).unwrap());
    let as_bob = || connect(&bank.0.path("genesis.toml"), &bank.0.path("bob.key"));
    let writer = keep_busy_with(as_bob, move |number| {
        let [from, to] = ["alice", "bob"].map(|name| Account { owner: member(name), label: None });
        let action = AssetAction::Draw(Payment { from, to, amount: Amount::new(1).unwrap() });
        let id = InstructionId { owner: member("bob"), id: Name::new(format!("draw-{number}")).unwrap() };
        vec![Instruction { asset: Name::new("EUR").unwrap(), action }.to_put(&Namespace::new("cash").unwrap(), &id)]
    });
    let cents = |amount: &Value| text(amount).replace('.', "").parse::<i64>().unwrap();
    // Draws do not change this, if the balance and the allowance are of one height.
    let safe_from_bob = || {
        let account = bank.ok("asset balance alice EUR!");
        cents(&account["available"]) - cents(&account["allowances"][0]["left"])
    };
    let meets_a_draw = |grant: &str| {
        let before = safe_from_bob();
        let made = bank.ok(grant);
        let limit = cents(&made["instructions"][0]["amount"]);
        assert_eq!(safe_from_bob(), before + cents(&made["previous_allowance"]["left"]) - limit, "{made}");
        let drawn = 5000 - limit;
        if drawn > 0 {
            assert_has(&made["warnings"].to_string(), &format!("has drawn {}.{:02} EUR", drawn / 100, drawn % 100));
        }
        drawn > 0
    };
    wait_until("a draw comes between the read and the grant", || meets_a_draw(GRANT));
    let prechecked = format!("{GRANT} --precheck");
    wait_until("a draw comes between the read and the precheck", || {
        (0..3).filter(|_| meets_a_draw(&prechecked)).count() > 0
    });
    writer.wait_for_writes(1);

    // A request to the gateway is one transaction, so it cannot do both steps itself.
    let token = bank.ok("gateway token add alice --dir gateway --key alice.key --namespace cash --access write");
    let mut gateway = bank.gateway();
    gateway.token = text(&token["token"]);
    let apply = |mut operation: Value| {
        operation["asset"] = json!("EUR");
        operation["spender"] = json!("bob");
        gateway.post("/v1/apply", &json!({"namespace": "cash", "operations": [operation]}))
    };
    let grant = json!({"op": "allow", "amount": 50, "deadline": "30d"});
    let refused = wait_for("a draw comes between the gateway's read and its grant", || {
        let response = apply(grant.clone());
        if response.status == 200 { Err("it was applied") } else { Ok(response.json()) }
    });
    assert_has(&text(&refused["hint"]), "`revoke` it, which no draw can prevent");
    assert_eq!(apply(json!({"op": "revoke"})).status, 200);
    assert_eq!(apply(grant).status, 200);
}
