//! A write before it is sent: its operations, with the claims and the declared reads that the client adds.

use std::time::Duration;

use quipu_ledger::operation::Operation;
use quipu_ledger::policy::Detail;
use quipu_ledger::transaction::SignedTransaction;
use tokio::time::Instant;

use super::decision::Retries;
use crate::rules::RulesError;
use crate::{ClaimError, Claimed, SendError, Writer};

/// What [`Writer::send`] sends. Its operations are the claims, then the caller's own, and then the declared reads.
#[derive(Clone, Debug)]
pub struct Draft {
    pub(super) content: Content,
    /// The number of claims.
    pub(super) claims: usize,
    /// The number of operations before the declared reads.
    pub(super) given: usize,
    /// Why the reads could not be declared. It counts only if the draft is sent, and not routed elsewhere.
    pub(super) undeclarable: Option<RulesError>,
    /// How long [`Writer::draft`] took, if that has made the draft.
    pub(super) lookups: Option<Duration>,
    pub(super) retries: Retries,
}

#[derive(Clone, Debug)]
pub(super) enum Content {
    Unsigned(Vec<Operation>),
    /// With whether it has never been sent.
    Signed(SignedTransaction, bool),
}

impl Draft {
    /// A draft of `operations` and of the `reads` that the caller has declared for them.
    #[must_use]
    pub fn declared(mut operations: Vec<Operation>, reads: Vec<Operation>) -> Self {
        let given = operations.len();
        operations.extend(reads);
        Self::new(Content::Unsigned(operations), given, Retries::DEFAULT)
    }

    /// A transaction that is sent as it is, and never replaced. `is_new` means that it has never been sent.
    /// The writer's journal does not record it.
    #[must_use]
    pub fn signed(transaction: SignedTransaction, is_new: bool) -> Self {
        let given = transaction.body().operations.len();
        Self::new(Content::Signed(transaction, is_new), given, Retries::NONE)
    }

    const fn new(content: Content, given: usize, retries: Retries) -> Self {
        Self { content, claims: 0, given, undeclarable: None, lookups: None, retries }
    }

    /// Lets the writer replace a [signed](Self::signed) transaction of its own key after a proven failure, as it would
    /// replace a new one. The operations from the index `reads` on are declared reads.
    #[must_use]
    pub fn replaceable(mut self, reads: usize) -> Self {
        self.given = reads.min(self.operations().len());
        self.retries.locks = true;
        self.retries.corrections = Retries::DEFAULT.corrections;
        self
    }

    /// Makes each replacement depend only on the transaction that it replaces, for a caller that saves only the first
    /// transaction. A later run with that one then arrives at the same replacements, and the ledger executes each once.
    #[must_use]
    pub const fn replayable(mut self) -> Self {
        self.retries.is_replayable = true;
        self
    }

    /// Asks for a proof of a failure with one of these causes, because the caller has its own remedy for them. The
    /// caller may sign again only after [`Ending::Proven`](crate::Ending::Proven).
    #[must_use]
    pub const fn proving(mut self, causes: &'static [Detail]) -> Self {
        self.retries.by_caller = causes;
        self
    }

    /// The operations without the declared reads.
    #[must_use]
    pub fn claimed(&self) -> Claimed {
        Claimed::first_of(self.operations(), self.given, self.claims)
    }

    pub(super) fn operations(&self) -> &[Operation] {
        match &self.content {
            Content::Unsigned(operations) => operations,
            Content::Signed(transaction, _) => &transaction.body().operations,
        }
    }
}

impl Writer {
    /// Looks up what `operations` need before they are signed: the chain's time, the keys to
    /// [claim](Self::with_claims), and the [keys that rules read](crate::Client::declare_reads). It sends no write.
    ///
    /// # Errors
    /// [`SendError::Claims`].
    pub async fn draft(&self, operations: &[Operation]) -> Result<Draft, SendError> {
        let started = Instant::now();
        let ((), claimed, mut reads) =
            tokio::join!(self.refresh_expiry(), self.claim(operations), self.reads(operations));
        let Claimed { operations, added } = claimed?;
        if added > 0 {
            reads = Box::pin(self.reads(&operations)).await;
        }
        let undeclarable = reads.as_ref().err().cloned();
        let mut draft = Draft::declared(operations, reads.unwrap_or_default());
        draft.claims = added;
        draft.undeclarable = undeclarable;
        draft.lookups = Some(started.elapsed());
        draft.retries.claims = self.adds_claims;
        Ok(draft)
    }

    async fn reads(&self, operations: &[Operation]) -> Result<Vec<Operation>, RulesError> {
        if !self.declares_reads {
            return Ok(Vec::new());
        }
        self.client.declare_reads_with_memo(self.key.public(), operations, &self.memo, self.timeout).await
    }

    async fn claim(&self, operations: &[Operation]) -> Result<Claimed, ClaimError> {
        if !self.adds_claims {
            return Ok(Claimed::none(operations));
        }
        let claims = (self.client).claims(self.key.public(), self.owner.as_deref(), self.lookup_timeout());
        match Box::pin(claims.add(operations)).await {
            // Most namespaces need no claim, and a transaction can wait for a leader longer than this lookup. The ledger
            // refuses a put that lacks its claim.
            Err(ClaimError::Read(_) | ClaimError::NotAMember) if self.owner.is_none() => Ok(Claimed::none(operations)),
            claimed => claimed,
        }
    }
}
