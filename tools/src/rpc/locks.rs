//! Keys that an intent has locked, in the output of reads and of refused writes.

use std::time::Duration;

use quipu_client::protocol::Consistency;
use quipu_client::{Client, Delivery};
use quipu_crypto::id::Height;
use quipu_ledger::intent::IntentId;
use quipu_ledger::policy::Detail;
use quipu_ledger::state::StateKey;
use serde_json::{Value, json};

use crate::output::Output;
use crate::output::format::with_fields;

/// The intent that has locked a key, if any. The key is then in doubt.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LockHolder(pub(crate) Option<IntentId>);

impl LockHolder {
    /// Reads the lock on `key`, now or after the block `at`. A failed read counts as no lock, so that the command's own
    /// request reports the error.
    pub(crate) async fn read(
        client: &Client,
        key: &StateKey,
        at: Option<Height>,
        consistency: Consistency,
        timeout: Duration,
    ) -> Self {
        Self(client.reader(timeout).lock(key, at, consistency).await)
    }

    /// The intent at whose lock a transaction has failed.
    pub(crate) async fn of_failure(client: &Client, delivery: &Delivery, timeout: Duration) -> Self {
        match (delivery.detail, delivery.failed_operation()) {
            (Some(Detail::Locked), Some(operation)) => {
                Self(Box::pin(client.reader(timeout).blocking_intent(std::slice::from_ref(operation))).await)
            }
            _ => Self(None),
        }
    }

    /// Adds the field `in_doubt`, with the intent's id, to the JSON output of a read.
    pub(crate) fn add_to(self, object: Value) -> Value {
        match self.0 {
            Some(id) => with_fields(object, [("in_doubt", json!(id.to_string()))]),
            None => object,
        }
    }

    /// Warns that what a read has found is in doubt. `subject` is, for example, "the key".
    pub(crate) fn warn(self, output: Output, subject: &str) {
        if let Some(id) = self.0 {
            output.warn(format_args!(
                "{subject} is in doubt: intent {id} has locked it, and may change it; `quipu relay --once` finishes \
                 the intent"
            ));
        }
    }

    /// The end of the message of a write that has failed at the lock.
    pub(crate) fn suffix(self) -> String {
        self.0.map(|id| format!("; it is intent {id}")).unwrap_or_default()
    }
}
