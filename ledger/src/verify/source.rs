//! Keeps where the blocks come from that are verified: anything that can hand them over in order, each once.
//!
//! Invariant: nothing that a source hands over is believed: it gives bytes, to be read here and judged by the rules.
//! Leaves what a copy keeps beside its blocks to `records`.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_crypto::signature::Signature;

use super::report::{Finding, Kind};
use crate::block::{Block, BlockError, Header};
use crate::certificate::Certificate;
use crate::codec;
use crate::limits::{MAX_CERTIFICATE_BYTES, MAX_HEADER_BYTES};
use crate::store::schema::decode_header_record;

/// Blocks in order of height, from block 0 to the last. Nobody asks for one again.
pub trait Source {
    /// The block at `height`, which is one above the last that was asked for; none behind the last one.
    ///
    /// # Errors
    /// What is wrong with the source there: it ends the verification.
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, Finding>;

    /// [`Self::read`], but what costs time may be left for [`Packed::unpack`], which runs on all cores.
    #[doc(hidden)]
    fn read_packed(&mut self, height: Height) -> Result<Option<Packed>, Finding> {
        Ok(self.read(height)?.map(Packed::Block))
    }

    /// How many blocks there are, as far as is known: for the progress only.
    fn count(&self) -> u64;

    /// The last block that the source itself knows to be final, where it says so: nobody has to believe it.
    fn committed(&self) -> Height {
        Height::ZERO
    }

    /// What is wrong with the end, once [`Self::read`] has found nothing at `end`: what speaks of blocks behind it.
    fn beyond(&mut self, end: Height) -> Vec<Finding> {
        let _ = end;
        Vec::new()
    }
}

/// A block as its source has it: bytes that nobody has looked at.
#[derive(Clone, Debug, Default)]
pub struct RawBlock {
    /// The encoded header.
    pub header: Vec<u8>,
    /// The hash that stands beside it, where one does: it must be the header's.
    pub hash: Option<Hash>,
    /// The proposer's signature.
    pub signature: Option<Signature>,
    /// The encoded body; none where the source has the header alone.
    pub body: Option<Vec<u8>>,
    /// A certificate of this very block that stands beside the chain.
    pub certificate: Option<Certificate>,
}

/// A block on its way to be read.
#[doc(hidden)]
pub enum Packed {
    /// As a source hands it over.
    Block(RawBlock),
    /// As a store keeps it.
    Record {
        /// The record of its header.
        header: Vec<u8>,
        /// The encoded body.
        body: Option<Vec<u8>>,
        /// An encoded certificate.
        certificate: Option<Vec<u8>>,
    },
}

impl Packed {
    /// The block that is to stand at `height`.
    pub(super) fn unpack(self, height: Height) -> Result<RawBlock, Finding> {
        let (header, body, certificate) = match self {
            Self::Block(raw) => return Ok(raw),
            Self::Record {
                header,
                body,
                certificate,
            } => (header, body, certificate),
        };
        let record = decode_header_record(&header).map_err(|error| {
            let detail = format!("the header's record is {error}");
            Kind::DamagedBlock.at_height(height, detail)
        })?;
        Ok(RawBlock {
            header: record.header,
            hash: Some(record.hash),
            signature: record.signature,
            body,
            // One that cannot be read certifies nothing.
            certificate: certificate.and_then(|bytes| codec::decode(&bytes, MAX_CERTIFICATE_BYTES).ok()),
        })
    }

    /// About how many bytes there are to be read.
    pub(super) fn size(&self) -> usize {
        let body = match self {
            Self::Block(RawBlock { body, .. }) | Self::Record { body, .. } => body,
        };
        body.as_ref().map_or(0, Vec::len)
    }
}

/// Whether the header in a store's record says that its block has transactions.
pub(super) fn record_is_of_transactions(record: &[u8]) -> bool {
    // Hash and signature, then the header with its length.
    let from = if record.get(32) == Some(&0) { 33 } else { 97 };
    record
        .get(from..)
        .and_then(after_number)
        .is_some_and(is_of_transactions)
}

/// Looks at no more than it must: decoding takes longer than everything else that one thread does with a header.
fn is_of_transactions(header: &[u8]) -> bool {
    // Version and network, height and term, previous, kind.
    let after_term = header.get(33..).and_then(after_number).and_then(after_number);
    after_term.is_some_and(|rest| rest.get(32) == Some(&1))
}

/// What follows on the number with which `bytes` begin.
fn after_number(bytes: &[u8]) -> Option<&[u8]> {
    let last = bytes.iter().position(|byte| byte & 0x80 == 0)?;
    bytes.get(last.saturating_add(1)..)
}

/// A block that was read, and not yet judged.
pub(super) enum Read {
    /// All of it.
    Whole(Block),
    /// Its header alone.
    Header {
        header: Box<Header>,
        hash: Hash,
        signature: Option<Signature>,
    },
}

impl RawBlock {
    /// A block as it travels ([`Block::encode`]), taken apart.
    ///
    /// # Errors
    /// Where the bytes are no such parts.
    pub fn decode(bytes: &[u8]) -> Result<Self, BlockError> {
        let (header, signature, body) = Block::split(bytes)?;
        Ok(Self {
            header,
            signature,
            body: Some(body),
            ..Self::default()
        })
    }

    /// Whether its header says that it has transactions; false where it cannot be read.
    #[must_use]
    pub fn is_of_transactions(&self) -> bool {
        is_of_transactions(&self.header)
    }

    /// Reads the block that is to stand at `height`.
    pub(super) fn open(self, height: Height) -> Result<Read, Finding> {
        let damaged = |detail: String| Kind::DamagedBlock.at_height(height, detail);
        let hash = Hash::of(Context::Header, &[&self.header]);
        if self.hash.is_some_and(|beside| beside != hash) {
            return Err(damaged(
                "the header does not have the hash that is stored with it".to_owned(),
            ));
        }
        let read = if let Some(body) = self.body {
            let block = Block::from_parts(self.header, self.signature, body);
            Read::Whole(block.map_err(|error| damaged(error.to_string()))?)
        } else {
            let header = codec::decode(&self.header, MAX_HEADER_BYTES);
            Read::Header {
                header: Box::new(header.map_err(|error| damaged(format!("the header is {error}")))?),
                hash,
                signature: self.signature,
            }
        };
        match read.header().height {
            found if found == height => Ok(read),
            found => Err(damaged(format!("what is stored there is block {found}"))),
        }
    }
}

impl Read {
    pub(super) fn header(&self) -> &Header {
        match self {
            Self::Whole(block) => block.header(),
            Self::Header { header, .. } => header,
        }
    }
}
