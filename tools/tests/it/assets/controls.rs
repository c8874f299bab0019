//! The instructions of protocol level 4, and the administrators' consent to controls.

use serde_json::json;

use super::Bank;
use crate::run::Rows as _;
use crate::run::{assert_has, text};

#[test]
fn the_issuer_freezes_an_account_and_pays_from_it() {
    let bank = Bank::open();
    bank.ok("namespace allow-controls cash");
    check_freezes(&bank);
    check_that_a_transfer_is_no_earlier_issue(&bank);
    check_closing_with_an_incoming_hold(&bank);
}

fn check_closing_with_an_incoming_hold(bank: &Bank) {
    bank.ok("asset open EUR!");
    for payee in ["client", "bob"] {
        bank.ok(&format!("asset hold 2 --to {payee} --id for-{payee} --deadline 9d EUR! --key alice.key"));
    }
    assert_has(&text(&bank.ok("asset close EUR!")["warnings"][0]), "posted: for-client (2.00 EUR from alice);");
    bank.ok("asset void for-client EUR!");
}

fn check_that_a_transfer_is_no_earlier_issue(bank: &Bank) {
    bank.ok("asset transfer 5 --to alice --id n1 EUR! --key bob.key");
    bank.ok("asset open bob/mint EUR! --key bob.key");
    bank.ok("asset set-issuer bob/mint EUR! --key mint.key");
    bank.ok("asset accept-issuer EUR! --key bob.key");
    // An online command reads the issuer, whatever the options for --offline say.
    for stated in ["", " --issuer mint --decimals 2 --save stated --wait certified"] {
        let issue = format!("asset issue 5 --to alice --id n1 EUR! --key bob.key{stated}");
        bank.refuses(&issue, "id_used", "from bob to alice");
    }
}

fn check_consent(bank: &Bank) {
    let freeze = "asset freeze alice EUR! --key mint.key";
    bank.fails(6, freeze, "needs protocol level 4, and the chain has level 1");
    bank.ok(&format!("{freeze} --offline --issuer mint --decimals 2 --save early"));
    bank.refuses("tx submit early", "malformed", "quipu network upgrade");
    bank.fails(6, "namespace allow-controls default", "not_assets");
    bank.fails(2, "namespace add x --policy owned --controls --writers everyone", "needs --policy assets");

    let add = "namespace add bonds --policy assets --controls --writers everyone";
    assert_eq!(bank.ok(&format!("{add} --sign bonds"))["policy_file"], "bonds.policy");
    let warnings = |line| bank.ok(line)["warnings"].to_string();
    assert!(warnings("request show bonds").contains("without the owner's consent"));
    bank.fails(6, "request send bonds", "an earlier request has not been sent");
    assert_eq!(warnings("request send bonds.policy"), r#"["an upgrade cannot be rolled back"]"#);
    bank.ok("request send bonds");
    assert_eq!(bank.ok(add)["already"], true);
    assert!(bank.text("namespace show bonds").contains("assets, with controls"));

    assert_eq!(bank.ok("namespace show cash")["controls"], false);
    bank.refuses(freeze, "no_controls", "quipu namespace allow-controls");
    bank.ok("namespace allow-controls cash");
    assert_eq!(bank.ok("namespace allow-controls cash")["already"], true);
}

fn check_freezes(bank: &Bank) {
    let order = "asset force-transfer 10 --from alice --to bob --id order EUR! --key mint.key";
    bank.fails(2, order, "needs a reason");
    let order = format!("{order} --memo case-41");
    bank.refuses(&order, "not_frozen", "account of alice is not frozen");
    bank.ok("asset hold 95 --to bob --id shield --deadline 9d EUR! --key alice.key");
    bank.refuses("asset freeze alice EUR!", "not_owner", "only mint can freeze");
    bank.refuses("asset freeze bob/x EUR! --key mint.key", "unknown_account", "bob/x has no");
    let freeze = "asset freeze alice --id sanctions EUR! --key mint.key";
    assert_eq!(bank.first_operation(&bank.ok(freeze))["kind"], "require");
    assert_eq!(bank.ok(freeze)["already"], true);
    assert_eq!(bank.ok("asset balance alice EUR!")["status"], "frozen");
    let issue = "asset issue 10 --to alice EUR! --key mint.key";
    bank.refuses(issue, "account_frozen", "of alice is frozen");
    bank.refuses(&order, "insufficient_funds", "another 95.00 EUR is held");
    bank.ok("asset void shield EUR! --key mint.key");
    bank.ok(&order);
    let statement = bank.text("asset statement alice EUR!");
    assert!(statement.lines().nth_back(1).unwrap().ends_with("(ordered by the issuer)  case-41"), "{statement}");

    let weaken = "asset freeze alice --debits-only EUR! --key mint.key";
    bank.fails(6, weaken, "weakens_freeze");
    assert_has(&bank.text(&format!("{weaken} --replace")), "debits_frozen (was frozen)");
    bank.ok(issue);
    let listed = bank.ok("asset list --accounts --owner alice EUR!");
    assert_eq!(listed["accounts"][0]["status"], "debits_frozen");
    bank.refuses("asset transfer 1 --to bob EUR! --key alice.key", "account_frozen", "frozen for debits");
    assert_eq!(bank.ok("asset unfreeze alice EUR! --key mint.key")["previous_status"], "debits_frozen");
    bank.fails(6, freeze, "has since been undone: the status is now active");
    assert_eq!(bank.ok(&order)["already"], true);
    assert_eq!(bank.balance("alice"), "100.00 + 0.00");
}

fn check_refunds(bank: &Bank) {
    let refund = |words| format!("asset refund {words} EUR! --key bob.key");
    bank.ok("asset transfer 10 --to bob --id sale EUR! --key alice.key");
    bank.refuses("asset refund sale EUR!", "not_owner", "only bob can refund");
    bank.fails(6, &refund("order"), "unknown_payment");
    bank.ok(&refund("sale 2 --id part"));
    bank.ok(&refund("sale 1 --from bob --to alice --offline --issuer mint --decimals 2 --save refund"));
    bank.ok("tx submit refund");
    bank.refuses(&refund("sale 8"), "exceeds_payment", "7.00 EUR of the payment sale");
    bank.refuses(&refund("sale --id part"), "id_used", "refund of 2.00 EUR");
    let rest = bank.ok(&refund("sale --id rest"));
    bank.fails(6, &refund("sale"), "refunded in full");
    bank.ok("asset issue 1 --to bob --id sale EUR! --key mint.key");
    assert_eq!(bank.ok(&refund("sale --id rest"))["id"], rest["id"]);
    bank.fails(2, &refund("sale"), "several owners");
    bank.ok(&refund("sale --to mint"));

    bank.ok("asset hold 5 --to bob --id h --deadline 1h EUR! --key alice.key");
    bank.ok("asset post h 4 --id posted EUR! --key bob.key");
    bank.ok("asset transfer 3 --to bob --id posted EUR! --key alice.key");
    bank.fails(2, &refund("posted --to alice"), "--owner");
    bank.ok(&refund("posted 4 --owner bob"));
    bank.write("refund.json", r#"[{"op": "refund", "original": "posted", "owner": "alice"}]"#);
    bank.ok("tx apply refund.json --namespace cash --key bob.key");
    assert!(bank.text("asset statement alice EUR! --csv").ends_with(",,posted\n"));
    assert_eq!(bank.balance("alice"), "100.00 + 0.00");
}

fn check_closing(bank: &Bank) {
    bank.refuses("asset close EUR! --key bob.key", "account_not_empty", "still has 10.00 EUR");
    bank.refuses("asset close EUR! --key mint.key", "account_not_empty", "is the issuer");
    bank.ok("asset open client/x EUR!");
    let close = "asset close client/x EUR!";
    bank.ok("asset freeze client/x EUR! --key mint.key");
    bank.refuses(close, "account_frozen", "client/x is frozen");
    bank.ok("asset unfreeze client/x EUR! --key mint.key");
    assert_eq!(bank.ok(close)["id"], bank.ok(close)["id"]);
    bank.refuses("asset open client/x EUR!", "account_exists", "cannot be reopened");
    bank.refuses("asset issue 1 --to client/x EUR! --key mint.key", "account_closed", "client/x is closed");
}

/// The asset passes from mint to its organisation, for which mint acts too.
fn check_new_issuers(bank: &Bank) {
    let accept = "asset accept-issuer EUR!";
    let issue = "asset issue 1 --to bob --id once EUR! --key mint.key";
    bank.ok(issue);
    bank.ok("asset open development EUR!");
    bank.ok("asset set-issuer development EUR! --key mint.key");
    bank.ok("asset set-issuer --withdraw EUR! --key mint.key");
    bank.refuses(accept, "not_owner", "is not nominated");
    bank.ok("asset set-issuer development EUR! --key mint.key");
    assert_eq!(bank.ok("asset list EUR!")["assets"][0]["nominee"], "development");
    bank.ok("asset hold 1 --to bob --id m --deadline 1h EUR! --key mint.key");
    bank.refuses(accept, "issuer_mismatch", "mint has 1.00 EUR on hold");
    bank.ok("asset void m EUR! --key bob.key");
    let with_id = format!("{accept} --id mine");
    let first = bank.ok(&with_id);
    assert!(first["warnings"].to_string().contains("pays again"));
    for line in [accept, &with_id] {
        assert_eq!(bank.ok(line)["id"], first["id"]);
    }
    let listed = &bank.ok("asset list EUR!")["assets"][0];
    assert_eq!(["issuer", "first_issuer", "issued"].map(|it| text(&listed[it])), ["development", "mint", "111.00"]);
    assert_eq!(bank.ok(issue)["already"], true);
    let order = "asset force-transfer 10 --from alice --to bob --id order EUR! --key mint.key --memo again";
    assert_eq!(bank.ok(order)["already"], true);

    bank.ok("asset issue 1 --to bob EUR!");
    assert_eq!(bank.import("--key alice.key", "id,from,to,amount\nrow,alice,bob,1\n"), [1, 0, 0]);
    for posting in bank.ok("asset statement bob EUR! --reverse --limit 2")["postings"].rows() {
        let receipt = bank.text(&format!("receipt get {} --out receipt", text(&posting["transaction"])));
        assert!(receipt.contains("issuer organisation:development)") && !receipt.contains("\noperation "), "{receipt}");
    }
    bank.ok("asset open EUR! --offline --issuer mint --decimals 2 --current-issuer bob --save stale");
    bank.fails(6, "tx submit stale", "to have the current issuer bob");
}

fn check_files(bank: &Bank) {
    let steps = json!([
        {"op": "open", "asset": "EUR", "id": "1"},
        {"op": "freeze", "asset": "EUR", "account": "bob", "debits_only": true, "id": "2"},
        {"op": "force-transfer", "asset": "EUR", "from": "bob", "to": "alice", "amount": 1, "id": "3"},
        {"op": "unfreeze", "asset": "EUR", "account": "bob", "id": "4"},
        {"op": "issue", "asset": "EUR", "to": "client", "amount": 3, "id": "5"},
        {"op": "refund", "original": "5", "amount": 1, "id": "6"},
        {"op": "refund", "original": "5", "id": "7"},
        {"op": "set-issuer", "asset": "EUR", "account": "client", "id": "8"},
        {"op": "accept-issuer", "asset": "EUR", "account": "client", "id": "9"},
        {"op": "close", "asset": "EUR", "account": "development", "id": "10"},
    ]);
    bank.write("steps.json", &steps.to_string());
    bank.fails(2, "intent new deal --leg . client steps.json --namespace cash", "an intent cannot freeze");
    bank.fails(2, "tx apply steps.json --namespace cash", "needs a reason");
    let apply = "tx apply steps.json --namespace cash --memo why";
    assert_eq!(bank.ok(apply)["id"], bank.ok(apply)["id"]);
    assert_eq!(bank.balance("client"), "-112.00 + 0.00");

    bank.write("leg.json", r#"[{"op": "transfer", "asset": "EUR", "to": "bob", "amount": 1}]"#);
    let intent = bank.text("intent new deal --leg . alice leg.json --namespace cash");
    assert!(intent.contains("issuer mint"), "the leg must not have the issuer's guard: {intent}");
}

fn check_revoked_member(bank: &Bank) {
    bank.ok("member revoke alice");
    bank.fails(6, "asset refund row EUR! --key bob.key", "name its account with --to");
    let refund = bank.ok("asset refund row --to alice EUR! --key bob.key");
    assert!(text(&refund["warnings"][0]).contains("alice has been revoked"));
    bank.ok("asset freeze alice EUR!");
    bank.ok("asset force-transfer 101 --from alice --to bob --memo estate EUR!");
    assert_eq!(bank.balance("alice"), "0.00 + 0.00");
}

#[test]
fn accounts_are_frozen_refunded_and_closed_and_the_issuer_changes() {
    let _writes = quipu_testkit::beside_writes();
    let bank = Bank::open();
    check_consent(&bank);
    check_freezes(&bank);
    check_refunds(&bank);
    check_closing(&bank);
    check_new_issuers(&bank);
    check_files(&bank);
    check_revoked_member(&bank);
}
