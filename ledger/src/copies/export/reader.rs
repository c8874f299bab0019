//! A streaming reader for exports.
//!
//! The reader holds at most two records in memory, and limits their size regardless of the lengths in the file. It
//! yields blocks in order and stops at the end marker or the first error, which reports the last intact block. Bodies
//! are left encoded so that the caller can decode them in parallel.

use std::io::{self, BufReader, Read};

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height};
use quipu_crypto::signature::Signature;

use super::{EXPORT_TITLE, ExportRecord};
use crate::chain::block::{Block, BlockError, Header};
use crate::chain::certificate::Certificate;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_CERTIFICATE_BYTES, MAX_EXPORT_RECORD_BYTES, MAX_HEADER_BYTES};

const READ_BUFFER_BYTES: usize = 256 * 1024;

/// A block read from an export, with its body not yet decoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportedBlock {
    /// The block's id, computed from its header.
    pub id: BlockId,
    /// The encoded header.
    pub header: Vec<u8>,
    /// The proposer's signature.
    pub signature: Option<Signature>,
    /// The encoded body.
    pub body: Vec<u8>,
    /// The certificate for this block, if one follows it in the export. It has not been verified.
    pub certificate: Option<Certificate>,
}

impl ExportedBlock {
    /// Decodes the block.
    ///
    /// # Errors
    /// If the block is malformed.
    pub fn open(self) -> Result<Block, BlockError> {
        Block::from_parts(self.header, self.signature, self.body)
    }
}

/// Reads the blocks of an export, one at a time.
pub struct ExportReader<R> {
    input: BufReader<R>,
    /// The last block that was read.
    last: Option<BlockId>,
    /// A record that was read ahead in search of a certificate, and turned out to be something else.
    next: Option<Result<ExportRecord, ExportError>>,
    /// The byte offset of the last record that was read.
    record_offset: u64,
    /// The number of bytes read so far.
    read: u64,
    ended: bool,
}

/// An error in reading an export.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The input does not start with the title line of an export.
    #[error(
        "the file does not begin with 'quipu-export 1': it is not an export, or was written by another \
             version of Quipu"
    )]
    Title,
    /// The input looks like an NDJSON export, which cannot be verified.
    #[error(
        "the file looks like an export in the format 'ndjson', which cannot be verified: use one in the \
             format 'blocks'"
    )]
    Lines,
    /// The input ends before the end marker.
    #[error("the export is truncated: {}", describe_intact_part(*.last))]
    Cut {
        /// The last complete block, if any.
        last: Option<BlockId>,
    },
    /// A record is invalid or out of place.
    #[error("{fault} (in the record at byte {begins}; {})", describe_intact_part(*.last))]
    Fault {
        /// The byte offset of the record.
        begins: u64,
        /// The last complete block, if any.
        last: Option<BlockId>,
        /// Why the record is invalid.
        fault: ExportRecordError,
    },
    /// Reading the input failed. The export itself may be intact.
    #[error("the export cannot be read: {0}")]
    Input(io::Error),
}

/// The reason why a record of an export is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExportRecordError {
    /// The record is malformed or too long.
    #[error("invalid record: {0}")]
    Record(#[from] DecodeError),
    /// The record contains a malformed block.
    #[error("invalid block: {0}")]
    Block(#[from] BlockError),
    /// Blocks are missing, duplicated or out of order.
    #[error("found block {found} instead of block {expected}")]
    Order {
        /// The height of the block in the record.
        found: Height,
        /// The height that should come next.
        expected: Height,
    },
    /// A certificate is not for the preceding block, or is the second one for it.
    #[error("unexpected certificate: it is a duplicate, or is not for the preceding block")]
    Certificate,
    /// The end marker does not identify the last block.
    #[error("the end marker does not match the last block")]
    End,
    /// There is data after the end marker.
    #[error("unexpected data after the end marker")]
    BehindEnd,
}

fn describe_intact_part(last: Option<BlockId>) -> String {
    last.map_or_else(
        || "it contains no complete block".to_owned(),
        |last| format!("it is intact up to block {}", last.height),
    )
}

impl<R: Read> ExportReader<R> {
    /// Creates a reader and checks the export's title line.
    ///
    /// # Errors
    /// If the input is not an export or cannot be read.
    pub fn begin(input: R) -> Result<Self, ExportError> {
        let mut reader = Self {
            input: BufReader::with_capacity(READ_BUFFER_BYTES, input),
            last: None,
            next: None,
            record_offset: 0,
            read: 0,
            ended: false,
        };
        let mut title = Vec::new();
        match reader.read_bytes(&mut title, EXPORT_TITLE.len()) {
            Ok(()) if title == EXPORT_TITLE => Ok(reader),
            Err(ExportError::Input(error)) => Err(ExportError::Input(error)),
            _ if title.starts_with(b"{") => Err(ExportError::Lines),
            _ => Err(ExportError::Title),
        }
    }

    /// The number of bytes read so far.
    #[must_use]
    pub const fn read(&self) -> u64 {
        self.read
    }

    /// Reads the next block and its certificate. Returns `None` at the end marker.
    fn read_block(&mut self) -> Result<Option<ExportedBlock>, ExportError> {
        let bytes = match self.next.take().unwrap_or_else(|| self.read_record())? {
            ExportRecord::Block(bytes) => bytes,
            ExportRecord::Certificate(_) => return Err(self.record_error(ExportRecordError::Certificate)),
            ExportRecord::End { height, hash } => return self.check_end_marker(height, hash).map(|()| None),
        };
        let mut block = self.parse_block(&bytes).map_err(|error| self.record_error(error))?;
        self.last = Some(block.id);
        match self.read_record() {
            Ok(ExportRecord::Certificate(certificate))
                if (certificate.height, certificate.hash) == (block.id.height, block.id.hash) =>
            {
                block.certificate = Some(certificate);
            }
            other => self.next = Some(other),
        }
        Ok(Some(block))
    }

    /// Decodes a block's header and checks that it has the next height.
    fn parse_block(&self, bytes: &[u8]) -> Result<ExportedBlock, ExportRecordError> {
        let (header, signature, body) = Block::split(bytes)?;
        let Header { height, term, .. } = codec::decode(&header, MAX_HEADER_BYTES)?;
        let expected = self.last.map_or(Height::ZERO, |last| last.height.next());
        if height != expected {
            let found = height;
            return Err(ExportRecordError::Order { found, expected });
        }
        let hash = Hash::of(Context::Header, &[&header]);
        Ok(ExportedBlock { id: BlockId { height, term, hash }, header, signature, body, certificate: None })
    }

    /// Checks that the end marker identifies the last block and that nothing follows it.
    fn check_end_marker(&mut self, height: Height, hash: Hash) -> Result<(), ExportError> {
        if self.last.map(|last| (last.height, last.hash)) != Some((height, hash)) {
            return Err(self.record_error(ExportRecordError::End));
        }
        match self.read_bytes(&mut Vec::new(), 1) {
            Ok(()) => Err(self.record_error(ExportRecordError::BehindEnd)),
            Err(ExportError::Cut { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn read_record(&mut self) -> Result<ExportRecord, ExportError> {
        self.record_offset = self.read;
        let length = usize::try_from(self.read_length()?).unwrap_or(usize::MAX);
        let cap = MAX_EXPORT_RECORD_BYTES;
        if length > cap {
            return Err(self.record_error(DecodeError::TooLong { length, cap }.into()));
        }
        let mut bytes = Vec::new();
        self.read_bytes(&mut bytes, length)?;
        let record = codec::decode(&bytes, cap).map_err(|error| self.record_error(error.into()))?;
        // One extra byte for the variant tag.
        let cap = MAX_CERTIFICATE_BYTES.saturating_add(1);
        if matches!(record, ExportRecord::Certificate(_)) && length > cap {
            return Err(self.record_error(DecodeError::TooLong { length, cap }.into()));
        }
        Ok(record)
    }

    /// Reads a record's varint length prefix.
    fn read_length(&mut self) -> Result<u32, ExportError> {
        let mut bytes = Vec::with_capacity(5);
        loop {
            self.read_bytes(&mut bytes, 1)?;
            // A 32-bit varint has at most five bytes.
            if bytes.last().is_some_and(|byte| byte & 0x80 == 0) || bytes.len() == 5 {
                return codec::decode(&bytes, 5).map_err(|error| self.record_error(error.into()));
            }
        }
    }

    /// Appends the next `count` bytes of the input to `bytes`.
    fn read_bytes(&mut self, bytes: &mut Vec<u8>, count: usize) -> Result<(), ExportError> {
        let wanted = u64::try_from(count).unwrap_or(u64::MAX);
        match self.input.by_ref().take(wanted).read_to_end(bytes) {
            Ok(read) if read == count => {
                self.read = self.read.saturating_add(wanted);
                Ok(())
            }
            Ok(_) => Err(ExportError::Cut { last: self.last }),
            Err(error) => Err(ExportError::Input(error)),
        }
    }

    const fn record_error(&self, error: ExportRecordError) -> ExportError {
        ExportError::Fault { begins: self.record_offset, last: self.last, fault: error }
    }
}

/// The iterator ends at the end marker or after the first error.
impl<R: Read> Iterator for ExportReader<R> {
    type Item = Result<ExportedBlock, ExportError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        let block = self.read_block().transpose();
        self.ended = !matches!(block, Some(Ok(_)));
        block
    }
}
