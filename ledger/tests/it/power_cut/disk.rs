//! File system model that computes the contents of a directory after a power cut.
//!
//! It assumes only what POSIX guarantees. A file's data is durable up to the writes that had completed when its last
//! `fsync` or `fdatasync` began. A created, renamed or removed name is durable once an `fsync` of the directory began
//! after it. ext4 and XFS guarantee more (their journals order all directory changes, and syncing a file persists its
//! name), and the images include those cases too. `sync_file_range` makes nothing durable. Like RocksDB, the model
//! makes one further assumption: a synced MANIFEST has its name. CURRENT refers to it before the directory is synced,
//! and no store opens without it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The name prefix of RocksDB's manifests.
const MANIFEST: &str = "MANIFEST";

/// The identity of a file, like an inode number.
pub type FileId = usize;

/// A change of a file's bytes.
#[derive(Clone, Debug)]
pub enum Change {
    /// Bytes written at an offset.
    Write { offset: usize, bytes: Vec<u8> },
    /// Truncated, or extended with zeros.
    Resize(usize),
}

/// A change of the directory.
#[derive(Clone, Debug)]
pub enum Naming {
    /// A new file.
    Make { name: String, file: FileId },
    /// A rename, which replaces any file named `to`.
    Rename { from: String, to: String },
    /// An unlink.
    Remove { name: String },
}

/// The changes made to a directory, and which of them are durable.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    files: Vec<Vec<Change>>,
    names: Vec<Naming>,
    now: Moment,
}

/// The numbers of completed and of durable changes at one point of the trace.
#[derive(Clone, Debug, Default)]
pub struct Moment {
    files: Vec<Extent>,
    names: Extent,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Extent {
    done: usize,
    safe: usize,
}

/// Which unsynced changes survive the power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cut {
    /// Only the process ended: all that was written is there.
    Killed,
    /// Exactly what was synced, names and bytes.
    Synced,
    /// All names, because the file system's journal was written, but only the bytes that were synced.
    Journal,
    /// All names, and a prefix of each file's unsynced bytes.
    Torn(u64),
    /// Like `Torn`, but a sector may be missing because later ones reached the disk first.
    Holed(u64),
    /// All, some or none of each file's unsynced bytes, and a prefix or a subset of the unsynced directory changes.
    Scattered(u64),
}

impl Cut {
    /// The variant's name, without the seed.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::Synced => "synced",
            Self::Journal => "journal",
            Self::Torn(_) => "torn",
            Self::Holed(_) => "holed",
            Self::Scattered(_) => "scattered",
        }
    }
}

/// Files by name, as a cut leaves them.
pub type Image = BTreeMap<String, Vec<u8>>;

impl Disk {
    /// A directory with the files of `image`, all of them durable.
    pub fn holding(image: Image) -> Self {
        let mut disk = Self::default();
        for (name, bytes) in image {
            let file = disk.make(name);
            disk.change(file, Change::Write { offset: 0, bytes });
        }
        for file in &mut disk.now.files {
            file.safe = file.done;
        }
        disk.now.names.safe = disk.now.names.done;
        disk
    }

    /// Creates a file, replacing any with that name.
    pub fn make(&mut self, name: String) -> FileId {
        let file = self.files.len();
        self.files.push(Vec::new());
        self.now.files.push(Extent::default());
        self.name(Naming::Make { name, file });
        file
    }

    /// Records a change of the directory.
    pub fn name(&mut self, naming: Naming) {
        self.names.push(naming);
        self.now.names.done += 1;
    }

    /// Records a change of a file's contents.
    pub fn change(&mut self, file: FileId, change: Change) {
        self.files[file].push(change);
        self.now.files[file].done += 1;
    }

    /// How many changes of the file (or of the names) a sync that begins now will save.
    pub fn extent(&self, file: Option<FileId>) -> usize {
        file.map_or(self.now.names, |file| self.now.files[file]).done
    }

    /// Records that a sync has made the first `extent` changes durable.
    pub fn save(&mut self, file: Option<FileId>, extent: usize) {
        let saved = match file {
            Some(file) => &mut self.now.files[file],
            None => &mut self.now.names,
        };
        saved.safe = saved.safe.max(extent);
    }

    /// The current point of the trace.
    pub fn moment(&self) -> Moment {
        self.now.clone()
    }

    /// The file that has this name now.
    pub fn lookup(&self, name: &str) -> Option<FileId> {
        names(&self.names).get(name).copied()
    }

    /// Length of a file now.
    pub fn length(&self, file: FileId) -> usize {
        content(&self.files[file]).len()
    }

    /// What a cut at a moment leaves behind.
    pub fn image(&self, moment: &Moment, cut: Cut) -> Image {
        let mut random = Random(match cut {
            Cut::Torn(seed) | Cut::Holed(seed) | Cut::Scattered(seed) => seed,
            Cut::Killed | Cut::Synced | Cut::Journal => 0,
        });
        let named = self.surviving_names(moment, cut, &mut random);
        let content = |(name, file): (String, FileId)| {
            let holes = match cut {
                Cut::Holed(_) => true,
                // One in MANIFEST makes a store that does not open, see `Images::refusal`.
                Cut::Scattered(_) => !name.starts_with(MANIFEST),
                _ => false,
            };
            let bytes = self.surviving_bytes(file, moment.files[file], cut, holes, &mut random);
            (name, bytes)
        };
        named.into_iter().map(content).collect()
    }

    /// Whether the MANIFEST had an unsynced tail at `moment`.
    pub fn manifest_is_unsafe(&self, moment: &Moment) -> bool {
        let names = names(&self.names[..moment.names.done]);
        let mut manifests = names.iter().filter(|(name, _)| name.starts_with(MANIFEST));
        manifests.any(|(_, file)| moment.files[*file].safe < moment.files[*file].done)
    }

    /// The numbers of files with this suffix that were created, and that were removed.
    pub fn turnover(&self, ending: &str) -> (usize, usize) {
        let ends = |name: &str| usize::from(name.ends_with(ending));
        let count = |(made, removed), naming: &Naming| match naming {
            Naming::Make { name, .. } => (made + ends(name), removed),
            Naming::Remove { name } => (made, removed + ends(name)),
            Naming::Rename { .. } => (made, removed),
        };
        self.names.iter().fold((0, 0), count)
    }

    fn surviving_names(&self, moment: &Moment, cut: Cut, random: &mut Random) -> BTreeMap<String, FileId> {
        let (safe, unsafe_) = self.names[..moment.names.done].split_at(moment.names.safe);
        let is_synced_manifest = |naming: &Naming| match naming {
            Naming::Make { name, file } => name.starts_with(MANIFEST) && moment.files[*file].safe > 0,
            Naming::Rename { .. } | Naming::Remove { .. } => false,
        };
        let survive: Vec<Naming> = match cut {
            Cut::Killed | Cut::Journal | Cut::Torn(_) | Cut::Holed(_) => unsafe_.to_vec(),
            Cut::Synced => Vec::new(),
            Cut::Scattered(_) if random.below(2) == 0 => unsafe_[..random.below(unsafe_.len() + 1)].to_vec(),
            Cut::Scattered(_) => {
                unsafe_.iter().filter(|naming| random.below(2) == 0 || is_synced_manifest(naming)).cloned().collect()
            }
        };
        names(&[safe, &survive].concat())
    }

    fn surviving_bytes(&self, file: FileId, extent: Extent, cut: Cut, holes: bool, random: &mut Random) -> Vec<u8> {
        let all = || content(&self.files[file][..extent.done]);
        let safe = || content(&self.files[file][..extent.safe]);
        match cut {
            Cut::Killed => all(),
            Cut::Synced | Cut::Journal => safe(),
            Cut::Torn(_) | Cut::Holed(_) => tear(&safe(), all(), holes, random),
            Cut::Scattered(_) => match random.below(3) {
                0 => all(),
                1 => safe(),
                _ => tear(&safe(), all(), holes, random),
            },
        }
    }
}

/// The directory's entries after these changes. A rename of a missing file has no effect.
fn names(changes: &[Naming]) -> BTreeMap<String, FileId> {
    let mut names = BTreeMap::new();
    for change in changes {
        match change {
            Naming::Make { name, file } => {
                names.insert(name.clone(), *file);
            }
            Naming::Rename { from, to } => {
                if let Some(file) = names.remove(from) {
                    names.insert(to.clone(), file);
                }
            }
            Naming::Remove { name } => {
                names.remove(name);
            }
        }
    }
    names
}

fn content(changes: &[Change]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for change in changes {
        match change {
            Change::Write { offset, bytes: new } => {
                let end = offset + new.len();
                if bytes.len() < end {
                    bytes.resize(end, 0);
                }
                bytes[*offset..end].copy_from_slice(new);
            }
            Change::Resize(length) => bytes.resize(*length, 0),
        }
    }
    bytes
}

/// A part of what was added to `safe` since it was synced.
fn tear(safe: &[u8], mut all: Vec<u8>, holes: bool, random: &mut Random) -> Vec<u8> {
    const SECTOR: usize = 512;
    if all.len() <= safe.len() {
        return if random.below(2) == 0 { all } else { safe.to_vec() };
    }
    let added = all.len() - safe.len();
    match random.below(4) {
        0 | 1 if holes => {
            let start = safe.len() + random.below(added);
            let start = (start / SECTOR * SECTOR).max(safe.len());
            let end = ((start / SECTOR + 1) * SECTOR).min(all.len());
            all[start..end].fill(0);
        }
        // Short of the last few bytes: within the last record.
        2 => all.truncate(all.len() - 1 - random.below(added.min(24))),
        _ => all.truncate(safe.len() + random.below(added)),
    }
    all
}

/// A small deterministic random number generator.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        usize::try_from((mixed ^ (mixed >> 31)) >> 1).unwrap() % bound
    }
}

/// A hash of the image, for finding duplicates.
pub fn fingerprint(image: &Image) -> u64 {
    let mut hasher = DefaultHasher::new();
    image.hash(&mut hasher);
    hasher.finish()
}

#[test]
fn a_list_of_files_that_was_synced_is_there_wherever_it_is_named() {
    let mut disk = Disk::default();
    let list = disk.make(format!("{MANIFEST}-000002"));
    let bytes = b"files".to_vec();
    disk.change(list, Change::Write { offset: 0, bytes });
    disk.save(Some(list), disk.extent(Some(list)));
    let from = "000002.dbtmp".to_owned();
    let to = "CURRENT".to_owned();
    disk.make(from.clone());
    disk.name(Naming::Rename { from, to });
    let images = (0..100).map(|seed| disk.image(&disk.moment(), Cut::Scattered(seed)));
    let named: Vec<Image> = images.filter(|image| image.contains_key("CURRENT")).collect();
    assert!(named.len() > 10, "{} of 100", named.len());
    assert!(named.iter().all(|image| image.contains_key("MANIFEST-000002")));
}
