//! The write routes and their descriptions.
#![expect(unused_qualifications, reason = "utoipa generates them for shared parameters")]

use axum::response::Response;
use quipu_node::api::http::shared::{BodyFormat, Problem, WRONG_MEDIA_TYPE};
use utoipa::IntoParams;

use super::WriteRequest;
use super::request::{ApplyRequest, PaymentRequest, PutRequest};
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

/// Apply operations as one atomic transaction
#[utoipa::path(
    post, path = "/v1/apply", tag = "writes",
    params(Idempotency, Wait),
    request_body = ApplyRequest,
    responses(
        (status = 200, description = "All operations were applied", body = WriteResult),
        (status = 422, description = "The ledger refuses an operation, or the Idempotency-Key has another request"),
    ),
)]
pub(crate) async fn apply(request: WriteRequest) -> Result<Response, Problem> {
    request.run(|request| ApplyRequest::decode(json_body(request)?)).await
}

/// Set the value of a key
#[utoipa::path(
    put, path = "/v1/state/{namespace}/{key}", operation_id = "put_value", tag = "writes",
    params(
        ("namespace" = String, Path, pattern = "^[a-z0-9._-]{1,64}$", example = "default"),
        ("key" = String, Path, min_length = 1, description = "The key, percent-encoded", example = "greeting"),
        Idempotency, Wait,
    ),
    request_body(content((PutRequest = "application/json"), (Vec<u8> = "application/octet-stream"))),
    responses(
        (status = 200, description = "The value was written", body = WriteResult),
        (status = 422, description = "The ledger refuses the put, or the Idempotency-Key has another request"),
    ),
)]
pub(crate) async fn put(request: WriteRequest) -> Result<Response, Problem> {
    request
        .run(
            |WriteRequest {
                 params, format, body, ..
             }| PutRequest::decode(params.namespace(2)?, params.segment(3, "key")?, *format, body),
        )
        .await
}

/// Transfer an amount of an asset
#[utoipa::path(
    post, path = "/v1/payments", tag = "writes",
    params(Idempotency, Wait),
    request_body = PaymentRequest,
    responses(
        (status = 200, description = "The payment was made", body = WriteResult),
        (status = 422, description = "The ledger refuses the payment, or the Idempotency-Key has another request"),
    ),
)]
pub(crate) async fn pay(request: WriteRequest) -> Result<Response, Problem> {
    request.run(|request| PaymentRequest::decode(json_body(request)?)).await
}

fn json_body(request: &WriteRequest) -> Result<&[u8], Problem> {
    match request.format {
        BodyFormat::Json => Ok(&request.body),
        BodyFormat::Bytes => Err(Problem::new(WRONG_MEDIA_TYPE, "this route takes only application/json")),
    }
}
