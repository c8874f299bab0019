//! Applies the [`ReadBudget`] of a command to its clients.

use quipu_client::{Client, ReadBudget};

/// Gives a new client its budget, if there is one.
pub(crate) fn apply(client: &Client, budget: Option<ReadBudget>) {
    if let Some(budget) = budget {
        client.set_read_budget(budget);
    }
}
