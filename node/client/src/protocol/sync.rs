//! Keeps what a node asks of others that did not see the whole chain, and what it gets.
//!
//! Invariant: nothing in an answer is to be believed: `quipu_ledger::snapshot` judges all of it.

use quipu_crypto::hash::{HASH_LENGTH, Hash};
use quipu_crypto::id::Height;
use quipu_ledger::sync::{HeaderRun, PastBlock, SignedManifest};
use serde::{Deserialize, Serialize};

/// What is wanted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SupplyCall {
    /// The manifest of a state image, which is taken where there is none.
    Image,
    /// A chunk of that image.
    Chunk {
        /// Its hash.
        hash: Hash,
    },
    /// Headers, up to one that is shown to be final.
    Headers {
        /// The first.
        first: Height,
    },
    /// Blocks and their results, as many as fit, the last one first.
    Blocks {
        /// The lowest that is wanted.
        first: Height,
        /// The highest.
        last: Height,
    },
}

/// What there is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Supply {
    /// To `Image`.
    Image(Box<SignedManifest>),
    /// To `Chunk`; none where the image is another one by now.
    Chunk(Option<serde_bytes::ByteBuf>),
    /// To `Headers`; none where none of the next ones is final yet.
    Headers(Option<Box<HeaderRun>>),
    /// To `Blocks`.
    Blocks(Vec<PastBlock>),
    /// Not yet: ask again.
    Later,
}

impl Supply {
    /// Bytes of what was wanted in it.
    #[must_use]
    pub fn length(&self) -> usize {
        match self {
            Self::Image(signed) => signed.manifest.chunks.len().saturating_mul(HASH_LENGTH),
            Self::Chunk(chunk) => chunk.as_ref().map_or(0, |bytes| bytes.len()),
            Self::Headers(run) => run.as_ref().map_or(0, |run| run.length()),
            Self::Blocks(blocks) => blocks.iter().map(|past| past.block.len()).sum(),
            Self::Later => 0,
        }
    }
}
