//! Expiry times that work while the chain's time is ahead of this machine's clock.
//!
//! Expiry is checked against block time, which never decreases. After a leader with a fast clock has produced blocks, a
//! transaction signed with the correct time would already be expired. Lifetimes therefore count from the chain's time
//! until the clocks catch up.

use std::time::Duration;

use quipu_crypto::id::TimeMs;
use quipu_node::api::admin::health::CHAIN_AHEAD_WARNING_MS;
use quipu_node::clock;

use crate::output::Output;
use crate::output::format::time_text;
use crate::session::Session;

/// Default timeout for reading the chain's time. If no node responds, the command's main request reports the error.
pub(crate) const CHAIN_TIME_TIMEOUT: Duration = Duration::from_secs(5);

/// The chain's time, if it is ahead of this machine's clock. Warns if it is far ahead.
pub(crate) async fn if_ahead(session: &Session, output: Output) -> Option<TimeMs> {
    let time = session
        .client
        .chain_time(session.timeout.unwrap_or(CHAIN_TIME_TIMEOUT))
        .await?;
    let ahead_ms = time.since(clock::wall());
    if ahead_ms > CHAIN_AHEAD_WARNING_MS {
        output.note(format_args!(
            "warning: the chain's time is {}, {} s ahead of this machine's clock; the expiry counts from there",
            time_text(time),
            ahead_ms / 1_000
        ));
    }
    (ahead_ms > 0).then_some(time)
}

/// The end of a `lifetime` that starts now, or at `chain_time` if that is later.
pub(crate) fn expiry(chain_time: Option<TimeMs>, lifetime: Duration) -> TimeMs {
    let start = clock::wall().max(chain_time.unwrap_or_default());
    start.plus(u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX))
}
