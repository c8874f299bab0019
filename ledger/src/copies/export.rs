//! The export format: a whole chain in one file, for streaming, archiving and offline verification. `FORMAT.md`
//! specifies it.
//!
//! Blocks appear in order and without gaps. A final record identifies the last block, so a truncated file cannot be
//! mistaken for a shorter chain. The file can be read one record at a time. Checking the chain itself is the verifier's
//! job.

mod reader;

use std::io::{self, Write};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};
pub use reader::{ExportError, ExportReader, ExportRecordError, ExportedBlock};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::chain::block::Block;
use crate::chain::certificate::Certificate;
#[doc(hidden)]
pub use crate::compat::in_export::*;
use crate::encoding::codec;
/// The first line of an export: the format name and version.
pub const EXPORT_TITLE: &[u8; 15] = b"quipu-export 1\n";

#[derive(Serialize, Deserialize)]
enum ExportRecord {
    /// A block in wire format.
    Block(ByteBuf),
    /// A certificate for the preceding block.
    Certificate(Certificate),
    /// The end marker, which identifies the last block.
    End { height: Height, hash: Hash },
}

/// Writes an export.
pub struct ExportWriter<W> {
    output: W,
    last: BlockId,
}

impl<W: Write> ExportWriter<W> {
    /// Starts an export by writing its title. The first block must be the genesis block.
    ///
    /// # Errors
    /// If writing fails.
    pub fn begin(mut output: W) -> io::Result<Self> {
        output.write_all(EXPORT_TITLE)?;
        let last = BlockId::default();
        Ok(Self { output, last })
    }

    /// Appends a block and, optionally, its certificate. The caller must pass blocks in height order; this is checked
    /// only on reading.
    ///
    /// # Errors
    /// If writing fails.
    pub fn put(&mut self, block: &Block, certificate: Option<&Certificate>) -> io::Result<()> {
        self.last = block.id();
        self.write_record(&ExportRecord::Block(block.encode().into()))?;
        certificate.map_or(Ok(()), |certificate| self.write_record(&ExportRecord::Certificate(certificate.clone())))
    }

    /// Writes the end marker and returns the output without flushing it.
    ///
    /// # Errors
    /// If writing fails.
    pub fn end(mut self) -> io::Result<W> {
        let BlockId { height, hash, .. } = self.last;
        self.write_record(&ExportRecord::End { height, hash })?;
        Ok(self.output)
    }

    fn write_record(&mut self, record: &ExportRecord) -> io::Result<()> {
        let bytes = codec::encode(record);
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.output.write_all(&codec::encode(&length))?;
        self.output.write_all(&bytes)
    }
}
