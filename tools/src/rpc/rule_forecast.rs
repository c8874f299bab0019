//! Evaluates the rules for the records of an import, each on the state that the records before it would leave.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use quipu_client::Client;
use quipu_client::rules::RulesError;
use quipu_crypto::key::PublicKey;
use quipu_ledger::operation::Operation;
use quipu_ledger::rule_list::DryRun;
use quipu_ledger::state::StateKey;

/// The number of records to evaluate together. They share their reads.
pub(crate) const FORECAST_BATCH: usize = 512;
/// The writes of earlier records are forgotten once they take this much memory.
const MAX_REMEMBERED_BYTES: usize = 256 * 1024 * 1024;
/// The approximate memory of a remembered write, besides its key and value.
const ENTRY_BYTES: usize = 128;

pub(crate) struct RuleForecast {
    sender: PublicKey,
    timeout: Duration,
    written: BTreeMap<StateKey, Option<Vec<u8>>>,
    bytes: usize,
    /// Whether some records were evaluated without the writes of all earlier ones.
    pub(crate) has_forgotten: bool,
}

impl RuleForecast {
    pub(crate) const fn new(sender: PublicKey, timeout: Duration) -> Self {
        Self { sender, timeout, written: BTreeMap::new(), bytes: 0, has_forgotten: false }
    }

    /// Evaluates the next transactions for the ledger of `client`, each with its memo. They have stored keys and no deletes.
    pub(crate) async fn run(
        &mut self,
        client: &Client,
        batch: &[(Vec<Operation>, &[u8])],
    ) -> Vec<Result<DryRun, RulesError>> {
        if self.bytes > MAX_REMEMBERED_BYTES {
            self.written = BTreeMap::new();
            self.bytes = 0;
            self.has_forgotten = true;
        }
        let mut results =
            join_all(batch.iter().map(|(operations, memo)| self.evaluate(client, operations, memo))).await;
        let mut changed = BTreeSet::new();
        for ((operations, memo), result) in batch.iter().zip(&mut results) {
            let Ok(report) = result else { continue };
            let reads = report.reads.iter().map(|read| StateKey::new(&read.namespace, &read.key));
            let own = operations.iter().map(|it| StateKey::new(it.namespace(), it.key()));
            if own.chain(reads).any(|key| changed.contains(&key)) {
                *result = self.evaluate(client, operations, memo).await;
            }
            let passes = result.as_ref().is_ok_and(|report| report.refusal.is_none());
            for operation in operations {
                if passes && let Operation::Put { namespace, key, value } = operation {
                    self.bytes =
                        [key.len(), value.len(), ENTRY_BYTES].into_iter().fold(self.bytes, usize::saturating_add);
                    changed.insert(StateKey::new(namespace, key));
                    self.written.insert(StateKey::new(namespace, key), Some(value.clone()));
                }
            }
        }
        results
    }

    async fn evaluate(&self, client: &Client, operations: &[Operation], memo: &[u8]) -> Result<DryRun, RulesError> {
        client.try_rules_with_memo(self.sender, operations, memo, None, &self.written, self.timeout).await
    }
}
