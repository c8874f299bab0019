//! The rates of each caller's requests and written bytes. The node limits addresses instead, but the callers of a gateway often share one.

use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use quipu_node::server::{RateLimiter, TOO_LARGE};

use super::{Identity, Problem, ProblemType};

/// High enough for one application to use a whole gateway.
const DEFAULT_REQUESTS_PER_SECOND: u32 = 100_000;
/// An idle caller may send this much time's worth of requests at once.
const BURST: Duration = Duration::from_secs(2);

const DAY: Duration = Duration::from_hours(24);

const TOO_MANY_REQUESTS: ProblemType = (
    "too_many_requests",
    StatusCode::TOO_MANY_REQUESTS,
    "Too many requests from this caller",
    "reduce the request rate, or raise the caller's `requests_per_second` or `bytes_per_day` in gateway.toml",
);

/// The rate limits of all callers, by their ids.
#[derive(Default)]
pub(super) struct CallerLimits {
    requests: RateLimiter<String>,
    bytes: RateLimiter<String>,
}

impl CallerLimits {
    /// Counts a request, or fails with 429 without counting it.
    pub(super) fn check(&mut self, Identity { id, grant }: &Identity, now: Instant) -> Result<(), Problem> {
        let rate = grant.requests_per_second.unwrap_or(DEFAULT_REQUESTS_PER_SECOND);
        let Some(cost) = Duration::from_secs(1).checked_div(rate) else {
            return Ok(());
        };
        // The burst includes this request.
        let admitted = self.requests.admit(id.clone(), cost, BURST.saturating_sub(cost), now);
        admitted.map_err(|wait| refusal(format!("{id} may send {rate} requests a second"), wait))
    }

    /// Counts `bytes` against an allowance of `limit`, which refills in a day, or fails without counting them.
    pub(super) fn check_bytes(
        &mut self,
        id: &str,
        limit: NonZeroU64,
        bytes: usize,
        now: Instant,
    ) -> Result<(), Problem> {
        let text = || format!("{id} may write {limit} bytes a day, and this request has {bytes}");
        let Some(bytes) = u64::try_from(bytes).ok().filter(|bytes| *bytes <= limit.get()) else {
            return Err(Problem::new(TOO_LARGE, text()));
        };
        let nanoseconds = DAY.as_nanos().saturating_mul(bytes.into()).checked_div(limit.get().into());
        let cost = nanoseconds.and_then(|it| it.try_into().ok()).map_or(DAY, Duration::from_nanos);
        self.bytes
            .admit(id.to_owned(), cost, DAY.saturating_sub(cost), now)
            .map_err(|wait| refusal(text() + ", which is more than is left", wait))
    }
}

fn refusal(text: String, wait: Duration) -> Problem {
    let wait_ms = wait.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX);
    Problem::new(TOO_MANY_REQUESTS, text).with_retry_after(wait_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Access, Grant};

    #[test]
    fn the_bytes_of_a_day_refill_steadily() {
        let mut limiter = CallerLimits::default();
        let start = Instant::now();
        let limit = NonZeroU64::new(2400).unwrap();
        let mut status = |id, bytes, hours| {
            let checked = limiter.check_bytes(id, limit, bytes, start + Duration::from_hours(hours));
            checked.map_or_else(|problem| problem.status(), |()| 200)
        };
        let requests = [("a", 2401, 0), ("a", 2400, 0), ("a", 1, 0), ("b", 1, 0), ("a", 101, 1), ("a", 100, 1)];
        assert_eq!(requests.map(|(id, bytes, hours)| status(id, bytes, hours)), [413, 200, 429, 200, 429, 200]);
    }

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
        assert!(limiter.requests.key_count() < 20);
    }
}
