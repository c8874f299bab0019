//! Parsers for values as users write them, in files, in requests and on the command line. An error is a message for the
//! user.

use std::time::Duration;

#[cfg(feature = "plan")]
use encoding_rs::{UTF_16BE, UTF_16LE};
use quipu_crypto::id::TimeMs;
use quipu_genesis::text::read_period_bound;
use quipu_ledger::asset::{Amount, AmountError, Decimals};
use quipu_ledger::display::quoted;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Version;
use quipu_ledger::policy::{Name, Owner};

use super::{Deadline, PlanError};
use crate::client::claims::parse_owner;

/// Why a file is not text. The message follows the name of the file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodingError {
    /// This line has a byte sequence that UTF-8 does not allow.
    #[error("line {0} is not UTF-8; save the file as UTF-8")]
    NotUtf8(usize),
    /// The file begins like UTF-16, but is not.
    #[error("is neither UTF-8 nor UTF-16; save it as UTF-8")]
    UnknownEncoding,
}

/// Decodes UTF-8 or UTF-16, with or without a byte order mark. JSON and TOML start with an ASCII character, so a zero
/// byte in the first two shows UTF-16 and its byte order.
#[cfg(feature = "plan")]
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let encoding = match bytes {
        [0xff, 0xfe, ..] | [_, 0, ..] => UTF_16LE,
        [0xfe, 0xff, ..] | [0, _, ..] => UTF_16BE,
        _ => {
            let text = str::from_utf8(bytes).map_err(|error| {
                let valid = bytes.iter().take(error.valid_up_to());
                let line = valid.filter(|byte| **byte == b'\n').count().saturating_add(1);
                EncodingError::NotUtf8(line)
            })?;
            return Ok(text.trim_start_matches('\u{feff}').to_owned());
        }
    };
    match encoding.decode_without_bom_handling_and_without_replacement(bytes) {
        Some(text) if !text.contains('\0') => Ok(text.trim_start_matches('\u{feff}').to_owned()),
        _ => Err(EncodingError::UnknownEncoding),
    }
}

/// Reads `HEIGHT.POSITION`.
pub fn read_version(text: &str) -> Result<Version, String> {
    let read = |text: &str| {
        let (height, position) = text.split_once('.')?;
        Some(Version { height: height.parse().ok()?, position: position.parse().ok()? })
    };
    read(text).ok_or_else(|| "a version is HEIGHT.POSITION, like 12.0".to_owned())
}

/// Parses a duration: `90`, `90s`, `500ms`, `10min`, `2h`, `7d`. A bare number is seconds.
pub fn read_duration(text: &str) -> Result<Duration, String> {
    let digits = text.find(|character: char| !character.is_ascii_digit()).unwrap_or(text.len());
    let (number, unit) = text.split_at_checked(digits).unwrap_or((text, ""));
    let scale = match unit.trim() {
        "ms" => Some(1),
        "" | "s" => Some(1_000),
        "min" | "m" => Some(60_000),
        "h" => Some(3_600_000),
        "d" => Some(86_400_000),
        _ => None,
    };
    let number = number.parse::<u64>().ok();
    let ms = number.zip(scale).and_then(|(number, scale)| number.checked_mul(scale));
    ms.map(Duration::from_millis)
        .ok_or_else(|| "a duration is a whole number with ms, s, min, h or d, like 30s".to_owned())
}

/// Reads an asset's name or an instruction's id.
pub fn read_name(text: &str) -> Result<Name, String> {
    Name::new(text).map_err(|_| format!("an asset's name or an id has 1 to 64 bytes, not {}", text.len()))
}

/// Reads an asset's number of decimal places.
pub fn read_decimals(text: &str) -> Result<Decimals, String> {
    let decimals = text.parse::<u8>().ok().and_then(|places| places.try_into().ok());
    decimals.ok_or_else(|| "an asset has 0 to 18 decimal places".to_owned())
}

/// Reads a duration or a time. A bare number could be either, so only the 13 digits of a time in milliseconds are taken.
pub fn read_deadline(text: &str) -> Result<Deadline, String> {
    let has_unit = text.ends_with(char::is_alphabetic);
    let duration = read_duration(text).ok().filter(|it| has_unit && !it.is_zero());
    // A date does not say when on that day the deadline is.
    let has_time_of_day = text.contains(['T', 't', ' ']) || text.len() == 13;
    let time = || read_period_bound(text).ok().filter(|time| has_time_of_day && *time > TimeMs::ZERO).map(Deadline::At);
    duration.map(Deadline::After).or_else(time).ok_or_else(|| {
        "a deadline is a duration such as 30s, 10min, 2h or 7d, or a time with its offset, such as \
         2030-01-31T17:00:00Z"
            .to_owned()
    })
}

/// Reads the owner in the field that messages call `field`.
pub(super) fn read_owner(field: &str, text: &str, membership: &Membership) -> Result<Owner, PlanError> {
    parse_owner(text, membership).map_err(|error| PlanError::invalid(error.message(field), ""))
}

pub(super) fn read_amount(text: &str, asset: &Name, decimals: Decimals) -> Result<Amount, PlanError> {
    decimals.parse(text).map_err(|error| {
        let problem = match error {
            AmountError::Syntax if text.starts_with('-') => "an amount cannot be negative".to_owned(),
            AmountError::TooPrecise(places) if decimals.parse(&format!("{text}e0")).is_ok() => {
                format!("{asset} has {places} decimal places, so the point is ambiguous: it may separate thousands")
            }
            AmountError::TooPrecise(places) => format!("{asset} has {places} decimal places, and nothing is rounded"),
            error => error.to_string(),
        };
        PlanError::invalid(format!("the amount {} is invalid: {problem}", quoted(text)), "")
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_deadline_needs_a_unit_or_an_offset() {
        assert_eq!(read_deadline("2d"), Ok(Deadline::After(Duration::from_secs(172_800))));
        assert_eq!(read_deadline("1970-01-01T01:00:01+01:00"), Ok(Deadline::At(TimeMs(1000))));
        for text in ["60", "0s", "2030-01-31", "2030-01-31T17:00:00", "1960-01-01T00:00:00Z"] {
            assert!(read_deadline(text).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_text_panics_or_reaches_the_terminal_unescaped(text in "(?s)[0-9]{0,22}.{0,70}") {
            let _ = (read_deadline(&text), read_name(&text), read_decimals(&text));
            if let Err(error) = read_amount(&text, &read_name("EUR").unwrap(), read_decimals("2").unwrap()) {
                prop_assert!(!error.to_string().contains(char::is_control));
            }
        }
    }
}
