//! The request rate of each caller. The node limits addresses instead, but the callers of a gateway often share one.

use std::time::{Duration, Instant};

use axum::http::StatusCode;
use quipu_node::server::RateLimiter;

use super::{Identity, Problem, ProblemType};

/// High enough for one application to use a whole gateway.
const DEFAULT_REQUESTS_PER_SECOND: u32 = 100_000;
/// An idle caller may send this much time's worth of requests at once.
const BURST: Duration = Duration::from_secs(2);

const TOO_MANY_REQUESTS: ProblemType = (
    "too_many_requests",
    StatusCode::TOO_MANY_REQUESTS,
    "Too many requests from this caller",
    "reduce the request rate, or raise the caller's `requests_per_second` in gateway.toml",
);

/// The rate limits of all callers, by their ids.
#[derive(Default)]
pub(super) struct CallerLimits(RateLimiter<String>);

impl CallerLimits {
    /// Counts a request, or fails with 429 without counting it.
    pub(super) fn check(&mut self, Identity { id, grant }: &Identity, now: Instant) -> Result<(), Problem> {
        let rate = grant.requests_per_second.unwrap_or(DEFAULT_REQUESTS_PER_SECOND);
        let Some(cost) = Duration::from_secs(1).checked_div(rate) else {
            return Ok(());
        };
        // The burst includes this request.
        let admitted = self.0.admit(id.clone(), cost, BURST.saturating_sub(cost), now);
        admitted.map_err(|wait| {
            let wait_ms = wait.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX);
            Problem::new(TOO_MANY_REQUESTS, format!("{id} may send {rate} requests a second")).with_retry_after(wait_ms)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Access, Grant};

    #[test]
    fn each_caller_gets_its_burst_and_then_its_rate() {
        let mut limiter = CallerLimits::default();
        let start = Instant::now();
        let mut admitted = |id: &str, rate, ms, requests| {
            let mut grant = Grant::new(String::new(), Vec::new(), Access::Read);
            grant.requests_per_second = rate;
            let caller = Identity { id: id.into(), grant };
            let now = start + Duration::from_millis(ms);
            (0..requests).filter(|_| limiter.check(&caller, now).is_ok()).count()
        };
        assert_eq!(admitted("a", Some(10), 0, 99), 20);
        assert_eq!(admitted("b", Some(1), 0, 99), 2);
        for ms in 0..500 {
            assert_eq!(admitted(&ms.to_string(), None, ms, 100), 100);
        }
        assert_eq!(admitted("a", Some(10), 500, 99), 5);
        assert_eq!(admitted("a", Some(10), 60_000, 99), 20);
        assert_eq!(admitted("a", Some(0), 60_000, 99), 99);
        assert!(limiter.0.key_count() < 20);
    }
}
