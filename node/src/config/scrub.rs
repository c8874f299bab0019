//! The rate limit of the scrubber, which reads old blocks in the background to find corruption.

use std::time::Duration;

/// How long it rests after a whole pass, so that a short chain is not read all day.
const REST: Duration = Duration::from_secs(60);

/// How fast it may go.
#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// Bytes of blocks a second.
    pub bytes_per_second: u64,
    /// Rest between two passes.
    pub rest: Duration,
}

impl Pace {
    /// The usual rest.
    #[must_use]
    pub const fn of(bytes_per_second: u64) -> Self {
        Self {
            bytes_per_second,
            rest: REST,
        }
    }
}
