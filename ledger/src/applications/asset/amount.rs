//! Amounts as integers of an asset's smallest unit, and their decimal notation. No float is involved.

use serde::{Deserialize, Serialize};

use crate::encoding::codec::DecodeError;

/// A positive number of an asset's smallest unit, below 10^38. That is the range of a 38-digit SQL decimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "u128")]
pub struct Amount(u128);

/// The number of decimal places of an asset, from 0 to 18.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u8")]
pub struct Decimals(u8);

/// Why a text is not an amount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AmountError {
    /// The text has a comma, which is a decimal mark in some countries and a thousands separator in others.
    #[error("a comma is ambiguous; use a point for decimals and no thousands separator, as in 1000 or 12.50")]
    Comma,
    /// The text is not digits with an optional point and exponent.
    #[error("write digits with an optional decimal point, as in 1000 or 12.50")]
    Syntax,
    /// The text has more decimal places than the asset, which has this many. Nothing is rounded.
    #[error("the asset has only {0} decimal places")]
    TooPrecise(u8),
    /// The amount is zero.
    #[error("an amount must be greater than zero")]
    Zero,
    /// The amount has more than 38 digits.
    #[error("an amount has at most 38 digits, including its decimal places")]
    TooLarge,
}

impl Amount {
    /// The greatest amount, and the greatest magnitude of a balance.
    pub const MAX: Self = Self(10_u128.pow(38) - 1);

    /// Validates a number of the smallest unit.
    ///
    /// # Errors
    /// If it is zero or above [`Self::MAX`].
    pub const fn new(units: u128) -> Result<Self, AmountError> {
        match units {
            0 => Err(AmountError::Zero),
            _ if units > Self::MAX.0 => Err(AmountError::TooLarge),
            _ => Ok(Self(units)),
        }
    }

    /// The number of the smallest unit, with the sign that balances have.
    #[must_use]
    pub const fn units(self) -> i128 {
        self.0.cast_signed()
    }
}

impl TryFrom<u128> for Amount {
    type Error = AmountError;

    fn try_from(units: u128) -> Result<Self, AmountError> {
        Self::new(units)
    }
}

impl Decimals {
    /// The number of decimal places.
    #[must_use]
    pub const fn places(self) -> u8 {
        self.0
    }

    /// Reads an amount such as `12.50`, `12.500000`, `.5` or `1.25E+1`.
    ///
    /// # Errors
    /// If the text is anything else, or cannot be represented exactly. With fewer than three decimal places, `1.000`
    /// is [`AmountError::TooPrecise`], because it means a thousand in some countries.
    pub fn parse(self, text: &str) -> Result<Amount, AmountError> {
        if text.contains(',') {
            return Err(AmountError::Comma);
        }
        let text = text.strip_prefix('+').unwrap_or(text);
        let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits = [whole, fraction].concat();
        let is_digits = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        let exponent = exponent.parse::<i16>().ok().filter(|_| is_digits).ok_or(AmountError::Syntax)?;
        let significant = digits.trim_end_matches('0');
        if significant.is_empty() {
            return Err(AmountError::Zero);
        }
        let may_be_grouped =
            number == text && (1..=3).contains(&whole.len()) && !whole.starts_with('0') && fraction.len() == 3;
        // In the smallest unit, the amount has this many digits, including leading zeros.
        let length = whole.len().saturating_add(self.0.into()).saturating_add_signed(exponent.into());
        if length < significant.len() || may_be_grouped && self.0 < 3 {
            return Err(AmountError::TooPrecise(self.0));
        }
        let zeros = "0".repeat(length.saturating_sub(significant.len()));
        Amount::new([significant, &zeros].concat().parse().map_err(|_| AmountError::TooLarge)?)
    }

    /// Writes an amount or a balance with all its decimal places, such as `-0.05`.
    #[must_use]
    pub fn format(self, units: i128) -> String {
        let places = usize::from(self.0);
        let mut text = format!("{:0>1$}", units.unsigned_abs(), places.saturating_add(1));
        if places > 0 {
            text.insert(text.len().saturating_sub(places), '.');
        }
        if units < 0 {
            text.insert(0, '-');
        }
        text
    }
}

impl TryFrom<u8> for Decimals {
    type Error = DecodeError;

    fn try_from(places: u8) -> Result<Self, DecodeError> {
        if places > 18 {
            return Err(DecodeError::OutOfBounds("an asset has at most 18 decimal places"));
        }
        Ok(Self(places))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_exact_and_unambiguous_amounts_are_read() {
        let nines = "9".repeat(36);
        for (text, expected) in [
            ("12.50", Ok(1250)),
            ("12.5", Ok(1250)),
            ("12.500000", Ok(1250)),
            ("1234.500", Ok(123_450)),
            ("+1.250E+01", Ok(1250)),
            ("1250e-2", Ok(1250)),
            (".5", Ok(50)),
            ("5.", Ok(500)),
            ("1e-3", Err(AmountError::TooPrecise(2))),
            ("1e-9999", Err(AmountError::TooPrecise(2))),
            ("1e9999", Err(AmountError::TooLarge)),
            ("007", Ok(700)),
            ("0.01", Ok(1)),
            (&format!("{nines}.99"), Ok(Amount::MAX.0)),
            (&format!("1{nines}"), Err(AmountError::TooLarge)),
            (&nines.repeat(2), Err(AmountError::TooLarge)),
            ("0.00", Err(AmountError::Zero)),
            ("1.000", Err(AmountError::TooPrecise(2))),
            ("1,000", Err(AmountError::Comma)),
        ] {
            assert_eq!(Decimals(2).parse(text), expected.map(Amount), "{text}");
        }
        for text in ["", ".", "-1", "1e", "e3", "1e99999", " 1", "1 000", "1.2.3", "NaN", "١٢"] {
            assert_eq!(Decimals(2).parse(text), Err(AmountError::Syntax), "{text}");
        }
    }

    #[test]
    fn balances_are_written_with_every_decimal_place() {
        assert_eq!(Decimals(2).format(-5), "-0.05");
        assert_eq!(Decimals(2).format(0), "0.00");
        assert_eq!(Decimals(0).format(-120), "-120");
    }

    proptest! {
        #[test]
        fn a_written_amount_reads_back(bits in any::<u128>(), shift in 2_u32..128, places in 0_u8..=18) {
            let amount = Amount((bits >> shift).max(1));
            let decimals = Decimals(places);
            prop_assert_eq!(decimals.parse(&decimals.format(amount.units())), Ok(amount));
        }

        #[test]
        fn an_accepted_text_has_the_digits_of_its_amount(text in "[0-9.,e -]{0,45}|.*", places in 0_u8..=18) {
            if let Ok(amount) = Decimals(places).parse(&text) {
                let digits = |text: &str| text.replace('.', "").trim_matches('0').to_owned();
                let number = text.trim_start_matches('+').split(['e', 'E']).next().unwrap();
                prop_assert_eq!(digits(number), digits(&amount.0.to_string()));
            }
        }
    }
}
