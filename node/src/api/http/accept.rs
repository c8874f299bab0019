//! The choice between JSON and raw bytes by the `Accept` header (RFC 9110, section 12.5.1).

use std::cmp::Reverse;

use axum::http::HeaderMap;
use axum::http::header::ACCEPT;

/// How much a client wants a media type. The greater value wins.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
struct Preference {
    weight: f32,
    /// 0 for `*/*`, 1 for `application/*`, and 2 for the type itself.
    specificity: usize,
    position: Reverse<usize>,
}

/// Whether the client prefers raw bytes to JSON. At equal weights the more specific range wins, and then the earlier.
///
/// A client that accepts neither gets JSON, which the RFC allows instead of a 406.
pub(super) fn prefers_raw(headers: &HeaderMap) -> bool {
    let raw = preference(headers, "application/octet-stream").filter(|raw| raw.weight > 0.0);
    raw > preference(headers, "application/json")
}

/// The preference of the most specific range that covers `media_type`.
fn preference(headers: &HeaderMap, media_type: &str) -> Option<Preference> {
    let lines = headers.get_all(ACCEPT).iter().filter_map(|line| line.to_str().ok());
    let ranges = lines.flat_map(|line| split(line, ',')).enumerate();
    let covering = ranges.filter_map(|(position, range)| {
        let mut parts = split(range, ';');
        let name = parts.next()?;
        let names = ["*/*", "application/*", media_type];
        let specificity = names.iter().position(|known| known.eq_ignore_ascii_case(name))?;
        let weight = parts.find_map(|part| part.strip_prefix(['q', 'Q'])?.strip_prefix('=')?.parse().ok());
        Some(Preference {
            weight: weight.filter(|weight| (0.0..=1.0).contains(weight)).unwrap_or(1.0),
            specificity,
            position: Reverse(position),
        })
    });
    covering.max_by_key(|found| (found.specificity, found.position))
}

/// Splits `text` at each `separator` that is outside a quoted string, and trims the parts.
fn split(text: &str, separator: char) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    let mut is_escaped = false;
    let is_separator = move |character| {
        is_quoted ^= character == '"' && !is_escaped;
        is_escaped = is_quoted && character == '\\' && !is_escaped;
        character == separator && !is_quoted
    };
    text.split(is_separator).map(str::trim)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Each line of `lines` is one header.
    fn is_raw(lines: &str) -> bool {
        let lines = lines.replace("RAW", "application/octet-stream");
        let lines = lines.replace("JSON", "application/json");
        prefers_raw(&lines.lines().map(|line| (ACCEPT, line.parse().unwrap())).collect())
    }

    #[test]
    fn weight_decides_then_specificity_then_order() {
        for accept in [
            "RAW",
            "Application/Octet-Stream",
            "RAW, JSON",
            "*/*, RAW",
            "RAW, application/problem+json",
            "JSON ; Q=0.9, RAW",
            "JSON;charset=utf-8;q=0.001\nRAW;q=0.002",
            "*/*, JSON;q=0",
            r#"RAW;note="\";q=0;""#,
        ] {
            assert!(is_raw(accept), "{accept}");
        }
        for accept in [
            "",
            "*/*",
            "application/*",
            "text/html",
            "text/html, image/gif, *; q=.2, */*; q=.2",
            "application/problem+json",
            "JSON, RAW, application/problem+json",
            "JSON\nRAW",
            "RAW;q=0",
            "RAW;q=0.5, */*",
            "application/*, JSON;q=0.1, RAW;q=0.0",
            "RAW-2",
            r#"text/plain;note=",RAW,""#,
        ] {
            assert!(!is_raw(accept), "{accept}");
        }
    }

    proptest! {
        #[test]
        fn a_type_that_is_ruled_out_is_never_chosen(rest in r#"(RAW|JSON|\*/\*|;q=|NaN|[,;"\\ .01-]){0,12}"#) {
            let accept = format!("RAW;q=0\n{rest}");
            prop_assert!(!is_raw(&accept));
        }
    }
}
