//! The journal's two Merkle trees: an append-only tree over all entries, and a mutable tree over their active bits.
//!
//! Entries are grouped into subtrees of [`SUBTREE_ENTRIES`]. That is a power of two, so the root of a full subtree is a
//! node of the entry tree. Memory holds the subtrees' roots and bits and the right edge of the entry tree, but not the
//! entries, which comes to about half a byte for each entry. Bits beyond the last entry are zero.

use std::collections::BTreeMap;

use quipu_crypto::hash::{Context, HASH_LENGTH, Hash};
use quipu_crypto::merkle::{self, Frontier, Tree};

use super::{InMemoryEntries, JournalEntry};

/// The number of journal entries in a full subtree.
pub const SUBTREE_ENTRIES: u64 = 256;
/// The size of a subtree's bitmap in bytes.
const BITMAP_BYTES: usize = 32;

/// The active bits and Merkle root of one fixed-size group of journal entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subtree {
    /// The active bits. Entry `i` of the subtree has bit `i % 8` (least significant first) of byte `i / 8`.
    pub bits: [u8; BITMAP_BYTES],
    /// The Merkle root of the entries, or zero until the subtree is full.
    pub root: Hash,
}

impl Default for Subtree {
    fn default() -> Self {
        Self { bits: [0; BITMAP_BYTES], root: Hash::ZERO }
    }
}

impl Subtree {
    /// Length of [`Self::to_bytes`].
    pub const LENGTH: usize = BITMAP_BYTES + HASH_LENGTH;

    /// Encodes the subtree as its bits followed by its root.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; Self::LENGTH] {
        let mut bytes = [0; Self::LENGTH];
        let (bits, root) = bytes.split_at_mut(BITMAP_BYTES);
        bits.copy_from_slice(&self.bits);
        root.copy_from_slice(self.root.as_bytes());
        bytes
    }

    /// Decodes the output of [`Self::to_bytes`]. Returns `None` if the length is wrong.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (bits, root) = bytes.split_first_chunk::<BITMAP_BYTES>()?;
        let root = Hash::from_bytes(root.try_into().ok()?);
        Some(Self { bits: *bits, root })
    }

    /// Computes the leaf of a subtree's bitmap in the tree of active bits.
    #[must_use]
    pub fn leaf(bits: &[u8; BITMAP_BYTES]) -> Hash {
        merkle::leaf(Context::JournalBits, bits)
    }

    /// Whether the entry at `index` is active. `index` is taken modulo the subtree size.
    #[must_use]
    pub fn is_active(bits: &[u8; BITMAP_BYTES], index: u64) -> bool {
        let (byte, mask) = bit_position(index);
        bits.get(byte).is_some_and(|byte| byte & mask != 0)
    }

    /// Sets or clears the active bit of the entry at `index`.
    pub(crate) fn set_active(&mut self, index: u64, active: bool) {
        let (byte, mask) = bit_position(index);
        if let Some(byte) = self.bits.get_mut(byte) {
            *byte = if active { *byte | mask } else { *byte & !mask };
        }
    }
}

/// The byte offset and bit mask of an entry in its subtree's bitmap.
fn bit_position(index: u64) -> (usize, u8) {
    let within = index.rem_euclid(SUBTREE_ENTRIES);
    let byte = usize::try_from(within.div_euclid(8)).unwrap_or(usize::MAX);
    (byte, 1 << within.rem_euclid(8))
}

/// Splits a journal index into a subtree number and an offset within that subtree.
pub(crate) const fn subtree_of(index: u64) -> (u64, u64) {
    (index.div_euclid(SUBTREE_ENTRIES), index.rem_euclid(SUBTREE_ENTRIES))
}

/// Computes the `state_root` of an execution commitment from the number of journal entries, the root of the entry tree,
/// and the root of the tree of active bits.
#[must_use]
pub fn state_root(size: u64, entries: &Hash, bits: &Hash) -> Hash {
    Hash::of(Context::StateRoot, &[&size.to_le_bytes(), entries.as_bytes(), bits.as_bytes()])
}

/// The in-memory part of the journal's two Merkle trees, as of the last executed block.
#[derive(Clone, Debug)]
pub struct Journal {
    subtrees: Vec<Subtree>,
    /// The Merkle frontier over the roots of the full subtrees.
    full: Frontier,
    /// The Merkle frontier over the entries of the last, partial subtree.
    open: Frontier,
    bits: Tree,
    size: u64,
}

impl Default for Journal {
    /// The journal after the genesis block. It contains only the sentinel, the entry that sorts before all keys.
    fn default() -> Self {
        let mut journal = Self::empty();
        let first = JournalEntry::first();
        journal.append([(&first, first.encode().as_slice())]);
        journal
    }
}

/// What the trees need of a new entry.
pub(crate) struct AppendedEntry<'e> {
    pub(crate) bytes: &'e [u8],
    pub(crate) is_active: bool,
    pub(crate) supersedes: Option<u64>,
}

impl Journal {
    /// A journal without any entry.
    pub(crate) fn empty() -> Self {
        Self::restore(Vec::new(), Frontier::new())
    }

    /// Rebuilds a journal from all its stored subtrees. `open` is the frontier over the entries of the last subtree,
    /// and is empty if that subtree is full.
    #[must_use]
    pub fn restore(subtrees: Vec<Subtree>, open: Frontier) -> Self {
        let count = u64::try_from(subtrees.len()).unwrap_or(u64::MAX);
        let full_count = if open.count() == 0 { count } else { count.saturating_sub(1) };
        let mut journal = Self {
            bits: Tree::new(subtrees.iter().map(|subtree| Subtree::leaf(&subtree.bits)).collect()),
            full: Frontier::new(),
            open,
            size: full_count.saturating_mul(SUBTREE_ENTRIES),
            subtrees,
        };
        let roots = journal.subtrees.iter().map(|subtree| subtree.root).zip(0..full_count);
        roots.for_each(|(root, _)| journal.full.push(root));
        journal.size = journal.size.saturating_add(journal.open.count());
        journal
    }

    /// The Merkle frontier over the entries after the last full subtree.
    #[must_use]
    pub const fn open(&self) -> &Frontier {
        &self.open
    }

    /// The number of entries, including superseded ones.
    #[must_use]
    pub const fn size(&self) -> u64 {
        self.size
    }

    /// Appends entries, each given with its encoding. Returns the modified subtrees by number.
    pub fn append<'e>(
        &mut self,
        entries: impl IntoIterator<Item = (&'e JournalEntry, &'e [u8])>,
    ) -> BTreeMap<u64, Subtree> {
        let changed = self.extend(entries.into_iter().map(|(entry, bytes)| AppendedEntry {
            bytes,
            is_active: entry.starts_active(),
            supersedes: entry.supersedes,
        }));
        let subtree = |number| Some((u64::try_from(number).ok()?, *self.subtrees.get(number)?));
        changed.into_iter().filter_map(subtree).collect()
    }

    /// Like [`Self::append`]. Returns only the numbers.
    #[expect(single_use_lifetimes, reason = "`impl Trait` cannot have an anonymous lifetime")]
    pub(crate) fn extend<'e>(&mut self, entries: impl Iterator<Item = AppendedEntry<'e>>) -> Vec<usize> {
        let mut changed = Vec::new();
        let mut encoded = Vec::new();
        for entry in entries {
            changed.extend(entry.supersedes.and_then(|index| self.set_active(index, false)));
            let own = self.set_active(self.size, entry.is_active);
            changed.extend(own.filter(|_| encoded.is_empty()));
            encoded.push(entry.bytes);
            self.size = self.size.saturating_add(1);
            if self.size.is_multiple_of(SUBTREE_ENTRIES) {
                self.open.push_all(&Hash::of_each(Context::JournalLeaf, &encoded));
                encoded.clear();
                let root = std::mem::take(&mut self.open).root();
                self.full.push(root);
                if let Some(subtree) = own.and_then(|number| self.subtrees.get_mut(number)) {
                    subtree.root = root;
                }
            }
        }
        self.open.push_all(&Hash::of_each(Context::JournalLeaf, &encoded));
        changed.sort_unstable();
        changed.dedup();
        let bitmaps = changed.iter().filter_map(|number| Some(self.subtrees.get(*number)?.bits));
        let leaves = Hash::of_each(Context::JournalBits, &bitmaps.collect::<Vec<_>>());
        self.bits.set(changed.iter().copied().zip(leaves));
        changed
    }

    /// Appends `entries` and applies them to `current`, from which they were computed. For use without a store.
    pub fn append_in_memory(&mut self, current: &mut InMemoryEntries, entries: &[JournalEntry]) {
        current.apply_appended(self.size, entries);
        let encoded: Vec<Vec<u8>> = entries.iter().map(JournalEntry::encode).collect();
        self.append(entries.iter().zip(encoded.iter().map(Vec::as_slice)));
    }

    /// Returns the number of the entry's subtree, which is created if it is the next one.
    fn set_active(&mut self, index: u64, active: bool) -> Option<usize> {
        let number = usize::try_from(subtree_of(index).0).ok()?;
        if number == self.subtrees.len() {
            self.subtrees.push(Subtree::default());
        }
        self.subtrees.get_mut(number)?.set_active(index, active);
        Some(number)
    }

    #[cfg(feature = "store")]
    pub(crate) fn is_active(&self, index: u64) -> bool {
        let subtree = usize::try_from(subtree_of(index).0).ok().and_then(|number| self.subtrees.get(number));
        subtree.is_some_and(|subtree| Subtree::is_active(&subtree.bits, index))
    }

    /// The root of the subtree that has the entry at `index`, if that subtree is full.
    #[cfg(feature = "store")]
    pub(crate) fn subtree_root(&self, index: u64) -> Option<&Hash> {
        let number = Some(subtree_of(index).0).filter(|number| *number < self.full.count())?;
        Some(&self.subtrees.get(usize::try_from(number).ok()?)?.root)
    }

    #[cfg(feature = "store")]
    pub(crate) fn subtrees(&self) -> &[Subtree] {
        &self.subtrees
    }

    /// The `state_root` for the execution commitment, which covers both trees.
    #[must_use]
    pub fn root(&self) -> Hash {
        state_root(self.size, &self.entries_root(), &self.bits.root())
    }

    /// The root of the entry tree.
    #[must_use]
    pub fn entries_root(&self) -> Hash {
        let mut entries = self.full.clone();
        if self.open.count() > 0 {
            entries.push(self.open.root());
        }
        entries.root()
    }

    /// The Merkle tree over the subtrees' active bits.
    #[must_use]
    pub const fn bits(&self) -> &Tree {
        &self.bits
    }
}
