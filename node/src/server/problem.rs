//! Error responses as `application/problem+json` (RFC 9457), with a stable code for programs and a hint for people.
//!
//! Invariant: a code never changes its meaning, and always has the same HTTP status.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quipu_client::protocol::{Rejection, Unavailable};
use quipu_ledger::intent::IntentId;
use quipu_ledger::policy::Detail;
use serde::Serialize;
use utoipa::ToSchema;

use super::json::{Digest, Number};

/// An error response (RFC 9457).
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Problem {
    /// The problem type: `urn:quipu:problem:CODE`.
    #[serde(rename = "type")]
    #[schema(value_type = String)]
    kind: Box<str>,
    /// A short summary, which is the same for every problem with this code.
    title: &'static str,
    /// The HTTP status code.
    status: u16,
    /// What went wrong with this request.
    #[schema(value_type = String)]
    detail: Box<str>,
    /// The stable error code. Programs should match on this field.
    code: &'static str,
    /// What to do about the error.
    hint: &'static str,
    /// How long to wait before retrying, in milliseconds. The `Retry-After` header has this in whole seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    retry_after_ms: Option<u32>,
    /// With `not_known_here`: the height from which this node has every block.
    #[serde(skip_serializing_if = "Option::is_none")]
    known_from: Option<Box<Number>>,
    /// With `not_found`: the intent that has locked the key, and may yet give it a value.
    #[serde(skip_serializing_if = "Option::is_none")]
    in_doubt: Option<Box<Digest>>,
    /// With `invalid_request`: the query parameter that this route does not have.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    #[expect(clippy::box_collection, reason = "a thin pointer keeps each `Result` small")]
    unknown_parameter: Option<Box<String>>,
    /// Whether the request had a token that is not valid. Only the `WWW-Authenticate` header shows this.
    #[serde(skip)]
    has_invalid_token: bool,
}

/// The code, status, title and hint of a problem type.
pub type ProblemType = (&'static str, StatusCode, &'static str, &'static str);

const SIGN_AGAIN_HINT: &str = "correct the transaction and sign it again";

pub(crate) const INVALID_REQUEST: ProblemType = (
    "invalid_request",
    StatusCode::BAD_REQUEST,
    "The request is not valid",
    "see /openapi.json for the parameters and body of this route",
);
pub(crate) const UNAUTHORISED: ProblemType = (
    "unauthorized",
    StatusCode::UNAUTHORIZED,
    "A valid token is required",
    "send `Authorization: Bearer TOKEN`, or log in through the explorer; tokens are set in the node's \
         configuration",
);
pub(crate) const FOREIGN_ORIGIN: ProblemType = (
    "foreign_origin",
    StatusCode::FORBIDDEN,
    "The origin is not allowed",
    "if you trust the site, add it to `origins` in [http] of the node's configuration",
);
pub(crate) const WRONG_HOST: ProblemType = (
    "wrong_host",
    StatusCode::MISDIRECTED_REQUEST,
    "The host name is not allowed",
    "use the node's IP address; the HTTP API also accepts the names under `hosts` in [http] of its \
         configuration",
);
/// No route has this path.
pub const NO_ROUTE: ProblemType =
    ("no_route", StatusCode::NOT_FOUND, "The route does not exist", "see /openapi.json for the available routes");
/// The requested item does not exist.
pub const NOT_FOUND: ProblemType = (
    "not_found",
    StatusCode::NOT_FOUND,
    "Not found",
    "check the request, try another height, or retry after the data is committed",
);
pub(crate) const UNKNOWN_CURSOR: ProblemType = (
    "unknown_cursor",
    StatusCode::NOT_FOUND,
    "The event id is not of this chain",
    "it is another network, or was restored from a backup; rebuild what you derived from its events",
);
pub(crate) const WRONG_POLICY: ProblemType = (
    "wrong_policy",
    StatusCode::NOT_FOUND,
    "The namespace does not have the required policy",
    "/v1/governance lists the namespaces that have a policy",
);
pub(crate) const NOT_SHARDED: ProblemType = (
    "not_sharded",
    StatusCode::NOT_FOUND,
    "The namespace is not sharded",
    "/v1/governance lists the sharded namespaces; read any other under /v1/state",
);
const WRONG_SHARD: ProblemType = (
    "wrong_shard",
    StatusCode::CONFLICT,
    "This ledger does not serve the key's bucket",
    "ask the shard that serves it, or retry if the bucket is being moved; /v1/shards/NAMESPACE lists the shards",
);
const NOT_ROUTED: ProblemType = (
    "not_routed",
    StatusCode::BAD_REQUEST,
    "The key does not begin with its bucket",
    "the namespace is sharded: put the key's bucket before it as two bytes, as the client libraries do",
);
/// The route does not have this method.
pub const WRONG_METHOD: ProblemType = (
    "wrong_method",
    StatusCode::METHOD_NOT_ALLOWED,
    "The method is not allowed for this path",
    "the Allow header lists the supported methods",
);
pub(crate) const SLOW_REQUEST: ProblemType = (
    "slow_request",
    StatusCode::REQUEST_TIMEOUT,
    "The request did not arrive in time",
    "send the request again without pauses",
);
pub(crate) const NOT_CERTIFIED: ProblemType = (
    "not_certified",
    StatusCode::CONFLICT,
    "Not certified yet",
    "retry in a moment, when a majority of the voters has signed the block",
);
/// The body or the transaction exceeds a limit.
pub const TOO_LARGE: ProblemType =
    ("too_large", StatusCode::PAYLOAD_TOO_LARGE, "The request is too large", "send a smaller request");
/// The route does not take this `Content-Type`.
pub const WRONG_MEDIA_TYPE: ProblemType = (
    "wrong_media_type",
    StatusCode::UNSUPPORTED_MEDIA_TYPE,
    "The content type is not supported",
    "see /openapi.json for the content types of this route",
);
pub(crate) const WRONG_ENCODING: ProblemType = (
    "wrong_encoding",
    StatusCode::UNSUPPORTED_MEDIA_TYPE,
    "The encoding of the body is not supported",
    "send the body uncompressed, and without that header",
);
pub(crate) const TOO_MANY_REQUESTS: ProblemType = (
    "too_many_requests",
    StatusCode::TOO_MANY_REQUESTS,
    "Too many requests from this address",
    "reduce the request rate, or raise `requests_per_second` in [http] of the node's configuration",
);
pub(crate) const READ_ON_OTHER_SHARD: ProblemType = (
    "read_on_other_shard",
    StatusCode::UNPROCESSABLE_ENTITY,
    "A rule reads a key of another shard",
    "rules read only their own shard, and keys with the same {tag} are always on one shard",
);
const MALFORMED: ProblemType = (
    "malformed",
    StatusCode::BAD_REQUEST,
    "The body is not a signed transaction",
    "send the bytes exactly as they were signed; ledger/FORMAT.md specifies the format",
);
/// The empty code of this type, `NOT_ALLOWED` and `UNAVAILABLE` is filled in by `Problem::with_code`.
pub(crate) const NODES_NOT_READY: ProblemType = (
    "nodes_not_ready",
    StatusCode::CONFLICT,
    "A node is not ready for the upgrade",
    "upgrade, start or remove the nodes that are named, and submit the transaction again",
);
const REJECTED: ProblemType = ("", StatusCode::UNPROCESSABLE_ENTITY, "The transaction was rejected", SIGN_AGAIN_HINT);
const NOT_ALLOWED: ProblemType = (
    "",
    StatusCode::FORBIDDEN,
    "The sender does not have permission",
    "ask an administrator for access; /v1/network lists the members and the writers of each namespace",
);
const BUSY: ProblemType = (
    "busy",
    StatusCode::SERVICE_UNAVAILABLE,
    "The node is busy",
    "retry the same request after the time in Retry-After",
);
const UNAVAILABLE: ProblemType = (
    "",
    StatusCode::SERVICE_UNAVAILABLE,
    "The node is temporarily unavailable",
    "retry in a moment, or try another node",
);
const NOT_KNOWN_HERE: ProblemType = (
    "not_known_here",
    StatusCode::NOT_FOUND,
    "This node does not have that part of the chain",
    "try a node that joined earlier or prunes less",
);
pub(crate) const INTERNAL: ProblemType = (
    "internal",
    StatusCode::INTERNAL_SERVER_ERROR,
    "Internal error",
    "see the node's log; try another node in the meantime",
);
const STORE_ERROR: ProblemType = (
    "store",
    StatusCode::INTERNAL_SERVER_ERROR,
    "The node could not read its store",
    "see the node's log; try another node in the meantime",
);

impl Problem {
    /// A problem of the given type. `detail` says what went wrong with this request.
    pub fn new((code, status, title, hint): ProblemType, detail: impl Into<String>) -> Self {
        Self {
            kind: format!("urn:quipu:problem:{code}").into(),
            title,
            status: status.as_u16(),
            detail: detail.into().into(),
            code,
            hint,
            retry_after_ms: None,
            known_from: None,
            in_doubt: None,
            unknown_parameter: None,
            has_invalid_token: false,
        }
    }

    /// The HTTP status code.
    pub const fn status(&self) -> u16 {
        self.status
    }

    /// The `WWW-Authenticate` header of a problem with the code `forbidden`.
    pub const SCOPE_CHALLENGE: &'static str = r#"Bearer error="insufficient_scope""#;

    /// Clients of release 0.5 match the text, so it must not change.
    pub(crate) fn unknown_parameter(name: &str) -> Self {
        let problem = Self::invalid(format!("this route has no parameter '{name}'"));
        Self { unknown_parameter: Some(Box::new(name.to_owned())), ..problem }
    }

    /// A 400 `invalid_request` problem.
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self::new(INVALID_REQUEST, detail)
    }

    /// Tells the client to retry after `ms` milliseconds.
    pub fn with_retry_after(mut self, ms: u64) -> Self {
        self.retry_after_ms = Some(ms.try_into().unwrap_or(u32::MAX));
        self
    }

    /// Names the intent that has locked the key which was not found.
    pub fn with_lock_holder(mut self, holder: Option<IntentId>) -> Self {
        self.in_doubt = holder.map(|id| Box::new(id.into()));
        self
    }

    /// Makes a 401 tell OAuth libraries that a new token may help. It is not for a request without a token.
    pub fn with_invalid_token(mut self) -> Self {
        self.has_invalid_token = true;
        self
    }

    /// The `WWW-Authenticate` header (RFC 6750, section 3).
    fn challenge(&self) -> Option<&'static str> {
        match self.code {
            "unauthorized" if self.has_invalid_token => Some(r#"Bearer error="invalid_token""#),
            "forbidden" => Some(Self::SCOPE_CHALLENGE),
            _ => (self.status == StatusCode::UNAUTHORIZED).then_some("Bearer"),
        }
    }

    fn with_code(code: &'static str, (_, status, title, hint): ProblemType, detail: String) -> Self {
        Self::new((code, status, title, hint), detail)
    }

    /// Serialises the problem as JSON.
    fn body(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let kind = HeaderValue::from_static("application/problem+json");
        let mut response = (status, [(header::CONTENT_TYPE, kind)], self.body()).into_response();
        if let Some(ms) = self.retry_after_ms {
            let seconds = HeaderValue::from(ms.div_ceil(1000).max(1));
            response.headers_mut().insert(header::RETRY_AFTER, seconds);
        }
        if self.code == WRONG_ENCODING.0 {
            let coding = HeaderValue::from_static("identity");
            response.headers_mut().insert(header::ACCEPT_ENCODING, coding);
        }
        if let Some(challenge) = self.challenge() {
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        }
        response
    }
}

/// The retry delay when the node is busy or temporarily unavailable, in milliseconds.
const UNAVAILABLE_RETRY_MS: u64 = 1000;

impl From<Unavailable> for Problem {
    fn from(error: Unavailable) -> Self {
        let detail = error.to_string();
        let retryable =
            |code| Self::with_code(code, UNAVAILABLE, detail.clone()).with_retry_after(UNAVAILABLE_RETRY_MS);
        match error {
            _ if error.is_wrong_shard() => Self::new(WRONG_SHARD, Detail::WrongShard.to_string()),
            Unavailable::Invalid(text) if text.starts_with(Detail::NotRouted.code()) => {
                Self::new(NOT_ROUTED, Detail::NotRouted.to_string())
            }
            Unavailable::Invalid(_) => Self::invalid(detail),
            Unavailable::Store(_) => Self::new(STORE_ERROR, detail),
            Unavailable::NotKnownHere { from } => {
                Self { known_from: Some(Box::new(from.into())), ..Self::new(NOT_KNOWN_HERE, detail) }
            }
            Unavailable::Busy => Self::new(BUSY, detail).with_retry_after(UNAVAILABLE_RETRY_MS),
            Unavailable::NoLeader => retryable("no_leader"),
            Unavailable::Stopping => retryable("stopping"),
            Unavailable::DiskFull { .. } => retryable("disk_full"),
            Unavailable::NotAMember => retryable("not_a_member"),
            // No HTTP route needs the leader or special privileges, so these are not expected.
            Unavailable::NotLeader
            | Unavailable::NotAdministrator { .. }
            | Unavailable::NotAllowed
            | Unavailable::NotANode => retryable("unavailable"),
        }
    }
}

impl From<Rejection> for Problem {
    fn from(error: Rejection) -> Self {
        let code = error.code();
        let detail = error.to_string();
        match error {
            Rejection::TooLarge { .. } => Self::new(TOO_LARGE, detail),
            Rejection::Malformed(_) => Self::new(MALFORMED, detail),
            Rejection::WrongNetwork { .. }
            | Rejection::Expired { .. }
            | Rejection::ExpiryTooFar { .. }
            | Rejection::BadSignature => Self::with_code(code, REJECTED, detail),
            Rejection::UnknownMember | Rejection::NotPermitted { .. } => Self::with_code(code, NOT_ALLOWED, detail),
            Rejection::Busy { retry_after_ms } => Self::new(BUSY, detail).with_retry_after(retry_after_ms),
        }
    }
}
