//! The one parser of the times that users give to commands and to HTTP routes.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::fmt::temporal::Pieces;
use quipu_crypto::id::TimeMs;

const EXPECTED: &str = "give a date such as 2030-01-31, a time with its offset, such as 2030-01-31T17:00:00Z, or \
                        milliseconds since 1970";

/// Parses a date, which starts at midnight UTC, or a time with its offset. No block is older than 1970, so an earlier
/// time gives zero. The offset may follow a space, and may be `UTC` or `GMT`. A space may also stand for its plus, which
/// is what the query of a URL makes of it.
#[must_use]
pub fn read_date_or_time(text: &str) -> Option<TimeMs> {
    let joined = text.rsplit_once(' ').map(|(time, offset)| match offset {
        "UTC" | "utc" | "GMT" | "Z" => format!("{time}Z"),
        _ if offset.starts_with(['+', '-']) => format!("{time}{offset}"),
        _ => format!("{}+{offset}", time.trim_end()),
    });
    let joined = joined.unwrap_or_default();
    // A `Timestamp` ends before 9999-12-31, which often stands for "no end".
    let pieces = Pieces::parse(text).or_else(|_| Pieces::parse(joined.as_str())).ok()?;
    let offset = match pieces.time() {
        Some(_) => pieces.to_numeric_offset()?,
        None if pieces.time_zone_annotation().is_some() => return None,
        None => jiff::tz::Offset::UTC,
    };
    let time = pieces.date().to_datetime(pieces.time().unwrap_or_default());
    let elapsed = time.duration_since(offset.to_datetime(Timestamp::UNIX_EPOCH));
    Some(TimeMs(elapsed.as_millis().try_into().unwrap_or(0)))
}

/// Parses the start or the end of a period: a form of [`read_date_or_time`], or a number. Its length tells Unix seconds,
/// milliseconds, microseconds and nanoseconds apart, and eight digits may be a date.
///
/// # Errors
/// A text for the user, also for a number that looks like a year or like a time without its offset.
pub fn read_period_bound(text: &str) -> Result<TimeMs, &'static str> {
    let Ok(TimeMs(number)) = text.parse() else {
        return read_date_or_time(text).ok_or(EXPECTED);
    };
    let is_calendar = || {
        let time = DateTime::strptime("%Y%m%d%H%M%S", format!("{text:0<14}"));
        time.is_ok_and(|time| (1970..2200).contains(&time.year()) || text == "99991231")
    };
    // Programs write "no end" as a power of ten or as the largest integer, which are not in this range.
    let is_in_this_century = |ms: u64| (1_000_000_000_001..4_200_000_000_000).contains(&ms);
    match text.len() {
        8 if is_calendar() => read_date_or_time(text).ok_or(EXPECTED),
        4 if (2001..2200).contains(&number) => Err(EXPECTED),
        10 => Ok(TimeMs(number.saturating_mul(1000))),
        12 | 14 if is_calendar() => Err(EXPECTED),
        16 if is_in_this_century(number / 1000) => Ok(TimeMs(number / 1000)),
        19 if is_in_this_century(number / 1_000_000) => Ok(TimeMs(number / 1_000_000)),
        _ => Ok(TimeMs(number)),
    }
}

/// The warning for a bound in the first 12 days of 1970. It is valid, but was probably meant as a height or a date. Programs
/// write "from the start" as 0 or 1.
#[must_use]
pub fn period_bound_warning(time: TimeMs) -> Option<String> {
    (2..1_000_000_000)
        .contains(&time.0)
        .then(|| format!("{time} is read as a time in January 1970, and not as a height or a date"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn every_form_of_one_moment_gives_that_moment() {
        for text in [
            "1799020800000",
            "1799020800",
            "1799020800000000",
            "1799020800000000000",
            "20270104",
            "2027-01-04",
            "2027-01-04T00:00:00Z",
            "2027-01-04 00:00:00.000 UTC",
            "2027-01-04 01:00:00 +0100",
            "2027-01-04 01:00:00  0100",
            "2027-01-03 19:00 -05:00",
            "2027-01-04T01:00:00 01:00",
        ] {
            assert_eq!(read_period_bound(text), Ok(TimeMs(1_799_020_800_000)), "{text}");
        }
    }

    #[test]
    fn a_number_is_milliseconds_unless_it_looks_like_a_calendar_time() {
        for ms in [0, 1, 86_400_000, 10_u64.pow(15), 31_536_000_000, 946_684_800_000, u64::MAX] {
            assert_eq!(read_period_bound(&ms.to_string()), Ok(TimeMs(ms)));
        }
        for text in ["2027", "202701041000", "20270104000000", "2027-01-04 19:18:05", "2027-01-04 UTC", ""] {
            assert!(read_period_bound(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_causes_a_panic(text in "[0-9]{0,22}|[-+0-9 :TZUC.é]{0,40}") {
            let _ = read_period_bound(&text);
        }
    }
}
