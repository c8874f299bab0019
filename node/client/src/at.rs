//! The value of `--at` and of the HTTP parameter `at`, which is a height or a time.

use std::str::FromStr;
use std::time::Duration;

use quipu_crypto::id::{Height, TimeMs};
use quipu_genesis::text::read_period_bound;

/// A read waits for a time that is at most this far ahead of the server's clock, so a client can pass its own time.
const MAX_CLOCK_LEAD: Duration = Duration::from_secs(2);

/// The smallest number that is a time, in September 2001. A chain with 1,000 blocks a second needs 31 years to reach it.
const FIRST_TIME: u64 = 1_000_000_000_000;

/// A past state of a ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum At {
    /// The state after this block.
    Height(Height),
    /// The state after the last block before this time, or else after block 0.
    Before(TimeMs),
}

impl FromStr for At {
    type Err = String;

    /// A number is a height or, from 13 digits on, Unix milliseconds. A time includes the blocks of that millisecond,
    /// so that the time of a version selects it. A date is the state with which that day begins, so it includes no
    /// block of the day.
    fn from_str(text: &str) -> Result<Self, String> {
        const EXPECTED: &str =
            "give a height, a date such as 2030-01-31, or a time with its offset, such as 2030-01-31T17:00:00Z";
        let number = text.parse::<Height>().ok();
        if let Some(height) = number.filter(|height| height.0 < FIRST_TIME) {
            return Ok(Self::Height(height));
        }
        let time = read_period_bound(text).map_err(|_| EXPECTED.to_owned())?;
        let is_date = number.is_none() && !text.contains(['T', 't', ' ']);
        Ok(Self::Before(if is_date { time } else { time.next() }))
    }
}

impl At {
    /// Fails if the first height of a watch looks like Unix seconds or milliseconds, because that watch would stay silent.
    ///
    /// # Errors
    /// A text for the user.
    #[doc(hidden)] // For the node and the command line.
    pub fn check_start(from: Height, executed: Height) -> Result<(), &'static str> {
        let is_time = matches!(from.to_string().len(), 10 | 13) && from.0 / 2 > executed.0;
        if is_time { Err("a watch starts at a height, and this number looks like a time") } else { Ok(()) }
    }

    /// Whether this is a time rather than a height.
    #[must_use]
    pub const fn is_time(self) -> bool {
        matches!(self, Self::Before(_))
    }

    /// How long it takes from `now` until `end`, the time of [`Self::Before`]. `None` if a read does not wait that
    /// long, and takes the latest state instead.
    #[must_use]
    pub fn wait_until(end: TimeMs, now: TimeMs) -> Option<Duration> {
        let wait = Duration::from_millis(end.since(now));
        (wait <= MAX_CLOCK_LEAD).then_some(wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_is_a_height_a_date_or_a_time_with_its_offset() {
        let before = |ms| Ok(At::Before(TimeMs(ms)));
        assert_eq!("20300131".parse::<At>(), Ok(At::Height(Height(20_300_131))));
        assert_eq!("1970-01-02".parse::<At>(), before(86_400_000));
        assert_eq!("1970-01-02T00:00:00Z".parse::<At>(), before(86_400_001));
        assert_eq!("1970-01-01T00:00:00.0079Z".parse::<At>(), before(8));
        assert_eq!("1970-01-02t01:00:00+01:00".parse::<At>(), before(86_400_001));
        assert_eq!("1970-01-02 00:00:00Z".parse::<At>(), before(86_400_001));
        for text in ["1970-01-01T02:00:00+01:00", "1970-01-01T02:00:00 01:00", "1970-01-01 02:00:00 01:00"] {
            assert_eq!(text.parse::<At>(), before(3_600_001), "{text}");
        }
        assert_eq!("1799020800000".parse::<At>(), before(1_799_020_800_001));
        assert!("99999999999999999999".parse::<At>().is_err());
        for text in ["", "-1", " 1", "12.0", "now", "2030-02-30", "2030-01-31T17:00:00", "2030-01-31 17:00"] {
            assert!(text.parse::<At>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_read_waits_only_for_a_clock_that_is_slightly_ahead() {
        let wait = |end| At::wait_until(TimeMs(end), TimeMs(10_000));
        assert_eq!([wait(9_000), wait(12_000), wait(12_001)], [Some(Duration::ZERO), Some(MAX_CLOCK_LEAD), None]);
    }
}
