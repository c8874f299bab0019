//! Client-side throttling of submissions to an overloaded node.
//!
//! Rejecting a transaction costs both sides a large part of what ordering it costs. If the client kept sending
//! everything, the node would spend its time on rejections. So while a node responds with *busy*, each submission that
//! it completes earns a credit for the next, and the client answers the rest with *busy* locally. The idea is the
//! adaptive throttling of *Site Reliability Engineering*, chapter 21.
//!
//! Invariants:
//! - A node that never responds with *busy* is never throttled.
//! - A throttled node is sent slightly more than it completes, so that it is never idle.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::protocol::{RETRY_AFTER_MS, Rejection, ResponseBody};

/// Throttling ends when the node has not responded with *busy* for this long.
const COOLDOWN: Duration = Duration::from_secs(1);
/// One in this many completions earns an extra credit.
const EXTRA_CREDIT_EVERY: u32 = 8;
/// Credits after the first *busy* response, which may have been a one-off.
const INITIAL_CREDITS: u32 = 8;
/// Maximum number of saved credits. Completions arrive in bursts, one for each block.
const MAX_CREDITS: u32 = 4_096;
/// One submission is let through at this interval even without credits, in case responses were lost.
const PROBE_INTERVAL: Duration = Duration::from_millis(RETRY_AFTER_MS);

/// The throttle for one node. It holds `None` while the node is not overloaded.
#[derive(Debug, Default)]
pub(super) struct Throttle(Mutex<Option<ThrottleState>>);

/// The state for a node that has recently responded with *busy*.
#[derive(Debug)]
struct ThrottleState {
    /// When the node last responded with *busy*.
    last_busy: Instant,
    /// The retry delay that the node asked for.
    retry_after_ms: u64,
    /// How many submissions may be sent now.
    credits: u32,
    /// Completions since the last extra credit; below [`EXTRA_CREDIT_EVERY`].
    completions: u32,
    /// When a submission was last let through without a credit.
    last_probe: Instant,
}

impl Throttle {
    /// Takes permission to send one submission, or returns the *busy* response to give instead.
    pub(super) fn try_acquire(&self, now: Instant) -> Result<(), ResponseBody> {
        let mut state = self.0.lock();
        let Some(busy) = &mut *state else { return Ok(()) };
        if busy.should_reject(now) {
            let retry_after_ms = busy.retry_after_ms;
            return Err(ResponseBody::Rejected(Rejection::Busy { retry_after_ms }));
        }
        if busy.has_cooled_down(now) {
            *state = None;
        } else if let Some(remaining) = busy.credits.checked_sub(1) {
            busy.credits = remaining;
        } else {
            busy.last_probe = now;
        }
        Ok(())
    }

    /// The milliseconds to wait, if no submission may be sent now. Does not consume a credit.
    pub(super) fn delay_ms(&self, now: Instant) -> Option<u64> {
        let state = self.0.lock();
        let busy = state.as_ref().filter(|busy| busy.should_reject(now));
        busy.map(|busy| busy.retry_after_ms)
    }

    /// Records the node's response to a submission.
    pub(super) fn on_response(&self, response: &ResponseBody, now: Instant) {
        let mut state = self.0.lock();
        match (response, &mut *state) {
            (ResponseBody::Rejected(Rejection::Busy { retry_after_ms }), Some(busy)) => {
                busy.last_busy = now;
                busy.retry_after_ms = *retry_after_ms;
            }
            (ResponseBody::Rejected(Rejection::Busy { retry_after_ms }), unthrottled) => {
                *unthrottled = Some(ThrottleState {
                    last_busy: now,
                    retry_after_ms: *retry_after_ms,
                    credits: INITIAL_CREDITS,
                    completions: 0,
                    last_probe: now,
                });
            }
            (_, Some(busy)) => busy.on_completion(),
            (_, None) => {}
        }
    }
}

impl ThrottleState {
    fn has_cooled_down(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last_busy) >= COOLDOWN
    }

    fn should_reject(&self, now: Instant) -> bool {
        let is_probe_due = now.saturating_duration_since(self.last_probe) >= PROBE_INTERVAL;
        self.credits == 0 && !is_probe_due && !self.has_cooled_down(now)
    }

    /// Adds a credit for a completed submission, and periodically an extra one.
    fn on_completion(&mut self) {
        self.completions = self.completions.saturating_add(1);
        let mut earned = 1_u32;
        if self.completions >= EXTRA_CREDIT_EVERY {
            self.completions = 0;
            earned = 2;
        }
        self.credits = self.credits.saturating_add(earned).min(MAX_CREDITS);
    }
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects)] // an overflow is a failed test
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const BUSY: ResponseBody = ResponseBody::Rejected(Rejection::Busy { retry_after_ms: 70 });

    /// Simulates `ms` milliseconds of a node that completes `rate` transactions per ms and queues up to `queue`, while
    /// the client offers `offered` per ms. Returns how many were sent, completed and rejected by the node.
    fn offer(offered: u32, rate: usize, queue: usize, ms: u32) -> [usize; 3] {
        let throttle = Throttle::default();
        let begun = Instant::now();
        let mut waiting = VecDeque::new();
        let [mut sent, mut finished, mut refused] = [0, 0, 0];
        for now in (0..ms).map(|ms| begun + MS * ms) {
            for _ in 0..offered {
                let refuses = throttle.delay_ms(now).is_some();
                if throttle.try_acquire(now).is_err() {
                    assert!(refuses, "both say the same");
                    continue;
                }
                assert!(!refuses, "both say the same");
                sent += 1;
                if waiting.len() < queue {
                    waiting.push_back(());
                } else {
                    refused += 1;
                    throttle.on_response(&BUSY, now);
                }
            }
            for _ in 0..rate.min(waiting.len()) {
                waiting.pop_front();
                finished += 1;
                throttle.on_response(&ResponseBody::Pending, now);
            }
        }
        [sent, finished, refused]
    }

    #[test]
    fn a_node_that_can_take_all_gets_all() {
        assert_eq!(offer(10, 10, 100, 5_000), [50_000, 50_000, 0]);
    }

    #[test]
    fn a_node_with_too_much_work_is_kept_at_work_and_hardly_has_to_refuse() {
        let [_, finished, refused] = offer(60, 20, 1_000, 10_000);
        assert_eq!(finished, 200_000, "it never waits");
        assert!(refused < finished / 7, "{refused} refusals; without a throttle 400,000");
    }

    #[test]
    fn a_throttled_caller_gets_the_last_response_and_passes_after_the_cooldown() {
        let throttle = Throttle::default();
        let begun = Instant::now();
        throttle.on_response(&BUSY, begun);
        assert!((0..INITIAL_CREDITS).all(|_| throttle.try_acquire(begun).is_ok()));
        assert_eq!(throttle.try_acquire(begun), Err(BUSY));
        assert_eq!(throttle.try_acquire(begun + PROBE_INTERVAL), Ok(()), "one of them finds out");
        assert_eq!(throttle.try_acquire(begun + PROBE_INTERVAL), Err(BUSY));
        let later = begun + COOLDOWN;
        assert!((0..1_000).all(|_| throttle.try_acquire(later).is_ok()));
    }
}
