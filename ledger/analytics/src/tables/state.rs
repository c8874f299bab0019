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
        match split_title(&bytes) {
            Some((4.., _)) => Err(TablesError::NewerFormat(path.to_owned())),
            Some((1, body)) if let Some(state) = Self::decode(Format::Basic, body) => Ok(Some(state)),
            Some((2, body)) if let Some(state) = Self::decode(Format::Linked, body) => Ok(Some(state)),
            Some((3, body)) if let Some(state) = Self::decode(Format::Level4, body) => Ok(Some(state)),
            _ => Err(TablesError::Damaged(path.to_owned())),
        }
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

    fn decode(format: Format, body: &[u8]) -> Option<Self> {
        let (start, end): (Option<StoredContext>, StoredContext) = codec::decode(body, MAX_STATE_BYTES).ok()?;
        let load =
            |(bytes, sum): StoredContext| ChainContext::decode(&bytes).ok().filter(|_| checksum(format, &bytes) == sum);
        let range_start = start.and_then(load);
        let end = load(end)?;
        let first = range_start.as_ref().map_or(Height::ZERO, |start| start.height().next());
        (first == HeightRange::of(end.height()).first()).then_some(Self { format, range_start, end })
    }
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
