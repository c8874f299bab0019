//! Requests and responses for state sync and backfill, which a node sends when it lacks part of the chain.
//!
//! Responses are untrusted. The ledger's snapshot code verifies all of their content.

use quipu_crypto::hash::{HASH_LENGTH, Hash};
use quipu_crypto::id::Height;
use quipu_ledger::sync::{BackfillBlock, HeaderBatch, SignedManifest};
use serde::{Deserialize, Serialize};

/// A request for state-sync or backfill data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncRequest {
    /// Requests the manifest of a state snapshot. The node takes a snapshot if it has none.
    Image,
    /// Requests one chunk of that snapshot.
    Chunk {
        /// The chunk's hash, from the manifest.
        hash: Hash,
    },
    /// Requests consecutive headers, up to one whose finality the response proves.
    Headers {
        /// The height of the first header.
        first: Height,
    },
    /// Requests blocks with their results, from `last` downwards, as many as fit into one response.
    Blocks {
        /// The lowest height wanted.
        first: Height,
        /// The highest height wanted.
        last: Height,
    },
}

/// The response to a [`SyncRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SyncResponse {
    /// Response to `Image`: the signed manifest of the snapshot.
    Image(Box<SignedManifest>),
    /// Response to `Chunk`. `None` if the snapshot has since been replaced.
    Chunk(Option<serde_bytes::ByteBuf>),
    /// Response to `Headers`. `None` if none of the following headers is final yet.
    Headers(Option<Box<HeaderBatch>>),
    /// Response to `Blocks`, highest block first.
    Blocks(Vec<BackfillBlock>),
    /// The data is not ready yet. Retry later.
    Later,
}

impl SyncResponse {
    /// The size of the payload, in bytes.
    #[must_use]
    pub fn length(&self) -> usize {
        match self {
            Self::Image(signed) => signed.manifest.chunks.len().saturating_mul(HASH_LENGTH),
            Self::Chunk(chunk) => chunk.as_ref().map_or(0, |bytes| bytes.len()),
            Self::Headers(batch) => batch.as_ref().map_or(0, |batch| batch.length()),
            Self::Blocks(blocks) => blocks.iter().map(|entry| entry.block.len()).sum(),
            Self::Later => 0,
        }
    }
}
