//! Exact decimal numbers. An operation gives the exact result or none; nothing is rounded.

use std::cmp::Ordering;
use std::fmt::{self, Write};

use super::scan::{digits_value, signed};

const MAX_DIGITS: usize = 38;
const MAX_EXPONENT: u64 = 400;

#[expect(clippy::indexing_slicing, reason = "evaluated at compile time")]
static POWERS_OF_TEN: [u128; MAX_DIGITS + 1] = {
    let mut powers = [1; MAX_DIGITS + 1];
    let mut n = 0;
    while n < MAX_DIGITS {
        powers[n + 1] = powers[n] * 10;
        n += 1;
    }
    powers
};

/// A number c x 10^e with at most 38 digits in c, and e within ±400. It displays without an exponent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decimal {
    /// The magnitude of c, without trailing zeros, so each number has one form. Zero is +0 x 10^0.
    magnitude: u128,
    exponent: i64,
    negative: bool,
}

impl Decimal {
    /// Converts a whole number, unless it has more than 38 significant digits.
    pub fn from_u128(number: u128) -> Option<Self> {
        let Self { magnitude, exponent, .. } = Self::normalised(false, number, 0);
        Self::new(false, magnitude, exponent)
    }

    /// The number `whole.fraction` x 10^`exponent`, from ASCII digits.
    pub(super) fn from_digits(negative: bool, whole: &[u8], fraction: &[u8], exponent: i64) -> Option<Self> {
        let without_zeros =
            |digits: &[u8]| digits.iter().rposition(|digit| *digit != b'0').map_or(0, |last| last.wrapping_add(1));
        let (fraction, _) = fraction.split_at(without_zeros(fraction));
        let (whole, zeros) = whole.split_at(if fraction.is_empty() { without_zeros(whole) } else { whole.len() });
        let mut magnitude = 0;
        for digits in [whole, fraction] {
            // 19 digits fit 64 bits, which is faster.
            for chunk in digits.chunks(19) {
                magnitude = scale(magnitude, chunk.len().try_into().ok()?)?.checked_add(digits_value(chunk).into())?;
            }
        }
        let shift = zeros.len().checked_signed_diff(fraction.len())?.try_into().ok()?;
        Self::new(negative, magnitude, exponent.saturating_add(shift))
    }

    /// Checks the digits before removing trailing zeros, and the exponent after.
    fn new(negative: bool, magnitude: u128, exponent: i64) -> Option<Self> {
        let number = Self::normalised(negative, scale(magnitude, 0)?, exponent);
        (number.exponent.unsigned_abs() <= MAX_EXPONENT).then_some(number)
    }

    fn normalised(negative: bool, mut magnitude: u128, mut exponent: i64) -> Self {
        if magnitude == 0 {
            return Self { magnitude, exponent: 0, negative: false };
        }
        // Division is slow, so search for the number of zeros. Each of them implies a trailing zero bit.
        for zeros in [32, 16, 8, 4, 2, 1] {
            if magnitude & 1 == 1 || !magnitude.is_multiple_of(5) {
                break;
            }
            if i64::from(magnitude.trailing_zeros()) >= zeros
                && let Some(power) = power_of_ten(zeros)
                && let Some(shorter) = magnitude.checked_div(power)
                && shorter.wrapping_mul(power) == magnitude
            {
                magnitude = shorter;
                exponent = exponent.saturating_add(zeros);
            }
        }
        Self { magnitude, exponent, negative }
    }

    pub(super) fn negated(self) -> Self {
        Self { negative: !self.negative && self.magnitude != 0, ..self }
    }

    pub(super) fn checked_add(self, other: Self) -> Option<Self> {
        let exponent = self.exponent.min(other.exponent);
        let a = self.scaled_to(exponent)?;
        let b = other.scaled_to(exponent)?;
        let magnitude = if self.negative == other.negative { a.checked_add(b)? } else { a.abs_diff(b) };
        Self::new(if a > b { self.negative } else { other.negative }, magnitude, exponent)
    }

    pub(super) fn checked_mul(self, other: Self) -> Option<Self> {
        let magnitude = self.magnitude.checked_mul(other.magnitude)?;
        Self::new(self.negative != other.negative, magnitude, self.exponent.checked_add(other.exponent)?)
    }

    /// The whole part, if it fits an int.
    pub(super) fn truncated(self) -> Option<i64> {
        let whole = match self.exponent {
            0.. => self.scaled_to(0)?,
            _ => self.magnitude.checked_div(power_of_ten(self.exponent.saturating_neg()).unwrap_or(u128::MAX))?,
        };
        signed(self.negative, whole.try_into().ok()?)
    }

    /// The int that equals this number, if any.
    pub(super) fn exact_int(self) -> Option<i64> {
        if self.exponent < 0 { None } else { self.truncated() }
    }

    /// The magnitude at a smaller or equal exponent, unless that has too many digits.
    fn scaled_to(self, exponent: i64) -> Option<u128> {
        scale(self.magnitude, self.exponent.checked_sub(exponent)?)
    }

    /// Appends the number to `text`, without an exponent.
    pub(super) fn write(self, text: &mut String) {
        if self.negative {
            text.push('-');
        }
        let start = text.len();
        let _infallible = write!(text, "{}", self.magnitude);
        let places = usize::try_from(self.exponent.unsigned_abs()).unwrap_or(0);
        if self.exponent >= 0 {
            text.push_str(&"0".repeat(places));
        } else {
            let missing = start.saturating_add(places).saturating_add(1).saturating_sub(text.len());
            text.insert_str(start, &"0".repeat(missing));
            text.insert(text.len().saturating_sub(places), '.');
        }
    }
}

fn power_of_ten(exponent: i64) -> Option<u128> {
    POWERS_OF_TEN.get(usize::try_from(exponent).ok()?).copied()
}

/// Appends zeros to a magnitude, unless it then has too many digits.
fn scale(magnitude: u128, zeros: i64) -> Option<u128> {
    if magnitude == 0 {
        return Some(0);
    }
    magnitude.checked_mul(power_of_ten(zeros)?).filter(|scaled| *scaled < POWERS_OF_TEN[MAX_DIGITS])
}

impl From<i64> for Decimal {
    fn from(number: i64) -> Self {
        Self::normalised(number < 0, number.unsigned_abs().into(), 0)
    }
}

impl Ord for Decimal {
    fn cmp(&self, other: &Self) -> Ordering {
        // At most one side is scaled. If that overflows, it has the greater magnitude.
        let exponent = self.exponent.min(other.exponent);
        let [a, b] = [self, other].map(|number| number.scaled_to(exponent).unwrap_or(u128::MAX));
        other.negative.cmp(&self.negative).then(if self.negative { b.cmp(&a) } else { a.cmp(&b) })
    }
}

impl PartialOrd for Decimal {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for Decimal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = String::new();
        self.write(&mut text);
        f.write_str(&text)
    }
}
