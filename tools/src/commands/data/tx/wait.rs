//! The `--wait` option: the confirmation level that a `tx` subcommand waits for.
//!
//! A committed transaction is reported as committed even if its certificate does not arrive in time.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use quipu_client::ProofError;
use quipu_client::linked::{Ledger, Shards};
use quipu_client::protocol::TransactionStatus;
use quipu_crypto::id::{BlockId, Height};
use quipu_ledger::link::Link;
use quipu_ledger::receipt::VerifiedCertification;
use quipu_ledger::system::system_key;
use serde_json::{Value, json};

use super::delivery::ShardRouter;
use super::status_sentence;
use super::submit::current_executed_height;
use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::with_fields;
use crate::rpc::recoveries;
use crate::session::{READ_TIMEOUT, Session, saved_membership};

/// The confirmation level to wait for.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct WaitArgs {
    /// The confirmation level to wait for. With `certified`, the command verifies the transaction's receipt, and so
    /// trusts no single node. Exits with code 5 if no receipt arrives within --timeout (default: 10s), and with code 3
    /// if only invalid ones do.
    #[arg(long = "wait", value_enum, value_name = "LEVEL", default_value_t)]
    level: ConfirmationLevel,
}

/// Confirmation level of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum ConfirmationLevel {
    /// Stored on disk by a majority, and executed.
    #[default]
    Committed,
    /// Proven by a receipt that a majority has signed.
    Certified,
}

/// The result of waiting for a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CertificationStatus {
    /// Certification was not requested.
    NotRequested,
    /// Everything up to this height is certified.
    Certified {
        height: Height,
        /// The height of the last forced recovery, if any. The certificate's signers are the voters chosen in or after
        /// that recovery.
        recovered: Option<Height>,
    },
    /// A node reports a commit, at this height if that is known, but no proof arrived in time.
    TimedOut {
        height: Option<Height>,
        /// The saved membership from which the proof had to start. A restored chain may end below it.
        saved: Option<PathBuf>,
    },
    /// A node has sent an invalid proof or a false answer, which the text describes.
    Invalid(String),
}

/// The result of waiting for the certificates of an import.
pub(super) enum Certifications {
    Ledger(CertificationStatus),
    /// For each shard that was written to, by name.
    Shards(Vec<(String, CertificationStatus)>),
}

impl WaitArgs {
    /// Fails if certification is requested on a network without certificates.
    pub(crate) fn check(self, session: &Session) -> Result<(), CliError> {
        if self.level == ConfirmationLevel::Committed {
            return Ok(());
        }
        session.require_certificates().map_err(|failure| failure.hint("omit --wait"))
    }

    pub(super) fn is_certified(self) -> bool {
        self.level == ConfirmationLevel::Certified
    }

    /// Waits until an executed transaction reaches the requested level. If its receipt differs from the node's answer,
    /// corrects `status`.
    pub(super) async fn wait_for_transaction(
        self,
        session: &Session,
        global: &GlobalArgs,
        status: &mut TransactionStatus,
    ) -> CertificationStatus {
        if !self.is_certified() {
            return CertificationStatus::NotRequested;
        }
        let timeout = global.timeout.unwrap_or(READ_TIMEOUT);
        match session.client.receipt(status.id, timeout).await {
            Ok(receipt) => {
                status.outcome = receipt.outcome;
                status.version = receipt.version;
                certified(session, &receipt.certified, timeout).await
            }
            Err(error) => {
                CertificationStatus::unproven(&error, Some(status.version.height), saved_membership(&session.genesis))
            }
        }
    }

    /// Waits until all transactions acknowledged so far reach the requested level. `highest` is the last of them in the
    /// chain, unless this run has sent none.
    pub(crate) async fn wait_for_all(
        self,
        session: &Session,
        global: &GlobalArgs,
        highest: Option<TransactionStatus>,
    ) -> Result<CertificationStatus, CliError> {
        if !self.is_certified() {
            return Ok(CertificationStatus::NotRequested);
        }
        if let Some(mut status) = highest {
            let certification = self.wait_for_transaction(session, global, &mut status).await;
            if Some(status) == highest {
                return Ok(certification);
            }
            let text = format!("a node's answer was false: by its receipt, {}", status_sentence(&status));
            return Ok(CertificationStatus::Invalid(text));
        }
        let last = current_executed_height(session, global.timeout).await?;
        let timeout = global.timeout.unwrap_or(READ_TIMEOUT);
        match session.client.certification(last, timeout).await {
            Ok(verified) => Ok(certified(session, &verified, timeout).await),
            Err(error) => Ok(CertificationStatus::unproven(&error, Some(last), saved_membership(&session.genesis))),
        }
    }

    /// Like [`Self::wait_for_all`], on each shard that `router` has used.
    pub(super) async fn wait_for_shards(
        self,
        router: &ShardRouter,
        global: &GlobalArgs,
    ) -> Result<Certifications, CliError> {
        let mut statuses = Vec::new();
        for (shard, highest) in &router.used().await {
            let mut status = self.wait_for_all(&Session::of_ledger(shard, global), global, *highest).await?;
            status.require_link(&router.shards, shard).await;
            statuses.push((shard.name.clone(), status));
        }
        Ok(Certifications::Shards(statuses))
    }

    /// Says what [`Self::wait_for_all`] does not verify.
    pub(crate) fn note_unverified(self, output: Output) {
        if self.is_certified() {
            output.warn("--wait checks only the last transaction's receipt; the other outcomes are the node's word");
        }
    }
}

/// Replaces `highest` with `status`, if that comes later in the chain.
pub(crate) fn keep_highest(highest: &mut Option<TransactionStatus>, status: TransactionStatus) {
    if highest.is_none_or(|highest| highest.version < status.version) {
        *highest = Some(status);
    }
}

async fn certified(session: &Session, proof: &VerifiedCertification, timeout: Duration) -> CertificationStatus {
    let height = proof.block.height;
    // A proof that starts from a known membership does not show earlier recoveries.
    let recovered = match proof.recoveries.last() {
        Some(last) => Some(last.height),
        None => last_recovery(session, proof.in_force, timeout).await,
    };
    CertificationStatus::Certified { height, recovered }
}

/// The height of the last forced recovery up to the membership block `in_force`.
async fn last_recovery(session: &Session, in_force: BlockId, timeout: Duration) -> Option<Height> {
    let reader = session.client.reader(timeout);
    let recoveries = recoveries::up_to(&reader, &session.genesis.block(), in_force.height, in_force.term).await;
    Some(recoveries.ok()?.last()?.height)
}

impl CertificationStatus {
    /// The status of the block at `height` if no proof covers it.
    fn unproven(error: &ProofError, height: Option<Height>, saved: Option<PathBuf>) -> Self {
        match error {
            ProofError::Invalid(_) => Self::Invalid(error.to_string()),
            _ => Self::TimedOut { height, saved },
        }
    }

    /// Withdraws the status `Certified`, unless `proof` arrives and confirms a further answer of a node.
    pub(crate) async fn require<T>(
        &mut self,
        proof: impl Future<Output = Result<T, ProofError>>,
        confirms: impl FnOnce(T) -> bool,
    ) {
        if let Self::Certified { .. } = self {
            match proof.await.map(confirms) {
                Ok(true) => {}
                Ok(false) => *self = Self::Invalid("a proof contradicts the node's answer".to_owned()),
                Err(error) => *self = Self::unproven(&error, None, None),
            }
        }
    }

    /// A node could invent a shard, and sign its receipts. So the ledger of the user's genesis must prove its link.
    pub(super) async fn require_link(&mut self, shards: &Shards, shard: &Ledger) {
        let first = shards.ledgers().first();
        let key = system_key(&Link::key(shard.network()));
        if first.network() != shard.network() {
            self.require(first.client.proven_record(key, None, first.timeout), |_| true).await;
        }
    }

    /// Adds the certified height to the JSON output, if certification was requested.
    pub(crate) fn add_to(&self, object: Value) -> Value {
        let (certified, recovered) = match self {
            Self::NotRequested => return object,
            Self::Certified { height, recovered } => (Some(height), *recovered),
            Self::TimedOut { .. } | Self::Invalid(_) => (None, None),
        };
        let object = with_fields(object, [("certified", json!(certified.map(ToString::to_string)))]);
        match recovered {
            Some(height) => with_fields(object, [("recovered", json!(height.to_string()))]),
            None => object,
        }
    }

    /// Appends the certified height to the text output, if there is one.
    pub(crate) fn text(&self, line: String) -> String {
        match self {
            Self::NotRequested | Self::TimedOut { .. } | Self::Invalid(_) => line,
            Self::Certified { height, recovered } => {
                let since = recovered.map(|height| format!(" (since the recovery in block {height})"));
                format!("{line}  certified up to {height}{}", since.unwrap_or_default())
            }
        }
    }

    /// Fails with exit code 5 if the receipt did not arrive in time, and with code 3 if it was invalid.
    pub(crate) fn check(&self) -> Result<(), CliError> {
        let (height, saved) = match self {
            Self::NotRequested | Self::Certified { .. } => return Ok(()),
            Self::Invalid(text) => {
                let hint = "do not rely on this outcome, and do not sign again; ask the nodes of another organisation \
                            with `quipu receipt get`";
                return Err(CliError::verification("false_receipt", text).hint(hint));
            }
            Self::TimedOut { height, saved } => (height, saved),
        };
        let at = height.map(|height| format!(" at height {height}")).unwrap_or_default();
        let text = format!("committed{at}, but not certified yet: timed out waiting for the certificate");
        let remedy = |file: &PathBuf| format!("; if the network was restored from a backup, delete {}", file.display());
        let after_restore = saved.as_ref().map(remedy).unwrap_or_default();
        Err(CliError::new(ExitKind::Unavailable, "not_certified", text).hint(format!(
            "a node reports the commit, so do not sign again; `quipu network status` shows each node's certified \
             height{after_restore}"
        )))
    }
}

impl Certifications {
    /// Like [`CertificationStatus::add_to`]. Shards are listed under `shards`.
    pub(super) fn add_to(&self, object: Value) -> Value {
        match self {
            Self::Ledger(status) => status.add_to(object),
            Self::Shards(shards) => {
                let shards = shards.iter().map(|(name, status)| status.add_to(json!({"name": name})));
                with_fields(object, [("shards", shards.collect())])
            }
        }
    }

    /// Like [`CertificationStatus::text`], with a line for each certified shard.
    pub(super) fn text(&self, line: String) -> String {
        match self {
            Self::Ledger(status) => status.text(line),
            Self::Shards(shards) => shards
                .iter()
                .filter(|(_, status)| matches!(status, CertificationStatus::Certified { .. }))
                .fold(line, |text, (name, status)| status.text(format!("{text}\n{name}"))),
        }
    }

    /// Like [`CertificationStatus::check`].
    pub(super) fn check(&self) -> Result<(), CliError> {
        match self {
            Self::Ledger(status) => status.check(),
            Self::Shards(shards) => shards.iter().try_for_each(|(_, status)| status.check()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_without_a_certificate_in_time_is_reported_as_committed_and_as_an_error() {
        let waited = CertificationStatus::TimedOut { height: Some(Height(7)), saved: None };
        assert_eq!(waited.add_to(json!({"status": "applied"})), json!({"status": "applied", "certified": null}));
        let failure = waited.check().unwrap_err();
        assert_eq!((failure.exit, failure.code.as_ref()), (ExitKind::Unavailable, "not_certified"));
        assert!(failure.message.starts_with("committed at height 7"), "{}", failure.message);
        assert_eq!(CertificationStatus::NotRequested.add_to(json!({})), json!({}));
    }
}
