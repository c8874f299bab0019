//! Blocks and their encoding. A block consists of a header, the proposer's signature and a body.
//!
//! A block's hash is the hash of its header, which commits to the body through `body_root`, `item_count` and
//! `certificate`. A [`Block`] caches its encoded header and body, so they are encoded only once. The type guarantees
//! that the block is well-formed and that the body matches the header. Whether it may follow its parent is checked
//! separately, by `ChainTip`.

mod header;

use std::sync::Arc;

pub use header::{BFT_HEADER_VERSION, BlockKind, ExecutionCommitment, HEADER_VERSION, HEADER_VERSIONS, Header};
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height};
use quipu_crypto::merkle;
use quipu_crypto::signature::Signature;
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use crate::chain::certificate::Certificate;
use crate::chain::membership::{Membership, MembershipRecord};
use crate::chain::transaction::SignedTransaction;
use crate::chain::vote::SignatureEntry;
#[doc(hidden)]
pub use crate::compat::in_block::*;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{
    MAX_BLOCK_BYTES, MAX_BLOCK_TRANSACTIONS, MAX_HEADER_BYTES, MAX_MEMBERS, MAX_NODES, MAX_SIGNATURE_ENTRIES,
};

/// The contents of a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Body {
    /// The votes, transactions or membership record, depending on the block's kind.
    pub items: Items,
    /// The newest commit certificate, if no earlier block includes it.
    pub certificate: Option<Certificate>,
}

/// The items of a block body, with one variant for each kind of block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Items {
    /// The votes that elected the proposer of an opening block.
    Votes(Vec<SignatureEntry>),
    /// The transactions, in execution order.
    Transactions(Vec<SignedTransaction>),
    /// The single record of a membership block.
    Membership(Box<MembershipRecord>),
}

/// The wire form of [`Items`]. Transactions are byte strings, so they can be hashed without being decoded.
///
/// In each wire form, the byte strings `B` are borrowed for encoding and owned after decoding.
#[derive(Serialize, Deserialize)]
#[serde(bound(deserialize = "B: Deserialize<'de>"))]
enum EncodedItems<B> {
    Votes(#[serde(deserialize_with = "deserialize_votes")] Vec<SignatureEntry>),
    Transactions(#[serde(deserialize_with = "deserialize_transactions")] Vec<B>),
    Membership(Box<MembershipRecord>),
}

fn deserialize_votes<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Vec<SignatureEntry>, D::Error> {
    codec::at_most::<D, _, MAX_SIGNATURE_ENTRIES>(deserializer)
}

fn deserialize_transactions<'de, D: serde::Deserializer<'de>, B: Deserialize<'de>>(
    deserializer: D,
) -> Result<Vec<B>, D::Error> {
    codec::at_most::<D, _, MAX_BLOCK_TRANSACTIONS>(deserializer)
}

#[derive(Serialize, Deserialize)]
struct EncodedBody<B> {
    items: EncodedItems<B>,
    certificate: Option<Certificate>,
}

/// The wire form of a block. The header and body are byte strings because they are hashed and stored separately.
#[derive(Serialize, Deserialize)]
struct EncodedBlock<B> {
    header: B,
    signature: Option<Signature>,
    body: B,
}

/// The encoded header, the signature and the encoded body of a block.
pub(crate) type RawBlockParts = (Vec<u8>, Option<Signature>, Vec<u8>);

impl Items {
    /// The kind of block that contains such items.
    #[must_use]
    pub const fn kind(&self) -> BlockKind {
        match self {
            Self::Votes(_) => BlockKind::Opening,
            Self::Transactions(_) => BlockKind::Transactions,
            Self::Membership(_) => BlockKind::Membership,
        }
    }

    /// The Merkle leaves of the items, in order. A membership record has a single leaf, which is itself the root of
    /// two: the voter set and the whole record.
    #[must_use]
    pub fn leaves(&self) -> Vec<Hash> {
        match self {
            Self::Votes(votes) => {
                votes.iter().map(|vote| merkle::leaf(Context::VoteLeaf, &codec::encode(vote))).collect()
            }
            Self::Transactions(transactions) => transactions.iter().map(SignedTransaction::leaf).collect(),
            Self::Membership(record) => vec![record.membership().electorate().root_with(record.leaf())],
        }
    }

    /// The number of items.
    #[must_use]
    pub fn count(&self) -> u32 {
        let count = match self {
            Self::Votes(votes) => votes.len(),
            Self::Transactions(transactions) => transactions.len(),
            Self::Membership(_) => 1,
        };
        u32::try_from(count).unwrap_or(u32::MAX)
    }
}

impl Body {
    /// Computes the header's `body_root`: the Merkle root of the items, hashed with their count.
    #[must_use]
    pub fn root(&self) -> Hash {
        merkle::bind(Context::BodyRoot, u64::from(self.items.count()), merkle::root(&self.items.leaves()))
    }

    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let items = match &self.items {
            Items::Votes(votes) => EncodedItems::Votes(votes.clone()),
            Items::Transactions(transactions) => {
                EncodedItems::Transactions(transactions.iter().map(|tx| Bytes::new(tx.bytes())).collect())
            }
            Items::Membership(record) => EncodedItems::Membership(record.clone()),
        };
        // A transaction's length takes up to three bytes, and a usual certificate less than 512.
        let with_length =
            |length: usize, transaction: &&Bytes| length.saturating_add(transaction.len()).saturating_add(3);
        let length = match &items {
            EncodedItems::Transactions(transactions) => transactions.iter().fold(512, with_length),
            EncodedItems::Votes(_) | EncodedItems::Membership(_) => 0,
        };
        codec::encode_sized(&EncodedBody { items, certificate: self.certificate.clone() }, length)
    }

    /// Decodes a body from its canonical encoding.
    ///
    /// # Errors
    /// If the encoding or one of the transactions is invalid, or a list exceeds its limit.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let encoded: EncodedBody<ByteBuf> = codec::decode(bytes, MAX_BLOCK_BYTES)?;
        let items = match encoded.items {
            EncodedItems::Votes(votes) => {
                check_count(votes.len(), MAX_SIGNATURE_ENTRIES, "too many votes in a block")?;
                Items::Votes(votes)
            }
            EncodedItems::Transactions(transactions) => {
                check_count(transactions.len(), MAX_BLOCK_TRANSACTIONS, "too many transactions in a block")?;
                Items::Transactions(SignedTransaction::decode_all(transactions)?)
            }
            EncodedItems::Membership(record) => {
                let membership = record.membership();
                check_count(membership.nodes.len(), MAX_NODES, "too many nodes")?;
                check_count(membership.outgoing.len(), MAX_NODES, "too many outgoing nodes")?;
                #[allow(deprecated, reason = "this checks a membership block")]
                check_count(membership.members.len(), MAX_MEMBERS, "too many members")?;
                check_count(membership.namespaces.len(), MAX_MEMBERS, "too many namespaces")?;
                check_count(membership.organisations.len(), MAX_MEMBERS, "too many organisations")?;
                Items::Membership(record)
            }
        };
        if let Some(certificate) = &encoded.certificate {
            check_count(certificate.signatures.len(), MAX_SIGNATURE_ENTRIES, "too many signatures in a certificate")?;
        }
        Ok(Self { items, certificate: encoded.certificate })
    }
}

fn check_count(count: usize, cap: usize, message: &'static str) -> Result<(), DecodeError> {
    if count > cap { Err(DecodeError::OutOfBounds(message)) } else { Ok(()) }
}

/// A well-formed block whose body matches its header. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block(Arc<BlockInner>);

#[derive(Debug, PartialEq, Eq)]
struct BlockInner {
    hash: Hash,
    header: Header,
    header_bytes: Vec<u8>,
    signature: Option<Signature>,
    body: Body,
    body_bytes: Vec<u8>,
}

/// An error in decoding a block or assembling it from its parts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlockError {
    /// The block, its header or its body could not be decoded.
    #[error("{part}: {error}")]
    Decode {
        /// The part that failed: `"block"`, `"header"` or `"body"`.
        part: &'static str,
        /// The decoding error.
        error: DecodeError,
    },
    /// This release does not support the header's version.
    #[error("unsupported header version {0}")]
    UnknownVersion(u8),
    /// The items do not match the header's `kind`.
    #[error("the body does not match the block kind in the header")]
    WrongKind,
    /// The number of items differs from the header's `item_count`.
    #[error("the body does not match the header's item_count")]
    WrongCount,
    /// The items are not those that the header commits to.
    #[error("the body does not match the header's body_root")]
    WrongBodyRoot,
    /// The certificate is not the one that the header commits to.
    #[error("the certificate does not match its digest in the header")]
    WrongCertificate,
}

impl Block {
    /// Assembles a locally built block.
    ///
    /// # Errors
    /// [`BlockError`] if `body` does not match `header`, or the header's version is unsupported.
    pub fn new(header: Header, signature: Option<Signature>, body: Body) -> Result<Self, BlockError> {
        let header_bytes = codec::encode(&header);
        let body_bytes = body.encode();
        Self::from_decoded_parts(header, header_bytes, signature, body, body_bytes)
    }

    /// Decodes a block from the separate parts in which it is stored.
    ///
    /// # Errors
    /// [`BlockError`] if a part is invalid or the body does not match the header.
    pub fn from_parts(
        header_bytes: Vec<u8>,
        signature: Option<Signature>,
        body_bytes: Vec<u8>,
    ) -> Result<Self, BlockError> {
        let header: Header = codec::decode(&header_bytes, MAX_HEADER_BYTES)
            .map_err(|error| BlockError::Decode { part: "header", error })?;
        let body = Body::decode(&body_bytes).map_err(|error| BlockError::Decode { part: "body", error })?;
        Self::from_decoded_parts(header, header_bytes, signature, body, body_bytes)
    }

    fn from_decoded_parts(
        header: Header,
        header_bytes: Vec<u8>,
        signature: Option<Signature>,
        body: Body,
        body_bytes: Vec<u8>,
    ) -> Result<Self, BlockError> {
        if !HEADER_VERSIONS.contains(&header.version) {
            return Err(BlockError::UnknownVersion(header.version));
        }
        if header.kind != body.items.kind() {
            return Err(BlockError::WrongKind);
        }
        if header.item_count != body.items.count() {
            return Err(BlockError::WrongCount);
        }
        if header.body_root != body.root() {
            return Err(BlockError::WrongBodyRoot);
        }
        if header.certificate != body.certificate.as_ref().map_or(Hash::ZERO, Certificate::digest) {
            return Err(BlockError::WrongCertificate);
        }
        let hash = Hash::of(Context::Header, &[&header_bytes]);
        Ok(Self(Arc::new(BlockInner { hash, header, header_bytes, signature, body, body_bytes })))
    }

    /// Returns a copy without the proposer's signature, for verifiers that already know the block's hash. The hash
    /// covers everything except the signature.
    #[must_use]
    pub fn unsigned(&self) -> Self {
        let parts = &*self.0;
        Self(Arc::new(BlockInner {
            hash: parts.hash,
            header: parts.header.clone(),
            header_bytes: parts.header_bytes.clone(),
            signature: None,
            body: parts.body.clone(),
            body_bytes: parts.body_bytes.clone(),
        }))
    }

    /// Decodes a block from its wire format.
    ///
    /// # Errors
    /// [`BlockError`] if the bytes are not a well-formed block.
    pub fn decode(bytes: &[u8]) -> Result<Self, BlockError> {
        let (header, signature, body) = Self::split(bytes)?;
        Self::from_parts(header, signature, body)
    }

    /// Splits the wire format into header, signature and body, without decoding the header or the body.
    ///
    /// # Errors
    /// If the outer encoding is invalid.
    pub(crate) fn split(bytes: &[u8]) -> Result<RawBlockParts, BlockError> {
        let encoded: EncodedBlock<ByteBuf> =
            codec::decode(bytes, MAX_BLOCK_BYTES).map_err(|error| BlockError::Decode { part: "block", error })?;
        Ok((encoded.header.into_vec(), encoded.signature, encoded.body.into_vec()))
    }

    /// Encodes the block in its wire format.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(&EncodedBlock {
            header: Bytes::new(&self.0.header_bytes),
            signature: self.0.signature,
            body: Bytes::new(&self.0.body_bytes),
        })
    }

    /// The block's height, term and hash.
    #[must_use]
    pub fn id(&self) -> BlockId {
        BlockId { height: self.0.header.height, term: self.0.header.term, hash: self.0.hash }
    }

    /// The block's hash, which is the hash of its encoded header.
    #[must_use]
    pub fn hash(&self) -> Hash {
        self.0.hash
    }

    /// The decoded header.
    #[must_use]
    pub fn header(&self) -> &Header {
        &self.0.header
    }

    /// The encoded header.
    #[must_use]
    pub fn header_bytes(&self) -> &[u8] {
        &self.0.header_bytes
    }

    /// The proposer's signature over the hash. `None` for the genesis block and after [`Self::unsigned`].
    #[must_use]
    pub fn signature(&self) -> Option<&Signature> {
        self.0.signature.as_ref()
    }

    /// The decoded body.
    #[must_use]
    pub fn body(&self) -> &Body {
        &self.0.body
    }

    /// The encoded body.
    #[must_use]
    pub fn body_bytes(&self) -> &[u8] {
        &self.0.body_bytes
    }

    /// The block's transactions. Empty for opening blocks and membership blocks.
    #[must_use]
    pub fn transactions(&self) -> &[SignedTransaction] {
        match &self.0.body.items {
            Items::Transactions(transactions) => transactions,
            Items::Votes(_) | Items::Membership(_) => &[],
        }
    }

    /// The height of the membership block before this one. `None` for the genesis, and for a block without a membership.
    /// It is always lower than this block's, so that a faulty node cannot make a walk endless.
    #[must_use]
    pub fn previous_membership(&self) -> Option<Height> {
        let Items::Membership(record) = &self.body().items else {
            return None;
        };
        record.before().filter(|before| *before < self.header().height)
    }

    /// The new membership, if this is a membership block.
    #[must_use]
    pub fn membership(&self) -> Option<&Membership> {
        match &self.0.body.items {
            Items::Membership(record) => Some(record.membership()),
            Items::Votes(_) | Items::Transactions(_) => None,
        }
    }

    /// The size of the wire format in bytes, accurate to within a few bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.0.header_bytes.len().saturating_add(self.0.body_bytes.len()).saturating_add(80)
    }
}
