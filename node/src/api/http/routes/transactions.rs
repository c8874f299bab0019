//! Transaction routes: submit a transaction, look it up, and get its receipt.
//!
//! A transaction is submitted as the exact bytes that were signed, and is never re-encoded from JSON. Submission is
//! idempotent. If the outcome is not known in time, the response is *pending*, and the transaction may still be
//! executed.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse as _;
use base64ct::{Base64, Encoding as _};
use quipu_client::protocol::{Rejection, RequestBody, ResponseBody, TransactionStatus};
use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::limits::MAX_TRANSACTION_BYTES;
use quipu_ledger::transaction::SignedTransaction;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use utoipa::ToSchema;

use crate::api::http::block_cache::{Transaction, TransactionResult};
use crate::api::http::explanation::{self, Explanation};
use crate::api::http::params::Params;
use crate::api::http::policies::is_upgraded;
use crate::api::http::{Api, ApiResult, freshness};
use crate::mempool::admission;
use crate::protocol::responder::Responder;
use crate::server::RequestIds;
use crate::server::body::{self, BodyFormat};
use crate::server::client_limits::{ClientAddr, MemoryReservation};
use crate::server::json::{Binary, Digest};
use crate::server::problem::{NODES_NOT_READY, NOT_CERTIFIED, NOT_FOUND, Problem};
use crate::telemetry::access_log::CurrentAccess;

/// The largest and the default value of the `timeout` parameter.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// How long a submission with `wait=none` waits for a possible rejection.
const REJECTION_WAIT: Duration = Duration::from_millis(100);
/// The initial interval between lookups of a transaction that is not executed yet. It doubles up to
/// [`MAX_POLL_INTERVAL`].
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(20);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum body size in bytes: the largest transaction in base64, plus the surrounding JSON.
const MAX_BODY_BYTES: usize = MAX_TRANSACTION_BYTES / 3 * 4 + 1024;

/// The value of the `wait` parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitLevel {
    Nothing,
    Committed,
    Certified,
}

const WAIT_LEVELS: [(&str, WaitLevel); 3] =
    [("committed", WaitLevel::Committed), ("certified", WaitLevel::Certified), ("none", WaitLevel::Nothing)];

/// A signed transaction in JSON.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api::http) struct Submission {
    /// The signed bytes, in base64 with padding.
    #[schema(max_length = 349_528, content_encoding = "base64")]
    transaction: String,
}

/// A transaction whose outcome is not known yet.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct Pending {
    id: Digest,
    status: PendingStatus,
}

#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum PendingStatus {
    Pending,
}

/// Submit a signed transaction
///
/// By default, the node responds once it has executed the transaction. Submitting is idempotent: a transaction is
/// executed at most once, however often it is sent.
#[utoipa::path(
    post,
    path = "/v1/transactions",
    operation_id = "submit_transaction",
    tag = "transactions",
    params(
        ("wait" = Option<String>, Query, pattern = "^(committed|certified|none)$",
            description = "What to wait for: `committed` (default), `certified` or `none`"),
        ("timeout" = Option<u32>, Query, minimum = 0, maximum = 30,
            description = "Maximum wait in seconds; default 30"),
    ),
    request_body(content(
        (inline(Binary) = "application/octet-stream"),
        (Submission = "application/json"),
    )),
    responses(
        (status = 200,
            description = "Executed and final; check `status`, which may be `failed`", body = TransactionResult),
        (status = 202, description = "Outcome not known yet; look it up, or submit it again", body = Pending),
        (status = 409, description = "The transaction is an upgrade that some node is not ready for"),
        (status = 422, description = "The transaction was rejected"),
    ),
)]
pub(in crate::api::http) async fn submit(
    api: Api,
    client: ClientAddr,
    mut memory: MemoryReservation,
    mut params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let (wait, deadline) = take_wait(&mut params, WaitLevel::Committed)?;
    params.reject_unknown()?;
    let format = body::body_format(&headers)?;
    // The time that the body takes to arrive does not count against the wait for the result.
    let wait_time = deadline.saturating_duration_since(Instant::now());
    let bytes = body::read(body, MAX_BODY_BYTES, &mut memory).await?;
    let transaction = match format {
        BodyFormat::Bytes => bytes,
        BodyFormat::Json => {
            let Submission { transaction } = body::json(&bytes)?;
            let decoded = Base64::decode_vec(&transaction);
            decoded.map_err(|error| Problem::invalid(format!("'transaction' is not base64: {error}")))?
        }
    };
    let id = SignedTransaction::id_of(&transaction)
        .ok_or_else(|| Rejection::Malformed("it is shorter than a signature".to_owned()))?;
    // The result lists the instructions. Keeping the bytes is much cheaper than reading their block again.
    let submitted = is_upgraded(&api.service.store).then(|| transaction.clone());
    let (sender, receiver) = oneshot::channel();
    let ids = RequestIds::current();
    ids.set_transaction(|| Some(id.to_string()));
    CurrentAccess::note(|line| line.set_target("id", id.to_string()));
    let reply = Responder::new(|result| drop(sender.send(result))).with_ids(ids);
    api.service.submit_from(client.address(), transaction, reply);
    // Even with `wait=none`, wait briefly: a rejection is known almost at once, and the client should get it.
    let deadline = if wait == WaitLevel::Nothing { deadline_after(REJECTION_WAIT) } else { deadline_after(wait_time) };
    let response = timeout_at(deadline, receiver).await.ok().and_then(Result::ok);
    match response {
        Some(ResponseBody::Executed(receipt)) => {
            if wait == WaitLevel::Certified {
                api.await_certified(receipt.version.height, deadline).await;
            }
            memory.json(&api.transaction_result(&receipt, submitted)?)
        }
        Some(ResponseBody::Rejected(rejection)) => Err(rejection.into()),
        Some(ResponseBody::Refused(refusal)) => Err(Problem::new(NODES_NOT_READY, refusal.to_string())),
        Some(ResponseBody::Unavailable(unavailable)) => Err(unavailable.into()),
        _ => {
            let id = id.into();
            let status = PendingStatus::Pending;
            let response = memory.json(&Pending { id, status })?;
            Ok((StatusCode::ACCEPTED, response).into_response())
        }
    }
}

/// Get a transaction and its outcome
#[utoipa::path(
    get,
    path = "/v1/transactions/{id}",
    operation_id = "get_transaction",
    tag = "transactions",
    params(
        ("id" = Digest, Path, description = "The transaction's id"),
        ("wait" = Option<String>, Query, pattern = "^(committed|certified|none)$",
            description = "What to wait for: `committed`, `certified` or `none` (default)"),
        ("timeout" = Option<u32>, Query, minimum = 0, maximum = 30,
            description = "Maximum wait in seconds; default 30"),
    ),
    responses(
        (status = 200, description = "The executed transaction", content(
            (Transaction = "application/json"),
            (inline(Binary) = "application/octet-stream"),
        )),
        (status = 404, description = "The transaction is not in any block that this node has executed"),
    ),
)]
pub(in crate::api::http) async fn get(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let id = TransactionId(params.parse_segment(2, "id")?);
    let (wait, deadline) = take_wait(&mut params, WaitLevel::Nothing)?;
    params.reject_unknown()?;
    let receipt = api.find_transaction(id, (wait != WaitLevel::Nothing).then_some(deadline)).await?;
    let height = receipt.version.height;
    let position = receipt.version.position;
    if wait == WaitLevel::Certified {
        api.await_certified(height, deadline).await;
    }
    let seen = api.blocks.block(height)?.ok_or_else(|| not_found(id))?;
    let position = usize::try_from(position).unwrap_or(usize::MAX);
    if params.raw {
        let transaction = seen.block.transactions().get(position).ok_or_else(|| not_found(id))?;
        return memory.raw(transaction.bytes().to_vec(), [("quipu-height", height.to_string())]);
    }
    let transaction = seen.transaction_with_proof(position, api.blocks.is_certified(height)?);
    memory.json(&transaction.ok_or_else(|| not_found(id))?)
}

/// Get the receipt of a transaction
///
/// The receipt proves that the transaction is in the chain, and what its outcome was. Anyone with the genesis file can
/// verify it offline with `quipu receipt verify`.
#[utoipa::path(
    get,
    path = "/v1/transactions/{id}/receipt",
    operation_id = "get_receipt",
    tag = "transactions",
    params(
        ("id" = Digest, Path, description = "The transaction's id"),
        ("newest" = Option<bool>, Query, description = "Uses the newest certificate instead of the first"),
        ("max_age" = Option<u32>, Query, minimum = 0, maximum = 31_536_000,
            description = "Maximum age of the certified block in seconds, which implies `newest`; a quiet network adds \
                           a block"),
    ),
    responses(
        (status = 200, description = "The receipt",
            body = inline(Binary), content_type = "application/octet-stream"),
        (status = 404, description = "The transaction is not in any executed block"),
        (status = 409, description = "The outcome is not certified yet; retry"),
    ),
)]
pub(in crate::api::http) async fn receipt(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let id = TransactionId(params.parse_segment(2, "id")?);
    let max_age = freshness::take_max_age(&mut params)?;
    let newest = params.take_parsed("newest")?.unwrap_or(false) || max_age.is_some();
    params.reject_unknown()?;
    if let Some(max_age) = max_age {
        api.find_transaction(id, None).await?;
        api.await_fresh_block(max_age).await?;
    }
    let since = None;
    match api.prove(RequestBody::Prove { id, newest, since }).await? {
        ResponseBody::Proof { receipt } => memory.raw(receipt.into_vec(), []),
        ResponseBody::NotCertified => {
            Err(Problem::new(NOT_CERTIFIED, format!("transaction {id} is executed, but not certified yet"))
                .with_retry_after(100))
        }
        _ => Err(not_found(id)),
    }
}

/// Removes the parameters `wait` and `timeout`, and converts the latter to a deadline.
fn take_wait(params: &mut Params, default: WaitLevel) -> Result<(WaitLevel, Instant), Problem> {
    let level = params.take_choice("wait", &WAIT_LEVELS)?.unwrap_or(default);
    let seconds: Option<u32> = params.take_parsed("timeout")?;
    let wait = seconds.map_or(MAX_WAIT, |seconds| Duration::from_secs(seconds.into()));
    if wait > MAX_WAIT {
        return Err(Problem::invalid(format!("'timeout' must be 0 to {} seconds", MAX_WAIT.as_secs())));
    }
    Ok((level, deadline_after(wait)))
}

fn deadline_after(wait: Duration) -> Instant {
    let now = Instant::now();
    now.checked_add(wait).unwrap_or(now)
}

fn not_found(id: TransactionId) -> Problem {
    Problem::new(NOT_FOUND, format!("transaction {id} is in no block that this node has executed"))
}

impl Api {
    /// Looks up a transaction. If `deadline` is given, waits until then for it to be executed.
    async fn find_transaction(
        &self,
        id: TransactionId,
        deadline: Option<Instant>,
    ) -> Result<TransactionStatus, Problem> {
        let mut executed = self.service.status.watch_executed();
        let mut poll_interval = INITIAL_POLL_INTERVAL;
        while let Some(deadline) = deadline {
            executed.mark_unchanged();
            if let Some(receipt) =
                self.service.read_store(|| admission::find_transaction_status(&self.service.store, id))?
            {
                return Ok(receipt);
            }
            let next = async {
                tokio::time::sleep(poll_interval).await;
                executed.changed().await
            };
            if !matches!(timeout_at(deadline, next).await, Ok(Ok(()))) {
                break;
            }
            poll_interval = poll_interval.saturating_mul(2).min(MAX_POLL_INTERVAL);
        }
        // Report "not found" only after a linearizable lookup, because this node may lag.
        match self.call(RequestBody::Lookup { id, expires_at: None }).await? {
            ResponseBody::Executed(receipt) => Ok(receipt),
            _ => Err(not_found(id)),
        }
    }

    /// The result of a submission. `submitted` is the signed transaction, if it can have instructions.
    fn transaction_result(
        &self,
        receipt: &TransactionStatus,
        submitted: Option<Vec<u8>>,
    ) -> Result<TransactionResult, Problem> {
        let submitted = submitted.and_then(|bytes| SignedTransaction::decode(bytes).ok());
        let operations = submitted.as_ref().map_or(&[][..], |submitted| &submitted.body().operations);
        let explained = explanation::explain(&self.service, &[(receipt.version, operations, receipt.outcome)])?;
        let explanation = explained.values().next().unwrap_or(Explanation::EMPTY);
        let members = match explanation.instructions.as_slice() {
            [] => None,
            _ => self.blocks.memberships.in_force_at(receipt.version.height)?,
        };
        let certified = self.blocks.is_certified(receipt.version.height)?;
        let members = members.as_deref();
        Ok(TransactionResult::explained(receipt, certified, explanation, members))
    }

    /// Waits until the results of the block at `height` are certified, or until the deadline.
    async fn await_certified(&self, height: Height, deadline: Instant) {
        let mut certified = self.service.status.watch_certified();
        while self.blocks.is_certified(height) == Ok(false) {
            if !matches!(timeout_at(deadline, certified.changed()).await, Ok(Ok(()))) {
                return;
            }
        }
    }
}
