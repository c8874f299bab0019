//! The data that nodes exchange during state sync: headers, snapshot manifests and old blocks.
//!
//! These types are part of the client protocol, so they need no store. The `snapshot` module produces and verifies them.

mod manifest;

use quipu_crypto::signature::Signature;
use serde::{Deserialize, Serialize};

pub use self::manifest::{Manifest, SignedManifest};
use crate::certificate::Certificate;
use crate::codec;
use crate::limits::{MAX_BLOCK_TRANSACTIONS, MAX_HEADER_RUN};
use crate::result::Outcome;

/// Headers that follow on each other, and what shows the last of them to be final.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderRun {
    /// In order of height.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_HEADER_RUN>")]
    pub links: Vec<HeaderLink>,
    /// Of the last one.
    pub certificate: Certificate,
}

/// A header as it travels ahead of its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderLink {
    /// Its encoding.
    #[serde(with = "serde_bytes")]
    pub header: Vec<u8>,
    /// The proposer's.
    pub signature: Option<Signature>,
    /// Of a membership block, and of no other.
    pub body: Option<serde_bytes::ByteBuf>,
}

/// A block with its results, as they travel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PastBlock {
    /// `Block::encode`.
    #[serde(with = "serde_bytes")]
    pub block: Vec<u8>,
    /// One for each transaction, in order.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_BLOCK_TRANSACTIONS>")]
    pub outcomes: Vec<Outcome>,
}
