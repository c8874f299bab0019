//! Amounts as spreadsheets and databases write them: with a decimal comma, thousands separators or a currency.
//!
//! A spelling that has two readings is refused. The other rows of a file can make a spelling doubtful, but never
//! decide its value, so a row means the same in any part of the file.

use clap::ValueEnum;
use quipu_records::is_padding;

/// Separators of thousands that are never a decimal mark.
const GROUP_MARKS: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];
/// Currency signs, each with the assets for which it can stand.
const SIGNS: [(&str, &[&str]); 5] = [
    ("€", &["EUR"]),
    ("£", &["GBP"]),
    ("₹", &["INR"]),
    ("¥", &["JPY", "CNY"]),
    ("$", &["USD", "CAD", "AUD", "NZD", "SGD", "HKD", "MXN"]),
];
/// From this power of ten on, a spreadsheet's general format shows only six digits of a number.
const ROUNDED_EXPONENT: u32 = 11;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum DecimalMark {
    /// As in 12.50.
    Point,
    /// As in 12,50.
    Comma,
}

/// Why an amount is refused. The message continues the sentence "line N has the amount A, ...".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SpellingError {
    #[error("which is ambiguous: its point or comma may be a decimal mark or separate thousands")]
    Ambiguous,
    #[error("whose separators are neither the decimal mark nor between thousands")]
    Grouping,
    #[error("which a spreadsheet has probably rounded when it wrote the exponent")]
    Rounded,
}

impl SpellingError {
    pub(super) const fn hint(self) -> &'static str {
        match self {
            Self::Ambiguous => "pass --decimal-mark comma or --decimal-mark point",
            Self::Grouping => "check --decimal-mark, or write the amount as in 1234.50",
            Self::Rounded => "format the column as a number with all its digits, and export it again",
        }
    }
}

/// What is known about the amounts of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Notation {
    pub(super) mark: Option<DecimalMark>,
    /// Whether `1.000` is ambiguous if there is no `mark`. `1,000` always is.
    pub(super) may_group_with_points: bool,
}

impl Notation {
    /// Rewrites a text for `Decimals::parse`, which refuses it if it is no number.
    pub(super) fn rewrite(self, text: &str, asset: &str) -> Result<String, SpellingError> {
        let text = without_currency(text, asset);
        let text = text.strip_prefix('+').unwrap_or(text);
        let (number, exponent) = text.split_at(text.find(['e', 'E']).unwrap_or(text.len()));
        let is_numeric = |it: char| it.is_ascii_digit() || ".,".contains(it) || GROUP_MARKS.contains(&it);
        if !number.chars().all(is_numeric) {
            return Ok(text.to_owned());
        }
        let is_ambiguous = may_be_grouped(text, ',') || self.may_group_with_points && may_be_grouped(text, '.');
        let mark = match self.mark {
            Some(DecimalMark::Point) => '.',
            Some(DecimalMark::Comma) => ',',
            None if is_ambiguous => return Err(SpellingError::Ambiguous),
            None => apparent_mark(number),
        };
        let (whole, fraction) = number.split_once(mark).unwrap_or((number, ""));
        let whole = ungroup(whole).filter(|_| fraction.bytes().all(|byte| byte.is_ascii_digit()));
        let whole = whole.ok_or(SpellingError::Grouping)?;
        let power = exponent.strip_prefix("E+").and_then(|power| power.parse::<u32>().ok());
        if power >= Some(ROUNDED_EXPONENT) && (4..=5).contains(&fraction.len()) {
            return Err(SpellingError::Rounded);
        }
        let point = if fraction.is_empty() { "" } else { "." };
        Ok(with_certain_point(&format!("{whole}{point}{fraction}{exponent}")).to_owned())
    }
}

/// Rewrites a number whose point is known to be the decimal mark, so that `12.500` is not refused as ambiguous.
pub(super) fn with_certain_point(number: &str) -> &str {
    if may_be_grouped(number, '.') { number.trim_end_matches('0') } else { number }
}

/// The decimal mark that a number seems to have: the last point or comma, or the other one if that is repeated.
pub(super) fn apparent_mark(number: &str) -> char {
    match number.chars().rfind(|it| ".,".contains(*it)) {
        Some(',') if number.matches(',').count() == 1 => ',',
        Some('.') if number.matches('.').count() > 1 => ',',
        _ => '.',
    }
}

/// Whether the number has the form of `1.000`, with `mark` for the point.
fn may_be_grouped(number: &str, mark: char) -> bool {
    number.split_once(mark).is_some_and(|(whole, rest)| {
        let is_digits = whole.bytes().chain(rest.bytes()).all(|byte| byte.is_ascii_digit());
        is_digits && (1..=3).contains(&whole.len()) && !whole.starts_with('0') && rest.len() == 3
    })
}

/// The digits of a whole number. `None` unless one kind of separator groups them as in 1,234,567 or 12,34,567.
pub(super) fn ungroup(whole: &str) -> Option<String> {
    let Some(separator) = whole.chars().find(|it| !it.is_ascii_digit()) else {
        return Some(whole.to_owned());
    };
    let lengths = Vec::from_iter(whole.split(separator).map(str::len));
    let [first, middle @ .., 3] = lengths.as_slice() else {
        return None;
    };
    let has_groups_of = |size| (1..=size).contains(first) && middle.iter().all(|length| *length == size);
    let digits = whole.replace(separator, "");
    let is_number = !digits.starts_with('0') && digits.bytes().all(|byte| byte.is_ascii_digit());
    (is_number && (has_groups_of(3) || has_groups_of(2))).then_some(digits)
}

/// Removes the asset's name or sign from either end. A name that could be part of a number, as in `5K`, stays.
fn without_currency<'t>(text: &'t str, asset: &str) -> &'t str {
    let text = text.trim_matches(is_padding);
    let signs = SIGNS.iter().filter(|(_, assets)| assets.contains(&asset));
    let name = Some(asset).filter(|name| name.len() >= 3 && name.chars().all(char::is_alphabetic));
    let mut currencies = signs.map(|(sign, _)| *sign).chain(name);
    // In `INR.500`, the point may end an abbreviation.
    let after = |currency: &str| text.strip_prefix(currency).filter(|rest| !rest.starts_with(['.', ',']));
    let number = currencies.find_map(|currency| after(currency).or_else(|| text.strip_suffix(currency)));
    number.unwrap_or(text).trim_matches(is_padding)
}

#[cfg(test)]
mod tests {
    use quipu_ledger::asset::{Amount, Decimals};

    use super::*;

    fn cents(text: &str, mark: Option<DecimalMark>) -> Result<Option<i128>, SpellingError> {
        let notation = Notation { mark, may_group_with_points: true };
        let amount = Decimals::try_from(2).unwrap().parse(&notation.rewrite(text, "EUR")?);
        Ok(amount.ok().map(Amount::units))
    }

    #[test]
    fn a_spelling_with_one_reading_is_accepted() {
        let spellings = "1234.5|+1234,500|1,234.50|1.234,50 €|€1'234.5|1\u{202f}234,5|EUR 1234.50|1234.5EUR|1,2345E+03";
        for text in spellings.split('|') {
            assert_eq!(cents(text, None), Ok(Some(123_450)), "{text}");
        }
        for text in ["1,234,567", "1.234.567", "12,34,567", "1 234 567"] {
            assert_eq!(cents(text, None), Ok(Some(123_456_700)), "{text}");
        }
        assert_eq!(cents("12.500", Some(DecimalMark::Point)), Ok(Some(1250)));
        assert_eq!(cents("12.500", Some(DecimalMark::Comma)), Ok(Some(1_250_000)));
    }

    #[test]
    fn any_other_spelling_is_refused() {
        for (texts, expected) in [
            ("1,000|12.500|+1.000|1,000 €", Err(SpellingError::Ambiguous)),
            ("1,23.50|1.2.3|12 50|0,123.4|1,234 567.0|01.02.2030", Err(SpellingError::Grouping)),
            ("1.23457E+11", Err(SpellingError::Rounded)),
            ("$5|5 USD|(5)|-5|5-|5%|0,001|€|.|EUR.500", Ok(None)),
        ] {
            texts.split('|').for_each(|text| assert_eq!(cents(text, None), expected, "{text}"));
        }
        assert_eq!(cents("12.50", Some(DecimalMark::Comma)), Err(SpellingError::Grouping));
    }

    proptest::proptest! {
        #[test]
        fn no_option_changes_an_amount_that_needs_none(text in "[0-9]{0,4}([., ][0-9]{1,4}){0,3}|\\PC*") {
            if let Ok(Some(plain)) = cents(&text, None) {
                let marks = [DecimalMark::Point, DecimalMark::Comma];
                let stated = marks.map(|mark| cents(&text, Some(mark)).ok().flatten());
                assert!(stated.contains(&Some(plain)) && stated.iter().flatten().all(|other| *other == plain));
            }
        }
    }
}
