//! The right edge of an append-only Merkle tree: at most 64 hashes, enough to append leaves and compute the root.
//!
//! A peak is the root of a maximal complete subtree. There is one peak for each set bit of the leaf count, largest
//! subtree first. `root()` equals [`super::root`] over all leaves pushed so far.

use serde::{Deserialize, Serialize};

use super::{MIN_BATCHED_PAIRS, capped_path, empty_root, hash_children, parents};
use crate::hash::Hash;

/// An append-only Merkle tree that stores only its peaks, the roots of its maximal complete subtrees.
///
/// A push costs at most two hashes on average, and computing the root costs about one per peak. It is serialised as the
/// leaf count followed by the peaks. Deserialisation fails if the number of peaks does not match the count.
#[derive(Clone, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(try_from = "UncheckedFrontier")]
pub struct Frontier {
    count: u64,
    peaks: Vec<Hash>,
}

#[derive(Deserialize)]
struct UncheckedFrontier {
    count: u64,
    #[serde(deserialize_with = "capped_path")]
    peaks: Vec<Hash>,
}

/// The error returned when a frontier's number of peaks does not match its leaf count.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a Merkle frontier of {count} leaves cannot have {peaks} peaks")]
pub struct InvalidFrontier {
    /// The declared number of leaves.
    pub count: u64,
    /// The number of peaks supplied.
    pub peaks: usize,
}

impl TryFrom<UncheckedFrontier> for Frontier {
    type Error = InvalidFrontier;

    fn try_from(UncheckedFrontier { count, peaks }: UncheckedFrontier) -> Result<Self, InvalidFrontier> {
        let fits = usize::try_from(count.count_ones()).is_ok_and(|ones| ones == peaks.len());
        if fits { Ok(Self { count, peaks }) } else { Err(InvalidFrontier { count, peaks: peaks.len() }) }
    }
}

impl Frontier {
    /// Creates an empty tree.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Restores the frontier of a tree with `count` leaves from its peaks, largest subtree first.
    ///
    /// # Errors
    /// Fails if the number of peaks differs from the number of set bits in `count`.
    pub fn from_peaks(count: u64, peaks: Vec<Hash>) -> Result<Self, InvalidFrontier> {
        UncheckedFrontier { count, peaks }.try_into()
    }

    /// Returns the roots of the maximal complete subtrees, largest first.
    #[must_use]
    pub fn peaks(&self) -> &[Hash] {
        &self.peaks
    }

    /// Appends a leaf, which must already be hashed with [`super::leaf`].
    ///
    /// Does nothing if the tree already has 2^64 - 1 leaves, which no chain reaches in practice.
    pub fn push(&mut self, leaf: Hash) {
        let Some(count) = self.count.checked_add(1) else { return };
        let mut subtree = leaf;
        for _ in 0..self.count.trailing_ones() {
            if let Some(left) = self.peaks.pop() {
                subtree = hash_children(&left, &subtree);
            }
        }
        self.peaks.push(subtree);
        self.count = count;
    }

    /// Appends `leaves`, with the same result as calling [`Self::push`] for each, but faster if they are many.
    pub fn push_all(&mut self, leaves: &[Hash]) {
        let count = self.count.checked_add(leaves.len() as u64);
        let Some(count) = count.filter(|_| leaves.len() / 2 >= MIN_BATCHED_PAIRS) else {
            return leaves.iter().for_each(|leaf| self.push(*leaf));
        };
        // On each level, an old peak is the left sibling of the first new node, and a node without a sibling is a peak.
        let mut level = leaves.to_vec();
        let mut old_nodes = self.count;
        let mut new_peaks = Vec::new();
        while !level.is_empty() {
            if old_nodes % 2 == 1 {
                level.splice(..0, self.peaks.pop());
            }
            let pairs = level.chunks_exact(2);
            new_peaks.extend_from_slice(pairs.remainder());
            level = parents(pairs);
            old_nodes /= 2;
        }
        self.peaks.extend(new_peaks.iter().rev());
        self.count = count;
    }

    /// Returns the Merkle root of all leaves pushed so far.
    #[must_use]
    pub fn root(&self) -> Hash {
        self.peaks.iter().rev().copied().reduce(|right, left| hash_children(&left, &right)).unwrap_or_else(empty_root)
    }

    /// Number of leaves so far.
    #[must_use]
    pub const fn count(&self) -> u64 {
        self.count
    }
}
