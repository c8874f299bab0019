//! Requests whose answers the client verifies from the genesis, so that it need not trust the node that gives them.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::select_ok;
use parking_lot::Mutex;
use quipu_crypto::id::{Height, Slot, TransactionId};
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_RECEIPT_BYTES;
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::proof::{StateProof, StateQuery};
use quipu_ledger::receipt::{Certification, Receipt, VerifiedCertification, VerifiedReceipt};
use quipu_ledger::result::Outcome;
use quipu_ledger::state::StateKey;
use tokio::time::{Instant, sleep};

use crate::protocol::{Consistency, RequestBody, ResponseBody};
use crate::{Client, KnownNetwork};

/// The shortest interval between two requests to one node. It grows to a quarter of the time waited.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How long only the usual node is asked. An idle network needs about 150 ms to certify a result.
const FIRST_NODE_TIME: Duration = Duration::from_millis(400);
/// How long a request for a record of the latest state waits before it also asks for a fixed height.
const FIXED_HEIGHT_DELAY: Duration = Duration::from_millis(200);
/// How many calls of [`Client::check_failure`] poll at once. All writes of an import can fail together.
pub(super) const MAX_FAILURE_CHECKS: usize = 32;

/// Why the client has no verified proof.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ProofError {
    /// The client was not created by [`Client::for_network`], or the network has no certificates.
    #[error("a proof needs a client that has the genesis, and a network with certificates")]
    Unsupported,
    /// Every proof that arrived was invalid, and no node was still waiting for a certificate.
    #[error("a node sent an invalid proof: {0}")]
    Invalid(String),
    /// No node sent a valid proof before the deadline.
    #[error("no node sent a proof in time")]
    TimedOut,
}

/// The result of [`Client::check_failure`] and [`Client::settle`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureCheck {
    /// The transaction has failed permanently, so its operations may be signed again.
    Failed,
    /// The transaction was applied at this height and position. A node that reported a failure was wrong.
    Applied(Version),
    /// No node proved either. A second signature could apply the operations twice.
    Unproven,
}

/// A verified answer, or `None` if the response has no proof that suffices.
type Verdict<T> = Result<Option<T>, ProofError>;

pub(crate) fn invalid(error: impl std::fmt::Display) -> ProofError {
    ProofError::Invalid(error.to_string())
}

/// The request for a proof of `key` after the block `at`, or in the latest state.
fn key_proof_request(network: &KnownNetwork, key: StateKey, at: Option<Height>) -> RequestBody {
    let since = network.trusted_height();
    RequestBody::ProveState { question: StateQuery::Key(key), at, since, limit: 1, consistency: Consistency::Local }
}

impl Client {
    /// Waits until the outcome of a transaction is certified, and returns its verified receipt. If one node sends an
    /// invalid receipt or none, the others are asked.
    ///
    /// # Errors
    /// [`ProofError`]. It says nothing about the transaction's outcome.
    pub async fn receipt(&self, id: TransactionId, timeout: Duration) -> Result<VerifiedReceipt, ProofError> {
        let network = self.verifier().await?;
        let newest = false;
        let since = network.trusted_height();
        let verify = |response| {
            let ResponseBody::Proof { receipt } = response else {
                return Ok(None);
            };
            let receipt = Receipt::decode(&receipt).map_err(invalid)?;
            let (genesis, policy) = network.trust_for(&receipt.certification).map_err(invalid)?;
            let verified = receipt.verify(genesis, &policy).map_err(invalid)?;
            match verified.outcome {
                _ if verified.transaction.id() != id => Err(invalid("it is the receipt of another transaction")),
                // It may be the receipt of a second copy of an applied transaction.
                Outcome::Failed(reason) if !reason.is_definitive() => Ok(None),
                _ => Ok(Some(verified)),
            }
        };
        self.first_verified(RequestBody::Prove { id, newest, since }, timeout, verify).await
    }

    /// Waits until a block at or above `height` is certified, and returns the verified proof of that.
    ///
    /// # Errors
    /// [`ProofError`].
    pub async fn certification(&self, height: Height, timeout: Duration) -> Result<VerifiedCertification, ProofError> {
        let network = self.verifier().await?;
        let verify = |response| {
            let ResponseBody::Proof { receipt } = response else {
                return Ok(None);
            };
            let proof: Certification = codec::decode(&receipt, MAX_RECEIPT_BYTES).map_err(invalid)?;
            let verified = network.verify_certification(&proof).map_err(invalid)?;
            Ok((verified.block.height >= height).then_some(verified))
        };
        self.first_verified(network.proof_request(), timeout, verify).await
    }

    /// Like [`Self::certification`], but takes the certification from a proof of the state after the block `at`.
    ///
    /// # Errors
    /// [`ProofError`].
    #[doc(hidden)] // For nodes, whose peers of release 0.1 do not answer the usual request.
    pub async fn certification_of_state(
        &self,
        at: Height,
        timeout: Duration,
    ) -> Result<VerifiedCertification, ProofError> {
        let network = self.verifier().await?;
        // The key need not exist.
        let key = StateKey::new(&Namespace::new("default").map_err(invalid)?, b"membership");
        let verify = |response| {
            let ResponseBody::StateProof { proof } = response else {
                return Ok(None);
            };
            let proof = StateProof::decode(&proof).map_err(invalid)?;
            network.verify_certification(&proof.certification).map(Some).map_err(invalid)
        };
        self.first_verified(key_proof_request(&network, key, Some(at)), timeout, verify).await
    }

    /// Checks a node's answer that a transaction has failed. Call it before you sign the same operations again.
    ///
    /// A client that cannot verify receipts believes the node. If it lacks the genesis, it logs a warning once.
    pub async fn check_failure(&self, id: TransactionId, timeout: Duration) -> FailureCheck {
        let started = Instant::now();
        let _permit = tokio::time::timeout(timeout, self.0.failure_checks.acquire()).await;
        match self.receipt(id, timeout.saturating_sub(started.elapsed())).await {
            Ok(receipt) if receipt.outcome == Outcome::Applied => FailureCheck::Applied(receipt.version),
            Ok(_) => FailureCheck::Failed,
            Err(ProofError::Unsupported) => {
                self.warn_of_trust();
                FailureCheck::Failed
            }
            Err(ProofError::Invalid(_) | ProofError::TimedOut) => FailureCheck::Unproven,
        }
    }

    /// Waits for a proof that `key` has had a value, and returns that value. It requests the state after the block `at`,
    /// or the latest, but accepts a proof of any height, so use it for records that never change.
    ///
    /// # Errors
    /// [`ProofError`].
    pub async fn proven_record(
        &self,
        key: StateKey,
        at: Option<Height>,
        timeout: Duration,
    ) -> Result<Vec<u8>, ProofError> {
        let network = self.verifier().await?;
        let query = StateQuery::Key(key.clone());
        let verify = |response| {
            let ResponseBody::StateProof { proof } = response else {
                return Ok(None);
            };
            let proof = StateProof::decode(&proof).map_err(invalid)?;
            let (genesis, policy) = network.trust_for(&proof.certification).map_err(invalid)?;
            match proof.verify(genesis, &policy).map_err(invalid)?.entries.pop() {
                Some(entry) if proof.question == query => Ok(Some(entry.value)),
                None if at.is_none() => Ok(None), // the node may lag
                _ => Err(invalid("it does not show the requested record")),
            }
        };
        let prove_at = |height| self.first_verified(key_proof_request(&network, key.clone(), height), timeout, &verify);
        // While writes continue, a node of release 0.5 proves only a fixed height. That cannot replace the first request,
        // because the last empty block of an idle chain may never be certified.
        let at_fixed_height = async {
            sleep(FIXED_HEIGHT_DELAY).await;
            let height = self.reader(timeout).height(Consistency::Linearizable).await.ok()?;
            prove_at(Some(height)).await.ok()
        };
        tokio::select! {
            record = Box::pin(prove_at(at)) => record,
            Some(record) = Box::pin(at_fixed_height), if at.is_none() => Ok(record),
        }
    }

    /// What the client verifies proofs with.
    pub(crate) async fn verifier(&self) -> Result<KnownNetwork, ProofError> {
        let network = self.0.network.as_ref().ok_or(ProofError::Unsupported)?.lock().await;
        network.has_certificates().then(|| network.clone()).ok_or(ProofError::Unsupported)
    }

    /// Warns, once, that a client without the genesis signs again after a failure that it cannot verify.
    pub(crate) fn warn_of_trust(&self) {
        if self.0.network.is_none() && !self.0.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!(
                "signing again because a node reports a failure; a dishonest node could have the write applied twice. \
                 Create the client with `Client::for_network` to verify such reports"
            );
        }
    }

    /// Repeats `request` until `verify` accepts a response. It begins with the usual node, and then asks all nodes at
    /// once, so that none can hold it up. A node that has sent an invalid proof is not polled further.
    pub(crate) async fn first_verified<T>(
        &self,
        request: RequestBody,
        timeout: Duration,
        verify: impl Fn(ResponseBody) -> Verdict<T>,
    ) -> Result<T, ProofError> {
        let started = Instant::now();
        let request = &request;
        let verify = &verify;
        let error = &Mutex::new(ProofError::TimedOut);
        let pending = &AtomicUsize::new(0);
        let poll = |node: Option<Slot>| async move {
            if node.is_some() {
                sleep(FIRST_NODE_TIME.min(timeout.checked_div(2).unwrap_or_default())).await;
            }
            let mut is_pending = false;
            loop {
                let response = match node {
                    Some(slot) => self.call_node(slot, request.clone(), timeout).await,
                    None => self.call(request.clone(), timeout).await,
                };
                if response == Ok(ResponseBody::NotCertified) && !std::mem::replace(&mut is_pending, true) {
                    pending.fetch_add(1, Ordering::Relaxed);
                }
                match response.map_or(Ok(None), verify) {
                    Ok(Some(verified)) => return Ok(verified),
                    Ok(None) => sleep(started.elapsed().div_f32(4.0).clamp(MIN_POLL_INTERVAL, FIRST_NODE_TIME)).await,
                    Err(fault) => {
                        pending.fetch_sub(is_pending.into(), Ordering::Relaxed);
                        *error.lock() = fault.clone();
                        return Err(fault);
                    }
                }
            }
        };
        let mut polls = vec![Box::pin(poll(None))];
        for node in &self.router().nodes {
            polls.push(Box::pin(poll(Some(node.endpoint.slot))));
        }
        match tokio::time::timeout(timeout, select_ok(polls)).await {
            Ok(first) => first.map(|(verified, _)| verified),
            Err(_) if pending.load(Ordering::Relaxed) > 0 => Err(ProofError::TimedOut),
            Err(_) => Err(error.lock().clone()),
        }
    }
}
