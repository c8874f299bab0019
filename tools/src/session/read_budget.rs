//! How `--timeout` limits the reads of a command together. `docs/deployment.md` gives the rule.

use std::time::Duration;

use quipu_client::{Client, ReadBudget};

/// The budget of the command with these words, for each ledger that it reads.
pub(crate) fn of_command(command: &[&str], timeout: Duration) -> Option<ReadBudget> {
    let budget = ReadBudget::new(timeout);
    match command {
        // These must outlast an outage, or report on one. Each applies the timeout to its own steps.
        ["gateway" | "relay" | "mirror" | "watch" | "top" | "doctor" | "bench", ..]
        | ["witness", "feed"]
        | ["network", "up" | "start" | "stop" | "down"] => None,
        // The number of their reads depends on the data.
        ["scan" | "history" | "verify" | "export" | "archive" | "private" | "intent" | "shard", ..]
        | [_, "list" | "statement" | "import" | "submit" | "check"] => Some(budget.renewed_by_answers()),
        _ => Some(budget),
    }
}

/// Gives a new client its budget, if there is one.
pub(crate) fn apply(client: &Client, budget: Option<ReadBudget>) {
    if let Some(budget) = budget {
        client.set_read_budget(budget);
    }
}
