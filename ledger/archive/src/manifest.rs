//! The manifest: a small text file that marks a place as an archive and says how far the archive reaches.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::verify::FindingKind;

use crate::error::{ArchiveError, at_file};
use crate::name::SegmentLength;

/// The name of the manifest.
pub const MANIFEST_FILE: &str = "quipu-archive.txt";
/// The maximum size of the manifest in bytes.
pub(crate) const MAX_MANIFEST_BYTES: u64 = 4096;
/// The version of the archive format.
const FORMAT: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub(crate) network: NetworkId,
    pub(crate) length: SegmentLength,
    /// A number of blocks that the archive has at least, so that the loss of the last segments is noticed. It is
    /// written after the segments, and concurrent writers may lower it.
    pub(crate) blocks: u64,
}

/// The manifest of an archive without blocks, for a backend that stores none.
#[must_use]
pub fn initial_manifest(network: NetworkId, length: SegmentLength) -> String {
    Manifest::new(network, length).encode()
}

impl Manifest {
    pub(crate) const fn new(network: NetworkId, length: SegmentLength) -> Self {
        Self { network, length, blocks: 0 }
    }

    pub(crate) fn encode(&self) -> String {
        let Self { network, length, blocks } = self;
        let lines = format!("quipu-archive {FORMAT}\nnetwork {network}\nsegment-blocks {length}\nblocks {blocks}\n");
        format!("{lines}checksum {}\n", checksum(&lines))
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, ArchiveError> {
        let damaged = || at_file(FindingKind::WrongManifest, MANIFEST_FILE, "it is damaged");
        let text = str::from_utf8(bytes).map_err(|_| damaged())?;
        let (lines, _) = text.rsplit_once("checksum ").ok_or_else(damaged)?;
        if text != format!("{lines}checksum {}\n", checksum(lines)) {
            return Err(damaged().into());
        }
        let field = |name: &str| {
            let mut pairs = lines.lines().filter_map(|line| line.split_once(' '));
            pairs.find(|(key, _)| *key == name).map(|(_, value)| value)
        };
        let format = field("quipu-archive").and_then(|format| format.parse().ok());
        if let Some(newer) = format.filter(|format| *format > FORMAT) {
            return Err(ArchiveError::NewerFormat(newer));
        }
        let parse = || {
            Some(Self {
                network: NetworkId(field("network")?.parse().ok()?),
                length: field("segment-blocks")?.parse().ok()?,
                blocks: field("blocks")?.parse().ok()?,
            })
        };
        Ok(parse().filter(|parsed| parsed.encode() == text).ok_or_else(damaged)?)
    }

    /// The last block that the archive must have.
    pub(crate) const fn last(&self) -> Option<Height> {
        Height(self.blocks).previous()
    }
}

fn checksum(lines: &str) -> Hash {
    Hash::of(Context::ArchiveChecksum, &[lines.as_bytes()])
}
