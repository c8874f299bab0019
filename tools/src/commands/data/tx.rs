//! The `tx` subcommands: create, send and look up transactions.
//!
//! After any failure, the user can look up the transaction's outcome or resend it. Resending is idempotent, because a
//! transaction id is executed at most once.

pub(crate) mod apply;
mod delete;
pub(crate) mod delivery;
pub(crate) mod import;
mod journal;
mod key_order;
mod pipeline;
mod put;
mod save_file;
pub(crate) mod send;
mod show;
mod signed_file;
mod submit;
mod target;
pub(crate) mod wait;

use clap::Subcommand;
use quipu_client::protocol::TransactionStatus;
use quipu_client::rules::RuleRefusal;
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::block::failure_reason;
use crate::rpc::refusal;

/// Create, send and look up transactions.
#[derive(Debug, Subcommand)]
pub(crate) enum TxCommand {
    /// Set a key to a value.
    ///
    /// Signs one transaction with a member's key, sends it and waits until it is executed. Prints its id, height,
    /// position in the block and outcome. The --if-* options make the write conditional (compare-and-swap). Exits with
    /// code 6 if the transaction is rejected or its condition fails, and with code 5 on a timeout, after which it may
    /// still be executed. In an owned namespace, the transaction also claims a key that has no owner.
    ///
    /// In a sharded namespace, it goes to the shard of the key, which is printed too. If an intent has locked the key,
    /// the command waits for it until --timeout, and signs again.
    Put(put::Put),
    /// Delete a key. Its history is kept.
    ///
    /// Signs one transaction with a member's key, sends it and waits until it is executed. Prints its id, height,
    /// position in the block and outcome. Exits with code 6 if the transaction is rejected or an --if-* condition
    /// fails, and with code 5 on a timeout, after which it may still be executed.
    Delete(delete::Delete),
    /// Apply a JSON list of puts, deletes, conditions and asset instructions as one atomic transaction.
    ///
    /// Either all operations take effect or none does. Waits until the transaction is executed, then prints its id,
    /// height, position in the block and outcome. If a condition fails, names that operation and exits with code 6.
    ///
    /// If the keys are on several shards, the operations become an intent, which is also atomic. The command then
    /// prints the intent's id and the transaction that has decided it, whose receipt proves the commit. An intent takes
    /// at most 128 operations and 32 KiB, and no --memo, --save or --expires-in.
    Apply(apply::Apply),
    /// Send the signed transactions in a file.
    ///
    /// Use it for transactions that were signed with --offline, or to resend them after a timeout. Resending is safe,
    /// because a transaction is executed at most once. Prints the outcome, or a summary if there are several. Exits
    /// with code 6 if any of them failed.
    Submit(submit::Submit),
    /// Create and send one transaction for each record of a CSV, NDJSON or JSON file.
    ///
    /// Checks the whole file before sending anything. Each record becomes a put, and records with the same key are
    /// applied in file order. The import is not atomic: use --save, so that an interrupted one can continue with
    /// --resume. Prints how many transactions were applied and how many failed, and exits with code 6 if any failed.
    /// Here --key names a field; pass the member's key file with --identity.
    ///
    /// A record whose key an intent has locked waits for it, and stops the import after --timeout. In a sharded
    /// namespace, each record goes to its shard, also while buckets move.
    Import(import::Import),
    /// Show the status of a transaction.
    ///
    /// For an executed transaction, prints its outcome, position, time, sender and operations. Otherwise exits with
    /// code 4. Given the signed transaction or --expires-at, it then also reports whether the transaction can still be
    /// executed or has expired. If the ledger is a shard, the other shards are searched too.
    Show(show::Show),
}

impl TxCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Put(command) => command.run(global, output),
            Self::Delete(command) => command.run(global, output),
            Self::Apply(command) => command.run(global, output),
            Self::Submit(command) => command.run(global, output),
            Self::Import(command) => command.run(global, output),
            Self::Show(command) => command.run(global, output),
        }
    }
}

/// The text form of an executed transaction's status.
pub(crate) fn status_text(status: &TransactionStatus) -> String {
    let outcome = failure_reason(status).map_or_else(|| "applied".to_owned(), |reason| format!("failed: {reason}"));
    format!("{}  height {}  position {}  {outcome}", status.id, status.version.height, status.version.position)
}

/// Like [`status_text`], with the cause of a policy's refusal, and followed by the operation that failed.
pub(super) fn outcome_text(
    status: &TransactionStatus,
    detail: Option<Detail>,
    rule: Option<&RuleRefusal>,
    operations: &[Operation],
) -> String {
    let Some(reason) = failure_reason(status) else {
        return status_text(status);
    };
    let version = status.version;
    let reason = refusal::reason_text(reason, detail, rule, operations);
    format!("{}  height {}  position {}  failed: {reason}", status.id, version.height, version.position)
}

/// The outcome as a sentence, for the error message if standard output cannot be written.
fn status_sentence(status: &TransactionStatus) -> String {
    let id = status.id;
    let height = status.version.height;
    match failure_reason(status) {
        None => format!("transaction {id} was applied at height {height}"),
        Some(reason) => format!("transaction {id} was executed at height {height} without effect ({reason})"),
    }
}
