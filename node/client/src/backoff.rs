//! Waiting between attempts.

use std::time::Duration;

use quipu_crypto::random;
use tokio::time::{Instant, sleep};

const LONGEST_DELAY: Duration = Duration::from_millis(250);

/// Delays that double from one millisecond up to a quarter of a second, until a timeout. They are partly random, so
/// that two clients that have collided do not collide again.
#[derive(Debug)]
pub struct Backoff {
    started: Instant,
    timeout: Duration,
    delay: Duration,
}

impl Backoff {
    /// Starts the timeout.
    #[must_use]
    pub fn new(timeout: Duration) -> Self {
        Self {
            started: Instant::now(),
            timeout,
            delay: Duration::from_millis(1),
        }
    }

    /// Waits before the next attempt. Returns false at once if the timeout has passed.
    pub async fn wait(&mut self) -> bool {
        let [share] = random::bytes().unwrap_or_default();
        let delay = self.delay.mul_f64(0.5 + f64::from(share) / 256.0);
        self.delay = self.delay.saturating_mul(2).min(LONGEST_DELAY);
        let remaining = self.remaining();
        if !remaining.is_zero() {
            sleep(delay.min(remaining)).await;
        }
        !remaining.is_zero()
    }

    /// The time until the timeout.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.timeout.saturating_sub(self.started.elapsed())
    }
}
