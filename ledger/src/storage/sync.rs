//! The data that nodes exchange during state sync: headers, snapshot manifests and old blocks.
//!
//! These types are part of the client protocol, so they need no store. The `snapshot` module produces and verifies
//! them.

mod manifest;

use quipu_crypto::signature::Signature;
use serde::{Deserialize, Serialize};

pub use self::manifest::{SignedManifest, SnapshotManifest};
use crate::chain::certificate::Certificate;
use crate::chain::result::Outcome;
use crate::encoding::codec;
use crate::encoding::limits::{MAX_BLOCK_TRANSACTIONS, MAX_HEADER_BATCH};

/// Consecutive headers, with a certificate that proves that the last one is committed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderBatch {
    /// The headers, in ascending order of height.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_HEADER_BATCH>")]
    pub links: Vec<HeaderLink>,
    /// The commit certificate of the last header.
    pub certificate: Certificate,
}

impl HeaderBatch {
    /// The approximate encoded size, in bytes.
    #[must_use]
    pub fn length(&self) -> usize {
        self.links.iter().map(HeaderLink::length).fold(0, usize::saturating_add)
    }
}

/// A signed header, sent ahead of its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderLink {
    /// The encoded header.
    #[serde(with = "serde_bytes")]
    pub header: Vec<u8>,
    /// The proposer's signature.
    pub signature: Option<Signature>,
    /// The encoded body of a membership block. `None` for all other blocks.
    pub body: Option<serde_bytes::ByteBuf>,
}

impl HeaderLink {
    /// The approximate encoded size, in bytes.
    pub(crate) fn length(&self) -> usize {
        let body = self.body.as_ref().map_or(0, |body| body.len());
        self.header.len().saturating_add(body).saturating_add(80)
    }
}

/// A block with its transaction outcomes, as sent during backfill.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackfillBlock {
    /// The block, as encoded by [`Block::encode`](crate::block::Block::encode).
    #[serde(with = "serde_bytes")]
    pub block: Vec<u8>,
    /// The outcome of each transaction, in block order.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_BLOCK_TRANSACTIONS>")]
    pub outcomes: Vec<Outcome>,
}
