//! The bytes of a segment: a title, one zstd frame for each block, the index, and a trailer that locates the index.

use std::io;

use quipu_crypto::hash::{Context, HASH_LENGTH, Hash};
use quipu_crypto::id::{Height, NetworkId, TimeMs};
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::limits::{MAX_BLOCK_BYTES, MAX_BLOCK_TRANSACTIONS};
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::result::Outcome;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::seal::Seal;

/// The first bytes of a segment.
pub(crate) const TITLE: &[u8; 16] = b"quipu-segment 1\n";
/// The size of the trailer: the length of the index, and its checksum.
pub(crate) const TRAILER_BYTES: usize = 4 + HASH_LENGTH;
/// The maximum size of an index in bytes.
pub(crate) const MAX_INDEX_BYTES: usize = 32 * 1024 * 1024;
/// The maximum size of a block with its outcomes, before compression.
const MAX_RECORD_BYTES: usize = MAX_BLOCK_BYTES + 8 * MAX_BLOCK_TRANSACTIONS + 1024;
/// The maximum size of a frame. Compression adds less than one percent to data that it cannot shrink.
pub(crate) const MAX_FRAME_BYTES: u32 = 2 * 1024 * 1024;
/// Signatures, hashes and nonces are most of a block, so higher levels gain little.
const COMPRESSION_LEVEL: i32 = 3;

/// What a segment says about itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Index {
    pub(crate) network: NetworkId,
    pub(crate) first: Height,
    /// The Merkle root of the blocks' hashes.
    pub(crate) identity: Hash,
    pub(crate) transactions: u64,
    /// The time of the last block.
    pub(crate) time: TimeMs,
    /// The encoded context before the first block. `None` for the segment with block 0.
    pub(crate) start: Option<ByteBuf>,
    #[serde(deserialize_with = "codec::at_most::<_, _, 1024>")]
    pub(crate) frames: Vec<FrameEntry>,
    pub(crate) seal: Seal,
}

/// The length and the checksum of a frame. Its offset is the sum of the title's and the earlier frames' lengths.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct FrameEntry {
    pub(crate) length: u32,
    pub(crate) checksum: Hash,
}

#[derive(Serialize, Deserialize)]
struct Record {
    block: ByteBuf,
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_BLOCK_TRANSACTIONS>")]
    outcomes: Vec<Outcome>,
}

pub(crate) fn checksum(bytes: &[u8]) -> Hash {
    Hash::of(Context::ArchiveChecksum, &[bytes])
}

impl Index {
    /// The end of a segment: the index and the trailer. `None` if the index is too large.
    pub(crate) fn encode_with_trailer(&self) -> Option<Vec<u8>> {
        let index = Some(codec::encode(self)).filter(|index| index.len() <= MAX_INDEX_BYTES)?;
        let length = u32::try_from(index.len()).ok()?.to_le_bytes();
        Some([&index, length.as_slice(), checksum(&index).as_bytes()].concat())
    }
}

/// Splits the end of a segment into what precedes the trailer, the length of the index, and its checksum.
pub(crate) fn split_trailer(tail: &[u8]) -> Option<(&[u8], usize, Hash)> {
    let (rest, checksum) = tail.split_last_chunk()?;
    let (rest, length) = rest.split_last_chunk()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    (length <= MAX_INDEX_BYTES).then_some((rest, length, Hash::from_bytes(*checksum)))
}

pub(crate) fn encode_frame(recorded: &RecordedBlock) -> io::Result<(Vec<u8>, FrameEntry)> {
    let record = Record { block: recorded.block().encode().into(), outcomes: recorded.outcomes().to_vec() };
    let frame = zstd::bulk::compress(&codec::encode(&record), COMPRESSION_LEVEL)?;
    let entry =
        FrameEntry { length: u32::try_from(frame.len()).map_err(io::Error::other)?, checksum: checksum(&frame) };
    Ok((frame, entry))
}

/// Checks and decodes a frame. The error says what is wrong with it.
pub(crate) fn decode_frame(frame: &[u8], entry: &FrameEntry) -> Result<RecordedBlock, String> {
    if checksum(frame) != entry.checksum {
        return Err("its bytes do not match their checksum".to_owned());
    }
    let size = zstd::zstd_safe::get_frame_content_size(frame).ok().flatten();
    let size = size.and_then(|size| usize::try_from(size).ok());
    let size = size.filter(|size| *size <= MAX_RECORD_BYTES).ok_or("its frame has no valid size")?;
    let record = zstd::bulk::decompress(frame, size).map_err(|error| format!("it cannot be decompressed: {error}"))?;
    let record: Record = codec::decode(&record, MAX_RECORD_BYTES).map_err(|error| format!("its record is {error}"))?;
    let block = Block::decode(&record.block).map_err(|error| error.to_string())?;
    RecordedBlock::new(block, record.outcomes).map_err(|error| error.to_string())
}
