//! The write routes and their descriptions.
#![expect(unused_qualifications, reason = "utoipa generates them for shared parameters")]

use axum::response::Response;
use quipu_node::server::{Binary, BodyFormat, Problem, WRONG_MEDIA_TYPE, check_write_headers};
use utoipa::IntoParams;

use super::WriteRequest;
use super::request::{ApplyRequest, PaymentRequest, PrivatePutRequest, PutRequest};
use crate::private::KeyPath;
use crate::reply::WriteResult;

#[derive(IntoParams)]
#[into_params(parameter_in = Header)]
#[expect(dead_code, reason = "it only describes the header")]
struct Idempotency {
    /// A unique text for this request, such as a UUID. A request with the same key gets the first outcome.
    #[param(rename = "Idempotency-Key", min_length = 1, max_length = 255, nullable = false)]
    key: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
struct Wait {
    /// `committed` (default) believes the node's answer. `certified` verifies it against a receipt.
    #[param(pattern = "^(committed|certified)$")]
    wait: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
struct Precheck {
    /// With `true`, nothing is sent if the ledger would refuse the write, so that its values stay out of the chain.
    precheck: Option<bool>,
}

/// Apply operations as one atomic transaction
#[utoipa::path(
    post, path = "/v1/apply", tag = "writes",
    params(Idempotency, Wait, Precheck),
    request_body = ApplyRequest,
    responses(
        (status = 200, description = "All operations were applied", body = WriteResult),
        (status = 422, description = "The ledger refuses an operation, or the Idempotency-Key has another request"),
    ),
)]
pub(crate) async fn apply(request: WriteRequest) -> Result<Response, Problem> {
    request.run(|request, format| ApplyRequest::decode(json_body(request, format)?)).await
}

/// Set the value of a key
#[utoipa::path(
    put, path = "/v1/state/{namespace}/{key}", operation_id = "put_value", tag = "writes",
    params(
        ("namespace" = String, Path, pattern = "^[a-z0-9._-]{1,64}$", example = "default"),
        ("key" = String, Path, min_length = 1, description = "The key, percent-encoded", example = "greeting"),
        Idempotency, Wait, Precheck,
    ),
    request_body(content((PutRequest = "application/json"), (inline(Binary) = "application/octet-stream"))),
    responses(
        (status = 200, description = "The value was written", body = WriteResult),
        (status = 422, description = "The ledger refuses the put, or the Idempotency-Key has another request"),
    ),
)]
pub(crate) async fn put(request: WriteRequest) -> Result<Response, Problem> {
    request
        .run(|WriteRequest { params, body, .. }, format| {
            PutRequest::decode(params.namespace(2)?, params.segment(3, "key")?, format, body)
        })
        .await
}

/// Transfer an amount of an asset
#[utoipa::path(
    post, path = "/v1/payments", tag = "writes",
    params(Idempotency, Wait, Precheck),
    request_body = PaymentRequest,
    responses(
        (status = 200, description = "The payment was made", body = WriteResult),
        (status = 422, description = "The ledger refuses the payment, or the Idempotency-Key has another request"),
    ),
)]
pub(crate) async fn pay(request: WriteRequest) -> Result<Response, Problem> {
    request.run(|request, format| PaymentRequest::decode(json_body(request, format)?)).await
}

/// Store a private value
#[utoipa::path(
    put, path = "/v1/private/{namespace}/{key}", operation_id = "put_private_value", tag = "private",
    params(
        KeyPath, Idempotency, Wait,
        ("readers" = Option<String>, Query, description = "Organisations to add as readers, separated by commas"),
    ),
    request_body(content((PrivatePutRequest = "application/json"), (inline(Binary) = "application/octet-stream"))),
    responses(
        (status = 200, description = "The value is in the vault, and its hash in the chain", body = WriteResult),
        (status = 410, description = "The key has been erased"),
        (status = 422, description = "A reader has no recipient, or the Idempotency-Key has another request"),
        (status = 502, description = "A vault file or a record is damaged"),
    ),
)]
pub(crate) async fn put_private(request: WriteRequest) -> Result<Response, Problem> {
    request.gateway.clone().detach(&request.caller.clone(), Box::pin(request.put_private())).await
}

/// Erase all versions of a private value
#[utoipa::path(
    delete, path = "/v1/private/{namespace}/{key}", operation_id = "erase_private_value", tag = "private",
    params(KeyPath, Idempotency, Wait),
    responses(
        (status = 200, description = "The key is erased, and this vault has none of its files", body = WriteResult),
        (status = 404, description = "The key has neither a record nor a file, so nothing was erased"),
        (status = 422, description = "The ledger refuses the erasure, or the Idempotency-Key has another request"),
        (status = 502, description = "A vault file or a record is damaged"),
    ),
)]
pub(crate) async fn erase_private(request: WriteRequest) -> Result<Response, Problem> {
    check_write_headers(&request.parts.headers)?;
    request.gateway.clone().detach(&request.caller.clone(), Box::pin(request.erase_private())).await
}

fn json_body(request: &WriteRequest, format: BodyFormat) -> Result<&[u8], Problem> {
    match format {
        BodyFormat::Json => Ok(&request.body),
        BodyFormat::Bytes => Err(Problem::new(WRONG_MEDIA_TYPE, "this route takes only application/json")),
    }
}
