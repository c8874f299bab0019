//! The column `value_json`. One value that PostgreSQL's `jsonb` refused would stop the mirror permanently, so the
//! limits here are well within the server's. SQLite gets the same values, so that both databases give the same answers.

use serde::de::IgnoredAny;

use crate::schema::Dialect;

const MAX_DEPTH: usize = 100;
/// The most digits of a number, without those of its exponent.
const MAX_DIGITS: usize = 1000;
const MAX_EXPONENT: u32 = 1000;
/// The binary form of `jsonb` is this byte and the text.
const JSONB_VERSION: u8 = 1;

/// The field for a value, or `None` if the value is not JSON within the limits.
pub(super) fn field(dialect: Dialect, value: &[u8]) -> Option<Vec<u8>> {
    let mut rest = str::from_utf8(value).ok()?;
    // This checks only the grammar. It does not recurse, and accepts any number and any `\u` escape.
    serde_json::from_str::<IgnoredAny>(rest).ok()?;
    let (mut jsonb, mut depth) = (Vec::with_capacity(value.len().saturating_add(1)), 0_usize);
    jsonb.push(JSONB_VERSION);
    while let Some(first) = rest.bytes().next() {
        let token;
        (token, rest) = rest.split_at_checked(token_length(rest)?)?;
        match first {
            b'[' | b'{' => depth = depth.checked_add(1).filter(|depth| *depth <= MAX_DEPTH)?,
            b']' | b'}' => depth = depth.checked_sub(1)?,
            b'0'..=b'9' if !is_within_limits(token) => return None,
            b'"' if token.contains(r"\u") => {
                // Decoding refuses a lone surrogate. Encoding leaves no escape above U+007F, which a database in the
                // encoding SQL_ASCII would refuse.
                let text = serde_json::from_str::<String>(token)
                    .ok()
                    .filter(|text| !text.contains('\0'))?;
                serde_json::to_writer(&mut jsonb, &text).ok()?;
                continue;
            }
            _ => {}
        }
        jsonb.extend_from_slice(token.as_bytes());
    }
    Some(if dialect == Dialect::Postgres {
        jsonb
    } else {
        value.to_vec()
    })
}

/// The length of the string or unsigned number with which a part of valid JSON starts, or else 1.
fn token_length(json: &str) -> Option<usize> {
    let (mut bytes, mut is_escaped) = (json.bytes(), false);
    match bytes.next()? {
        b'"' => {
            let is_end = |byte| {
                let is_end = byte == b'"' && !is_escaped;
                is_escaped = byte == b'\\' && !is_escaped;
                is_end
            };
            bytes.position(is_end)?.checked_add(2)
        }
        b'0'..=b'9' => {
            let is_numeric = |byte: &u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
            Some(json.bytes().take_while(is_numeric).count())
        }
        _ => Some(1),
    }
}

fn is_within_limits(number: &str) -> bool {
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    digits.bytes().filter(u8::is_ascii_digit).count() <= MAX_DIGITS
        && exponent
            .parse()
            .is_ok_and(|exponent: i32| exponent.unsigned_abs() <= MAX_EXPONENT)
}
