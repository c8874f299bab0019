//! Keeps the routes of transactions: submit one, see what became of it, get its receipt.
//!
//! Invariants: a transaction travels as the bytes that were signed, never as JSON that is written anew; sent again, it
//! is executed once all the same; one whose fate is not known in time is *pending*, not lost.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse as _, Response};
use base64ct::{Base64, Encoding as _};
use quipu_client::protocol::{Answer, Call, Receipt, Rejection};
use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::limits::MAX_TRANSACTION_BYTES;
use quipu_ledger::transaction::SignedTransaction;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};
use utoipa::ToSchema;

use crate::api::http::block_cache::{Transaction, TransactionResult, outcome_fields};
use crate::api::http::body::Kind;
use crate::api::http::json::Digest;
use crate::api::http::params::Asked;
use crate::api::http::problem::{NOT_CERTIFIED, NOT_FOUND, Problem};
use crate::api::http::rate_limit::{Room, Visitor};
use crate::api::http::{Api, body, freshness};
use crate::mempool::admission;
use crate::protocol::responder::Reply;

/// Longest that a caller can wait.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// How long a node may take to refuse a transaction whose sender waits for nothing.
const AT_ONCE: Duration = Duration::from_millis(100);
/// When a transaction that is not there yet is looked for again; each time it takes twice as long, at most
/// [`LOOK_SELDOM`].
const LOOK_AGAIN: Duration = Duration::from_millis(20);
const LOOK_SELDOM: Duration = Duration::from_millis(500);
/// Longest body: a transaction in base64, and what stands around it.
const MAX_BODY: usize = MAX_TRANSACTION_BYTES / 3 * 4 + 1024;

/// What a caller waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Nothing,
    Committed,
    Certified,
}

const WAITS: [(&str, Wait); 3] = [
    ("committed", Wait::Committed),
    ("certified", Wait::Certified),
    ("none", Wait::Nothing),
];

/// A signed transaction in JSON.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api::http) struct Submission {
    /// The signed bytes, in base64 with padding.
    #[schema(max_length = 349_528, content_encoding = "base64")]
    transaction: String,
}

/// A transaction whose fate is not known yet.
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
/// Answers once it is executed. However often it is sent, it is executed at most once.
#[utoipa::path(
    post,
    path = "/v1/transactions",
    operation_id = "submit_transaction",
    tag = "transactions",
    params(
        ("wait" = Option<String>, Query, pattern = "^(committed|certified|none)$",
            description = "What to wait for: `committed` (default), `certified` or `none`"),
        ("timeout" = Option<u32>, Query, minimum = 0, maximum = 30,
            description = "Longest wait in seconds; 30 if not given"),
    ),
    request_body(content(
        (Vec<u8> = "application/octet-stream"),
        (Submission = "application/json"),
    )),
    responses(
        (status = 200,
            description = "It is executed; what came of it stands in the chain for good", body = TransactionResult),
        (status = 202, description = "Its fate is not known yet: ask for it, or send the same again", body = Pending),
        (status = 422, description = "It was refused, and is in no block"),
    ),
)]
pub(in crate::api::http) async fn submit(
    State(api): State<Api>,
    visitor: Visitor,
    mut room: Room,
    mut asked: Asked,
    headers: HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let (wait, until) = (
        asked.choice("wait", &WAITS)?.unwrap_or(Wait::Committed),
        patience(&mut asked)?,
    );
    asked.end()?;
    let kind = body::kind(&headers)?;
    // The time that the body takes to arrive does not count against the wait for the result.
    let patience = until.saturating_duration_since(Instant::now());
    let sent = body::read(body, MAX_BODY, &mut room).await?;
    let transaction = match kind {
        Kind::Bytes => sent,
        Kind::Json => {
            let Submission { transaction } = body::json(&sent)?;
            let decoded = Base64::decode_vec(&transaction);
            decoded.map_err(|error| Problem::invalid(format!("'transaction' is not base64: {error}")))?
        }
    };
    let id = SignedTransaction::id_of(&transaction)
        .ok_or_else(|| Rejection::Malformed("it is shorter than a signature".to_owned()))?;
    let (answer, answered) = oneshot::channel();
    let reply = Reply::new(|with| drop(answer.send(with)));
    api.service.submit_from(visitor.address(), transaction, reply);
    // Who waits for nothing still hears why it is refused: that is known at once.
    let until = if wait == Wait::Nothing {
        soon(AT_ONCE)
    } else {
        soon(patience)
    };
    let answer = timeout_at(until, answered).await.ok().and_then(Result::ok);
    match answer {
        Some(Answer::Executed(receipt)) => {
            if wait == Wait::Certified {
                api.certified(receipt.version.height, until).await;
            }
            room.json(&api.result(&receipt)?)
        }
        Some(Answer::Rejected(rejection)) => Err(rejection.into()),
        Some(Answer::Unavailable(unavailable)) => Err(unavailable.into()),
        _ => {
            let (id, status) = (id.into(), PendingStatus::Pending);
            let answer = room.json(&Pending { id, status })?;
            Ok((StatusCode::ACCEPTED, answer).into_response())
        }
    }
}

/// What became of a transaction, and what it was
#[utoipa::path(
    get,
    path = "/v1/transactions/{id}",
    operation_id = "get_transaction",
    tag = "transactions",
    params(
        ("id" = Digest, Path, description = "Its id"),
        ("wait" = Option<String>, Query, pattern = "^(committed|certified|none)$",
            description = "Wait until it is `committed` or `certified`; `none` if not given"),
        ("timeout" = Option<u32>, Query, minimum = 0, maximum = 30,
            description = "Longest wait in seconds; 30 if not given"),
    ),
    responses(
        (status = 200, description = "It is executed", content(
            (Transaction = "application/json"),
            (Vec<u8> = "application/octet-stream"),
        )),
        (status = 404, description = "It is in no block that this node has executed"),
    ),
)]
pub(in crate::api::http) async fn get(
    State(api): State<Api>,
    room: Room,
    mut asked: Asked,
) -> Result<Response, Problem> {
    let id = TransactionId(asked.named(2, "id")?);
    let (wait, until) = (
        asked.choice("wait", &WAITS)?.unwrap_or(Wait::Nothing),
        patience(&mut asked)?,
    );
    asked.end()?;
    let receipt = api.find(id, (wait != Wait::Nothing).then_some(until)).await?;
    let (height, position) = (receipt.version.height, receipt.version.position);
    if wait == Wait::Certified {
        api.certified(height, until).await;
    }
    let seen = api.chain.block(height)?.ok_or_else(|| not_found(id))?;
    let position = usize::try_from(position).unwrap_or(usize::MAX);
    if asked.raw {
        let transaction = seen.block.transactions().get(position).ok_or_else(|| not_found(id))?;
        return room.raw(transaction.bytes().to_vec(), [("quipu-height", height.to_string())]);
    }
    let transaction = seen.proven(position, api.chain.is_certified(height)?);
    room.json(&transaction.ok_or_else(|| not_found(id))?)
}

/// The receipt of a transaction
///
/// It proves offline, to whoever has the genesis file, that the transaction is in the chain and what came of it:
/// `quipu receipt verify`.
#[utoipa::path(
    get,
    path = "/v1/transactions/{id}/receipt",
    operation_id = "get_receipt",
    tag = "transactions",
    params(
        ("id" = Digest, Path, description = "The transaction's id"),
        ("newest" = Option<bool>, Query, description = "Under the newest certificate, not the first that can prove it"),
        ("max_age" = Option<u32>, Query, minimum = 0, maximum = 31_536_000,
            description = "Maximum age of the certified block in seconds, which implies `newest`; a quiet network adds \
                           a block"),
    ),
    responses(
        (status = 200, description = "The receipt", body = Vec<u8>, content_type = "application/octet-stream"),
        (status = 404, description = "It is in no executed block"),
        (status = 409, description = "No majority has signed it yet"),
    ),
)]
pub(in crate::api::http) async fn receipt(
    State(api): State<Api>,
    room: Room,
    mut asked: Asked,
) -> Result<Response, Problem> {
    let id = TransactionId(asked.named(2, "id")?);
    let max_age = freshness::max_age(&mut asked)?;
    let newest = asked.parameter("newest")?.unwrap_or(false) || max_age.is_some();
    asked.end()?;
    if let Some(max_age) = max_age {
        api.find(id, None).await?;
        api.await_fresh_block(max_age).await?;
    }
    match api
        .prove(Call::Prove {
            id,
            newest,
            since: None,
        })
        .await?
    {
        Answer::Proof { receipt } => room.raw(receipt.into_vec(), []),
        Answer::NotCertified => Err(Problem::new(NOT_CERTIFIED, format!("transaction {id} is executed")).again(100)),
        _ => Err(not_found(id)),
    }
}

/// Takes how long the caller waits at most.
fn patience(asked: &mut Asked) -> Result<Instant, Problem> {
    let seconds: Option<u32> = asked.parameter("timeout")?;
    let wait = seconds.map_or(MAX_WAIT, |seconds| Duration::from_secs(seconds.into()));
    if wait > MAX_WAIT {
        return Err(Problem::invalid(format!(
            "'timeout' is 0 to {} seconds",
            MAX_WAIT.as_secs()
        )));
    }
    Ok(soon(wait))
}

fn soon(wait: Duration) -> Instant {
    let now = Instant::now();
    now.checked_add(wait).unwrap_or(now)
}

fn not_found(id: TransactionId) -> Problem {
    Problem::new(
        NOT_FOUND,
        format!("transaction {id} is in no block that this node has executed"),
    )
}

impl Api {
    /// Looks a transaction up, and waits for it so long.
    async fn find(&self, id: TransactionId, until: Option<Instant>) -> Result<Receipt, Problem> {
        let (mut executed, mut pause) = (self.service.status.watch_executed(), LOOK_AGAIN);
        while let Some(until) = until {
            executed.mark_unchanged();
            if let Some(receipt) = self.service.look(|| admission::find(&self.service.store, id))? {
                return Ok(receipt);
            }
            let next = async {
                tokio::time::sleep(pause).await;
                executed.changed().await
            };
            if !matches!(timeout_at(until, next).await, Ok(Ok(()))) {
                break;
            }
            pause = pause.saturating_mul(2).min(LOOK_SELDOM);
        }
        // That it is not there is said only of a state that is as new as the question: the leader is asked for that.
        match self.call(Call::Lookup { id, expires_at: None }).await? {
            Answer::Executed(receipt) => Ok(receipt),
            _ => Err(not_found(id)),
        }
    }

    fn result(&self, receipt: &Receipt) -> Result<TransactionResult, Problem> {
        let (status, reason, failed_operation) = outcome_fields(receipt.outcome);
        Ok(TransactionResult {
            id: receipt.id.into(),
            status,
            reason,
            height: receipt.version.height.into(),
            position: receipt.version.position.into(),
            block: receipt.block.into(),
            certified: self.chain.is_certified(receipt.version.height)?,
            failed_operation,
        })
    }

    /// Waits until the results of the block at `height` are certified, or until the deadline.
    async fn certified(&self, height: Height, until: Instant) {
        let mut certified = self.service.status.watch_certified();
        while self.chain.is_certified(height) == Ok(false) {
            if !matches!(timeout_at(until, certified.changed()).await, Ok(Ok(()))) {
                return;
            }
        }
    }
}
