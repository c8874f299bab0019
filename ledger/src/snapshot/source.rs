//! Keeps the sender's side of a state image: the state of one moment, cut into chunks that are read again when asked
//! for.
//!
//! Invariants: nothing is copied: the database keeps what was true when the image was taken, for as long as it is held;
//! a chunk that is read again has the same bytes. Blocks that belong to the image are not pruned meanwhile. Leaves who
//! may ask, and for how long it is held, to the node.

use std::collections::BTreeMap;

use quipu_crypto::hash::Hash;

use super::chunk::Chunk;
use crate::limits::MAX_CHUNKS;
use crate::store::schema::Family;
use crate::store::{Offered, ReadView, Store, StoreError};
use crate::sync::Manifest;

/// The state of one moment.
pub struct Image<'s> {
    view: ReadView<'s>,
    manifest: Manifest,
    /// The record that each chunk begins with.
    begins: BTreeMap<Hash, (Family, Box<[u8]>)>,
    _offered: Offered<'s>,
}

impl<'s> Image<'s> {
    /// Takes the state as it is now, and reads all of it once. `None` where it is too large to be sent.
    ///
    /// # Errors
    /// Where a record cannot be read.
    pub fn take(store: &'s Store) -> Result<Option<Self>, StoreError> {
        let view = store.view()?;
        let offered = store.offer(view.height());
        // Its result is named by a header sooner or later: nobody names that of empty blocks for their own sake.
        let height = store.last_change(view.height())?;
        let mut manifest = Manifest {
            network: store.network(),
            height,
            block: store.header_at(height)?.hash(),
            records: 0,
            chunks: Vec::new(),
            journal: 0,
        };
        let mut begins = BTreeMap::new();
        for family in [Family::State, Family::Journal] {
            let mut next: Box<[u8]> = Box::default();
            while let Some(Read { chunk, first, after }) = read(&view, family, &next)? {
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
                begins.insert(hash, (family, first));
                next = after;
            }
        }
        Ok(Some(Self {
            view,
            manifest,
            begins,
            _offered: offered,
        }))
    }

    /// What it is made of.
    #[must_use]
    pub const fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// The chunk with this hash, as it travels; `None` where the image has none such.
    ///
    /// # Errors
    /// Where a record cannot be read.
    pub fn chunk(&self, hash: Hash) -> Result<Option<Vec<u8>>, StoreError> {
        let Some((family, first)) = self.begins.get(&hash) else {
            return Ok(None);
        };
        Ok(read(&self.view, *family, first)?.map(|read| read.chunk.encode()))
    }
}

/// A chunk as it was read.
struct Read {
    chunk: Chunk,
    first: Box<[u8]>,
    /// Where the next one begins, or a key that nothing follows.
    after: Box<[u8]>,
}

/// The chunk that begins with the first record from `from` on.
fn read(view: &ReadView<'_>, family: Family, from: &[u8]) -> Result<Option<Read>, StoreError> {
    let mut chunk = Chunk::default();
    let mut first = None;
    let mut last: Box<[u8]> = Box::default();
    for record in view.records_from(family, from)? {
        let (key, value) = record?;
        let ended = chunk.push(&key, &value);
        first.get_or_insert_with(|| key.clone());
        last = key;
        if ended {
            break;
        }
    }
    let after = [&last, [0].as_slice()].concat().into();
    Ok(first.map(|first| Read { chunk, first, after }))
}
