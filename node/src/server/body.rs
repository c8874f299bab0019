//! Request bodies: the headers that say how to take one, and reading with a size limit and a timeout.

use std::time::{Duration, Instant};

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, header};
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::client_limits::MemoryReservation;
use super::problem::{Problem, SLOW_REQUEST, TOO_LARGE, WRONG_ENCODING, WRONG_MEDIA_TYPE};

/// Maximum time between two bytes of the body. A slow upload may take longer in total.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The total time allowed for a body is this plus [`TIME_PER_BYTE`] for each byte received, so that a very slow sender
/// cannot hold a connection for hours.
const BASE_TIMEOUT: Duration = Duration::from_secs(60);
const TIME_PER_BYTE: Duration = Duration::from_millis(1);

const USE_REQUIRE: &str = "for a condition, add a `require` operation to the transaction (at a gateway, in /v1/apply)";
const USE_METHOD: &str = "send the request with the method that you mean";

/// The headers that would make a write conditional, partial or another write, and what to do instead.
const REFUSED_HEADERS: [(&str, &str); 8] = [
    ("If-Match", USE_REQUIRE),
    ("If-None-Match", USE_REQUIRE),
    ("If-Unmodified-Since", USE_REQUIRE),
    ("If", USE_REQUIRE),
    ("Content-Range", "send the whole body in one request"),
    ("X-HTTP-Method-Override", USE_METHOD),
    ("X-HTTP-Method", USE_METHOD),
    ("X-Method-Override", USE_METHOD),
];

/// The headers that name a coding of the body, and the codings that need no decoding. Hyper has removed `chunked`.
const CODINGS: [(&str, &[&str]); 3] = [
    ("Content-Encoding", &["identity"]),
    ("Transfer-Encoding", &["identity", "chunked"]),
    ("Content-Transfer-Encoding", &["binary", "8bit", "7bit"]),
];

/// The media type of a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFormat {
    /// `application/json`.
    Json,
    /// `application/octet-stream`.
    Bytes,
}

/// Refuses a header that changes the meaning of a write. Ignoring it would write what the client did not ask for.
pub fn check_write_headers(headers: &HeaderMap) -> Result<(), Problem> {
    // One pass over the request's few headers is cheaper than a lookup of each name.
    for (header, value) in headers {
        let is_named = |name: &str| name.eq_ignore_ascii_case(header.as_str());
        if let Some((name, advice)) = REFUSED_HEADERS.iter().find(|(name, _)| is_named(name)) {
            return Err(Problem::invalid(format!("the {name} header is not supported; {advice}")));
        }
        let Some((name, plain)) = CODINGS.iter().find(|(name, _)| is_named(name)) else {
            continue;
        };
        let is_plain = |coding: &[u8]| plain.iter().any(|known| coding.eq_ignore_ascii_case(known.as_bytes()));
        let mut codings = value.as_bytes().split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
        if !codings.all(|coding| coding.is_empty() || is_plain(coding)) {
            let detail = format!("the {name} header may only be {}", plain.join(" or "));
            return Err(Problem::new(WRONG_ENCODING, detail));
        }
    }
    Ok(())
}

/// Parses the `Content-Type` header. It rejects unsupported types, and what [`check_write_headers`] rejects.
pub fn body_format(headers: &HeaderMap) -> Result<BodyFormat, Problem> {
    check_write_headers(headers)?;
    let content_type = headers.get(header::CONTENT_TYPE).map(|kind| kind.to_str().unwrap_or("?"));
    let essence = content_type.map(|kind| kind.split(';').next().unwrap_or_default().trim().to_ascii_lowercase());
    match essence.as_deref() {
        Some("application/json") => Ok(BodyFormat::Json),
        Some("application/octet-stream") => Ok(BodyFormat::Bytes),
        _ => {
            let content_type = content_type.unwrap_or("missing");
            Err(Problem::new(WRONG_MEDIA_TYPE, format!("the Content-Type header is {content_type}")))
        }
    }
}

/// Reads a body of at most `max_bytes` bytes. The reservation `memory` grows as bytes arrive, so a slow sender holds
/// little.
pub async fn read(body: Body, max_bytes: usize, memory: &mut MemoryReservation) -> Result<Vec<u8>, Problem> {
    read_with(body, max_bytes, |bytes| memory.resize(bytes)).await
}

/// Reads a body of at most `max_bytes` bytes. `reserve` is called with each length that the body grows to.
pub(crate) async fn read_with(
    body: Body,
    max_bytes: usize,
    mut reserve: impl FnMut(usize) -> Result<(), Problem>,
) -> Result<Vec<u8>, Problem> {
    let stalled = |_| Problem::new(SLOW_REQUEST, format!("no byte of the body arrived for {IDLE_TIMEOUT:?}"));
    let mut stream = body.into_data_stream();
    let mut buffer = Vec::new();
    let started = Instant::now();
    while let Some(chunk) = timeout(IDLE_TIMEOUT, stream.next()).await.map_err(stalled)? {
        let chunk: Bytes = chunk.map_err(|error| Problem::invalid(format!("the body is incomplete: {error}")))?;
        let length = buffer.len().saturating_add(chunk.len());
        if length > max_bytes {
            return Err(Problem::new(TOO_LARGE, format!("the body has more than {max_bytes} bytes")));
        }
        let allowance = TIME_PER_BYTE.saturating_mul(u32::try_from(length).unwrap_or(u32::MAX));
        if started.elapsed() > BASE_TIMEOUT.saturating_add(allowance) {
            return Err(Problem::new(SLOW_REQUEST, "the body arrives at less than 1 kB a second"));
        }
        reserve(length)?;
        buffer.extend_from_slice(&chunk);
    }
    Ok(buffer)
}

/// Parses a JSON body.
pub(crate) fn json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(bytes).map_err(|error| Problem::invalid(format!("invalid JSON body: {error}")))
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse as _;
    use proptest::prelude::*;

    use super::*;

    fn format_with(name: &str, values: &[&str]) -> Result<BodyFormat, Problem> {
        let lines = values.iter().map(|value| (name, *value));
        let lines = lines.chain([("Content-Type", "application/json")]);
        body_format(
            &lines.map(|(name, value)| (name.parse::<header::HeaderName>().unwrap(), value.parse().unwrap())).collect(),
        )
    }

    #[test]
    fn only_headers_that_leave_a_write_as_it_is_are_accepted() {
        for name in ["if-match", "if-none-match", "if-unmodified-since", "content-range", "x-http-method-override"] {
            assert_eq!(format_with(name, &[""]).unwrap_err().status(), 400, "{name}");
        }
        for (name, value) in [
            ("content-encoding", "Identity, identity"),
            ("content-encoding", ""),
            ("transfer-encoding", "chunked"),
            ("content-transfer-encoding", "binary"),
            // RFC 9110 has a server ignore these two in a write.
            ("if-modified-since", "Sat, 01 Jan 2000 00:00:00 GMT"),
            ("if-range", "\"1\""),
        ] {
            assert_eq!(format_with(name, &[value]).unwrap(), BodyFormat::Json, "{name}");
        }
    }

    proptest! {
        #[test]
        fn a_coding_is_refused_wherever_it_is_listed(
            name in "(content|transfer|content-transfer)-encoding",
            first in "(identity|chunked|binary|[ ,;]){0,4}",
            second in "(identity, )?(gzip|BR|base64)(, chunked)?",
        ) {
            let response = format_with(&name, &[&first, &second]).unwrap_err().into_response();
            prop_assert_eq!(response.status().as_u16(), 415);
            prop_assert_eq!(response.headers().get(header::ACCEPT_ENCODING).unwrap(), "identity");
        }
    }
}
