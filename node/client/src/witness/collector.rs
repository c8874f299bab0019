//! Collection of cosignatures from the witnesses of a policy.
//!
//! All witnesses are asked concurrently. If enough of them are honest and up, the others can neither prevent a result
//! nor delay a step by more than [`GRACE`], or [`HEAD_GRACE`] when their heads are read.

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

use super::{CosignOutcome, WitnessCallError, WitnessConnection, WitnessHead};
use crate::ClientError;
use crate::transport::tls::TlsIdentity;

/// The pause before a witness that is behind or unreachable is asked again.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long the remaining witnesses are awaited once the result is decided. They may add a spare cosignature, or a
/// conflict.
const GRACE: Duration = Duration::from_millis(500);
/// The same for their heads. It allows for a lost packet, because a forced recovery depends on every head.
const HEAD_GRACE: Duration = Duration::from_secs(2);

/// The latest response of one witness.
type Answer<T> = Result<T, WitnessCallError>;

/// What the witnesses have answered about one block.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Collection {
    /// All verified cosignatures, or `None` if too few witnesses have signed. Those beyond the threshold keep the result
    /// valid under a policy in which a witness is replaced.
    pub cosignatures: Option<Cosignatures>,
    /// A message for each witness that holds another block at that height, or whose head is on another branch.
    pub conflicts: Vec<String>,
    /// A message for each other witness that has not signed.
    pub failures: Vec<String>,
    /// The head that each witness has reported, in the order of the policy. Only [`Collector::collect_highest`] asks
    /// for them.
    pub heads: Vec<Result<WitnessHead, WitnessCallError>>,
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
            Some(WitnessConnection::new(identity.clone(), policy.network(), witness.key, address))
        }));
        Ok(Self { policy, connections })
    }

    /// Collects cosignatures of one block. Witnesses that are behind or unreachable are retried until `timeout`.
    pub async fn collect(&self, height: Height, hash: Hash, timeout: Duration) -> Collection {
        let block = (height, hash);
        let answers = self.cosign(&[block], &[], timeout).await;
        let collection = self.best(&[block], &[], &answers);
        if answers.iter().flatten().all(|outcomes| !is_behind(outcomes)) {
            return collection;
        }
        // A witness that is behind may be on another branch, which only the others' answers about its head show.
        let timeout = timeout.min(HEAD_GRACE);
        let have_responded = |is_ok: &dyn Fn(usize) -> bool| {
            answers.iter().enumerate().all(|(index, answer)| answer.is_err() || is_ok(index))
        };
        let has_heads = |heads: &[Answer<_>]| have_responded(&|index| heads.get(index).is_some_and(Result::is_ok));
        let heads = self.ask(WitnessConnection::head, |_| true, has_heads, timeout, Duration::ZERO).await;
        let blocks = BTreeSet::from_iter(heads.iter().flatten().map(|head| (head.height, head.hash)).chain([block]));
        let blocks = Vec::from_iter(blocks);
        let has_outcomes = |again: &[Answer<_>]| have_responded(&|index| again.get(index).is_some_and(Result::is_ok));
        let again = self.ask(|it| cosign_each(it, &blocks), |_| true, has_outcomes, timeout, Duration::ZERO).await;
        let compared = self.tally(block, &blocks, &heads, &again);
        if compared.conflicts.len() <= collection.conflicts.len() {
            return collection;
        }
        Collection { cosignatures: collection.cosignatures.or(compared.cosignatures), ..compared }
    }

    /// Collects cosignatures of the highest head that enough witnesses hold. `timeout` limits each of its two steps.
    pub async fn collect_highest(&self, timeout: Duration) -> Collection {
        let is_enough = |heads: &[Answer<_>]| heads.iter().flatten().count() >= self.policy.threshold();
        let heads = self.ask(WitnessConnection::head, |_| true, is_enough, timeout, HEAD_GRACE).await;
        // Any head may be a lie, so all of them are candidates.
        let blocks = BTreeSet::from_iter(heads.iter().flatten().map(|head| (head.height, head.hash)));
        // If too few witnesses respond, this step can still find a conflict between them.
        let timeout = if is_enough(&heads) { timeout } else { timeout.min(GRACE) };
        let blocks = Vec::from_iter(blocks);
        let mut collection = self.best(&blocks, &heads, &self.cosign(&blocks, &heads, timeout).await);
        if collection.cosignatures.is_none() && !is_enough(&heads) {
            let answers = self.policy.witnesses().iter().zip(&heads);
            let failures = answers.filter_map(|(it, head)| Some(format!("{}: {}", it.name, head.as_ref().err()?)));
            collection.failures = failures.collect();
        }
        Collection { heads, ..collection }
    }

    /// Asks each witness to cosign each of `blocks`, until one block has enough cosignatures.
    async fn cosign(
        &self,
        blocks: &[(Height, Hash)],
        heads: &[Answer<WitnessHead>],
        timeout: Duration,
    ) -> Vec<Answer<Vec<CosignOutcome>>> {
        let spare = self.connections.len().saturating_sub(self.policy.threshold());
        let is_final = |outcomes: &Vec<_>| !is_behind(outcomes);
        let is_decided = |answers: &[_]| {
            let best = self.best(blocks, heads, answers);
            best.cosignatures.is_some() || (blocks.len() == 1 && best.conflicts.len() > spare)
        };
        self.ask(|witness| cosign_each(witness, blocks), is_final, is_decided, timeout, GRACE).await
    }

    /// Returns the collection for the last of `blocks` that has enough cosignatures, or else for the one with most.
    fn best(
        &self,
        blocks: &[(Height, Hash)],
        heads: &[Answer<WitnessHead>],
        answers: &[Answer<Vec<CosignOutcome>>],
    ) -> Collection {
        let all = blocks.iter().map(|block| self.tally(*block, blocks, heads, answers));
        let missing = |it: &Collection| match it.cosignatures {
            Some(_) => 0,
            None => it.conflicts.len().saturating_add(it.failures.len()),
        };
        all.rev().min_by_key(missing).unwrap_or_default()
    }

    /// Sorts the answers about one block. Each answer has an outcome for each of `blocks`.
    fn tally(
        &self,
        (height, hash): (Height, Hash),
        blocks: &[(Height, Hash)],
        heads: &[Answer<WitnessHead>],
        answers: &[Answer<Vec<CosignOutcome>>],
    ) -> Collection {
        let outcome = |outcomes: &[CosignOutcome], block| {
            let found = blocks.iter().zip(outcomes).find(|(asked, _)| **asked == block);
            *found.expect("each block has an outcome").1
        };
        // A witness that is behind or ahead on another branch shows only in the cosigners' answers about its head.
        let forked_head = |index: usize| {
            let head = heads.get(index)?.as_ref().ok()?;
            let disputes = |outcomes: &Vec<_>| {
                matches!(outcome(outcomes, (height, hash)), CosignOutcome::Cosigned { .. })
                    && matches!(outcome(outcomes, (head.height, head.hash)), CosignOutcome::Conflict { .. })
            };
            let mut all = self.policy.witnesses().iter().zip(answers);
            let (other, _) = all.find(|(_, answer)| answer.as_ref().is_ok_and(disputes))?;
            Some(format!("{} than {}: {}", head.height, other.name, head.hash))
        };
        let mut entries = Vec::new();
        let mut conflicts = Vec::new();
        let mut failures = Vec::new();
        for (index, (witness, answer)) in self.policy.witnesses().iter().zip(answers).enumerate() {
            let name = &witness.name;
            let answer = answer.as_ref().map(|it| outcome(it, (height, hash)));
            let conflict = match answer {
                Ok(CosignOutcome::Conflict { hash }) => Some(format!("{height}: {hash}")),
                _ => forked_head(index),
            };
            conflicts.extend(conflict.as_ref().map(|block| format!("{name} has another block {block}")));
            match answer {
                Ok(CosignOutcome::Cosigned { time, signature }) => entries.push((witness.key, time, signature)),
                Ok(CosignOutcome::Conflict { .. }) => {}
                _ if conflict.is_some() => {}
                Ok(CosignOutcome::Behind { height: head }) => {
                    failures.push(format!("{name} is behind, at block {head} of {height}"));
                }
                Err(error) => failures.push(format!("{name}: {error}")),
            }
        }
        let cosignatures = (entries.len() >= self.policy.threshold())
            .then(|| Cosignatures::new(self.policy.network(), height, hash, entries));
        Collection { cosignatures, conflicts, failures, heads: Vec::new() }
    }

    /// Sends `request` to each witness until its answer `is_final`, and returns the answers in the order of the policy.
    /// Stops at `timeout`, or `grace` after the result `is_decided`.
    async fn ask<'a, T, F: Future<Output = Answer<T>>>(
        &'a self,
        request: impl Fn(&'a WitnessConnection) -> F,
        is_final: impl Fn(&T) -> bool,
        is_decided: impl Fn(&[Answer<T>]) -> bool,
        timeout: Duration,
        grace: Duration,
    ) -> Vec<Answer<T>> {
        let send = |index: usize, witness, pause| {
            let response = request(witness);
            async move {
                sleep(pause).await;
                (index, witness, response.await)
            }
        };
        let mut answers = Vec::new();
        let mut pending = FuturesUnordered::new();
        for (index, witness) in self.connections.iter().enumerate() {
            let reason = if witness.is_some() { "no response in time" } else { "the policy has no address for it" };
            answers.push(Err(WitnessCallError::Unreachable(reason.to_owned())));
            pending.extend(witness.as_ref().map(|witness| send(index, witness, Duration::ZERO)));
        }
        let mut timer = pin!(sleep(timeout));
        let mut is_ending = false;
        while let Some((index, witness, answer)) = tokio::select! {
            next = pending.next() => next,
            () = &mut timer => None,
        } {
            let is_retried = match &answer {
                Ok(value) => !is_final(value),
                Err(error) => matches!(error, WitnessCallError::Unreachable(_)),
            };
            let replace = |answers: &mut [Answer<T>], answer| {
                std::mem::replace(answers.get_mut(index).expect("each witness has an answer"), answer)
            };
            let has_failed = answer.is_err();
            let earlier = replace(&mut answers, answer);
            // A failure replaces no answer, and a witness must not take back one that has decided the result.
            if (has_failed && earlier.is_ok()) || (is_ending && !is_decided(&answers)) {
                drop(replace(&mut answers, earlier));
            }
            is_ending = is_ending || is_decided(&answers);
            if is_retried {
                pending.push(send(index, witness, RETRY_INTERVAL));
            }
            if let Some(end) = Instant::now().checked_add(grace).filter(|end| is_ending && *end < timer.deadline()) {
                timer.as_mut().reset(end);
            }
        }
        answers
    }
}

fn is_behind(outcomes: &[CosignOutcome]) -> bool {
    outcomes.iter().any(|it| matches!(it, CosignOutcome::Behind { .. }))
}

async fn cosign_each(witness: &WitnessConnection, blocks: &[(Height, Hash)]) -> Answer<Vec<CosignOutcome>> {
    let mut outcomes = Vec::new();
    for (height, hash) in blocks {
        outcomes.push(witness.cosign(*height, *hash).await?);
    }
    Ok(outcomes)
}
