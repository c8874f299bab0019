//! Collection of cosignatures from the witnesses of a policy.
//!
//! All witnesses are asked concurrently. If enough of them are honest and up, the others can neither prevent a result
//! nor delay a step by more than [`GRACE`].

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::key::SecretKey;
use quipu_ledger::witness::{Cosignatures, WitnessPolicy};
use tokio::time::{Instant, sleep};

use super::{CosignOutcome, WitnessCallError, WitnessConnection};
use crate::ClientError;
use crate::transport::tls::TlsIdentity;

/// The pause before a witness that is behind or unreachable is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the remaining witnesses are awaited once the result is decided. They may have a later block, or a conflict.
const GRACE: Duration = Duration::from_millis(500);

/// The latest response of one witness.
type Answer<T> = Result<T, WitnessCallError>;

/// What the witnesses have answered about one block.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Collection {
    /// Exactly as many verified cosignatures as the policy needs, or `None` if too few witnesses have signed.
    pub cosignatures: Option<Cosignatures>,
    /// A message for each witness that holds another block at that height.
    pub conflicts: Vec<String>,
    /// A message for each other witness that has not signed.
    pub failures: Vec<String>,
}

/// A client for all witnesses of a policy.
pub struct Collector {
    policy: WitnessPolicy,
    /// In the order of the policy; `None` for a witness without an address.
    connections: Vec<Option<WitnessConnection>>,
}

impl Collector {
    /// Creates a collector. It connects with a random key, so the witnesses do not learn which member asks.
    ///
    /// # Errors
    /// [`ClientError::Setup`] if that key cannot be created.
    pub fn new(policy: WitnessPolicy) -> Result<Self, ClientError> {
        let key = SecretKey::generate().map_err(|error| ClientError::Setup(error.to_string()))?;
        let identity = TlsIdentity::new(&key).map_err(|error| ClientError::Setup(error.to_string()))?;
        let connections = Vec::from_iter(policy.witnesses().iter().map(|witness| {
            let address = witness.address.as_ref()?;
            Some(WitnessConnection::new(
                identity.clone(),
                policy.network(),
                witness.key,
                address,
            ))
        }));
        Ok(Self { policy, connections })
    }

    /// Collects cosignatures of one block. Witnesses that are behind or unreachable are retried until `timeout`.
    pub async fn collect(&self, height: Height, hash: Hash, timeout: Duration) -> Collection {
        self.collect_best(&[(height, hash)], timeout).await
    }

    /// Collects cosignatures of the highest head that enough witnesses hold. `timeout` limits each of its two steps.
    pub async fn collect_highest(&self, timeout: Duration) -> Collection {
        let is_enough = |heads: &[Answer<_>]| heads.iter().flatten().count() >= self.policy.threshold();
        let heads = self.ask(WitnessConnection::head, |_| true, is_enough, timeout).await;
        if !is_enough(&heads) {
            let answers = self.policy.witnesses().iter().zip(heads);
            let failures = answers.filter_map(|(witness, head)| Some(format!("{}: {}", witness.name, head.err()?)));
            return Collection {
                failures: failures.collect(),
                ..Collection::default()
            };
        }
        // Any head may be a lie, so all of them are candidates.
        let blocks = BTreeSet::from_iter(heads.iter().flatten().map(|head| (head.height, head.hash)));
        self.collect_best(&Vec::from_iter(blocks), timeout).await
    }

    /// Returns the collection for the last of `blocks` that has enough cosignatures, or else for the one with most.
    async fn collect_best(&self, blocks: &[(Height, Hash)], timeout: Duration) -> Collection {
        let spare = self.connections.len().saturating_sub(self.policy.threshold());
        let best = |answers: &[Answer<Vec<CosignOutcome>>]| {
            let all = blocks
                .iter()
                .enumerate()
                .map(|(index, block)| self.tally(*block, index, answers));
            let missing = |it: &Collection| it.conflicts.len().saturating_add(it.failures.len()).max(spare);
            all.rev().min_by_key(missing).unwrap_or_default()
        };
        let is_final = |outcomes: &Vec<_>| !outcomes.iter().any(|it| matches!(it, CosignOutcome::Behind { .. }));
        let is_decided = |answers: &[_]| {
            let best = best(answers);
            best.cosignatures.is_some() || (blocks.len() == 1 && best.conflicts.len() > spare)
        };
        best(
            &self
                .ask(|witness| cosign_each(witness, blocks), is_final, is_decided, timeout)
                .await,
        )
    }

    /// Sorts the answers about one block, which is at `index` in each witness's outcomes.
    fn tally(
        &self,
        (height, hash): (Height, Hash),
        index: usize,
        answers: &[Answer<Vec<CosignOutcome>>],
    ) -> Collection {
        let (mut entries, mut conflicts, mut failures) = (Vec::new(), Vec::new(), Vec::new());
        for (witness, answer) in self.policy.witnesses().iter().zip(answers) {
            let name = &witness.name;
            match answer
                .as_ref()
                .map(|outcomes| outcomes.get(index).expect("each block has an outcome"))
            {
                Ok(CosignOutcome::Cosigned { time, signature }) => entries.push((witness.key, *time, *signature)),
                Ok(CosignOutcome::Conflict { hash }) => {
                    conflicts.push(format!("{name} has another block {height}: {hash}"));
                }
                Ok(CosignOutcome::Behind { height: head }) => {
                    failures.push(format!("{name} is behind, at block {head} of {height}"));
                }
                Err(error) => failures.push(format!("{name}: {error}")),
            }
        }
        // Verifiers skip invalid entries, so a spare one would hide damage to the file.
        let cosignatures = entries.get(..self.policy.threshold());
        let cosignatures =
            cosignatures.map(|entries| Cosignatures::new(self.policy.network(), height, hash, entries.to_vec()));
        Collection {
            cosignatures,
            conflicts,
            failures,
        }
    }

    /// Sends `request` to each witness until its answer `is_final`, and returns the answers in the order of the policy.
    /// Stops at `timeout`, or [`GRACE`] after the result `is_decided`.
    async fn ask<'a, T, F: Future<Output = Answer<T>>>(
        &'a self,
        request: impl Fn(&'a WitnessConnection) -> F,
        is_final: impl Fn(&T) -> bool,
        is_decided: impl Fn(&[Answer<T>]) -> bool,
        timeout: Duration,
    ) -> Vec<Answer<T>> {
        let send = |index: usize, witness, pause| {
            let response = request(witness);
            async move {
                sleep(pause).await;
                (index, witness, response.await)
            }
        };
        let (mut answers, mut pending) = (Vec::new(), FuturesUnordered::new());
        for (index, witness) in self.connections.iter().enumerate() {
            let reason = if witness.is_some() {
                "no response in time"
            } else {
                "the policy has no address for it"
            };
            answers.push(Err(WitnessCallError::Unreachable(reason.to_owned())));
            pending.extend(witness.as_ref().map(|witness| send(index, witness, Duration::ZERO)));
        }
        let (mut timer, mut is_ending) = (pin!(sleep(timeout)), false);
        while let Some((index, witness, answer)) = tokio::select! {
            next = pending.next() => next,
            () = &mut timer => None,
        } {
            let is_retried = match &answer {
                Ok(value) => !is_final(value),
                Err(error) => matches!(error, WitnessCallError::Unreachable(_)),
            };
            let earlier = answers.get_mut(index).expect("each witness has an answer");
            // A witness must not take back an answer that has decided the result.
            if earlier.is_err() || (answer.is_ok() && !is_ending) {
                *earlier = answer;
            }
            is_ending = is_ending || is_decided(&answers);
            if is_retried && !is_ending {
                pending.push(send(index, witness, RETRY_INTERVAL));
            }
            if let Some(end) = Instant::now()
                .checked_add(GRACE)
                .filter(|end| is_ending && *end < timer.deadline())
            {
                timer.as_mut().reset(end);
            }
        }
        answers
    }
}

async fn cosign_each(witness: &WitnessConnection, blocks: &[(Height, Hash)]) -> Answer<Vec<CosignOutcome>> {
    let mut outcomes = Vec::new();
    for (height, hash) in blocks {
        outcomes.push(witness.cosign(*height, *hash).await?);
    }
    Ok(outcomes)
}
