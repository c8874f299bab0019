//! The column `value_json`. One value that PostgreSQL's `jsonb` refused would stop the mirror permanently, so the
//! limits here are well within the server's.
//!
//! Both databases get the same normalised text: it has only the escapes that JSON requires, and of a repeated field only
//! the last. SQLite would take the first, and before version 3.45 it compares field names without decoding them.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::de::IgnoredAny;

use crate::schema::Dialect;

const MAX_DEPTH: usize = 100;
/// The most digits of a number, without those of its exponent.
const MAX_DIGITS: usize = 1000;
const MAX_EXPONENT: u32 = 1000;
/// The binary form of `jsonb` is this byte and the text.
const JSONB_VERSION: u8 = 1;

/// The field for a value, or `None` if the value is not JSON. An error is the `reason` of a row in `json_omissions`.
pub(crate) fn field(dialect: Dialect, value: &[u8]) -> Option<Result<Vec<u8>, &'static str>> {
    let text = str::from_utf8(value).ok()?;
    // This checks only the grammar. It does not recurse, and accepts any number and any `\u` escape.
    serde_json::from_str::<IgnoredAny>(text).ok()?;
    let mut field = Vec::with_capacity(value.len().saturating_add(1));
    field.extend((dialect == Dialect::Postgres).then_some(JSONB_VERSION));
    Some(normalise(text, &mut field).map(|()| field))
}

/// Appends the normal form of valid JSON to `out`.
fn normalise(mut rest: &str, out: &mut Vec<u8>) -> Result<(), &'static str> {
    // For each open array or object, the places of its field names in `out`.
    let mut open = Vec::<Vec<Range<usize>>>::new();
    let mut last_string = 0..0;
    while let Some((token, after)) = token_length(rest).and_then(|length| rest.split_at_checked(length)) {
        let start = out.len();
        if token.contains('\\') {
            // Encoding leaves no escape above U+007F, which a database in the encoding SQL_ASCII would refuse.
            let text = serde_json::from_str::<String>(token).map_err(|_| "surrogate")?;
            if text.contains('\0') {
                return Err("nul");
            }
            serde_json::to_writer(&mut *out, &text).expect("a vector takes any string");
        } else {
            out.extend_from_slice(token.as_bytes());
        }
        match token.as_bytes() {
            b"[" | b"{" if open.len() == MAX_DEPTH => return Err("depth"),
            b"[" | b"{" => open.push(Vec::new()),
            b"]" | b"}" => drop_repeated_fields(out, &open.pop().unwrap_or_default()),
            b":" if let Some(names) = open.last_mut() => names.push(last_string.clone()),
            [b'"', ..] => last_string = start..out.len(),
            [b'0'..=b'9', ..] if !is_within_limits(token) => return Err("number"),
            _ => {}
        }
        rest = after;
    }
    Ok(())
}

/// Keeps only the last field of each name in the object with which `out` ends.
fn drop_repeated_fields(out: &mut Vec<u8>, names: &[Range<usize>]) {
    let mut seen = BTreeSet::new();
    let mut kept = Vec::with_capacity(names.len());
    let mut end = out.len();
    for name in names.iter().rev() {
        kept.extend(out.get(name.start..end).filter(|_| seen.insert(out.get(name.clone()))));
        end = name.start;
    }
    if kept.len() < names.len() {
        kept.reverse();
        let fields = kept.concat();
        out.splice(end.., fields);
    }
}

/// The length of the string or unsigned number with which a part of valid JSON starts, or else 1.
fn token_length(json: &str) -> Option<usize> {
    let mut bytes = json.bytes();
    let mut is_escaped = false;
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
        && exponent.parse().is_ok_and(|exponent: i32| exponent.unsigned_abs() <= MAX_EXPONENT)
}
