//! Detects that this node has stopped following the chain, so that its event streams end and subscribers fail over.
//!
//! To a subscriber, a node that is cut off from the majority looks like an idle network. A linearizable read tells the
//! two apart. One task makes these reads for all subscribers, and only while no block arrives.

use std::time::Duration;

use quipu_client::protocol::Consistency;
use tokio::time::{sleep, timeout};

use super::Api;

/// Pause between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Bounds a check if the event loop hangs. Otherwise the read has its own timeout.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// Consecutive failed checks that end the streams. An ordinary election can fail one.
const FAILURES_TO_STALL: u32 = 2;

/// Signals `api.stalls` after each check that finds the node stalled.
pub(super) async fn detect(api: Api) {
    let mut failures = 0_u32;
    loop {
        let before = api.executed_height();
        sleep(CHECK_INTERVAL).await;
        if api.stalls.receiver_count() == 0 {
            continue;
        }
        let read = api.service.confirm_read(Consistency::Linearizable);
        let is_current = api.executed_height() > before || timeout(CHECK_TIMEOUT, read).await == Ok(Ok(()));
        failures = if is_current { 0 } else { failures.saturating_add(1) };
        if failures >= FAILURES_TO_STALL {
            api.stalls.send_replace(());
        }
    }
}
