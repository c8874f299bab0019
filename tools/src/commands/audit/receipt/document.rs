//! Whether a stored value records a given file (`FORMAT.md`, section 18).
//!
//! `tx put --hash-file` stores `sha256:` and lower-case hex. Other programs store the file itself, or spell its digest
//! as their own tools do.

use std::borrow::Cow;

use base64ct::{Base64Unpadded, Base64UrlUnpadded, Encoding as _};
use quipu_client::file_hash;

/// The number of digits of a SHA-256 digest in hex.
const HEX_DIGITS: usize = 64;
/// The names of SHA-256 that can precede a digest, in any letter case.
const LABELS: [&str; 3] = ["sha256", "sha-256", "sha2-256"];

/// A file, as its SHA-256 digest.
pub(super) struct Document {
    /// As [`file_hash`] returns it.
    pub(super) hash: String,
    digest: Vec<u8>,
}

impl Document {
    /// `hash` is a result of [`file_hash`].
    pub(super) fn new(hash: String) -> Self {
        let digest = hash.strip_prefix("sha256:").and_then(|digits| hex::decode(digits).ok());
        let digest = digest.expect("the hash of a file is in hex");
        Self { hash, digest }
    }

    /// Whether `value` is the file itself.
    pub(super) fn is_content(&self, value: &[u8]) -> bool {
        file_hash(value).is_ok_and(|hash| hash == self.hash)
    }

    /// Whether `value` is the file's digest, and says nothing else about the file.
    pub(super) fn is_digest(&self, value: &[u8]) -> bool {
        let is_same = |digits: &str| {
            let unpadded = digits.strip_suffix('=').unwrap_or(digits);
            hex::decode(digits).is_ok_and(|digest| digest == self.digest)
                || self.base64().iter().any(|it| it == unpadded)
        };
        value == self.digest || spellings(&as_text(value)).any(is_same)
    }

    /// Whether `value` has the file's digest somewhere, such as in a field of a record.
    pub(super) fn is_mentioned_in(&self, value: &[u8]) -> bool {
        let text = String::from_utf8_lossy(value);
        text.to_ascii_lowercase().contains(&hex::encode(&self.digest))
            || self.base64().iter().any(|it| text.contains(it))
    }

    fn base64(&self) -> [String; 2] {
        [Base64Unpadded::encode_string(&self.digest), Base64UrlUnpadded::encode_string(&self.digest)]
    }
}

/// Whether `value` is the SHA-256 digest of some file, in hex.
pub(super) fn is_any_digest(value: &[u8]) -> bool {
    spellings(&as_text(value))
        .any(|digits| digits.len() == HEX_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// A file's name beside the digest need not be UTF-8.
fn as_text(value: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(value.trim_ascii())
}

/// The parts of `text` that may be the digits of a digest.
fn spellings(text: &str) -> impl Iterator<Item = &str> {
    let line = if text.contains('\n') { "" } else { text };
    let labelled = LABELS.iter().find_map(|label| {
        let (_, rest) = line.split_at_checked(label.len()).filter(|(start, _)| start.eq_ignore_ascii_case(label))?;
        let rest = rest.strip_prefix(' ').unwrap_or(rest);
        // OpenSSL and BSD's tools put the file's name between the label and the digest.
        let rest = if rest.starts_with('(') { rest.rsplit_once(')')?.1.trim_start_matches(' ') } else { rest };
        rest.strip_prefix([':', '=', '-']).map(|digits| digits.trim_start_matches(' '))
    });
    // `sha256sum` prints the digest, a space, a space or a star, and the file's name.
    let named = line.split_at_checked(HEX_DIGITS).filter(|(_, rest)| rest.starts_with("  ") || rest.starts_with(" *"));
    [Some(line), labelled, line.strip_prefix("0x"), named.map(|(digits, _)| digits)].into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// The other verifiers are tested with the same values.
    #[test]
    fn the_listed_values_record_the_file_and_the_others_do_not() {
        let cases: Value = serde_json::from_str(include_str!("../../../../tests/spellings.json")).unwrap();
        let document = Document::new(file_hash(cases["file"].as_str().unwrap().as_bytes()).unwrap());
        for (kind, expected) in
            [("records", (true, None)), ("mentions", (false, Some(true))), ("other", (false, Some(false)))]
        {
            for value in cases[kind].as_array().unwrap() {
                let bytes = value.as_str().unwrap().as_bytes();
                let records = document.is_digest(bytes) || document.is_content(bytes);
                assert_eq!((records, (!records).then(|| document.is_mentioned_in(bytes))), expected, "{value}");
            }
        }
        assert!(document.is_digest(&document.digest));
        assert!(document.is_digest(&[hex::encode(&document.digest).as_bytes(), b"  Vertrag_\xfc.pdf"].concat()));
        assert!(is_any_digest(document.hash.to_uppercase().as_bytes()) && !is_any_digest(b"sha256:"));
    }
}
