//! Signs one transaction, and either sends it and reports its outcome or, offline, only saves it.

pub(crate) mod routing;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use quipu_client::linked::Backoff;
use quipu_client::protocol::{Rejection, TransactionStatus};
use quipu_client::rules::{MAX_ATTEMPTS, RuleRefusal, RulesError};
use quipu_crypto::id::TimeMs;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::transaction::SignedTransaction;
use quipu_node::clock;
use serde_json::json;

use super::signed_file::SignedFileWriter;
use super::wait::{CertificationStatus, WaitArgs};
use super::{outcome_text, status_sentence};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::format::{read_duration, time_text, with_fields};
use crate::output::json::with_detail;
use crate::output::{Output, describe, instructions};
use crate::rpc::block::status_json;
use crate::rpc::claims::{ClaimArgs, Claimed};
use crate::rpc::declared_reads::DeclaredReads;
use crate::rpc::locks::{self, LockHolder};
use crate::rpc::shards::with_shard;
use crate::rpc::signer::TransactionSigner;
use crate::rpc::submit::{FinalStatus, is_proven_failure, submit_until_final_with};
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

/// A transaction that is ready to be signed, after the lookups that it needs.
struct Draft {
    signer: TransactionSigner,
    claimed: Claimed,
    /// The requires for the keys that rules read. An error counts only if the draft is sent to this ledger.
    reads: Result<Vec<Operation>, RulesError>,
    /// When the lookups began. The timeout counts from then.
    started: Instant,
}

/// The part of a transaction's timeout that a lookup before signing may take.
pub(super) fn lookup_timeout(timeout: Duration) -> Duration {
    let quarter = timeout.checked_div(4).unwrap_or_default();
    quarter.min(chain_time::CHAIN_TIME_TIMEOUT)
}

impl SendArgs {
    /// Signs and sends `operations` as they are, and reports the outcome.
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output, operations: &[Operation]) -> Result<(), CliError> {
        let session = self.open(global)?;
        if let Some(path) = self.offline_file() {
            return self.sign_offline(&session, output, operations, path);
        }
        self.route(&session, global, output, operations, None)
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
        self.route(&session, global, output, operations, Some(claims))
    }

    /// Opens the session. This only reads files: the session connects on its first request.
    pub(crate) fn open(&self, global: &GlobalArgs) -> Result<Session, CliError> {
        let session = Session::open(global, &self.identity)?;
        self.wait.check(&session)?;
        Ok(session)
    }

    /// The file for [`Self::sign_offline`], if the transaction is not to be sent.
    pub(crate) fn offline_file(&self) -> Option<&Path> {
        self.save.as_deref().filter(|_| self.offline)
    }

    /// Signs and sends a transaction, and waits for the requested confirmation level. Fails if it was not executed.
    pub(crate) async fn execute(
        &self,
        session: &Session,
        global: &GlobalArgs,
        output: Output,
        operations: &[Operation],
        claims: Option<&ClaimArgs>,
    ) -> Result<Executed, CliError> {
        let draft = self.draft(session, global, output, operations, claims).await?;
        self.execute_draft(session, global, output, draft, claims).await
    }

    /// Sends the transaction. Signs a new one if it fails at a lock or at a declared read, and once if its claims were
    /// wrong, but only after a receipt has proven the failure.
    async fn execute_draft(
        &self,
        session: &Session,
        global: &GlobalArgs,
        output: Output,
        mut draft: Draft,
        claims: Option<&ClaimArgs>,
    ) -> Result<Executed, CliError> {
        let (client, read_timeout) = (&session.client, global.timeout.unwrap_or(READ_TIMEOUT));
        let mut backoff = Backoff::new(global.timeout.unwrap_or(SUBMIT_TIMEOUT));
        let (mut may_claim_again, mut has_waited) = (claims.is_some(), false);
        let mut corrections = 1..MAX_ATTEMPTS;
        let mut executed = loop {
            let sent = [draft.claimed.operations.clone(), draft.reads.clone()?].concat();
            // The wait for an agent, which may ask its user, does not count towards the network's timeout.
            let spent = draft.started.elapsed();
            let transaction = self.sign(session, &draft.signer, &sent)?;
            let status = Self::send(session, global, &transaction, spent).await?;
            let detail = refusal::read_detail(client, &status, read_timeout).await;
            let declares_again = DeclaredReads::after(&draft.claimed.operations)
                .correct(client, transaction.body(), (&status, detail), read_timeout)
                .await
                .is_some()
                && corrections.next().is_some();
            let mut executed = Executed {
                status,
                detail,
                rule: refusal::read_rule(client, &status, detail, &sent, read_timeout).await,
                claimed: draft.claimed,
                certification: CertificationStatus::NotRequested,
                holder: LockHolder::default(),
                shard: None,
            };
            if executed.detail == Some(Detail::Locked) {
                if !std::mem::replace(&mut has_waited, true) {
                    output.note("waiting for an intent that has locked a key");
                }
                let has_failed = executed.is_proven_failure(session, backoff.remaining()).await;
                if !has_failed || !locks::await_release(client, &status, &sent, &mut backoff).await {
                    executed.holder = LockHolder::of_failure(client, &status, &sent, read_timeout).await;
                    break executed;
                }
            } else if !((declares_again || executed.has_wrong_claims() && std::mem::take(&mut may_claim_again))
                && executed.is_proven_failure(session, read_timeout).await)
            {
                break executed;
            }
            self.remove_saved()?;
            let given = executed
                .claimed
                .operations
                .get(executed.claimed.added..)
                .unwrap_or_default();
            draft = self.draft(session, global, output, given, claims).await?;
        };
        let reported = executed.status;
        executed.certification = self
            .wait
            .wait_for_transaction(session, global, &mut executed.status)
            .await;
        if executed.status != reported {
            output.note("warning: a node's answer differed from the verified receipt, which is reported here");
            (executed.detail, executed.rule) = (None, None);
        }
        Ok(executed)
    }

    pub(crate) fn has_memo(&self) -> bool {
        !self.memo.trim().is_empty()
    }

    /// Removes the saved transaction, so that its replacement can be saved.
    pub(crate) fn remove_saved(&self) -> Result<(), CliError> {
        let remove = |path: &Path| std::fs::remove_file(path).map_err(|error| CliError::file(path, "replace", &error));
        self.save.as_deref().map_or(Ok(()), remove)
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
    pub(crate) fn sign_offline(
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
        let json = instructions::add_to(json, operations, None, None);
        let text = format!("{id}  signed, not sent  saved in {file}") + &instructions::lines(operations, None);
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

    /// Looks up the chain's time, the network's maximum lifetime, the keys to claim, and the keys that rules read.
    async fn draft(
        &self,
        session: &Session,
        global: &GlobalArgs,
        output: Output,
        operations: &[Operation],
        claims: Option<&ClaimArgs>,
    ) -> Result<Draft, CliError> {
        let (started, lookup_timeout) = (Instant::now(), lookup_timeout(global.timeout.unwrap_or(SUBMIT_TIMEOUT)));
        let mut signer = TransactionSigner::new(session, self.expires_in);
        let add_claims = async {
            let Some(claims) = claims else {
                return Ok(Claimed::none(operations));
            };
            match claims.add_claims(session, operations, lookup_timeout).await {
                // Most namespaces need no claim, and a transaction can wait for a leader longer than this lookup. The
                // ledger refuses a put that lacks its claim.
                Err(failure) if failure.exit != ExitKind::Usage && !claims.is_given() => Ok(Claimed::none(operations)),
                added => added,
            }
        };
        // The client gives the lookup of the rules a quarter of this, and remembers them.
        let (client, sender, timeout) = (&session.client, session.key.public(), lookup_timeout.saturating_mul(4));
        let ((), claimed, mut reads) = tokio::join!(
            signer.follow_within(session, output, lookup_timeout),
            add_claims,
            client.declare_reads(sender, operations, timeout)
        );
        let claimed = claimed?;
        if claimed.added > 0 {
            reads = client.declare_reads(sender, &claimed.operations, timeout).await;
        }
        Ok(Draft {
            signer,
            claimed,
            reads,
            started,
        })
    }

    /// Sends the transaction. The lookups have already `spent` a part of its timeout.
    ///
    /// It is not signed again after a rejection, because no proof shows that the node has not passed it on.
    async fn send(
        session: &Session,
        global: &GlobalArgs,
        transaction: &SignedTransaction,
        spent: Duration,
    ) -> Result<TransactionStatus, CliError> {
        let remaining = global.timeout.unwrap_or(SUBMIT_TIMEOUT).saturating_sub(spent);
        let final_status = submit_until_final_with(&session.client, transaction, remaining, true).await?;
        if let FinalStatus::Rejected(Rejection::Expired { .. }) = final_status {
            session.client.on_expiry_rejected(lookup_timeout(remaining)).await;
        }
        match final_status {
            FinalStatus::Executed(status) => Ok(status),
            FinalStatus::Rejected(rejection) => Err(CliError {
                message: describe::rejection(&rejection, &transaction.body().operations),
                ..rejection.into()
            }),
            FinalStatus::Expired => Err(CliError::new(
                ExitKind::Rejected,
                "expired",
                format!("transaction {} expired and will never be executed", transaction.id()),
            )),
        }
    }
}

impl Executed {
    /// Prints the outcome. Fails like [`CertificationStatus::check`], or with exit code 6 if the transaction failed.
    pub(crate) fn report(&self, output: Output) -> Result<(), CliError> {
        let (status, Claimed { operations, added }) = (&self.status, &self.claimed);
        let rule = self.rule.as_ref();
        let mut json = with_shard(
            with_detail(status_json(status), self.detail, rule),
            self.shard.as_deref(),
        );
        if *added > 0 {
            json = with_fields(json, [("added_operations", json!(added.to_string()))]);
        }
        let shard = self.shard.as_ref().map(|name| format!("  on {name}"));
        let text = outcome_text(status, self.detail, rule, operations) + &shard.unwrap_or_default();
        output.done(
            &self.certification.add_to(json),
            self.certification.text(text),
            status_sentence(status),
        )?;
        self.certification.check()?;
        refusal::require_applied(status, self.detail, rule, operations).map_err(|mut failure| {
            if let Some(given) = self.failed_index().and_then(|index| index.checked_sub(*added))
                && *added > 0
            {
                let note = format!("; this is operation {given} as given, after {added} that were added to claim keys");
                failure.message.push_str(&note);
            }
            failure.message.push_str(&self.holder.suffix());
            failure
        })
    }

    async fn is_proven_failure(&mut self, session: &Session, timeout: Duration) -> bool {
        is_proven_failure(&session.client, &mut self.status, &mut self.detail, timeout).await
    }

    fn failed_index(&self) -> Option<usize> {
        usize::try_from(describe::failed_operation(self.status.outcome)?).ok()
    }

    /// Whether another transaction claimed a key after its owner was read, or a put lacked its claim because the owner
    /// could not be read in time.
    fn has_wrong_claims(&self) -> bool {
        let Some(index) = self.failed_index() else { return false };
        let is_put = matches!(self.claimed.operations.get(index), Some(Operation::Put { .. }));
        let is_unmet = matches!(self.status.outcome, Outcome::Failed(Reason::RequirementFailed { .. }));
        is_unmet && index < self.claimed.added || is_put && self.detail == Some(Detail::NoOwner)
    }
}
