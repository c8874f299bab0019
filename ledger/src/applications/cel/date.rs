//! The dates of `unix_ms`: a strict subset of RFC 3339.
#![expect(clippy::arithmetic_side_effects, reason = "no field has more than four digits")]

use std::ops::RangeInclusive;

use super::scan::{eat, take_digits, take_fixed};

const DAYS_FROM_YEAR_1_TO_1970: i64 = 719_162;

/// The milliseconds since 1970 of a date with an optional time and offset.
pub(super) fn unix_ms(mut text: &[u8]) -> Option<i64> {
    let rest = &mut text;
    let year = field(rest, b"", 4, 1..=9999)?;
    let leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let months = [31, 28 + i64::from(leap), 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let month = usize::try_from(field(rest, b"-", 2, 1..=12)?).ok()?;
    let (last_day, earlier_months) = months.get(..month)?.split_last()?;
    let day = earlier_months.iter().sum::<i64>() + field(rest, b"-", 2, 1..=*last_day)? - 1;
    let years = year - 1;
    let days = years * 365 + years / 4 - years / 100 + years / 400 + day - DAYS_FROM_YEAR_1_TO_1970;
    let time = if rest.is_empty() { 0 } else { time_in_utc(rest)? };
    rest.is_empty().then_some(days * 86_400_000 + time)
}

fn time_in_utc(rest: &mut &[u8]) -> Option<i64> {
    let mut time = hours_and_minutes(rest, b"T")? + field(rest, b":", 2, 0..=59)? * 1000;
    if eat(rest, b'.') {
        let fraction = take_digits(rest).filter(|digits| digits.len() <= 9)?;
        time += fraction.iter().zip([100, 10, 1]).map(|(digit, unit)| i64::from(digit & 0xf) * unit).sum::<i64>();
    }
    match rest.split_off_first()? {
        b'Z' => Some(time),
        b'+' => Some(time - hours_and_minutes(rest, b"")?),
        b'-' => Some(time + hours_and_minutes(rest, b"")?),
        _ => None,
    }
}

fn hours_and_minutes(rest: &mut &[u8], prefix: &[u8]) -> Option<i64> {
    Some(field(rest, prefix, 2, 0..=23)? * 3_600_000 + field(rest, b":", 2, 0..=59)? * 60_000)
}

fn field(rest: &mut &[u8], prefix: &[u8], digits: usize, range: RangeInclusive<i64>) -> Option<i64> {
    *rest = rest.strip_prefix(prefix)?;
    take_fixed(rest, digits, 10).map(i64::from).filter(|value| range.contains(value))
}
