//! Thread pool that verifies large batches of signatures, shared by admission and peer message validation.
//!
//! The results are the same as with a single thread. If there is no pool, the calling thread does all the work.

use quipu_crypto::signature::{self, SignedHash};
use quipu_ledger::rules::signatures::SIGNATURE_BATCH_SIZE;
use quipu_ledger::transaction::{SignedTransaction, VerifiedTransaction};
use rayon::prelude::*;
use rayon::{ThreadPool, ThreadPoolBuilder};

/// The minimum number of signatures per thread. Fewer are verified in less time than a sleeping thread takes to wake,
/// and gain little from batch verification.
const MIN_CHUNK_SIGNATURES: usize = 128;

/// A pool of threads that verify signatures. The default has no threads and verifies on the calling thread.
#[derive(Debug, Default)]
pub struct SignaturePool(Option<ThreadPool>);

impl SignaturePool {
    /// Creates one thread for every two cores, leaving the rest for execution, the log and the network. With one or two
    /// cores there is no pool, because admission and validation already have a thread each.
    #[must_use]
    pub fn for_this_machine() -> Self {
        Self::new(std::thread::available_parallelism().map_or(1, |cores| cores.get().div_ceil(2)))
    }

    /// Creates a pool of `threads` threads. If `threads` is at most 1 or the threads cannot be spawned, signatures are
    /// verified on the calling thread.
    #[must_use]
    pub fn new(threads: usize) -> Self {
        if threads <= 1 {
            return Self::default();
        }
        let pool =
            ThreadPoolBuilder::new().num_threads(threads).thread_name(|number| format!("check-{number}")).build();
        Self(
            pool.inspect_err(|error| {
                tracing::warn!(%error,
                    "cannot start the signature verification threads; verifying without them");
            })
            .ok(),
        )
    }

    /// Returns whether every signature in `signed_hashes` is valid. Returns `true` for an empty slice.
    #[must_use]
    pub fn are_valid(&self, signed_hashes: &[SignedHash]) -> bool {
        match &self.0 {
            Some(pool) if signed_hashes.len() >= 2 * MIN_CHUNK_SIGNATURES => {
                let chunk_len = chunk_size(signed_hashes.len(), pool);
                pool.install(|| signed_hashes.par_chunks(chunk_len).all(signature::verify_batch))
            }
            _ => signed_hashes.chunks(SIGNATURE_BATCH_SIZE).all(signature::verify_batch),
        }
    }

    /// Verifies the signature of each transaction, and returns the results in input order.
    #[must_use]
    pub fn verify_all(
        &self,
        transactions: Vec<SignedTransaction>,
    ) -> Vec<Result<VerifiedTransaction, SignedTransaction>> {
        let Some(pool) = self.0.as_ref().filter(|_| transactions.len() >= 2 * MIN_CHUNK_SIGNATURES) else {
            return VerifiedTransaction::verify_all(transactions);
        };
        let chunk_len = chunk_size(transactions.len(), pool);
        let chunks = transactions.into_par_iter().chunks(chunk_len);
        pool.install(|| chunks.flat_map_iter(VerifiedTransaction::verify_all).collect())
    }
}

/// Returns how many of `count` signatures one thread verifies at a time.
fn chunk_size(count: usize, pool: &ThreadPool) -> usize {
    count.div_ceil(pool.current_num_threads().max(1)).clamp(MIN_CHUNK_SIGNATURES, SIGNATURE_BATCH_SIZE)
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
    fn many_threads_find_the_one_bad_signature_wherever_it_is() {
        let good: Vec<SignedTransaction> = (0..700).map(signed).collect();
        for checkers in [SignaturePool::default(), SignaturePool::new(3)] {
            for count in [0, 1, 255, 256, 257, 700] {
                let claims: Vec<_> = good.iter().take(count).map(SignedTransaction::signed_hash).collect();
                assert!(checkers.are_valid(&claims), "{count}");
            }
            for bad in [0, 233, 234, 350, 467, 699] {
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
