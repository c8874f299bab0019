//! Relays the transactions of hosted members, and their trials of rules, to the nodes.
//!
//! The gateway sends the signed bytes unchanged, and stores nothing: a transaction takes effect at most once anyway.
//! Plain writes go over QUIC, which is cheaper and is not subject to a node's limit of HTTP requests for one address. Those
//! whose answer needs a node's state, such as payments, go to its HTTP API.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{FromRequest, FromRequestParts as _, Request};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use base64ct::{Base64, Encoding as _};
use quipu_client::ClientError;
use quipu_client::protocol::{Consistency, Rejection, ResponseBody, TransactionStatus};
use quipu_client::rules::RulesError;
use quipu_crypto::id::TransactionId;
use quipu_crypto::key::PublicKey;
use quipu_ledger::asset::instructions_in;
use quipu_ledger::operation::Operation;
use quipu_ledger::result::Outcome;
use quipu_ledger::transaction::{SignedTransaction, VerifiedTransaction};
use quipu_node::api::http::Params;
use quipu_node::api::http::view::TransactionResult;
use quipu_node::server::{BodyFormat, CurrentAccess, Problem, ProblemType, RequestIds, WRONG_MEDIA_TYPE, body_format};
use serde::Deserialize;
use serde_json::{Value, json};

use super::nodes::Answer;
use super::reader::Reader;
use super::target::Target;
use super::visibility::{Visibility, operation_of, parse};
use crate::auth::{Caller, FORBIDDEN};
use crate::member::Member;
use crate::reply::{PLAIN_VALUE, refused, unavailable};
use crate::state::Gateway;
use crate::write::authenticate_and_read;
use crate::{audit, hosted, lockout, scope};

const WRONG_SENDER: ProblemType =
    ("unknown_member", StatusCode::FORBIDDEN, "The sender is not the caller's member", "sign with that member's key");

/// The largest and the default `timeout` of a node.
const MAX_WAIT_SECONDS: u64 = 30;

/// An authenticated request of a hosted member, with its body.
pub(super) struct Relayed {
    reader: Reader,
    caller: Caller,
    /// The name of the caller's member.
    name: String,
    connection: Arc<Member>,
    format: BodyFormat,
    body: Vec<u8>,
    received_at: Instant,
    /// See [`quic_timeout`].
    quic_timeout: Option<Duration>,
}

/// How long a submission with these parameters waits for its outcome. `None` if only a node's HTTP API can serve them, or
/// say what is wrong with them.
fn quic_timeout(mut params: Params) -> Option<Duration> {
    params.take_choice("wait", &[("committed", ())]).ok()?;
    let seconds = params.take_parsed("timeout").ok()?.unwrap_or(MAX_WAIT_SECONDS);
    params.reject_unknown().ok()?;
    (1..=MAX_WAIT_SECONDS).contains(&seconds).then(|| Duration::from_secs(seconds))
}

impl FromRequest<Gateway> for Relayed {
    type Rejection = Problem;

    async fn from_request(request: Request, gateway: &Gateway) -> Result<Self, Problem> {
        let (mut parts, body) = request.into_parts();
        let (caller, body, memory) = authenticate_and_read(gateway, &mut parts, body).await?;
        let format = body_format(&parts.headers)?;
        let Some(name) = caller.hosted_member().map(str::to_owned) else {
            let text = format!("only a caller with `member` signs for itself; {} can use POST /v1/apply", caller.id());
            return Err(Problem::new(FORBIDDEN, text));
        };
        let quic_timeout = quic_timeout(Params::from_request_parts(&mut parts, gateway).await?);
        let received_at = Instant::now();
        let connection = gateway.member(&caller, received_at).await?;
        let reader = Reader {
            nodes: Arc::clone(&gateway.upstreams.own),
            target: Target::new(&parts.uri, &HeaderMap::new(), false),
            visibility: Visibility::new(caller.clone(), Arc::clone(&connection)),
            is_strict: true,
            gateway: gateway.clone(),
            memory,
            _places: gateway.shares.for_read(&caller, false)?,
        };
        Ok(Self { reader, caller, name, connection, format, body, received_at, quic_timeout })
    }
}

/// The JSON form of a signed transaction.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Submission {
    transaction: String,
}

impl Relayed {
    /// `POST /v1/transactions`.
    pub(super) async fn submit(mut self) -> Result<Response, Problem> {
        self.caller.count_write(self.body.len())?;
        let transaction = self.transaction()?;
        let id = transaction.id();
        let body = transaction.body();
        let operations = &body.operations;
        RequestIds::current().set_transaction(|| Some(id.to_string()));
        CurrentAccess::note(|line| {
            line.set_target("id", id.to_string());
            operations.iter().for_each(|operation| line.add_key(operation.namespace().as_str(), operation.key()));
        });
        self.require_connecting_key().await?;
        self.require_scope(operations).await?;
        if !self.is_sender(&body.sender).await? {
            // A rotation must not turn an applied write into a refusal.
            let answer = self.reader.fetch_transaction(&id.to_string()).await?;
            return match answer.status {
                StatusCode::OK if answer.field("member") == *self.name => answer.into_response(self.reader.memory),
                status if status == StatusCode::OK || answer.field("code") == "not_found" => Err(self.wrong_sender()),
                _ => answer.into_response(self.reader.memory),
            };
        }
        scope::protect_private_records(&self.connection, &self.caller, self.received_at, operations).await?;
        let ledger = self.connection.ledgers.first();
        ledger.client.refuse_plain_values(operations, ledger.timeout).await.map_err(|error| match error {
            RulesError::PlainValue(_) => refused(PLAIN_VALUE, error.to_string()),
            _ => unavailable(error.to_string()),
        })?;
        audit::relayed(self.caller.id(), &self.name, &transaction);
        let Some(timeout) = self.quic_timeout.filter(|_| instructions_in(operations).is_empty()) else {
            return self.submit_over_http(&transaction).await;
        };
        match Box::pin(ledger.client.offer(&transaction, timeout)).await {
            Ok(ResponseBody::Executed(status)) => self.outcome(&transaction, &status).await,
            Ok(ResponseBody::Rejected(rejection)) => Err(rejection.into()),
            Ok(ResponseBody::Pending) | Err(ClientError::Unresolved { .. }) => self.pending(id),
            // No node has accepted it.
            _ => self.submit_over_http(&transaction).await,
        }
    }

    /// The answer for an executed transaction. Only a node's HTTP API explains a failure, so that gets it once more.
    async fn outcome(
        mut self,
        transaction: &SignedTransaction,
        status: &TransactionStatus,
    ) -> Result<Response, Problem> {
        if status.outcome != Outcome::Applied
            && let Ok(Some(answer)) = self.post(transaction).await
            && answer.status == StatusCode::OK
            && answer.field("status") == "failed"
        {
            return answer.into_response(self.reader.memory);
        }
        self.reader.memory.json(&TransactionResult::new(status))
    }

    async fn submit_over_http(mut self, transaction: &SignedTransaction) -> Result<Response, Problem> {
        let Some(answer) = self.post(transaction).await? else { return self.pending(transaction.id()) };
        let needed = self.connection.ledgers.first().client.nodes_needed(self.reader.nodes.own_slot(answer.node));
        let answer = if needed > 1 { answer.unconfirmed() } else { answer };
        answer.into_response(self.reader.memory)
    }

    async fn post(&mut self, transaction: &SignedTransaction) -> Result<Option<Answer>, Problem> {
        let Reader { nodes, target, memory, .. } = &mut self.reader;
        target.set_body("application/octet-stream", transaction.bytes().to_vec());
        Box::pin(nodes.submit(target, memory)).await
    }

    fn pending(self, id: TransactionId) -> Result<Response, Problem> {
        let pending = self.reader.memory.json(&json!({"id": id.to_string(), "status": "pending"}))?;
        Ok((StatusCode::ACCEPTED, pending).into_response())
    }

    /// The transaction in the body. A node limits the bad signatures from one address, so none may reach it.
    fn transaction(&mut self) -> Result<VerifiedTransaction, Problem> {
        let mut bytes = std::mem::take(&mut self.body);
        if self.format == BodyFormat::Json {
            let submission = serde_json::from_slice::<Submission>(&bytes).ok();
            let decoded = submission.and_then(|it| Base64::decode_vec(&it.transaction).ok());
            bytes = decoded.ok_or_else(|| Problem::invalid("the body must be {\"transaction\": BASE64}"))?;
        }
        let transaction = SignedTransaction::decode(bytes).map_err(|error| Rejection::Malformed(error.to_string()))?;
        transaction.verify().map_err(|_| Rejection::BadSignature.into())
    }

    /// `POST /v1/rules/try`.
    pub(super) async fn try_rules(mut self) -> Result<Response, Problem> {
        if self.format != BodyFormat::Json {
            return Err(Problem::new(WRONG_MEDIA_TYPE, "the body must be application/json"));
        }
        let request: Value =
            serde_json::from_slice(&self.body).map_err(|error| Problem::invalid(format!("invalid JSON: {error}")))?;
        if request.get("legs").is_some() {
            self.caller.refuse_hosted("and cannot try an intent")?;
        }
        let invalid = || Problem::invalid("give 'sender', and 'operations' that each have a 'namespace' and a 'key'");
        let sender =
            request.get("sender").and_then(Value::as_str).and_then(|key| key.parse().ok()).ok_or_else(invalid)?;
        self.require_scope(&operations_in(&request, "operations").ok_or_else(invalid)?).await?;
        let gateway = self.reader.gateway.clone();
        let connection = Arc::clone(&self.connection);
        // A trial reads the state, so it is refused as soon as a read would be.
        lockout::require_member(
            gateway.clone(),
            self.caller.clone(),
            connection,
            Consistency::Linearizable,
            self.received_at,
        )
        .await?;
        if !self.is_sender(&sender).await? {
            return Err(self.wrong_sender());
        }
        // The node gets what was checked, even if the body repeats a field.
        self.reader.target.set_body("application/json", request.to_string().into_bytes());
        let _turn = gateway.shares.for_trial(&self.caller).await;
        let mut answer = self.reader.nodes.fetch(&self.reader.target, &mut self.reader.memory).await?;
        let mut view = parse(&answer.body)?;
        if answer.status == StatusCode::OK {
            let reads = operations_in(&view, "reads").ok_or_else(|| unavailable("a node's answer lists no reads"))?;
            for read in &reads {
                if !scope::is_allowed(self.require_scope(std::slice::from_ref(read)).await)? {
                    return Err(scope::foreign_read(&self.caller, Some(read)));
                }
            }
        } else if answer.field("code") == "read_on_other_shard" {
            return Err(scope::foreign_read(&self.caller, None));
        } else if let Some(detail) = view.get_mut("detail") {
            *detail = "a node has refused the trial".into();
            answer.body = view.to_string().into_bytes();
        }
        answer.into_response(self.reader.memory)
    }

    /// Fails if the caller's `key` is revoked. The hosted member may be, because it still gets its earlier outcomes.
    async fn require_connecting_key(&self) -> Result<(), Problem> {
        let key = self.connection.ledgers.first().signer().public();
        if hosted::recent_members(&self.connection).is_some_and(|members| members.get(&key).is_some()) {
            return Ok(());
        }
        // A local check needs no leader.
        let connection = Arc::clone(&self.connection);
        let checked =
            lockout::require_key(&self.reader.gateway, &self.caller, connection, Consistency::Local, self.received_at);
        Box::pin(checked).await.map(drop)
    }

    async fn require_scope(&self, operations: &[Operation]) -> Result<(), Problem> {
        hosted::require_scope(&self.connection, &self.caller, operations).await
    }

    async fn is_sender(&self, sender: &PublicKey) -> Result<bool, Problem> {
        hosted::is_sender(&self.connection, &self.name, sender, self.received_at).await
    }

    fn wrong_sender(&self) -> Problem {
        Problem::new(WRONG_SENDER, format!("the sender is not the key in force of the member '{}'", self.name))
    }
}

/// The operations or the reads in the list `field`.
fn operations_in(object: &Value, field: &str) -> Option<Vec<Operation>> {
    object.get(field)?.as_array()?.iter().map(operation_of).collect()
}
