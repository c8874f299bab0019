//! The opening of a value: a line with a salt and the key, and then the value. The chain holds its hash.

use std::fmt;
use std::sync::Arc;

use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Namespace;
use ring::digest::{SHA256, digest};
use zeroize::Zeroizing;

use super::MAX_KEY_BYTES;
use super::error::{PrivateError, Result};

const MAGIC: &str = "quipu-private 1 ";
pub(super) const HASH_PREFIX: &str = "sha256:";
/// The length of a hash or a salt in hex.
pub(super) const HEX_DIGITS: usize = 64;

pub(super) fn sha256(bytes: impl AsRef<[u8]>) -> String {
    hex::encode(digest(&SHA256, bytes.as_ref()))
}

pub(super) fn is_hash(text: &str) -> bool {
    text.len() == HEX_DIGITS && text.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

/// A valid key, together with its network and namespace.
#[derive(Clone)]
pub(super) struct QualifiedKey {
    pub(super) key: String,
    /// The last three words of an opening's first line.
    words: String,
}

impl QualifiedKey {
    pub(super) fn new(network: NetworkId, namespace: &Namespace, key: &str) -> Result<Self> {
        if key.is_empty() || key.len() > MAX_KEY_BYTES || key.starts_with('.') {
            let text = format!("the key of a private value has 1 to {MAX_KEY_BYTES} bytes, and no leading dot");
            return Err(PrivateError::Invalid(text));
        }
        let words = format!("{network} {namespace} {}", hex::encode(key));
        Ok(Self { key: key.into(), words })
    }

    /// The start of the names of all vault files of the key.
    pub(super) fn file_prefix(&self) -> String {
        sha256(&self.words)
    }

    pub(super) fn file_name(&self, hash: &str, reader: &str) -> String {
        format!("{}.{hash}.{}.age", self.file_prefix(), sha256(reader))
    }
}

/// An opening with a valid first line. The last clone zeroes it.
#[derive(Clone)]
pub(super) struct Opening {
    pub(super) bytes: Arc<Zeroizing<Vec<u8>>>,
    value_start: usize,
}

impl Opening {
    pub(super) fn new(key: &QualifiedKey, salt: [u8; 32], value: &[u8]) -> Self {
        let line = format!("{MAGIC}{} {}\n", hex::encode(salt), key.words);
        let bytes = Arc::new([line.as_bytes(), value].concat().into());
        let value_start = line.len();
        Self { bytes, value_start }
    }

    /// `None` unless `bytes` are an opening of `key` with this hash. The hash alone is not enough, because an owner can
    /// put the hash of another key's opening.
    pub(super) fn verify(bytes: Zeroizing<Vec<u8>>, key: &QualifiedKey, hash: &str) -> Option<Self> {
        let line = str::from_utf8(bytes.split_inclusive(|byte| *byte == b'\n').next()?).ok()?;
        let (salt, words) = line.strip_prefix(MAGIC)?.strip_suffix('\n')?.split_once(' ')?;
        let is_valid = is_hash(salt) && words == key.words && sha256(&bytes) == hash;
        let value_start = line.len();
        let bytes = Arc::new(bytes);
        is_valid.then_some(Self { bytes, value_start })
    }

    pub(super) fn value(&self) -> &[u8] {
        self.bytes.get(self.value_start..).unwrap_or_default()
    }
}

impl fmt::Debug for Opening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<private>")
    }
}
