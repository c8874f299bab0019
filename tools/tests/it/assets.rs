//! `quipu asset`, and instructions in files, receipts and proofs, against one real node.

mod allowances;
mod back_office;
mod controls;
mod former_issuers;
mod repeated_imports;

use std::fs;

use quipu_ledger::codec;
use quipu_ledger::proof::StateProof;
use serde_json::{Value, json};

use crate::gateway::Gateway;
use crate::run::network::Network;
use crate::run::{CommandOutput, text};

const EUR: &str = "--asset EUR --namespace cash";

/// A network in which mint has issued 100 EUR to alice, and bob has an empty account.
struct Bank(Network);

impl Bank {
    fn open() -> Self {
        let bank = Self(Network::up(1));
        for name in ["mint", "alice", "bob"] {
            bank.ok(&format!("key generate {name}.key"));
            bank.ok(&format!("member add {name} {name}.key"));
        }
        bank.ok("namespace add cash --policy assets --writers everyone");
        bank.ok("asset define EUR --decimals 2 --namespace cash --key mint.key");
        bank.ok("asset open alice EUR! --key alice.key");
        bank.ok("asset open EUR! --key bob.key");
        bank.ok("asset issue 100 --to alice EUR! --key mint.key");
        bank
    }

    /// Runs `quipu` with JSON output. Arguments are split at spaces, and `EUR!` names the asset.
    fn run(&self, line: &str) -> CommandOutput {
        self.0.run(&line.replace("EUR!", EUR))
    }

    #[track_caller]
    fn ok(&self, line: &str) -> Value {
        self.run(line).expect(0).json()
    }

    #[track_caller]
    fn text(&self, line: &str) -> String {
        self.0.run_text(&line.replace("EUR!", EUR)).expect(0).out
    }

    #[track_caller]
    fn fails(&self, code: i32, line: &str, cause: &str) -> CommandOutput {
        let output = self.run(line).expect(code);
        assert!(output.err.contains(cause), "{line}: {}", output.err);
        output
    }

    /// Checks that the ledger executed and refused the command. Returns the transaction's id.
    #[track_caller]
    fn refuses(&self, line: &str, detail: &str, cause: &str) -> String {
        let status = self.fails(6, line, cause).json();
        assert_eq!((&status["status"], &status["detail"]), (&json!("failed"), &json!(detail)));
        text(&status["id"])
    }

    fn balance(&self, account: &str) -> String {
        let balance = self.ok(&format!("asset balance {account} EUR!"));
        format!("{} + {}", text(&balance["available"]), text(&balance["held"]))
    }

    /// The first operation of the transaction that a command has sent.
    fn first_operation(&self, result: &Value) -> Value {
        self.ok(&format!("tx show {}", text(&result["id"])))["operations"][0].take()
    }

    fn gateway(&self) -> Gateway {
        Gateway::start(self.0.dir(), &self.0.path("gateway"), &[])
    }

    fn write(&self, name: &str, content: &str) {
        self.0.write(name, content);
    }
}

#[test]
fn an_id_pays_once_refusals_are_explained_and_only_payments_read_as_paid() {
    let bank = Bank::open();
    let pay = "asset transfer 12.50 --from alice --to bob --id =1+1 EUR! --key alice.key";
    let first = bank.ok(pay);
    let again = bank.ok(pay);
    assert_eq!((&first["already"], &again["already"]), (&json!(false), &json!(true)));
    assert_eq!(first["id"], again["id"]);
    bank.refuses(&pay.replace("12.50", "13"), "id_used", "payment of 12.50 EUR");
    let theft = bank.refuses(&pay.replace("alice.key", "bob.key"), "not_owner", "only alice can pay");
    for (line, detail, cause) in [
        ("transfer 88 --to bob", "insufficient_funds", "87.50 EUR available, and the payment needs 88.00"),
        ("transfer 1 --to bob/x", "unknown_payee", "quipu asset open bob/x"),
        ("transfer 1 --to alice", "same_account", "both the payer and the payee"),
        ("issue 1 --to alice", "not_owner", "only mint can issue EUR"),
        ("open bob", "not_owner", "only bob can open"),
    ] {
        bank.refuses(&format!("asset {line} EUR! --key alice.key"), detail, cause);
    }
    for amount in ["1.001", "1,000", "-1", "0", "1e-3", "1.000"] {
        bank.fails(2, &format!("asset transfer {amount} --to bob EUR! --key alice.key"), "is invalid");
    }
    bank.fails(6, "asset open --asset USD --namespace cash", "unknown_asset");
    bank.fails(6, "asset define EUR --decimals 2", "wrong_policy");
    bank.fails(4, "asset balance bob/x EUR!", "has no EUR account");
    let define = "asset define EUR --decimals 2 --namespace cash --key mint.key";
    assert_eq!(bank.ok(define)["already"], true);
    assert_eq!(bank.ok("asset open EUR! --key bob.key")["already"], true);
    bank.refuses(&define.replace('2', "3"), "asset_exists", "already defined");
    assert_eq!(bank.balance("alice"), "87.50 + 0.00");
    assert_eq!(bank.ok("asset list --namespace cash")["assets"][0]["issued"], "100.00");

    let csv = bank.text("asset statement alice EUR! --csv");
    assert!(csv.contains(",transfer,'=1+1,bob,-12.50,EUR,87.50,"), "{csv}");

    let receipt = |id: &str| {
        bank.ok(&format!("receipt get {id} --out receipt"));
        let verify = "receipt verify receipt --genesis genesis.toml";
        (bank.text(verify), bank.ok(verify)["instructions"][0]["made"].clone())
    };
    let (words, made) = receipt(&text(&first["id"]));
    assert!(words.contains("\nmade          payment of 12.50 EUR from alice to bob") && made == true, "{words}");
    assert!(!words.contains("\noperation "), "{words}");
    let (words, made) = receipt(&theft);
    assert!(words.contains("\nNOT made      payment") && words.contains("its policy") && made == false, "{words}");
    assert_eq!(bank.ok(&format!("tx show {theft}"))["detail"], "not_owner");
    let blocks = bank.text(&format!("watch --once --from {}", text(&first["height"])));
    assert_eq!(blocks.matches("): payment of").count(), 1, "{blocks}");

    let mut put = bank.ok(&format!("tx show {}", text(&first["id"])))["operations"][0].clone();
    put = json!([{"op": "put", "key": put["key"], "value": put["value"]}]);
    bank.write("copy.json", &put.to_string());
    let (words, made) = receipt(&text(&bank.ok("tx apply copy.json")["id"]));
    assert!(words.contains("has the form of") && !words.contains("payment") && made.is_null(), "{words}");

    assert!(words.contains("\noperation     in default, set "), "{words}");

    let payment = json!({"op": "transfer", "namespace": "cash", "asset": "EUR", "amount": "1", "to": "mint"});
    let condition = json!({"op": "require", "key": "order", "present": true});
    bank.write("mixed.json", &json!([payment, condition]).to_string());
    let mixed = bank.run("tx apply mixed.json --key alice.key").expect(6).json();
    let (words, _) = receipt(&text(&mixed["id"]));
    assert_eq!(words.matches("\noperation ").count(), 1, "{words}");
    assert!(words.contains("(require 'order' in default to be present)"), "{words}");

    bank.ok("asset define BIG --decimals 0 --namespace cash --issuer alice/mint --key alice.key");
    bank.ok("asset open --asset BIG --namespace cash --key alice.key");
    let issue = format!("asset issue {} --to alice --asset BIG --namespace cash --key alice.key", "9".repeat(38));
    bank.ok(&issue);
    bank.refuses(&issue, "cap_exceeded", "more than 38 digits");

    check_proofs(&bank, &text(&first["height"]));
    check_offline_signing(&bank);
}

/// `height` is that of bob's first payment.
fn check_proofs(bank: &Bank, height: &str) {
    let before = height.parse::<u64>().unwrap() - 1;
    assert_eq!(bank.ok(&format!("asset balance bob EUR! --proof --at {before}"))["available"], "0.00");
    assert_eq!(bank.ok("asset balance bob EUR! --proof --out bob.proof")["available"], "12.50");
    let verify = "proof verify bob.proof --genesis genesis.toml";
    assert_eq!(bank.ok(verify)["balance"]["available"], "12.50");
    assert!(bank.text(verify).contains("bob had 12.50 EUR available"));

    // The same records in an ordinary namespace, each with a valid proof.
    let bytes = fs::read(bank.0.path("bob.proof")).unwrap();
    let (version, real): (u8, [StateProof; 3]) = codec::decode(&bytes, bytes.len()).unwrap();
    bank.ok("namespace add fake.balance --writers everyone");
    let prove = |arguments: String| {
        bank.run(&format!("get {arguments} --proof --out part.proof"));
        StateProof::decode(&fs::read(bank.0.path("part.proof")).unwrap()).unwrap()
    };
    let [definition, balance] = [&real[1], &real[2]].map(|proof| {
        let quipu_ledger::proof::StateQuery::Key(key) = &proof.question else { panic!("not a key") };
        let key = format!("--hex --namespace fake.balance {}", hex::encode(key.key()));
        bank.ok(&format!("tx put {key} {}", hex::encode(proof.shown[0].value.as_ref().unwrap())));
        prove(key)
    });
    for policy in [real[0].clone(), prove("policy/fake --namespace quipu.system".to_owned())] {
        let forged = codec::encode(&(version, &policy, &definition, &balance));
        fs::write(bank.0.path("bob.proof"), forged).unwrap();
        bank.fails(3, verify, "does not show an account");
    }
}

fn check_offline_signing(bank: &Bank) {
    let sign = "asset issue 1 --to bob EUR! --key mint.key --offline --issuer mint";
    bank.ok(&format!("{sign} --decimals 4 --save wrong.signed"));
    let wrong = bank.fails(6, "tx submit wrong.signed", "the issuer mint, 4 decimal places and no cap");
    assert!(wrong.err.contains("quipu asset list"), "{}", wrong.err);
    bank.ok(&format!("{sign} --decimals 2 --id cold --memo float --save right.signed"));
    assert!(bank.text("tx show right.signed --offline").contains("requests      issue of 1.00 EUR"));
    assert_eq!(bank.run("tx show right.signed").expect(4).json()["instructions"][0]["made"], false);
    let first = bank.ok("tx submit right.signed");
    assert_eq!(first["instructions"][0]["made"], true);
    let receipt = bank.text(&format!("receipt get {} --out receipt", text(&first["id"])));
    assert!(receipt.contains("\nmemo          float\n"), "{receipt}");

    // Signed again under its id, the payment is a repeat. Another amount is a refusal.
    let sign = format!("{sign} --decimals 2 --id cold --save");
    bank.ok(&format!("{sign} again.signed"));
    let again = bank.ok("tx submit again.signed");
    assert_eq!((&again["already"], &again["id"]), (&json!(true), &first["id"]));
    bank.ok(&format!("{sign} other.signed").replace("issue 1", "issue 2"));
    bank.refuses("tx submit other.signed", "id_used", "needs a new id");
    assert_eq!(bank.balance("bob"), "13.50 + 0.00");
}

#[test]
fn holds_are_found_by_their_id_and_files_of_instructions_are_atomic() {
    let bank = Bank::open();
    let hold = "asset hold 20 --to bob --id h --deadline 1h EUR! --key alice.key";
    bank.ok(hold);
    assert_eq!(bank.ok(hold)["already"], true);
    bank.ok(&hold.replace("alice", "mint"));
    assert_eq!(bank.balance("alice"), "80.00 + 20.00");
    assert_eq!(bank.ok("asset list --holds --owner alice --namespace cash")["holds"][0]["amount"], "20.00");
    bank.refuses("asset void h --namespace cash --key alice.key", "not_owner", "only bob can void");
    bank.fails(2, "asset post h --namespace cash --key bob.key", "several payers");
    bank.ok("asset void h --from mint --namespace cash --key bob.key");
    bank.refuses("asset post h 21 --namespace cash --key bob.key", "exceeds_hold", "is for 20.00 EUR");
    let post = "asset post h 18 --id p --namespace cash --key bob.key";
    bank.ok(post);
    assert_eq!(bank.ok(post)["already"], true);
    bank.fails(6, "asset void h --namespace cash --key bob.key", "unknown_hold");
    assert_eq!(bank.balance("alice"), "82.00 + 0.00");

    bank.ok("namespace add deeds --policy owned --writers everyone");
    let file = |amount: &str, deed: &str| {
        let operations = format!(
            r#"[{{"op": "put", "namespace": "deeds", "key": "plot", "value": "{deed}"}},
                {{"op": "hand-over", "namespace": "deeds", "key": "plot", "to": "bob"}},
                {{"op": "define", "asset": "GOLD", "decimals": 3, "cap": "5"}},
                {{"op": "open", "asset": "GOLD", "account": "alice/vault"}},

                {{"op": "issue", "asset": "GOLD", "amount": "{amount}", "to": "alice/vault", "id": "i"}},
                {{"op": "transfer", "asset": "EUR", "amount": 2, "to": "bob", "id": "fee"}}]"#
        );
        bank.write("deal.json", &operations);
    };
    let apply = "tx apply deal.json --namespace cash --key alice.key";
    file("5.001", "house");
    bank.refuses(apply, "cap_exceeded", "operation 4, line 6: only 5.000 GOLD");
    bank.run("get plot --namespace deeds").expect(4);
    file("5", "house");
    let first = bank.ok(apply);
    assert_eq!(bank.ok(apply)["id"], first["id"]);
    file("5", "castle");
    bank.refuses(apply, "not_owner", "operation 0, line 1");
    assert_eq!(bank.ok("owner show plot --namespace deeds")["owner"], "bob");
    assert_eq!(bank.balance("alice"), "80.00 + 0.00");

    let pay = "asset transfer 1 --to bob EUR! --key alice.key";
    assert!(bank.ok(pay)["warnings"].is_null());
    bank.ok("member revoke bob");
    assert!(text(&bank.ok(pay)["warnings"][0]).contains("bob is no longer in the network"));
}

#[test]
fn an_import_pays_once_in_file_order_and_reports_refused_lines() {
    let bank = Bank::open();
    bank.ok("asset open alice/a EUR! --key alice.key");
    let import = "asset import pay.csv EUR! --key alice.key";
    for (content, cause) in [
        ("id,from,to,amount\n1,alice,bob,1\n2,alice,bob,1.001\n", "line 3"),
        ("id,from,to,amount\n1,alice,bob,1\n1,alice,bob,2\n", "the id 1 of line 2"),
        ("id;from;to;amount\n1;alice;bob;1,500\n", "--decimal-mark comma"),
        ("id,from,to,amount,\n1,alice,bob,1,50\n", "may have split it"),
        ("id,from,to,amount,currency\n1,alice,bob,1,USD\n", "--asset is 'EUR'"),
        ("from,to,amount\nalice,bob,1\n", "--batch"),
    ] {
        bank.write("pay.csv", content);
        bank.fails(2, import, cause);
    }

    bank.write("pay.csv", "id,from,to,amount\n1,alice,Bob,1\n");
    let warning = text(&bank.fails(6, &format!("{import} --dry-run"), "Bob has no").json()["warnings"][0]);
    assert!(warning.starts_with("line 2 names an owner"), "{warning}");

    // The whole balance goes back and forth, so each of these rows needs the one before it.
    let mut rows = Vec::from_iter((0..20).map(|n| format!("{n},{},100", ["alice,alice/a", "alice/a,alice"][n % 2])));
    rows.push("large,alice,bob,101".to_owned());
    rows.extend((0..1100).map(|n| format!("small-{n},alice,bob,0.01")));
    bank.write("pay.csv", &format!("id,from,to,amount\n{}\n", rows.join("\n")));
    let forecast = bank.fails(6, &format!("{import} --dry-run"), "line 22").json();
    assert_eq!(forecast["totals"]["EUR"], "2011.00");
    assert_eq!(bank.balance("alice"), "100.00 + 0.00");
    let first = bank.fails(6, import, "line 22 (id large): alice has 100.00 EUR available").json();
    assert_eq!((&first["applied"], &first["failed"]), (&json!("1120"), &json!("1")));
    rows.remove(20);
    rows.reverse();
    bank.write("pay.csv", &format!("ID;From;To;Amount\r\n{}", rows.join("\r\n").replace(',', ";").replace('.', ",")));
    assert_eq!(bank.ok(&format!("{import} --decimal-mark comma"))["already"], "1120");
    let statement = bank.ok("asset statement bob EUR!");
    assert_eq!(statement["postings"].as_array().unwrap().len(), 1100);
    assert_eq!(statement["postings"][1099]["balance"], "11.00");

    bank.write("pay.csv", "to,amount\nbob,1\nbob,1.00\n");
    for (batch, paid) in [("may", "2"), ("may", "0"), ("june", "2")] {
        assert_eq!(bank.ok(&format!("{import} --from alice --batch {batch}"))["applied"], paid);
    }
    bank.write("pay.json", r#"[{"id": 1, "from": "mint", "to": "bob", "amount": 90071992547409931.01}]"#);
    bank.ok("asset import pay.json EUR! --key mint.key");
    assert_eq!(bank.balance("bob"), "90071992547409946.01 + 0.00");
}
