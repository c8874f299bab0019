//! Snapshot chunks: their boundaries and their wire encoding.
//!
//! Boundaries are content-defined, so snapshots of nearby heights share most chunks, even if different nodes made them.
//! A chunk is identified by its hash. Its contents are trusted only once the whole state matches the digest in a
//! certified header.

use quipu_crypto::hash::{Context, Hash};
use serde::{Deserialize, Serialize};

use crate::chain::state::{StateKey, StoredValue};
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{CHUNK_BYTES, FULL_CHUNK_BYTES, MAX_CHUNK_BYTES};
use crate::proofs::journal::JournalEntry;
use crate::storage::store::schema::{decode_index, decode_state_value};

/// A record takes at least eight bytes.
const MAX_RECORDS: usize = MAX_CHUNK_BYTES / 8;
/// The maximum size of a record's two length prefixes, in bytes. It matters when records are small.
const LENGTH_PREFIX_BYTES: usize = 5;

/// Consecutive records of the `state` or `journal` column family, in stored form and key order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_RECORDS>")]
    records: Vec<(serde_bytes::ByteBuf, serde_bytes::ByteBuf)>,
    #[serde(skip)]
    bytes: usize,
}

impl Chunk {
    /// Appends a record. Returns whether the chunk ends with it.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> bool {
        let record_bytes = key.len().saturating_add(value.len());
        self.records.push((key.to_vec().into(), value.to_vec().into()));
        self.bytes = self.bytes.saturating_add(record_bytes).saturating_add(LENGTH_PREFIX_BYTES);
        self.bytes >= FULL_CHUNK_BYTES || is_chunk_boundary(key, record_bytes)
    }

    /// Whether the chunk has no records.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The number of records.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.records.len()
    }

    /// The wire encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_sized(self, self.bytes.saturating_add(LENGTH_PREFIX_BYTES))
    }

    /// The hash of an encoded chunk.
    #[must_use]
    pub fn hash(bytes: &[u8]) -> Hash {
        Hash::of(Context::SnapshotChunk, &[bytes])
    }

    /// Decodes a chunk of the state journal into its entries, each with its index.
    ///
    /// # Errors
    /// If the bytes are not a list of journal entries.
    pub fn decode_entries(bytes: &[u8]) -> Result<Vec<(u64, JournalEntry)>, DecodeError> {
        let chunk: Self = codec::decode(bytes, MAX_CHUNK_BYTES)?;
        let entries = chunk.records.into_iter();
        entries.map(|(key, value)| Ok((decode_index(&key)?, JournalEntry::decode(&value)?))).collect()
    }

    /// Decodes a chunk of the state into its records.
    ///
    /// # Errors
    /// If the bytes are not a list of state records in ascending key order.
    pub fn decode(bytes: &[u8]) -> Result<Vec<(StateKey, StoredValue)>, DecodeError> {
        let chunk: Self = codec::decode(bytes, MAX_CHUNK_BYTES)?;
        let mut last: Option<StateKey> = None;
        let records = chunk.records.into_iter().map(|(key, value)| {
            let key = StateKey::from_bytes(&key)?;
            if last.replace(key.clone()).is_some_and(|last| last >= key) {
                return Err(DecodeError::NotCanonical);
            }
            Ok((key, decode_state_value(&value)?))
        });
        records.collect()
    }
}

/// Whether a chunk ends after this record of `record_bytes` bytes. The key's hash decides, with a probability
/// proportional to the record's size, so chunks average about [`CHUNK_BYTES`] whatever the size of the values.
fn is_chunk_boundary(key: &[u8], record_bytes: usize) -> bool {
    let hash = Hash::of(Context::SnapshotCut, &[key]);
    let sample = hash.as_bytes().first_chunk().map_or(0, |first| u32::from_le_bytes(*first));
    let [target_bytes, record_bytes] =
        [CHUNK_BYTES, record_bytes].map(|bytes| u64::try_from(bytes).unwrap_or(u64::MAX));
    u64::from(sample).saturating_mul(target_bytes) < record_bytes.saturating_mul(1 << 32)
}
