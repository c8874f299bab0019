//! Why work on several ledgers did not complete.

use quipu_crypto::id::NetworkId;
use quipu_ledger::governance::Level;
use quipu_ledger::intent::{IntentError, IntentId};
use quipu_ledger::policy::Detail;

use crate::client::rules::{RuleRefusal, RulesError};
use crate::protocol::Unavailable;
use crate::{ClientError, ProofError, ReadError, WriteError};

/// An error of [`Ledgers`](super::Ledgers) and what builds on it. Ledgers are given by their names.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LinkedError {
    /// A read failed.
    #[error("ledger '{0}': {1}")]
    Read(String, ReadError),
    /// A transaction was not applied, or its outcome is unknown.
    #[error("{}", write_text(.0, .1))]
    Write(String, WriteError),
    /// The ledger was not given, and no given ledger has a link that says how to reach it.
    #[error("ledger {0} is not known: no ledger that was given has a link with its genesis")]
    UnknownLedger(NetworkId),
    /// The ledger has not been upgraded.
    #[error("ledger '{0}' needs protocol level {1}")]
    NotUpgraded(String, Level),
    /// The first ledger has no link to the second.
    #[error("ledger '{0}' has no link to ledger '{1}'")]
    NotLinked(String, String),
    /// The first ledger's link cannot verify the proofs of the second.
    #[error("the link of ledger '{0}' cannot verify the proofs of ledger '{1}', for example after a forced recovery")]
    LinkStopped(String, String),
    /// No certificate covered a record in time.
    #[error("ledger '{0}' has not certified its state in time")]
    NotCertified(String),
    /// The operations do not fit into an intent.
    #[error("the operations span several shards, and {0}")]
    Intent(#[from] IntentError),
    /// The intent has no decision yet, or a ledger has not carried it out. Its keys may be locked.
    #[error("intent {0} has not ended yet{cause}", cause = cause_text(.1.as_deref()))]
    InDoubt(IntentId, Option<Box<LinkedError>>),
    /// The intent for operations that span several shards was aborted, so they had no effect.
    #[error("intent {0} was aborted, and had no effect: {cause}", cause = .1.unwrap_or(Detail::IntentExpired))]
    Aborted(IntentId, Option<Detail>),
    /// A key or a value is too long for a sharded namespace.
    #[error("a sharded namespace takes keys of 1 to 1022 bytes, and values of at most 128 KiB")]
    TooLarge,
    /// No shard served a bucket before the timeout.
    #[error("no shard serves the bucket: it is being moved, or its shard does not respond or was restored")]
    NotServed,
    /// The two shards have different rings, so no bucket can move between them.
    #[error("the shards '{0}' and '{1}' have not approved the same ring")]
    RingsDiffer(String, String),
    /// The ring lists the ledger, but the namespace is not sharded there.
    #[error("ledger '{0}' is in the ring, but has not sharded the namespace yet")]
    NotJoined(String),
    /// The shard did not describe its buckets in time.
    #[error("shard '{0}' does not respond")]
    NoResponse(String),
    /// The first shard has forgotten a move to the second.
    #[error("shard '{0}' does not know that it has handed buckets to '{1}': it was restored from an older copy")]
    RolledBack(String, String),
    /// Like [`Self::Aborted`], because an application rule refused one of the operations.
    #[error("{}", .1.error_text(format_args!("intent {} was aborted, and had no effect", .0)))]
    RuleFailed(IntentId, Box<RuleRefusal>),
    /// The ledger's rules could not be evaluated, or the precheck of its part of an intent has failed.
    #[error("ledger '{0}': {1}")]
    Rules(String, RulesError),
    /// The namespace has different rules on the two shards, so no bucket moves between them.
    #[error("the shards '{0}' and '{1}' have different rules for the namespace, so no bucket moves between them")]
    RulesDiffer(String, String),
    /// No shard has received more from this one than it has sent, so its keys are the current ones.
    #[error("shard '{0}' remembers all the buckets that it has handed over, so it has none to give up")]
    NotRolledBack(String),
    /// The restored shard cannot be repaired, for this reason.
    #[error("shard '{0}' cannot give up buckets: {1}")]
    CannotGiveUp(String, String),
    /// The shard has not proven its ring and its buckets.
    #[error("shard '{0}' has not proven its buckets: {1}")]
    NotProven(String, ProofError),
    /// The shard has proven another ring or other buckets than it had just reported.
    #[error("shard '{0}' has proven other buckets than it had reported: a move is running, or a node is faulty")]
    RecordChanged(String),
    /// The shard has forgotten moves to it, which had this many buckets.
    #[error("shard '{0}' has lost the keys of {1} buckets that it had received: it was restored from an older copy")]
    LostBuckets(String, usize),
    /// An unfinished move had left this key on a shard. It was deleted since, and the mover cannot delete it there.
    #[error("an unfinished move has brought back the deleted key '{0}', which could not be deleted again: {1}")]
    KeyCameBack(String, Box<LinkedError>),
}

fn write_text(ledger: &str, error: &WriteError) -> String {
    match error {
        WriteError::RuleFailed { id, rule, .. } => {
            rule.error_text(format_args!("transaction {id} had no effect on ledger '{ledger}'"))
        }
        WriteError::Rules(RulesError::WouldFail { .. }) => error.to_string(),
        _ => format!("ledger '{ledger}': {error}"),
    }
}

fn cause_text(cause: Option<&LinkedError>) -> String {
    cause.map(|cause| format!(": {cause}")).unwrap_or_default()
}

impl LinkedError {
    /// The cause with which a ledger refused a transaction or an intent.
    #[must_use]
    pub const fn detail(&self) -> Option<Detail> {
        match self {
            Self::Write(_, WriteError::Failed { detail, .. }) | Self::Aborted(_, detail) => *detail,
            Self::Write(_, WriteError::RuleFailed { .. }) | Self::RuleFailed(..) => Some(Detail::RuleFailed),
            Self::Write(_, WriteError::Rules(RulesError::WouldFail { detail, .. }))
            | Self::Rules(_, RulesError::WouldFail { detail, .. }) => *detail,
            _ => None,
        }
    }

    /// The application rule that refused a transaction or an intent.
    #[must_use]
    pub fn rule(&self) -> Option<&RuleRefusal> {
        match self {
            Self::Write(_, WriteError::RuleFailed { rule, .. }) | Self::RuleFailed(_, rule) => Some(rule),
            Self::Write(_, WriteError::Rules(RulesError::WouldFail { rule, .. }))
            | Self::Rules(_, RulesError::WouldFail { rule, .. }) => rule.as_deref(),
            _ => None,
        }
    }

    /// Whether another attempt would fail in the same way, unless somebody changes a link, a key or a level.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        match self {
            Self::Read(_, error) | Self::Write(_, WriteError::Request(error)) => matches!(
                error,
                ReadError::Client(ClientError::Refused { .. } | ClientError::Protocol { .. } | ClientError::Setup(_))
                    | ReadError::Unavailable(Unavailable::Invalid(_))
            ),
            Self::Write(_, WriteError::Failed { detail, .. }) => matches!(
                detail,
                Some(Detail::Malformed | Detail::NotSigned | Detail::NotLinked | Detail::WrongNetwork)
                    | Some(Detail::NotSharded | Detail::NotPlanned)
            ),
            Self::Write(_, WriteError::Rejected(rejection)) => !matches!(rejection.code(), "busy" | "expired"),
            Self::Write(_, WriteError::Unsettled(_))
            | Self::NotCertified(_)
            | Self::NotProven(_, ProofError::TimedOut)
            | Self::RecordChanged(_)
            | Self::NotServed
            | Self::NotJoined(_)
            | Self::NoResponse(_) => false,
            Self::InDoubt(_, cause) => cause.as_ref().is_some_and(|cause| cause.is_permanent()),
            Self::KeyCameBack(_, cause) => cause.is_permanent(),
            _ => true,
        }
    }
}
