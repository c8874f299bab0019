//! Safe display of user-supplied keys and values in text output.
//!
//! Control characters, line breaks and bidirectional overrides are escaped, because they would let a value imitate the
//! program's own output. Bytes that are not UTF-8 are printed as hex with the prefix `hex:`.

use std::fmt::Write;

/// Maximum number of characters of the user's text that a message quotes.
const QUOTED_CHARS: usize = 60;
/// Maximum number of items shown in a one-line list. The rest are counted.
const MAX_LISTED: usize = 3;

/// Formats bytes for display within a line of other text.
#[must_use]
pub fn escape_inline(bytes: &[u8]) -> String {
    escape_with(bytes, is_escaped)
}

/// Like [`escape_inline`], for bytes that are printed on their own. Newlines and tabs are preserved unless other
/// characters need escaping.
#[must_use]
pub fn escape_multiline(bytes: &[u8]) -> String {
    escape_with(bytes, |character| is_escaped(character) && character != '\n' && character != '\t')
}

/// Formats a name for use within a sentence. Unless it is one word of plain ASCII, it is put in double quotes, so that it
/// cannot imitate the rest of the sentence.
#[must_use]
pub fn quote_word(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:/".contains(&byte);
    if name.bytes().all(is_plain) {
        return name.to_owned();
    }
    let escape = |character: char| match character {
        '"' | '\\' => format!("\\{character}"),
        _ if is_escaped(character) => character.escape_unicode().to_string(),
        _ => character.to_string(),
    };
    format!("\"{}\"", name.chars().map(escape).collect::<String>())
}

/// The user's text for a message: in quotes, shortened, and with control characters escaped.
#[must_use]
pub fn quoted(text: &str) -> String {
    let start: String = text.chars().take(QUOTED_CHARS).collect();
    let more = if start.len() < text.len() { "..." } else { "" };
    format!("'{}{more}'", escape_inline(start.as_bytes()))
}

/// The first few items as text, followed by the number of the others.
#[must_use]
pub fn short_list<T>(items: &[T], separator: &str, text: impl Fn(&T) -> String) -> String {
    let mut parts: Vec<String> = items.iter().take(MAX_LISTED).map(text).collect();
    match items.len().saturating_sub(MAX_LISTED) {
        0 => {}
        rest => parts.push(format!("and {rest} more")),
    }
    parts.join(separator)
}

fn is_escaped(character: char) -> bool {
    let is_bidi_control =
        matches!(character, '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    character.is_control() || is_bidi_control || matches!(character, '\u{2028}' | '\u{2029}')
}

fn escape_with(bytes: &[u8], is_escaped: fn(char) -> bool) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if text.contains(is_escaped) => text.escape_debug().to_string(),
        Ok(text) => text.to_owned(),
        Err(_) => bytes.iter().fold("hex:".to_owned(), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_text_cannot_break_its_line() {
        assert_eq!(escape_inline("größe {\"a\": 1}".as_bytes()), "größe {\"a\": 1}");
        assert_eq!(escape_inline(b"a\x1b[2Jb"), "a\\u{1b}[2Jb");
        assert_eq!(escape_inline(b"1\nproven  2\t3"), "1\\nproven  2\\t3");
        assert_eq!(escape_inline("paid \u{202e}001".as_bytes()), "paid \\u{202e}001");
        assert_eq!(escape_inline(&[0xff]), "hex:ff");
        assert_eq!(escape_multiline(b"1\n2\t3"), "1\n2\t3");
        assert_eq!(escape_multiline(b"1\n\x1b2"), "1\\n\\u{1b}2");
    }
}
