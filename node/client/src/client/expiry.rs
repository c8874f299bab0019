//! The expiry of a new transaction.
//!
//! No short proof shows that a transaction is absent from the chain, so a client cannot safely sign again after a node
//! has rejected an expiry. The first expiry must be right: it counts from the later of the local clock and the verified
//! time of the chain.

use std::time::Duration;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{TimeMs, TransactionId};
use tokio::time::Instant;

use super::wall_time;
use crate::backoff::Backoff;
use crate::{Client, Note, Writer};

/// How long a transaction stays valid by default, unless half of the network's limit is less.
pub(super) const LIFETIME_MS: u64 = 60_000;
/// The longest wait for a fresh block after a rejection.
const FRESH_BLOCK_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A lifetime that the caller has chosen, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Lifetime {
    Exactly(u64),
    AtMost(u64),
}

/// What a client has read in order to choose expiries.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ExpiryBasis {
    /// The chain's time, if it was ahead of the local clock.
    chain_time: Option<TimeMs>,
    /// The network's maximum lifetime. One node reports it without proof, so it can only shorten a lifetime.
    limit_ms: Option<u64>,
    /// When both were read. `None` if they must be read again.
    read_at: Option<Instant>,
}

impl ExpiryBasis {
    /// At most half of the network's limit, which leaves a margin for block times that lag behind the local clock.
    fn lifetime_ms(&self, longest_ms: u64) -> u64 {
        self.limit_ms.map_or(longest_ms, |limit_ms| longest_ms.min(limit_ms / 2))
    }

    /// The time of a chain that is ahead may be advancing, so it is read again after a quarter of a lifetime.
    fn is_current(&self) -> bool {
        let max_age = Duration::from_millis(self.lifetime_ms(LIFETIME_MS) / 4);
        (self.read_at).is_some_and(|read_at| self.chain_time.is_none() || read_at.elapsed() < max_age)
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Writer {
    /// Returns a writer whose transactions expire this long after they are signed.
    #[must_use]
    pub fn with_lifetime(mut self, lifetime: Duration) -> Self {
        self.lifetime = Some(Lifetime::Exactly(millis(lifetime)));
        self
    }

    /// Like [`Self::with_lifetime`], unless half of the network's maximum lifetime is less. The default is one minute.
    #[must_use]
    pub fn with_longest_lifetime(mut self, lifetime: Duration) -> Self {
        self.lifetime = Some(Lifetime::AtMost(millis(lifetime)));
        self
    }

    /// Reads the chain's time and the network's maximum lifetime, from which [`Self::sign`] computes expiries. Normally
    /// only a client's first call sends requests. If they fail, expiries count from this machine's clock.
    pub async fn refresh_expiry(&self) {
        let is_current = self.client.0.expiry.lock().is_current();
        if !is_current
            && !self.trusts_nodes().await
            && let Some(time) = Box::pin(self.client.read_expiry_basis(self.lookup_timeout())).await
        {
            self.note(Note::ChainAhead(time));
        }
    }

    /// The expiry for a transaction that is signed now.
    pub(super) fn expiry(&self) -> TimeMs {
        let basis = *self.client.0.expiry.lock();
        let lifetime_ms = match self.lifetime.unwrap_or(Lifetime::AtMost(LIFETIME_MS)) {
            Lifetime::Exactly(lifetime_ms) => lifetime_ms,
            Lifetime::AtMost(longest_ms) => basis.lifetime_ms(longest_ms),
        };
        self.client.expected_block_time().plus(lifetime_ms)
    }

    /// Whether the writer learns the right expiry from a node's rejection, because it cannot verify the chain's time.
    pub(super) async fn trusts_nodes(&self) -> bool {
        self.lifetime.is_none() && self.client.verifier().await.is_err()
    }
}

impl Client {
    /// The time that the next block will have, as far as the client knows without a request.
    pub(super) fn expected_block_time(&self) -> TimeMs {
        let chain_time = self.0.expiry.lock().chain_time;
        wall_time().max(chain_time.unwrap_or_default())
    }

    /// Updates the basis, and returns the chain's time if it is ahead.
    async fn read_expiry_basis(&self, timeout: Duration) -> Option<TimeMs> {
        let known_limit_ms = self.verifier().await.ok().and_then(|known| known.max_lifetime_ms());
        let deadline = Backoff::new(timeout);
        let proven_time = async || {
            let timeout = deadline.remaining();
            tokio::time::timeout(timeout, Box::pin(self.chain_time(timeout))).await.ok().flatten()
        };
        // The summary needs a quorum and the proof does not, so the proof keeps some of the time.
        let (time, limit_ms) = match self.membership_summary(None, timeout.mul_f32(0.75)).await {
            // The proof grows with the changes of voters. A node that wants to hide that the chain is ahead could also
            // send an old proof.
            Ok(Some(summary)) if summary.time <= wall_time() => (Some(summary.time), Some(summary.max_lifetime_ms)),
            Ok(Some(summary)) => (proven_time().await, Some(summary.max_lifetime_ms)),
            Ok(None) => {
                let (time, membership) = tokio::join!(proven_time(), self.membership(deadline.remaining()));
                (time, membership.ok().map(|membership| membership.parameters.max_lifetime_ms))
            }
            Err(_) => (proven_time().await, None),
        };
        let mut basis = self.0.expiry.lock();
        *basis = ExpiryBasis {
            chain_time: time.max(basis.chain_time).filter(|time| *time > wall_time()),
            limit_ms: limit_ms.or(basis.limit_ms).or(known_limit_ms),
            read_at: time.and(limit_ms).map(|_| Instant::now()),
        };
        basis.chain_time
    }

    /// Prepares the next write after a node has rejected an expiry. The chain may have been idle while the local clock
    /// is behind, so this asks for a fresh block.
    #[doc(hidden)] // A `Writer` calls it by itself.
    pub async fn on_expiry_rejected(&self, timeout: Duration) {
        let mut backoff = Backoff::new(timeout.min(FRESH_BLOCK_TIMEOUT));
        if let Some(before) = self.chain_time(backoff.remaining()).await {
            let id = TransactionId(Hash::ZERO);
            // The leader adds a block to decide whether a transaction with this expiry can still be executed.
            let expires_at = Some(before.next());
            let _best_effort = self.reader(backoff.remaining()).lookup(id, expires_at).await;
            while backoff.wait().await && self.chain_time(backoff.remaining()).await == Some(before) {}
        }
        self.0.expiry.lock().read_at = None;
    }
}
