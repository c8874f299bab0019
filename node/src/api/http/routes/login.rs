//! Login and logout routes, with which a web page exchanges a token for a session cookie.

use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::IntoResponse as _;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::api::http::params::Params;
use crate::api::http::{Api, ApiResult};
use crate::server::body::{self, BodyFormat};
use crate::server::client_limits::MemoryReservation;
use crate::server::problem::{Problem, WRONG_MEDIA_TYPE};

/// Maximum size of a login body, in bytes.
const MAX_BODY_BYTES: usize = 4096;

/// A login request.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::api::http) struct Login {
    /// A token whose hash is in the node's configuration.
    token: String,
}

/// Log in
///
/// Exchanges a token for a session cookie. Web pages need this because `EventSource` cannot send a token. If the node
/// requires no token, the request succeeds without setting a cookie.
#[utoipa::path(
    post,
    path = "/login",
    operation_id = "log_in",
    tag = "session",
    request_body = Login,
    responses(
        (status = 204, description = "Logged in; the cookie is valid for 12 hours"),
        (status = 401, description = "The token is unknown"),
    ),
    security(()),
)]
pub(in crate::api::http) async fn log_in(
    api: Api,
    mut memory: MemoryReservation,
    params: Params,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    params.reject_unknown()?;
    if body::body_format(&headers)? != BodyFormat::Json {
        return Err(Problem::new(WRONG_MEDIA_TYPE, "send the token as JSON: {\"token\": \"...\"}"));
    }
    let Login { token } = body::json(&body::read(body, MAX_BODY_BYTES, &mut memory).await?)?;
    Ok(match api.access.log_in(token.as_bytes(), &headers)? {
        Some(cookie) => (StatusCode::NO_CONTENT, [(header::SET_COOKIE, cookie)]).into_response(),
        None => StatusCode::NO_CONTENT.into_response(),
    })
}

/// Log out
#[utoipa::path(
    post,
    path = "/logout",
    operation_id = "log_out",
    tag = "session",
    responses((status = 204, description = "The session has ended and its cookie is deleted")),
    security(()),
)]
pub(in crate::api::http) async fn log_out(api: Api, params: Params, headers: HeaderMap) -> ApiResult {
    params.reject_unknown()?;
    let cookie = api.access.log_out(&headers);
    Ok((StatusCode::NO_CONTENT, [(header::SET_COOKIE, cookie)]).into_response())
}
