//! Decodes the path segments and the query of a request.
//!
//! The routes and the access log both use this module, so the log names the data that a route has read. Decoding never
//! fails, because the log also describes the requests that a route refuses.

use axum::http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

/// All but the unreserved characters of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// The query parameter that carries a key past proxies and URL libraries, which normalise a path but not a query.
pub(crate) const EXACT_KEY: &str = "exact_key";

/// Returns the names and values of the query, still encoded.
pub(crate) fn query_fields(uri: &Uri) -> impl Iterator<Item = (&str, &str)> {
    let fields = uri.query().unwrap_or_default().split('&').filter(|field| !field.is_empty());
    fields.map(|field| field.split_once('=').unwrap_or((field, "")))
}

/// Percent-encodes a segment of a path.
pub(crate) fn encode(bytes: &[u8]) -> String {
    percent_encode(bytes, RESERVED).to_string()
}

/// Percent-decodes a part of the path. A `%` without two hex digits stays as it is.
pub(crate) fn decode_path(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

/// Percent-decodes a name or a value of the query, in which a plus is a space.
pub(crate) fn decode_query(text: &str) -> Vec<u8> {
    decode_path(&text.replace('+', " "))
}

/// Percent-decodes a path segment in which `=.` stands for `.`, and `=..` for `..`. Browsers and proxies remove those
/// two segments even if they are percent-encoded. A name that begins with `=` has `%3D` there, so none is lost.
pub(crate) fn decode_dotted(segment: &str) -> Vec<u8> {
    match segment {
        "=." => b".".to_vec(),
        "=.." => b"..".to_vec(),
        _ => decode_path(segment),
    }
}
