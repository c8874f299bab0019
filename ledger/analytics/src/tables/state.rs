//! The file from which a later export continues.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::Height;
use quipu_ledger::codec;
use quipu_ledger::recorded::{ChainContext, MAX_CONTEXT_BYTES};
use serde_bytes::ByteBuf;

use super::error::{TablesError, at};
use super::range::HeightRange;
use super::schema::Format;

/// The file starts with this title and a line with the format, which also covers the columns of the tables.
const TITLE: &str = "quipu-tables ";
/// The maximum size of the file in bytes: two contexts and their framing.
const MAX_STATE_BYTES: usize = 2 * MAX_CONTEXT_BYTES + 1024;

/// An encoded context, and the checksum of its bytes.
type StoredContext = (ByteBuf, Hash);

/// How far the tables reach.
pub(super) struct ExportState {
    pub(super) format: Format,
    /// The context before the last range. `None` if that is the first one.
    pub(super) range_start: Option<ChainContext>,
    /// The context after the last block.
    pub(super) end: ChainContext,
}

impl ExportState {
    /// Reads the file at `path`, if it exists.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, TablesError> {
        let file = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file.map_err(at(path))?,
        };
        let mut bytes = Vec::new();
        let limit = u64::try_from(MAX_STATE_BYTES).unwrap_or(u64::MAX);
        file.take(limit).read_to_end(&mut bytes).map_err(at(path))?;
        let damaged = || TablesError::Damaged(path.to_owned());
        let (format, body) = match split_title(&bytes) {
            Some((1, body)) => (Format::Basic, body),
            Some((2, body)) => (Format::Linked, body),
            Some((3, body)) => (Format::Level4, body),
            Some((4.., _)) => return Err(TablesError::NewerFormat(path.to_owned())),
            _ => return Err(damaged()),
        };
        let (start, end) = checked_contexts(format, body).ok_or_else(damaged)?;
        // The level only rises, so the last context decides.
        if ChainContext::unimplemented_level(&end).is_some() {
            return Err(TablesError::NewerFormat(path.to_owned()));
        }
        Self::decode(format, start.as_ref(), &end).map(Some).ok_or_else(damaged)
    }

    /// Like [`Self::encode`], but fails if the next export could not read the bytes.
    pub(super) fn encode_readable(&self) -> io::Result<Vec<u8>> {
        if self.range_start.iter().chain([&self.end]).any(|context| context.encode().len() > MAX_CONTEXT_BYTES) {
            let error = format!("the chain's policies and replaced keys exceed the limit of {MAX_CONTEXT_BYTES} bytes");
            return Err(io::Error::other(error));
        }
        Ok(self.encode())
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let store = |context: &ChainContext| {
            let bytes = context.encode();
            let sum = checksum(self.format, &bytes);
            (ByteBuf::from(bytes), sum)
        };
        let body = codec::encode(&(self.range_start.as_ref().map(store), store(&self.end)));
        let number = match self.format {
            Format::Basic => 1,
            Format::Linked => 2,
            Format::Level4 => 3,
        };
        [format!("{TITLE}{number}\n").into_bytes(), body].concat()
    }

    fn decode(format: Format, start: Option<&ByteBuf>, end: &[u8]) -> Option<Self> {
        let range_start = start.map(|bytes| ChainContext::decode(bytes)).transpose().ok()?;
        let end = ChainContext::decode(end).ok()?;
        let first = range_start.as_ref().map_or(Height::ZERO, |start| start.height().next());
        (first == HeightRange::of(end.height()).first()).then_some(Self { format, range_start, end })
    }
}

/// The encoded contexts before the last range and after the last block. `None` unless their checksums hold.
fn checked_contexts(format: Format, body: &[u8]) -> Option<(Option<ByteBuf>, ByteBuf)> {
    let (start, end): (Option<StoredContext>, StoredContext) = codec::decode(body, MAX_STATE_BYTES).ok()?;
    let is_intact = start.iter().chain([&end]).all(|(bytes, sum)| checksum(format, bytes) == *sum);
    is_intact.then_some((start.map(|(bytes, _)| bytes), end.0))
}

/// It differs between the formats, so that a damaged title cannot turn one into the other.
fn checksum(format: Format, bytes: &[u8]) -> Hash {
    match format {
        Format::Basic => Hash::of(Context::ArchiveChecksum, &[bytes]),
        Format::Linked => Hash::of(Context::ArchiveChecksum, &[bytes, b"2"]),
        Format::Level4 => Hash::of(Context::ArchiveChecksum, &[bytes, b"3"]),
    }
}

/// Splits the file into its format and the rest.
fn split_title(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let mut parts = bytes.strip_prefix(TITLE.as_bytes())?.splitn(2, |byte| *byte == b'\n');
    Some((str::from_utf8(parts.next()?).ok()?.parse().ok()?, parts.next()?))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use quipu_fixtures::generated::chain::{ExportedChain, UNKNOWN_LEVEL};

    use super::*;
    use crate::tables::TableWriter;

    #[test]
    fn tables_of_a_later_level_are_not_damaged_and_are_left_alone() {
        let chain = ExportedChain::new(2, |_| ());
        let tip = &chain.tip;
        let context =
            codec::encode(&(tip.header(), tip.frontier(), chain.blocks[0].encode(), UNKNOWN_LEVEL, "later fields"));
        let dir = tempfile::tempdir().unwrap();
        let open_with = |file: &Path, sum: Hash| {
            let body = codec::encode(&(None::<StoredContext>, (&context, sum)));
            let bytes = [b"quipu-tables 3\n".as_slice(), body.as_slice()].concat();
            fs::write(file, &bytes).unwrap();
            let error = TableWriter::open(dir.path(), tip.network()).err().unwrap();
            assert_eq!(fs::read(file).unwrap(), bytes);
            error
        };
        let sum = checksum(Format::Level4, &context);
        let published = dir.path().join("_quipu_state");
        assert!(matches!(open_with(&published, sum), TablesError::NewerFormat(_)));
        assert!(matches!(open_with(&published, Hash::ZERO), TablesError::Damaged(_)));

        // The later version was killed after it had committed, and before it had published.
        let committed = dir.path().join("_quipu_committed");
        fs::create_dir(&committed).unwrap();
        assert!(matches!(open_with(&committed.join("_quipu_state"), sum), TablesError::NewerFormat(_)));
    }
}
