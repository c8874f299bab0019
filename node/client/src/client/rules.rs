//! Application rules: reading them, declaring the keys that they read, and explaining their refusals.
//!
//! A [`Writer`](crate::Writer) declares reads by itself. A program that signs its own transactions calls
//! [`Client::declare_reads`] first. Rules and values are as a node reports them, and the ledger gives the verdict.

mod cache;
mod declare;
mod explain;
mod plain;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use quipu_crypto::id::{Height, TransactionId};
use quipu_crypto::key::PublicKey;
use quipu_ledger::cel;
use quipu_ledger::display::escape_inline;
use quipu_ledger::governance::{Level, system_namespace};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Detail;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::rule_list::{DetailText, Refusal, RuleList};
use serde::Serialize;

pub(super) use self::cache::RuleCache;
pub use self::explain::Explained;
use crate::protocol::TransactionStatus;
use crate::{Client, ClientError, ReadError};

/// How often one write is signed, at most, because its declared reads were outdated.
pub const MAX_ATTEMPTS: usize = 5;
/// An evaluation outside the ledger gives up once it has loaded more than this many bytes of values.
pub const MAX_LOADED_BYTES: usize = 32 * 1024 * 1024;
/// The longest wait for a rule's message. No node may have it, and the refusal is known without it.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The rule that refused a write. It is displayed with control characters escaped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RuleRefusal {
    /// The rule's namespace. `None` if the transaction's operations are not known.
    pub namespace: Option<Namespace>,
    /// The rule's name.
    pub name: String,
    /// The message that the rule had then. `None` if it could not be read.
    pub message: Option<String>,
    /// Why the rule gave neither true nor false, such as an exhausted budget. The ledger does not record this. For the
    /// rule in an error, the client evaluates the operations again. Elsewhere it is `None`; see [`Client::explain_rules`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Why rules could not be evaluated, or why the client has kept a transaction out of the chain.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RulesError {
    /// A read failed.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The sender, or the signer of a leg, is not a member in force.
    #[error("the key {0} is not a member's, so no rules run for it")]
    UnknownSender(PublicKey),
    /// A rule reads this key, given without its bucket, and the shard of the write does not serve it.
    #[error(
        "a rule reads the key '{key}' of namespace {0}, which is on another shard; give related keys a common {{tag}}",
        key = escape_inline(.1)
    )]
    OtherShard(Namespace, Vec<u8>),
    /// The rules need more than [`MAX_LOADED_BYTES`], or far more keys than a transaction can name.
    #[error("the rules need too many keys, or more than 32 MiB of values; split the transaction")]
    TooLarge,
    /// The transaction is in no executed block.
    #[error("transaction {0} is in no executed block")]
    UnknownTransaction(TransactionId),
    /// The evaluation needs history from before this height, and no node that responded has it.
    #[error(
        "the transaction, its rules or the values that they read are from before block {0}, and the nodes have pruned \
         that history or joined later; ask a node that has the whole chain or an archive"
    )]
    HistoryUnavailable(Height),
    /// An operation puts or compares a plain value in this private namespace. Nothing was sent.
    #[error(
        "namespace {0} is private, and a plain value would stay in the chain for every member to read, so nothing was \
         sent; store it with `quipu private put`, or under /v1/private of the gateway"
    )]
    PlainValue(Namespace),
    /// The [precheck](crate::Writer::with_precheck) has found that the ledger would refuse the transaction. It was not sent.
    #[error("{}", would_fail_text(*reason, *detail, rule.as_deref()))]
    #[non_exhaustive]
    WouldFail {
        /// What the chain would record.
        reason: Reason,
        /// The precise cause, if a policy or a rule would refuse the transaction.
        detail: Option<Detail>,
        /// The rule and its message.
        rule: Option<Box<RuleRefusal>>,
    },
}

impl RulesError {
    /// What the text of [`Self::WouldFail`] says about the outcome.
    #[doc(hidden)] // For the command line.
    pub const NOT_SENT: &'static str = "nothing was sent, because the ledger would refuse it";
}

fn would_fail_text(reason: Reason, detail: Option<Detail>, rule: Option<&RuleRefusal>) -> String {
    const OUTCOME: &str = RulesError::NOT_SENT;
    match (rule, detail) {
        (Some(rule), _) => rule.error_text(OUTCOME),
        (None, Some(detail)) => format!("{OUTCOME}: {detail}"),
        (None, None) => format!("{OUTCOME}: {reason}"),
    }
}

impl RuleRefusal {
    /// The rule that `text` names, still without its message. `None` unless the detail is `rule_failed`.
    #[doc(hidden)] // For the HTTP API of `quipu-node`.
    #[must_use]
    pub fn named_by(text: DetailText, outcome: Outcome, operations: &[Operation]) -> Option<Self> {
        let failed = match outcome {
            Outcome::Failed(Reason::RequirementFailed { operation }) => {
                operations.get(usize::try_from(operation).ok()?)
            }
            _ => None,
        };
        Some(Self {
            namespace: text.namespace.or_else(|| failed.map(Operation::namespace).cloned()),
            name: text.rule.filter(|_| text.detail == Detail::RuleFailed)?,
            message: None,
            error: None,
        })
    }

    /// The text of an error. It begins with the message, which is what an application's user can act on. A rule
    /// that has run out of steps has not found what its message says, so that text begins with the cause.
    pub(crate) fn error_text(&self, outcome: impl fmt::Display) -> String {
        if self.error.as_deref().and_then(cel::error_code) == Some(cel::BUDGET_EXHAUSTED) {
            return format!("{outcome}: {}", Self { message: None, ..self.clone() });
        }
        let mut rule = self.clone();
        match rule.message.take().filter(|message| !message.is_empty()) {
            Some(message) => format!("{} ({rule}; {outcome})", escape_inline(message.as_bytes())),
            None => format!("{outcome}: {rule}"),
        }
    }
}

impl From<&Refusal> for RuleRefusal {
    fn from(refusal: &Refusal) -> Self {
        Self {
            namespace: Some(refusal.namespace.clone()),
            name: refusal.rule.name.clone(),
            message: Some(refusal.rule.message.clone()),
            error: None,
        }
    }
}

impl fmt::Display for RuleRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(error) = &self.error {
            write!(f, "evaluation error ({}) in ", escape_inline(error.as_bytes()))?;
        }
        write!(f, "rule '{}'", self.name)?;
        if let Some(namespace) = &self.namespace {
            write!(f, " of namespace {namespace}")?;
        }
        match self.message.as_deref() {
            None | Some("") => Ok(()),
            Some(message) => write!(f, ": {}", escape_inline(message.as_bytes())),
        }
    }
}

impl Client {
    /// Reads the rules of a namespace, now or after the block `at`. The list is empty if it has none. The read is
    /// linearizable, and works with nodes of every release.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn rules(
        &self,
        namespace: &Namespace,
        at: Option<Height>,
        timeout: Duration,
    ) -> Result<RuleList, ReadError> {
        let list = self.read_rules(namespace, at, timeout).await?;
        if at.is_none() {
            self.0.rules.note_privacy(namespace, &list);
        }
        Ok(list)
    }

    async fn read_rules(
        &self,
        namespace: &Namespace,
        at: Option<Height>,
        timeout: Duration,
    ) -> Result<RuleList, ReadError> {
        let Some(record) = self.rules_record(namespace, at, timeout).await? else {
            return Ok(RuleList::default());
        };
        // At level 0 the record can be ordinary data, if the membership has listed the system namespace.
        if self.level(timeout).await? < Level::RULES {
            return Ok(RuleList::default());
        }
        RuleList::decode(&record).map_err(|_| ReadError::Mismatch)
    }

    /// The chain's level, also from nodes of a release without levels.
    async fn level(&self, timeout: Duration) -> Result<Level, ReadError> {
        match self.governance(timeout).await {
            Err(ReadError::Client(ClientError::Protocol { .. })) => Ok(Level::INITIAL),
            read => Ok(read?.level),
        }
    }

    /// The record is never deleted, so this needs its history, which may be pruned, only if it has changed since `at`.
    async fn rules_record(
        &self,
        namespace: &Namespace,
        at: Option<Height>,
        timeout: Duration,
    ) -> Result<Option<Vec<u8>>, ReadError> {
        let system = system_namespace();
        let key = RuleList::key(namespace);
        let (mut entry, executed) = self.read_entry(&system, &key, None, timeout).await?;
        let wanted = at.unwrap_or(executed);
        if wanted > executed {
            return Err(ReadError::NotExecuted { wanted, executed });
        }
        if entry.as_ref().is_some_and(|entry| entry.version.height > wanted) {
            (entry, _) = self.read_entry(&system, &key, at, timeout).await?;
        }
        Ok(entry.map(|entry| entry.value))
    }

    /// Like [`Self::detail`], and also returns the rule if one refused the transaction, which has these `operations`.
    ///
    /// # Errors
    /// [`ReadError`].
    pub async fn refusal(
        &self,
        status: &TransactionStatus,
        operations: &[Operation],
        timeout: Duration,
    ) -> Result<(Option<Detail>, Option<RuleRefusal>), ReadError> {
        let Some(text) = self.failure_text(status, timeout).await? else {
            return Ok((None, None));
        };
        let detail = text.detail;
        let mut rule = RuleRefusal::named_by(text, status.outcome, operations);
        if let Some(rule) = &mut rule {
            rule.message = Box::pin(self.rule_message(rule, status.version.height, timeout)).await;
        }
        Ok((Some(detail), rule))
    }

    /// The error with which `rule` refuses these operations now. A refused transaction has changed nothing, so this is
    /// normally the error that it had. Unlike [`Self::explain_rules`], this needs neither a block nor any history.
    pub(crate) async fn rule_error(
        &self,
        rule: &RuleRefusal,
        sender: PublicKey,
        operations: &[Operation],
        memo: &[u8],
        timeout: Duration,
    ) -> Option<String> {
        let timeout = timeout.min(MESSAGE_TIMEOUT);
        if !self.0.rules.may_have(rule) {
            self.forget_rules();
        }
        let overrides = BTreeMap::new();
        let trial = Box::pin(self.try_rules_with_memo(sender, operations, memo, None, &overrides, timeout));
        let run = tokio::time::timeout(timeout, trial).await.ok()?.ok()?;
        // With other reads this is another evaluation, whose error could quote a value that the sender may not see.
        let has_same_reads = run.requires(0).next().is_none();
        let refusal = run.refusal.filter(|_| has_same_reads)?;
        let is_same = refusal.rule.name == rule.name && rule.namespace.as_ref() == Some(&refusal.namespace);
        refusal.error.filter(|_| is_same)
    }

    /// The message of a rule that refused a write in the block at `height`.
    pub(crate) async fn rule_message(&self, rule: &RuleRefusal, height: Height, timeout: Duration) -> Option<String> {
        let read = self.rules_record(rule.namespace.as_ref()?, height.previous(), timeout.min(MESSAGE_TIMEOUT));
        let list = RuleList::decode(&read.await.ok()??).ok()?;
        Some(list.find(&rule.name)?.message.clone())
    }
}
