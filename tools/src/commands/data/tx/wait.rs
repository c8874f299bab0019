//! The `--wait` option: the confirmation level that a `tx` subcommand waits for.
//!
//! A committed transaction is reported as committed even if its certificate does not arrive in time.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use quipu_client::linked::Ledger;
use quipu_client::protocol::{RequestBody, ResponseBody};
use quipu_crypto::id::Height;
use serde_json::{Value, json};

use super::submit::current_executed_height;
use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind};
use crate::output::format::with_fields;
use crate::rpc::recoveries;
use crate::session::{READ_TIMEOUT, Session, unexpected_response};

/// The confirmation level to wait for.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct WaitArgs {
    /// The confirmation level to wait for. With `certified`, any copy of the ledger that has the certificate can prove
    /// the transaction. Exits with code 5 if it is committed but no certificate arrives within --timeout (default:
    /// 10s).
    #[arg(long = "wait", value_enum, value_name = "LEVEL", default_value_t)]
    level: ConfirmationLevel,
}

/// Confirmation level of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum ConfirmationLevel {
    /// Stored on disk by a majority, and executed.
    #[default]
    Committed,
    /// Covered by a certificate signed by a majority.
    Certified,
}

/// The result of waiting for a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// This height is committed, but was not certified in time.
    TimedOut(Height),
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
        session
            .require_certificates()
            .map_err(|failure| failure.hint("omit --wait"))
    }

    /// Waits until the executed block at `height` reaches the requested level.
    pub(crate) async fn wait_for_block(
        self,
        session: &Session,
        global: &GlobalArgs,
        height: Height,
    ) -> Result<CertificationStatus, CliError> {
        if self.level == ConfirmationLevel::Committed {
            return Ok(CertificationStatus::NotRequested);
        }
        let (started, timeout) = (Instant::now(), global.timeout.unwrap_or(READ_TIMEOUT));
        loop {
            let remaining = timeout.saturating_sub(started.elapsed());
            if remaining.is_zero() {
                return Ok(CertificationStatus::TimedOut(height));
            }
            match session.call(RequestBody::AwaitCertified { height }, remaining).await {
                Ok(ResponseBody::Certified { height: newest }) if newest >= height => {
                    let recovered = last_recovery(session, height, remaining).await?;
                    let height = newest;
                    return Ok(CertificationStatus::Certified { height, recovered });
                }
                Ok(ResponseBody::Certified { .. }) => {}
                Ok(other) => return Err(unexpected_response(&other)),
                // No node is reachable, or the nodes are busy.
                Err(failure) if failure.exit == ExitKind::Unavailable => tokio::time::sleep(RETRY_DELAY).await,
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Waits until all transactions acknowledged so far reach the requested level.
    pub(crate) async fn wait_for_all(
        self,
        session: &Session,
        global: &GlobalArgs,
    ) -> Result<CertificationStatus, CliError> {
        if self.level == ConfirmationLevel::Committed {
            return Ok(CertificationStatus::NotRequested);
        }
        let last = current_executed_height(session, global.timeout).await?;
        self.wait_for_block(session, global, last).await
    }

    /// Like [`Self::wait_for_all`], on each of `shards`.
    pub(super) async fn wait_for_shards(
        self,
        shards: &[Ledger],
        global: &GlobalArgs,
    ) -> Result<Certifications, CliError> {
        let mut statuses = Vec::new();
        for shard in shards {
            let status = self.wait_for_all(&Session::of_ledger(shard, global), global).await?;
            statuses.push((shard.name.clone(), status));
        }
        Ok(Certifications::Shards(statuses))
    }
}

/// The height of the last forced recovery up to the block at `height`.
async fn last_recovery(session: &Session, height: Height, timeout: Duration) -> Result<Option<Height>, CliError> {
    let height = Some(height);
    let (executed, _) =
        crate::rpc::block::decode_block_response(session.call(RequestBody::Block { height }, timeout).await?)?;
    let Some(executed) = executed else { return Ok(None) };
    let recoveries = recoveries::fetch_recoveries(&session.client, executed.block.header().membership, timeout).await?;
    Ok(recoveries.last().map(|last| last.height))
}

/// Delay before retrying while the nodes are unavailable.
const RETRY_DELAY: Duration = Duration::from_millis(100);

impl CertificationStatus {
    /// Adds the certified height to the JSON output, if certification was requested.
    pub(crate) fn add_to(self, object: Value) -> Value {
        let (certified, recovered) = match self {
            Self::NotRequested => return object,
            Self::Certified { height, recovered } => (Some(height), recovered),
            Self::TimedOut(_) => (None, None),
        };
        let object = with_fields(
            object,
            [("certified", json!(certified.map(|height| height.to_string())))],
        );
        match recovered {
            Some(height) => with_fields(object, [("recovered", json!(height.to_string()))]),
            None => object,
        }
    }

    /// Appends the certified height to the text output, if there is one.
    pub(crate) fn text(self, line: String) -> String {
        match self {
            Self::NotRequested | Self::TimedOut(_) => line,
            Self::Certified { height, recovered } => {
                let since = recovered.map(|height| format!(" (since the recovery in block {height})"));
                format!("{line}  certified up to {height}{}", since.unwrap_or_default())
            }
        }
    }

    /// Fails with exit code 5 if the certificate did not arrive in time.
    pub(crate) fn check(self) -> Result<(), CliError> {
        let Self::TimedOut(height) = self else { return Ok(()) };
        let text =
            format!("committed at height {height}, but not certified yet: timed out waiting for the certificate");
        Err(CliError::new(ExitKind::Unavailable, "not_certified", text).hint(
            "it stays committed, so there is no need to resend it; `quipu network status` shows each node's \
                 certified height",
        ))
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

    /// Fails with exit code 5 if a certificate did not arrive in time.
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
    fn what_is_committed_and_not_certified_in_time_is_told_as_both() {
        let waited = CertificationStatus::TimedOut(Height(7));
        assert_eq!(
            waited.add_to(json!({"status": "applied"})),
            json!({"status": "applied", "certified": null})
        );
        let failure = waited.check().unwrap_err();
        assert_eq!(
            (failure.exit, failure.code.as_ref()),
            (ExitKind::Unavailable, "not_certified")
        );
        assert!(
            failure.message.starts_with("committed at height 7"),
            "{}",
            failure.message
        );
        assert_eq!(CertificationStatus::NotRequested.add_to(json!({})), json!({}));
    }
}
