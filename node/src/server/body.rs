//! Request body reading, with a size limit and a timeout for lack of progress.

use std::time::{Duration, Instant};

use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, header};
use futures_util::StreamExt as _;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use super::client_limits::MemoryReservation;
use super::problem::{Problem, SLOW_REQUEST, TOO_LARGE, WRONG_MEDIA_TYPE};

/// Maximum time between two bytes of the body. A slow upload may take longer in total.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The total time allowed for a body is this plus [`TIME_PER_BYTE`] for each byte received, so that a very slow sender
/// cannot hold a connection for hours.
const BASE_TIMEOUT: Duration = Duration::from_secs(60);
const TIME_PER_BYTE: Duration = Duration::from_millis(1);

/// The media type of a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BodyFormat {
    /// `application/json`.
    Json,
    /// `application/octet-stream`.
    Bytes,
}

/// Parses the `Content-Type` header, and rejects unsupported types.
pub fn body_format(headers: &HeaderMap) -> Result<BodyFormat, Problem> {
    let content_type = headers
        .get(header::CONTENT_TYPE)
        .map(|kind| kind.to_str().unwrap_or("?"));
    let essence = content_type.map(|kind| kind.split(';').next().unwrap_or_default().trim().to_ascii_lowercase());
    match essence.as_deref() {
        Some("application/json") => Ok(BodyFormat::Json),
        Some("application/octet-stream") => Ok(BodyFormat::Bytes),
        _ => {
            let content_type = content_type.unwrap_or("missing");
            Err(Problem::new(
                WRONG_MEDIA_TYPE,
                format!("the Content-Type header is {content_type}"),
            ))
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
    let stalled = |_| {
        Problem::new(
            SLOW_REQUEST,
            format!("no byte of the body arrived for {IDLE_TIMEOUT:?}"),
        )
    };
    let mut stream = body.into_data_stream();
    let (mut buffer, started) = (Vec::new(), Instant::now());
    while let Some(chunk) = timeout(IDLE_TIMEOUT, stream.next()).await.map_err(stalled)? {
        let chunk: Bytes = chunk.map_err(|error| Problem::invalid(format!("the body is incomplete: {error}")))?;
        let length = buffer.len().saturating_add(chunk.len());
        if length > max_bytes {
            return Err(Problem::new(
                TOO_LARGE,
                format!("the body has more than {max_bytes} bytes"),
            ));
        }
        let allowance = TIME_PER_BYTE.saturating_mul(u32::try_from(length).unwrap_or(u32::MAX));
        if started.elapsed() > BASE_TIMEOUT.saturating_add(allowance) {
            return Err(Problem::new(
                SLOW_REQUEST,
                "the body arrives at less than 1 kB a second",
            ));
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
