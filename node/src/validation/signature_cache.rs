//! Cache of recently verified transaction signatures, so that a signature verified at admission is not verified again
//! in a block. It also measures the time spent on verification.
//!
//! A transaction's id does not cover its signature, so a cache hit requires both to match. Memory is bounded by two
//! generations: when the young one is full, it replaces the old one.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quipu_crypto::signature::{Signature, SignedHash};
use quipu_ledger::transaction::{SignedTransaction, VerifiedTransaction};

use crate::collections::id_map::IdMap;
use crate::limits::CACHED_TRANSACTIONS;
use crate::validation::signature_pool::SignaturePool;

#[derive(Debug, Default)]
struct CacheGenerations {
    young: IdMap<Signature>,
    old: IdMap<Signature>,
}

/// Verifies transaction signatures and caches the valid ones. Shared by admission and the message validator.
#[derive(Debug, Default)]
pub struct SignatureCache {
    pool: SignaturePool,
    generations: Mutex<CacheGenerations>,
    signatures: AtomicU64,
    nanos: AtomicU64,
}

impl SignatureCache {
    /// Creates an empty cache that verifies signatures on the given pool.
    #[must_use]
    pub fn with(pool: SignaturePool) -> Self {
        Self { pool, ..Self::default() }
    }

    pub(crate) const fn pool(&self) -> &SignaturePool {
        &self.pool
    }

    /// Returns whether every signature in `signed_hashes` is valid. It caches nothing, because the validator caches
    /// whole blocks.
    #[must_use]
    pub fn are_valid(&self, signed_hashes: &[SignedHash]) -> bool {
        self.pool.are_valid(signed_hashes)
    }

    /// Verifies a batch of transactions, and caches those with a valid signature.
    #[must_use]
    pub fn verify_all(
        &self,
        transactions: Vec<SignedTransaction>,
    ) -> Vec<Result<VerifiedTransaction, SignedTransaction>> {
        let started = Instant::now();
        let results = self.pool.verify_all(transactions);
        let count = u64::try_from(results.len());
        let took = u64::try_from(started.elapsed().as_nanos());
        self.signatures.fetch_add(count.unwrap_or(0), Ordering::Relaxed);
        self.nanos.fetch_add(took.unwrap_or(0), Ordering::Relaxed);
        let mut generations = self.generations.lock();
        for transaction in results.iter().flatten() {
            if generations.young.len() >= CACHED_TRANSACTIONS {
                generations.old = std::mem::take(&mut generations.young);
            }
            generations.young.insert(transaction.id(), *transaction.signature());
        }
        drop(generations);
        results
    }

    /// Returns the number of signatures that [`Self::verify_all`] has checked since startup, and the total time it
    /// took.
    #[must_use]
    pub fn spent(&self) -> (u64, Duration) {
        let took = Duration::from_nanos(self.nanos.load(Ordering::Relaxed));
        (self.signatures.load(Ordering::Relaxed), took)
    }

    /// Returns, for each transaction, whether it is cached with the same signature.
    #[must_use]
    pub fn known(&self, transactions: &[&SignedTransaction]) -> Vec<bool> {
        let generations = self.generations.lock();
        transactions
            .iter()
            .map(|transaction| {
                let cached =
                    generations.young.get(&transaction.id()).or_else(|| generations.old.get(&transaction.id()));
                cached == Some(transaction.signature())
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::hash::{Context, Hash};
    use quipu_crypto::id::TransactionId;

    use super::*;
    use crate::validation::signature_pool::tests::{forged, signed};

    #[test]
    fn a_verdict_holds_for_one_signature_and_a_bad_one_is_never_remembered() {
        let memory = SignatureCache::default();
        let good = signed(0);
        let bad = forged(&good);
        assert_eq!(good.id(), bad.id());
        assert!(memory.verify_all(vec![bad.clone()])[0].is_err());
        assert_eq!(memory.known(&[&good, &bad]), [false, false]);
        assert!(memory.verify_all(vec![good.clone()])[0].is_ok());
        assert_eq!(memory.known(&[&good, &bad]), [true, false]);
    }

    #[test]
    fn a_verdict_outlives_one_generation_and_not_two() {
        let memory = SignatureCache::default();
        let first = signed(0);
        // Signing and verifying a whole generation would take seconds.
        let id = |number: usize| TransactionId(Hash::of(Context::Bucket, &[&number.to_le_bytes()]));
        let others = (1..CACHED_TRANSACTIONS).map(|number| (id(number), *first.signature()));
        drop(memory.verify_all(vec![first.clone()]));
        for is_known in [true, false] {
            memory.generations.lock().young.extend(others.clone());
            drop(memory.verify_all(vec![signed(1)]));
            assert_eq!(memory.known(&[&first]), [is_known]);
        }
    }
}
