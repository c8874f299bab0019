//! RFC 6962 Merkle trees over BLAKE3: roots, inclusion proofs, consistency proofs and an append-only [`Frontier`].
//!
//! Leaves and inner nodes are hashed under different contexts, so a leaf cannot be passed off as an inner node. A proof
//! alone does not authenticate the tree size: the proof for leaf 2 of 3 also verifies as leaf 1 of 2. Block headers
//! therefore store each root bound to its leaf count (see [`bind`]).
//!
//! See RFC 6962, section 2.1, and RFC 9162, sections 2.1.3.2 and 2.1.4.2.

mod frontier;
mod proof;
mod tree;

use std::fmt;

pub use frontier::{Frontier, InvalidFrontier};
pub use proof::{ConsistencyProof, InclusionProof, prove_consistency, prove_inclusion};
use serde::Deserializer;
use serde::de::{Error, SeqAccess, Visitor};
pub use tree::Tree;

use crate::hash::{Context, Hash};

/// The maximum number of hashes in a proof or a frontier, which is enough for 2^64 leaves.
pub const MAX_PATH: usize = 64;

/// Fewer pairs of nodes than this are hashed faster one by one than with [`Hash::of_each`].
const MIN_BATCHED_PAIRS: usize = 5;

/// Hashes `bytes` as a leaf. `context` identifies the kind of data in the leaf.
#[must_use]
pub fn leaf(context: Context, bytes: &[u8]) -> Hash {
    Hash::of(context, &[bytes])
}

/// Computes the Merkle root of `leaves`, which must already be hashed with [`leaf`].
///
/// The root of a single leaf is that leaf. The root of an empty tree is the hash of no bytes under
/// [`Context::MerkleEmpty`].
#[must_use]
pub fn root(leaves: &[Hash]) -> Hash {
    let mut frontier = Frontier::new();
    frontier.push_all(leaves);
    frontier.root()
}

/// Binds a root to its leaf count, as stored in block headers: the hash of the count (8 bytes, little-endian) followed
/// by the root.
#[must_use]
pub fn bind(context: Context, count: u64, root: Hash) -> Hash {
    Hash::of(context, &[&count.to_le_bytes(), root.as_bytes()])
}

/// The root of the empty tree.
fn empty_root() -> Hash {
    Hash::of(Context::MerkleEmpty, &[])
}

/// Hashes an inner node from its left and right children.
fn hash_children(left: &Hash, right: &Hash) -> Hash {
    Hash::of(Context::MerkleNode, &[left.as_bytes(), right.as_bytes()])
}

/// Returns the parent of each pair of nodes. The last item may be a single node, which is promoted unchanged.
fn parents<'n>(pairs: impl ExactSizeIterator<Item = &'n [Hash]>) -> Vec<Hash> {
    if pairs.len() < MIN_BATCHED_PAIRS {
        let parent = |pair: &'n [Hash]| pair.iter().copied().reduce(|left, right| hash_children(&left, &right));
        return pairs.filter_map(parent).collect();
    }
    let mut joined = Vec::with_capacity(pairs.len());
    let mut promoted = None;
    for pair in pairs {
        match pair {
            [left, right] => joined.push([*left.as_bytes(), *right.as_bytes()]),
            alone => promoted = alone.first(),
        }
    }
    let inputs: Vec<&[u8]> = joined.iter().map(|pair| pair.as_flattened()).collect();
    let mut parents = Hash::of_each(Context::MerkleNode, &inputs);
    parents.extend(promoted);
    parents
}

/// Deserialises a list of at most [`MAX_PATH`] hashes. It ignores the declared length and fails once the limit is
/// exceeded.
fn capped_path<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Hash>, D::Error> {
    struct Path;

    impl<'de> Visitor<'de> for Path {
        type Value = Vec<Hash>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {MAX_PATH} hashes")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut hashes: A) -> Result<Vec<Hash>, A::Error> {
            let mut path = Vec::new();
            while let Some(hash) = hashes.next_element()? {
                if path.len() == MAX_PATH {
                    return Err(A::Error::custom(format_args!("more than {MAX_PATH} hashes")));
                }
                path.push(hash);
            }
            Ok(path)
        }
    }

    deserializer.deserialize_seq(Path)
}
