//! Importing the same payments again, written in another way or after the membership has changed.

use std::cell::Cell;

use proptest::prelude::*;
use proptest::test_runner::TestRunner;
use quipu_testkit::by_tier;
use serde_json::json;

use super::Bank;
use crate::run::{number, text};

/// A payee, and an amount in cents.
type Payment = (&'static str, u64);

/// One way to write a file of payments.
#[derive(Clone, Debug)]
struct Style {
    /// `None` for JSON.
    delimiter: Option<&'static str>,
    padding: &'static str,
    prefix: &'static str,
    /// Selects the spellings of amounts and ids.
    spelling: usize,
    is_reversed: bool,
    keeps_whitespace: bool,
}

fn styles() -> impl Strategy<Value = Style> {
    let delimiters = prop::option::of(prop::sample::select(vec![",", ";", "\t"]));
    let paddings = prop::sample::select(vec!["", " ", "  ", "\u{a0}", "\u{200b}"]);
    let prefixes = prop::sample::select(vec!["", "member:"]);
    (delimiters, paddings, prefixes, 0..6_usize, any::<[bool; 2]>()).prop_map(
        |(delimiter, padding, prefix, spelling, [is_reversed, keeps_whitespace])| Style {
            delimiter,
            padding,
            prefix,
            spelling,
            is_reversed,
            keeps_whitespace,
        },
    )
}

impl Style {
    fn row(&self, id: usize, (payee, cents): Payment) -> [String; 4] {
        let Self { padding, prefix, .. } = self;
        let id = match (id % 2, self.spelling % 2) {
            (0, 0) => id.to_string(),
            (0, _) if self.delimiter == Some(";") => format!("{id},00"),
            (0, _) => format!("{id}.0"),
            (_, 0) => format!("März {id}"),
            _ => format!("Ma\u{308}rz\u{a0}{id}"),
        };
        let whole = cents / 100;
        let rest = cents % 100;
        let amount = match self.spelling {
            0 => format!("{whole}.{rest:02}0000"),
            1 => format!("{cents}E-2"),
            2 => format!("{whole},{rest:02} €"),
            3 if whole >= 1000 => format!("{},{:03}.{rest:02}", whole / 1000, whole % 1000),
            _ => format!("{whole}.{rest:02}"),
        };
        let after_account = if self.keeps_whitespace { "" } else { padding };
        let [from, to] = ["mint", payee].map(|name| format!("{prefix}{name}{after_account}"));
        [format!("{padding}{id}{padding}"), from, to, format!("{padding}{amount}")]
    }

    fn file(&self, id_column: &str, first_id: usize, payments: &[Payment]) -> String {
        let mut rows = Vec::from_iter((first_id..).zip(payments).map(|(id, payment)| self.row(id, *payment)));
        if self.is_reversed {
            rows.reverse();
        }
        let Some(delimiter) = self.delimiter else {
            let object =
                |[id, from, to, amount]: [String; 4]| json!({id_column: id, "from": from, "to": to, "amount": amount});
            return json!(Vec::from_iter(rows.into_iter().map(object))).to_string();
        };
        rows.insert(0, [id_column, "from", "to", "amount"].map(str::to_owned));
        let line = |row: [String; 4]| row.map(|cell| format!("\"{cell}\"")).join(delimiter) + "\r\n";
        rows.into_iter().map(line).collect()
    }
}

impl Bank {
    /// Imports a file, and returns how many rows were paid, already paid, and refused.
    #[track_caller]
    pub(super) fn import(&self, options: &str, content: &str) -> [u64; 3] {
        self.write("payments", content);
        let result = self.run(&format!("asset import payments EUR! {options}")).json();
        ["applied", "already", "failed"].map(|count| number(&result[count]))
    }

    fn issued_cents(&self) -> u64 {
        let balance = self.ok("asset balance mint EUR!");
        text(&balance["available"]).replace(['-', '.'], "").parse().unwrap()
    }
}

#[test]
fn any_payments_written_in_two_ways_move_the_money_once() {
    let bank = Bank::open();
    let case = Cell::new(0);
    let payment = (prop::sample::select(vec!["alice", "bob"]), prop_oneof![Just(100), 1..1_000_000_u64]);
    let cases = (prop::collection::vec(payment, 1..8), 1..12_usize, styles(), styles(), any::<bool>());
    let mut runner = TestRunner::new(ProptestConfig {
        cases: by_tier(8, 60),
        max_shrink_iters: 30,
        failure_persistence: None,
        ..ProptestConfig::default()
    });
    let result = runner.run(&cases, |(payments, interrupted_at, first, second, is_batch)| {
        let first_id = case.replace(case.get() + 10);
        let before = bank.issued_cents();
        let import = |style: &Style, payments: &[Payment]| {
            let (column, batch) =
                if is_batch { ("note", format!(" --batch b{first_id}")) } else { ("id", String::new()) };
            let whitespace = if style.keeps_whitespace { " --keep-whitespace" } else { "" };
            bank.import(&format!("--key mint.key{batch}{whitespace}"), &style.file(column, first_id, payments))
        };
        let (done, rest) = payments.split_at(interrupted_at.min(payments.len()));
        prop_assert_eq!(import(&first, done), [done.len() as u64, 0, 0]);
        prop_assert_eq!(import(&second, &payments), [rest.len() as u64, done.len() as u64, 0]);
        prop_assert_eq!(bank.issued_cents() - before, payments.iter().map(|(_, cents)| cents).sum::<u64>());
        Ok(())
    });
    result.unwrap();
}

#[test]
fn ids_that_were_stored_with_any_spelling_are_recognised() {
    let bank = Bank::open();
    let import = |options: &str, ids: &[&str], amount: &str| {
        let rows = ids.iter().map(|id| format!("{{\"id\": {}, \"to\": \"bob\", \"amount\": {amount}}}\n", json!(id)));
        bank.import(&format!("--from alice --key alice.key{options}"), &String::from_iter(rows))
    };
    // Earlier releases stored ids as --exact-ids does.
    assert_eq!(import(" --exact-ids", &["\t P-1  ", "P-2 "], "1"), [2, 0, 0]);
    assert_eq!(import(" --wait certified", &["P-1", "P-2 "], "1.000"), [0, 2, 0]);
    assert_eq!(import("", &["P-1"], "2"), [0, 0, 1]);

    let originals =
        ["007", "2000", "1.5", "1.10", "ab-1", "1000", "Köln", "1234567890123456", "9007199254740993", "=5"];
    let changed = ["7", "2.000", "1,5", "1.1", "AB-1", "1e3", "KÃ¶ln", "1234567890123450", "9007199254740992", "'=5"];
    assert_eq!(import("", &originals, "1"), [10, 0, 0]);
    assert_eq!(import("", &changed, "1"), [0, 0, 10]);
    // Similar ids are different if the payments differ, if one file has both, or if the user says so.
    assert_eq!(import("", &["7"], "2"), [1, 0, 0]);
    assert_eq!(import("", &["1.1", "1.10", "1234567890123457"], "1"), [2, 1, 0]);
    assert_eq!(import(" --exact-ids", &["AB-1"], "1"), [1, 0, 0]);

    // This id was derived by the first release that could import payments.
    bank.ok("asset transfer 1 --to bob --id may-a32a25f5c03adb786916470 EUR! --key alice.key");
    let batch = "--batch may --exact-ids --key alice.key";
    assert_eq!(bank.import(batch, "from,to,amount\nalice,bob,1\n"), [0, 1, 0]);
    assert_eq!(bank.balance("bob"), "18.00 + 0.00");
}

#[test]
fn a_change_of_members_pays_nothing_again_and_a_revoked_payee_is_named() {
    let bank = Bank::open();
    bank.ok("asset open development EUR!");
    bank.ok("asset issue 50 --to development EUR! --key mint.key");
    let from_it = "id,from,to,amount\nP-1,development,bob,1\n";
    let to_it = |count| format!("from,to,amount\n{}", "alice,development,1\n".repeat(count));
    let batch = "--batch may --key alice.key";
    assert_eq!(bank.import("--key client.key", from_it), [1, 0, 0]);
    assert_eq!(bank.import(batch, &to_it(2)), [2, 0, 0]);

    bank.ok("key generate namesake.key");
    bank.ok("member add development namesake.key");
    bank.ok("asset open EUR! --key namesake.key");
    assert_eq!(bank.import(batch, &to_it(3)), [1, 2, 0]);
    assert_eq!(bank.import("--key namesake.key", from_it), [0, 1, 0]);
    let transfer = "asset transfer 1 --from development --to bob --id P-1 EUR! --key namesake.key";
    bank.fails(2, transfer, "organisation:development has already used the id P-1");
    let from_member = from_it.replace("development", "member:development");
    assert_eq!(bank.import("--key namesake.key", &from_member), [1, 0, 0]);

    bank.ok("member revoke bob");
    bank.ok("member revoke development");
    assert_eq!(bank.import(batch, &to_it(3)), [0, 3, 0]);
    bank.write("pay.csv", "id,from,to,amount\n1,alice,bob,1\n2,alice,bob/x,1\n");
    let import = "asset import pay.csv EUR! --key alice.key";
    let result = bank.fails(6, import, "bob/x has no EUR account, and bob has been revoked").json();
    let warning = "line 2: the payee bob has been revoked, so nobody can spend from its accounts";
    assert_eq!(result["warnings"], json!([warning]));
}
