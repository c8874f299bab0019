//! The demo's rules: the ledger refuses an invoice that its maker approves, and accepts a second person's approval.

use serde_json::json;

use super::RULES;
use super::payments::{REFUSED, key_file, words};
use super::runner::Runner;

pub(super) fn run(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("A rule of the members' own: an invoice needs a second person, and every node checks that");
    runner.json(&words("namespace add orders --writers everyone"))?;
    runner.json(&words("namespace add trade --writers role:approver"))?;
    for member in ["alice", "bob"] {
        runner.json(&["member", "set-roles", member, "approver"])?;
    }
    runner.show(&["rules", "set", RULES, "--namespace", "trade"])?;
    for (member, invoice, code) in [
        ("bob", json!({"amount": 40, "maker": "bob"}), 0),
        ("bob", json!({"amount": 40, "maker": "bob", "checker": "bob"}), REFUSED),
        ("alice", json!({"amount": 40, "maker": "bob", "checker": "alice"}), 0),
    ] {
        let value = invoice.to_string();
        let key = key_file(runner, member);
        let put = ["tx", "put", "invoice/18", &value, "--namespace", "trade", "--key", &key];
        runner.show_failing(&put, code)?;
    }
    Ok(())
}
