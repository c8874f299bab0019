//! The path of a write: read its body, parse it, check its scope, plan it, and hand it to `delivery`.

mod certified;
mod private;
mod request;
pub(crate) mod routes;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody as _};
use axum::extract::{FromRequest, FromRequestParts as _, Request};
use axum::http::header::EXPECT;
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use quipu_client::linked::Shards;
use quipu_client::protocol::Consistency;
use quipu_ledger::codec;
use quipu_ledger::limits::{MAX_MEMO_BYTES, MAX_TRANSACTION_BYTES};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Policy;
use quipu_node::api::http::Params;
use quipu_node::server::{
    BodyFormat, CurrentAccess, MemoryReservation, Problem, RequestIds, TOO_LARGE, body_format, read_body,
};

use self::request::Envelope;
use crate::auth::Caller;
use crate::config::Access;
use crate::delivery::{Amend, Fingerprint, fingerprint, payment_id};
use crate::lockout::require_member;
use crate::member::Member;
use crate::own_part::OwnPart;
use crate::planner::{Draft, PlanOptions, Planned};
use crate::reply::{Reply, unavailable};
use crate::scope;
use crate::state::Gateway;

/// How long the gateway discards the body of a refused request.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a write is planned, if the state keeps changing before it is executed.
const MAX_PLANS: usize = 3;

/// What is to be signed.
#[derive(Default)]
pub(crate) struct Write {
    pub(crate) operations: Vec<Operation>,
    pub(crate) memo: Vec<u8>,
    /// The client of the sharded namespace among those of the operations.
    pub(crate) shards: Option<Shards>,
    /// See [`Planned::origins`].
    pub(crate) origins: Vec<Option<u32>>,
    /// The salted hash of the private value that it puts.
    pub(crate) hash: Option<String>,
    /// Whether the operations end with those of a marker.
    pub(crate) is_marked: bool,
    /// Whether the operations declare all keys that rules may read, so that the client must add none.
    pub(crate) has_reads: bool,
    /// Whether nothing may be sent that the ledger would refuse.
    pub(crate) prechecks: bool,
    /// See [`Draft::warnings`].
    pub(crate) warnings: Vec<String>,
}

/// An authenticated request to a write route, with its body.
pub(crate) struct WriteRequest {
    gateway: Gateway,
    caller: Caller,
    params: Params,
    body: Vec<u8>,
    /// When the body was complete.
    received_at: Instant,
    parts: Parts,
    must_certify: bool,
    prechecks: bool,
    _memory: MemoryReservation,
}

/// How a route reads its request.
type Decode = fn(&WriteRequest, BodyFormat) -> Result<Envelope<'_>, Problem>;

impl FromRequest<Gateway> for WriteRequest {
    type Rejection = Problem;

    async fn from_request(request: Request, gateway: &Gateway) -> Result<Self, Problem> {
        let (mut parts, body) = request.into_parts();
        let (caller, body, memory) = authenticate_and_read(gateway, &mut parts, body).await?;
        caller.refuse_hosted("so it signs for itself, and sends the bytes to POST /v1/transactions")?;
        caller.count_write(body.len().saturating_add(parts.uri.path_and_query().map_or(0, |it| it.as_str().len())))?;
        let mut params = Params::from_request_parts(&mut parts, gateway).await?;
        let wait = params.take_choice("wait", &[("committed", false), ("certified", true)])?;
        let prechecks = params.take_parsed("precheck")?.unwrap_or(false);
        Ok(Self {
            gateway: gateway.clone(),
            parts,
            caller,
            params,
            body,
            received_at: Instant::now(),
            must_certify: wait.unwrap_or(false),
            prechecks,
            _memory: memory,
        })
    }
}

/// The sender and the body of a request, and the memory that is reserved for that.
pub(crate) async fn authenticate_and_read(
    gateway: &Gateway,
    parts: &mut Parts,
    body: Body,
) -> Result<(Caller, Vec<u8>, MemoryReservation), Problem> {
    let caller = match Caller::from_request_parts(parts, gateway).await {
        Ok(caller) => caller,
        Err(problem) => return Err(refuse_unread(parts, body, problem).await),
    };
    let mut memory = gateway.listener.reserve(parts);
    let body = receive(parts, body, gateway.settings.max_body_bytes, &mut memory).await?;
    Ok((caller, body, memory))
}

async fn receive(parts: &Parts, body: Body, limit: usize, memory: &mut MemoryReservation) -> Result<Vec<u8>, Problem> {
    let declared = body.size_hint().lower();
    if usize::try_from(declared).is_ok_and(|declared| declared <= limit) {
        return read_body(body, limit, memory).await;
    }
    let text = format!("the body has {declared} bytes, and the limit is {limit}");
    Err(refuse_unread(parts, body, Problem::new(TOO_LARGE, text)).await)
}

/// Discards the body, and returns `problem`. Otherwise the connection would close, and a client that is still sending
/// would see a reset instead of the answer.
async fn refuse_unread(parts: &Parts, body: Body, problem: Problem) -> Problem {
    if !parts.headers.contains_key(EXPECT) {
        let discard = body.into_data_stream().all(|chunk| std::future::ready(chunk.is_ok()));
        let _timed_out = tokio::time::timeout(DISCARD_TIMEOUT, discard).await;
    }
    problem
}

impl WriteRequest {
    async fn run(self, decode: Decode) -> Result<Response, Problem> {
        let gateway = self.gateway.clone();
        // Boxed here, because Tokio copies a task's future several times.
        gateway.detach(&self.caller.clone(), async move { Box::pin(self.execute(decode)).await }).await
    }

    async fn execute(&self, decode: Decode) -> Result<Response, Problem> {
        self.params.reject_unknown()?;
        let format = body_format(&self.parts.headers)?;
        let envelope = decode(self, format)?;
        let caller = &self.caller;
        let headers = &self.parts.headers;
        let memo = envelope.memo.unwrap_or_default().into_bytes();
        if memo.len() > MAX_MEMO_BYTES {
            return Err(Problem::invalid(format!("`memo` has more than {MAX_MEMO_BYTES} bytes")));
        }
        let member = self.gateway.member(caller, self.received_at).await?;
        let mut draft = member.planner.parse(envelope.source, &envelope.namespace).map_err(Problem::invalid)?;
        // This includes requires: one reveals a value, and in an intent it locks its key.
        let namespaces = draft.namespaces();
        if let Some(part) = self.own_part(&member).await? {
            Box::pin(part.restrict_steps(draft.steps_mut().ok_or_else(|| part.foreign())?)).await?;
        } else {
            for namespace in &namespaces {
                // A refused request has no planned keys, so its line in the access log names the namespace.
                let note = |_: &Problem| CurrentAccess::note(|line| line.set_target("namespace", namespace.as_str()));
                scope::require(&member, caller, Access::Write, namespace).await.inspect_err(note)?;
            }
        }
        let request = fingerprint(self.params.path(), format == BodyFormat::Json, &self.body);
        let default_id = |index| payment_id(caller.id(), headers, index);
        let plan = || {
            let options = PlanOptions {
                owned: Vec::new(),
                owner: envelope.owner.clone(),
                default_id: &default_id,
                has_memo: !memo.is_empty(),
            };
            plan(&member, self, &*draft, &namespaces, options, memo.clone())
        };
        let (reply, is_replay) = self.deliver(&member, &namespaces, request, |reply, _| reply, plan).await?;
        self.respond(&member, reply, is_replay).await
    }

    async fn own_part(&self, member: &Arc<Member>) -> Result<Option<OwnPart>, Problem> {
        let part = OwnPart::of(&self.caller, member, self.received_at).await;
        if part.is_err() {
            // No node gives a revoked key its name, and that is no reason to retry.
            self.require_member(member).await?;
        }
        part
    }

    async fn require_member(&self, member: &Arc<Member>) -> Result<(), Problem> {
        let gateway = self.gateway.clone();
        let caller = self.caller.clone();
        Box::pin(require_member(gateway, caller, Arc::clone(member), Consistency::Linearizable, self.received_at)).await
    }

    /// Returns the reply, and whether it is that of an earlier request. `plan` relies on the layouts of `namespaces`.
    async fn deliver<F: Future<Output = Result<Write, Problem>>>(
        &self,
        member: &Arc<Member>,
        namespaces: &BTreeSet<Namespace>,
        request: Fingerprint,
        amend: Amend,
        plan: impl Fn() -> F,
    ) -> Result<(Reply, bool), Problem> {
        if self.must_certify && !member.ledgers.first().genesis.membership().parameters.certificates {
            return Err(Problem::invalid("wait=certified needs a network with certificates"));
        }
        let caller = self.caller.id();
        let headers = &self.parts.headers;
        let part = self.own_part(member).await?;
        let mut retries = 1..MAX_PLANS;
        loop {
            // Pinned here, so that the futures below hold a reference to it instead of a copy each.
            let plan = pin!(async {
                let write = plan().await?;
                match &part {
                    Some(part) => Box::pin(part.restrict_write(write)).await,
                    None => Ok(write),
                }
            });
            let delivery = (self.gateway.deliveries).run(caller, headers, request, amend, member, plan);
            let (reply, is_replay) = delivery.await.unwrap_or_else(|problem| (problem.into(), false));
            member.record_write(namespaces, reply.status == StatusCode::OK);
            if !is_replay && member.rotation.explains(&reply) {
                return Err(unavailable("the member's key was rotated during this request"));
            }
            // The ledger has not seen this request, so it has had no chance to refuse a revoked key.
            if is_replay || reply.is_own_refusal() {
                self.require_member(member).await?;
            }
            if !reply.needs_new_plan() || retries.next().is_none() {
                return Ok((reply, is_replay));
            }
        }
    }

    async fn respond(&self, member: &Member, mut reply: Reply, is_replay: bool) -> Result<Response, Problem> {
        RequestIds::current().set_transaction(|| reply.field("id").as_str().map(str::to_owned));
        CurrentAccess::note(|line| {
            if let Some(id) = reply.field("id").as_str() {
                line.set_target("id", id);
            }
        });
        if self.must_certify {
            reply = Box::pin(certified::verify(&member.ledgers, reply)).await?;
        }
        let mut response = reply.into_response();
        if is_replay {
            response.headers_mut().insert("idempotent-replayed", HeaderValue::from_static("true"));
        }
        Ok(response)
    }
}

async fn plan(
    member: &Member,
    request: &WriteRequest,
    draft: &dyn Draft,
    namespaces: &BTreeSet<Namespace>,
    mut options: PlanOptions<'_>,
    memo: Vec<u8>,
) -> Result<Write, Problem> {
    let mut shards = None::<Shards>;
    for namespace in namespaces {
        let layout = member.layout(namespace, Access::Write).await?;
        if layout.policy == Some(Policy::Owned) {
            options.owned.push(namespace.clone());
        }
        if let Some(other) = layout.shards.and_then(|found| shards.replace(found)) {
            return Err(Problem::invalid(format!(
                "a request can use only one sharded namespace, but '{}' and '{namespace}' are both sharded",
                other.namespace()
            )));
        }
    }
    let Planned { operations, origins } = draft.plan(options).await?;
    CurrentAccess::note(|line| {
        for operation in &operations {
            line.add_key(operation.namespace().as_str(), operation.key());
        }
    });
    if let Some(markers) = member.markers() {
        markers.protect(&operations)?;
    }
    scope::protect_private_records(member, &request.caller, request.received_at, &operations).await?;
    let bytes = codec::encode(&operations).len();
    if bytes > MAX_TRANSACTION_BYTES {
        let text = format!("the operations have {bytes} bytes, and a transaction at most {MAX_TRANSACTION_BYTES}");
        return Err(Problem::new(TOO_LARGE, text));
    }
    let prechecks = request.prechecks;
    let warnings = draft.warnings();
    Ok(Write { operations, memo, shards, origins, prechecks, warnings, ..Write::default() })
}
