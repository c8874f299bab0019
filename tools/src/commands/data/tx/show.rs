//! `tx show`: the status of a transaction, given its id or its signed form.
//!
//! The status is `never` only if an executed block has reached the transaction's expiry and no block contains it. That
//! requires the expiry, so with only an id a missing transaction is `not_found`.

use std::path::Path;

use clap::Args;
use quipu_client::protocol::{RequestBody, ResponseBody, TransactionStatus};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{TimeMs, TransactionId};
use serde_json::json;

use super::signed_file::SignedFileReader;
use super::status_text;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::time_text;
use crate::rpc::origin::TransactionOrigin;
use crate::rpc::origin::fetch::OriginFetcher;
use crate::session::{READ_TIMEOUT, Session, unexpected_response};

/// Show the status of a transaction: applied, failed, not executed but still possible, or no longer possible. Exits
/// with 4 in the last two cases.
#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The transaction's id, or a file with the signed transaction (`--save`).
    #[arg(value_name = "ID|FILE")]
    transaction: String,
    /// With an id: the transaction's expiry in milliseconds since 1970, as reported by the command that failed.
    #[arg(long, value_name = "MS")]
    expires_at: Option<TimeMs>,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl Show {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        let (id, expires_at) = self.id_and_expiry(&session)?;
        let request = RequestBody::Lookup { id, expires_at };
        let timeout = global.timeout.unwrap_or(READ_TIMEOUT);
        let (response, origin) = session.run(async {
            let response = session.call(request, timeout).await?;
            let origin = match &response {
                ResponseBody::Executed(status) => OriginFetcher::new(&session, timeout).of_status(status).await?,
                _ => None,
            };
            Ok((response, origin))
        })?;
        let (code, text) = match response {
            ResponseBody::Executed(status) => return show_executed(&status, origin.as_ref(), output),
            ResponseBody::Possible { time, height } => {
                let until = expires_at.map_or_else(String::new, |until| format!(" until {}", time_text(until)));
                let now = time_text(time);
                (
                    "possible",
                    format!("is not in any block up to {height} ({now}); it may still be executed{until}"),
                )
            }
            ResponseBody::Never { height } => (
                "never",
                format!("expired and is not in any block up to {height}: it will never be executed"),
            ),
            ResponseBody::NotFound { height } => ("not_found", format!("is not in any block up to {height}")),
            other => return Err(unexpected_response(&other)),
        };
        if output.is_json() {
            let none = serde_json::Value::Null;
            output.line(json!({
                "id": id.to_string(), "status": code, "reason": none, "height": none, "position": none,
                "failed_operation": none, "expires_at": expires_at.map(|until| until.to_string()),
            }))?;
        }
        let hint = match code {
            "possible" => "check again later, or resend it with `quipu tx submit FILE`: it is executed at most once",
            "never" => "create a new transaction if you still want the change",
            _ => "to find out whether it can still be executed, pass the file written by --save, or --expires-at",
        };
        Err(CliError::new(ExitKind::NotFound, code, format!("transaction {id} {text}")).hint(hint))
    }

    fn id_and_expiry(&self, session: &Session) -> Result<(TransactionId, Option<TimeMs>), CliError> {
        if let Ok(id) = self.transaction.parse::<Hash>() {
            return Ok((TransactionId(id), self.expires_at));
        }
        let path = Path::new(&self.transaction);
        if !path.exists() {
            let text = format!(
                "'{}' is neither a transaction id (64 hex digits) nor a file",
                self.transaction
            );
            return Err(CliError::usage(text));
        }
        let mut reader = SignedFileReader::open(path, session.genesis.network_id())?;
        let first = reader.next().transpose()?;
        match (first, reader.next().transpose()?) {
            (Some(transaction), None) => Ok((transaction.id(), Some(transaction.body().expires_at))),
            (Some(_), Some(_)) => Err(
                CliError::usage(format!("{}: holds several transactions", path.display())).hint(
                    "use `quipu tx submit`, which reports the outcome of all of them and never executes one \
                         twice",
                ),
            ),
            (None, _) => Err(CliError::usage(format!("{}: holds no transaction", path.display()))),
        }
    }
}

fn show_executed(
    status: &TransactionStatus,
    origin: Option<&TransactionOrigin>,
    output: Output,
) -> Result<(), CliError> {
    let details = origin.map(|origin| origin.lines(status.outcome)).unwrap_or_default();
    output.data(
        &TransactionOrigin::transaction_json(origin, status),
        status_text(status) + &details,
    )?;
    if origin.is_none() {
        output.note(format_args!(
            "the time, sender and operations are not known: block {} is pruned, or not fetched yet, on every node that \
             answered",
            status.version.height
        ));
    }
    Ok(())
}
