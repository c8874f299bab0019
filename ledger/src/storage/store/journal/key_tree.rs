//! The ordered map from each existing key to its active entry in the cache file.
//!
//! The map holds [leaves](super::leaf) under their first keys, and no other key. A leaf has a *slot* for each of its
//! keys, with the offset of the key's entry. The empty key stands for the entry that sorts before all keys. A leaf that
//! would exceed the memory limit goes to a page of an unlinked file, where the kernel caches it while it is in use.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use super::IndexError::{self, Damaged};
use super::leaf::{self, Slot};
use super::runs::EntryRef;
use super::{widen, write_error};

/// A larger leaf is split.
pub(super) const MAX_SLOTS: usize = 128;
/// A smaller leaf is merged with the next one.
const MIN_SLOTS: usize = MAX_SLOTS / 4;
/// A leaf's memory grows by this many slots at a time.
const SPARE_SLOTS: usize = 8;
/// The memory that the map takes for a leaf, besides its slots and its first key, in bytes.
const LEAF_OVERHEAD: usize = 64;

pub(super) struct KeyTree {
    leaves: BTreeMap<Box<[u8]>, Leaf>,
    /// The memory in use, in bytes.
    memory: usize,
    memory_limit: usize,
    /// The directory for `pages`.
    dir: PathBuf,
    pages: Option<File>,
    /// The length of `pages`, and the offsets of the unused pages in it.
    pages_end: u64,
    free_pages: Vec<u64>,
}

enum Leaf {
    Resident(Vec<Slot>),
    Spilled { page: u64, slots: usize },
}

/// A leaf's first key, and its slots.
type LeafRef<'t> = (&'t [u8], Cow<'t, [Slot]>);

impl Leaf {
    fn memory(&self, first_key: &[u8]) -> usize {
        let slots = match self {
            Self::Resident(slots) => slots.capacity().saturating_mul(size_of::<Slot>()),
            Self::Spilled { .. } => 0,
        };
        slots.saturating_add(first_key.len()).saturating_add(LEAF_OVERHEAD)
    }
}

impl KeyTree {
    pub(super) fn new(dir: &Path, memory_limit: usize) -> Self {
        Self {
            leaves: BTreeMap::new(),
            memory: 0,
            memory_limit,
            dir: dir.to_owned(),
            pages: None,
            pages_end: 0,
            free_pages: Vec::new(),
        }
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    #[cfg(test)]
    pub(super) const fn memory(&self) -> usize {
        self.memory
    }

    /// The last leaf whose first key is within `end`. Returns `None` if its page cannot be read.
    pub(super) fn leaf(&self, end: Bound<&[u8]>) -> Option<LeafRef<'_>> {
        let (first_key, leaf) = self.leaves.range::<[u8], _>((Unbounded, end)).next_back()?;
        Some((first_key, self.slots(leaf)?))
    }

    /// All leaves in order, each like [`Self::leaf`].
    pub(super) fn leaves(&self) -> impl ExactSizeIterator<Item = Option<LeafRef<'_>>> {
        self.leaves.iter().map(|(first_key, leaf)| Some((&**first_key, self.slots(leaf)?)))
    }

    /// Applies a [group](EntryRef::starts_group) of entries. `active` has the slots of those that are active.
    /// `key_at` reads the key of the record at an offset of the cache.
    pub(super) fn apply(
        &mut self,
        group: &[EntryRef<'_>],
        active: &[Slot],
        key_at: impl Fn(u64) -> Option<Box<[u8]>>,
    ) -> Result<(), IndexError> {
        let key = group.first().and_then(|entry| entry.key).unwrap_or_default();
        let Some((first_key, leaf)) = self.leaves.range_mut::<[u8], _>((Unbounded, Included(key))).next_back() else {
            return self.split(Box::default(), active, key_at);
        };
        let position = |first_key: &[u8], slots: &[Slot]| {
            Some(leaf::guess(first_key, slots, key)).filter(|at| *at < slots.len()).ok_or(Damaged)
        };
        // Most groups only add a key to a leaf that has room, or change a value.
        let added = active.len().saturating_sub(1);
        let others = self.memory.saturating_sub(leaf.memory(first_key));
        if let Leaf::Resident(slots) = leaf
            && active.len() == group.len()
            && slots.len().saturating_add(added) <= MAX_SLOTS
            && self.memory <= self.memory_limit
        {
            let at = position(first_key, slots)?;
            if slots.spare_capacity_mut().len() < added {
                slots.reserve_exact(added.max(SPARE_SLOTS));
            }
            slots.splice(at..=at, active.iter().copied());
            self.memory = others.saturating_add(leaf.memory(first_key));
            return Ok(());
        }
        let first_key = first_key.clone();
        let mut slots = self.remove(&first_key)?;
        let first = position(&first_key, &slots)?;
        let last = first.saturating_add(group.len().saturating_sub(active.len()));
        while last >= slots.len() {
            slots.extend(self.remove_next(&first_key)?.ok_or(Damaged)?);
        }
        slots.splice(first..=last, active.iter().copied());
        if slots.len() < MIN_SLOTS {
            slots.extend(self.remove_next(&first_key)?.unwrap_or_default());
        }
        self.split(first_key, &slots, key_at)
    }

    /// Inserts consecutive slots as the fewest leaves that hold them.
    fn split(
        &mut self,
        first_key: Box<[u8]>,
        slots: &[Slot],
        key_at: impl Fn(u64) -> Option<Box<[u8]>>,
    ) -> Result<(), IndexError> {
        let leaves = slots.len().div_ceil(MAX_SLOTS).max(1);
        let mut known = Some(first_key);
        for slots in slots.chunks(slots.len().div_ceil(leaves).max(1)) {
            let read = || key_at(leaf::offset(slots.first()?));
            self.insert(known.take().or_else(read).ok_or(Damaged)?, slots)?;
        }
        Ok(())
    }

    /// Inserts a leaf of at most [`MAX_SLOTS`].
    pub(super) fn insert(&mut self, first_key: Box<[u8]>, slots: &[Slot]) -> Result<(), IndexError> {
        let mut leaf = Leaf::Resident(slots.to_vec());
        if self.memory.saturating_add(leaf.memory(&first_key)) > self.memory_limit {
            leaf = self.spill(slots).map_err(|error| write_error(&self.dir, &error))?;
        }
        self.memory = self.memory.saturating_add(leaf.memory(&first_key));
        self.leaves.insert(first_key, leaf);
        Ok(())
    }

    fn spill(&mut self, slots: &[Slot]) -> io::Result<Leaf> {
        let file = match &self.pages {
            Some(file) => file,
            None => {
                tracing::warn!(
                    "the key index has outgrown `index.memory_mib`, so writes are slower; raise that setting"
                );
                self.pages.insert(tempfile::tempfile_in(&self.dir)?)
            }
        };
        let page = self.free_pages.pop().unwrap_or(self.pages_end);
        self.pages_end = self.pages_end.max(page.saturating_add(widen(size_of::<[Slot; MAX_SLOTS]>())));
        file.write_all_at(slots.as_flattened(), page)?;
        Ok(Leaf::Spilled { page, slots: slots.len() })
    }

    fn slots<'l>(&self, leaf: &'l Leaf) -> Option<Cow<'l, [Slot]>> {
        match leaf {
            Leaf::Resident(slots) => Some(slots.into()),
            Leaf::Spilled { page, slots } => {
                let mut slots = vec![Slot::default(); *slots];
                self.pages.as_ref()?.read_exact_at(slots.as_flattened_mut(), *page).ok()?;
                Some(slots.into())
            }
        }
    }

    fn remove(&mut self, first_key: &[u8]) -> Result<Vec<Slot>, IndexError> {
        let leaf = self.leaves.remove(first_key).ok_or(Damaged)?;
        self.memory = self.memory.saturating_sub(leaf.memory(first_key));
        if let Leaf::Spilled { page, .. } = leaf {
            self.free_pages.push(page);
        }
        self.slots(&leaf).map(Cow::into_owned).ok_or(Damaged)
    }

    /// Removes the first leaf above `key`, if there is one.
    fn remove_next(&mut self, key: &[u8]) -> Result<Option<Vec<Slot>>, IndexError> {
        let next = self.leaves.range::<[u8], _>((Excluded(key), Unbounded)).next();
        let next = next.map(|(first_key, _)| first_key.clone());
        next.map(|first_key| self.remove(&first_key)).transpose()
    }
}
