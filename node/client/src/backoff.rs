//! Waiting between attempts.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::transport::connect::jittered;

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
        Self { started: Instant::now(), timeout, delay: Duration::from_millis(1) }
    }

    /// Waits before the next attempt. Returns false at once if the timeout has passed.
    pub async fn wait(&mut self) -> bool {
        let doubled = self.delay.saturating_mul(2);
        // From 0.5 to 1.5 times `self.delay`.
        let delay = jittered(doubled).saturating_sub(self.delay.div_f64(2.0));
        self.delay = doubled.min(LONGEST_DELAY);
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
