//! `tx show`: the status of a transaction, given its id or its signed form.
//!
//! The status is `never` only if an executed block has reached the transaction's expiry and no block contains it. That
//! requires the expiry, so with only an id a missing transaction is `not_found`.

use std::path::Path;

use clap::Args;
use quipu_client::linked::Ledgers;
use quipu_client::protocol::TransactionStatus;
use quipu_client::rules::RuleRefusal;
use quipu_client::{Lookup, ReadError};
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_ledger::policy::Detail;
use quipu_ledger::transaction::SignedTransaction;
use serde_json::json;

use super::outcome_text;
use super::signed_file::SignedFileReader;
use super::submit::shard_of_file;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::format::{time_text, with_fields};
use crate::output::json::{operations_json, with_detail};
use crate::output::{Output, instructions, intents};
use crate::rpc::id_prefix;
use crate::rpc::origin::fetch::OriginFetcher;
use crate::rpc::origin::{TransactionOrigin, operation_lines};
use crate::rpc::refusal::{read_detail, read_rule};
use crate::rpc::shards::{Rings, run_with_ledgers, with_shard};
use crate::session::{Session, genesis_of};

/// Show the status of a transaction: applied, failed, not executed but still possible, or no longer possible. Exits
/// with 4 in the last two cases.
#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The transaction's id, a unique prefix of at least 4 digits, or a file with the signed transaction (`--save`).
    #[arg(value_name = "ID|FILE")]
    transaction: String,
    /// With an id: the transaction's expiry in milliseconds since 1970, as reported by the command that failed.
    #[arg(long, value_name = "MS")]
    expires_at: Option<TimeMs>,
    /// With a file: only show what the transaction asks for, without contacting any node. Needs no key.
    #[arg(long, conflicts_with = "expires_at")]
    offline: bool,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl Show {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        if self.offline {
            let signed = self.read_file(genesis_of(global)?.network_id())?;
            let id = signed.id();
            let expires_at = signed.body().expires_at;
            let json = json!({"id": id.to_string(), "status": "signed", "expires_at": expires_at.to_string()});
            return show_unexecuted(json, &signed, output);
        }
        let session = Session::open(global, &self.identity)?;
        run_with_ledgers(&session, global, session.read_timeout(), async |ledgers| {
            self.look_up(ledgers, global, output).await
        })
    }

    async fn look_up(&self, ledgers: &Ledgers, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let mut ledger = ledgers.first().clone();
        let (id, expires_at, signed) = match self.transaction.parse::<id_prefix::ShortId>() {
            // A file may have a name such as `2026`.
            Ok(prefix) if prefix.whole().is_some() || !Path::new(&self.transaction).is_file() => {
                if prefix.whole().is_none() && self.expires_at.is_some() {
                    let text =
                        "--expires-at needs all 64 digits of the id, because a prefix may match another transaction";
                    return Err(CliError::usage(text));
                }
                (id_prefix::complete(ledgers, &prefix, output).await?, self.expires_at, None)
            }
            _ => {
                ledger = (shard_of_file(ledgers, Path::new(&self.transaction)).await?).unwrap_or(ledger);
                let signed = self.read_file(ledger.network())?;
                (signed.id(), Some(signed.body().expires_at), Some(signed))
            }
        };
        let reader = ledger.reader();
        let timeout = ledger.timeout;
        let rings = async { Ok(Rings::read(&ledger, timeout).await) };
        let (mut lookup, rings) = tokio::try_join!(reader.lookup(id, expires_at), rings)?;
        let is_executed = lookup.executed().is_some();
        let rings = if is_executed { rings.unwrap_or_default() } else { rings? };
        if signed.is_none()
            && !is_executed
            && let Some(found) = rings.find_transaction(ledgers, id, expires_at, output).await?
        {
            (ledger, lookup) = found;
        }
        let session = Session::of_ledger(&ledger, global);
        let shard = rings.shard_name(&ledger);
        let (code, text) = match lookup {
            Lookup::Executed(status) => {
                let mut origins = OriginFetcher::new(&session, timeout).sharded(rings.namespaces());
                let origin = origins.of_status(&status).await?;
                let detail = read_detail(&session.client, &status, timeout).await;
                let operations = origin.as_ref().map(|origin| origin.transaction.body().operations.as_slice());
                let rule = read_rule(&session.client, &status, detail, operations.unwrap_or_default(), timeout).await;
                return show_executed(&status, detail, rule.as_ref(), origin.as_ref(), shard.as_deref(), output);
            }
            Lookup::Possible { time, height } => {
                let until = expires_at.map_or_else(String::new, |until| format!(" until {}", time_text(until)));
                let now = time_text(time);
                ("possible", format!("is not in any block up to {height} ({now}); it may still be executed{until}"))
            }
            Lookup::Never { height } => {
                ("never", format!("expired and is not in any block up to {height}: it will never be executed"))
            }
            Lookup::NotFound { height } => ("not_found", format!("is not in any block up to {height}")),
            _ => return Err(ReadError::Mismatch.into()),
        };
        let json = json!({
            "id": id.to_string(), "status": code, "reason": null, "height": null, "position": null,
            "failed_operation": null, "expires_at": expires_at.map(|until| until.to_string()),
        });
        match &signed {
            Some(signed) => show_unexecuted(json, signed, output)?,
            None if output.is_json() => output.data(&json, "")?,
            None => {}
        }
        let hint = match code {
            "possible" => "check again later, or resend it with `quipu tx submit FILE`: it is executed at most once",
            "never" => "create a new transaction if you still want the change",
            _ => "to find out whether it can still be executed, pass the file written by --save, or --expires-at",
        };
        let others = shard.filter(|_| signed.is_none());
        let others = others.map(|name| format!("; that height is of {name}, and no other shard has it either"));
        let text = format!("transaction {id} {text}{}", others.unwrap_or_default());
        Err(CliError::new(ExitKind::NotFound, code, text).hint(hint))
    }

    fn read_file(&self, network: NetworkId) -> Result<SignedTransaction, CliError> {
        let path = Path::new(&self.transaction);
        if !path.exists() && !self.offline {
            let text = format!("'{}' is neither a transaction id (4 to 64 hex digits) nor a file", self.transaction);
            return Err(CliError::usage(text));
        }
        let mut reader = SignedFileReader::open(path, network)?;
        let first = reader.next().transpose()?;
        match (first, reader.next().transpose()?) {
            (Some(transaction), None) => Ok(transaction),
            (Some(_), Some(_)) => Err(CliError::usage(format!("{}: holds several transactions", path.display())).hint(
                "use `quipu tx submit`, which reports the outcome of all of them and never executes one \
                         twice",
            )),
            (None, _) => Err(CliError::usage(format!("{}: holds no transaction", path.display()))),
        }
    }
}

/// Shows what a signed transaction asks for. `json` has its status.
fn show_unexecuted(json: serde_json::Value, signed: &SignedTransaction, output: Output) -> Result<(), CliError> {
    let body = signed.body();
    let fields = [("sender", json!(body.sender.to_string())), ("operations", operations_json(&body.operations))];
    let json = instructions::add_to(with_fields(json, fields), &body.operations, None, None);
    let json = intents::add_step(json, &body.operations, None);
    let id = signed.id();
    let expires_at = time_text(body.expires_at);
    let lines = operation_lines(&body.operations, None);
    output.data(&json, format!("{id}  signed  expires {expires_at}\nsender        {}{lines}", body.sender))
}

fn show_executed(
    status: &TransactionStatus,
    detail: Option<Detail>,
    rule: Option<&RuleRefusal>,
    origin: Option<&TransactionOrigin>,
    shard: Option<&str>,
    output: Output,
) -> Result<(), CliError> {
    let details = origin.map(|origin| origin.lines(status.outcome)).unwrap_or_default();
    let place = shard.map(|name| format!("  on {name}")).unwrap_or_default();
    if origin.is_none() {
        output.warn(format_args!(
            "the time, sender and operations are not known: block {} is pruned, or not fetched yet, on every node that \
             answered",
            status.version.height
        ));
    }
    output.data(
        &with_shard(with_detail(TransactionOrigin::transaction_json(origin, status), detail, rule), shard),
        outcome_text(status, detail, rule, &[]) + &place + &details,
    )
}
