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
use crate::Client;
use crate::backoff::Backoff;
use crate::protocol::RequestBody;

/// How long a transaction stays valid, unless half of the network's limit is less.
pub(super) const LIFETIME_MS: u64 = 60_000;
/// The longest wait for a fresh block after a rejection.
const FRESH_BLOCK_TIMEOUT: Duration = Duration::from_millis(1_500);

/// What a client has read in order to choose expiries.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExpiryBasis {
    /// The chain's time, if it was ahead of the local clock.
    chain_time: Option<TimeMs>,
    lifetime_ms: u64,
    read_at: Instant,
}

impl ExpiryBasis {
    /// The time of a chain that is ahead may be advancing, so it is read again after a quarter of a lifetime.
    fn is_current(&self) -> bool {
        self.chain_time.is_none() || self.read_at.elapsed() < Duration::from_millis(self.lifetime_ms / 4)
    }
}

impl Client {
    /// The expiry for a transaction that is signed now, or `None` if this client cannot verify the chain's time.
    /// Normally only the first call sends requests, which take at most a quarter of `timeout`.
    pub(super) async fn verified_expiry(&self, timeout: Duration) -> Option<TimeMs> {
        let known = self.0.expiry.lock().filter(ExpiryBasis::is_current);
        let basis = match known {
            Some(known) => known,
            None => Box::pin(self.read_expiry_basis(timeout.checked_div(4)?)).await?,
        };
        Some(
            wall_time()
                .max(basis.chain_time.unwrap_or_default())
                .plus(basis.lifetime_ms),
        )
    }

    /// The time that the next block will have, as far as the client knows without a request.
    pub(super) fn expected_block_time(&self) -> TimeMs {
        let chain_time = self.0.expiry.lock().and_then(|known| known.chain_time);
        wall_time().max(chain_time.unwrap_or_default())
    }

    async fn read_expiry_basis(&self, timeout: Duration) -> Option<ExpiryBasis> {
        let known_limit_ms = self.verifier().await.ok()?.max_lifetime_ms()?;
        let (time, membership) = tokio::join!(self.chain_time(timeout), self.membership(timeout));
        // The limit is the node's word, but it cannot raise the lifetime above `LIFETIME_MS`.
        let limit_ms = membership.ok().map(|membership| membership.parameters.max_lifetime_ms);
        let mut known = self.0.expiry.lock();
        let basis = ExpiryBasis {
            chain_time: time
                .max(known.and_then(|known| known.chain_time))
                .filter(|time| *time > wall_time()),
            lifetime_ms: LIFETIME_MS.min(limit_ms.unwrap_or(known_limit_ms) / 2),
            read_at: Instant::now(),
        };
        *known = limit_ms.and(time).map(|_| basis).or(*known);
        Some(basis)
    }

    /// Prepares the next write after a node has rejected an expiry. The chain may have been idle while the local clock
    /// is behind, so this asks for a fresh block.
    #[doc(hidden)] // For the `quipu` command, which signs without a `Writer`.
    pub async fn on_expiry_rejected(&self, timeout: Duration) {
        let mut backoff = Backoff::new(timeout.min(FRESH_BLOCK_TIMEOUT));
        if let Some(before) = self.chain_time(backoff.remaining()).await {
            // The leader adds a block to decide whether a transaction with this expiry can still be executed.
            let (id, expires_at) = (TransactionId(Hash::ZERO), Some(before.next()));
            let _best_effort = self
                .call(RequestBody::Lookup { id, expires_at }, backoff.remaining())
                .await;
            while backoff.wait().await && self.chain_time(backoff.remaining()).await == Some(before) {}
        }
        *self.0.expiry.lock() = None;
    }
}
