//! The rate limit of the scrubber, which reads old blocks in the background to find corruption.

use std::time::Duration;

/// The pause after a pass, so that a short chain is not reread continuously.
const PAUSE_BETWEEN_PASSES: Duration = Duration::from_secs(60);

/// The scrubber's rate limit.
#[derive(Clone, Copy, Debug)]
pub struct ScrubRate {
    /// The maximum number of block bytes to read per second.
    pub bytes_per_second: u64,
    /// The pause between two passes.
    pub rest: Duration,
}

impl ScrubRate {
    /// Returns the given rate with the default pause between passes.
    #[must_use]
    pub const fn of(bytes_per_second: u64) -> Self {
        Self { bytes_per_second, rest: PAUSE_BETWEEN_PASSES }
    }
}
