//! The log of failed authentications. Anyone can cause them, so the rate and the length of its lines are bounded.

use std::net::IpAddr;
use std::time::Instant;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use parking_lot::Mutex;
use quipu_node::server::{Listener, LogLimiter, RequestIds};
use serde::Deserialize;

/// The longest field that a caller can influence.
const MAX_FIELD_BYTES: usize = 200;

/// Decides which failures are logged. All addresses share the limit, because a caller may have many.
pub(crate) type AuthLog = LogLimiter<10>;

/// The part of a problem that says why the token was refused. It never quotes the token.
#[derive(Default, Deserialize)]
struct Reason {
    detail: String,
}

/// Where a request came from. It omits the URL, into which a caller may have put its token.
pub(crate) struct Origin {
    peer: Option<IpAddr>,
    forwarded_for: Option<HeaderValue>,
}

impl Origin {
    pub(crate) fn of(request: &Request) -> Self {
        static FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
        Self {
            peer: Listener::client_address(request.extensions()),
            forwarded_for: request.headers().get_all(&FORWARDED_FOR).iter().next_back().cloned(),
        }
    }
}

/// Logs an answer with status 401.
pub(crate) async fn record(
    log: &Mutex<AuthLog>,
    Origin { peer, forwarded_for }: Origin,
    response: Response,
) -> Response {
    let Some(suppressed) = log.lock().admit(Instant::now()) else {
        return response;
    };
    let (head, body) = response.into_parts();
    // The gateway has made this body, and it is already in memory.
    let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let reason: Reason = serde_json::from_slice(&body).unwrap_or_default();
    // A proxy appends its own peer to whatever the caller has sent.
    let last_hop = forwarded_for.as_ref().and_then(|list| list.as_bytes().rsplit(|byte| *byte == b',').next());
    let ids = RequestIds::current();
    tracing::warn!(
        peer = peer.map(tracing::field::display),
        forwarded_for = last_hop.map(printable),
        reason = printable(reason.detail.as_bytes()),
        suppressed,
        request_id = ids.request_id(),
        trace_id = ids.trace_id(),
        "authentication failed"
    );
    Response::from_parts(head, Body::from(body))
}

/// The start of `text`, escaped to printable ASCII.
fn printable(text: &[u8]) -> String {
    text.trim_ascii().escape_ascii().take(MAX_FIELD_BYTES).map(char::from).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn any_text_becomes_one_short_line(text: Vec<u8>) {
            let line = printable(&text);
            assert!(line.len() <= MAX_FIELD_BYTES && line.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        }
    }
}
