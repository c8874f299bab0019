//! The segments on a peer's disk, and the room for more.
//!
//! The peer has at most one copy of each segment. A damaged or unreadable one is neither served nor listed, but it
//! stays on disk until a sound one replaces it or three other peers have one.
//!
//! Uploads in progress count towards the size limit.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quipu_archive::{Archive, ArchiveError, Segment, SegmentLength, SegmentName, directory_backend};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId};
use quipu_crypto::key::PublicKey;
use quipu_ledger::atomic_file::sync_dir_if_possible;
use tempfile::TempDir;

use super::PeerError;
use super::directory::{PeerDirectory, UPLOAD_PREFIX};
use crate::inventory::MAX_SEGMENTS_PER_PEER;
use crate::protocol::{Held, INVENTORY_PAGE, Refusal};

/// The space that is left free on the file system, whatever the size limit is.
const DISK_RESERVE_BYTES: u64 = 64 * 1024 * 1024;
/// The maximum number of concurrent uploads from nodes, and again from members, who must not keep nodes from archiving.
const MAX_UPLOADS: usize = 8;
const MAX_UPLOADS_PER_KEY: usize = 2;
/// How long an upload keeps others of the same segment waiting. It must not do so for ever, since its sender paces it.
const EXCLUSIVE_UPLOAD_TIME: Duration = Duration::from_secs(30);

pub(super) struct Store {
    dir: PathBuf,
    archive: Archive,
    incoming_dir: PathBuf,
    max_bytes: u64,
    state: Mutex<State>,
    /// Held while files are renamed or deleted, so that `state` need not be held during an fsync.
    changing: Mutex<()>,
}

#[derive(Default)]
struct State {
    copies: BTreeMap<Height, StoredCopy>,
    /// The total size of `copies`.
    used_bytes: u64,
    /// By their directories.
    uploads: BTreeMap<PathBuf, Progress>,
}

/// The sender of an upload.
#[derive(Clone, Copy)]
pub(super) struct Uploader {
    pub(super) key: PublicKey,
    pub(super) is_node: bool,
}

struct Progress {
    first: Height,
    sender: Uploader,
    started_at: Instant,
    /// The bytes that have arrived. The announced size is not reserved, because announcing costs nothing.
    bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct StoredCopy {
    pub(super) held: Held,
    pub(super) fault: Option<Fault>,
}

/// Why a copy is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// The file is missing, or has wrong contents.
    Damaged,
    /// Reading the file failed, which says nothing about its contents.
    Unreadable,
}

impl Fault {
    pub(super) const fn of(error: &ArchiveError) -> Self {
        match error {
            ArchiveError::Damaged(_) => Self::Damaged,
            _ => Self::Unreadable,
        }
    }
}

/// An upload in progress. Dropping it removes the file, unless that has been committed.
pub(super) struct Upload<'s> {
    store: &'s Store,
    name: SegmentName,
    pub(super) sender: Uploader,
    dir: TempDir,
}

impl Store {
    /// Reads the index of every segment in the directory.
    pub(super) fn open(
        directory: &PeerDirectory,
        network: NetworkId,
        length: SegmentLength,
        max_bytes: u64,
    ) -> Result<Self, PeerError> {
        let dir = directory.segments();
        let incoming_dir = directory.incoming();
        let store = Self {
            archive: Archive::without_manifest(directory_backend(&dir), network, length),
            dir,
            incoming_dir,
            max_bytes,
            state: Mutex::default(),
            changing: Mutex::default(),
        };
        let failed = || PeerError::io(format!("cannot use {}", store.dir.display()));
        let mut files = directory_backend(&store.dir).list("").map_err(failed())?;
        files.sort_by(|one, other| one.name.cmp(&other.name));
        for file in files {
            let Some(name) = SegmentName::parse(&file.name, length) else {
                continue;
            };
            let opened = Segment::open(&store.archive, name).inspect_err(|error| {
                tracing::warn!(%name, %error, "cannot use a segment; it waits for a sound copy");
            });
            let fault = opened.as_ref().err().map_or(Fault::Damaged, Fault::of);
            let held = opened.ok().flatten().as_ref().map(Held::of);
            let bytes = file.bytes;
            let checksum = Hash::from_bytes([0; 32]);
            let copy = StoredCopy {
                fault: held.is_none().then_some(fault),
                held: held.unwrap_or(Held { name, bytes, checksum }),
            };
            // A crash can leave a shorter version beside the one that replaces it.
            store.replace(&mut store.state.lock(), name.first, Some(copy)).map_err(failed())?;
        }
        Ok(store)
    }

    pub(super) fn get(&self, first: Height) -> Option<StoredCopy> {
        self.state.lock().copies.get(&first).copied()
    }

    /// The sound copy of the segment that starts at `first`.
    pub(super) fn held(&self, first: Height) -> Option<Held> {
        self.get(first).filter(|copy| copy.fault.is_none()).map(|copy| copy.held)
    }

    /// A page of the sound copies from `from` on.
    pub(super) fn inventory(&self, from: Height) -> Vec<Held> {
        let state = self.state.lock();
        let sound = state.copies.range(from..).filter(|(_, copy)| copy.fault.is_none());
        sound.map(|(_, copy)| copy.held).take(INVENTORY_PAGE).collect()
    }

    /// The first height of every copy, sound or not.
    pub(super) fn firsts(&self) -> Vec<Height> {
        self.state.lock().copies.keys().copied().collect()
    }

    /// The number of sound copies, and that of damaged ones.
    pub(super) fn counts(&self) -> (u64, u64) {
        let state = self.state.lock();
        let count = |fault| state.copies.values().filter(|copy| copy.fault == fault).count();
        let [sound, damaged] =
            [None, Some(Fault::Damaged)].map(|fault| u64::try_from(count(fault)).unwrap_or(u64::MAX));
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
        let taken = state.uploads.values().map(|upload| upload.bytes).fold(state.used_bytes, u64::saturating_add);
        on_disk.saturating_sub(DISK_RESERVE_BYTES).min(self.max_bytes.saturating_sub(taken))
    }

    pub(super) fn file(&self, name: SegmentName) -> io::Result<File> {
        File::open(self.dir.join(name.to_string()))
    }

    /// Reads the index of a stored copy. Returns `None` if the file is gone, or is no longer that copy.
    pub(super) fn segment(&self, held: Held) -> Result<Option<Segment>, ArchiveError> {
        Ok(Segment::open(&self.archive, held.name)?.filter(|segment| Held::of(segment) == held))
    }

    /// Stops serving a copy. Returns false if it has been replaced, or was known to have this fault or damage.
    pub(super) fn withdraw(&self, held: Held, fault: Fault) -> bool {
        let mut state = self.state.lock();
        let copy = state.copies.get_mut(&held.name.first);
        copy.filter(|copy| copy.held == held && copy.fault != Some(Fault::Damaged))
            .is_some_and(|copy| copy.fault.replace(fault) != Some(fault))
    }

    /// Serves a withdrawn copy again if it passes `check` now. Returns `None` if the file is gone or has another size.
    pub(super) fn reinstate(
        &self,
        held: Held,
        check: impl FnOnce(Segment) -> Result<(), ArchiveError>,
    ) -> Result<Option<()>, ArchiveError> {
        let opened = Segment::open(&self.archive, held.name)?;
        let Some(segment) = opened.filter(|segment| segment.bytes() == held.bytes) else {
            return Ok(None);
        };
        let sound = Held::of(&segment);
        check(segment)?;
        let mut state = self.state.lock();
        if let Some(copy) = state.copies.get_mut(&held.name.first).filter(|copy| copy.held == held) {
            copy.held = sound;
            copy.fault = None;
        }
        Ok(Some(()))
    }

    /// Deletes a copy, unless it has been replaced meanwhile.
    pub(super) fn remove(&self, held: Held) -> io::Result<()> {
        let _changing = self.changing.lock();
        let mut state = self.state.lock();
        if state.copies.get(&held.name.first).is_some_and(|copy| copy.held == held) {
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

    /// Whether the peer lacks this version. A damaged copy is never replaced by a shorter one, since it may be the
    /// last.
    fn wants(&self, name: SegmentName) -> Result<bool, Refusal> {
        match self.get(name.first) {
            Some(copy) if copy.held.name >= name && copy.fault.is_none() => Ok(false),
            Some(copy) if copy.held.name > name => {
                Err(Refusal::Failed("it has a longer copy that is damaged or unreadable".to_owned()))
            }
            _ => Ok(true),
        }
    }

    /// Admits an upload. Returns `None` if the peer has that segment, or a longer version of it.
    pub(super) fn begin(&self, name: SegmentName, bytes: u64, sender: Uploader) -> Result<Option<Upload<'_>>, Refusal> {
        if !self.wants(name)? {
            return Ok(None);
        }
        let dir = tempfile::Builder::new().prefix(UPLOAD_PREFIX).tempdir_in(&self.incoming_dir);
        let dir = dir.map_err(cannot_store)?;
        let mut state = self.state.lock();
        let rivals = || state.uploads.values().filter(|other| other.sender.is_node == sender.is_node);
        if rivals().any(|other| other.first == name.first && other.started_at.elapsed() < EXCLUSIVE_UPLOAD_TIME)
            || rivals().filter(|other| other.sender.key == sender.key).count() >= MAX_UPLOADS_PER_KEY
            || rivals().count() >= MAX_UPLOADS
        {
            return Err(Refusal::Busy);
        }
        let free = self.room(&state);
        if bytes > free {
            return Err(Refusal::Full { needed: bytes, free });
        }
        let progress = Progress { first: name.first, sender, started_at: Instant::now(), bytes: 0 };
        state.uploads.insert(dir.path().to_owned(), progress);
        Ok(Some(Upload { store: self, name, sender, dir }))
    }
}

impl Upload<'_> {
    fn path(&self) -> PathBuf {
        self.dir.path().join(self.name.to_string())
    }

    pub(super) fn create(&self) -> io::Result<File> {
        File::create(self.path())
    }

    /// Takes room for further bytes. Other uploads may have used it up since this one began.
    pub(super) fn reserve(&self, needed: u64) -> Result<(), Refusal> {
        let mut state = self.store.state.lock();
        let free = self.store.room(&state);
        let progress = state.uploads.get_mut(self.dir.path()).filter(|_| needed <= free);
        let progress = progress.ok_or(Refusal::Full { needed, free })?;
        progress.bytes = progress.bytes.saturating_add(needed);
        Ok(())
    }

    /// Reads the index of the uploaded file.
    pub(super) fn segment(&self) -> Result<Segment, ArchiveError> {
        let network = self.store.archive.network();
        let length = self.store.archive.segment_length();
        let archive = Archive::without_manifest(directory_backend(self.dir.path()), network, length);
        let missing = || ArchiveError::Scratch(io::ErrorKind::NotFound.into());
        Segment::open(&archive, self.name)?.ok_or_else(missing)
    }

    /// Makes the verified and synced file the peer's copy, durably, unless another upload has supplied one meanwhile.
    pub(super) fn commit(self, held: Held) -> Result<(), Refusal> {
        let _changing = self.store.changing.lock();
        if !self.store.wants(self.name)? {
            return Ok(());
        }
        let commit = || {
            fs::rename(self.path(), self.store.dir.join(self.name.to_string()))?;
            sync_dir_if_possible(&self.store.dir)?;
            let copy = StoredCopy { held, fault: None };
            self.store.replace(&mut self.store.state.lock(), self.name.first, Some(copy))
        };
        commit().map_err(cannot_store)
    }
}

impl Drop for Upload<'_> {
    fn drop(&mut self) {
        self.store.state.lock().uploads.remove(self.dir.path());
    }
}

pub(super) fn cannot_store(error: impl Display) -> Refusal {
    Refusal::Failed(format!("it cannot store the segment: {error}"))
}

#[cfg(test)]
mod tests {
    use quipu_crypto::key::SecretKey;

    use super::*;

    const NETWORK: NetworkId = NetworkId(Hash::from_bytes([7; 32]));

    fn name(first: u64, last: u64) -> SegmentName {
        let first = Height(first);
        let last = Height(last);
        SegmentName { first, last }
    }

    fn uploader(seed: u8, is_node: bool) -> Uploader {
        let key = SecretKey::from_seed([seed; 32]).public();
        Uploader { key, is_node }
    }

    fn open(directory: &PeerDirectory) -> Store {
        Store::open(directory, NETWORK, SegmentLength::DEFAULT, 1000).unwrap()
    }

    #[test]
    fn members_that_trickle_uploads_do_not_keep_a_node_from_storing() {
        let dir = tempfile::tempdir().unwrap();
        let store = open(&PeerDirectory::open(dir.path(), NETWORK).unwrap());
        let begin = |first, sender| store.begin(name(first, first), 1000, sender);
        let slow = (0..8).map(|seed| begin(1024 * u64::from(seed), uploader(seed, false)).unwrap().unwrap());
        let slow = Vec::from_iter(slow);
        assert_eq!(begin(1 << 20, uploader(9, false)).err(), Some(Refusal::Busy));
        let node = begin(0, uploader(10, true)).unwrap().unwrap();
        assert_eq!(begin(0, uploader(11, true)).err(), Some(Refusal::Busy));
        node.reserve(1000).unwrap();
        assert_eq!(slow[0].reserve(1), Err(Refusal::Full { needed: 1, free: 0 }));
        drop(node);
        assert_eq!(store.free_bytes(), 1000);
    }

    #[test]
    fn an_unreadable_copy_is_not_served_and_counts_as_damaged_only_once_it_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let directory = PeerDirectory::open(dir.path(), NETWORK).unwrap();
        let path = directory.segments().join(name(0, 9).to_string());
        fs::create_dir(&path).unwrap();
        let store = open(&directory);
        let held = store.get(Height::ZERO).unwrap().held;
        let finds_new_fault = || store.withdraw(held, Fault::of(&store.reinstate(held, |_| Ok(())).unwrap_err()));
        assert_eq!((finds_new_fault(), store.counts()), (false, (0, 0)));
        assert_eq!(store.wants(held.name), Ok(true));
        fs::remove_dir(&path).unwrap();
        fs::write(&path, "damaged").unwrap();
        assert_eq!((finds_new_fault(), store.counts()), (true, (0, 1)));
        assert!(!finds_new_fault());
    }

    #[test]
    fn a_damaged_copy_is_kept_until_one_as_long_arrives() {
        let dir = tempfile::tempdir().unwrap();
        let directory = PeerDirectory::open(dir.path(), NETWORK).unwrap();
        fs::write(directory.segments().join(name(0, 9).to_string()), "damaged").unwrap();
        let store = open(&directory);
        assert_eq!((store.counts(), store.used_bytes(), store.inventory(Height::ZERO)), ((0, 1), 7, Vec::new()));
        assert!(matches!(store.begin(name(0, 8), 1, uploader(1, true)), Err(Refusal::Failed(_))));
        assert!(matches!(store.begin(name(0, 9), 1, uploader(1, true)), Ok(Some(_))));
    }
}
