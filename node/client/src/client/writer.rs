//! Signs and submits operations in one call, explains refusals, and recognises a payment that was already made.

pub(crate) mod decision;
mod draft;
mod driver;
mod precheck;
mod signing;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures_util::future::join_all;
use quipu_crypto::id::{NetworkId, TimeMs, TransactionId};
use quipu_crypto::key::SecretKey;
use quipu_crypto::signer::{KeySigner, SignerError};
use quipu_ledger::asset::{AccountStatus, AssetAction, Instruction, InstructionId, instructions_in};
use quipu_ledger::operation::{Operation, Version};
use quipu_ledger::policy::{Detail, Name, Owner};
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::transaction::SignedTransaction;

use self::decision::Retries;
pub use self::draft::Draft;
pub use self::driver::{Delivery, Ending};
pub(crate) use self::signing::run_signer;
use super::concurrent_reads::CONCURRENT_READS;
use super::expiry::Lifetime;
use super::journal::Journal;
use super::rules::{RuleRefusal, RulesError};
use crate::protocol::{Rejection, Unavailable};
use crate::{Asset, Client, ReadError, SendError};

/// The longest time that a lookup before signing may take.
const MAX_LOOKUP_TIME: Duration = Duration::from_secs(5);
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
    pub(super) lifetime: Option<Lifetime>,
    adds_claims: bool,
    declares_reads: bool,
    pub(crate) prechecks: bool,
    /// The owner of claimed keys, if it is not the sender.
    owner: Option<String>,
    /// Held by the task that is asking the signer. It keeps the signer's first failure.
    turn: Option<Arc<tokio::sync::Mutex<Option<SignerError>>>>,
    listener: Option<Listener>,
}

/// What a [`Writer`] tells its [listener](Writer::with_notes), for a user who waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Note {
    /// An intent has locked a key, and the writer waits for it.
    WaitingForLock,
    /// The chain has this time, which is ahead of this machine's clock. Expiries count from there.
    ChainAhead(TimeMs),
}

#[derive(Clone)]
struct Listener(Arc<dyn Fn(Note) + Send + Sync>);

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Listener")
    }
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
        Self { id: Some(id), version, repeated: false }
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
    #[error("{}", rule.error_text(format_args!("transaction {id} had no effect")))]
    RuleFailed {
        /// The id of the transaction.
        id: TransactionId,
        /// What the chain records.
        reason: Reason,
        /// The rule and its message.
        rule: Box<RuleRefusal>,
    },
    /// The keys that the rules read cannot be declared, or a precheck has failed. This call changed nothing.
    #[error(transparent)]
    Rules(RulesError),
    /// The signer gave no valid signature. This call changed nothing.
    #[error(transparent)]
    Signer(SignerError),
    /// The [`Journal`] failed, so what was signed has not been sent. This call changed nothing.
    #[error("cannot record the write before sending it: {0}")]
    Unrecorded(String),
}

/// This machine's clock.
pub(crate) fn wall_time() -> TimeMs {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    TimeMs(u64::try_from(since_epoch.as_millis()).unwrap_or_default())
}

/// Whether both instructions are draws with the same payer.
pub(crate) fn draw_on_same_account(first: &Instruction, second: &Instruction) -> bool {
    matches!((&first.action, &second.action), (AssetAction::Draw(a), AssetAction::Draw(b)) if a.from == b.from)
}

fn explain(reason: Reason, detail: Option<Detail>) -> String {
    match detail {
        Some(Detail::IdUsed) => {
            format!("{}; look up its instruction, because a new id could pay twice", Detail::IdUsed)
        }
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
            lifetime: None,
            adds_claims: false,
            declares_reads: true,
            prechecks: false,
            owner: None,
            turn: None,
            listener: None,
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

    /// Returns a writer that claims each key without an owner that it puts into an owned namespace. The keys go to the
    /// sender, or to `owner`; see [`Client::claims`].
    #[must_use]
    pub fn with_claims(mut self, owner: Option<String>) -> Self {
        self.adds_claims = true;
        self.owner = owner;
        self
    }

    /// Returns a writer that sends nothing that the ledger would refuse, because a refused transaction stays in the chain
    /// with its values. It first executes each transaction locally, with its rules, conditions, grants and policies, on the
    /// state that a node reports. The transaction must pass at the time of the last block, and at the local time.
    ///
    /// A write then fails with [`RulesError::WouldFail`] in [`WriteError::Rules`]. If the check cannot be completed,
    /// nothing is sent either. Another write, or a deadline, can still come between the check and the execution.
    #[must_use]
    pub fn with_precheck(mut self) -> Self {
        self.prechecks = true;
        self
    }

    /// Returns a writer that adds no conditions for the keys that rules read, because the caller has checked and added
    /// them. If they are outdated, the write fails.
    #[doc(hidden)] // For the gateway.
    #[must_use]
    pub const fn without_declaring_reads(mut self) -> Self {
        self.declares_reads = false;
        self
    }

    /// Returns a writer that calls `listener` with each [`Note`].
    #[must_use]
    pub fn with_notes(mut self, listener: impl Fn(Note) + Send + Sync + 'static) -> Self {
        self.listener = Some(Listener(Arc::new(listener)));
        self
    }

    /// Returns a writer for a batch of concurrent writes, with a signer that may ask its user. The writer and its clones
    /// ask the signer one at a time. Once the signer has failed, they return that error instead of asking again.
    #[must_use]
    pub fn signing_in_turn(mut self) -> Self {
        self.turn = Some(Arc::default());
        self
    }

    pub(super) fn note(&self, note: Note) {
        if let Some(Listener(listener)) = &self.listener {
            listener(note);
        }
    }

    /// The part of the timeout that a lookup before signing may take.
    pub(super) fn lookup_timeout(&self) -> Duration {
        self.timeout.checked_div(4).unwrap_or_default().min(MAX_LOOKUP_TIME)
    }

    /// Submits one instruction with its guards. `id` is among the ids of the acting owner. For a void, that is the
    /// payee's owner if the signer acts for it, else the issuer's if the signer acts for that and the payer is frozen,
    /// and otherwise the signer, who can void only an expired hold. It is safe to repeat the call after any error: an
    /// id pays at most once. If the issuer has changed since `asset` was read, the call may take two transactions.
    ///
    /// The spender of a draw is the signer, or its organisation if only that has an allowance on the account. An
    /// earlier draw with the same id and payer keeps its spender. A draw on the account of `asset`'s issuer is not sent
    /// again if the issuer's guard fails, because it would spend the former issuer's own money.
    ///
    /// Like a [`Plan`](crate::plan::Plan), it recognises a payment under the other [form](crate::plan::IdScope) of its id,
    /// and a former issuer's. It also reads what the instruction replaces, but refuses nothing: it logs a `tracing` warning,
    /// for example if a freeze has weakened another.
    ///
    /// # Errors
    /// [`WriteError`].
    pub async fn instruct(&self, asset: &Asset, id: Name, action: AssetAction) -> Result<Applied, WriteError> {
        let instruction = asset.instruction(action);
        let result = self.instruct_once(asset, &id, &instruction).await;
        // The issuer may have changed since the caller read the asset.
        let outdated = Reason::RequirementFailed { operation: ISSUER_GUARD };
        let draws_on_issuer = matches!(&instruction.action, AssetAction::Draw(it) if it.from == *asset.issuer());
        if !draws_on_issuer && matches!(result, Err(WriteError::Failed { reason, .. }) if reason == outdated) {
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
        let id = InstructionId { owner, id: id.clone() };
        let (operations, warnings) = Box::pin(self.check_instruction(asset, &id, instruction)).await?;
        let issuer = asset.issuer_guard().filter(|_| !matches!(instruction.action, AssetAction::TakeOver { .. }));
        let applied = self.apply(&[operations.as_slice(), asset.guards(), issuer.as_slice()].concat()).await?;
        for warning in warnings {
            tracing::warn!("{warning}");
        }
        Ok(applied)
    }

    /// Submits `operations` as one atomic transaction, and waits for its outcome.
    ///
    /// If they contain instructions, and one earlier transaction has applied all their puts and deletes, the call
    /// succeeds with that transaction. Otherwise this is [`Self::draft`] and [`Self::send`]: it declares the keys that
    /// rules read, and signs again after a proven failure at a lock or at such a key.
    ///
    /// # Errors
    /// [`WriteError`].
    pub async fn apply(&self, operations: &[Operation]) -> Result<Applied, WriteError> {
        match self.deliver(operations, &[]).await {
            Ok(delivery) => self.conclude(delivery).await,
            Err(error @ WriteError::Rules(RulesError::WouldFail { .. })) => {
                Box::pin(self.find_earlier(operations)).await?.ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    /// Drafts and sends `operations`, with the whole timeout for each step. See [`Draft::proving`] for `causes`.
    pub(crate) async fn deliver(
        &self,
        operations: &[Operation],
        causes: &'static [Detail],
    ) -> Result<Delivery, WriteError> {
        let mut draft = self.draft(operations).await?.proving(causes);
        draft.lookups = Some(Duration::ZERO);
        Ok(self.send(draft).await?)
    }

    /// Submits exactly these operations, in one transaction.
    pub(crate) async fn apply_once(&self, operations: &[Operation]) -> Result<Applied, WriteError> {
        self.refresh_expiry().await;
        let mut draft = Draft::declared(operations.to_vec(), Vec::new());
        draft.lookups = Some(Duration::ZERO);
        draft.retries = Retries::NONE;
        self.conclude(self.send(draft).await?).await
    }

    /// The result of a write that has ended with `delivery`.
    pub(crate) async fn conclude(&self, delivery: Delivery) -> Result<Applied, WriteError> {
        let id = delivery.status.id;
        let detail = delivery.detail;
        let Outcome::Failed(reason) = delivery.status.outcome else {
            return Ok(Applied::new(id, delivery.status.version));
        };
        // Not only after `id_used`: a repeated transaction can fail earlier, at a condition that it has made false.
        if let Reason::RequirementFailed { .. } = reason
            && let Some(earlier) = Box::pin(self.find_earlier(delivery.own_operations())).await?
        {
            return Ok(earlier);
        }
        Err(match (delivery.ending, delivery.rule.map(Box::new)) {
            (Ending::Undeclarable(error), _) => SendError::from(error).into(),
            (_, Some(mut rule)) => {
                let body = delivery.transaction.body();
                let error = self.client.rule_error(&rule, body.sender, &body.operations, &body.memo, self.timeout);
                let error = Box::pin(error).await;
                rule.error = error;
                WriteError::RuleFailed { id, reason, rule }
            }
            (_, None) => WriteError::Failed { id, reason, detail },
        })
    }

    /// The owner of the id of a void, a draw or an issuer's action. `None` if the signer's name is too long for one.
    async fn choose_owner(
        &self,
        asset: &Asset,
        id: &Name,
        instruction: &Instruction,
    ) -> Result<Option<Owner>, ReadError> {
        let client = &self.client;
        let issuer = &asset.issuer().owner;
        let reader = client.reader(self.timeout);
        let key = self.key.public();
        let (signer, assets) = tokio::try_join!(reader.member(&key), client.assets(asset.namespace(), self.timeout))?;
        let Some((signer, assets)) = signer.as_ref().zip(assets) else {
            return Ok(Some(issuer.clone()));
        };
        let member = Name::new(signer.name.as_str()).ok().map(Owner::Member);
        let organisation = Name::new(signer.organisation.as_str()).ok().map(Owner::Organisation);
        let represented = Vec::from_iter(member.clone().into_iter().chain(organisation));
        // The choice below depends on the state, and a repeated call must find the id that the first one used.
        let mut earlier_spender = None;
        for owner in represented.clone() {
            let id = InstructionId { owner, id: id.clone() };
            match assets.instruction(&id).await? {
                Some(stored) if stored.value == *instruction => return Ok(Some(id.owner)),
                Some(stored) if draw_on_same_account(&stored.value, instruction) => earlier_spender = Some(id.owner),
                _ => {}
            }
        }
        if let AssetAction::Draw(payment) = &instruction.action {
            let spender = assets.first_spender(&payment.from, asset.name(), represented).await?;
            return Ok(earlier_spender.or(spender).or(member));
        }
        let AssetAction::Void { from, to, .. } = &instruction.action else {
            return Ok(Some(issuer.clone()));
        };
        if to.owner.is_represented_by(signer) {
            return Ok(Some(to.owner.clone()));
        }
        let is_frozen = assets.status(from, asset.name(), None).await?.is_some_and(AccountStatus::is_frozen);
        Ok(if is_frozen && issuer.is_represented_by(signer) { Some(issuer.clone()) } else { member })
    }

    /// Finds the transaction that stored the instructions among `operations`, if it also made all their other writes.
    /// [`Self::apply`] does this itself. It is for a caller that adds writes of its own to each attempt.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn find_earlier(&self, operations: &[Operation]) -> Result<Option<Applied>, ReadError> {
        let mut version = None;
        let mut instructions = 0_usize;
        let mut by_namespace: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for sent in instructions_in(operations) {
            by_namespace.entry(sent.namespace.clone()).or_default().push(sent);
        }
        for (namespace, in_namespace) in &by_namespace {
            let Some(assets) = self.client.assets(namespace, self.timeout).await? else {
                continue;
            };
            for batch in in_namespace.chunks(CONCURRENT_READS) {
                let reads = Vec::from_iter(batch.iter().map(|sent| assets.instruction(&sent.id)));
                let results = join_all(reads).await;
                for (sent, stored) in batch.iter().zip(results) {
                    let Some(stored) = stored?.filter(|stored| stored.value == sent.instruction) else {
                        return Ok(None);
                    };
                    if *version.get_or_insert(stored.version) != stored.version {
                        return Ok(None);
                    }
                }
            }
            instructions = instructions.saturating_add(in_namespace.len());
        }
        let Some(version) = version else { return Ok(None) };
        let earlier = self.transaction_at(version).await?;
        let mut writes = operations.iter().filter(|operation| !matches!(operation, Operation::Require { .. }));
        let is_same = match &earlier {
            Some(earlier) => writes.all(|write| earlier.body().operations.contains(write)),
            None => writes.count() == instructions,
        };
        Ok(is_same.then_some(Applied { id: earlier.as_ref().map(SignedTransaction::id), version, repeated: true }))
    }

    /// Reads an executed transaction. `None` if its block has been pruned.
    async fn transaction_at(&self, version: Version) -> Result<Option<SignedTransaction>, ReadError> {
        let block = match self.client.reader(self.timeout).block(version.height).await {
            Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => return Ok(None),
            block => block?,
        };
        let position = usize::try_from(version.position).map_err(|_| ReadError::Mismatch)?;
        Ok(Some(block.block().transactions().get(position).ok_or(ReadError::Mismatch)?.clone()))
    }
}
