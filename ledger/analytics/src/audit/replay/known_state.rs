//! The part of the state that one block reads, and the execution of the block against it.

use std::collections::{BTreeSet, HashMap};
use std::convert::Infallible;
use std::sync::Arc;

use quipu_crypto::id::TransactionId;
use quipu_ledger::execute::{self, GovernedView, ReplayKey, RuleCache, StateView};
use quipu_ledger::governance::Governance;
use quipu_ledger::membership::Membership;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::state::{DigestMode, PriorValue, StateKey};
use serde_bytes::ByteBuf;

use crate::audit::row::Value;

/// What `reduce` has found for a block. Every other key is absent, and every other id new.
#[derive(Default)]
pub(in crate::audit) struct KnownState {
    pub(super) values: HashMap<StateKey, Value>,
    pub(super) seen: BTreeSet<TransactionId>,
    pub(super) in_use: BTreeSet<ByteBuf>,
    pub(super) rule_cache: Option<Arc<RuleCache>>,
    /// From the plan. If it is set, a value that cannot be read is no fault of the block.
    pub(super) lacks_values: bool,
}

impl KnownState {
    /// Executes the block, and describes the first transaction whose recorded outcome is not the true one.
    pub(in crate::audit) fn first_false_outcome(
        &self,
        recorded: &RecordedBlock,
        membership: &Membership,
        governance: &Governance,
    ) -> Option<String> {
        let height = recorded.height();
        let outcomes = match execute::outcomes(self, recorded.block(), membership, governance) {
            Ok(outcomes) => outcomes,
            Err(_) if self.lacks_values => return None,
            // Only a false outcome in an earlier block can leave a record that a policy cannot read.
            Err(error) => return Some(format!("block {height} cannot be executed: {error}")),
        };
        let mut pairs = recorded.transactions().zip(outcomes);
        let ((position, transaction, claimed), (outcome, detail)) =
            pairs.find(|((.., claimed), (outcome, _))| claimed != outcome)?;
        let cause = detail.map(|detail| format!(" ({}: {detail})", detail.code()));
        Some(format!(
            "transaction {position} ({}) of block {height} is recorded as {}, but executing it gives {}{}",
            transaction.id(),
            describe(claimed),
            describe(outcome),
            cause.unwrap_or_default()
        ))
    }
}

fn describe(outcome: Outcome) -> String {
    match outcome {
        Outcome::Applied => "applied".to_owned(),
        Outcome::Failed(reason @ (Reason::NotPermitted { operation } | Reason::RequirementFailed { operation })) => {
            format!("{} in operation {operation}", reason.code())
        }
        Outcome::Failed(reason) => reason.code().to_owned(),
    }
}

impl StateView for KnownState {
    type Error = Infallible;

    fn values(&self, keys: &[StateKey], mode: DigestMode) -> Result<Vec<Option<PriorValue>>, Infallible> {
        let prior = |value: &Value| value.to_prior(mode);
        Ok(keys.iter().map(|key| self.values.get(key).map(prior)).collect())
    }

    fn seen(&self, ids: &[ReplayKey]) -> Result<Vec<bool>, Infallible> {
        Ok(ids.iter().map(|entry| self.seen.contains(&entry.id)).collect())
    }
}

impl GovernedView for KnownState {
    fn whole_values(&self, keys: &[StateKey]) -> Result<Vec<Option<Vec<u8>>>, Infallible> {
        let whole = |key| Some(self.values.get(key).filter(|value| value.is_whole)?.bytes.to_vec());
        Ok(keys.iter().map(whole).collect())
    }

    fn rule_cache(&self) -> Option<&RuleCache> {
        self.rule_cache.as_deref()
    }

    fn has_prefix(&self, prefix: &StateKey) -> Result<bool, Infallible> {
        Ok(self.in_use.contains(serde_bytes::Bytes::new(prefix.as_bytes())))
    }
}
