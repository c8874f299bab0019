//! Thread pool that verifies signatures, shared by admission and peer message validation. Both give it whole batches,
//! and go on meanwhile. Only a very large batch is split.
//!
//! The results are the same as with a single thread. If there is no pool, the calling thread does all the work.
//!
//! The threads share one queue. In a rayon pool, each job wakes two further threads that spin before they sleep again,
//! which costs a fifth as much as the signatures.

use std::cell::Cell;
use std::sync::mpsc::{self, Receiver};
use std::{io, thread};

use crossbeam_channel::Sender;
use quipu_crypto::signature::{self, SignedHash};
use quipu_ledger::rules::signatures::SIGNATURE_BATCH_SIZE;
use quipu_ledger::transaction::{SignedTransaction, VerifiedTransaction};

use crate::threads::panics::guard_thread;

/// The minimum number of signatures per thread. In a smaller batch, each signature costs more.
const MIN_CHUNK_SIGNATURES: usize = 256;

thread_local! {
    /// Whether this is a thread of a pool. Those never wait for another job, which might be queued behind their own.
    static IS_WORKER: Cell<bool> = const { Cell::new(false) };
}

type Job = Box<dyn FnOnce() + Send>;

/// A pool of threads that verify signatures. The default has no threads and verifies on the calling thread.
#[derive(Debug, Default)]
pub struct SignaturePool {
    /// The threads end when this is dropped. The peers' quotas and admission's limit of batches bound the queue.
    jobs: Option<Sender<Job>>,
    threads: usize,
}

impl SignaturePool {
    /// Creates one thread for every two cores, leaving the rest for execution, the log and the network. With one or two
    /// cores there is no pool, because admission and validation already have a thread each.
    #[must_use]
    pub fn for_this_machine() -> Self {
        Self::new(crate::threads::pools::signature_threads())
    }

    /// Creates a pool of `threads` threads. If `threads` is at most 1 or the threads cannot be spawned, signatures are
    /// verified on the calling thread.
    #[must_use]
    pub fn new(threads: usize) -> Self {
        if threads <= 1 {
            return Self::default();
        }
        Self::spawn(threads).unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot start the signature verification threads; verifying without them");
            Self::default()
        })
    }

    fn spawn(threads: usize) -> io::Result<Self> {
        let (jobs, queue) = crossbeam_channel::unbounded::<Job>();
        for number in 0..threads {
            let queue = queue.clone();
            thread::Builder::new().name(format!("verify-{number}")).spawn(move || {
                IS_WORKER.set(true);
                guard_thread("verify", || queue.iter().for_each(|job| job()));
            })?;
        }
        Ok(Self { jobs: Some(jobs), threads })
    }

    /// The number of threads, which is 0 if the callers do all the work.
    pub(crate) const fn threads(&self) -> usize {
        self.threads
    }

    /// Starts `job` on a thread of the pool, or runs it now if there is none. The job must not wait for another thread.
    pub(crate) fn start<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> Receiver<T> {
        let (sender, result) = mpsc::sync_channel(1);
        let job = move || drop(sender.send(job()));
        match &self.jobs {
            Some(jobs) => jobs.send(Box::new(job)).unwrap_or_else(|unsent| unsent.into_inner()()),
            None => job(),
        }
        result
    }

    /// Returns whether every signature in `signed_hashes` is valid. Returns `true` for an empty slice.
    #[must_use]
    pub fn are_valid(&self, signed_hashes: &[SignedHash]) -> bool {
        if IS_WORKER.get() {
            return signed_hashes.chunks(SIGNATURE_BATCH_SIZE).all(signature::verify_batch);
        }
        self.start_checking(signed_hashes).wait()
    }

    /// Like [`Self::are_valid`], but checks only the first chunk on this thread, and does not wait for the others.
    pub(crate) fn start_checking(&self, signed_hashes: &[SignedHash]) -> PendingCheck {
        let Some(length) = self.chunk_length(signed_hashes.len()) else {
            let is_valid = signed_hashes.chunks(SIGNATURE_BATCH_SIZE).all(signature::verify_batch);
            return PendingCheck { is_valid, chunks: Vec::new() };
        };
        let (first, rest) = signed_hashes.split_at(length);
        let start = |chunk: Vec<SignedHash>| self.start(move || signature::verify_batch(&chunk));
        let chunks = rest.chunks(length).map(<[_]>::to_vec).map(start).collect();
        PendingCheck { is_valid: signature::verify_batch(first), chunks }
    }

    /// Verifies the signature of each transaction, and returns the results in input order.
    #[must_use]
    pub fn verify_all(
        &self,
        transactions: Vec<SignedTransaction>,
    ) -> Vec<Result<VerifiedTransaction, SignedTransaction>> {
        let Some(length) = self.chunk_length(transactions.len()).filter(|_| !IS_WORKER.get()) else {
            return VerifiedTransaction::verify_all(transactions);
        };
        let mut rest = transactions.into_iter().peekable();
        let mut chunks = Vec::new();
        while rest.peek().is_some() {
            let chunk = Vec::from_iter(rest.by_ref().take(length));
            chunks.push(self.start(move || VerifiedTransaction::verify_all(chunk)));
        }
        // A job that panics ends the process, so each one has a result.
        chunks.iter().flat_map(Receiver::recv).flatten().collect()
    }

    /// How many of `count` signatures one thread verifies at a time. `None` if they are not worth splitting.
    fn chunk_length(&self, count: usize) -> Option<usize> {
        let chunks = self.threads.min(count / MIN_CHUNK_SIGNATURES);
        (chunks > 1).then(|| count.div_ceil(chunks).min(SIGNATURE_BATCH_SIZE))
    }
}

/// Signatures that the pool may still be verifying.
#[derive(Debug)]
pub(crate) struct PendingCheck {
    /// The result of the part that is done.
    is_valid: bool,
    chunks: Vec<Receiver<bool>>,
}

impl PendingCheck {
    /// Waits until it is known whether all are valid.
    pub(crate) fn wait(self) -> bool {
        self.is_valid && self.chunks.iter().all(|chunk| chunk.recv() == Ok(true))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use quipu_crypto::hash::Hash;
    use quipu_crypto::id::{NetworkId, TimeMs};
    use quipu_crypto::key::SecretKey;
    use quipu_fixtures::fixture::body_of;
    use quipu_fixtures::generated::names::put_bytes;

    use super::*;

    pub(crate) fn signed(number: usize) -> SignedTransaction {
        let sender = SecretKey::from_seed([u8::try_from(number % 7).unwrap(); 32]);
        let put = put_bytes("default", &number.to_be_bytes(), b"");
        let body = body_of(&sender, NetworkId(Hash::ZERO), TimeMs(1), vec![put]);
        SignedTransaction::sign(body, &sender).unwrap()
    }

    /// Returns a transaction with the same id and an invalid signature.
    pub(crate) fn forged(transaction: &SignedTransaction) -> SignedTransaction {
        let mut bytes = transaction.bytes().to_vec();
        *bytes.last_mut().unwrap() ^= 1;
        SignedTransaction::decode(bytes).unwrap()
    }

    #[test]
    fn jobs_that_fill_the_pool_can_verify_large_batches() {
        let pool = std::sync::Arc::new(SignaturePool::new(2));
        let transactions = vec![signed(0); 2 * MIN_CHUNK_SIGNATURES];
        let all_started = std::sync::Arc::new(std::sync::Barrier::new(2));
        let jobs = [(); 2].map(|()| {
            let own = pool.clone();
            let all_started = all_started.clone();
            let transactions = transactions.clone();
            pool.start(move || {
                all_started.wait();
                let hashes = Vec::from_iter(transactions.iter().map(SignedTransaction::signed_hash));
                own.are_valid(&hashes) && own.verify_all(transactions).iter().all(Result::is_ok)
            })
        });
        assert_eq!(jobs.map(|job| job.recv_timeout(std::time::Duration::from_secs(60))), [Ok(true); 2]);
    }

    #[test]
    fn many_threads_find_the_one_bad_signature_wherever_it_is() {
        let good: Vec<SignedTransaction> = (0..700).map(signed).collect();
        for checkers in [SignaturePool::default(), SignaturePool::new(3)] {
            for count in [0, 1, 511, 512, 513, 700] {
                let claims: Vec<_> = good.iter().take(count).map(SignedTransaction::signed_hash).collect();
                assert!(checkers.are_valid(&claims), "{count}");
            }
            for bad in [0, 349, 350, 699] {
                let mut all = good.clone();
                all[bad] = forged(&all[bad]);
                let claims: Vec<_> = all.iter().map(SignedTransaction::signed_hash).collect();
                assert!(!checkers.are_valid(&claims), "{bad}");
                for (at, verdict) in checkers.verify_all(all.clone()).into_iter().enumerate() {
                    let given = &all[at];
                    assert_eq!(verdict.is_ok(), at != bad, "{at}");
                    assert!(verdict.map_or_else(|found| found == *given, |found| *found == *given), "their order");
                }
            }
        }
    }
}
