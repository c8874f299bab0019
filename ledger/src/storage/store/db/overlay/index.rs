//! An ordered index from keys to the positions of [`Records`], built to miss the processor's cache rarely.
//!
//! The keys stay in the records. A *leaf* covers the keys between two fences, which all start with the common prefix of
//! the fences. It keeps the four bytes after that prefix, a key's *head*, so that a search reads a whole key only if
//! the heads are equal.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::records::{Records, widen};

/// A leaf is split when it has this many keys. It then fills eight cache lines.
const LEAF_KEYS: usize = 64;

/// The position of one record for each key.
#[derive(Debug)]
pub(super) struct KeyIndex {
    /// The leaves by their lower fence, which is inclusive. The first fence is the empty key.
    leaves: BTreeMap<Box<[u8]>, Leaf>,
}

#[derive(Debug, Default)]
struct Leaf {
    /// The length of the common prefix of its fences.
    prefix_length: usize,
    /// In key order.
    slots: Vec<Slot>,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    head: u32,
    position: u32,
}

impl Default for KeyIndex {
    fn default() -> Self {
        Self { leaves: BTreeMap::from([(Box::default(), Leaf::default())]) }
    }
}

impl KeyIndex {
    pub(super) fn get(&self, records: &Records, key: &[u8]) -> Option<usize> {
        let (_, leaf) = self.leaves.range::<[u8], _>(up_to(key)).next_back()?;
        leaf.slots.get(leaf.search(records, key).ok()?).map(Slot::position)
    }

    /// Makes `position` the record of its key, and returns the previous one.
    pub(super) fn insert(&mut self, records: &Records, position: usize) -> Option<usize> {
        let key = records.key(position);
        let found = self.leaves.range_mut::<[u8], _>(up_to(key)).next_back();
        let (_, leaf) = found.expect("the first fence is below every key");
        let slot = Slot {
            head: leaf.head(key),
            position: u32::try_from(position).expect("an overlay has far fewer than 2^32 records"),
        };
        match leaf.search(records, key) {
            Ok(at) => {
                return leaf.slots.get_mut(at).map(|old| std::mem::replace(old, slot).position());
            }
            Err(at) => leaf.slots.insert(at, slot),
        }
        if leaf.slots.len() >= LEAF_KEYS {
            self.split(records, key);
        }
        None
    }

    /// The records whose keys are at least `key`, in ascending order.
    pub(super) fn ascending_from(&self, records: &Records, key: &[u8]) -> impl Iterator<Item = usize> {
        let first = self.leaves.range::<[u8], _>(up_to(key)).next_back();
        let first = first.map(|(_, leaf)| leaf.split_at_key(records, key).1);
        let later = self.leaves.range::<[u8], _>(above(key));
        let leaves = first.into_iter().chain(later.map(|(_, leaf)| leaf.slots.as_slice()));
        leaves.flatten().map(Slot::position)
    }

    /// The records whose keys are below `key`, or all if there is none, in descending order.
    pub(super) fn descending_below(&self, records: &Records, key: Option<&[u8]>) -> impl Iterator<Item = usize> {
        let range = key.map_or((Bound::Unbounded, Bound::Unbounded), up_to);
        let mut leaves = self.leaves.range::<[u8], _>(range).rev().map(|(_, leaf)| leaf);
        let first = key.and_then(|key| Some(leaves.next()?.split_at_key(records, key).0));
        let leaves = first.into_iter().chain(leaves.map(|leaf| leaf.slots.as_slice()));
        leaves.flat_map(|slots| slots.iter().rev()).map(Slot::position)
    }

    /// Splits the leaf that covers `key` in the middle.
    fn split(&mut self, records: &Records, key: &[u8]) {
        let upper_fence = self.leaves.range::<[u8], _>(above(key)).next();
        let upper_fence = upper_fence.map(|(fence, _)| fence.clone()).unwrap_or_default();
        let Some((lower_fence, lower)) = self.leaves.range_mut::<[u8], _>(up_to(key)).next_back() else {
            return;
        };
        let mut upper = Leaf { prefix_length: lower.prefix_length, slots: Vec::with_capacity(LEAF_KEYS) };
        upper.slots.extend(lower.slots.drain(LEAF_KEYS / 2..));
        let middle = upper.slots.first().map_or(key, |slot| records.key(slot.position()));
        lower.set_fences(records, lower_fence, middle);
        upper.set_fences(records, middle, &upper_fence);
        self.leaves.insert(middle.into(), upper);
    }
}

impl Leaf {
    /// The four bytes of `key` after the prefix, padded with zeros. A greater key never has a smaller head.
    fn head(&self, key: &[u8]) -> u32 {
        let rest = key.get(self.prefix_length..).unwrap_or_default();
        u32::from_be_bytes(std::array::from_fn(|at| rest.get(at).copied().unwrap_or(0)))
    }

    /// Like [`slice::binary_search`].
    fn search(&self, records: &Records, key: &[u8]) -> Result<usize, usize> {
        // Unlike a binary search, counting loads all cache lines of the leaf at once.
        let head = self.head(key);
        let start = self.slots.iter().filter(|slot| slot.head < head).count();
        let rest = self.slots.get(start..).unwrap_or_default();
        let (same_head, _) = rest.split_at(rest.iter().take_while(|slot| slot.head == head).count());
        let found = same_head.binary_search_by(|slot| records.key(slot.position()).cmp(key));
        let in_leaf = |at: usize| at.saturating_add(start);
        found.map(in_leaf).map_err(in_leaf)
    }

    /// The slots of the keys below `key`, and the others.
    fn split_at_key(&self, records: &Records, key: &[u8]) -> (&[Slot], &[Slot]) {
        let (Ok(at) | Err(at)) = self.search(records, key);
        self.slots.split_at(at)
    }

    /// The last leaf has no upper fence, and passes the empty key.
    fn set_fences(&mut self, records: &Records, lower: &[u8], upper: &[u8]) {
        let prefix_length = lower.iter().zip(upper).take_while(|(a, b)| a == b).count();
        if std::mem::replace(&mut self.prefix_length, prefix_length) != prefix_length {
            let mut slots = std::mem::take(&mut self.slots);
            for slot in &mut slots {
                slot.head = self.head(records.key(slot.position()));
            }
            self.slots = slots;
        }
    }
}

impl Slot {
    fn position(&self) -> usize {
        widen(self.position)
    }
}

type KeyBounds<'k> = (Bound<&'k [u8]>, Bound<&'k [u8]>);

const fn up_to(key: &[u8]) -> KeyBounds<'_> {
    (Bound::Unbounded, Bound::Included(key))
}

const fn above(key: &[u8]) -> KeyBounds<'_> {
    (Bound::Excluded(key), Bound::Unbounded)
}
