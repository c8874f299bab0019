//! Keeps the chunks of a state image: where one ends, and the bytes that it travels in.
//!
//! Invariants: where a chunk ends follows from the records in it, not from where the image begins, so images of nearby
//! heights, by whichever nodes, have most chunks in common; a chunk is known by its hash. What it holds is believed
//! only when the state as a whole has the digest that a certified header names.

use quipu_crypto::hash::{Context, Hash};
use serde::{Deserialize, Serialize};

use crate::codec::{self, DecodeError};
use crate::journal::Entry;
use crate::limits::{CHUNK_BYTES, FULL_CHUNK_BYTES, MAX_CHUNK_BYTES};
use crate::state::{StateKey, StoredValue};
use crate::store::schema::{decode_index, decode_state_value};

/// A record takes eight bytes at least.
const MAX_RECORDS: usize = MAX_CHUNK_BYTES / 8;
/// The most that the lengths of a key and a value take before them: where records are small, they count.
const LENGTHS: usize = 5;

/// Records of `state`, or of `journal`, as they are stored, in order of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Chunk {
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_RECORDS>")]
    records: Vec<(serde_bytes::ByteBuf, serde_bytes::ByteBuf)>,
    #[serde(skip)]
    bytes: usize,
}

impl Chunk {
    /// Takes the next record; answers whether the chunk ends with it.
    pub fn push(&mut self, key: &[u8], value: &[u8]) -> bool {
        let record = key.len().saturating_add(value.len());
        self.records.push((key.to_vec().into(), value.to_vec().into()));
        self.bytes = self.bytes.saturating_add(record).saturating_add(LENGTHS);
        self.bytes >= FULL_CHUNK_BYTES || ends_with(key, record)
    }

    /// Whether nothing is in it.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// How many records it has.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.records.len()
    }

    /// As it travels.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode_sized(self, self.bytes.saturating_add(LENGTHS))
    }

    /// The hash of a chunk as it travels.
    #[must_use]
    pub fn hash(bytes: &[u8]) -> Hash {
        Hash::of(Context::SnapshotChunk, &[bytes])
    }

    /// Reads the entries of a chunk of the state journal, in order, each with its index.
    ///
    /// # Errors
    /// Where the bytes are no list of entries.
    pub fn decode_entries(bytes: &[u8]) -> Result<Vec<(u64, Entry)>, DecodeError> {
        let chunk: Self = codec::decode(bytes, MAX_CHUNK_BYTES)?;
        let entries = chunk.records.into_iter();
        entries
            .map(|(key, value)| Ok((decode_index(&key)?, Entry::decode(&value)?)))
            .collect()
    }

    /// Reads the records of a chunk of the state, in order.
    ///
    /// # Errors
    /// Where the bytes are no list of records, or the keys are not in order.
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

/// Whether a chunk ends behind a record: a draw by its key, so likely that chunks have about [`CHUNK_BYTES`] whatever
/// the length of the values.
fn ends_with(key: &[u8], record: usize) -> bool {
    let hash = Hash::of(Context::SnapshotCut, &[key]);
    let draw = hash
        .as_bytes()
        .first_chunk()
        .map_or(0, |first| u32::from_le_bytes(*first));
    let [usual, record] = [CHUNK_BYTES, record].map(|bytes| u64::try_from(bytes).unwrap_or(u64::MAX));
    u64::from(draw).saturating_mul(usual) < record.saturating_mul(1 << 32)
}
