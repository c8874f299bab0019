//! The `Idempotency-Key` header; see <https://datatracker.ietf.org/doc/draft-ietf-httpapi-idempotency-key-header/>.
//!
//! Invariant: the hashes here never change. They are in stores and, as markers and the ids of payments, in ledgers.

use axum::http::HeaderMap;
use quipu_ledger::codec;
use quipu_ledger::policy::Name;
use quipu_node::server::Problem;

use super::record::Fingerprint;

const MAX_KEY_BYTES: usize = 255;

/// The hash of a caller's name and one of its idempotency keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Key(pub(super) [u8; 32]);

impl Key {
    /// `None` if the request has no such header.
    pub(super) fn of(caller: &str, headers: &HeaderMap) -> Result<Option<Self>, Problem> {
        let mut values = headers.get_all("idempotency-key").iter();
        let Some(value) = values.next() else { return Ok(None) };
        let text = parse(value.as_bytes()).filter(|_| values.next().is_none()).ok_or_else(|| {
            Problem::invalid(format!(
                "send one Idempotency-Key of 1 to {MAX_KEY_BYTES} printable ASCII characters, with or without quotes"
            ))
        })?;
        Ok(Some(Self(blake3::derive_key("quipu gateway 1 idempotency key", &codec::encode(&(caller, text))))))
    }

    /// The name of this key's marker, and what the marker holds of a request. Neither reveals the key's hash.
    pub(super) fn marker_hashes(self, fingerprint: Fingerprint) -> ([u8; 32], [u8; 32]) {
        let name = blake3::derive_key("quipu gateway 1 marker", &self.0);
        (name, blake3::keyed_hash(&self.0, &fingerprint).into())
    }
}

/// Reads a string of RFC 8941, as the draft specifies, or the bare text that most clients send.
fn parse(value: &[u8]) -> Option<Vec<u8>> {
    let text = match value.strip_prefix(b"\"") {
        Some(quoted) => unescape(quoted.strip_suffix(b"\"")?)?,
        None => value.to_vec(),
    };
    let is_printable = text.iter().all(|byte| (b' '..=b'~').contains(byte));
    (is_printable && (1..=MAX_KEY_BYTES).contains(&text.len())).then_some(text)
}

fn unescape(quoted: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = quoted.iter().copied();
    let mut text = Vec::new();
    while let Some(byte) = bytes.next() {
        text.push(match byte {
            b'"' => return None,
            b'\\' => bytes.next().filter(|escaped| matches!(escaped, b'"' | b'\\'))?,
            byte => byte,
        });
    }
    Some(text)
}

/// What a repeat must share with the first request. `wait` does not change what is executed, so it is left out.
pub(crate) fn fingerprint(path: &str, is_json: bool, body: &[u8]) -> Fingerprint {
    let mut hasher = blake3::Hasher::new();
    // A path has neither of the bytes 0 and 1.
    hasher.update(path.as_bytes()).update(&[is_json.into()]).update(body);
    hasher.finalize().into()
}

/// The default id of the instruction at `index` of a request, or `None` without a valid key. Every gateway derives the
/// same id, and the ledger pays an id once, so a payment does not depend on the store.
pub(crate) fn payment_id(caller: &str, headers: &HeaderMap, index: usize) -> Option<Name> {
    let Key(key) = Key::of(caller, headers).ok()??;
    let hash = blake3::derive_key("quipu gateway 1 payment id", &codec::encode(&(key, index)));
    Name::new(hex::encode(hash.first_chunk::<16>()?)).ok()
}
