//! The demo's payments: two organisations join, one pays the other, the ledger refuses a theft and an overdraft, and a
//! receipt proves the payment.

use anyhow::ensure;

use super::runner::Runner;
use super::text;

/// The exit code of `quipu` if the ledger refuses a transaction.
pub(super) const REFUSED: i32 = 6;
/// Each organisation and its member.
const PARTIES: [(&str, &str); 2] = [("bakery", "alice"), ("mill", "bob")];
/// The options that select the asset.
pub(super) const ASSET: &str = "--asset EUR --namespace cash";
const INVOICE: &str = "asset transfer 12.50 --from bakery --to mill --id invoice-17";

pub(crate) fn run(runner: &Runner) -> anyhow::Result<()> {
    admit_organisations(runner)?;
    open_accounts(runner)?;
    pay(runner)
}

fn admit_organisations(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("Two organisations join, and the network gains a namespace for assets");
    for (organisation, member) in PARTIES {
        let administrator = key_file(runner, organisation);
        let key = key_file(runner, member);
        for file in [&administrator, &key] {
            runner.json(&["key", "generate", file])?;
        }
        let member = format!("{member}={key}");
        let file = runner.in_network(&format!("{organisation}.toml"));
        let keys = ["--administrator", &administrator, "--member", &member];
        runner.json(&[&["genesis", "organisation", organisation, "--out", &file], &keys[..]].concat())?;
        runner.show(&["organisation", "add", &file])?;
    }
    runner.show(&words("namespace add cash --policy assets --writers everyone"))
}

fn open_accounts(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("An asset is defined and issued");
    runner.show(&words("asset define EUR --decimals 2 --namespace cash"))?;
    for (organisation, member) in PARTIES {
        send(runner, member, &format!("asset open {organisation}"), 0)?;
    }
    send(runner, "client", "asset issue 100 --to bakery", 0)
}

fn pay(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("The bakery pays the mill, once; a theft and an overdraft are refused");
    send(runner, "alice", INVOICE, 0)?;
    send(runner, "alice", INVOICE, 0)?;
    send(runner, "bob", "asset transfer 50 --from bakery --to mill", REFUSED)?;
    send(runner, "bob", "asset transfer 50 --from mill --to bakery", REFUSED)?;
    runner.show(&words(&format!("asset statement bakery {ASSET}")))?;
    for (account, expected) in [("bakery", "87.50"), ("mill", "12.50")] {
        let balance = runner.json(&words(&format!("asset balance {account} {ASSET} --proof")))?;
        let available = text(&balance, "/available")?;
        ensure!(available == expected, "{account} has {available} instead of {expected}");
    }

    runner.heading("A receipt proves the payment to anyone who has the genesis file");
    let statement = runner.json(&words(&format!("asset statement mill {ASSET}")))?;
    let transaction = text(&statement, "/postings/0/transaction")?;
    let receipt = runner.in_network("invoice-17.receipt");
    let genesis = runner.in_network("genesis.toml");
    runner.json(&["receipt", "get", &transaction, "--out", &receipt])?;
    runner.show(&["receipt", "verify", &receipt, "--genesis", &genesis])
}

/// Runs an `asset` command with a member's key, and expects an exit code.
fn send(runner: &Runner, member: &str, command: &str, code: i32) -> anyhow::Result<()> {
    let key = key_file(runner, member);
    runner.show_failing(&[words(command), words(ASSET), vec!["--key", &key]].concat(), code)
}

pub(super) fn key_file(runner: &Runner, name: &str) -> String {
    runner.in_network(&format!("{name}.key"))
}

pub(super) fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}
