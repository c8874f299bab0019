//! Keeps exports: the whole chain in one file that can be sent through a pipe, kept for years and verified by anyone.
//!
//! Invariants: blocks stand in order and none is left out; the last record says where the chain ends, so a file that
//! was cut off is never taken for a shorter chain; whoever reads holds one record at a time. `FORMAT.md` has each byte.
//! Leaves whether the chain in it is right to `rules` and `verify`.

mod reader;

use std::io::{self, Write};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};
pub use reader::{ExportError, ExportFault, Exported, Reader};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::block::Block;
use crate::certificate::Certificate;
use crate::codec;

/// What an export begins with: what it is, and the version of all that follows.
pub const EXPORT_TITLE: &[u8; 15] = b"quipu-export 1\n";

#[derive(Serialize, Deserialize)]
enum Record {
    /// A block as it travels.
    Block(ByteBuf),
    /// Of the block just before it.
    Certificate(Certificate),
    /// The last block.
    End { height: Height, hash: Hash },
}

/// Writes an export.
pub struct Writer<W> {
    output: W,
    last: BlockId,
}

impl<W: Write> Writer<W> {
    /// Begins one; block 0 must follow.
    ///
    /// # Errors
    /// Where it cannot be written.
    pub fn begin(mut output: W) -> io::Result<Self> {
        output.write_all(EXPORT_TITLE)?;
        let last = BlockId::default();
        Ok(Self { output, last })
    }

    /// Adds the next block, and a certificate of it. The order is the caller's duty: a reader refuses any other.
    ///
    /// # Errors
    /// Where it cannot be written.
    pub fn put(&mut self, block: &Block, certificate: Option<&Certificate>) -> io::Result<()> {
        self.last = block.id();
        self.record(&Record::Block(block.encode().into()))?;
        certificate.map_or(Ok(()), |certificate| {
            self.record(&Record::Certificate(certificate.clone()))
        })
    }

    /// Says that the chain ends here, and gives the output back, which may have some of it in memory still.
    ///
    /// # Errors
    /// Where it cannot be written.
    pub fn end(mut self) -> io::Result<W> {
        let BlockId { height, hash, .. } = self.last;
        self.record(&Record::End { height, hash })?;
        Ok(self.output)
    }

    fn record(&mut self, record: &Record) -> io::Result<()> {
        let bytes = codec::encode(record);
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.output.write_all(&codec::encode(&length))?;
        self.output.write_all(&bytes)
    }
}
