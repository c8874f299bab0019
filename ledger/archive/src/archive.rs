//! An open archive: its manifest, and finding its segments.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::display::escape_inline;
use quipu_ledger::verify::{AuditFinding, FindingKind};

use crate::backend::{Backend, MAX_LISTED, StoredObject};
use crate::error::{ArchiveError, at_block, at_file, confirm_damage};
use crate::manifest::{MANIFEST_FILE, MAX_MANIFEST_BYTES, Manifest};
use crate::name::{EXTENSION, SegmentLength, SegmentName};
use crate::segment::Segment;

/// How often a segment is looked up, because a writer can replace it between two requests.
const OPEN_ATTEMPTS: u32 = 3;

/// An archive whose manifest has been read. Cheap to clone, and displayed as its place.
#[derive(Clone)]
pub struct Archive {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) manifest: Manifest,
}

/// A segment in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SegmentEntry {
    /// The segment's range.
    pub name: SegmentName,
    /// The size of its file in bytes.
    pub bytes: u64,
}

/// The segments of an archive, as far as their names tell.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Listing {
    /// The segments in chain order, without those that a longer one replaces.
    pub segments: Vec<SegmentEntry>,
    /// One finding for each range of missing blocks, in chain order.
    pub gaps: Vec<AuditFinding>,
    /// One finding for each file that looks like a segment but has no valid name, such as a second copy of one.
    pub strays: Vec<AuditFinding>,
}

impl Listing {
    /// The segments from block 0 up to the first gap.
    #[must_use]
    pub fn contiguous(&self) -> &[SegmentEntry] {
        let gap = self.gaps.first().and_then(AuditFinding::height).unwrap_or(Height::MAX);
        let count = self.segments.partition_point(|entry| entry.name.first < gap);
        self.segments.get(..count).unwrap_or_default()
    }

    /// The last block before the first gap, or `None` if block 0 is not there.
    #[must_use]
    pub fn last(&self) -> Option<Height> {
        self.contiguous().last().map(|entry| entry.name.last)
    }
}

impl Archive {
    /// Opens an existing archive.
    ///
    /// # Errors
    /// If there is none, or its manifest is missing, damaged or cannot be read.
    pub fn open(backend: Arc<dyn Backend>) -> Result<Self, ArchiveError> {
        let manifest = confirm_damage(|| read_manifest(&*backend))?;
        Ok(Self { backend, manifest })
    }

    /// Opens the archive of `network`, or creates it. With a `length` of `None`, an existing archive may have any, and
    /// a new one gets the default.
    ///
    /// # Errors
    /// Like [`Self::open`], or if the archive is of another network or has another segment length.
    pub fn open_or_create(
        backend: Arc<dyn Backend>,
        network: NetworkId,
        length: Option<SegmentLength>,
    ) -> Result<Self, ArchiveError> {
        let archive = match Self::open(Arc::clone(&backend)) {
            Err(ArchiveError::NoArchive(_)) => {
                let archive = Self::without_manifest(backend, network, length.unwrap_or(SegmentLength::DEFAULT));
                archive.write_manifest()?;
                archive
            }
            opened => opened?,
        };
        if archive.network() != network {
            let archive = archive.network();
            let blocks = network;
            return Err(ArchiveError::OtherNetwork { archive, blocks });
        }
        if length.is_some_and(|length| length != archive.segment_length()) {
            return Err(ArchiveError::OtherLength(archive.segment_length()));
        }
        Ok(archive)
    }

    /// Takes the segments in `backend` as an archive of `network`, without reading anything.
    #[must_use]
    pub fn without_manifest(backend: Arc<dyn Backend>, network: NetworkId, length: SegmentLength) -> Self {
        let manifest = Manifest::new(network, length);
        Self { backend, manifest }
    }

    /// The network that the archive belongs to, according to its manifest.
    #[must_use]
    pub const fn network(&self) -> NetworkId {
        self.manifest.network
    }

    /// The number of blocks in a full segment.
    #[must_use]
    pub const fn segment_length(&self) -> SegmentLength {
        self.manifest.length
    }

    /// Lists the segments. One that the storage does not list is requested by name before it counts as missing.
    ///
    /// # Errors
    /// If the storage fails.
    pub fn list(&self) -> Result<Listing, ArchiveError> {
        let list = || self.backend.list("").map_err(|error| self.unavailable(error));
        let listing = self.listing_of(&mut list()?);
        if listing.gaps.is_empty() {
            return Ok(listing);
        }
        // A listing is not a snapshot, so it can miss a last segment that is being replaced.
        let mut objects = list()?;
        let end = self.current_end()?;
        let listing = self.listing_of(&mut objects);
        let is_listed = |first| listing.segments.binary_search_by_key(&first, |entry| entry.name.first).is_ok();
        for mut next in listing.gaps.iter().filter_map(AuditFinding::height) {
            while let Some(SegmentEntry { name, bytes }) = self.find_unlisted(next, end)? {
                objects.push(StoredObject { name: name.to_string(), bytes });
                next = name.last.next();
                if is_listed(next) || objects.len() >= MAX_LISTED {
                    break;
                }
            }
        }
        Ok(self.listing_of(&mut objects))
    }

    /// The last block according to the manifest as it is now. Fails if the whole archive has vanished, as it does when a
    /// file system is unmounted.
    fn current_end(&self) -> Result<Option<Height>, ArchiveError> {
        // An archive that counts no blocks may have been opened without a manifest.
        match self.manifest.last().map(|_| read_manifest(&*self.backend)) {
            None | Some(Err(ArchiveError::Damaged(_))) => Ok(self.manifest.last()),
            Some(manifest) => Ok(manifest?.last()),
        }
    }

    /// Looks for the segment with the block at `height` without a listing, which lags behind the writes on some storage.
    /// It finds a full segment, or a short one that ends at `end` or at `height`.
    fn find_unlisted(&self, height: Height, end: Option<Height>) -> Result<Option<SegmentEntry>, ArchiveError> {
        let full = self.segment_length().segment_of(height);
        let mut lasts = vec![full.last, end.unwrap_or(height).clamp(height, full.last), height];
        lasts.dedup();
        for name in lasts.into_iter().map(|last| SegmentName { last, ..full }) {
            if let Some((_, bytes)) = read_tail(&*self.backend, &name.to_string(), 1)? {
                return Ok(Some(SegmentEntry { name, bytes }));
            }
        }
        Ok(None)
    }

    fn listing_of(&self, objects: &mut [StoredObject]) -> Listing {
        objects.sort_by(|a, b| a.name.cmp(&b.name));
        let mut listing = Listing::default();
        let mut longest = BTreeMap::new();
        for object in objects.iter().filter(|object| looks_like_segment(&object.name)) {
            match SegmentName::parse(&object.name, self.segment_length()) {
                Some(name) => drop(longest.insert(name, object.bytes)),
                None => listing.strays.push(at_file(
                    FindingKind::ExtraFile,
                    escape_inline(object.name.as_bytes()),
                    "no segment of this archive has such a name; if it is a second copy of one, remove it",
                )),
            }
        }
        let mut next = Height::ZERO;
        for (name, bytes) in longest {
            listing.segments.pop_if(|shorter| shorter.name.first == name.first);
            if let Some(last) = name.first.previous().filter(|last| *last >= next) {
                listing.gaps.push(missing_blocks(next, last));
            }
            listing.segments.push(SegmentEntry { name, bytes });
            next = name.last.next();
        }
        let lost = self.manifest.last().filter(|last| *last >= next);
        listing.gaps.extend(lost.map(|last| missing_blocks(next, last)));
        listing
    }

    /// Opens the segment that has the block at `height`, by reading its index.
    ///
    /// # Errors
    /// If no segment has the block, the segment is damaged, or the storage fails.
    pub fn segment(&self, height: Height) -> Result<Segment, ArchiveError> {
        let segment = self.find_segment(height)?;
        Ok(segment.ok_or_else(|| missing_blocks(height, height))?)
    }

    /// Like [`Self::segment`], but returns `None` if no segment has the block.
    ///
    /// # Errors
    /// If the segment is damaged, or the storage fails.
    pub fn find_segment(&self, height: Height) -> Result<Option<Segment>, ArchiveError> {
        let full = self.segment_length().segment_of(height);
        let open = |name| confirm_damage(|| Segment::open(self, name));
        let mut listed = None;
        for _ in 0..OPEN_ATTEMPTS {
            if let Some(segment) = open(listed.unwrap_or(full))? {
                return Ok(Some(segment));
            }
            let longest = self.versions_of(full)?.into_iter().max();
            listed = longest.filter(|longest| longest.last >= height);
        }
        let unlisted = self.find_unlisted(height, self.current_end()?)?;
        let found = unlisted.map(|entry| entry.name).or(listed);
        found.map(|name| open(name)?.ok_or_else(|| self.unavailable(listed_but_absent(name)))).transpose()
    }

    /// The stored segments that start with the same block as `name`.
    pub(crate) fn versions_of(&self, name: SegmentName) -> Result<Vec<SegmentName>, ArchiveError> {
        let objects = self.backend.list(&name.prefix());
        let objects = objects.map_err(|error| self.unavailable(error))?;
        let parse = |object: &StoredObject| SegmentName::parse(&object.name, self.segment_length());
        Ok(objects.iter().filter_map(parse).collect())
    }

    pub(crate) fn write_manifest(&self) -> Result<(), ArchiveError> {
        let written = self.backend.write(MANIFEST_FILE, &mut self.manifest.encode().as_bytes());
        written.map_err(|error| self.unavailable(error))
    }

    pub(crate) fn unavailable(&self, error: io::Error) -> ArchiveError {
        unavailable(&*self.backend, error)
    }
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.backend.fmt(f)
    }
}

fn read_manifest(backend: &dyn Backend) -> Result<Manifest, ArchiveError> {
    if let Some((bytes, _)) = read_tail(backend, MANIFEST_FILE, MAX_MANIFEST_BYTES)? {
        return Manifest::decode(&bytes);
    }
    let objects = backend.list("").map_err(|error| unavailable(backend, error))?;
    let is_listed = objects.iter().any(|object| object.name == MANIFEST_FILE);
    if !is_listed && !objects.iter().any(|object| looks_like_segment(&object.name)) {
        return Err(ArchiveError::NoArchive(backend.to_string()));
    }
    // Another writer may have created the archive since the first read.
    match read_tail(backend, MANIFEST_FILE, MAX_MANIFEST_BYTES)? {
        Some((bytes, _)) => Manifest::decode(&bytes),
        None if is_listed => Err(unavailable(backend, listed_but_absent(MANIFEST_FILE))),
        None => Err(at_file(FindingKind::MissingFile, MANIFEST_FILE, "it is missing").into()),
    }
}

/// Like [`Backend::read_tail`], but returns `None` if there is no such file.
pub(crate) fn read_tail(
    backend: &dyn Backend,
    name: &str,
    length: u64,
) -> Result<Option<(Vec<u8>, u64)>, ArchiveError> {
    match backend.read_tail(name, length) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| unavailable(backend, error)),
    }
}

fn listed_but_absent(name: impl fmt::Display) -> io::Error {
    io::Error::other(format!("the storage lists {name}, but does not supply it"))
}

fn unavailable(backend: &dyn Backend, error: io::Error) -> ArchiveError {
    let place = backend.to_string();
    ArchiveError::Unavailable { place, error }
}

/// Hidden files are left out, because writers and file managers create them next to segments.
fn looks_like_segment(name: &str) -> bool {
    name.contains(EXTENSION) && !name.starts_with('.')
}

pub(crate) fn missing_blocks(first: Height, last: Height) -> AuditFinding {
    let detail = if first == last {
        "no segment of the archive has it".to_owned()
    } else {
        format!("no segment of the archive has the blocks from here to {last}")
    };
    at_block(FindingKind::Truncated, first, detail)
}
