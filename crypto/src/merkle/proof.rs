//! Merkle inclusion proofs (a leaf is in a tree) and consistency proofs (one tree is a prefix of another).
//!
//! Building or verifying a proof never panics, whatever its index and counts are. A proof verifies only if its path has
//! exactly the length that those numbers require. See RFC 6962, section 2.1, and RFC 9162, sections 2.1.3 and 2.1.4.

use serde::{Deserialize, Serialize};

use super::{capped_path, empty_root, hash_children, root};
use crate::hash::Hash;

/// Proof that a leaf is the one at `index` in a tree of `count` leaves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InclusionProof {
    /// The zero-based position of the leaf.
    pub index: u64,
    /// The number of leaves in the tree. Trust it only if the root is bound to it with [`super::bind`].
    pub count: u64,
    /// Roots of the sibling subtrees, the lowest first. At most [`super::MAX_PATH`].
    #[serde(deserialize_with = "capped_path")]
    pub path: Vec<Hash>,
}

impl InclusionProof {
    /// Computes the root implied by `leaf` being at `index`. Returns `None` if the index, count and path length are
    /// inconsistent.
    ///
    /// To check against a root in a block header, compare that root with `bind(context, self.count, root)`.
    #[must_use]
    pub fn root(&self, leaf: Hash) -> Option<Hash> {
        // RFC 9162, section 2.1.3.2: `position` and `last` are its fn and sn.
        let mut last = self.count.checked_sub(1)?;
        let mut position = self.index;
        if position > last {
            return None;
        }
        let mut subtree = leaf;
        for sibling in &self.path {
            if last == 0 {
                return None;
            }
            if is_right_child(position, last) {
                subtree = hash_children(sibling, &subtree);
                (position, last) = skip_promoted(position, last);
            } else {
                subtree = hash_children(&subtree, sibling);
            }
            (position, last) = ascend(position, last, 1);
        }
        (last == 0).then_some(subtree)
    }

    /// Returns whether the proof shows that `leaf` is at `index` in the tree with this `root`.
    #[must_use]
    pub fn verify(&self, leaf: Hash, root: Hash) -> bool {
        self.root(leaf) == Some(root)
    }
}

/// Proof that the tree of `old_count` leaves is a prefix of the tree of `new_count` leaves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConsistencyProof {
    /// The number of leaves in the older tree.
    pub old_count: u64,
    /// The number of leaves in the newer tree.
    pub new_count: u64,
    /// Roots of subtrees of the newer tree, the lowest first. At most [`super::MAX_PATH`].
    #[serde(deserialize_with = "capped_path")]
    pub path: Vec<Hash>,
}

impl ConsistencyProof {
    /// Returns whether the proof shows that the tree with `old_root` is a prefix of the tree with `new_root`.
    ///
    /// The path must be empty if the older tree is empty or the trees have the same size. Both arguments are plain
    /// Merkle roots. A caller that has roots bound to their counts must obtain the plain roots with the proof and check
    /// them with [`super::bind`].
    #[must_use]
    pub fn verify(&self, old_root: Hash, new_root: Hash) -> bool {
        if self.old_count == self.new_count {
            return self.path.is_empty() && old_root == new_root && (self.new_count > 0 || new_root == empty_root());
        }
        if self.old_count == 0 {
            return self.path.is_empty() && old_root == empty_root();
        }
        self.roots(old_root) == Some((old_root, new_root))
    }

    /// Computes the old and new roots from the path. Requires `0 < old_count < new_count`.
    fn roots(&self, old_root: Hash) -> Option<(Hash, Hash)> {
        // RFC 9162, section 2.1.4.2: `position` and `last` are its fn and sn, `old` and `new` its fr and sr.
        let mut position = self.old_count.checked_sub(1)?;
        let mut last = self.new_count.checked_sub(1)?;
        if position >= last {
            return None;
        }
        (position, last) = ascend(position, last, position.trailing_ones());
        let mut path = self.path.iter();
        // If the older tree's size is a power of two, it is a subtree of the newer tree. The verifier knows its root,
        // so the path omits it.
        let start = if self.old_count.is_power_of_two() { old_root } else { *path.next()? };
        let mut old = start;
        let mut new = start;
        for subtree in path {
            if last == 0 {
                return None;
            }
            if is_right_child(position, last) {
                old = hash_children(subtree, &old);
                new = hash_children(subtree, &new);
                (position, last) = skip_promoted(position, last);
            } else {
                new = hash_children(&new, subtree);
            }
            (position, last) = ascend(position, last, 1);
        }
        (last == 0).then_some((old, new))
    }
}

/// Returns whether the node at `position` is a right child, given the `last` position on its level. A last node without
/// a sibling counts as one, because it is promoted until it has a left sibling.
const fn is_right_child(position: u64, last: u64) -> bool {
    position & 1 == 1 || position == last
}

/// Skips the levels through which a last node without a sibling is promoted. `position` is never 0 here, because that
/// node would be the root.
const fn skip_promoted(position: u64, last: u64) -> (u64, u64) {
    ascend(position, last, position.trailing_zeros())
}

/// Moves both positions up the tree by `levels` levels.
const fn ascend(position: u64, last: u64, levels: u32) -> (u64, u64) {
    match (position.checked_shr(levels), last.checked_shr(levels)) {
        (Some(position), Some(last)) => (position, last),
        _ => (0, 0),
    }
}

/// Builds the inclusion proof for the leaf at `index`, or returns `None` if `index` is out of range. The cost is linear
/// in the number of leaves.
#[must_use]
pub fn prove_inclusion(leaves: &[Hash], index: u64) -> Option<InclusionProof> {
    let position = usize::try_from(index).ok().filter(|position| *position < leaves.len())?;
    let mut path = Vec::new();
    build_inclusion_path(leaves, position, &mut path);
    Some(InclusionProof { index, count: u64::try_from(leaves.len()).ok()?, path })
}

/// `PATH(m, D[n])` of RFC 6962, section 2.1.1.
fn build_inclusion_path(leaves: &[Hash], index: usize, path: &mut Vec<Hash>) {
    if leaves.len() < 2 {
        return;
    }
    let (left, right) = split(leaves);
    if let Some(index) = index.checked_sub(left.len()) {
        build_inclusion_path(right, index, path);
        path.push(root(left));
    } else {
        build_inclusion_path(left, index, path);
        path.push(root(right));
    }
}

/// Builds the proof that the first `old_count` leaves are a prefix of `leaves`. Returns `None` if there are fewer than
/// `old_count` leaves.
#[must_use]
pub fn prove_consistency(leaves: &[Hash], old_count: u64) -> Option<ConsistencyProof> {
    let old = usize::try_from(old_count).ok().filter(|old| *old <= leaves.len())?;
    let mut path = Vec::new();
    if old > 0 {
        build_consistency_path(leaves, old, true, &mut path);
    }
    Some(ConsistencyProof { old_count, new_count: u64::try_from(leaves.len()).ok()?, path })
}

/// `SUBPROOF(m, D[n], b)` of RFC 6962, section 2.1.2. `known` is b: true while the older tree starts at this subtree's
/// first leaf, so the verifier already has its root.
fn build_consistency_path(leaves: &[Hash], old: usize, known: bool, path: &mut Vec<Hash>) {
    if old >= leaves.len() {
        if !known {
            path.push(root(leaves));
        }
        return;
    }
    let (left, right) = split(leaves);
    match old.checked_sub(left.len()) {
        Some(old) if old > 0 => {
            build_consistency_path(right, old, false, path);
            path.push(root(left));
        }
        _ => {
            build_consistency_path(left, old, known, path);
            path.push(root(right));
        }
    }
}

/// Splits at the largest power of two below the number of leaves. Requires at least two leaves.
fn split(leaves: &[Hash]) -> (&[Hash], &[Hash]) {
    leaves.split_at(leaves.len().next_power_of_two() / 2)
}
