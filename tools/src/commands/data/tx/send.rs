//! Signs one transaction, and either sends it and reports its outcome or, offline, only saves it.

pub(crate) mod routing;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quipu_client::protocol::TransactionStatus;
use quipu_client::rules::RuleRefusal;
use quipu_client::{Claimed, Delivery, Note, Writer};
use quipu_crypto::id::TimeMs;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Detail;
use quipu_node::clock;
use serde_json::json;

use super::save_file::SaveFile;
use super::wait::{CertificationStatus, WaitArgs};
use super::{outcome_text, status_sentence};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::format::{read_duration, time_text, with_fields};
use crate::output::json::with_detail;
use crate::output::{Output, describe, instructions};
use crate::rpc::block::status_json;
use crate::rpc::claims::ClaimArgs;
use crate::rpc::locks::LockHolder;
use crate::rpc::rule_cause::with_cause;
use crate::rpc::shards::with_shard;
use crate::rpc::write::long_lifetime;
use crate::rpc::{chain_time, refusal};
use crate::session::{READ_TIMEOUT, SUBMIT_TIMEOUT, Session};

/// Options shared by the commands that send one transaction.
#[derive(Args, Debug)]
pub(crate) struct SendArgs {
    /// A free-form note, stored permanently in the chain with the transaction; at most 1024 bytes (default: none).
    #[arg(long, default_value = "", hide_default_value = true)]
    memo: String,
    /// The transaction expires this long from now (default: half of the network's maximum lifetime, or nine tenths of
    /// it with --offline). Nodes accept it only within the maximum lifetime before its expiry.
    #[arg(long, value_name = "TIME", value_parser = read_duration)]
    expires_in: Option<Duration>,
    /// Save the signed transaction to this new file before sending it, for use with `tx show FILE` and
    /// `tx submit FILE`.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
    /// Only sign and save the transaction, without contacting any node. Needs just the genesis file (--network) and
    /// the key. Send the saved file with `tx submit`. It does not work for a sharded namespace, and does not declare
    /// the keys that rules read.
    #[arg(long, requires = "save", conflicts_with = "level")]
    offline: bool,
    /// First execute the transaction here, on the current state, and send nothing if a rule, a condition or a policy
    /// would refuse it. A refused transaction stays in the chain, where every member can read its values. Exits with
    /// code 6 like a refusal. If the check cannot be completed, nothing is sent either.
    #[arg(long)]
    precheck: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    identity: IdentityArgs,
}

/// A transaction that was executed, with any outcome.
pub(crate) struct Executed {
    pub(crate) status: TransactionStatus,
    /// The cause, if a policy refused it.
    pub(crate) detail: Option<Detail>,
    pub(crate) rule: Option<RuleRefusal>,
    /// The operations, without the declared reads that followed them.
    pub(crate) claimed: Claimed,
    pub(crate) certification: CertificationStatus,
    /// The intent at whose lock it has failed.
    holder: LockHolder,
    /// The name of its ledger, if it was routed to a shard.
    shard: Option<String>,
}

/// Sends the transactions of one command.
pub(crate) struct Sender<'a> {
    args: &'a SendArgs,
    global: &'a GlobalArgs,
    output: Output,
    saved: Option<Arc<SaveFile>>,
}

/// The part of a transaction's timeout that a lookup before signing may take.
pub(super) fn lookup_timeout(timeout: Duration) -> Duration {
    let quarter = timeout.checked_div(4).unwrap_or_default();
    quarter.min(chain_time::CHAIN_TIME_TIMEOUT)
}

/// The error for `--precheck` on an import.
pub(crate) fn import_precheck_error() -> CliError {
    let text = "an import has no --precheck: its transactions are sent together, and each can change another's verdict";
    CliError::usage(text).hint("nothing was sent; list the refusals with --dry-run, or use `quipu tx apply --precheck`")
}

impl SendArgs {
    /// Signs and sends `operations` as they are, and reports the outcome.
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output, operations: &[Operation]) -> Result<(), CliError> {
        let session = self.open(global)?;
        if let Some(path) = self.offline_file() {
            return self.sign_offline(&session, output, operations, path);
        }
        self.sender(global, output).route(&session, operations, None)
    }

    /// Like [`Self::run`], with claims for the new keys of owned namespaces. Offline, only keys in `namespace` are
    /// claimed.
    pub(crate) fn run_with_claims(
        &self,
        global: &GlobalArgs,
        output: Output,
        operations: &[Operation],
        claims: &ClaimArgs,
        namespace: &Namespace,
    ) -> Result<(), CliError> {
        let session = self.open(global)?;
        if let Some(path) = self.offline_file() {
            let claimed = claims.add_claims_offline(&session, namespace, operations)?;
            return self.sign_offline(&session, output, &claimed.operations, path);
        }
        self.sender(global, output).route(&session, operations, Some(claims))
    }

    /// Opens the session. This only reads files: the session connects on its first request.
    pub(crate) fn open(&self, global: &GlobalArgs) -> Result<Session, CliError> {
        if self.precheck && self.offline {
            return Err(CliError::usage("--precheck reads the ledger's state, so it cannot be used with --offline")
                .hint("sign without it, and send the file with `quipu tx submit --precheck`"));
        }
        let session = Session::open(global, &self.identity)?;
        self.wait.check(&session)?;
        Ok(session)
    }

    /// The file for [`Self::sign_offline`], if the transaction is not to be sent.
    pub(crate) fn offline_file(&self) -> Option<&Path> {
        self.save.as_deref().filter(|_| self.offline)
    }

    pub(crate) fn sender<'a>(&'a self, global: &'a GlobalArgs, output: Output) -> Sender<'a> {
        Sender { args: self, global, output, saved: self.save.clone().map(SaveFile::new).map(Arc::new) }
    }

    pub(crate) const fn prechecks(&self) -> bool {
        self.precheck
    }

    pub(crate) fn has_memo(&self) -> bool {
        !self.memo.trim().is_empty()
    }

    /// Signs and saves the transaction, and reports the period in which nodes accept it.
    pub(crate) fn sign_offline(
        &self,
        session: &Session,
        output: Output,
        operations: &[Operation],
        path: &Path,
    ) -> Result<(), CliError> {
        let max_lifetime_ms = session.genesis.membership().parameters.max_lifetime_ms;
        // Transferring the file takes time.
        let default = long_lifetime(session.genesis.membership());
        let writer = session.writer(self.expires_in.or(Some(default)), SUBMIT_TIMEOUT, output);
        let transaction = writer.with_memo(self.memo.as_str()).sign(operations.to_vec())?;
        SaveFile::new(path.to_owned()).save(&transaction)?;
        let id = transaction.id();
        let expires_at = transaction.body().expires_at;
        let file = path.display();
        let valid_from = TimeMs(expires_at.get().saturating_sub(max_lifetime_ms));
        let json = json!({
            "id": id.to_string(),
            "status": "signed",
            "file": file.to_string(),
            "valid_from": valid_from.to_string(),
            "expires_at": expires_at.to_string(),
        });
        let json = instructions::add_to(json, operations, None, None);
        let text = format!("{id}  signed, not sent  saved in {file}") + &instructions::lines(operations, None);
        output.done(&json, text, format!("transaction {id} was saved in {file}"))?;
        let until = time_text(expires_at);
        output.note(if valid_from > clock::wall() {
            format!("send it with `quipu tx submit` between {} and {until}", time_text(valid_from))
        } else {
            format!("send it with `quipu tx submit` before {until}")
        });
        Ok(())
    }
}

impl Sender<'_> {
    /// A writer with the command's options. With `claims`, it claims the new keys of owned namespaces.
    pub(crate) fn writer(&self, session: &Session, claims: Option<&ClaimArgs>) -> Writer {
        let timeout = self.global.timeout.unwrap_or(SUBMIT_TIMEOUT);
        let output = self.output;
        let writer = session.writer(self.args.expires_in, timeout, output);
        let mut writer = writer.with_memo(self.args.memo.as_str()).with_notes(move |note| match note {
            Note::WaitingForLock => output.note("waiting for an intent that has locked a key"),
            Note::ChainAhead(time) => chain_time::warn_if_far_ahead(time, output),
            _ => {}
        });
        if let Some(claims) = claims {
            writer = writer.with_claims(claims.owner.clone());
        }
        if self.args.precheck {
            writer = writer.with_precheck();
        }
        match &self.saved {
            Some(saved) => writer.with_journal(saved.clone()),
            None => writer,
        }
    }

    /// Sends `operations` with one of this sender's writers, and [confirms](Self::confirm) the outcome.
    pub(crate) async fn execute(
        &self,
        session: &Session,
        writer: &Writer,
        operations: &[Operation],
    ) -> Result<Executed, CliError> {
        let sent = writer.send(writer.draft(operations).await?).await;
        self.confirm(session, sent.map_err(CliError::from)).await
    }

    /// Waits for the requested confirmation level of what was sent. Fails if no transaction was executed.
    pub(crate) async fn confirm(
        &self,
        session: &Session,
        sent: Result<Delivery, CliError>,
    ) -> Result<Executed, CliError> {
        let delivery = self.explain(sent)?;
        let timeout = self.global.timeout.unwrap_or(READ_TIMEOUT);
        let holder = LockHolder::of_failure(&session.client, &delivery, timeout).await;
        let claimed = delivery.claimed();
        let mut status = delivery.status;
        let certification = (self.args.wait).wait_for_transaction(session, self.global, &mut status).await;
        let is_confirmed = status == delivery.status;
        if !is_confirmed {
            (self.output).warn("a node's answer differed from the verified receipt, which is reported here");
        }
        Ok(Executed {
            status,
            detail: delivery.detail.filter(|_| is_confirmed),
            rule: with_cause(&session.client, status.id, delivery.rule.filter(|_| is_confirmed)).await,
            claimed,
            certification,
            holder,
            shard: None,
        })
    }

    /// Waits for the requested confirmation level of a transaction that was looked up. `None` stands for one that could
    /// not be read.
    pub(crate) async fn certify(
        &self,
        session: &Session,
        status: Option<TransactionStatus>,
    ) -> Result<CertificationStatus, CliError> {
        let wait = self.args.wait;
        Ok(match status {
            Some(_) => wait.wait_for_all(session, self.global, status).await?,
            None if wait.is_certified() => CertificationStatus::TimedOut { height: None, saved: None },
            None => CertificationStatus::NotRequested,
        })
    }

    /// Replaces a writer's error with that of the `--save` file, if that was the cause.
    fn explain<T>(&self, sent: Result<T, CliError>) -> Result<T, CliError> {
        self.saved.as_deref().map_or(Ok(()), SaveFile::check).and(sent)
    }
}

impl Executed {
    /// Prints the outcome. Fails like [`CertificationStatus::check`], or with exit code 6 if the transaction failed.
    pub(crate) fn report(&self, output: Output) -> Result<(), CliError> {
        let status = &self.status;
        let Claimed { operations, added, .. } = &self.claimed;
        let rule = self.rule.as_ref();
        let mut json = with_shard(with_detail(status_json(status), self.detail, rule), self.shard.as_deref());
        if *added > 0 {
            json = with_fields(json, [("added_operations", json!(added.to_string()))]);
        }
        let shard = self.shard.as_ref().map(|name| format!("  on {name}"));
        let text = outcome_text(status, self.detail, rule, operations) + &shard.unwrap_or_default();
        output.done(&self.certification.add_to(json), self.certification.text(text), status_sentence(status))?;
        self.certification.check()?;
        refusal::require_applied(status, self.detail, rule, operations).map_err(|mut failure| {
            let index = describe::failed_operation(status.outcome).and_then(|index| usize::try_from(index).ok());
            if let Some(given) = index.and_then(|index| index.checked_sub(*added))
                && *added > 0
            {
                let note = format!("; this is operation {given} as given, after {added} that were added to claim keys");
                failure.message.push_str(&note);
            }
            failure.message.push_str(&self.holder.suffix());
            failure
        })
    }
}
