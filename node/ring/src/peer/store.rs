//! The segments on a peer's disk, and the room for more.
//!
//! The peer has at most one copy of each segment. A damaged one is neither served nor listed, but it stays on disk
//! until a sound one replaces it or three other peers have one. Uploads in progress count towards the size limit.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use parking_lot::Mutex;
use quipu_archive::{Archive, ArchiveError, Segment, SegmentLength, SegmentName, directory_backend};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId};
use quipu_crypto::key::PublicKey;

use super::PeerError;
use super::directory::PeerDirectory;
use crate::inventory::MAX_SEGMENTS_PER_PEER;
use crate::protocol::{Held, INVENTORY_PAGE, Refusal};

/// The space that is left free on the file system, whatever the size limit is.
const DISK_RESERVE_BYTES: u64 = 64 * 1024 * 1024;
/// The maximum number of concurrent uploads, and the number of those that one key may have.
const MAX_UPLOADS: usize = 8;
const MAX_UPLOADS_PER_KEY: usize = 4;

pub(super) struct Store {
    dir: PathBuf,
    archive: Archive,
    incoming_dir: PathBuf,
    incoming: Archive,
    max_bytes: u64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    copies: BTreeMap<Height, StoredCopy>,
    /// The total size of `copies`.
    used_bytes: u64,
    /// The sender and the size of each upload, by the segment's first height.
    uploads: BTreeMap<Height, (PublicKey, u64)>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StoredCopy {
    pub(super) held: Held,
    pub(super) is_damaged: bool,
}

/// The room for one upload. Dropping it removes the file, unless that has been committed.
pub(super) struct Upload<'s> {
    store: &'s Store,
    pub(super) name: SegmentName,
}

impl Store {
    /// Reads the index of every segment in the directory.
    pub(super) fn open(
        directory: &PeerDirectory,
        network: NetworkId,
        length: SegmentLength,
        max_bytes: u64,
    ) -> Result<Self, PeerError> {
        let archive_in = |dir: &PathBuf| Archive::without_manifest(directory_backend(dir), network, length);
        let (dir, incoming_dir) = (directory.segments(), directory.incoming());
        let store = Self {
            archive: archive_in(&dir),
            incoming: archive_in(&incoming_dir),
            dir,
            incoming_dir,
            max_bytes,
            state: Mutex::default(),
        };
        let failed = || PeerError::io(format!("cannot use {}", store.dir.display()));
        let mut files = directory_backend(&store.dir).list("").map_err(failed())?;
        files.sort_by(|one, other| one.name.cmp(&other.name));
        for file in files {
            let Some(name) = SegmentName::parse(&file.name, length) else {
                continue;
            };
            let opened = Segment::open(&store.archive, name).inspect_err(|error| {
                tracing::warn!(%name, %error, "a segment is damaged, and waits for a sound copy");
            });
            let held = opened.ok().flatten().as_ref().map(Held::of);
            let (bytes, checksum) = (file.bytes, Hash::from_bytes([0; 32]));
            let copy = StoredCopy {
                is_damaged: held.is_none(),
                held: held.unwrap_or(Held { name, bytes, checksum }),
            };
            // A crash can leave a shorter version beside the one that replaces it.
            store
                .replace(&mut store.state.lock(), name.first, Some(copy))
                .map_err(failed())?;
        }
        Ok(store)
    }

    pub(super) fn get(&self, first: Height) -> Option<StoredCopy> {
        self.state.lock().copies.get(&first).copied()
    }

    /// The sound copy of the segment that starts at `first`.
    pub(super) fn held(&self, first: Height) -> Option<Held> {
        self.get(first).filter(|copy| !copy.is_damaged).map(|copy| copy.held)
    }

    /// A page of the sound copies from `from` on.
    pub(super) fn inventory(&self, from: Height) -> Vec<Held> {
        let state = self.state.lock();
        let sound = state.copies.range(from..).filter(|(_, copy)| !copy.is_damaged);
        sound.map(|(_, copy)| copy.held).take(INVENTORY_PAGE).collect()
    }

    /// The first height of every copy, sound or not.
    pub(super) fn firsts(&self) -> Vec<Height> {
        self.state.lock().copies.keys().copied().collect()
    }

    /// The number of sound copies, and that of damaged ones.
    pub(super) fn counts(&self) -> (u64, u64) {
        let state = self.state.lock();
        let count = |is_damaged| {
            state
                .copies
                .values()
                .filter(|copy| copy.is_damaged == is_damaged)
                .count()
        };
        let [sound, damaged] = [false, true].map(|is_damaged| u64::try_from(count(is_damaged)).unwrap_or(u64::MAX));
        (sound, damaged)
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.state.lock().used_bytes
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.room(&self.state.lock())
    }

    fn room(&self, state: &State) -> u64 {
        let stats = rustix::fs::statvfs(&self.dir).ok();
        let on_disk = stats.filter(|_| state.copies.len() < MAX_SEGMENTS_PER_PEER);
        let on_disk = on_disk.map_or(0, |stats| stats.f_bavail.saturating_mul(stats.f_frsize));
        let room = on_disk
            .saturating_sub(DISK_RESERVE_BYTES)
            .min(self.max_bytes.saturating_sub(state.used_bytes));
        state
            .uploads
            .values()
            .fold(room, |room, (_, bytes)| room.saturating_sub(*bytes))
    }

    pub(super) fn file(&self, name: SegmentName) -> io::Result<File> {
        File::open(self.dir.join(name.to_string()))
    }

    /// Reads the index of a stored copy. Returns `None` if the file is gone, or is no longer that copy.
    pub(super) fn segment(&self, held: Held) -> Result<Option<Segment>, ArchiveError> {
        Ok(Segment::open(&self.archive, held.name)?.filter(|segment| Held::of(segment) == held))
    }

    /// Stops serving a copy. Returns false if it has been replaced meanwhile.
    pub(super) fn mark_damaged(&self, held: Held) -> bool {
        let mut state = self.state.lock();
        let copy = state.copies.get_mut(&held.name.first).filter(|copy| copy.held == held);
        copy.map(|copy| copy.is_damaged = true).is_some()
    }

    /// Deletes a copy, unless it has been replaced meanwhile or is being replaced.
    pub(super) fn remove(&self, held: Held) -> io::Result<()> {
        let mut state = self.state.lock();
        let is_current = state.copies.get(&held.name.first).is_some_and(|copy| copy.held == held);
        if is_current && !state.uploads.contains_key(&held.name.first) {
            self.replace(&mut state, held.name.first, None)?;
        }
        Ok(())
    }

    /// Records `new` as the copy of a segment, and deletes the file of the previous one.
    fn replace(&self, state: &mut State, first: Height, new: Option<StoredCopy>) -> io::Result<()> {
        let old = state.copies.remove(&first);
        state.copies.extend(new.map(|new| (first, new)));
        let bytes = |copy: Option<StoredCopy>| copy.map_or(0, |copy| copy.held.bytes);
        state.used_bytes = state.used_bytes.saturating_sub(bytes(old)).saturating_add(bytes(new));
        let obsolete = old.filter(|old| new.is_none_or(|new| new.held.name != old.held.name));
        match obsolete.map(|old| fs::remove_file(self.dir.join(old.held.name.to_string()))) {
            Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Reserves room for an upload. Returns `None` if the peer has that segment, or a longer version of it.
    pub(super) fn begin(
        &self,
        name: SegmentName,
        bytes: u64,
        sender: PublicKey,
    ) -> Result<Option<Upload<'_>>, Refusal> {
        let mut state = self.state.lock();
        if state
            .copies
            .get(&name.first)
            .is_some_and(|copy| !copy.is_damaged && copy.held.name >= name)
        {
            return Ok(None);
        }
        let of_sender = state.uploads.values().filter(|(key, _)| *key == sender).count();
        if state.uploads.contains_key(&name.first)
            || state.uploads.len() >= MAX_UPLOADS
            || of_sender >= MAX_UPLOADS_PER_KEY
        {
            return Err(Refusal::Busy);
        }
        let free = self.room(&state);
        if bytes > free {
            return Err(Refusal::Full { needed: bytes, free });
        }
        state.uploads.insert(name.first, (sender, bytes));
        Ok(Some(Upload { store: self, name }))
    }
}

impl Upload<'_> {
    fn path(&self) -> PathBuf {
        self.store.incoming_dir.join(self.name.to_string())
    }

    pub(super) fn create(&self) -> io::Result<File> {
        File::create(self.path())
    }

    /// Reads the index of the uploaded file.
    pub(super) fn segment(&self) -> Result<Segment, ArchiveError> {
        let missing = || ArchiveError::Scratch(io::ErrorKind::NotFound.into());
        Segment::open(&self.store.incoming, self.name)?.ok_or_else(missing)
    }

    /// Makes the verified and synced file the peer's copy, durably.
    pub(super) fn commit(self, held: Held) -> io::Result<()> {
        fs::rename(self.path(), self.store.dir.join(self.name.to_string()))?;
        File::open(&self.store.dir)?.sync_all()?;
        let copy = StoredCopy {
            held,
            is_damaged: false,
        };
        self.store
            .replace(&mut self.store.state.lock(), self.name.first, Some(copy))
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        let _absent_once_committed = fs::remove_file(self.path());
        self.store.state.lock().uploads.remove(&self.name.first);
    }
}
