//! Turns every failed request into a short error with the right kind, and decides whether it is retried. The errors of
//! `object_store` hide the status, and quote answers that can contain a session token.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter;

use object_store::client::{HttpError, HttpErrorKind};
use quipu_ledger::display::escape_inline;
use reqwest::StatusCode;
use reqwest::header::HeaderMap;

/// How much of a library's error text is kept.
const MAX_REASON_CHARS: usize = 160;

/// The kind of the error for a range that the server says is at or after the end of an object.
pub(super) const EMPTY_RANGE: ErrorKind = ErrorKind::UnexpectedEof;
/// The kind of the error for a multipart upload that is already completed or aborted.
pub(super) const UPLOAD_ENDED: ErrorKind = ErrorKind::StaleNetworkFileHandle;
/// The kind of the error for a request that the server does not understand.
pub(super) const BAD_REQUEST: ErrorKind = ErrorKind::Unsupported;
/// How the error for a refused request ends if the server names no more specific cause.
pub(super) const DENIAL_ADVICE: &str =
    "; check the credentials and their permissions, and whether the bucket requires SSE-KMS";

/// Error codes that are retried with any status, besides those that contain `Throttl`. They include all that botocore's
/// standard mode retries, and S3's codes for an upload that was changed on its way or collided with another.
const TRANSIENT_CODES: [&str; 18] = [
    "BadDigest",
    "BandwidthLimitExceeded",
    "ConditionalRequestConflict",
    "IDPCommunicationError",
    "IncompleteBody",
    "InternalError",
    "LimitExceededException",
    "OperationAborted",
    "PriorRequestNotComplete",
    "ProvisionedThroughputExceededException",
    "RequestLimitExceeded",
    "RequestTimeout",
    "RequestTimeoutException",
    "ServiceUnavailable",
    "SlowDown",
    "TooManyRequestsException",
    "TransactionInProgressException",
    "XAmzContentSHA256Mismatch",
];

/// Why a request failed, in words for an operator.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
pub(super) struct Failure {
    kind: ErrorKind,
    reason: String,
    is_transient: bool,
}

impl Failure {
    pub(super) const fn permanent(kind: ErrorKind, reason: String) -> Self {
        Self { kind, reason, is_transient: false }
    }

    /// A successful status with a body that does not answer the request.
    pub(super) fn unexpected(server: &str, detail: &str) -> Self {
        Self {
            kind: ErrorKind::InvalidData,
            reason: format!("unexpected answer from {server}: {detail}"),
            is_transient: true,
        }
    }

    pub(super) fn of_transport(server: &str, error: &HttpError) -> Self {
        let cause = root_cause(error);
        let (kind, reason) = match error.kind() {
            HttpErrorKind::Timeout => (ErrorKind::TimedOut, format!("{server} did not answer in time")),
            HttpErrorKind::Connect => (ErrorKind::NotConnected, format!("no connection to {server}: {cause}")),
            _ => (ErrorKind::ConnectionAborted, format!("the connection to {server} failed: {cause}")),
        };
        let is_transient = !cause.starts_with("invalid peer certificate");
        Self { kind, reason, is_transient }
    }

    /// Of the server's text, only the error code and the bucket's region are quoted.
    pub(super) fn of_status(server: &str, status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Self {
        let number = status.as_u16();
        let code = error_code(body);
        let is_transient = matches!(number, 307 | 408 | 429 | 500 | 502..=599)
            || code.is_some_and(|code| code.contains("Throttl") || TRANSIENT_CODES.contains(&code));
        let kind = match (number, code) {
            _ if is_transient => ErrorKind::Other,
            // A missing bucket, or a proxy's 404, must not pass for a missing file.
            (404, Some("NoSuchKey" | "NoSuchVersion")) => ErrorKind::NotFound,
            (_, Some("NoSuchUpload")) => UPLOAD_ENDED,
            (400 | 501, _) => BAD_REQUEST,
            (401 | 403, _) => ErrorKind::PermissionDenied,
            (416, _) => EMPTY_RANGE,
            _ => ErrorKind::Other,
        };
        let name = code.or(status.canonical_reason()).unwrap_or("Error");
        let region = headers.get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
        let region = region.filter(|region| matches!(number, 301 | 307 | 400) && is_word(region));
        let region = region.map_or_else(String::new, |region| format!(" (the bucket is in {region})"));
        let advice = if is_transient { "" } else { advice(number, code) };
        let reason = format!("{server} answered {number} {name}{advice}{region}");
        Self { kind, reason, is_transient }
    }
}

/// `object_store` retries the kind `Request` for every method. All requests of an archive are safe to repeat.
impl From<Failure> for HttpError {
    fn from(failure: Failure) -> Self {
        let kind = if failure.is_transient { HttpErrorKind::Request } else { HttpErrorKind::Unknown };
        Self::new(kind, failure)
    }
}

fn advice(status: u16, code: Option<&str>) -> &'static str {
    match (status, code) {
        (_, Some("NoSuchBucket")) => "; check the bucket's name, or create it",
        (_, Some("SignatureDoesNotMatch")) => "; check the secret access key",
        (_, Some("InvalidAccessKeyId")) => "; check the access key id",
        (_, Some("ExpiredToken" | "InvalidToken")) => "; renew the session token",
        (_, Some("RequestTimeTooSkewed")) => "; check this machine's clock",
        (_, Some("InvalidObjectState")) => "; restore the object from cold storage",
        (_, Some(code)) if code.starts_with("KMS.") => "; check the KMS key and the permissions for it",
        (301, _) | (_, Some("AuthorizationHeaderMalformed" | "IllegalLocationConstraintException")) => {
            "; check the region"
        }
        (401 | 403, _) => DENIAL_ADVICE,
        (400 | 404 | 405, None) => "; check that the endpoint is an S3 server",
        _ => "",
    }
}

/// Replaces the general advice of a refusal with the `permission` that the request needs.
pub(super) fn name_permission(error: io::Error, permission: &str) -> io::Error {
    let text = error.to_string();
    let Some(cause) = text.strip_suffix(DENIAL_ADVICE) else { return error };
    io::Error::new(error.kind(), format!("{cause}; check the credentials, and that they have {permission}"))
}

/// The code in an error document of S3.
pub(super) fn error_code(body: &[u8]) -> Option<&str> {
    let (_, rest) = body.utf8_chunks().next()?.valid().split_once("<Code>")?;
    Some(rest.split_once("</Code>")?.0).filter(|code| is_word(code))
}

fn is_word(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
}

fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    iter::successors(Some(error), |error| (*error).source())
}

/// The innermost reason, as one short line.
pub(super) fn root_cause(error: &(dyn Error + 'static)) -> String {
    let text = causes(error).last().unwrap_or(error).to_string();
    escape_inline(text.chars().take(MAX_REASON_CHARS).collect::<String>().as_bytes())
}

/// The error of a request. `action` completes the words "cannot ...".
pub(super) fn explain(action: &str, error: &object_store::Error) -> io::Error {
    match causes(error).find_map(|cause| cause.downcast_ref::<Failure>()) {
        Some(Failure { kind, reason, .. }) => io::Error::new(*kind, format!("cannot {action}: {reason}")),
        None => io::Error::other(format!("cannot {action}: unexpected answer: {}", root_cause(error))),
    }
}
