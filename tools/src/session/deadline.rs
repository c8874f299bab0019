//! The one deadline that `--timeout` sets for all reads of a command that prints one answer.
//!
//! Other commands apply the timeout to each request. A listing, a stream or a bulk command makes progress with each one, a
//! write must be left the time to find out what became of it, and a status must not blame a node for time that others took.

use std::sync::OnceLock;
use std::time::Duration;

use quipu_client::Client;
use tokio::time::Instant;

static TIMEOUT: OnceLock<Duration> = OnceLock::new();
/// Counts from the first client, because the user may have to type a passphrase before that.
static DEADLINE: OnceLock<Option<Instant>> = OnceLock::new();

/// Gives the reads of this process one deadline, if the words of its `command` name one that prints one answer.
pub(crate) fn set(command: &[&str], timeout: Duration) {
    if matches!(
        command,
        ["get" | "history"]
            | ["asset", "balance"]
            | ["block" | "tx" | "namespace" | "parameter" | "request" | "rules" | "owner", "show"]
            | ["member" | "node" | "organisation" | "namespace" | "parameter" | "request", "list"]
    ) {
        TIMEOUT.get_or_init(|| timeout);
    }
}

/// Makes a new client keep to the deadline, if there is one.
pub(super) fn apply(client: &Client) {
    if let Some(deadline) =
        TIMEOUT.get().and_then(|timeout| *DEADLINE.get_or_init(|| Instant::now().checked_add(*timeout)))
    {
        client.end_reads_at(deadline);
    }
}
