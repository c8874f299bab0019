//! Keeps what a caller is told that does not get what it asked for: `application/problem+json` (RFC 9457), with a
//! stable code for programs and a hint for people. Invariant: a code means the same for ever, and has one status.

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quipu_client::protocol::{Rejection, Unavailable};
use serde::Serialize;
use utoipa::ToSchema;

use super::json::Number;

/// Why a request was not served.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct Problem {
    /// `urn:quipu:problem:CODE`.
    #[serde(rename = "type")]
    #[schema(value_type = String)]
    kind: Box<str>,
    /// The same for every problem of this code.
    title: &'static str,
    /// The status of the answer.
    status: u16,
    /// What happened here.
    #[schema(value_type = String)]
    detail: Box<str>,
    /// For programs.
    code: &'static str,
    /// What to do.
    hint: &'static str,
    /// When to try again, ms; the header `Retry-After` has whole seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_after_ms: Option<u64>,
    /// With `not_known_here`: the height from which this node has every block.
    #[serde(skip_serializing_if = "Option::is_none")]
    known_from: Option<Number>,
}

/// Code, status, title and hint of each problem.
pub(crate) type Kind = (&'static str, StatusCode, &'static str, &'static str);

const SIGN_AGAIN: &str = "make the transaction again, and sign it anew";

pub(super) const INVALID: Kind = (
    "invalid_request",
    StatusCode::BAD_REQUEST,
    "The request is not valid",
    "see /openapi.json for what this route takes",
);
pub(super) const UNAUTHORISED: Kind = (
    "unauthorized",
    StatusCode::UNAUTHORIZED,
    "A token is needed",
    "send `Authorization: Bearer TOKEN`, or log in at /login of the explorer; the node's configuration lists who may",
);
pub(super) const FOREIGN_ORIGIN: Kind = (
    "foreign_origin",
    StatusCode::FORBIDDEN,
    "Pages of other web sites may not call this node",
    "list the site under `origins` in [http] of the node's configuration, if you trust it",
);
pub(super) const WRONG_HOST: Kind = (
    "wrong_host",
    StatusCode::MISDIRECTED_REQUEST,
    "This node is not called so",
    "call it by its address; the HTTP API also answers to names under `hosts` in [http] of its configuration",
);
pub(super) const NO_ROUTE: Kind = (
    "no_route",
    StatusCode::NOT_FOUND,
    "There is nothing at this path",
    "see /openapi.json for what there is",
);
pub(super) const NOT_FOUND: Kind = (
    "not_found",
    StatusCode::NOT_FOUND,
    "There is no such thing",
    "look at another height, or ask again once it is committed",
);
pub(super) const WRONG_METHOD: Kind = (
    "wrong_method",
    StatusCode::METHOD_NOT_ALLOWED,
    "This path does not take that method",
    "the header Allow has those that it takes",
);
pub(crate) const SLOW: Kind = (
    "slow_request",
    StatusCode::REQUEST_TIMEOUT,
    "The request did not arrive in time",
    "send it in one piece",
);
pub(super) const NOT_CERTIFIED: Kind = (
    "not_certified",
    StatusCode::CONFLICT,
    "No majority has signed it yet",
    "ask again in a moment",
);
pub(crate) const TOO_LARGE: Kind = (
    "too_large",
    StatusCode::PAYLOAD_TOO_LARGE,
    "The request is too long",
    "send less at a time",
);
pub(super) const WRONG_TYPE: Kind = (
    "wrong_media_type",
    StatusCode::UNSUPPORTED_MEDIA_TYPE,
    "The body is of a type that is not taken here",
    "see /openapi.json for what this route takes",
);
pub(super) const TOO_FAST: Kind = (
    "too_many_requests",
    StatusCode::TOO_MANY_REQUESTS,
    "Too many requests of one address",
    "go slower, or raise `requests_per_second` in [http] of the node's configuration",
);
const MALFORMED: Kind = (
    "malformed",
    StatusCode::BAD_REQUEST,
    "That is no signed transaction",
    "send the bytes as they were signed; ledger/FORMAT.md describes them",
);
const REFUSED: Kind = (
    "",
    StatusCode::UNPROCESSABLE_ENTITY,
    "The transaction was refused",
    SIGN_AGAIN,
);
const NOT_ALLOWED: Kind = (
    "",
    StatusCode::FORBIDDEN,
    "The sender may not do this",
    "ask an administrator for the right; /v1/network shows who has which",
);
const BUSY: Kind = (
    "busy",
    StatusCode::SERVICE_UNAVAILABLE,
    "The node is busy",
    "send the same again after the time in Retry-After",
);
const UNAVAILABLE: Kind = (
    "",
    StatusCode::SERVICE_UNAVAILABLE,
    "The node cannot serve this now",
    "try again in a moment, or ask another node",
);
const NOT_KNOWN: Kind = (
    "not_known_here",
    StatusCode::NOT_FOUND,
    "This node does not have that part of the chain",
    "ask a node that has been in the network for longer, or keeps more",
);
pub(crate) const INTERNAL: Kind = (
    "internal",
    StatusCode::INTERNAL_SERVER_ERROR,
    "The node could not do it",
    "look into its log; ask another node meanwhile",
);
const BROKEN: Kind = (
    "store",
    StatusCode::INTERNAL_SERVER_ERROR,
    "The node could not read its store",
    "look into its log; ask another node meanwhile",
);

impl Problem {
    pub(crate) fn new((code, status, title, hint): Kind, detail: impl Into<String>) -> Self {
        Self {
            kind: format!("urn:quipu:problem:{code}").into(),
            title,
            status: status.as_u16(),
            detail: detail.into().into(),
            code,
            hint,
            retry_after_ms: None,
            known_from: None,
        }
    }

    /// The request has a mistake in it.
    pub(super) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(INVALID, detail)
    }

    /// The caller should come again, not before so many ms.
    pub(super) fn again(mut self, ms: u64) -> Self {
        self.retry_after_ms = Some(ms);
        self
    }

    fn coded(code: &'static str, (_, status, title, hint): Kind, detail: String) -> Self {
        Self::new((code, status, title, hint), detail)
    }

    /// As it is sent.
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
        if status == StatusCode::UNAUTHORIZED {
            let scheme = HeaderValue::from_static("Bearer");
            response.headers_mut().insert(header::WWW_AUTHENTICATE, scheme);
        }
        response
    }
}

/// When a caller should come again that found no leader, ms.
const SOON: u64 = 1000;

impl From<Unavailable> for Problem {
    fn from(why: Unavailable) -> Self {
        let detail = why.to_string();
        let soon = |code| Self::coded(code, UNAVAILABLE, detail.clone()).again(SOON);
        match why {
            Unavailable::Invalid(_) => Self::invalid(detail),
            Unavailable::Store(_) => Self::new(BROKEN, detail),
            Unavailable::NotKnownHere { from } => Self {
                known_from: Some(from.into()),
                ..Self::new(NOT_KNOWN, detail)
            },
            Unavailable::Busy => Self::new(BUSY, detail).again(SOON),
            Unavailable::NoLeader => soon("no_leader"),
            Unavailable::Stopping => soon("stopping"),
            Unavailable::DiskFull { .. } => soon("disk_full"),
            Unavailable::NotAMember => soon("not_a_member"),
            // Nothing that is asked here needs more than to be let in.
            Unavailable::NotLeader
            | Unavailable::NotAdministrator { .. }
            | Unavailable::NotAllowed
            | Unavailable::NotANode => soon("unavailable"),
        }
    }
}

impl From<Rejection> for Problem {
    fn from(why: Rejection) -> Self {
        let (code, detail) = (why.code(), why.to_string());
        match why {
            Rejection::TooLarge { .. } => Self::new(TOO_LARGE, detail),
            Rejection::Malformed(_) => Self::new(MALFORMED, detail),
            Rejection::WrongNetwork { .. }
            | Rejection::Expired { .. }
            | Rejection::ExpiryTooFar { .. }
            | Rejection::BadSignature => Self::coded(code, REFUSED, detail),
            Rejection::UnknownMember | Rejection::NotPermitted { .. } => Self::coded(code, NOT_ALLOWED, detail),
            Rejection::Busy { retry_after_ms } => Self::new(BUSY, detail).again(retry_after_ms),
        }
    }
}
