//! The loop of the admission thread, which has the signature pool check several batches at once.
//!
//! Invariant: batches reach the event loop in the order in which they left the ingress queue, so each sender's
//! transactions keep their order.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use super::admission::{AdmittedBatch, Admitter, CheckedBatch};
use super::ingress::IngressReceiver;

/// The thread checks a smaller batch itself if the pool has none, because waking a thread would only add latency.
const MIN_POOLED_BATCH: usize = 16;
/// While the pool has a batch, a further one needs this many transactions. In smaller ones, a signature costs more.
const MIN_FURTHER_BATCH: usize = 256;
/// How often the thread looks for such a batch. Waking it for each transaction would cost more than checking one.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The most batches in the pool. They count against no quota, and their wait is not part of the ingress queue's estimate.
const MAX_BATCHES: usize = 8;

/// Gives the valid transactions to `deliver`, until that returns `false` or the ingress queue is closed.
pub(crate) fn run(admitter: &Arc<Admitter>, ingress: &IngressReceiver, deliver: impl Fn(AdmittedBatch) -> bool) {
    let pool = admitter.verified.pool();
    let max_batches = pool.threads().min(MAX_BATCHES);
    let start = |batch| {
        let admitter = Arc::clone(admitter);
        pool.start(move || admitter.check_all(batch))
    };
    let mut checking: VecDeque<Receiver<CheckedBatch>> = VecDeque::new();
    loop {
        let checked = if let Some(oldest) = checking.front() {
            let has_room = checking.len() < max_batches;
            if has_room && let Some(batch) = ingress.take_batch(MIN_FURTHER_BATCH) {
                checking.push_back(start(batch));
                continue;
            }
            match oldest.recv_timeout(if has_room { POLL_INTERVAL } else { Duration::MAX }) {
                Ok(checked) => checked,
                Err(RecvTimeoutError::Timeout) => continue,
                Err(RecvTimeoutError::Disconnected) => return,
            }
        } else {
            let Some(batch) = ingress.next_batch() else { return };
            if max_batches > 0 && batch.len() >= MIN_POOLED_BATCH {
                checking.push_back(start(batch));
                continue;
            }
            admitter.check_all(batch)
        };
        checking.pop_front();
        if !admitter.finish(checked, ingress).is_none_or(&deliver) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;
    use quipu_client::protocol::{Rejection, ResponseBody};
    use quipu_crypto::id::{Height, Slot};
    use quipu_ledger::block::ExecutionCommitment;
    use quipu_ledger::transaction::SignedTransaction;

    use super::*;
    use crate::membership::CurrentMembership;
    use crate::mempool::ingress::IngressSender;
    use crate::protocol::responder::Responder;
    use crate::sync::peer_set::tests::chain::{Chain, WRITER};
    use crate::sync::peer_set::tests::status;
    use crate::telemetry::status::SharedStatus;
    use crate::validation::signature_cache::SignatureCache;
    use crate::validation::signature_pool::SignaturePool;
    use crate::validation::signature_pool::tests::forged;

    #[test]
    fn a_senders_transactions_keep_their_order_although_later_batches_are_checked_sooner() {
        let chain = Chain::new();
        let dir = tempfile::tempdir().unwrap();
        let members = CurrentMembership::fixed(Arc::new(chain.blocks[0].membership().unwrap().clone()));
        let now = crate::clock::wall();
        let admitter = Arc::new(Admitter {
            store: chain.begun(&dir.path().join("data"), Height(1)),
            members: members.clone(),
            status: Arc::new(SharedStatus::new(status(Slot(1), ExecutionCommitment::default(), None), now)),
            verified: Arc::new(SignatureCache::with(SignaturePool::new(4))),
            admitted: crossbeam_channel::bounded(1).0,
            stages: Arc::default(),
        });
        let key = crate::network::tests::key(WRITER);
        let template = chain.blocks[2].transactions()[0].body();
        let expires_at = members.now().parameters.end_of_lifetime(now);
        let (sender, ingress) = IngressSender::new(members);
        let refused = Arc::new(Mutex::new(Vec::new()));
        let mut expected = Vec::new();
        for number in 0..2_000_u32 {
            let mut body = template.clone();
            body.expires_at = expires_at;
            body.memo = number.to_be_bytes().into();
            let mut transaction = SignedTransaction::sign(body, &key).unwrap();
            // Searching for an invalid signature makes the first batch by far the slowest.
            if number == 7 {
                transaction = forged(&transaction);
            } else {
                expected.push(transaction.id());
            }
            let refused = Arc::clone(&refused);
            let reply = Responder::new(move |response| {
                if response == ResponseBody::Rejected(Rejection::BadSignature) {
                    refused.lock().push(number);
                }
            });
            sender.offer(key.public(), transaction.bytes().to_vec(), reply);
        }
        drop(sender);
        let delivered = Mutex::new(Vec::new());
        run(&admitter, &ingress, |batch| {
            delivered.lock().extend(batch.transactions.iter().map(|(transaction, _)| transaction.id()));
            true
        });
        assert!(delivered.into_inner() == expected);
        assert_eq!(*refused.lock(), [7]);
    }
}
