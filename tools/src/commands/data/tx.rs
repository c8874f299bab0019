//! Keeps `tx`: transactions made, sent, looked up.
//!
//! Invariant: whatever fails, the caller can find out what became of a transaction, and sending it again changes
//! nothing: an id is executed at most once.

mod apply;
mod delete;
pub(crate) mod import;
mod key_order;
mod pipeline;
mod put;
mod send;
mod show;
mod signed_file;
mod submit;
mod target;
mod wait;

use clap::Subcommand;
use quipu_client::protocol::Receipt;
use quipu_ledger::operation::Operation;
use quipu_ledger::result::{Outcome, Reason};
use serde_json::{Value, json};

use crate::args::Global;
use crate::error::{Exit, Failure};
use crate::output::Output;

/// Create, send and look up transactions.
#[derive(Debug, Subcommand)]
pub(crate) enum Tx {
    /// Set a key to a value, in one signed transaction, and wait until it is executed.
    Put(put::Put),
    /// Delete a key, in one signed transaction, and wait until it is executed. Its history remains.
    Delete(delete::Delete),
    /// Apply a JSON list of puts, deletes and conditions as one atomic transaction, and wait until it is executed.
    Apply(apply::Apply),
    /// Send the signed transactions in a file. Transactions that were already executed have no further effect.
    Submit(submit::Submit),
    /// Create and send one signed transaction for each record of a CSV, NDJSON or JSON file.
    Import(import::Import),
    /// Show the status of a transaction: applied, failed, not executed but still possible, or no longer possible.
    Show(show::Show),
}

impl Tx {
    pub(crate) fn run(&self, global: &Global, output: Output) -> Result<(), Failure> {
        match self {
            Self::Put(verb) => verb.run(global, output),
            Self::Delete(verb) => verb.run(global, output),
            Self::Apply(verb) => verb.run(global, output),
            Self::Submit(verb) => verb.run(global, output),
            Self::Import(verb) => verb.run(global, output),
            Self::Show(verb) => verb.run(global, output),
        }
    }
}

/// What came of an executed transaction, as JSON.
pub(crate) fn receipt_json(receipt: &Receipt) -> Value {
    let reason = failed_for(receipt).map(Reason::code);
    json!({
        "id": receipt.id.to_string(),
        "status": if reason.is_none() { "applied" } else { "failed" },
        "reason": reason,
        "failed_operation": crate::output::describe::failed_operation(receipt.outcome).map(|index| index.to_string()),
        "height": receipt.version.height.to_string(),
        "position": receipt.version.position.to_string(),
        "block": receipt.block.to_string(),
    })
}

/// The same for people.
pub(crate) fn receipt_text(receipt: &Receipt) -> String {
    let status = failed_for(receipt).map_or_else(|| "applied".to_owned(), |reason| format!("failed: {reason}"));
    format!(
        "{}  height {}  position {}  {status}",
        receipt.id, receipt.version.height, receipt.version.position
    )
}

/// Like [`receipt_text`], followed by the operation that failed.
fn outcome_text(receipt: &Receipt, operations: &[Operation]) -> String {
    receipt_text(receipt)
        + &crate::output::describe::suffix(crate::output::describe::failed_operation(receipt.outcome), operations)
}

/// What is told of it where standard output cannot be written.
fn receipt_done(receipt: &Receipt) -> String {
    let (id, height) = (receipt.id, receipt.version.height);
    match failed_for(receipt) {
        None => format!("transaction {id} was applied at height {height}"),
        Some(reason) => format!("transaction {id} was executed at height {height} without effect ({reason})"),
    }
}

const fn failed_for(receipt: &Receipt) -> Option<Reason> {
    match receipt.outcome {
        Outcome::Applied => None,
        Outcome::Failed(reason) => Some(reason),
    }
}

/// The failure of a transaction that was executed without effect.
fn without_effect(receipt: &Receipt, operations: &[Operation]) -> Result<(), Failure> {
    let Some(reason) = failed_for(receipt) else {
        return Ok(());
    };
    let text = format!(
        "transaction {} had no effect: {}",
        receipt.id,
        crate::output::describe::reason(reason, operations)
    );
    let hint = match reason {
        Reason::RequirementFailed { .. } => "read the key again, and decide anew",
        Reason::NotPermitted { .. } => "`quipu namespace list` shows who may write where",
        _ => "make and sign a new one",
    };
    Err(Failure::new(Exit::Rejected, reason.code(), text).hint(hint))
}
