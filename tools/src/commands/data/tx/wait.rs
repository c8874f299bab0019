//! Keeps `--wait`: how sure the sender of transactions wants to be before the verb ends.
//!
//! Invariant: what was committed is told as such, also where no certificate of it comes in time.

use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use quipu_client::protocol::{Answer, Call};
use quipu_crypto::id::Height;
use serde_json::{Value, json};

use super::submit::executed_before;
use crate::args::Global;
use crate::error::{Exit, Failure};
use crate::output::format::with;
use crate::rpc::recoveries;
use crate::session::{READ_TIMEOUT, Session, unexpected};

/// What to wait for.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Wait {
    /// Wait until the transaction is committed and executed, or until a majority has also certified it, so that a copy
    /// of the ledger proves it. Exits with 5 if it is committed but no certificate arrives within --timeout (default:
    /// 10s).
    #[arg(long = "wait", value_enum, value_name = "LEVEL", default_value_t)]
    level: Level,
}

/// Confirmation level of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum Level {
    /// Stored on disk by a majority, and executed.
    #[default]
    Committed,
    /// Covered by a certificate signed by a majority.
    Certified,
}

/// What came of waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waited {
    /// Nobody asked for certificates.
    NotAsked,
    /// Everything up to this height is certified.
    Certified {
        height: Height,
        /// The last recovery below it: the signers are those whom the organisations chose there.
        recovered: Option<Height>,
    },
    /// This height is committed, and not certified yet.
    NotYet(Height),
}

impl Wait {
    /// Whether this network can do what is asked.
    pub(super) fn check(self, session: &Session) -> Result<(), Failure> {
        if self.level == Level::Committed {
            return Ok(());
        }
        session
            .expect_certificates()
            .map_err(|failure| failure.hint("leave --wait away"))
    }

    /// Waits for what is asked of the block at `height`, which is executed.
    pub(super) async fn block(self, session: &Session, global: &Global, height: Height) -> Result<Waited, Failure> {
        if self.level == Level::Committed {
            return Ok(Waited::NotAsked);
        }
        let (begun, wait) = (Instant::now(), global.timeout.unwrap_or(READ_TIMEOUT));
        loop {
            let left = wait.saturating_sub(begun.elapsed());
            if left.is_zero() {
                return Ok(Waited::NotYet(height));
            }
            match session.call(Call::AwaitCertified { height }, left).await {
                Ok(Answer::Certified { height: newest }) if newest >= height => {
                    let recovered = last_recovery(session, height, left).await?;
                    let height = newest;
                    return Ok(Waited::Certified { height, recovered });
                }
                Ok(Answer::Certified { .. }) => {}
                Ok(other) => return Err(unexpected(&other)),
                // Nobody to ask, or too busy.
                Err(failure) if failure.exit == Exit::Unavailable => tokio::time::sleep(PAUSE).await,
                Err(failure) => return Err(failure),
            }
        }
    }

    /// Waits for what is asked of everything that was answered before.
    pub(super) async fn all(self, session: &Session, global: &Global) -> Result<Waited, Failure> {
        if self.level == Level::Committed {
            return Ok(Waited::NotAsked);
        }
        let last = executed_before(session, global.timeout).await?;
        self.block(session, global, last).await
    }
}

/// The last recovery below the block at `height`.
async fn last_recovery(session: &Session, height: Height, wait: Duration) -> Result<Option<Height>, Failure> {
    let height = Some(height);
    let (found, _) = crate::rpc::block::read(session.call(Call::Block { height }, wait).await?)?;
    let Some(found) = found else { return Ok(None) };
    let recoveries = recoveries::up_to(&session.client, found.block.header().membership, wait).await?;
    Ok(recoveries.last().map(|last| last.height))
}

/// Pause before a node that could not tell is asked again.
const PAUSE: Duration = Duration::from_millis(100);

impl Waited {
    /// The answer with what is certified, where that was asked for.
    pub(super) fn add_to(self, answer: Value) -> Value {
        let (certified, recovered) = match self {
            Self::NotAsked => return answer,
            Self::Certified { height, recovered } => (Some(height), recovered),
            Self::NotYet(_) => (None, None),
        };
        let answer = with(
            answer,
            [("certified", json!(certified.map(|height| height.to_string())))],
        );
        match recovered {
            Some(height) => with(answer, [("recovered", json!(height.to_string()))]),
            None => answer,
        }
    }

    /// The same for people.
    pub(super) fn text(self, answer: String) -> String {
        match self {
            Self::NotAsked | Self::NotYet(_) => answer,
            Self::Certified { height, recovered } => {
                let since = recovered.map(|height| format!(" (since the recovery in block {height})"));
                format!("{answer}  certified up to {height}{}", since.unwrap_or_default())
            }
        }
    }

    /// The failure that a missing certificate is.
    pub(super) fn verdict(self) -> Result<(), Failure> {
        let Self::NotYet(height) = self else { return Ok(()) };
        let text = format!("committed at height {height}, but not certified yet: no certificate came in time");
        Err(Failure::new(Exit::Unavailable, "not_certified", text).hint(
            "it stays committed, nothing need be sent again; `quipu network status` shows up to where each node has a \
             certificate",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_committed_and_not_certified_in_time_is_told_as_both() {
        let waited = Waited::NotYet(Height(7));
        assert_eq!(
            waited.add_to(json!({"status": "applied"})),
            json!({"status": "applied", "certified": null})
        );
        let failure = waited.verdict().unwrap_err();
        assert_eq!(
            (failure.exit, failure.code.as_ref()),
            (Exit::Unavailable, "not_certified")
        );
        assert!(
            failure.message.starts_with("committed at height 7"),
            "{}",
            failure.message
        );
        assert_eq!(Waited::NotAsked.add_to(json!({})), json!({}));
    }
}
