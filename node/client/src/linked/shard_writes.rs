//! Writes to a sharded namespace: one transaction if all keys are on one shard, and otherwise an intent.

use std::sync::Arc;

use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_crypto::random;
use quipu_crypto::signer::KeySigner;
use quipu_ledger::intent::{Decision, Intent, IntentId, Leg, SignedIntent};
use quipu_ledger::limits::{MAX_SHARDED_KEY_BYTES, MAX_SHARDED_VALUE_BYTES};
use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_ledger::shard::{Bucket, stored_key};

use super::{Ledger, LinkedError, Phase, Shards};
use crate::client::rules::MAX_ATTEMPTS;
use crate::client::{record_in, run_signer, wall_time};
use crate::{Applied, FailureCheck, Journal, ProofError, SignedWrite, WriteError};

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

/// The result of signing operations once. After an error they have provably had no effect, and its cause may pass.
type Attempt = Result<Written, LinkedError>;

/// Whether a key was locked or its bucket was moving.
const fn is_temporary(error: &LinkedError) -> bool {
    matches!(error.detail(), Some(Detail::Locked | Detail::WrongShard))
}

impl Shards {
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

    /// Groups operations by the shard that is believed to serve them, and adds the bucket to their keys. Operations in
    /// other namespaces go to the first ledger as they are.
    ///
    /// # Errors
    /// [`LinkedError::TooLarge`].
    pub fn split(&self, operations: &[Operation]) -> Result<Vec<(NetworkId, Vec<Operation>)>, LinkedError> {
        let mut groups: Vec<(NetworkId, Vec<Operation>)> = Vec::new();
        for operation in operations {
            let (mut operation, mut network) = (operation.clone(), self.ledgers.first().network());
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
        let mut backoff = self.begin().await;
        loop {
            let groups = self.split(operations)?;
            match self.apply_groups(groups).await? {
                Ok(written) => return Ok(written),
                Err(error) if error.detail() == Some(Detail::WrongShard) => {
                    self.correct(&mut backoff).await?;
                }
                Err(_) if backoff.wait().await => {}
                Err(error) => return Err(error),
            }
        }
    }

    async fn apply_groups(&self, groups: Vec<(NetworkId, Vec<Operation>)>) -> Result<Attempt, LinkedError> {
        let home = groups
            .first()
            .map_or_else(|| self.ledgers.first().network(), |(network, _)| *network);
        let home = self.ledger(home).await?;
        let [(_, operations)] = groups.as_slice() else {
            return Box::pin(self.apply_as_intent(home, groups)).await;
        };
        let mut writer = home.writer();
        (writer.memo, writer.journal) = (self.memo.clone(), self.journal.clone());
        let result = writer.apply_declared(operations).await;
        let applied = match result.map_err(|error| LinkedError::Write(home.name.clone(), error)) {
            Err(error @ LinkedError::Write(_, WriteError::Failed { id, .. })) if is_temporary(&error) => {
                match home.client.check_failure(id, home.timeout).await {
                    FailureCheck::Failed => return Ok(Err(error)),
                    FailureCheck::Applied(version) => Applied::new(id, version),
                    FailureCheck::Unproven => return Err(error),
                }
            }
            result => result?,
        };
        Ok(Ok(Written::Transaction(home, applied)))
    }

    async fn apply_as_intent(
        &self,
        home: Ledger,
        groups: Vec<(NetworkId, Vec<Operation>)>,
    ) -> Result<Attempt, LinkedError> {
        if !self.memo.is_empty() {
            let cause = "operations that span shards cannot have a memo".to_owned();
            return Err(LinkedError::Write(home.name, WriteError::Unsigned(cause)));
        }
        let given: usize = groups.iter().map(|(_, operations)| operations.len()).sum();
        let (mut attempts, mut signed) = (1, self.sign_intent(&home, groups.clone()).await?);
        loop {
            let has_reads = signed.intent.legs.iter().flat_map(|leg| &leg.operations).count() > given;
            let error = match self.run_intent(home.clone(), &signed, has_reads).await? {
                Err(error) if !is_temporary(&error) => error,
                attempt => return Ok(attempt),
            };
            // A refusal does not say whose condition has failed. If the reads are the same, it was the caller's.
            let next = self.sign_intent(&home, groups.clone()).await?;
            if attempts == MAX_ATTEMPTS || next.intent.legs == signed.intent.legs {
                return Err(error);
            }
            (attempts, signed) = (attempts.saturating_add(1), next);
        }
    }

    /// `has_reads` says whether the client has added requires to the legs.
    async fn run_intent(&self, home: Ledger, signed: &SignedIntent, has_reads: bool) -> Result<Attempt, LinkedError> {
        let recorded = record_in(self.journal.as_ref(), SignedWrite::Intent(signed.clone())).await;
        recorded.map_err(|error| LinkedError::Write(home.name.clone(), error))?;
        let (id, mut run) = (signed.intent.id(), self.ledgers.relay(signed));
        run.run(Phase::Finished, home.timeout).await?;
        if run.progress().decision == Some(Decision::Commit) {
            return Ok(Ok(Written::Intent(home, id)));
        }
        if let Some((network, Some(Detail::RuleFailed))) = run.refusal()
            && let Some(rule) = self.ledgers.get(network).await?.refusing_rule(id).await
        {
            return Err(LinkedError::RuleFailed(id, Box::new(rule)));
        }
        let error = LinkedError::Aborted(id, run.refusal().and_then(|(_, detail)| detail));
        match error.detail() {
            Some(Detail::UndeclaredRead) => self.ledgers.forget_rules(),
            Some(Detail::ConditionFailed | Detail::WrongShard) if has_reads => self.ledgers.forget_rules(),
            _ if is_temporary(&error) => {}
            _ => return Err(error),
        }
        match home.proven_decision(id, run.decided_at).await {
            Ok(Decision::Abort) => {}
            Err(ProofError::Unsupported) => home.client.warn_of_trust(),
            // The nodes that reported an abort cannot be believed about the end of the intent either.
            Ok(Decision::Commit) => return Err(LinkedError::InDoubt(id, None)),
            Err(_) => return Err(error),
        }
        Ok(Err(error))
    }

    async fn sign_intent(
        &self,
        home: &Ledger,
        groups: Vec<(NetworkId, Vec<Operation>)>,
    ) -> Result<SignedIntent, LinkedError> {
        let (mut legs, mut keys) = (Vec::new(), Vec::new());
        for (network, operations) in groups {
            let key = self.ledger(network).await?.signer();
            let signer = key.public();
            legs.push(Leg {
                network,
                signer,
                operations,
            });
            keys.push(key);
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
        let mut signed = SignedIntent::new(intent);
        keys.sort_by_key(KeySigner::public);
        keys.dedup_by_key(|key| key.public());
        for key in &keys {
            let result = run_signer(key, move |key| Ok(signed.sign_with(key).map(|_| signed)?)).await;
            signed = result.map_err(|error| LinkedError::Write(home.name.clone(), error))?;
        }
        Ok(signed)
    }
}
