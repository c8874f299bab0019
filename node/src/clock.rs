//! The wall clock, the monotonic clock and the random source that the node supplies to its I/O-free components.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quipu_consensus::input::{Entropy, Tick};
use quipu_crypto::id::TimeMs;

#[doc(hidden)]
pub use crate::compat::in_clock::*;

/// Returns the wall-clock time, in milliseconds since the Unix epoch.
#[must_use]
pub fn wall() -> TimeMs {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    TimeMs(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}

/// A monotonic clock with millisecond resolution.
#[derive(Clone, Copy, Debug)]
pub struct MonotonicClock(Instant);

impl MonotonicClock {
    /// Starts a clock at zero.
    #[must_use]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Returns the milliseconds since the clock was started.
    #[must_use]
    pub fn now(&self) -> Tick {
        self.at(Instant::now())
    }

    /// The clock's reading at `instant`, which is zero before its start.
    pub(crate) fn at(&self, instant: Instant) -> Tick {
        Tick(u64::try_from(instant.saturating_duration_since(self.0).as_millis()).unwrap_or(u64::MAX))
    }

    /// Returns the time left until `ms` milliseconds after `since`, or zero if that time has passed.
    #[must_use]
    pub fn until(&self, since: Tick, ms: u64) -> Duration {
        Duration::from_millis(ms.saturating_sub(self.now().since(since)))
    }
}

/// Randomness from the operating system. It is used only to randomise election timeouts.
#[derive(Clone, Copy, Debug)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn below(&mut self, bound: u64) -> u64 {
        let random = quipu_crypto::random::bytes::<8>().map_or(0, u64::from_le_bytes);
        random.checked_rem(bound).unwrap_or(0)
    }
}
