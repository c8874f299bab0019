//! Keeps the making of signed transactions.
//!
//! Invariant: a nonce is drawn for each, so equal wishes are different transactions; the expiry is counted from the
//! moment of signing.

use std::time::Duration;

use quipu_client::protocol::Consistency;
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_crypto::random;
use quipu_ledger::codec::DecodeError;
use quipu_ledger::operation::Operation;
use quipu_ledger::transaction::{SignedTransaction, TRANSACTION_VERSION, TransactionBody};

use crate::error::Failure;
use crate::output::Output;
use crate::rpc::chain_time;
use crate::session::Session;

/// Signs for one sender in one network.
#[derive(Clone)]
pub(crate) struct Signer {
    network: NetworkId,
    key: SecretKey,
    lifetime: Duration,
    /// Whether `lifetime` was derived from the network's maximum, and not chosen by the user.
    has_default_lifetime: bool,
    /// The chain's time, if it is ahead of this machine's clock. Lifetimes count from it then.
    chain_time: TimeMs,
}

impl Signer {
    /// Signs as the session's identity; transactions live for `lifetime`, or for half of what the network allows.
    ///
    /// Half, because the time of a block may be a little behind our clock, and because a lost transaction should be
    /// known as lost before its sender has gone home.
    pub(crate) fn new(session: &Session, lifetime: Option<Duration>) -> Self {
        let most = session.genesis.membership().parameters.max_lifetime_ms;
        Self {
            network: session.genesis.network_id(),
            key: session.key.clone(),
            lifetime: lifetime.unwrap_or(Duration::from_millis(most / 2)),
            has_default_lifetime: lifetime.is_none(),
            chain_time: TimeMs::ZERO,
        }
    }

    /// Asks for the chain's time. If that is ahead of this machine's clock, warns, counts lifetimes from it from now on
    /// and returns it. Also calls [`Self::follow_max_lifetime`].
    pub(crate) async fn follow_chain_time(&mut self, session: &Session, output: Output) -> Option<TimeMs> {
        let wait = session.timeout.unwrap_or(chain_time::WAIT);
        let (ahead, ()) = tokio::join!(
            chain_time::if_ahead(session, output),
            self.follow_max_lifetime(session, wait)
        );
        self.chain_time = ahead?;
        Some(self.chain_time)
    }

    /// Shortens a default lifetime if the network has lowered its maximum since the genesis.
    pub(crate) async fn follow_max_lifetime(&mut self, session: &Session, wait: Duration) {
        if self.has_default_lifetime
            && let Some(membership) = session.membership(Consistency::Local, wait).await
        {
            let half = Duration::from_millis(membership.parameters.max_lifetime_ms / 2);
            self.lifetime = self.lifetime.min(half);
        }
    }

    /// Signs with this key for this network.
    #[cfg(test)]
    pub(crate) const fn with(network: NetworkId, key: SecretKey, lifetime: Duration) -> Self {
        Self {
            network,
            key,
            lifetime,
            has_default_lifetime: false,
            chain_time: TimeMs::ZERO,
        }
    }

    /// The body that would be signed now.
    pub(crate) fn body(&self, operations: Vec<Operation>, memo: Vec<u8>) -> Result<TransactionBody, Failure> {
        Ok(TransactionBody {
            version: TRANSACTION_VERSION,
            network: self.network,
            sender: self.key.public(),
            nonce: random::bytes()?,
            expires_at: chain_time::expiry(Some(self.chain_time), self.lifetime),
            operations,
            memo,
        })
    }

    /// Signs a transaction.
    pub(crate) fn sign(&self, operations: Vec<Operation>, memo: Vec<u8>) -> Result<SignedTransaction, Failure> {
        SignedTransaction::sign(self.body(operations, memo)?, &self.key).map_err(|error| match error {
            DecodeError::TooLong { .. } => Failure::usage(format!("the transaction has {error}"))
                .hint("split it, or keep large values elsewhere and store their hash with `tx put --hash-file`"),
            error => error.into(),
        })
    }
}
