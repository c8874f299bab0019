//! Expiry times that work while the chain's time is ahead of this machine's clock.
//!
//! Expiry is checked against block time, which never decreases. After a leader with a fast clock has produced blocks, a
//! transaction signed with the correct time would already be expired. Lifetimes therefore count from the chain's time
//! until the clocks catch up.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quipu_crypto::id::TimeMs;
use quipu_node::api::admin::health::CHAIN_AHEAD_WARNING_MS;
use quipu_node::clock;

use super::certification::request_fresh_block;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::time_text;
use crate::session::Session;

/// Default timeout for reading the chain's time. If no node responds, the command's main request reports the error.
pub(crate) const CHAIN_TIME_TIMEOUT: Duration = Duration::from_secs(5);
/// About how many deadlines [`advance`] tries for one block.
const PROBED_DEADLINES: usize = 32;
/// A little more than the interval at which the leader adds blocks on request.
const FRESH_BLOCK_INTERVAL: Duration = Duration::from_millis(1_100);

/// The chain's time, if it is ahead of this machine's clock. Warns if it is far ahead.
pub(crate) async fn if_ahead(session: &Session, output: Output) -> Option<TimeMs> {
    let time = session.client.chain_time(session.timeout.unwrap_or(CHAIN_TIME_TIMEOUT)).await?;
    warn_if_far_ahead(time, output);
    (time > clock::wall()).then_some(time)
}

pub(crate) fn warn_if_far_ahead(time: TimeMs, output: Output) {
    let ahead_ms = time.since(clock::wall());
    if ahead_ms > CHAIN_AHEAD_WARNING_MS {
        output.warn(format_args!(
            "the chain's time is {}, {} s ahead of this machine's clock; the expiry counts from there",
            time_text(time),
            ahead_ms / 1_000
        ));
    }
}

/// The end of a `lifetime` that starts now, or at `chain_time` if that is later.
pub(crate) fn expiry(chain_time: Option<TimeMs>, lifetime: Duration) -> TimeMs {
    let start = clock::wall().max(chain_time.unwrap_or_default());
    start.plus(u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX))
}

/// Has an idle chain add blocks until its time has passed those `deadlines` that the leader's clock has, and returns that
/// time. A sole voter advances only to a time that a client names, and a node ignores one that is still to come.
pub(crate) async fn advance(
    session: &Session,
    deadlines: &BTreeSet<TimeMs>,
    timeout: Duration,
) -> Result<TimeMs, CliError> {
    let unknown = || {
        CliError::new(ExitKind::Unavailable, "unreachable", "no node has proven the chain's time")
            .hint("check the nodes with `quipu network status`")
    };
    let mut time = session.client.chain_time(timeout).await.ok_or_else(unknown)?;
    // Two rounds, because a slow disk or another client's request can delay a block.
    let mut idle_rounds = 0_u8;
    // Holds may keep expiring, so `timeout` also ends the rounds.
    let started = Instant::now();
    while idle_rounds < 2
        && started.elapsed() < timeout
        && let Some(&earliest) = deadlines.range(time.next()..).next()
    {
        let pending = Vec::from_iter(deadlines.range(earliest..));
        // The leader serves the first request that it can, so the latest deadline goes first.
        for probe in pending.iter().step_by(pending.len().div_ceil(PROBED_DEADLINES)).rev() {
            request_fresh_block(session, **probe, timeout).await;
        }
        tokio::time::sleep(FRESH_BLOCK_INTERVAL).await;
        time = time.max(session.client.chain_time(timeout).await.ok_or_else(unknown)?);
        idle_rounds = if time < earliest { idle_rounds.saturating_add(1) } else { 0 };
    }
    Ok(time)
}
