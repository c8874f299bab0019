//! The sender's side of a state snapshot.
//!
//! No data is copied. A RocksDB snapshot pins the state, and each chunk is read again on request, always with the same
//! bytes. The blocks that a receiver needs with the snapshot are protected from pruning while it exists. The node
//! decides who may request it and how long to keep it.

use std::collections::BTreeMap;

use quipu_crypto::hash::Hash;

use super::chunk::Chunk;
use crate::encoding::limits::MAX_CHUNKS;
use crate::storage::store::schema::Family;
use crate::storage::store::{ReadView, SnapshotPin, Store, StoreError};
use crate::storage::sync::SnapshotManifest;

/// The state at one height, divided into chunks for peers to download.
pub struct StateSnapshot<'s> {
    view: ReadView<'s>,
    manifest: SnapshotManifest,
    /// The column family and first key of each chunk.
    chunk_starts: BTreeMap<Hash, (Family, Box<[u8]>)>,
    _pin: SnapshotPin<'s>,
}

impl<'s> StateSnapshot<'s> {
    /// Takes a snapshot of the current state, reading all of it once to hash the chunks. Returns `None` if it would
    /// have more than [`MAX_CHUNKS`] chunks.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn take(store: &'s Store) -> Result<Option<Self>, StoreError> {
        let view = store.view()?;
        let pin = store.pin_snapshot(view.height());
        // Use the last block with transactions: a header will eventually commit to its result, but no block is made
        // just to commit to the result of an empty one.
        let height = store.last_change(view.height())?;
        let mut manifest = SnapshotManifest {
            network: store.network(),
            height,
            block: store.header_at(height)?.hash(),
            records: 0,
            chunks: Vec::new(),
            journal: 0,
        };
        let mut chunk_starts = BTreeMap::new();
        for family in [Family::State, Family::Journal] {
            let mut next: Box<[u8]> = Box::default();
            while let Some(LocatedChunk { chunk, first, after }) = read_chunk(&view, family, &next)? {
                if manifest.chunks.len() == MAX_CHUNKS {
                    return Ok(None);
                }
                let hash = Chunk::hash(&chunk.encode());
                let records = u64::try_from(chunk.len()).unwrap_or(u64::MAX);
                match family {
                    Family::State => manifest.records = manifest.records.saturating_add(records),
                    _ => manifest.journal = manifest.journal.saturating_add(1),
                }
                manifest.chunks.push(hash);
                chunk_starts.insert(hash, (family, first));
                next = after;
            }
        }
        Ok(Some(Self { view, manifest, chunk_starts, _pin: pin }))
    }

    /// The manifest, which lists the snapshot's chunks.
    #[must_use]
    pub const fn manifest(&self) -> &SnapshotManifest {
        &self.manifest
    }

    /// Reads and encodes the chunk with this hash. Returns `None` if the snapshot has no such chunk.
    ///
    /// # Errors
    /// If a record cannot be read.
    pub fn chunk(&self, hash: Hash) -> Result<Option<Vec<u8>>, StoreError> {
        let Some((family, first)) = self.chunk_starts.get(&hash) else {
            return Ok(None);
        };
        Ok(read_chunk(&self.view, *family, first)?.map(|read| read.chunk.encode()))
    }
}

/// A chunk and its position in the column family.
struct LocatedChunk {
    chunk: Chunk,
    first: Box<[u8]>,
    /// The smallest key above the chunk's last one, where the next chunk's scan starts.
    after: Box<[u8]>,
}

/// Reads the chunk that starts with the first record at or after `from`.
fn read_chunk(view: &ReadView<'_>, family: Family, from: &[u8]) -> Result<Option<LocatedChunk>, StoreError> {
    let mut chunk = Chunk::default();
    let mut first = None;
    let mut last: Box<[u8]> = Box::default();
    for record in view.records_from(family, from)? {
        let (key, value) = record?;
        let is_complete = chunk.push(&key, &value);
        first.get_or_insert_with(|| key.clone());
        last = key;
        if is_complete {
            break;
        }
    }
    let after = [&last, [0].as_slice()].concat().into();
    Ok(first.map(|first| LocatedChunk { chunk, first, after }))
}
