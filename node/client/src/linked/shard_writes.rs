//! Writes to a sharded namespace: one transaction if all keys are on one shard, and otherwise an intent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use quipu_crypto::id::{Height, NetworkId, TimeMs};
use quipu_crypto::random;
use quipu_crypto::signer::KeySigner;
use quipu_ledger::intent::{Decision, Intent, IntentId, Leg, SignedIntent};
use quipu_ledger::limits::{MAX_SHARDED_KEY_BYTES, MAX_SHARDED_VALUE_BYTES};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_ledger::shard::{Bucket, stored_key};

use super::{Ledger, LinkedError, Phase, Shards};
use crate::backoff::Backoff;
use crate::client::decision::{Failure, Part, Remedy, Retries, Step};
use crate::client::{record_in, run_signer, wall_time};
use crate::protocol::Consistency;
use crate::rules::{RuleRefusal, RulesError};
use crate::{Applied, Delivery, Ending, FailureCheck, Journal, ProofError, SignedWrite, WriteError};

/// The deadline of an intent that spans shards. If its client dies, a relayer commits it earlier, or aborts it then.
const INTENT_LIFETIME_MS: u64 = 60_000;

/// How operations on a sharded namespace were applied.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Written {
    /// By one transaction on this shard.
    Transaction(Ledger, Applied),
    /// By an intent that this shard has decided, and that every shard has committed.
    Intent(Ledger, IntentId),
}

impl Shards {
    /// The cause with which a shard refuses a key whose bucket it does not serve.
    pub const MOVED: &'static [Detail] = &[Detail::WrongShard];

    /// Returns a client whose transactions have this memo. It refuses operations that span shards, because an intent
    /// has no memo.
    #[must_use]
    pub fn with_memo(mut self, memo: impl Into<Vec<u8>>) -> Self {
        self.memo = memo.into();
        self
    }

    /// Returns a client whose [`Self::apply`] records each transaction or intent in `journal` before it sends it.
    #[must_use]
    pub fn with_journal(mut self, journal: Arc<dyn Journal>) -> Self {
        self.journal = Some(journal);
        self
    }

    /// Returns a client whose [`Self::apply`] has the [precheck](crate::Writer::with_precheck). If the keys are on several
    /// shards, it checks the operations of each before it signs the intent.
    ///
    /// If a bucket moves between the check and the execution, the old shard keeps a refused transaction. The next attempt
    /// can still end with an error that says that nothing was sent.
    #[must_use]
    pub fn with_precheck(mut self) -> Self {
        self.prechecks = true;
        self
    }

    /// Groups operations by the shard that is believed to serve them, and adds the bucket to their keys. Operations in
    /// other namespaces go to the first ledger as they are.
    ///
    /// # Errors
    /// [`LinkedError::TooLarge`].
    pub fn split(&self, operations: &[Operation]) -> Result<Vec<(NetworkId, Vec<Operation>)>, LinkedError> {
        let mut groups: Vec<(NetworkId, Vec<Operation>)> = Vec::new();
        for operation in operations {
            let mut operation = operation.clone();
            let mut network = self.ledgers.first().network();
            if *operation.namespace() == self.namespace {
                let is_large =
                    matches!(&operation, Operation::Put { value, .. } if value.len() > MAX_SHARDED_VALUE_BYTES);
                let (Operation::Put { key, .. } | Operation::Delete { key, .. } | Operation::Require { key, .. }) =
                    &mut operation;
                if is_large || !(1..=MAX_SHARDED_KEY_BYTES).contains(&key.len()) {
                    return Err(LinkedError::TooLarge);
                }
                network = self.route(Bucket::of(key));
                *key = stored_key(key);
            }
            match groups.iter_mut().find(|(other, _)| *other == network) {
                Some((_, group)) => group.push(operation),
                None => groups.push((network, vec![operation])),
            }
        }
        Ok(groups)
    }

    /// Applies `operations` atomically. While a key is locked or its bucket is moving, it signs them again, each time
    /// after a proof that they have failed. It declares the reads of rules like [`Writer::apply`](crate::Writer::apply).
    ///
    /// # Errors
    /// After [`LinkedError::InDoubt`] or [`WriteError::Unsettled`], the operations may still be applied. Any other
    /// error means that they had no effect, as a node reports it.
    pub async fn apply(&self, operations: &[Operation]) -> Result<Written, LinkedError> {
        let send = |network, stored: Vec<Operation>| async move {
            let ledger = self.ledger(network).await?;
            let mut writer = ledger.writer();
            writer.memo = self.memo.clone();
            writer.journal = self.journal.clone();
            writer.prechecks = self.prechecks;
            let delivery = writer.deliver(&stored, Self::MOVED).await;
            delivery.map_err(|error| LinkedError::Write(ledger.name, error))
        };
        let mut backoff = self.begin().await;
        let mut retries = Retries::DEFAULT;
        retries.by_caller = Self::MOVED;
        let mut aborted = None;
        loop {
            if let Some(delivery) = self.deliver(operations, send).await? {
                let ledger = self.ledger(delivery.transaction.body().network).await?;
                return match ledger.writer().conclude(delivery).await {
                    Ok(applied) => Ok(Written::Transaction(ledger, applied)),
                    Err(error) => Err(LinkedError::Write(ledger.name, error)),
                };
            }
            let attempt = self.apply_as_intent(operations, &mut retries, &mut backoff, &mut aborted);
            if let Some(written) = Box::pin(attempt).await? {
                return Ok(written);
            }
        }
    }

    /// Calls `send` with the shard that serves the keys of `operations`, and with the operations as that shard stores
    /// them. If the bucket has moved, it waits with reads until a shard serves it, and calls `send` again. For that,
    /// `send` must pass [`Self::MOVED`] to [`Draft::proving`](crate::Draft::proving).
    ///
    /// Returns `None` if the keys are on several shards. The operations have then had no effect.
    ///
    /// # Errors
    /// Those of `send`, and [`LinkedError::NotServed`].
    pub async fn deliver<E: From<LinkedError>, Sending: Future<Output = Result<Delivery, E>>>(
        &self,
        operations: &[Operation],
        mut send: impl FnMut(NetworkId, Vec<Operation>) -> Sending,
    ) -> Result<Option<Delivery>, E> {
        let mut backoff = self.begin().await;
        // Otherwise a refused transaction corrects an outdated route, but a precheck sends none.
        if self.prechecks {
            Box::pin(self.confirm_routes(operations)).await?;
        }
        loop {
            let Ok([(network, stored)]) = <[_; 1]>::try_from(self.split(operations)?) else {
                return Ok(None);
            };
            let delivery = send(network, stored).await?;
            if (&delivery.ending, delivery.detail) != (&Ending::Proven, Some(Detail::WrongShard)) {
                return Ok(Some(delivery));
            }
            self.correct(&mut backoff).await?;
            let refused = delivery.failed_index().and_then(|index| operations.get(index));
            if let Some(refused) = refused.filter(|refused| *refused.namespace() == self.namespace) {
                Box::pin(self.get(refused.key(), None, Consistency::Linearizable)).await?;
            }
        }
    }

    /// Reads a key of each bucket of `operations`, which corrects the bucket's route.
    async fn confirm_routes(&self, operations: &[Operation]) -> Result<(), LinkedError> {
        let mut buckets = BTreeSet::new();
        for operation in operations {
            if *operation.namespace() == self.namespace && buckets.insert(Bucket::of(operation.key())) {
                self.get(operation.key(), None, Consistency::Linearizable).await?;
            }
        }
        Ok(())
    }

    /// Fails unless each shard would apply its leg as a transaction.
    async fn precheck_legs(&self, intent: &Intent) -> Result<(), LinkedError> {
        for leg in &intent.legs {
            let ledger = self.ledger(leg.network).await?;
            match ledger.writer().precheck_unsigned(&leg.operations).await.map_err(WriteError::from) {
                Ok(()) => {}
                Err(WriteError::Rules(error)) => return Err(LinkedError::Rules(ledger.name, error)),
                Err(error) => return Err(LinkedError::Write(ledger.name, error)),
            }
        }
        Ok(())
    }

    /// The rule for which a shard has refused `intent`, with its error if it had one.
    async fn refusing_rule(&self, intent: &Intent, network: NetworkId) -> Result<Option<RuleRefusal>, LinkedError> {
        let ledger = self.ledgers.get(network).await?;
        let Some(mut rule) = ledger.refusing_rule(intent.id()).await else {
            return Ok(None);
        };
        let leg = intent.legs.iter().find(|leg| leg.network == network);
        if let Some(leg) = leg {
            let error = ledger.client.rule_error(&rule, leg.signer, &leg.operations, &[], ledger.timeout).await;
            rule.error = error;
        }
        Ok(Some(rule))
    }

    /// Applies operations that span shards. `None` means that they have provably failed, and must be routed again.
    /// `aborted` is the last intent of this write, with the cause of its abort.
    async fn apply_as_intent(
        &self,
        operations: &[Operation],
        retries: &mut Retries,
        backoff: &mut Backoff,
        aborted: &mut Option<(IntentId, Option<Detail>)>,
    ) -> Result<Option<Written>, LinkedError> {
        let groups = self.split(operations)?;
        if groups.len() == 1 {
            return Ok(None); // Another request has just updated the routes.
        }
        let first = groups.first().map(|(network, _)| *network);
        let home = self.ledger(first.unwrap_or(self.ledgers.first().network())).await?;
        if !self.memo.is_empty() {
            let cause = "operations that span shards cannot have a memo".to_owned();
            return Err(LinkedError::Write(home.name, WriteError::Unsigned(cause)));
        }
        if self.prechecks {
            // Otherwise a refusal shows that the cached rules are outdated.
            self.ledgers.forget_rules();
        }
        let mut intent = self.draft_intent(&home, groups.clone()).await?;
        loop {
            if self.prechecks {
                match (Box::pin(self.precheck_legs(&intent)).await, *aborted) {
                    // This error would claim that nothing was sent, but the last intent is in the chain.
                    (Err(LinkedError::Rules(_, RulesError::WouldFail { .. })), Some((id, detail))) => {
                        return Err(LinkedError::Aborted(id, detail));
                    }
                    (checked, _) => checked?,
                }
            }
            let signed = self.sign_intent(&home, intent.clone()).await?;
            let id = intent.id();
            let mut run = self.ledgers.relay(&signed);
            run.run(Phase::Finished, home.timeout).await?;
            if run.progress().decision == Some(Decision::Commit) {
                return Ok(Some(Written::Intent(home, id)));
            }
            if let Some((network, Some(Detail::RuleFailed))) = run.refusal()
                && let Some(rule) = Box::pin(self.refusing_rule(&intent, network)).await?
            {
                return Err(LinkedError::RuleFailed(id, Box::new(rule)));
            }
            let detail = run.refusal().and_then(|(_, detail)| detail);
            *aborted = Some((id, detail));
            let has_reads = intent.legs.iter().flat_map(|leg| &leg.operations).count() > operations.len();
            // A refusal does not say whose condition has failed, so it may have been a declared read.
            let failure = match detail {
                Some(Detail::ConditionFailed) if has_reads => Failure::new(None, Part::Read),
                detail => Failure::new(detail, Part::Other),
            };
            if failure.has_outdated_reads() || has_reads && detail == Some(Detail::WrongShard) {
                self.ledgers.forget_rules();
            }
            let mut step = retries.decide(failure, None);
            if step == Step::Prove {
                step = retries.decide(failure, Some(check_abort(&home, id, run.decided_at).await?));
            }
            match step {
                Step::Retry(Remedy::DeclareAgain) => {
                    let failed = std::mem::replace(&mut intent, self.draft_intent(&home, groups.clone()).await?);
                    // If the reads are the same, the condition was the caller's.
                    if intent.legs != failed.legs {
                        continue;
                    }
                }
                Step::Retry(Remedy::ByCaller) => return self.correct(backoff).await.map(|()| None),
                Step::Retry(Remedy::WaitForLock) if backoff.wait().await => return Ok(None),
                _ => {}
            }
            return Err(LinkedError::Aborted(id, detail));
        }
    }

    /// An intent with a leg for each group, and with the keys that the rules read.
    async fn draft_intent(
        &self,
        home: &Ledger,
        groups: Vec<(NetworkId, Vec<Operation>)>,
    ) -> Result<Intent, LinkedError> {
        let mut legs = Vec::new();
        for (network, operations) in groups {
            let signer = self.ledger(network).await?.signer().public();
            legs.push(Leg { network, signer, operations });
        }
        let unsigned = |error| LinkedError::Write(home.name.clone(), WriteError::Unsigned(format!("{error}")));
        let mut intent = Intent {
            nonce: random::bytes().map_err(unsigned)?,
            deadline: TimeMs(wall_time().get().saturating_add(INTENT_LIFETIME_MS)),
            home: home.network(),
            legs,
        };
        self.ledgers.declare_by_cached_rules(&mut intent).await?;
        intent.check()?;
        Ok(intent)
    }

    /// Signs an intent with the key of each leg, and records it in the journal.
    async fn sign_intent(&self, home: &Ledger, intent: Intent) -> Result<SignedIntent, LinkedError> {
        let mut keys = BTreeMap::new();
        for leg in &intent.legs {
            keys.insert(leg.signer, self.ledger(leg.network).await?.signer());
        }
        let mut signed = SignedIntent::new(intent);
        let unsent = |error| LinkedError::Write(home.name.clone(), error);
        for key in keys.values() {
            let result = run_signer(key, move |key| Ok(signed.sign_with(key).map(|_| signed)?)).await;
            signed = result.map_err(|error| unsent(error.into()))?;
        }
        let recorded = record_in(self.journal.as_ref(), SignedWrite::Intent(signed.clone())).await;
        recorded.map(|()| signed).map_err(unsent)
    }
}

/// Like [`Client::check_failure`](crate::Client::check_failure), for an intent that its home shard reports as aborted.
async fn check_abort(home: &Ledger, id: IntentId, decided_at: Height) -> Result<FailureCheck, LinkedError> {
    match home.proven_decision(id, decided_at).await {
        Ok(Decision::Abort) => Ok(FailureCheck::Failed),
        Err(ProofError::Unsupported) => {
            home.client.warn_of_trust();
            Ok(FailureCheck::Failed)
        }
        // The nodes that reported an abort cannot be believed about the end of the intent either.
        Ok(Decision::Commit) => Err(LinkedError::InDoubt(id, None)),
        Err(_) => Ok(FailureCheck::Unproven),
    }
}
