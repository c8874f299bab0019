//! The records of a private namespace, and the rules that protect them.

use quipu_ledger::operation::Namespace;
use quipu_ledger::rule_list::{NamedRule, RuleList, WriteKind};
use serde::{Deserialize, Serialize};

use super::MAX_READERS;
use super::error::{PrivateError, Result};
use super::opening::{HASH_PREFIX, is_hash};

pub(super) const READER_PREFIX: &str = ".reader/";
pub(super) const ACCESS_PREFIX: &str = ".access/";
/// Keeps a record small enough for the rules of an erasure to read it within their budget.
const MAX_ACCESS_BYTES: usize = 4096;

/// The public record of who owns a key and who may read it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// The organisation that first wrote the key.
    pub owner: String,
    /// The organisations that get a file of each new version, including the owner.
    pub readers: Vec<String>,
    /// Whether the owner has erased the key, which is final.
    pub erased: bool,
}

impl Access {
    pub(super) fn decode(key: &str, record: &[u8]) -> Result<Self> {
        let access = (record.len() <= MAX_ACCESS_BYTES).then(|| serde_json::from_slice(record).ok());
        let malformed = || PrivateError::Mismatch(format!("the access record of '{key}' is malformed"));
        access.flatten().ok_or_else(malformed)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and a bool always serialise")
    }

    /// Returns whether the reader is new.
    pub(super) fn add_reader(&mut self, reader: &str) -> Result<bool> {
        let is_new = !self.readers.iter().any(|known| known == reader);
        self.readers.extend(is_new.then(|| reader.to_owned()));
        if self.readers.len() > MAX_READERS || self.encode().len() > MAX_ACCESS_BYTES {
            let text = format!("a key has at most {MAX_READERS} readers, in a record of {MAX_ACCESS_BYTES} bytes");
            return Err(PrivateError::Invalid(text));
        }
        Ok(is_new)
    }
}

/// The hex digits in the record of a value. They become part of a file name, so nothing else may pass.
pub(super) fn decode_hash<'r>(key: &str, record: &'r [u8]) -> Result<&'r str> {
    let hash = str::from_utf8(record).unwrap_or_default().strip_prefix(HASH_PREFIX);
    let malformed = || PrivateError::Mismatch(format!("the record of '{key}' is not a hash"));
    hash.filter(|hash| is_hash(hash)).ok_or_else(malformed)
}

/// The rules that make `namespace` private. Set them before the namespace is created, because they do not check
/// existing records. Clients compare them byte for byte, so their texts are part of the format.
#[must_use]
pub fn rules(namespace: &Namespace) -> RuleList {
    let rule = |name: &str, prefix: &str, check: &str, message: &str| NamedRule {
        name: name.into(),
        prefix: prefix.into(),
        on: WriteKind::ALL.into_iter().map(WriteKind::bit).sum(),
        check: check.into(),
        message: message.into(),
    };
    let reader = "key == '.reader/' + sender.organisation";
    let access = format!(
        "op != 'delete' && key != '.access/' && !key.startsWith('.access/.') && size(new_raw) <= {MAX_ACCESS_BYTES}
  && size(new) == 3 && new.owner == sender.organisation && type(new.erased) == bool
  && type(new.readers) == list && size(new.readers) <= {MAX_READERS} && new.owner in new.readers
  && new.readers.all(r, type(r) == string)
  && (op == 'create' || old.owner == new.owner && !old.erased
    && (old.readers == new.readers || old.readers.all(r, r in new.readers)))"
    );
    let value = format!(
        "key.startsWith('.') ? key.startsWith('.reader/') || key.startsWith('.access/')
  : get('{namespace}', '.access/' + key).owner == sender.organisation
    && get('{namespace}', '.access/' + key).erased == (op == 'delete')
    && (op == 'delete' || size(new_raw) == 71 && string(new_raw).matches('^sha256:[0-9a-f]+$'))"
    );
    let reader_message = "An organisation publishes only its own recipient.";
    let access_message = "Only the owner writes an access record. Its owner, its readers and an erasure are final.";
    let value_message =
        "Only the owner writes a private value, with `quipu private`. A refused value stays in the chain.";
    RuleList(vec![
        rule("private-reader", READER_PREFIX, reader, reader_message),
        rule("private-access", ACCESS_PREFIX, &access, access_message),
        rule("private-value", "", &value, value_message),
    ])
}
