//! The interface through which verification reads blocks, and their decoding.
//!
//! A source is not trusted. Its blocks are decoded here, unless it has done that, and checked against the chain rules.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_crypto::signature::Signature;

use super::report::{AuditFinding, FindingKind};
use crate::chain::block::{Block, BlockError, Header};
use crate::chain::certificate::Certificate;
use crate::encoding::codec;
use crate::encoding::limits::{MAX_CERTIFICATE_BYTES, MAX_HEADER_BYTES};
use crate::storage::store::schema::decode_header_record;

/// A sequence of blocks to verify. They are read once each, in order, starting at block 0.
pub trait BlockSource {
    /// Reads the block at `height`, which is one above the previous request. Returns `None` after the last block.
    ///
    /// # Errors
    /// A finding if the source is corrupt at this height. It ends the verification.
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, AuditFinding>;

    /// Like [`Self::read`], but may leave expensive decoding to [`PackedBlock::unpack`], which runs in parallel.
    #[doc(hidden)]
    fn read_packed(&mut self, height: Height) -> Result<Option<PackedBlock>, AuditFinding> {
        Ok(self.read(height)?.map(PackedBlock::Block))
    }

    /// The number of blocks, as far as it is known. Only used to report progress.
    fn count(&self) -> u64;

    /// The last height that the source claims to be committed, or zero. The claim is not verified.
    fn committed(&self) -> Height {
        Height::ZERO
    }

    /// The last block that was read and the results chain after it, if the source records outcomes. The replay is
    /// compared with it, because no header in the source commits to the outcomes of its last blocks.
    fn recorded_results(&self) -> Option<(Height, Hash)> {
        None
    }

    /// Called once [`Self::read`] has returned `None` at `end`. Returns findings for signs that the chain was
    /// truncated.
    fn beyond(&mut self, end: Height) -> Vec<AuditFinding> {
        let _ = end;
        Vec::new()
    }
}

/// An unverified block, as a source provides it.
#[derive(Clone, Debug, Default)]
pub struct RawBlock {
    /// The encoded header.
    pub header: Vec<u8>,
    /// The hash stored with the header, if any. It must match the header.
    pub hash: Option<Hash>,
    /// The proposer's signature.
    pub signature: Option<Signature>,
    /// The encoded body, or `None` if the source has only the header.
    pub body: Option<Vec<u8>>,
    /// A separately stored certificate of this block, if any.
    pub certificate: Option<Certificate>,
}

/// A block in the form in which its source has it.
#[doc(hidden)]
#[non_exhaustive]
pub enum PackedBlock {
    /// Already split into its parts.
    Block(RawBlock),
    /// Already decoded, with its separately stored certificate if it has one.
    Decoded(Block, Option<Certificate>),
    /// The records of a store.
    Record {
        /// The encoded header record.
        header: Vec<u8>,
        /// The encoded body.
        body: Option<Vec<u8>>,
        /// An encoded certificate.
        certificate: Option<Vec<u8>>,
    },
}

impl PackedBlock {
    /// Splits the block into its parts. `height` is used in findings.
    ///
    /// # Errors
    /// If a store's header record is malformed.
    pub fn unpack(self, height: Height) -> Result<RawBlock, AuditFinding> {
        let (header, body, certificate) = match self {
            Self::Block(raw) => return Ok(raw),
            Self::Decoded(block, certificate) => {
                return Ok(RawBlock {
                    header: block.header_bytes().to_vec(),
                    hash: None,
                    signature: block.signature().copied(),
                    body: Some(block.body_bytes().to_vec()),
                    certificate,
                });
            }
            Self::Record { header, body, certificate } => (header, body, certificate),
        };
        let record = decode_header_record(&header).map_err(|error| {
            let detail = format!("the header's record is {error}");
            FindingKind::DamagedBlock.at_height(height, detail)
        })?;
        Ok(RawBlock {
            header: record.header,
            hash: Some(record.hash),
            signature: record.signature,
            body,
            // An undecodable certificate counts as absent.
            certificate: certificate.and_then(|bytes| codec::decode(&bytes, MAX_CERTIFICATE_BYTES).ok()),
        })
    }

    /// The size of the body, in bytes, as an estimate of the work to decode and check it.
    pub(super) fn size(&self) -> usize {
        match self {
            Self::Block(RawBlock { body, .. }) | Self::Record { body, .. } => body.as_ref().map_or(0, Vec::len),
            Self::Decoded(block, _) => block.body_bytes().len(),
        }
    }
}

/// Whether a stored header record belongs to a transaction block.
pub(super) fn is_transaction_record(record: &[u8]) -> bool {
    // Skip the hash, the optional signature and the header's length prefix.
    let from = if record.get(32) == Some(&0) { 33 } else { 97 };
    record.get(from..).and_then(skip_varint).is_some_and(is_transaction_header)
}

/// Whether an encoded header belongs to a transaction block. Reads only the kind byte, because full decoding would
/// dominate the reading thread's time.
fn is_transaction_header(header: &[u8]) -> bool {
    // The fields are version and network, height, term, previous hash, and kind.
    let after_term = header.get(33..).and_then(skip_varint).and_then(skip_varint);
    after_term.is_some_and(|rest| rest.get(32) == Some(&1))
}

/// Skips the varint at the start of `bytes`.
fn skip_varint(bytes: &[u8]) -> Option<&[u8]> {
    let last = bytes.iter().position(|byte| byte & 0x80 == 0)?;
    bytes.get(last.saturating_add(1)..)
}

/// A block that is decoded but not yet validated.
pub(super) enum DecodedBlock {
    /// The header and the body.
    Whole(Block),
    /// Only the header.
    Header { header: Box<Header>, hash: Hash, signature: Option<Signature> },
}

impl RawBlock {
    /// Splits the output of [`Block::encode`] into header, signature and body, without decoding them.
    ///
    /// # Errors
    /// If the framing is malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, BlockError> {
        let (header, signature, body) = Block::split(bytes)?;
        Ok(Self { header, signature, body: Some(body), ..Self::default() })
    }

    /// Whether the header marks this as a transaction block. Returns `false` if the header is too short to tell.
    #[must_use]
    pub fn is_of_transactions(&self) -> bool {
        is_transaction_header(&self.header)
    }

    /// Decodes the block, and checks its stored hash and that it belongs at `height`.
    pub(super) fn decode_at(self, height: Height) -> Result<DecodedBlock, AuditFinding> {
        let damaged = |detail: String| FindingKind::DamagedBlock.at_height(height, detail);
        let hash = Hash::of(Context::Header, &[&self.header]);
        if self.hash.is_some_and(|stored| stored != hash) {
            return Err(damaged("the header does not have the hash that is stored with it".to_owned()));
        }
        let decoded = if let Some(body) = self.body {
            let block = Block::from_parts(self.header, self.signature, body);
            DecodedBlock::Whole(block.map_err(|error| damaged(error.to_string()))?)
        } else {
            let header = codec::decode(&self.header, MAX_HEADER_BYTES);
            DecodedBlock::Header {
                header: Box::new(header.map_err(|error| damaged(format!("the header is {error}")))?),
                hash,
                signature: self.signature,
            }
        };
        match decoded.header().height {
            found if found == height => Ok(decoded),
            found => Err(damaged(format!("block {found} is stored at this height"))),
        }
    }
}

impl DecodedBlock {
    pub(super) fn header(&self) -> &Header {
        match self {
            Self::Whole(block) => block.header(),
            Self::Header { header, .. } => header,
        }
    }
}
