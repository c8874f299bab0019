//! `GET /v1/private/{namespace}/{key}`.

use std::time::Instant;

use axum::extract::State;
use axum::response::Response;
use quipu_client::At;
use quipu_client::private::PrivateValue;
use quipu_client::protocol::Entry;
use quipu_crypto::id::Height;
use quipu_node::api::http::Params;
use quipu_node::api::http::view::EntryView;
use quipu_node::server::{Binary, MemoryReservation, Number, Problem};
use serde::Serialize;
use utoipa::ToSchema;

use super::{KeyPath, PrivateRequest};
use crate::auth::Caller;
use crate::config::Access;
use crate::state::Gateway;
use crate::{audit, reads};

/// A decrypted value that matches its hash in the chain.
#[derive(Serialize, ToSchema)]
struct PrivateValueView {
    #[serde(flatten)]
    entry: EntryView,
    /// What the chain holds: `sha256:` and a salted hash.
    hash: String,
    owner: String,
    /// The organisations that may read the key now, with its owner.
    readers: Vec<String>,
    /// The height that `at` or `time` has selected; absent without them.
    #[serde(skip_serializing_if = "Option::is_none")]
    height: Option<Number>,
}

/// Read a private value
#[utoipa::path(
    get, path = "/v1/private/{namespace}/{key}", operation_id = "get_private_value", tag = "private",
    params(
        KeyPath,
        ("at" = Option<u64>, Query, description = "Read the value as it was after this block"),
        ("time" = Option<String>, Query,
            description = "Instead of `at`: read the value at this RFC 3339 time, or when this date begins in UTC"),
    ),
    responses(
        (status = 200, description = "The value",
            content((PrivateValueView = "application/json"), (inline(Binary) = "application/octet-stream"))),
        (status = 410, description = "The key has been erased"),
        (status = 413, description = "The value exceeds the gateway's limit for a body"),
        (status = 502, description = "A vault file or a record is damaged"),
    ),
)]
pub(crate) async fn get(
    State(gateway): State<Gateway>,
    caller: Caller,
    memory: MemoryReservation,
    params: Params,
) -> Result<Response, Problem> {
    // A disconnect cannot stop a read of the vault, so it must not release that read's permit either.
    let tasks = gateway.clone();
    let owner = caller.clone();
    let respond = async move {
        let is_raw = params.raw;
        let path = params.path().to_owned();
        let result = Box::pin(read(&gateway, &caller, params)).await;
        audit::private_read(caller.id(), &path, result.as_ref().map(|(_, found, _)| found.version));
        let (KeyPath { namespace, key }, found, height) = result?;
        let key = key.into_bytes();
        let value = found.value().to_vec();
        let version = found.version;
        if is_raw {
            return memory.raw(value, [("quipu-version", version.to_string())]);
        }
        memory.json(&PrivateValueView {
            entry: EntryView::new(namespace.as_str(), &Entry { key, value, version }),
            hash: found.hash,
            owner: found.access.owner,
            readers: found.access.readers,
            height: height.map(Number::from),
        })
    };
    tasks.detach(&owner, respond).await
}

/// Returns the key, its value, and the height that `at` has selected.
async fn read(
    gateway: &Gateway,
    caller: &Caller,
    mut params: Params,
) -> Result<(KeyPath, PrivateValue, Option<Height>), Problem> {
    let at: Option<At> = params.take_parsed("at")?;
    // The OpenAPI document has released `at` as an integer, so generated clients need another parameter for a time.
    let time: Option<At> = params.take_parsed("time")?;
    if matches!((at, time), (Some(_), Some(_)) | (_, Some(At::Height(_)))) {
        return Err(Problem::invalid("give either a height as 'at', or a time or a date as 'time'"));
    }
    params.reject_unknown()?;
    let request = PrivateRequest::open(gateway, caller, Access::Read, &params, Instant::now()).await?;
    let at = match at.or(time) {
        Some(at) => Some(reads::height_at(request.member.ledgers.first(), at).await?),
        None => None,
    };
    let get = (request.values).get(&request.vault, &request.identity, &request.path.key, at);
    let found = request.call(get).await?;
    Ok((request.path, found, at))
}
