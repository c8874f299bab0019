//! Signs and submits operations in one call, explains refusals, and recognises a payment that was already made.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quipu_crypto::id::{NetworkId, TimeMs, TransactionId};
use quipu_crypto::key::SecretKey;
use quipu_crypto::random;
use quipu_crypto::signer::{KeySigner, SignerError, SignerErrorKind};
use quipu_ledger::asset::{AccountStatus, AssetAction, Instruction, InstructionId, instructions_in};
use quipu_ledger::operation::{Operation, Version};
use quipu_ledger::policy::{Detail, Name, Owner};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::transaction::{SignedTransaction, SigningError, TRANSACTION_VERSION, TransactionBody};

use super::expiry::LIFETIME_MS;
use super::journal::{Journal, SignedWrite, record_in};
use super::rules::{MAX_ATTEMPTS, RuleRefusal, RulesError};
use crate::backoff::Backoff;
use crate::protocol::{Rejection, ResponseBody, TransactionStatus, Unavailable};
use crate::{Asset, Client, ClientError, FailureCheck, ReadError};

/// The index of the issuer's guard in a transaction of [`Writer::instruct`].
const ISSUER_GUARD: u32 = 3;

/// A client together with the member's key that signs its transactions.
#[derive(Clone, Debug)]
pub struct Writer {
    pub(crate) client: Client,
    pub(crate) key: Arc<dyn KeySigner>,
    pub(crate) network: NetworkId,
    pub(crate) timeout: Duration,
    pub(crate) memo: Vec<u8>,
    pub(crate) journal: Option<Arc<dyn Journal>>,
}

/// The transaction that applied the operations, as a node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Applied {
    /// The transaction's id. `None` only if the operations were repeated and the original block has been pruned.
    pub id: Option<TransactionId>,
    /// The transaction's height and position.
    pub version: Version,
    /// Whether an earlier transaction had applied the same instructions, so that this call changed nothing.
    pub repeated: bool,
}

impl Applied {
    pub(crate) const fn new(id: TransactionId, version: Version) -> Self {
        Self {
            id: Some(id),
            version,
            repeated: false,
        }
    }
}

/// Why a [`Writer`] could not report its operations as applied. A failure or a rejection is as a node reports it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WriteError {
    /// The transaction is in the chain and had no effect.
    #[error("transaction {id} had no effect: {}", explain(*reason, *detail))]
    Failed {
        /// The id of the transaction.
        id: TransactionId,
        /// What the chain records.
        reason: Reason,
        /// The precise cause, if a policy refused the transaction and a node knows why.
        detail: Option<Detail>,
    },
    /// The transaction may still be executed. Instructions can be sent again under the same ids. For other operations,
    /// pass this transaction to [`Client::submit`], because a newly signed one could be applied as well.
    #[error("the outcome is unknown; check `quipu tx show {}`", .0.id())]
    Unsettled(SignedTransaction),
    /// The operations exceed a limit of a transaction, or the system has no random numbers. Nothing was sent.
    #[error("cannot sign the transaction: {0}")]
    Unsigned(String),
    /// A node did not admit the transaction.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// A request failed. This call changed nothing, but an earlier one with the same instructions may have.
    #[error(transparent)]
    Request(#[from] ReadError),
    /// The transaction is in the chain and had no effect, because an application rule refused it.
    #[error("transaction {id} had no effect: {rule}")]
    RuleFailed {
        /// The id of the transaction.
        id: TransactionId,
        /// What the chain records.
        reason: Reason,
        /// The rule and its message.
        rule: Box<RuleRefusal>,
    },
    /// The keys that the rules read cannot be declared. This call changed nothing.
    #[error(transparent)]
    Rules(RulesError),
    /// The signer gave no valid signature. This call changed nothing.
    #[error(transparent)]
    Signer(SignerError),
    /// The [`Journal`] failed, so what was signed has not been sent. This call changed nothing.
    #[error("cannot record the write before sending it: {0}")]
    Unrecorded(String),
}

/// Calls `sign` with `key`: directly if the key is in memory, and otherwise on a thread that may block.
pub(crate) async fn run_signer<T: Send + 'static>(
    key: &Arc<dyn KeySigner>,
    sign: impl FnOnce(&dyn KeySigner) -> Result<T, SigningError> + Send + 'static,
) -> Result<T, WriteError> {
    let result = if key.as_secret_key().is_some() {
        sign(key.as_ref())
    } else {
        let key = Arc::clone(key);
        let joined = tokio::task::spawn_blocking(move || sign(&key)).await;
        joined.unwrap_or_else(|error| Err(SignerError::new(SignerErrorKind::Other, error.to_string()).into()))
    };
    result.map_err(|error| match error {
        SigningError::Invalid(error) => WriteError::Unsigned(error.to_string()),
        SigningError::Signer(error) => WriteError::Signer(error),
    })
}

/// This machine's clock.
pub(crate) fn wall_time() -> TimeMs {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    TimeMs(u64::try_from(since_epoch.as_millis()).unwrap_or_default())
}

fn explain(reason: Reason, detail: Option<Detail>) -> String {
    match detail {
        Some(Detail::IdUsed) => format!(
            "{}; look up its instruction, because a new id could pay twice",
            Detail::IdUsed
        ),
        Some(detail) => detail.to_string(),
        None => reason.to_string(),
    }
}

impl Client {
    /// Returns a writer that signs with `key` for `network`. `timeout` applies to each request.
    #[must_use]
    pub fn writer(&self, key: &SecretKey, network: NetworkId, timeout: Duration) -> Writer {
        self.writer_with(Arc::new(key.clone()), network, timeout)
    }

    /// Like [`Self::writer`], with any signer, which need not be the one that the client connects with. It is called on
    /// Tokio's blocking threads, and `timeout` does not apply to it.
    #[must_use]
    pub fn writer_with(&self, key: Arc<dyn KeySigner>, network: NetworkId, timeout: Duration) -> Writer {
        Writer {
            client: self.clone(),
            key,
            network,
            timeout,
            memo: Vec::new(),
            journal: None,
        }
    }
}

impl Writer {
    /// Returns a writer whose transactions have this memo, of at most 1,024 bytes. Statements show it as the reference.
    #[must_use]
    pub fn with_memo(&self, memo: impl Into<Vec<u8>>) -> Self {
        let memo = memo.into();
        Self { memo, ..self.clone() }
    }

    /// Returns a writer that records each transaction in `journal` before it sends it.
    #[must_use]
    pub fn with_journal(mut self, journal: Arc<dyn Journal>) -> Self {
        self.journal = Some(journal);
        self
    }

    /// Submits one instruction with its guards. `id` is among the ids of the acting owner. For a void, that is the
    /// payee's owner if the signer acts for it, else the issuer's if the signer acts for that and the payer is frozen,
    /// and otherwise the signer, who can void only an expired hold. It is safe to repeat the call after any error: an
    /// id pays at most once. If the issuer has changed since `asset` was read, the call may take two transactions.
    ///
    /// # Errors
    /// [`WriteError`].
    pub async fn instruct(&self, asset: &Asset, id: Name, action: AssetAction) -> Result<Applied, WriteError> {
        let instruction = asset.instruction(action);
        let result = self.instruct_once(asset, &id, &instruction).await;
        // The issuer may have changed since the caller read the asset.
        let outdated = Reason::RequirementFailed {
            operation: ISSUER_GUARD,
        };
        if matches!(result, Err(WriteError::Failed { reason, .. }) if reason == outdated) {
            let asset = asset.refreshed(&self.client, self.timeout).await?;
            return Box::pin(self.instruct_once(&asset, &id, &instruction)).await;
        }
        result
    }

    async fn instruct_once(&self, asset: &Asset, id: &Name, instruction: &Instruction) -> Result<Applied, WriteError> {
        let owner = match instruction.acting_owner() {
            Some(owner) => Some(owner.clone()),
            None => self.choose_owner(asset, id, instruction).await?,
        };
        let owner = owner.ok_or_else(|| WriteError::Unsigned("the instruction has no acting owner".to_owned()))?;
        let put = instruction.to_put(asset.namespace(), &InstructionId { owner, id: id.clone() });
        let issuer = asset
            .issuer_guard()
            .filter(|_| !matches!(instruction.action, AssetAction::TakeOver { .. }));
        self.apply(&[&[put][..], asset.guards(), issuer.as_slice()].concat())
            .await
    }

    /// Submits `operations` as one atomic transaction, and waits for its outcome.
    ///
    /// If they contain instructions, and one earlier transaction has applied all their puts and deletes, the call
    /// succeeds with that transaction. While an intent has locked one of their keys, it signs them again, until the
    /// timeout, but each time only after [`Client::check_failure`].
    ///
    /// It appends the [reads that the rules need](Client::declare_reads). If those turn out to be outdated, it starts
    /// again in the same way, up to [`MAX_ATTEMPTS`] times in all.
    ///
    /// # Errors
    /// [`WriteError`].
    pub async fn apply(&self, operations: &[Operation]) -> Result<Applied, WriteError> {
        let mut backoff = Backoff::new(self.timeout);
        loop {
            match self.apply_declared(operations).await {
                Err(
                    error @ WriteError::Failed {
                        id,
                        detail: Some(Detail::Locked),
                        ..
                    },
                ) => match self.client.check_failure(id, backoff.remaining()).await {
                    FailureCheck::Failed if backoff.wait().await => {}
                    FailureCheck::Applied(version) => return Ok(Applied::new(id, version)),
                    FailureCheck::Failed | FailureCheck::Unproven => return Err(error),
                },
                result => return result,
            }
        }
    }

    /// Like [`Self::apply`], but fails at a lock.
    pub(crate) async fn apply_declared(&self, operations: &[Operation]) -> Result<Applied, WriteError> {
        let (mut attempts, mut requires) = (1, self.declare_reads(operations).await?);
        loop {
            let extended = (!requires.is_empty()).then(|| [operations, &requires].concat());
            let result = self.apply_once(extended.as_deref().unwrap_or(operations)).await;
            let Err(WriteError::Failed { id, reason, detail }) = result else {
                return result;
            };
            if !self.client.must_declare_again(reason, detail, operations.len()) || attempts == MAX_ATTEMPTS {
                return result;
            }
            match Box::pin(self.client.check_failure(id, self.timeout)).await {
                FailureCheck::Failed => attempts = attempts.saturating_add(1),
                FailureCheck::Applied(version) => return Ok(Applied::new(id, version)),
                FailureCheck::Unproven => return result,
            }
            let earlier = std::mem::replace(&mut requires, self.declare_reads(operations).await?);
            // Some reads cannot be declared, for example if the transaction has no room for another operation.
            if detail == Some(Detail::UndeclaredRead) && requires == earlier {
                return result;
            }
        }
    }

    async fn declare_reads(&self, operations: &[Operation]) -> Result<Vec<Operation>, WriteError> {
        match self
            .client
            .declare_reads(self.key.public(), operations, self.timeout)
            .await
        {
            Err(RulesError::Read(error)) => Err(error.into()),
            result => result.map_err(WriteError::Rules),
        }
    }

    /// Submits exactly these operations, in one transaction.
    pub(crate) async fn apply_once(&self, operations: &[Operation]) -> Result<Applied, WriteError> {
        let status = self.execute(operations).await?;
        let Outcome::Failed(reason) = status.outcome else {
            return Ok(Applied::new(status.id, status.version));
        };
        // Not only after `id_used`: a repeated transaction can fail earlier, at a condition that it has made false.
        if let Reason::RequirementFailed { .. } = reason
            && let Some(earlier) = self.find_earlier(operations).await?
        {
            return Ok(earlier);
        }
        let (detail, rule) = self
            .client
            .refusal(&status, operations, self.timeout)
            .await
            .unwrap_or_default();
        let id = status.id;
        Err(match rule.map(Box::new) {
            Some(rule) => WriteError::RuleFailed { id, reason, rule },
            None => WriteError::Failed { id, reason, detail },
        })
    }

    /// The owner of the id of a void or of an issuer's action. `None` if the signer's name is too long for one.
    async fn choose_owner(
        &self,
        asset: &Asset,
        id: &Name,
        instruction: &Instruction,
    ) -> Result<Option<Owner>, ReadError> {
        let (client, issuer) = (&self.client, &asset.issuer().owner);
        let (membership, assets) = tokio::try_join!(
            client.membership(self.timeout),
            client.assets(asset.namespace(), self.timeout)
        )?;
        let Some((signer, assets)) = membership.member(&self.key.public()).zip(assets) else {
            return Ok(Some(issuer.clone()));
        };
        let member = Name::new(signer.name.as_str()).ok().map(Owner::Member);
        let organisation = Name::new(signer.organisation.as_str()).ok().map(Owner::Organisation);
        // The choice below depends on the state, and a repeated call must find the id that the first one used.
        for owner in member.clone().into_iter().chain(organisation) {
            let id = InstructionId { owner, id: id.clone() };
            if assets
                .instruction(&id)
                .await?
                .is_some_and(|stored| stored.value == *instruction)
            {
                return Ok(Some(id.owner));
            }
        }
        let AssetAction::Void { from, to, .. } = &instruction.action else {
            return Ok(Some(issuer.clone()));
        };
        if to.owner.is_represented_by(signer) {
            return Ok(Some(to.owner.clone()));
        }
        let is_frozen = assets
            .status(from, asset.name(), None)
            .await?
            .is_some_and(AccountStatus::is_frozen);
        Ok(if is_frozen && issuer.is_represented_by(signer) {
            Some(issuer.clone())
        } else {
            member
        })
    }

    /// Signs and submits.
    async fn execute(&self, operations: &[Operation]) -> Result<TransactionStatus, WriteError> {
        let Some(expires_at) = self.client.verified_expiry(self.timeout).await else {
            return Box::pin(self.execute_trusting(operations)).await;
        };
        let result = self.submit(operations, expires_at).await;
        if let Err(WriteError::Rejected(Rejection::Expired { .. } | Rejection::ExpiryTooFar { .. })) = result {
            Box::pin(self.client.on_expiry_rejected(self.timeout)).await;
        }
        result
    }

    /// For a client that cannot verify anything: believes a node that rejects the expiry, and signs again.
    async fn execute_trusting(&self, operations: &[Operation]) -> Result<TransactionStatus, WriteError> {
        let mut start = wall_time().get();
        let mut expires_at = start.saturating_add(LIFETIME_MS);
        // The chain's time can be ahead, and the network's limit can be lower: each needs one correction. If the
        // limit is met first, it is met again after the correction of the time.
        for _ in 0..3 {
            match self.submit(operations, TimeMs(expires_at)).await {
                Err(WriteError::Rejected(Rejection::Expired { now, .. })) => {
                    (start, expires_at) = (now.0, now.0.saturating_add(LIFETIME_MS));
                }
                Err(WriteError::Rejected(Rejection::ExpiryTooFar { latest, .. })) => {
                    expires_at = start.midpoint(latest.0);
                }
                result => return result,
            }
            self.client.warn_of_trust();
        }
        self.submit(operations, TimeMs(expires_at)).await
    }

    async fn submit(&self, operations: &[Operation], expires_at: TimeMs) -> Result<TransactionStatus, WriteError> {
        let body = TransactionBody {
            version: TRANSACTION_VERSION,
            network: self.network,
            sender: self.key.public(),
            nonce: random::bytes().map_err(|error| WriteError::Unsigned(error.to_string()))?,
            expires_at,
            operations: operations.to_vec(),
            memo: self.memo.clone(),
        };
        let signed = run_signer(&self.key, |key| SignedTransaction::sign_with(body, key)).await?;
        record_in(self.journal.as_ref(), SignedWrite::Transaction(signed.clone())).await?;
        match self.client.submit(&signed, self.timeout).await {
            Ok(ResponseBody::Executed(status)) if status.id == signed.id() => Ok(status),
            Ok(ResponseBody::Rejected(rejection)) => Err(rejection.into()),
            Ok(ResponseBody::Unavailable(cause)) => Err(ReadError::from(cause).into()),
            Ok(_) | Err(ClientError::Unresolved { .. }) => Err(WriteError::Unsettled(signed)),
            Err(error) => Err(ReadError::from(error).into()),
        }
    }

    /// Finds the transaction that stored the instructions among `operations`, if it also made all their other writes.
    async fn find_earlier(&self, operations: &[Operation]) -> Result<Option<Applied>, ReadError> {
        let (mut version, mut instructions) = (None, 0_usize);
        for sent in instructions_in(operations) {
            let Some(assets) = self.client.assets(&sent.namespace, self.timeout).await? else {
                continue;
            };
            match assets.instruction(&sent.id).await? {
                Some(stored) if stored.value == sent.instruction => {
                    if *version.get_or_insert(stored.version) != stored.version {
                        return Ok(None);
                    }
                }
                _ => return Ok(None),
            }
            instructions = instructions.saturating_add(1);
        }
        let Some(version) = version else { return Ok(None) };
        let earlier = self.transaction_at(version).await?;
        let mut writes = operations
            .iter()
            .filter(|operation| !matches!(operation, Operation::Require { .. }));
        let is_same = match &earlier {
            Some(earlier) => writes.all(|write| earlier.body().operations.contains(write)),
            None => writes.count() == instructions,
        };
        Ok(is_same.then_some(Applied {
            id: earlier.as_ref().map(SignedTransaction::id),
            version,
            repeated: true,
        }))
    }

    /// Reads an executed transaction. `None` if its block has been pruned.
    async fn transaction_at(&self, version: Version) -> Result<Option<SignedTransaction>, ReadError> {
        let block = match self.client.read_block(version.height, self.timeout).await {
            Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => return Ok(None),
            block => block?,
        };
        let position = usize::try_from(version.position).map_err(|_| ReadError::Mismatch)?;
        Ok(Some(
            block.transactions().get(position).ok_or(ReadError::Mismatch)?.clone(),
        ))
    }
}
