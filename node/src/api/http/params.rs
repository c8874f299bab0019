//! Strict extractor for the path segments and query parameters of a request.
//!
//! Keys may contain any byte, so values stay bytes until a caller needs text. An unknown, invalid or repeated parameter
//! is never ignored: it causes an error that names it.

use std::fmt::Display;
use std::str::FromStr;

use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use quipu_client::protocol::{Consistency, MAX_PAGE_ENTRIES};
use quipu_ledger::codec::DecodeError;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Name;
use quipu_ledger::range::KeyRange;

use super::{accept, names};
use crate::server::problem::Problem;
use crate::server::url::{self, EXACT_KEY};

/// The page size if the request has no `limit`.
const DEFAULT_PAGE_SIZE: u32 = 100;
/// The routes `/v1/NAME/{namespace}/{key}` of the node and the gateway.
const KEY_ROUTES: [&[u8]; 5] = [b"state", b"history", b"proof", b"owners", b"private"];
/// The schemes whose URLs always have two slashes after the colon.
const URL_SCHEMES: [&str; 12] =
    ["http", "https", "ws", "wss", "ftp", "ftps", "sftp", "ssh", "s3", "gs", "ipfs", "spiffe"];

/// The percent-decoded path segments and query parameters of a request.
pub struct Params {
    encoded_path: String,
    path: Vec<Vec<u8>>,
    query: Vec<(String, Vec<u8>)>,
    has_exact_key: bool,
    /// Whether the `Accept` header prefers raw bytes to JSON.
    pub raw: bool,
}

impl<S: Sync> FromRequestParts<S> for Params {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Problem> {
        // The fourth segment is a key. It may contain slashes, because a proxy that rewrites the path decodes `%2F`.
        let path = parts.uri.path().splitn(5, '/').skip(1);
        let path = path.map(|name| check_escapes(name).map(url::decode_path)).collect::<Result<_, _>>()?;
        let fields = url::query_fields(&parts.uri);
        let query = fields.map(|(name, value)| parse_field(name, value)).collect::<Result<_, _>>()?;
        let raw = accept::prefers_raw(&parts.headers);
        let encoded_path = parts.uri.path().to_owned();
        // A proxy that changes a path first decodes it.
        let has_exact_key = encoded_path.contains("%2F") || encoded_path.contains("%2f");
        let mut params = Self { encoded_path, path, query, has_exact_key, raw };
        if matches!(params.path.as_slice(), [_, route, _, _] if KEY_ROUTES.contains(&route.as_slice())) {
            params.resolve_key()?;
        }
        Ok(params)
    }
}

/// Whether `key` contains a URL that has lost one of its two slashes, such as `https:/example.org`.
fn has_merged_slashes(key: &[u8]) -> bool {
    let key = String::from_utf8_lossy(key).to_ascii_lowercase();
    key.match_indices(":/").any(|(colon, _)| {
        let (before, rest) = key.split_at(colon);
        let scheme = before.rsplit(|character: char| !character.is_ascii_alphanumeric()).next().unwrap_or_default();
        URL_SCHEMES.contains(&scheme) && !rest.starts_with("://")
    })
}

fn parse_field(name: &str, value: &str) -> Result<(String, Vec<u8>), Problem> {
    let name = String::from_utf8(url::decode_query(check_escapes(name)?))
        .map_err(|_| Problem::invalid("the name of a query parameter is not UTF-8"))?;
    Ok((name, url::decode_query(check_escapes(value)?)))
}

/// Returns `text` if each `%` in it begins an escape.
fn check_escapes(text: &str) -> Result<&str, Problem> {
    let has_digits = |rest: &str| rest.as_bytes().get(..2).is_some_and(|two| two.iter().all(u8::is_ascii_hexdigit));
    if text.split('%').skip(1).all(has_digits) {
        return Ok(text);
    }
    Err(Problem::invalid(format!("'{text}': each % must be followed by two hex digits")))
}

/// Decodes a required path segment; see [`url::decode_dotted`]. The extractor has already checked its escapes.
fn decode_dotted(segment: Option<&str>, label: &str) -> Result<Vec<u8>, Problem> {
    segment.filter(|segment| !segment.is_empty()).map(url::decode_dotted).ok_or_else(|| missing(label))
}

fn missing(label: &str) -> Problem {
    Problem::invalid(format!("the {label} is missing from the path"))
}

impl Params {
    /// Puts the value of [`EXACT_KEY`] in the place of the key `-`. Without it, refuses a key that a proxy has
    /// evidently changed. Most changes leave no trace: `a//b` arrives as `a/b`, and `a/../b` as `b`.
    fn resolve_key(&mut self) -> Result<(), Problem> {
        let exact = self.take_bytes(EXACT_KEY)?;
        let Some(key) = self.path.last_mut() else {
            return Ok(());
        };
        let Some(exact) = exact else {
            // If the slash is still encoded, no proxy has decoded the path.
            if self.encoded_path.contains(":/") && has_merged_slashes(key) {
                return Err(Problem::invalid(format!(
                    "the key has a URL with only one slash after its scheme, so a proxy has probably merged two; \
                     write '-' in the key's place, and send the key as '{EXACT_KEY}' in the query"
                )));
            }
            return Ok(());
        };
        let route = self.encoded_path.strip_suffix('-').filter(|_| key.as_slice() == b"-");
        let route = route.ok_or_else(|| Problem::invalid(format!("with '{EXACT_KEY}', the path's key must be '-'")))?;
        self.encoded_path = format!("{route}{}", url::encode(&exact));
        *key = exact;
        self.has_exact_key = true;
        Ok(())
    }

    /// Whether no proxy can have changed the key, because it came in the query or still has an encoded slash.
    #[must_use]
    pub const fn has_exact_key(&self) -> bool {
        self.has_exact_key
    }

    /// The percent-encoded path. It has the key even if the request has that in `exact_key`.
    pub fn path(&self) -> &str {
        &self.encoded_path
    }

    /// Returns the path segment at index `index`. `label` names it in error messages.
    pub fn segment(&self, index: usize, label: &str) -> Result<&[u8], Problem> {
        let name = self.path.get(index).filter(|name| !name.is_empty());
        name.map(Vec::as_slice).ok_or_else(|| missing(label))
    }

    /// Parses the path segment at index `index`.
    pub(super) fn parse_segment<T: FromStr<Err: Display>>(&self, index: usize, label: &str) -> Result<T, Problem> {
        parse_text(self.segment(index, label)?, label)
    }

    /// Parses the path segment at index `index` as a namespace.
    pub fn namespace(&self, index: usize) -> Result<Namespace, Problem> {
        namespace(self.segment(index, "namespace")?)
    }

    /// Returns the path segment at index `index` of a path that has no key; see [`decode_dotted`].
    pub(super) fn dotted_segment(&self, index: usize, label: &str) -> Result<Vec<u8>, Problem> {
        decode_dotted(self.encoded_path.split('/').skip(1).nth(index), label)
    }

    /// Returns the key, which is all that follows the third segment; see `decode_dotted`.
    pub fn dotted_key(&self) -> Result<Vec<u8>, Problem> {
        decode_dotted(self.encoded_path.splitn(5, '/').nth(4), "key")
    }

    /// Parses `dotted_segment` as a namespace.
    pub fn dotted_namespace(&self, index: usize) -> Result<Namespace, Problem> {
        namespace(&self.dotted_segment(index, "namespace")?)
    }

    /// Parses [`Self::dotted_segment`] as the name of an asset, or the id of an instruction.
    pub(super) fn name(&self, index: usize, label: &str) -> Result<Name, Problem> {
        names::name(&self.dotted_segment(index, label)?, label)
    }

    /// Removes a query parameter and returns its value.
    pub fn take_bytes(&mut self, name: &str) -> Result<Option<Vec<u8>>, Problem> {
        let Some(index) = self.query.iter().position(|(given, _)| given == name) else {
            return Ok(None);
        };
        let (_, value) = self.query.swap_remove(index);
        if self.query.iter().any(|(given, _)| given == name) {
            return Err(Problem::invalid(format!("'{name}' is given more than once")));
        }
        Ok(Some(value))
    }

    /// Removes and parses a query parameter.
    pub fn take_parsed<T: FromStr<Err: Display>>(&mut self, name: &str) -> Result<Option<T>, Problem> {
        self.take_bytes(name)?.map(|value| parse_text(&value, name)).transpose()
    }

    /// Removes a query parameter whose value must be one of `choices`.
    pub fn take_choice<T: Copy>(&mut self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, Problem> {
        let Some(value) = self.take_bytes(name)? else {
            return Ok(None);
        };
        let found = choices.iter().find(|(word, _)| word.as_bytes() == value);
        found.map(|(_, choice)| Some(*choice)).ok_or_else(|| {
            let choices: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
            Problem::invalid(format!("'{name}' must be one of {}", choices.join(", ")))
        })
    }

    /// Removes the parameters `prefix`, `end` and `reverse`, and returns the keys of `namespace` that they select.
    pub fn take_range(&mut self, namespace: &Namespace) -> Result<KeyRange, Problem> {
        let mut range = KeyRange::new(namespace.clone(), self.take_bytes("prefix")?.unwrap_or_default());
        range.end = self.take_bytes("end")?;
        range.reverse = self.take_parsed("reverse")?.unwrap_or_default();
        Ok(range)
    }

    /// Removes the `namespace` parameter.
    pub fn take_namespace(&mut self) -> Result<Option<Namespace>, Problem> {
        self.take_bytes("namespace")?.map(|name| namespace(&name)).transpose()
    }

    /// Removes and validates the `limit` parameter.
    pub fn take_limit(&mut self) -> Result<u32, Problem> {
        let limit = self.take_parsed("limit")?.unwrap_or(DEFAULT_PAGE_SIZE);
        if (1..=MAX_PAGE_ENTRIES).contains(&limit) {
            return Ok(limit);
        }
        Err(Problem::invalid(format!("'limit' must be 1 to {MAX_PAGE_ENTRIES}")))
    }

    /// Removes and parses the `consistency` parameter.
    pub fn take_consistency(&mut self) -> Result<Consistency, Problem> {
        let choices = [("linearizable", Consistency::Linearizable), ("local", Consistency::Local)];
        Ok(self.take_choice("consistency", &choices)?.unwrap_or_default())
    }

    /// Fails if a query parameter has not been consumed.
    pub fn reject_unknown(&self) -> Result<(), Problem> {
        match self.query.first() {
            None => Ok(()),
            Some((name, _)) => Err(Problem::unknown_parameter(name)),
        }
    }
}

/// Parses the name of a namespace.
pub(super) fn namespace(name: &[u8]) -> Result<Namespace, Problem> {
    Namespace::new(String::from_utf8_lossy(name)).map_err(|error| match error {
        DecodeError::OutOfBounds(rule) => Problem::invalid(rule),
        error => Problem::invalid(error.to_string()),
    })
}

fn parse_text<T: FromStr<Err: Display>>(value: &[u8], label: &str) -> Result<T, Problem> {
    let text = str::from_utf8(value).map_err(|_| Problem::invalid(format!("'{label}' is not UTF-8")))?;
    // Rust's integer parser accepts a leading plus, but the API does not.
    if text.starts_with('+') {
        return Err(Problem::invalid(format!("'{label}' must not begin with a plus")));
    }
    text.parse().map_err(|error| Problem::invalid(format!("'{label}': {error}")))
}

#[cfg(test)]
mod tests {
    use axum::http::Request;
    use proptest::prelude::*;

    use super::*;

    async fn asked(uri: &str) -> Result<Params, Problem> {
        let (mut parts, ()) = Request::get(uri).body(()).unwrap().into_parts();
        Params::from_request_parts(&mut parts, &()).await
    }

    proptest! {
        #[test]
        fn every_name_has_a_segment_that_browsers_keep(name in "[=.]{1,4}|(?s).{1,16}") {
            let encode = |byte: u8| if byte == b'.' { ".".to_owned() } else { format!("%{byte:02X}") };
            let segment = match name.as_str() {
                "." | ".." => format!("={name}"),
                _ => name.bytes().map(encode).collect(),
            };
            prop_assert_eq!(decode_dotted(Some(&segment), "name").unwrap(), name.as_bytes());
        }
    }

    #[tokio::test]
    async fn any_byte_can_stand_in_a_key() {
        let mut asked = asked("/v1/state/a/b%2Fc%00%ff+?prefix=%fe+%2b").await.unwrap();
        assert_eq!(asked.segment(3, "key").unwrap(), b"b/c\0\xff+");
        assert_eq!(asked.take_bytes("prefix").unwrap().unwrap(), b"\xfe +");
        assert!(asked.reject_unknown().is_ok());
    }

    #[tokio::test]
    async fn the_query_can_carry_any_key() {
        for key in [&b"https://a/../b"[..], b"/", b"..", b"=.", b"-", b"\0\xff+ %&"] {
            let encoded = url::encode(key);
            let asked = asked(&format!("/v1/owners/a/-?exact_key={encoded}")).await.unwrap();
            assert_eq!(asked.segment(3, "key").unwrap(), key);
            assert_eq!(asked.dotted_key().unwrap(), key);
            assert_eq!(asked.path(), format!("/v1/owners/a/{encoded}"));
            assert!(asked.reject_unknown().is_ok());
        }
        for uri in ["/v1/state/a/b-?exact_key=c", "/v1/state/a/-?exact_key=c&exact_key=d"] {
            assert!(asked(uri).await.is_err(), "{uri}");
        }
        for uri in ["/v1/state/a?exact_key=c", "/v1/assets/a/-?exact_key=c"] {
            assert!(asked(uri).await.unwrap().reject_unknown().is_err(), "{uri}");
        }
    }

    #[tokio::test]
    async fn a_url_whose_slashes_were_merged_is_refused() {
        for key in ["https:/a/b", "HTTP:/", "see%20s3:/a", "https://a/http:/b"] {
            assert!(asked(&format!("/v1/state/a/{key}")).await.is_err(), "{key}");
        }
        for key in ["https://a/b", "https:%2Fa", "C:/a", "news:/a", "a/b"] {
            assert!(asked(&format!("/v1/state/a/{key}")).await.is_ok(), "{key}");
        }
    }

    #[tokio::test]
    async fn invalid_repeated_and_unknown_parameters_are_errors() {
        for uri in ["/a%2", "/a%", "/a%%41", "/a%4%41", "/a/b/c/d/%4/1", "/a?b=%zz", "/a?%+1=b"] {
            assert!(asked(uri).await.is_err(), "{uri}");
        }
        let mut twice = asked("/a?limit=1&limit=2").await.unwrap();
        assert!(twice.take_limit().is_err());
        let mut unknown = asked("/a?limt=1").await.unwrap();
        assert_eq!(unknown.take_limit().unwrap(), DEFAULT_PAGE_SIZE);
        assert!(unknown.reject_unknown().is_err());
        for wrong in ["1001", "%2B1", "-1", "1.0", ""] {
            assert!(asked(&format!("/a?limit={wrong}")).await.unwrap().take_limit().is_err(), "{wrong}");
        }
        assert!(asked("/a?consistency=none").await.unwrap().take_consistency().is_err());
    }
}
