//! Creation and signing of transactions.
//!
//! Each transaction gets a random nonce, so signing the same operations twice gives two different transactions. The
//! expiry counts from the time of signing.

use std::sync::Arc;
use std::time::Duration;

use quipu_client::protocol::Consistency;
use quipu_crypto::id::{NetworkId, TimeMs};
use quipu_crypto::random;
use quipu_ledger::codec::DecodeError;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Operation;
use quipu_ledger::transaction::{SignedTransaction, SigningError, TRANSACTION_VERSION, TransactionBody};

use crate::error::CliError;
use crate::output::Output;
use crate::rpc::chain_time;
use crate::session::Session;
use crate::session::keys::SharedKey;

/// Half of the network's maximum lifetime. That leaves a margin for block times that lag behind this machine's clock,
/// and lets the sender find out reasonably soon that a lost transaction will never be executed.
const fn default_lifetime(membership: &Membership) -> Duration {
    Duration::from_millis(membership.parameters.max_lifetime_ms / 2)
}

/// Signs transactions for one sender and network.
#[derive(Clone)]
pub(crate) struct TransactionSigner {
    network: NetworkId,
    key: SharedKey,
    lifetime: Duration,
    /// Whether `lifetime` was derived from the network's maximum, and not chosen by the user.
    has_default_lifetime: bool,
    /// The chain's time if it was ahead of this machine's clock, and zero otherwise. Lifetimes count from the later of
    /// the two.
    chain_time: TimeMs,
    /// Held by the task that is asking the agent. It keeps the agent's first failure.
    turn: Arc<tokio::sync::Mutex<Option<CliError>>>,
}

impl TransactionSigner {
    /// Creates a signer with the session's key. Transactions expire after `lifetime`, or else [`default_lifetime`].
    pub(crate) fn new(session: &Session, lifetime: Option<Duration>) -> Self {
        Self {
            network: session.genesis.network_id(),
            key: session.key.clone(),
            lifetime: lifetime.unwrap_or_else(|| default_lifetime(session.genesis.membership())),
            has_default_lifetime: lifetime.is_none(),
            chain_time: TimeMs::ZERO,
            turn: Arc::default(),
        }
    }

    /// Reads the chain's time. If it is ahead of this machine's clock, counts later lifetimes from it, with a
    /// warning if it is far ahead. Also calls [`Self::follow_max_lifetime`].
    pub(crate) async fn follow_time_and_lifetime(&mut self, session: &Session, output: Output) {
        let timeout = session.timeout.unwrap_or(chain_time::CHAIN_TIME_TIMEOUT);
        self.follow_within(session, output, timeout).await;
    }

    /// Like [`Self::follow_time_and_lifetime`], but gives each lookup only `timeout`.
    pub(crate) async fn follow_within(&mut self, session: &Session, output: Output, timeout: Duration) {
        let (ahead, ()) = tokio::join!(
            tokio::time::timeout(timeout, chain_time::if_ahead(session, output)),
            self.follow_max_lifetime(session, timeout)
        );
        self.chain_time = ahead.ok().flatten().unwrap_or_default();
    }

    /// Shortens a default lifetime if the network has lowered its maximum since the genesis.
    async fn follow_max_lifetime(&mut self, session: &Session, timeout: Duration) {
        if self.has_default_lifetime
            && let Some(membership) = session.membership(Consistency::Local, timeout).await
        {
            self.lifetime = self.lifetime.min(default_lifetime(&membership));
        }
    }

    /// Returns a signer with the same network and lifetime for another sender.
    pub(crate) fn for_sender(&self, key: SharedKey) -> Self {
        Self { key, ..self.clone() }
    }

    /// Creates a signer without a session.
    #[cfg(test)]
    pub(crate) fn with(network: NetworkId, key: quipu_crypto::key::SecretKey, lifetime: Duration) -> Self {
        Self {
            network,
            key: Arc::new(key),
            lifetime,
            has_default_lifetime: false,
            chain_time: TimeMs::ZERO,
            turn: Arc::default(),
        }
    }

    /// Builds a transaction body with a new nonce and an expiry that counts from now.
    pub(crate) fn body(&self, operations: Vec<Operation>, memo: Vec<u8>) -> Result<TransactionBody, CliError> {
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

    /// The transaction that replaces one which has failed. `None` if another key has signed that one.
    ///
    /// Its nonce comes from the id of the failed one, and all but `operations` is the same. A resumed import
    /// therefore arrives at the same successors as the interrupted one, and the ledger executes each at most once.
    pub(crate) fn successor(
        &self,
        failed: &SignedTransaction,
        operations: Vec<Operation>,
    ) -> Result<Option<SignedTransaction>, CliError> {
        let mut body = failed.body().clone();
        body.operations = operations;
        body.nonce = *failed
            .id()
            .0
            .as_bytes()
            .first_chunk()
            .expect("a hash is longer than a nonce");
        if body.sender != self.key.public() {
            return Ok(None);
        }
        match SignedTransaction::sign_with(body, &self.key) {
            Err(SigningError::Invalid(_)) => Ok(None),
            signed => Ok(Some(signed?)),
        }
    }

    /// Whether the key is in the agent, so that signing can be slow.
    pub(crate) fn uses_agent(&self) -> bool {
        self.key.as_secret_key().is_none()
    }

    /// Runs `sign` for one of many concurrent tasks. They ask an agent one at a time, while another thread takes over
    /// the runtime's work. Once the agent has failed, the remaining tasks get that error instead of waiting again.
    pub(crate) async fn in_turn<T>(&self, sign: impl FnOnce() -> Result<T, CliError>) -> Result<T, CliError> {
        if !self.uses_agent() {
            return sign();
        }
        let mut failure = self.turn.lock().await;
        failure.clone().map_or(Ok(()), Err)?;
        let result = tokio::task::block_in_place(sign);
        *failure = result.as_ref().err().filter(|error| error.is_from_agent()).cloned();
        result
    }

    /// Builds and signs a transaction. Fails if it exceeds a size limit.
    pub(crate) fn sign(&self, operations: Vec<Operation>, memo: Vec<u8>) -> Result<SignedTransaction, CliError> {
        SignedTransaction::sign_with(self.body(operations, memo)?, &self.key).map_err(|error| match error {
            SigningError::Invalid(DecodeError::TooLong { .. }) => {
                CliError::usage(format!("the transaction has {error}"))
                    .hint("split it, or keep large values elsewhere and store their hash with `tx put --hash-file`")
            }
            error => error.into(),
        })
    }
}
