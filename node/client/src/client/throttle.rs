//! Keeps how many transactions a client sends to a busy node: as many as that one finishes, and a few more.
//!
//! To refuse a transaction costs both sides a good part of what it costs to order one. Were all of them still sent to a
//! node that has too many, refusals would take the time in which it could serve. So while it refuses, each that it
//! finishes makes room for the next, and the rest hears *busy* here, at no cost to anybody (the idea is the adaptive
//! throttling of *Site Reliability Engineering*, chapter 21). Invariants: a node that refuses nothing is never spared;
//! one that refuses is always asked for a little more than it takes, so that it never waits for work.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use crate::protocol::{Answer, RETRY_AFTER_MS, Rejection};

/// A node that has refused nothing for so long is not busy any more.
const CALM: Duration = Duration::from_secs(1);
/// Of so many that the node finishes, one makes room for two.
const GROWTH: u32 = 8;
/// Room after the first refusal: it may have been a chance one.
const FIRST_ROOM: u32 = 8;
/// Most room that is kept for later: what a node finishes comes in blocks.
const MOST_ROOM: u32 = 4_096;
/// Whatever was lost on its way, one is let through this often.
const PROBE: Duration = Duration::from_millis(RETRY_AFTER_MS);

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Throttle(Mutex<Option<Busy>>);

/// A node that has refused a transaction not long ago.
#[derive(Debug)]
struct Busy {
    /// When it last did.
    refused: Instant,
    /// What it said: come again after so many ms.
    retry_after_ms: u64,
    /// How many may be sent now.
    room: u32,
    /// How many it has finished, up to [`GROWTH`].
    finished: u32,
    /// When one was last let through without room.
    probed: Instant,
}

impl Throttle {
    /// Whether a transaction may be sent; if not, the answer to it.
    pub(super) fn pass(&self, now: Instant) -> Result<(), Answer> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(busy) = &mut *state else { return Ok(()) };
        if busy.refuses(now) {
            let retry_after_ms = busy.retry_after_ms;
            return Err(Answer::Rejected(Rejection::Busy { retry_after_ms }));
        }
        if busy.is_over(now) {
            *state = None;
        } else if let Some(less) = busy.room.checked_sub(1) {
            busy.room = less;
        } else {
            busy.probed = now;
        }
        Ok(())
    }

    /// After how many ms to come again, where none may be sent now. To ask takes no room.
    pub(super) fn refuses(&self, now: Instant) -> Option<u64> {
        let state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let busy = state.as_ref().filter(|busy| busy.refuses(now));
        busy.map(|busy| busy.retry_after_ms)
    }

    /// What the node said to one that was sent.
    pub(super) fn answered(&self, answer: &Answer, now: Instant) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        match (answer, &mut *state) {
            (Answer::Rejected(Rejection::Busy { retry_after_ms }), Some(busy)) => {
                busy.refused = now;
                busy.retry_after_ms = *retry_after_ms;
            }
            (Answer::Rejected(Rejection::Busy { retry_after_ms }), calm) => {
                *calm = Some(Busy {
                    refused: now,
                    retry_after_ms: *retry_after_ms,
                    room: FIRST_ROOM,
                    finished: 0,
                    probed: now,
                });
            }
            (_, Some(busy)) => busy.finish(),
            (_, None) => {}
        }
    }
}

impl Busy {
    fn is_over(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.refused) >= CALM
    }

    fn refuses(&self, now: Instant) -> bool {
        let probes = now.saturating_duration_since(self.probed) >= PROBE;
        self.room == 0 && !probes && !self.is_over(now)
    }

    /// One is finished: that makes room for the next, and now and then for one more.
    fn finish(&mut self) {
        self.finished = self.finished.saturating_add(1);
        let mut room = 1_u32;
        if self.finished >= GROWTH {
            self.finished = 0;
            room = 2;
        }
        self.room = self.room.saturating_add(room).min(MOST_ROOM);
    }
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects)] // an overflow is a failed test
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const BUSY: Answer = Answer::Rejected(Rejection::Busy { retry_after_ms: 70 });

    /// A node that finishes `rate` transactions in a ms and has room for `queue`; how many were offered, sent, finished
    /// and refused by it, when `offered` come in each ms.
    fn offer(offered: u32, rate: usize, queue: usize, ms: u32) -> [usize; 3] {
        let (throttle, begun) = (Throttle::default(), Instant::now());
        let mut waiting = VecDeque::new();
        let [mut sent, mut finished, mut refused] = [0, 0, 0];
        for now in (0..ms).map(|ms| begun + MS * ms) {
            for _ in 0..offered {
                let refuses = throttle.refuses(now).is_some();
                if throttle.pass(now).is_err() {
                    assert!(refuses, "both say the same");
                    continue;
                }
                assert!(!refuses, "both say the same");
                sent += 1;
                if waiting.len() < queue {
                    waiting.push_back(());
                } else {
                    refused += 1;
                    throttle.answered(&BUSY, now);
                }
            }
            for _ in 0..rate.min(waiting.len()) {
                waiting.pop_front();
                finished += 1;
                throttle.answered(&Answer::Pending, now);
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
    fn who_is_held_back_hears_what_the_node_said_and_is_let_through_when_it_is_calm_again() {
        let (throttle, begun) = (Throttle::default(), Instant::now());
        throttle.answered(&BUSY, begun);
        assert!((0..FIRST_ROOM).all(|_| throttle.pass(begun).is_ok()));
        assert_eq!(throttle.pass(begun), Err(BUSY));
        assert_eq!(throttle.pass(begun + PROBE), Ok(()), "one of them finds out");
        assert_eq!(throttle.pass(begun + PROBE), Err(BUSY));
        let later = begun + CALM;
        assert!((0..1_000).all(|_| throttle.pass(later).is_ok()));
    }
}
