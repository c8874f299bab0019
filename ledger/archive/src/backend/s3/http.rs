//! The HTTP layer under `object_store`. It limits the size of answers, and turns every failure into a short error with
//! the right kind. The library's own errors hide the status, and quote answers that can contain a session token.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::iter;
use std::pin::Pin;

use futures_util::TryStreamExt as _;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService, ReqwestConnector,
};
use quipu_ledger::display::escape_inline;
use reqwest::{Method, StatusCode, Url, header};

/// The maximum size of a range or a page of a listing. The largest range that is requested is a segment's index.
const MAX_DOWNLOAD_BYTES: usize = 40 * 1024 * 1024;
/// The maximum size of any other answer. `object_store` panics on an upload id that does not fit into a URL.
const MAX_ANSWER_BYTES: usize = 16 * 1024;
/// How much of a library's error text is kept.
const MAX_REASON_CHARS: usize = 160;

/// The kind of the error for a range that starts at or after the end of an object.
pub(super) const EMPTY_RANGE: ErrorKind = ErrorKind::UnexpectedEof;

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service(ReqwestConnector::default().connect(options)?)))
    }
}

#[derive(Debug)]
struct Service(HttpClient);

/// Why a request failed, in words for an operator.
#[derive(Debug, thiserror::Error)]
#[error("{reason}")]
struct Failure {
    kind: ErrorKind,
    reason: String,
}

impl HttpService for Service {
    // The expansion of an `async fn` under `async_trait`.
    fn call<'a, 'b>(
        &'a self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'b>>
    where
        'a: 'b,
        Self: 'b,
    {
        Box::pin(self.exchange(request))
    }
}

impl Service {
    async fn exchange(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let url = Url::parse(&request.uri().to_string());
        let url = url.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let server = url.origin().ascii_serialization();
        let (is_get, is_range) = (
            request.method() == Method::GET,
            request.headers().contains_key(header::RANGE),
        );
        let response = self.0.execute(request).await;
        let (head, body) = response.map_err(|error| of_transport(&server, &error))?.into_parts();
        let is_success = head.status.is_success();
        let limit = if is_get && is_success {
            MAX_DOWNLOAD_BYTES
        } else {
            MAX_ANSWER_BYTES
        };
        let (mut chunks, mut bytes) = (body.bytes_stream(), Vec::new());
        while bytes.len() <= limit
            && let Some(chunk) = chunks.try_next().await.map_err(|error| of_transport(&server, &error))?
        {
            bytes.extend_from_slice(&chunk);
        }
        if !is_success {
            return Err(of_status(&server, head.status, &bytes));
        }
        // Servers differ in how they answer a range request for an empty object.
        if is_range && bytes.is_empty() {
            return Err(of_status(&server, StatusCode::RANGE_NOT_SATISFIABLE, &[]));
        }
        if bytes.len() > limit {
            let reason = format!("{server} sent an answer of more than {limit} bytes");
            return Err(failure(HttpErrorKind::Unknown, ErrorKind::InvalidData, reason));
        }
        Ok(HttpResponse::from_parts(head, bytes.into()))
    }
}

/// `retry` tells `object_store` whether to repeat the request.
fn failure(retry: HttpErrorKind, kind: ErrorKind, reason: String) -> HttpError {
    HttpError::new(retry, Failure { kind, reason })
}

fn of_transport(server: &str, error: &HttpError) -> HttpError {
    let cause = root_cause(error);
    let (kind, reason) = match error.kind() {
        HttpErrorKind::Timeout => (ErrorKind::TimedOut, format!("{server} did not answer in time")),
        HttpErrorKind::Connect => (ErrorKind::NotConnected, format!("no connection to {server}: {cause}")),
        _ => (
            ErrorKind::ConnectionAborted,
            format!("the connection to {server} failed: {cause}"),
        ),
    };
    failure(error.kind(), kind, reason)
}

/// Of the server's text, only the error code is quoted.
fn of_status(server: &str, status: StatusCode, body: &[u8]) -> HttpError {
    let body = String::from_utf8_lossy(body);
    let code = body
        .split_once("<Code>")
        .and_then(|(_, rest)| rest.split_once("</Code>"));
    let is_word = |code: &&str| (1..=64).contains(&code.len()) && code.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let code = code.map(|(code, _)| code).filter(is_word);
    let kind = match (status.as_u16(), code) {
        // A missing bucket, or a proxy's 404, must not pass for a missing file.
        (404, Some("NoSuchKey")) => ErrorKind::NotFound,
        (401 | 403, _) => ErrorKind::PermissionDenied,
        (416, _) => EMPTY_RANGE,
        _ => ErrorKind::Other,
    };
    let advice = match (status.as_u16(), code) {
        (_, Some("NoSuchBucket")) => "; check the bucket's name, or create it",
        (_, Some("SignatureDoesNotMatch")) => "; check the secret access key",
        (_, Some("InvalidAccessKeyId")) => "; check the access key id",
        (_, Some("ExpiredToken" | "InvalidToken")) => "; renew the session token",
        (_, Some("RequestTimeTooSkewed")) => "; check this machine's clock",
        (_, Some("InvalidObjectState")) => "; restore the object from cold storage",
        (301, _) | (_, Some("AuthorizationHeaderMalformed")) => "; check the region",
        (401 | 403, _) => "; check the credentials and their permissions",
        (400 | 404 | 405, None) => "; check that the endpoint is an S3 server",
        _ => "",
    };
    let is_transient = status.is_server_error() || matches!(status.as_u16(), 408 | 429);
    let retry = if is_transient {
        HttpErrorKind::Request
    } else {
        HttpErrorKind::Unknown
    };
    let name = code.or(status.canonical_reason()).unwrap_or("Error");
    failure(
        retry,
        kind,
        format!("{server} answered {} {name}{advice}", status.as_u16()),
    )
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
        Some(Failure { kind, reason }) => io::Error::new(*kind, format!("cannot {action}: {reason}")),
        None => io::Error::other(format!("cannot {action}: unexpected answer: {}", root_cause(error))),
    }
}
