//! How a time in `--at`, `--since` or `--until` becomes a height.

pub(crate) use quipu_client::At;
use quipu_client::linked::{PastShard, Shards};
use quipu_client::protocol::Consistency;
use quipu_client::{ReadError, Reader};
use quipu_crypto::id::{Height, TimeMs};
use quipu_genesis::text::write_time;
use quipu_ledger::shard::BucketSet;
use quipu_node::clock;
use serde_json::Value;

use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::with_fields;

/// A block that is still to come is taken to be dated at most this long before this machine's clock.
const MAX_BLOCK_DELAY_MS: u64 = 60_000;

/// Checks the values of `--since` and `--until`.
pub(crate) fn check_period(since: Option<TimeMs>, until: Option<TimeMs>) -> Result<(), CliError> {
    if since.zip(until).is_some_and(|(since, until)| since >= until) {
        return Err(CliError::usage("--until must be later than --since")
            .hint("--until is exclusive, so for one day give the date of the next"));
    }
    Ok(())
}

/// The height on the reader's ledger. For a time, it prints that height, and warns if it may still change.
pub(crate) async fn height_at(
    at: At,
    reader: &Reader,
    consistency: Consistency,
    output: Output,
) -> Result<Height, ReadError> {
    let time = match at {
        At::Height(height) => return Ok(height),
        At::Before(time) => time,
    };
    let last = Box::pin(reader.height(consistency)).await?;
    let height = reader.height_before_up_to(time, last).await?;
    output.note(format_args!("the last block {} is {height}", before_text(time)));
    if height == last {
        warn_if_open(time, consistency, output);
    }
    Ok(height)
}

/// Names the time of [`At::Before`] as the user gave it. `--at` has added a millisecond to a time.
fn before_text(end: TimeMs) -> String {
    if end.get() % 1000 == 1 {
        format!("up to {}", write_time(TimeMs(end.get().saturating_sub(1))))
    } else {
        format!("before {}", write_time(end))
    }
}

/// [`height_at`] for an option. `None` stands for the latest state.
pub(crate) async fn resolve_at(
    at: Option<At>,
    reader: &Reader,
    consistency: Consistency,
    output: Output,
) -> Result<Option<Height>, ReadError> {
    match at {
        Some(at) => height_at(at, reader, consistency, output).await.map(Some),
        None => Ok(None),
    }
}

/// Like [`height_at`], for the shards that served `buckets` just before `time`.
pub(crate) async fn shards_before(
    shards: &Shards,
    buckets: &BucketSet,
    time: TimeMs,
    consistency: Consistency,
    output: Output,
) -> Result<Vec<PastShard>, CliError> {
    let found = Box::pin(shards.serving_before(buckets, time, consistency)).await?.ok_or_else(|| {
        let text = "no shard served the keys at that time: they were being moved, or the namespace was not sharded yet";
        CliError::new(ExitKind::Unavailable, "wrong_shard", text)
            .hint("give another time; `quipu history` shows the versions of a key on all shards")
    })?;
    for shard in &found {
        output.note(format_args!("the last block of {} {} is {}", shard.ledger.name, before_text(time), shard.height));
        if !shard.is_final {
            warn_if_open(time, consistency, output);
        }
    }
    Ok(found)
}

/// Warns if blocks before `time` may follow, given that the node has no block from `time` on.
fn warn_if_open(time: TimeMs, consistency: Consistency, output: Output) {
    if let Some(warning) = open_warning(time, clock::wall(), consistency) {
        output.warn(warning);
    }
}

/// Why the result may still change. A quiet chain has no block after most past times. That settles them, unless the
/// node may lag.
fn open_warning(end: TimeMs, now: TimeMs, consistency: Consistency) -> Option<&'static str> {
    if end > now.next() {
        Some("this time is in the future, so the result can still change")
    } else if consistency == Consistency::Local {
        Some("this node has no later block and may lag behind the others, so the result can still change")
    } else if now.since(end) < MAX_BLOCK_DELAY_MS {
        Some("nothing has been written since this time; only a write that was under way then can change the result")
    } else {
        None
    }
}

/// Adds the field `height` to a JSON object, if `at` is a time.
pub(crate) fn with_height(object: Value, at: Option<At>, height: Option<Height>) -> Value {
    match height.filter(|_| at.is_some_and(At::is_time)) {
        Some(height) => with_fields(object, [("height", height.to_string().into())]),
        None => object,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_note_names_the_time_as_it_was_given() {
        assert_eq!(before_text(TimeMs(86_400_000)), "before 1970-01-02T00:00:00Z");
        assert_eq!(before_text(TimeMs(86_400_001)), "up to 1970-01-02T00:00:00Z");
    }

    #[test]
    fn a_quiet_chain_settles_a_past_time_unless_the_node_may_lag() {
        let warning = |end, consistency| open_warning(end, TimeMs(1_000_000), consistency);
        assert_eq!(warning(TimeMs(1), Consistency::Linearizable), None);
        assert!(warning(TimeMs(1), Consistency::Local).unwrap().contains("may lag"));
        assert!(warning(TimeMs(999_000), Consistency::Linearizable).unwrap().contains("nothing has been written"));
        assert!(warning(TimeMs::MAX, Consistency::Linearizable).unwrap().contains("in the future"));
    }
}
