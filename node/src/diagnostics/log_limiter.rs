//! A limit on the rate of log lines that callers can cause.

use std::time::{Duration, Instant};

use crate::collections::rate_limiter::RateLimiter;

/// The average time between two lines.
const INTERVAL: Duration = Duration::from_secs(1);

/// Allows a burst of `BURST` lines and then one a second, and counts the others.
#[derive(Default)]
pub struct LogLimiter<const BURST: u32> {
    limiter: RateLimiter<()>,
    suppressed: u64,
}

impl<const BURST: u32> LogLimiter<BURST> {
    const MAX_BACKLOG: Duration = INTERVAL.saturating_mul(BURST.saturating_sub(1));

    /// If a line may be logged, returns how many were suppressed since the previous one.
    pub fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.limiter.admit((), INTERVAL, Self::MAX_BACKLOG, now).is_err() {
            self.suppressed = self.suppressed.saturating_add(1);
            return None;
        }
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_gets_a_burst_of_lines_and_the_next_line_counts_the_rest() {
        let mut log = LogLimiter::<10>::default();
        let start = Instant::now();
        assert_eq!(Vec::from_iter((0..1000).filter_map(|_| log.admit(start))), [0; 10]);
        let later = start.checked_add(INTERVAL).unwrap();
        assert_eq!([log.admit(later), log.admit(later)], [Some(990), None]);
    }
}
