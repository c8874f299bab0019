//! Finds out whether a rule has refused because of an error or the budget. The chain records only the rule, whose message
//! would then mislead, so the transaction is evaluated again.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quipu_client::linked::Ledger;
use quipu_client::rules::RuleRefusal;
use quipu_client::{Client, ReadOptions};
use quipu_crypto::id::TransactionId;
use quipu_ledger::intent::{IntentId, StatusRecord};
use quipu_ledger::system::system_namespace;

/// The longest wait for a cause. The nodes may lack the history, and the refusal is known without it.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Each evaluation downloads a block, so an import gets the causes of only its first refusals.
const MAX_EVALUATIONS: usize = 20;

/// The number of evaluations that this command has asked for.
static EVALUATIONS: AtomicUsize = AtomicUsize::new(0);

/// The rule that has refused the transaction `id`, with its error if it had one.
pub(crate) async fn with_cause(client: &Client, id: TransactionId, rule: Option<RuleRefusal>) -> Option<RuleRefusal> {
    let mut rule = rule?;
    if EVALUATIONS.fetch_add(1, Ordering::Relaxed) < MAX_EVALUATIONS
        && let Ok(Ok(explained)) = tokio::time::timeout(TIMEOUT, Box::pin(client.explain_rules(id, TIMEOUT))).await
        && let Some(refusal) = explained.report.refusal
        && refusal.rule.name == rule.name
    {
        rule.error = refusal.error;
    }
    Some(rule)
}

/// Like [`Ledger::refusing_rule`], with the rule's error if it had one.
pub(crate) async fn of_intent(ledger: &Ledger, id: IntentId) -> Option<RuleRefusal> {
    let rule = ledger.refusing_rule(id).await?;
    let system = system_namespace();
    let key = StatusRecord::key(id);
    let all = ReadOptions::default();
    match ledger.client.history(&system, &key, &all, TIMEOUT).await {
        Ok(steps) if let Some(first) = steps.items.first().map(|step| step.id) => {
            with_cause(&ledger.client, first, Some(rule)).await
        }
        _ => Some(rule),
    }
}
