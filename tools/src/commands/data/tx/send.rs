//! Signs one transaction, and either sends it and reports its outcome or, offline, only saves it.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use quipu_client::protocol::Rejection;
use quipu_crypto::id::{TimeMs, TransactionId};
use quipu_ledger::operation::Operation;
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::clock;
use serde_json::json;

use super::signed_file::SignedFileWriter;
use super::wait::{CertificationStatus, WaitArgs};
use super::{outcome_text, require_applied, status_sentence};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::format::{read_duration, time_text};
use crate::output::{Output, describe};
use crate::rpc::block::status_json;
use crate::rpc::chain_time;
use crate::rpc::signer::TransactionSigner;
use crate::rpc::submit::{FinalStatus, submit_until_final_with};
use crate::session::{SUBMIT_TIMEOUT, Session};

/// Options shared by `tx put`, `tx delete` and `tx apply`.
#[derive(Args, Debug)]
pub(super) struct SendArgs {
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
    /// the key. Send the saved file with `tx submit`.
    #[arg(long, requires = "save", conflicts_with = "level")]
    offline: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl SendArgs {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output, operations: &[Operation]) -> Result<(), CliError> {
        // Opening a session only reads files. It connects on its first request.
        let session = Session::open(global, &self.identity)?;
        if let (true, Some(path)) = (self.offline, &self.save) {
            return self.sign_offline(&session, output, operations, path);
        }
        self.wait.check(&session)?;
        let (id, final_status, certification) = session.run(async {
            let (id, final_status) = self.send(&session, global, output, operations).await?;
            let certification = match &final_status {
                FinalStatus::Executed(status) => {
                    self.wait
                        .wait_for_block(&session, global, status.version.height)
                        .await?
                }
                FinalStatus::Rejected(_) | FinalStatus::Expired => CertificationStatus::NotRequested,
            };
            Ok((id, final_status, certification))
        })?;
        match final_status {
            FinalStatus::Executed(status) => {
                let (json, text) = (status_json(&status), outcome_text(&status, operations));
                output.done(
                    &certification.add_to(json),
                    certification.text(text),
                    status_sentence(&status),
                )?;
                require_applied(&status, operations)?;
                certification.check()
            }
            FinalStatus::Rejected(rejection) => Err(CliError {
                message: describe::rejection(&rejection, operations),
                ..rejection.into()
            }),
            FinalStatus::Expired => Err(CliError::new(
                ExitKind::Rejected,
                "expired",
                format!("transaction {id} expired and will never be executed"),
            )),
        }
    }

    /// Signs the transaction, and saves it if a file was given.
    fn sign(
        &self,
        session: &Session,
        signer: &TransactionSigner,
        operations: &[Operation],
    ) -> Result<SignedTransaction, CliError> {
        let transaction = signer.sign(operations.to_vec(), self.memo.as_bytes().to_vec())?;
        if let Some(path) = &self.save {
            SignedFileWriter::create(path, session.genesis.network_id())?.append(std::slice::from_ref(&transaction))?;
        }
        Ok(transaction)
    }

    /// Signs and saves the transaction, and reports the period in which nodes accept it.
    fn sign_offline(
        &self,
        session: &Session,
        output: Output,
        operations: &[Operation],
        path: &Path,
    ) -> Result<(), CliError> {
        let max_lifetime_ms = session.genesis.membership().parameters.max_lifetime_ms;
        // Transferring the file takes time, so use most of the lifetime. The remaining tenth allows for a clock that is
        // ahead of the nodes' clocks.
        let default = Duration::from_millis(max_lifetime_ms.saturating_sub(max_lifetime_ms / 10));
        let signer = TransactionSigner::new(session, Some(self.expires_in.unwrap_or(default)));
        let transaction = self.sign(session, &signer, operations)?;
        let (id, expires_at, file) = (transaction.id(), transaction.body().expires_at, path.display());
        let valid_from = TimeMs(expires_at.get().saturating_sub(max_lifetime_ms));
        let json = json!({
            "id": id.to_string(),
            "status": "signed",
            "file": file.to_string(),
            "valid_from": valid_from.to_string(),
            "expires_at": expires_at.to_string(),
        });
        let text = format!("{id}  signed, not sent  saved in {file}");
        output.done(&json, text, format!("transaction {id} was saved in {file}"))?;
        let until = time_text(expires_at);
        output.note(if valid_from > clock::wall() {
            format!(
                "send it with `quipu tx submit` between {} and {until}",
                time_text(valid_from)
            )
        } else {
            format!("send it with `quipu tx submit` before {until}")
        });
        Ok(())
    }

    /// Signs, saves and sends the transaction.
    ///
    /// It is signed a second time only if the first can never be executed, because a certified block is past its
    /// expiry. A transaction that is rejected for expiring too far ahead becomes valid later, so signing it again could
    /// apply the operations twice. To avoid that rejection, the maximum lifetime is looked up before signing.
    async fn send(
        &self,
        session: &Session,
        global: &GlobalArgs,
        output: Output,
        operations: &[Operation],
    ) -> Result<(TransactionId, FinalStatus), CliError> {
        let (started, timeout) = (Instant::now(), global.timeout.unwrap_or(SUBMIT_TIMEOUT));
        let mut signer = TransactionSigner::new(session, self.expires_in);
        let lookup_timeout = timeout
            .checked_div(4)
            .unwrap_or_default()
            .min(chain_time::CHAIN_TIME_TIMEOUT);
        signer.follow_max_lifetime(session, lookup_timeout).await;
        let remaining = timeout.saturating_sub(started.elapsed());
        let send = async |signer: &TransactionSigner| {
            let transaction = self.sign(session, signer, operations)?;
            let final_status = submit_until_final_with(&session.client, &transaction, remaining, true).await?;
            Ok::<_, CliError>((transaction, final_status))
        };
        let (mut transaction, mut final_status) = send(&signer).await?;
        let expires_at = transaction.body().expires_at;
        if matches!(final_status, FinalStatus::Rejected(Rejection::Expired { .. }))
            && clock::wall() < expires_at
            && signer.follow_chain_time(session, output).await >= Some(expires_at)
        {
            if let Some(path) = &self.save {
                std::fs::remove_file(path).map_err(|error| CliError::file(path, "replace", &error))?;
            }
            (transaction, final_status) = send(&signer).await?;
        }
        Ok((transaction.id(), final_status))
    }
}
