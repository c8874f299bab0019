//! What needs no level 4: references, statement filters, ids for each account, dry runs and expired holds.

use quipu_crypto::id::TimeMs;
use serde_json::{Value, json};

use super::Bank;
use crate::run::Rows as _;
use crate::run::{number, said, text, words};
use crate::site::{replace_file, surroundings};

/// One field of each object, joined by spaces.
fn column(objects: &Value, field: &str) -> String {
    objects.column(field).join(" ")
}

#[test]
fn imported_payments_have_references_ids_for_each_payer_and_a_true_forecast() {
    let bank = Bank::open();
    check_statements(&bank);
    check_period_balances(&bank);
    check_id_scopes(&bank);
    check_equal_payments(&bank);
    check_forecast(&bank);
}

fn check_statements(bank: &Bank) {
    let import = "asset import pay EUR! --from alice --key alice.key --memo-column note";
    bank.write("pay", "id,to,amount\na,bob,1\n");
    bank.fails(2, import, "has no field 'note'");
    bank.write("pay", &format!("id,to,amount,note\na,bob,1,{}\n", "x".repeat(1025)));
    bank.fails(2, import, "a memo of 1025 bytes");
    for (id, note) in [("a", json!("Rent, May")), ("b", Value::Null), ("c", json!("=rent\u{1b}"))] {
        bank.write("pay", &json!({"id": id, "to": "bob", "amount": 1, "note": note}).to_string());
        bank.ok(import);
    }
    let csv = bank.text("asset statement bob EUR! --csv");
    let plain = bank.text("asset statement bob EUR!");
    for part in [",transaction,memo,original\n", ",\"Rent, May\",\n", ",'=rent\\u{1b},\n"] {
        assert!(csv.contains(part), "{csv}");
    }
    assert!(plain.contains("  Rent, May\n") && !plain.contains('\u{1b}'), "{plain}");

    let statement = |options: &str| bank.ok(&format!("asset statement bob EUR! {options}"));
    let second = csv.lines().nth(2).unwrap().split(',').next().unwrap();
    let next = text(&statement("--reverse --memo RENT --limit 1")["next"]);
    for (options, ids) in [
        ("--reverse", "c b a"),
        ("--reverse --limit 2", "c b"),
        (&format!("--since {second}"), "b c"),
        (&format!("--since 1960-01-01 --until {second} --reverse"), "a"),
        ("--since 2999-01-01", ""),
        ("--until 9999-12-31", "a b c"),
        (&format!("--since {}", second.replace('Z', "+01:00")), "a b c"),
        ("--memo RENT", "a c"),
        ("--reverse --memo RENT --limit 1", "c"),
        (&format!("--reverse --memo RENT --after {next}"), "a"),
    ] {
        assert_eq!(column(&statement(options)["postings"], "id"), ids, "{options}");
    }
    bank.fails(2, "asset statement bob EUR! --since 2030-01-31T17:00:00", "with its offset");
    bank.fails(2, "asset statement bob EUR! --since 2030-01-31 --until 2030-01-31", "exclusive");
}

/// Bob has received 1 EUR three times.
fn check_period_balances(bank: &Bank) {
    let all = bank.ok("asset statement bob EUR!");
    let gateway = bank.gateway();
    let [first, second, third] = [0, 1, 2].map(|index| number(&all["postings"][index]["time"]));
    let time = |ms| quipu_genesis::text::write_time(TimeMs(ms));
    let totals = |statement: &Value| ["opening_balance", "closing_balance"].map(|it| text(&statement[it]));
    assert_eq!(totals(&all), ["0.00", "3.00"]);
    for (since, until, expected) in [
        (1, 2, ["0.00", "0.00"]),
        (first, third, ["0.00", "2.00"]),
        (first + 1, second, ["1.00", "1.00"]),
        (third + 1, third + 2, ["3.00", "3.00"]),
    ] {
        let line = format!("asset statement bob EUR! --since {} --until {}", time(since), time(until));
        assert_eq!(totals(&bank.ok(&format!("{line} --reverse --limit 1"))), expected);
        let path = format!("/v1/assets/cash/EUR/accounts/bob/statement?since={since}&until={until}&limit=1");
        assert_eq!(totals(&gateway.get(&path).expect(200)), expected);
    }
    let csv = bank.text("asset statement bob EUR! --since 2999-01-01 --csv --balances");
    let rows = "original\n2999-01-01T00:00:00.000Z,opening,,,,EUR,3.00,,,,,,,\n,closing,,,,EUR,3.00,,,,,,,\n";
    assert!(csv.ends_with(rows), "{csv}");
    for (ms, expected) in [(second, "1.00 + 0.00"), (second + 1, "2.00 + 0.00")] {
        assert_eq!(bank.balance(&format!("bob --at-time {}", time(ms))), expected);
        assert_eq!(bank.balance(&format!("bob --at {}", time(ms - 1))), expected);
    }
    bank.fails(4, "asset balance bob EUR! --at-time 2001-01-01", "at height 0");
    assert!(bank.ok("asset balance bob EUR! --at-time 2999-01-01")["warnings"].is_array());
}

fn check_id_scopes(bank: &Bank) {
    for account in ["development/x", "development/y", "client"] {
        bank.ok(&format!("asset open {account} EUR!"));
        bank.ok(&format!("asset issue 10 --to {account} EUR! --key mint.key"));
    }
    let pay =
        |label, scope| format!("asset transfer 1 --from development/{label} --to bob --id 7 EUR! --id-scope {scope}");
    bank.ok(&pay("x", "owner"));
    bank.refuses(&pay("y", "owner"), "id_used", "--id-scope account");
    assert_eq!(bank.ok(&pay("y", "account"))["instructions"][0]["id"], "y:7");
    for line in [pay("x", "account"), pay("y", "owner"), pay("y", "account")] {
        assert_eq!(bank.ok(&line)["already"], true, "{line}");
    }
    bank.fails(2, &pay("x", "account").replace('7', &"7".repeat(63)), "has 65 bytes");

    let file = |rows: &[&str]| format!("id,from,to,amount\n{},bob,1\n", rows.join(",bob,1\n"));
    let all = file(&["7,development/x", "7,development/y", "8,development/x", "8,development/y"]);
    assert_eq!(bank.import("--id-scope account", &all), [2, 2, 0]);
    bank.fails(2, "asset import payments EUR!", "pass --id-scope account");
    assert_eq!(bank.import("--id-scope account --exact-ids", &all), [0, 4, 0]);
    assert_eq!(bank.import("--id-scope account", &all.replace('8', "8.0")), [0, 4, 0]);
    let two_owners = file(&["7,development/y", "8,development/x", "8,client"]);
    assert_eq!(bank.import("--id-scope owner", &two_owners), [1, 2, 0]);
    assert_eq!(bank.import("--exact-ids", &two_owners), [0, 3, 0]);
    assert_eq!(bank.balance("bob"), "8.00 + 0.00");

    bank.ok("asset hold 1 --from development/y --to bob --id h --id-scope account --deadline 1h EUR!");
    bank.fails(6, "asset post h --from development/y EUR! --key bob.key", "write y:h");
    let usage = bank.fails(2, "asset void --dry-run", "--expired").err;
    assert!(!usage.contains("<HOLD>"), "{usage}");
}

fn check_equal_payments(bank: &Bank) {
    let first = "id,from,to,amount\ny:50,development/y,bob,1\n";
    assert_eq!(bank.import("--exact-ids", first), [1, 0, 0]);
    assert_eq!(bank.import("--exact-ids", &format!("{first}50,development/y,bob,1\n")), [1, 1, 0]);

    let batch = "--batch may --memo-column note --from alice --key alice.key";
    assert_eq!(bank.import(batch, "to,amount,note\nbob,1,inv1\n"), [1, 0, 0]);
    assert_eq!(bank.import(batch, "to,amount,note\nbob,1,inv2\nbob,1,inv1\n"), [1, 1, 0]);
    let statement = bank.ok("asset statement bob EUR! --memo inv");
    assert_eq!(column(&statement["postings"], "memo"), "inv1 inv2");
}

fn check_forecast(bank: &Bank) {
    bank.ok("namespace allow-controls cash");
    bank.ok("asset freeze development/y --debits-only EUR! --key mint.key");
    bank.ok("member revoke bob");
    let rows = [
        "id,from,to,amount",
        "in,development/x,client,8",
        "spends-it,client,bob,15",
        "short,client,bob,3",
        "unopened,client,bob/x,1",
        "revoked,bob,client,1",
        "frozen,development/y,client,1",
        "itself,client,client,1",
        "8,client,alice,1",
        "rest,client,development/y,2",
    ];
    bank.write("pay.csv", &rows.join("\n"));
    let import = "asset import pay.csv EUR!";
    let forecast = bank.fails(6, &format!("{import} --dry-run"), "client has 2.00 EUR").json();
    assert_eq!(column(&forecast["refused"], "id"), "short unopened revoked frozen itself 8");
    let made = bank.run(import).expect(6).json();
    assert_eq!((&made["refused"], &made["applied"]), (&forecast["refused"], &forecast["to_pay"]));

    bank.ok("namespace set-writers cash --writers member:mint");
    bank.write("pay.csv", "id,from,to,amount\nlate,alice,mint,1\n");
    bank.fails(6, &format!("{import} --key alice.key --dry-run"), "may not write");
}

/// Alice places a hold for bob that expires soon, but later than an idle chain's last block.
fn place_brief_hold(bank: &Bank) {
    let is_placed = |ms| {
        let line = format!("asset hold 1 --to bob --id brief --deadline {ms}ms EUR! --key alice.key");
        bank.run(&line).json()["status"] == "applied"
    };
    assert!([500, 2_000, 8_000].into_iter().any(is_placed));
}

mod full_tier {
    use super::*;

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_payee_whose_clock_is_ahead_voids_only_expired_holds() {
        let bank = Bank::open();
        let variables = surroundings(bank.0.dir());
        replace_file(&bank.0.path("clock"), "240");
        bank.ok("asset hold 20 --to bob --id long --deadline 3min EUR! --key alice.key");
        place_brief_hold(&bank);
        let line = words("asset void --expired --namespace cash --key bob.key --expires-in 30s");
        let void = || said(bank.0.command(&line).envs(variables.clone())).expect(0).json();
        let result = std::iter::repeat_with(void).take(6).find(|it| number(&it["voided"]) > 0);
        assert_eq!(column(&result.unwrap()["holds"], "id"), "brief");
        assert_eq!(bank.balance("alice"), "80.00 + 20.00");
    }

    #[test]
    #[ignore = "full tier: no room in CI"]
    fn a_dry_run_voids_nothing_and_concurrent_runs_void_a_hold_once() {
        let bank = Bank::open();
        bank.ok("asset define USD --decimals 2 --namespace cash");
        place_brief_hold(&bank);
        assert!((0..6).any(|_| bank.ok("asset void --expired EUR! --dry-run")["expired"] == "1"));
        assert_eq!(bank.ok("asset void --expired --asset USD --namespace cash")["expired"], "0");
        bank.fails(2, "asset void brief EUR! --dry-run", "--dry-run");
        assert_eq!(bank.balance("alice"), "99.00 + 1.00");
        let void = || number(&bank.ok("asset void --expired EUR!")["voided"]);
        let voided = std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(void)).map(|it| it.join().unwrap()));
        assert_eq!(voided.iter().sum::<u64>(), 1);
        assert_eq!(bank.balance("alice"), "100.00 + 0.00");
    }
}
