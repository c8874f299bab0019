//! The answers to writes: 200 if applied, 422 if the ledger refused, and 409 or 503 if the caller should retry.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quipu_client::linked::{LinkedError, Written};
use quipu_client::protocol::{CloseCode, Rejection, Unavailable};
use quipu_client::rules::{RuleRefusal, RulesError};
use quipu_client::{ClientError, ReadError, SignedWrite, WriteError};
use quipu_crypto::id::TransactionId;
use quipu_ledger::asset::{AssetAction, FoundInstruction, instructions_in};
use quipu_ledger::operation::Version;
use quipu_ledger::policy::Detail;
use quipu_ledger::result::Reason;
use quipu_node::server::{Digest, Number, Problem, ProblemType, TOO_LARGE};
use serde::Serialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

use crate::auth::FORBIDDEN;
use crate::planner::PlanError;
use crate::write::Write;

const RETRY_MS: u64 = 1000;
const RETRY_HINT: &str = "retry after the time in Retry-After; for a write, send the same Idempotency-Key";
/// The code for a failed condition that the gateway has added to the caller's operations.
const OUTDATED: &str = "conflict";
/// Refusals that a retry can overcome. The gateway routes keys itself, so `NotRouted` shows an outdated cache.
const TEMPORARY: [Detail; 4] = [Detail::Locked, Detail::WrongShard, Detail::NotRouted, Detail::IntentExpired];

pub(crate) const PLAIN_VALUE: &str = "plain_value";
/// What `first_outcome` shows of a reply. The other fields may describe namespaces that the caller has since lost.
const OUTCOME_FIELDS: [&str; 6] = ["code", "id", "height", "position", "intent", "shard"];

const KEY_REUSED: ProblemType = (
    "idempotency_key_reused",
    StatusCode::UNPROCESSABLE_ENTITY,
    "The Idempotency-Key belongs to another request",
    "`first_outcome` shows what became of the first request; repeat that unchanged, or use a new key for a new request",
);
const UNAVAILABLE: ProblemType =
    ("unavailable", StatusCode::SERVICE_UNAVAILABLE, "Temporarily unavailable", RETRY_HINT);
const OUTCOME_UNKNOWN: ProblemType = (
    "outcome_unknown",
    StatusCode::SERVICE_UNAVAILABLE,
    "The outcome is not known yet",
    "retry with the same Idempotency-Key; without one, look the id up, because a retry could be applied as well",
);
const NO_SIGNATURE: &str = "the caller's key gave no signature";
const NO_HANDSHAKE: &str = "the caller's key gave no signature for a connection";
pub(crate) const SIGNER_UNAVAILABLE: ProblemType = (
    "signer_unavailable",
    StatusCode::SERVICE_UNAVAILABLE,
    "The member key cannot be used",
    "the gateway's log has the cause; retry when its operator has repaired the key file or the ssh-agent",
);

/// A write that was applied.
#[derive(Default, Serialize, ToSchema)]
pub(crate) struct WriteResult {
    /// Always `applied`.
    status: &'static str,
    /// The transaction's id. Null for an intent, and for an earlier payment whose block has been pruned.
    id: Option<Digest>,
    height: Option<Number>,
    /// The index of the transaction in its block.
    position: Option<Number>,
    /// Whether the gateway has verified a receipt, as `wait=certified` asks.
    certified: bool,
    /// Whether an earlier transaction had made the same instructions under the same ids. `id` then names that one.
    already: bool,
    /// In a sharded namespace: the shard that applied the transaction, or decided the intent.
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<String>,
    /// The intent that applied the operations, if their keys are on several shards.
    #[serde(skip_serializing_if = "Option::is_none")]
    intent: Option<Digest>,
    /// For the put of a private value, what the chain holds: `sha256:` and a salted hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    hash: Option<String>,
    /// For the erasure of a private value, the key that is erased.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// For the erasure of a private value, the number of files that this request has deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<Number>,
    /// What the write has not achieved, or has caused besides, such as a revocation that has ended no allowance.
    #[serde(skip_serializing_if = "Option::is_none")]
    warnings: Option<Vec<String>>,
}

/// A problem, with what is known about the transaction.
#[derive(Serialize, ToSchema)]
pub(crate) struct Refusal {
    #[serde(flatten)]
    problem: Problem,
    /// The transaction's id, if one was sent.
    id: Option<Digest>,
    /// The intent's id, if the keys are on several shards.
    intent: Option<Digest>,
    /// The shard to which the transaction was sent.
    shard: Option<String>,
    /// The reason that the chain records. `code` is more precise.
    reason: Option<&'static str>,
    /// The index, from 0, of the request's operation that failed.
    failed_operation: Option<Number>,
    /// The `namespace`, `name` and `message` of the rule that refused the write, and its `error` if it gave no verdict.
    #[schema(value_type = Option<Object>)]
    rule: Option<RuleRefusal>,
    /// With `idempotency_key_reused`: the first request's `status`, which is `applied`, `refused` or `unknown`, and its
    /// `code`, `id`, `height`, `position`, `intent` and `shard` if it has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    first_outcome: Option<Map<String, Value>>,
}

/// An answer in the form in which it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    /// `origins` has, for each operation of the transaction, its index in the request.
    pub(crate) fn of(result: &Result<Written, LinkedError>, origins: &[Option<u32>], is_sharded: bool) -> Self {
        let mut view = WriteResult { status: "applied", ..WriteResult::default() };
        match result {
            Ok(Written::Transaction(ledger, applied)) => {
                view.id = applied.id.map(Digest::from);
                view.already = applied.repeated;
                view.height = Some(applied.version.height.into());
                view.position = Some(applied.version.position.into());
                view.shard = is_sharded.then(|| ledger.name.clone());
            }
            Ok(Written::Intent(home, id)) => {
                view.shard = Some(home.name.clone());
                view.intent = Some((*id).into());
            }
            Ok(_) => {}
            Err(error) => {
                let refusal = Refusal::of(error, origins, is_sharded);
                return Self::json(refusal.problem.status(), &refusal);
            }
        }
        Self::json(StatusCode::OK.as_u16(), &view)
    }

    /// The reply to a write that a marker shows to be applied.
    pub(crate) fn applied(id: Option<TransactionId>, version: Version, hash: Option<String>) -> Self {
        let view = WriteResult {
            status: "applied",
            id: id.map(Digest::from),
            height: Some(version.height.into()),
            position: Some(version.position.into()),
            hash,
            ..WriteResult::default()
        };
        Self::json(StatusCode::OK.as_u16(), &view)
    }

    /// The reply to a write that may have been sent.
    pub(crate) fn unsettled(write: &SignedWrite) -> Self {
        let mut refusal = Refusal::from(unknown("the write has been signed"));
        match write {
            SignedWrite::Transaction(signed) => refusal.id = Some(signed.id().into()),
            SignedWrite::Intent(signed) => refusal.intent = Some(signed.intent.id().into()),
        }
        Self::json(refusal.problem.status(), &refusal)
    }

    /// The reply to a request whose key belongs to another, which got `first`.
    pub(crate) fn key_reused(detail: &str, first: &Self) -> Self {
        let status = match first.status {
            200 => "applied",
            500.. => "unknown",
            _ => "refused",
        };
        let mut outcome = first.fields();
        outcome.retain(|name, value| OUTCOME_FIELDS.contains(&name.as_str()) && !value.is_null());
        outcome.insert("status".to_owned(), status.into());
        let mut refusal = Refusal::from(Problem::new(KEY_REUSED, detail));
        refusal.first_outcome = Some(outcome);
        Self::json(refusal.problem.status(), &refusal)
    }

    pub(crate) fn is_key_reused(&self) -> bool {
        self.field("code") == KEY_REUSED.0
    }

    /// Whether this refusal tells something about the ledger, although no node has judged a signature for it.
    pub(crate) fn is_own_refusal(&self) -> bool {
        self.status == StatusCode::UNPROCESSABLE_ENTITY
            && self.field("id").is_null()
            && self.field("first_outcome").get("status").is_none_or(|status| status != "unknown")
    }

    /// Makes a final refusal say that its key is used up, because removing the cause does not change the reply.
    pub(crate) fn with_new_key_hint(self) -> Self {
        if self.status != StatusCode::OK
            && let Value::String(hint) = self.field("hint")
            && !hint.contains("Idempotency-Key")
        {
            let hint = format!("{hint}; then use a new Idempotency-Key, because this one keeps this answer");
            return self.with_field("hint", hint.into());
        }
        self
    }

    /// If `write` has failed because an allowance changed after it was read, says how to win against steady draws.
    pub(crate) fn with_grant_hint(self, write: &Write) -> Self {
        if self.status != StatusCode::UNPROCESSABLE_ENTITY || self.field("code") != "requirement_failed" {
            return self;
        }
        let failed = self.field("failed_operation").as_str().and_then(|index| index.parse::<u32>().ok());
        let has_failed = |index: u32| {
            let origin = usize::try_from(index).ok().and_then(|index| *write.origins.get(index)?);
            origin.is_some() && origin == failed
        };
        let is_grant = |found: &FoundInstruction| matches!(found.instruction.action, AssetAction::Allow { .. });
        if !instructions_in(&write.operations).iter().any(|found| is_grant(found) && has_failed(found.operation)) {
            return self;
        }
        let hint = "the allowance changed after the gateway had read it; `revoke` it, which no draw can prevent, read \
                    the statement, and then `allow` the rest, each with a new Idempotency-Key";
        self.with_field("hint", hint.into())
    }

    /// If `write` has failed because a rule has changed since its reads were declared, asks for a new plan.
    pub(crate) fn with_outdated_reads(self, write: &Write) -> Self {
        if !write.has_reads || self.field("code") != Detail::UndeclaredRead.code() {
            return self;
        }
        conflict(OUTDATED, "the keys that a rule reads changed after the write was planned".to_owned()).into()
    }

    fn fields(&self) -> Map<String, Value> {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    /// A field of the body, or null.
    pub(crate) fn field(&self, name: &str) -> Value {
        self.fields().remove(name).unwrap_or_default()
    }

    pub(crate) fn with_field(self, name: &str, value: Value) -> Self {
        let mut fields = self.fields();
        fields.insert(name.to_owned(), value);
        Self::json(self.status, &fields)
    }

    /// Adds the warnings of its plan to the reply to an applied write.
    pub(crate) fn with_warnings(self, warnings: Vec<String>) -> Self {
        if warnings.is_empty() { self } else { self.with_field("warnings", warnings.into()) }
    }

    /// Whether the write has failed only because its plan was outdated. Delivery verifies a failure before it replies.
    pub(crate) fn needs_new_plan(&self) -> bool {
        self.status == StatusCode::CONFLICT
            && serde_json::from_slice::<Value>(&self.body).is_ok_and(|problem| {
                let code = problem.get("code").and_then(Value::as_str);
                code == Some(OUTDATED) || code == Some(Detail::NotRouted.code())
            })
    }

    /// Whether the key has failed to sign the transaction. A failed handshake has the same code, but its transaction is
    /// stored, and a repeat of the request sends it.
    pub(crate) fn is_unsigned(&self) -> bool {
        self.field("detail") == NO_SIGNATURE
    }

    pub(crate) fn json(status: u16, view: &impl Serialize) -> Self {
        let body = serde_json::to_vec(view).unwrap_or_default();
        Self { status, body }
    }
}

impl From<Problem> for Reply {
    fn from(problem: Problem) -> Self {
        Self::json(problem.status(), &problem)
    }
}

impl IntoResponse for Reply {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let kind = if status.is_success() { "application/json" } else { "application/problem+json" };
        let lacks_scope = status == StatusCode::FORBIDDEN && self.field("code") == FORBIDDEN.0;
        let mut response =
            (status, [(header::CONTENT_TYPE, HeaderValue::from_static(kind))], self.body).into_response();
        if lacks_scope {
            let challenge = HeaderValue::from_static(Problem::SCOPE_CHALLENGE);
            response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
        }
        if matches!(status, StatusCode::CONFLICT | StatusCode::SERVICE_UNAVAILABLE) {
            response.headers_mut().insert(header::RETRY_AFTER, (RETRY_MS / 1000).into());
        }
        response
    }
}

impl From<Problem> for Refusal {
    fn from(problem: Problem) -> Self {
        Self {
            problem,
            id: None,
            intent: None,
            shard: None,
            reason: None,
            failed_operation: None,
            rule: None,
            first_outcome: None,
        }
    }
}

impl Refusal {
    fn of(error: &LinkedError, origins: &[Option<u32>], is_sharded: bool) -> Self {
        let (shard, id, reason) = match error {
            LinkedError::Write(
                shard,
                WriteError::Failed { id, reason, .. } | WriteError::RuleFailed { id, reason, .. },
            ) => (Some(shard), Some(*id), Some(*reason)),
            LinkedError::Write(shard, WriteError::Unsettled(signed)) => (Some(shard), Some(signed.id()), None),
            // In an intent the index counts within one leg, so this leaves `LinkedError::Rules` out.
            LinkedError::Write(shard, _) if foreseen_reason(error).is_some() => {
                (Some(shard), None, foreseen_reason(error))
            }
            _ => (None, None, None),
        };
        let index = match reason {
            Some(Reason::NotPermitted { operation } | Reason::RequirementFailed { operation }) => {
                usize::try_from(operation).ok()
            }
            _ => None,
        };
        let origin = index.and_then(|index| *origins.get(index)?);
        // A claim, a guard or a declared read has failed because the state changed after the write was planned.
        let is_outdated =
            matches!(reason, Some(Reason::RequirementFailed { .. })) && error.detail().is_none() && origin.is_none();
        Self {
            problem: if is_outdated { conflict(OUTDATED, error.to_string()) } else { problem(error) },
            id: id.map(Digest::from),
            intent: match error {
                LinkedError::InDoubt(id, _) | LinkedError::Aborted(id, _) | LinkedError::RuleFailed(id, _) => {
                    Some((*id).into())
                }
                _ => None,
            },
            shard: shard.filter(|_| is_sharded).cloned(),
            reason: reason.map(Reason::code),
            failed_operation: origin.map(Number::from),
            rule: error.rule().cloned(),
            first_outcome: None,
        }
    }
}

pub(crate) fn unavailable(detail: impl Into<String>) -> Problem {
    Problem::new(UNAVAILABLE, detail).with_retry_after(RETRY_MS)
}

pub(crate) fn unknown(detail: impl Into<String>) -> Problem {
    Problem::new(OUTCOME_UNKNOWN, detail).with_retry_after(RETRY_MS)
}

fn conflict(code: &'static str, detail: String) -> Problem {
    let title = "The write conflicts with a concurrent change";
    Problem::new((code, StatusCode::CONFLICT, title, RETRY_HINT), detail).with_retry_after(RETRY_MS)
}

pub(crate) fn refused(code: &'static str, detail: String) -> Problem {
    if TEMPORARY.map(Detail::code).contains(&code) {
        return conflict(code, detail);
    }
    let hint = if code == Detail::IdUsed.code() {
        "an earlier request with this id or Idempotency-Key was applied; check it first, as a new one could pay twice"
    } else {
        "nothing was changed; remove the cause, and send the request with a new Idempotency-Key"
    };
    let title = "The ledger refuses the write";
    Problem::new((code, StatusCode::UNPROCESSABLE_ENTITY, title, hint), detail)
}

/// The reason that the chain would record, if a precheck has held the write back.
pub(crate) fn foreseen_reason(error: &LinkedError) -> Option<Reason> {
    match error {
        LinkedError::Write(_, WriteError::Rules(RulesError::WouldFail { reason, .. }))
        | LinkedError::Rules(_, RulesError::WouldFail { reason, .. }) => Some(*reason),
        _ => None,
    }
}

/// Like [`refused`], for a write that a precheck has held back. Its key is not used up.
fn held_back(code: &'static str, detail: String) -> Problem {
    if TEMPORARY.map(Detail::code).contains(&code) {
        return conflict(code, detail);
    }
    let hint = "remove the cause, and send the request again with the same Idempotency-Key";
    Problem::new((code, StatusCode::UNPROCESSABLE_ENTITY, "The ledger would refuse the write", hint), detail)
}

/// The problem for an error of the client.
pub(crate) fn problem(error: &LinkedError) -> Problem {
    let text = error.to_string();
    match error {
        LinkedError::Write(_, WriteError::Failed { reason, .. } | WriteError::RuleFailed { reason, .. }) => {
            refused(error.detail().map_or(reason.code(), Detail::code), text)
        }
        // A require has the same code whether or not its transaction spans shards.
        LinkedError::Aborted(_, Some(Detail::ConditionFailed)) => refused("requirement_failed", text),
        LinkedError::Aborted(..) | LinkedError::RuleFailed(..) => {
            refused(error.detail().unwrap_or(Detail::IntentExpired).code(), text)
        }
        LinkedError::NotLinked(..) => refused(Detail::NotLinked.code(), text),
        LinkedError::Write(_, WriteError::Unsettled(_)) | LinkedError::InDoubt(..) => unknown(text),
        // The gateway chooses the expiry, so the caller has nothing to correct.
        LinkedError::Write(_, WriteError::Rejected(Rejection::Expired { .. } | Rejection::ExpiryTooFar { .. })) => {
            unavailable(text)
        }
        LinkedError::Write(_, WriteError::Rejected(rejection)) => rejection.clone().into(),
        LinkedError::TooLarge => Problem::new(TOO_LARGE, text),
        LinkedError::Write(_, WriteError::Unsigned(_)) | LinkedError::Intent(_) => Problem::invalid(text),
        LinkedError::Write(_, WriteError::Signer(_)) => signer_failed(&text, NO_SIGNATURE),
        LinkedError::Read(_, cause) | LinkedError::Write(_, WriteError::Request(cause)) => read_problem(cause, text),
        LinkedError::Rules(_, cause) | LinkedError::Write(_, WriteError::Rules(cause)) => match cause {
            RulesError::Read(cause) => read_problem(cause, text),
            RulesError::UnknownSender(_) | RulesError::WouldFail { reason: Reason::UnknownMember, .. } => {
                Rejection::UnknownMember.into()
            }
            RulesError::WouldFail { reason, detail, .. } => held_back(detail.map_or(reason.code(), Detail::code), text),
            RulesError::OtherShard(..) => refused("read_on_other_shard", text),
            RulesError::PlainValue(_) => refused(PLAIN_VALUE, text),
            _ => refused(Detail::UndeclaredRead.code(), text),
        },
        _ => unavailable(text),
    }
}

fn read_problem(error: &ReadError, text: String) -> Problem {
    match error {
        ReadError::Client(ClientError::Refused { code: CloseCode::Stranger, .. }) => Rejection::UnknownMember.into(),
        ReadError::Client(cause) if cause.signer_error().is_some() => signer_failed(&text, NO_HANDSHAKE),
        ReadError::Unavailable(cause @ (Unavailable::Invalid(_) | Unavailable::NotKnownHere { .. })) => {
            cause.clone().into()
        }
        _ => unavailable(text),
    }
}

fn signer_failed(error: &str, detail: &str) -> Problem {
    tracing::error!(error, "cannot sign");
    Problem::new(SIGNER_UNAVAILABLE, detail).with_retry_after(RETRY_MS)
}

impl From<PlanError> for Problem {
    fn from(error: PlanError) -> Self {
        match error {
            PlanError::Invalid(text) => Self::invalid(text),
            PlanError::Refused(code, text) => refused(code, text),
            PlanError::NotAMember => Rejection::UnknownMember.into(),
            PlanError::Unavailable(text) => unavailable(text),
        }
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::signer::{SignerError, SignerErrorKind};

    use super::*;

    #[test]
    fn a_failed_handshake_does_not_pass_for_an_unsigned_transaction() {
        let declined = SignerError::new(SignerErrorKind::Refused, "declined");
        let handshake = ClientError::Setup(format!("cannot connect: {declined}"));
        for (error, is_unsigned) in [(WriteError::Signer(declined), true), (ReadError::from(handshake).into(), false)] {
            let reply = Reply::of(&Err(LinkedError::Write(String::new(), error)), &[], false);
            let problem: Value = serde_json::from_slice(&reply.body).unwrap();
            assert_eq!(problem["code"], SIGNER_UNAVAILABLE.0);
            assert_eq!(reply.is_unsigned(), is_unsigned);
        }
    }
}
