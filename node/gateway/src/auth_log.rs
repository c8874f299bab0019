//! The log of failed authentications. Anyone can cause them, so the rate and the length of its lines are bounded.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use parking_lot::Mutex;
use quipu_node::server::{Listener, RateLimiter};
use serde::Deserialize;

/// The average time between two lines.
const INTERVAL: Duration = Duration::from_secs(1);
/// Allows a burst of ten lines.
const MAX_BACKLOG: Duration = Duration::from_secs(9);
/// The longest field that a caller can influence.
const MAX_FIELD_BYTES: usize = 200;

/// Decides which failures are logged. All addresses share the limit, because a caller may have many.
#[derive(Default)]
pub(crate) struct AuthLog {
    limiter: RateLimiter<()>,
    suppressed: u64,
}

impl AuthLog {
    /// If a failure is to be logged, returns how many were suppressed since the previous line.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.limiter.admit((), INTERVAL, MAX_BACKLOG, now).is_err() {
            self.suppressed = self.suppressed.saturating_add(1);
            return None;
        }
        Some(std::mem::take(&mut self.suppressed))
    }
}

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
    let last_hop = forwarded_for
        .as_ref()
        .and_then(|list| list.as_bytes().rsplit(|byte| *byte == b',').next());
    tracing::warn!(
        peer = peer.map(tracing::field::display),
        forwarded_for = last_hop.map(printable),
        reason = printable(reason.detail.as_bytes()),
        suppressed,
        "authentication failed"
    );
    Response::from_parts(head, Body::from(body))
}

/// The start of `text`, escaped to printable ASCII.
fn printable(text: &[u8]) -> String {
    text.trim_ascii()
        .escape_ascii()
        .take(MAX_FIELD_BYTES)
        .map(char::from)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_gets_a_burst_of_lines_and_the_next_line_counts_the_rest() {
        let (mut log, start) = (AuthLog::default(), Instant::now());
        assert_eq!(Vec::from_iter((0..1000).filter_map(|_| log.admit(start))), [0; 10]);
        let later = start.checked_add(INTERVAL).unwrap();
        assert_eq!([log.admit(later), log.admit(later)], [Some(990), None]);
    }

    proptest::proptest! {
        #[test]
        fn any_text_becomes_one_short_line(text: Vec<u8>) {
            let line = printable(&text);
            assert!(line.len() <= MAX_FIELD_BYTES && line.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
        }
    }
}
