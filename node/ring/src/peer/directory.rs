//! The files of a peer other than its segments: its lock, its manifest, the membership and its neighbours.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use quipu_archive::{Archive, ArchiveError, MANIFEST_FILE, SegmentLength, directory_backend};
use quipu_chord::MAX_CONTACTS;
use quipu_crypto::id::NetworkId;
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::limits::MAX_BLOCK_BYTES;

use super::PeerError;
use crate::contact::{ContactRecord, PeerContact};

/// The files that mark the directory of a node and an ordinary archive.
const FOREIGN_FILES: [&str; 2] = ["node.toml", MANIFEST_FILE];
const LOCK_FILE: &str = "peer.lock";
/// An archive with some of the segments.
const SEGMENTS_DIR: &str = "segments";
/// Uploads that are not verified yet.
const INCOMING_DIR: &str = "incoming";
/// The start of the name of each upload's directory in there.
pub(super) const UPLOAD_PREFIX: &str = "quipu-upload-";
const MEMBERSHIP_FILE: &str = "membership.block";
const NEIGHBOURS_FILE: &str = "neighbours";
const MAX_NEIGHBOURS_BYTES: usize = 16 * 1024;

/// A peer's directory, locked against other processes.
pub(super) struct PeerDirectory {
    path: PathBuf,
    network: NetworkId,
    length: Option<SegmentLength>,
    _lock: File,
}

impl PeerDirectory {
    /// Whether a peer has run in `path`.
    pub(super) fn exists(path: &Path) -> bool {
        path.join(SEGMENTS_DIR).is_dir()
    }

    pub(super) fn open(path: &Path, network: NetworkId) -> Result<Self, PeerError> {
        let failed = || PeerError::io(format!("cannot use the directory {}", path.display()));
        if let Some(file) = FOREIGN_FILES.into_iter().find(|file| path.join(file).exists()) {
            let text =
                format!("{} has a {file}, so it is not a peer's; give --dir a directory of its own", path.display());
            return Err(PeerError::Settings(text));
        }
        fs::create_dir_all(path.join(SEGMENTS_DIR)).map_err(failed())?;
        let lock = File::create(path.join(LOCK_FILE)).map_err(failed())?;
        if lock.try_lock().is_err() {
            return Err(PeerError::Settings(format!("{} is in use by another process", path.display())));
        }
        let length = match Archive::open(directory_backend(&path.join(SEGMENTS_DIR))) {
            Err(ArchiveError::NoArchive(_)) => None,
            Ok(archive) if archive.network() == network => Some(archive.segment_length()),
            Ok(archive) => {
                let dir = path.display();
                let other = archive.network();
                return Err(PeerError::Settings(format!("{dir} belongs to network {other}; use another --dir")));
            }
            // The manifest says nothing that the ring does not, so it is written again.
            Err(ArchiveError::Damaged(finding)) => {
                tracing::warn!(%finding, "the peer's manifest is damaged");
                None
            }
            Err(error) => return Err(PeerError::Settings(format!("{}: {error}", path.display()))),
        };
        let directory = Self { path: path.to_owned(), network, length, _lock: lock };
        fs::create_dir_all(directory.incoming()).map_err(failed())?;
        for entry in fs::read_dir(directory.incoming()).map_err(failed())?.flatten() {
            if entry.file_name().to_string_lossy().starts_with(UPLOAD_PREFIX) {
                fs::remove_dir_all(entry.path()).map_err(failed())?;
            }
        }
        Ok(directory)
    }

    pub(super) fn segments(&self) -> PathBuf {
        self.path.join(SEGMENTS_DIR)
    }

    pub(super) fn incoming(&self) -> PathBuf {
        self.path.join(INCOMING_DIR)
    }

    /// The segment length that the directory had when it was opened.
    pub(super) const fn segment_length(&self) -> Option<SegmentLength> {
        self.length
    }

    pub(super) fn has_segments(&self) -> bool {
        let files = directory_backend(&self.segments()).list("");
        files.map_or(true, |files| files.iter().any(|file| file.name != MANIFEST_FILE))
    }

    pub(super) fn save_segment_length(&self, length: SegmentLength) -> Result<(), PeerError> {
        let manifest = quipu_archive::initial_manifest(self.network, length);
        if self.length == Some(length) {
            return Ok(());
        }
        write(&self.segments(), MANIFEST_FILE, manifest.as_bytes())
    }

    /// The last membership block that a node reported. An unreadable file counts as none.
    pub(super) fn membership(&self) -> Option<Block> {
        let block = Block::decode(&self.read(MEMBERSHIP_FILE, 2 * MAX_BLOCK_BYTES).ok()?).ok()?;
        (block.header().network == self.network && block.membership().is_some()).then_some(block)
    }

    pub(super) fn save_membership(&self, block: &Block) -> Result<(), PeerError> {
        write(&self.path, MEMBERSHIP_FILE, &block.encode())
    }

    /// The peers through which this one can rejoin after a restart. An unreadable file counts as empty.
    pub(super) fn neighbours(&self) -> Vec<ContactRecord> {
        let bytes = self.read(NEIGHBOURS_FILE, MAX_NEIGHBOURS_BYTES).unwrap_or_default();
        codec::decode(&bytes, MAX_NEIGHBOURS_BYTES).unwrap_or_default()
    }

    pub(super) fn save_neighbours(&self, peers: &[PeerContact]) -> Result<(), PeerError> {
        let records = Vec::from_iter(peers.iter().take(MAX_CONTACTS).map(PeerContact::record));
        write(&self.path, NEIGHBOURS_FILE, &codec::encode(&records))
    }

    fn read(&self, name: &str, limit: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let limit = u64::try_from(limit).unwrap_or(u64::MAX);
        File::open(self.path.join(name))?.take(limit).read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}

fn write(dir: &Path, name: &str, mut bytes: &[u8]) -> Result<(), PeerError> {
    let written = directory_backend(dir).write(name, &mut bytes);
    written.map_err(PeerError::io(format!("cannot write {}", dir.join(name).display())))
}
