//! A simulated monotonic clock, which can drift and jump forward but never goes back.

use crate::input::Tick;

/// The clock of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SimClock {
    /// The simulation time at which the clock showed `reading`. Since then it has run at `rate` thousandths of real
    /// speed.
    since: u64,
    reading: u64,
    rate: u64,
}

impl Default for SimClock {
    fn default() -> Self {
        Self { since: 0, reading: 0, rate: 1000 }
    }
}

impl SimClock {
    /// The clock's reading at simulation time `now`.
    pub(super) fn read(&self, now: u64) -> Tick {
        let passed = now.saturating_sub(self.since).saturating_mul(self.rate);
        Tick(self.reading.saturating_add(passed.checked_div(1000).unwrap_or(0)))
    }

    /// Sets the clock's speed from `now` on, in thousandths of real speed.
    pub(super) fn set_rate(&mut self, now: u64, rate: u64) {
        *self = Self { since: now, reading: self.read(now).0, rate };
    }

    /// Moves the clock forward by `ms`.
    pub(super) fn jump(&mut self, ms: u64) {
        self.reading = self.reading.saturating_add(ms);
    }
}
