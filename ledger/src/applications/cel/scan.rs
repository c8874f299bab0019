//! Reading digits and single bytes from the start of a text, for the readers of expressions, JSON and dates.

/// Removes `byte` from the start of `rest`, and returns whether it was there.
pub(super) fn eat(rest: &mut &[u8], byte: u8) -> bool {
    rest.first() == Some(&byte) && rest.split_off_first().is_some()
}

pub(super) fn skip(rest: &mut &[u8], count: usize) {
    *rest = rest.get(count..).unwrap_or_default();
}

/// Removes exactly `count` digits of base `radix` from the start of `rest`, and returns their value.
pub(super) fn take_fixed(rest: &mut &[u8], count: usize, radix: u32) -> Option<u32> {
    let append = |value: u32, digit: &u8| value.checked_mul(radix)?.checked_add(char::from(*digit).to_digit(radix)?);
    rest.split_off(..count)?.iter().try_fold(0, append)
}

/// The int with this sign and magnitude, if any.
pub(super) fn signed(negative: bool, magnitude: u64) -> Option<i64> {
    if negative { 0_i64.checked_sub_unsigned(magnitude) } else { magnitude.try_into().ok() }
}

/// The value of ASCII digits, or `u64::MAX` if it has more than 19.
pub(super) fn digits_value(mut digits: &[u8]) -> u64 {
    while digits.len() > 19 {
        if !eat(&mut digits, b'0') {
            return u64::MAX;
        }
    }
    digits.iter().fold(0, |value, digit| value.wrapping_mul(10).wrapping_add((digit & 0xf).into()))
}

/// Removes the ASCII digits from the start of `rest`, and returns them if there are any.
pub(super) fn take_digits<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let count = rest.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(rest.len());
    rest.split_off(..count).filter(|digits| !digits.is_empty())
}
