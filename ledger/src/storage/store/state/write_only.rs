//! The policy for write-only records, which execution never reads back: key history and the transaction index.
//!
//! A node stores them to answer queries. A verifier only adds them to a multiset checksum, and compares that with the
//! checksum of the copy under audit. The policy does not affect the results of execution.

use quipu_crypto::multiset_checksum::{MultisetChecksum, MultisetChecksumKey};
use serde::{Deserialize, Serialize};

use crate::encoding::codec;
use crate::storage::store::db::Database;
use crate::storage::store::error::StoreError;
use crate::storage::store::read_meta;
use crate::storage::store::schema::Family;

/// The key in `meta` of the policy, with its checksums so far. Only a verifier's replay store has it.
pub(crate) const RESUME_STATE_KEY: &[u8] = b"left";

/// The column families with write-only records.
const WRITE_ONLY_FAMILIES: [Family; 2] = [Family::History, Family::Transactions];

/// What the executor does with write-only records.
#[derive(Debug)]
pub(crate) enum WriteOnlyPolicy {
    /// Write them to the database.
    Stored,
    /// Add them to checksums, and discard them.
    Checksummed(RecordChecksums),
    /// Discard them, because there is nothing to compare them with.
    Dropped,
}

/// A keyed, order-independent checksum for each write-only column family.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RecordChecksums {
    key: MultisetChecksumKey,
    /// In the order of [`WRITE_ONLY_FAMILIES`].
    tallies: [MultisetChecksum; WRITE_ONLY_FAMILIES.len()],
    #[serde(skip)]
    record: Vec<u8>,
}

impl RecordChecksums {
    /// Creates empty checksums under `key`.
    pub(crate) fn new(key: MultisetChecksumKey) -> Self {
        Self { key, tallies: <[MultisetChecksum; WRITE_ONLY_FAMILIES.len()]>::default(), record: Vec::new() }
    }

    /// Creates empty checksums under the same key, so that they can be compared with these.
    pub(crate) fn empty_with_same_key(&self) -> Self {
        Self::new(self.key)
    }

    /// Adds a record. Column families outside [`WRITE_ONLY_FAMILIES`] are ignored.
    pub(crate) fn add(&mut self, family: Family, key: &[u8], value: &[u8]) {
        self.record.clear();
        // Keys have at most about 1,100 bytes.
        let length = u16::try_from(key.len()).unwrap_or(u16::MAX);
        self.record.extend_from_slice(&length.to_le_bytes());
        self.record.extend_from_slice(key);
        self.record.extend_from_slice(value);
        let index = WRITE_ONLY_FAMILIES.iter().position(|candidate| *candidate == family);
        if let Some(checksum) = index.and_then(|index| self.tallies.get_mut(index)) {
            checksum.add(&self.key, &self.record);
        }
    }

    /// The checksum of `family`, or `None` if it is not write-only.
    pub(crate) fn checksum(&self, family: Family) -> Option<MultisetChecksum> {
        let index = WRITE_ONLY_FAMILIES.iter().position(|candidate| *candidate == family)?;
        self.tallies.get(index).copied()
    }
}

impl WriteOnlyPolicy {
    /// The value under [`RESUME_STATE_KEY`], or `None` if the records themselves are stored.
    pub(crate) fn resume_state(&self) -> Option<Vec<u8>> {
        let checksums = match self {
            Self::Stored => return None,
            Self::Checksummed(checksums) => Some(checksums),
            Self::Dropped => None,
        };
        Some(codec::encode(&checksums))
    }

    /// The policy with which execution continues in `database`.
    pub(crate) fn read(database: &Database) -> Result<Self, StoreError> {
        Ok(match read_meta(database, RESUME_STATE_KEY, |bytes| codec::decode(bytes, 128))? {
            None => Self::Stored,
            Some(Some(checksums)) => Self::Checksummed(checksums),
            Some(None) => Self::Dropped,
        })
    }
}
