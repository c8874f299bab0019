//! An in-memory Merkle tree with mutable leaves. An update costs one hash per ancestor of a changed leaf.
//!
//! `root()` always equals [`super::root`] over the current leaves.

use super::{InclusionProof, empty_root, parents};
use crate::hash::Hash;

/// A Merkle tree that stores all its inner nodes, so leaves can be updated and proved cheaply.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tree {
    /// All levels, from the leaves up to the root. If a level has an odd number of nodes, its last node is promoted
    /// unchanged to the next level, which gives the shape of RFC 6962.
    levels: Vec<Vec<Hash>>,
}

impl Tree {
    /// Builds the tree over `leaves`, which must already be hashed.
    #[must_use]
    pub fn new(leaves: Vec<Hash>) -> Self {
        let mut tree = Self { levels: vec![leaves] };
        while let Some(below) = tree.levels.last().filter(|level| level.len() > 1) {
            let level = parents(below.chunks(2));
            tree.levels.push(level);
        }
        tree
    }

    /// Number of leaves.
    #[must_use]
    pub fn len(&self) -> usize {
        self.levels.first().map_or(0, Vec::len)
    }

    /// Returns whether the tree has no leaves.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Updates leaves and recomputes their ancestors. Indices must be in ascending order. An index equal to the current
    /// length appends a leaf; a larger index is ignored.
    pub fn set(&mut self, leaves: impl IntoIterator<Item = (usize, Hash)>) {
        let mut changed = Vec::new();
        let level = level_mut(&mut self.levels, 0);
        for (index, leaf) in leaves {
            if set_node(level, index, leaf) {
                changed.push(index);
            }
        }
        // `parents` takes a node without a sibling only at the end.
        changed.sort_unstable();
        let mut height: usize = 0;
        while let Some(below) = self.levels.get(height).filter(|level| level.len() > 1) {
            changed.iter_mut().for_each(|index| *index = index.div_euclid(2));
            changed.dedup();
            let children = |index: &usize| below.chunks(2).nth(*index).unwrap_or_default();
            let nodes = parents(changed.iter().map(children));
            height = height.saturating_add(1);
            let level = level_mut(&mut self.levels, height);
            for (index, hash) in changed.iter().copied().zip(nodes) {
                set_node(level, index, hash);
            }
        }
    }

    /// The root over all leaves.
    #[must_use]
    pub fn root(&self) -> Hash {
        let top = self.levels.last().and_then(|level| level.first());
        top.copied().unwrap_or_else(empty_root)
    }

    /// Builds the inclusion proof for the leaf at `index`, or returns `None` if `index` is out of range.
    #[must_use]
    pub fn prove(&self, index: usize) -> Option<InclusionProof> {
        let count = self.len();
        if index >= count {
            return None;
        }
        let mut path = Vec::new();
        let mut at = index;
        for level in &self.levels {
            // A node without a sibling is promoted unchanged and adds nothing to the path.
            path.extend(level.get(at ^ 1).copied());
            at = at.div_euclid(2);
        }
        Some(InclusionProof { index: u64::try_from(index).ok()?, count: u64::try_from(count).ok()?, path })
    }
}

fn level_mut(levels: &mut Vec<Vec<Hash>>, height: usize) -> &mut Vec<Hash> {
    if levels.len() <= height {
        levels.resize_with(height.saturating_add(1), Vec::new);
    }
    levels.get_mut(height).unwrap_or_else(|| unreachable!("the levels were just resized to include this height"))
}

/// Replaces or appends the node at `index`. Returns false, changing nothing, if `index` is greater than the length.
fn set_node(level: &mut Vec<Hash>, index: usize, hash: Hash) -> bool {
    if index == level.len() {
        level.push(hash);
        return true;
    }
    let node = level.get_mut(index);
    node.map(|node| *node = hash).is_some()
}
