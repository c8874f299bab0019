//! Admission of submitted transactions: the checks between the ingress queue and the mempool. They run on batches, in
//! the admission thread or on the signature pool (`pipeline.rs`).
//!
//! The checks run in a fixed order: size, network, known id, expiry, permissions, signature, and the limits for members
//! without grants. See `docs/architecture.md`, "The path of a transaction".
//!
//! Invariant: only a `VerifiedTransaction` is passed on. The permission check here is advisory: execution repeats it
//! and has the final say.

use std::sync::Arc;
use std::time::Instant;

use crossbeam_channel::Sender;
use quipu_client::protocol::{Rejection, ResponseBody, TransactionStatus, Unavailable};
use quipu_crypto::id::{Height, NetworkId, TimeMs, TransactionId};
use quipu_ledger::codec::DecodeError;
use quipu_ledger::execute::{self, ReplayKey};
use quipu_ledger::limits::MAX_TRANSACTION_BYTES;
use quipu_ledger::members::Members;
use quipu_ledger::membership::Membership;
use quipu_ledger::result::Reason;
use quipu_ledger::store::{Store, StoreError};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody, VerifiedTransaction};

use crate::membership::CurrentMembership;
use crate::mempool::ingress::{IngressReceiver, QueuedTransaction, Submitter};
use crate::telemetry::latency::PipelineLatencies;
use crate::telemetry::status::SharedStatus;
use crate::validation::signature_cache::SignatureCache;

/// A batch of transactions that passed admission.
#[derive(Debug)]
pub struct AdmittedBatch {
    /// The transactions, each with the client or peer that submitted it.
    pub transactions: Vec<(VerifiedTransaction, Submitter)>,
    /// When the batch passed admission.
    pub since: Instant,
}

/// A batch whose signatures have been checked. A transaction with an invalid one is an `Err`.
pub(super) struct CheckedBatch {
    results: Vec<Result<VerifiedTransaction, SignedTransaction>>,
    submitters: Vec<Submitter>,
    since: Instant,
}

/// The admission thread: takes transactions from the ingress queue, checks them and sends the valid ones to the event
/// loop.
pub struct Admitter {
    /// The store, whose transaction index shows which transactions were already executed.
    pub store: Store,
    /// The members in force, which say who may submit transactions.
    pub members: CurrentMembership,
    /// The node's status, for the current time and the time of the last executed block.
    pub status: Arc<SharedStatus>,
    /// Verifies signatures and caches the valid ones.
    pub verified: Arc<SignatureCache>,
    /// The channel to the event loop. It holds only a few batches and is rarely drained while the replica is at its
    /// limit, so backpressure reaches the ingress queue.
    pub admitted: Sender<AdmittedBatch>,
    /// The latency histograms in which admission times are recorded.
    pub stages: Arc<PipelineLatencies>,
}

impl Admitter {
    /// Processes batches until the ingress queue's senders or the event loop are gone.
    pub fn run(&self, ingress: &IngressReceiver) {
        while self.serve(ingress) {}
    }

    /// Waits for one batch and processes it. Returns `false` if the ingress queue is closed or the event loop is gone.
    pub fn serve(&self, ingress: &IngressReceiver) -> bool {
        let Some(batch) = ingress.next_batch() else {
            return false;
        };
        self.finish(self.check_all(batch), ingress).is_none_or(|batch| self.admitted.send(batch).is_ok())
    }

    /// Runs the checks that do not depend on other batches, and responds to the transactions that fail before their
    /// signature is verified.
    pub(super) fn check_all(&self, batch: Vec<QueuedTransaction>) -> CheckedBatch {
        let started = Instant::now();
        let count = u64::try_from(batch.len()).unwrap_or(u64::MAX);
        for queued in &batch {
            let waited = started.saturating_duration_since(queued.since);
            self.stages.admission.queue.record(waited, 1);
        }
        let (transactions, submitters) = self.check_batch(batch);
        let results = self.verified.verify_all(transactions);
        self.stages.admission.record_batch(started, count);
        // Waiting time from here on is recorded as queueing for the replica stage.
        CheckedBatch { results, submitters, since: Instant::now() }
    }

    /// Applies the limits for members without grants, and responds to the transactions that fail. Returns the rest, if
    /// there is any.
    pub(super) fn finish(&self, batch: CheckedBatch, ingress: &IngressReceiver) -> Option<AdmittedBatch> {
        let CheckedBatch { results, submitters, since } = batch;
        let mut transactions = Vec::with_capacity(results.len());
        let mut readers = ingress.readers.lock();
        let members = self.members.in_force();
        let time = self.status.executed_time();
        for (result, submitter) in results.into_iter().zip(submitters) {
            match result {
                // A peer has applied the limits to its own client, and would not learn of a rejection.
                Ok(transaction) if matches!(submitter, Submitter::Peer { .. }) => {
                    transactions.push((transaction, submitter));
                }
                Ok(transaction) => match readers.check(&transaction, &members, &self.store, time) {
                    Ok(None) => transactions.push((transaction, submitter)),
                    Ok(Some(rejection)) => submitter.reply(ResponseBody::Rejected(rejection)),
                    Err(error) => submitter.reply(ResponseBody::Unavailable(store_error_to_unavailable(&error))),
                },
                Err(_) => {
                    if let Submitter::Peer { slot, .. } = submitter {
                        ingress.mark_untrusted(slot);
                    }
                    submitter.reply(ResponseBody::Rejected(Rejection::BadSignature));
                }
            }
        }
        (!transactions.is_empty()).then_some(AdmittedBatch { transactions, since })
    }

    /// Runs every check except the signature check. Responds to the transactions that fail, and returns the rest with
    /// their submitters.
    fn check_batch(&self, batch: Vec<QueuedTransaction>) -> (Vec<SignedTransaction>, Vec<Submitter>) {
        let members = self.members.in_force();
        let rules = AdmissionRules {
            network: self.store.network(),
            membership: members.membership(),
            now: self.status.time().max(self.status.executed_time()),
        };
        let is_upgraded = self.store.required_level().is_some();
        let read = |queued: QueuedTransaction| accept_or_respond(rules.read(queued.bytes), queued.bringer);
        let mut read: Vec<_> = batch.into_iter().filter_map(read).collect();
        for (transaction, submitter) in &mut read {
            if let Submitter::Client { reply, .. } = submitter {
                reply.trace = self.status.slow_writes.as_ref().map(|log| log.trace(transaction));
            }
        }
        let ids: Vec<_> = read.iter().map(|(transaction, _)| ReplayKey::of(transaction)).collect();
        // If the batch lookup fails, look up each transaction separately, so that only the affected clients see the
        // store error.
        let executed = self.store.were_executed(&ids).unwrap_or_else(|_| vec![true; ids.len()]);
        if executed.contains(&true) {
            self.members.edit_gate().pass();
        }
        let check = |((transaction, submitter), executed)| {
            accept_or_respond(self.check(&rules, &members, transaction, executed, is_upgraded), submitter)
        };
        read.into_iter().zip(executed).filter_map(check).unzip()
    }

    /// Checks one decoded transaction, looking it up in the index if `executed` is set. Duplicates that are not in the
    /// store yet are caught later, by the replica or during execution.
    fn check(
        &self,
        rules: &AdmissionRules<'_>,
        members: &Members,
        transaction: SignedTransaction,
        executed: bool,
        is_upgraded: bool,
    ) -> Result<SignedTransaction, Box<ResponseBody>> {
        let check_rights = |body: &TransactionBody| execute::check_admission(body, members, is_upgraded);
        let checked = rules.check_with(transaction, check_rights, |id| {
            let found = if executed { find_transaction_status(&self.store, id) } else { Ok(None) };
            found.map_err(|error| store_error_to_unavailable(&error))
        });
        checked.map_err(|response| match *response {
            // If this node lacks part of the history, the transaction may have been executed there. Respond with
            // "unavailable", so that the client asks another node.
            ResponseBody::Rejected(Rejection::Expired { .. }) => {
                match self.store.check_known(Height::ZERO, Height(u64::MAX)) {
                    Err(error) => Box::new(ResponseBody::Unavailable(store_error_to_unavailable(&error))),
                    Ok(()) => response,
                }
            }
            _ => response,
        })
    }
}

/// Returns a transaction that passed a check, or responds to its submitter if it failed.
fn accept_or_respond(
    checked: Result<SignedTransaction, Box<ResponseBody>>,
    submitter: Submitter,
) -> Option<(SignedTransaction, Submitter)> {
    match checked {
        Ok(transaction) => Some((transaction, submitter)),
        Err(response) => {
            submitter.reply(*response);
            None
        }
    }
}

/// The admission checks, except for signature verification.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionRules<'a> {
    /// The id of this network.
    pub network: NetworkId,
    /// The membership that defines the members, their permissions and the maximum transaction lifetime.
    pub membership: &'a Membership,
    /// The node's current time, or the time of the last executed block if that is later.
    pub now: TimeMs,
}

impl AdmissionRules<'_> {
    /// Decodes a transaction and checks that it is for this network. These checks depend only on its bytes.
    ///
    /// # Errors
    /// Returns the rejection to send to the client.
    pub fn read(&self, bytes: Vec<u8>) -> Result<SignedTransaction, Box<ResponseBody>> {
        let transaction = SignedTransaction::decode(bytes).map_err(|error| reject(decode_error_to_rejection(error)))?;
        let body = transaction.body();
        if body.network != self.network {
            return Err(reject(Rejection::WrongNetwork { given: body.network, here: self.network }));
        }
        Ok(transaction)
    }

    /// Checks the id, expiry and permissions of a transaction returned by [`Self::read`]. `find` looks up the status of
    /// a transaction that was already executed. The chain must not have been upgraded.
    ///
    /// # Errors
    /// Returns the response to send to the client: a rejection, the recorded result, or the error from `find`.
    #[allow(deprecated, reason = "a chain that has not been upgraded has no edits")]
    pub fn check(
        &self,
        transaction: SignedTransaction,
        find: impl FnOnce(TransactionId) -> Result<Option<TransactionStatus>, Unavailable>,
    ) -> Result<SignedTransaction, Box<ResponseBody>> {
        self.check_with(transaction, |body| execute::check_admissible(body, self.membership, false), find)
    }

    /// Like [`Self::check`], with the caller's check of permissions.
    fn check_with(
        &self,
        transaction: SignedTransaction,
        check_rights: impl FnOnce(&TransactionBody) -> Result<(), Reason>,
        find: impl FnOnce(TransactionId) -> Result<Option<TransactionStatus>, Unavailable>,
    ) -> Result<SignedTransaction, Box<ResponseBody>> {
        match find(transaction.id()) {
            Ok(None) => {}
            Ok(Some(receipt)) => return Err(Box::new(ResponseBody::Executed(receipt))),
            Err(unavailable) => return Err(Box::new(ResponseBody::Unavailable(unavailable))),
        }
        let body = transaction.body();
        let now = self.now;
        if body.expires_at <= now {
            return Err(reject(Rejection::Expired { expires_at: body.expires_at, now }));
        }
        let latest = self.membership.parameters.end_of_lifetime(now);
        if body.expires_at > latest {
            return Err(reject(Rejection::ExpiryTooFar { expires_at: body.expires_at, latest }));
        }
        check_rights(body).map_err(|reason| reject(permission_rejection(&transaction, reason)))?;
        Ok(transaction)
    }
}

fn reject(rejection: Rejection) -> Box<ResponseBody> {
    Box::new(ResponseBody::Rejected(rejection))
}

fn store_error_to_unavailable(error: &StoreError) -> Unavailable {
    match error {
        StoreError::NotHere { from, .. } => Unavailable::NotKnownHere { from: *from },
        other => Unavailable::Store(other.to_string()),
    }
}

/// Looks up the position and outcome of an executed transaction in the transaction index.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn find_transaction_status(store: &Store, id: TransactionId) -> Result<Option<TransactionStatus>, StoreError> {
    let Some(found) = store.view()?.transaction(id)? else {
        return Ok(None);
    };
    let block = store.block_id(found.version.height)?.unwrap_or_default();
    Ok(Some(TransactionStatus { id, version: found.version, outcome: found.result.outcome, block: block.hash }))
}

fn decode_error_to_rejection(error: DecodeError) -> Rejection {
    match error {
        DecodeError::TooLong { length, .. } => Rejection::TooLarge {
            length: u64::try_from(length).unwrap_or(u64::MAX),
            cap: u64::try_from(MAX_TRANSACTION_BYTES).unwrap_or(u64::MAX),
        },
        other => Rejection::Malformed(other.to_string()),
    }
}

fn permission_rejection(transaction: &SignedTransaction, reason: Reason) -> Rejection {
    match reason {
        Reason::NotPermitted { operation } => {
            let operations = &transaction.body().operations;
            let found = usize::try_from(operation).ok().and_then(|index| operations.get(index));
            match found {
                Some(found) => Rejection::NotPermitted { operation, namespace: found.namespace().clone() },
                None => Rejection::UnknownMember,
            }
        }
        _ => Rejection::UnknownMember,
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::Slot;
    use quipu_ledger::block::ExecutionCommitment;
    use tokio::sync::oneshot;

    use super::*;
    use crate::mempool::ingress::IngressSender;
    use crate::protocol::responder::Responder;
    use crate::sync::peer_set::tests::chain::Chain;
    use crate::sync::peer_set::tests::status;

    #[test]
    fn in_a_batch_of_executed_unknown_and_malformed_ones_each_gets_its_own_answer() {
        let chain = Chain::new();
        let dir = tempfile::tempdir().unwrap();
        let members = CurrentMembership::fixed(Arc::new(chain.blocks[0].membership().unwrap().clone()));
        let admitter = Admitter {
            store: chain.begun(&dir.path().join("data"), Height(20)),
            members: members.clone(),
            status: Arc::new(SharedStatus::new(status(Slot(1), ExecutionCommitment::default(), None), TimeMs::ZERO)),
            verified: Arc::default(),
            admitted: crossbeam_channel::bounded(1).0,
            stages: Arc::default(),
        };
        let (door, inside) = IngressSender::new(members);
        let sender = chain.blocks[2].transactions()[0].body().sender;
        // Block 1 has no transaction; the whole chain is of long ago.
        let answers = [1, 7, 30, 31, 1, 20, 3, 21].map(|height| {
            let bytes = chain.blocks[height].transactions().first().map(|found| found.bytes().to_vec());
            let (answer, answered) = oneshot::channel();
            door.offer(sender, bytes.unwrap_or_default(), Responder::new(|with| drop(answer.send(with))));
            answered
        });
        assert!(admitter.serve(&inside));
        let answers = answers.map(|mut answered| match answered.try_recv().unwrap() {
            ResponseBody::Executed(receipt) => receipt.version.height.to_string(),
            ResponseBody::Rejected(Rejection::Expired { .. }) => "expired".to_owned(),
            ResponseBody::Rejected(Rejection::Malformed(_)) => "malformed".to_owned(),
            other => format!("{other:?}"),
        });
        assert_eq!(answers.join(" "), "malformed 7 expired expired malformed 20 3 expired");
    }
}
