//! A leaf of the key tree: the slots of consecutive keys, and a search that needs none of those keys.
//!
//! A slot records where the *next* key first differs from its own, and three bytes of the next key from there. That
//! makes a leaf a flattened Patricia trie, as in the String B-tree (Ferragina and Grossi, JACM 1999). The search looks
//! only at those bytes, so its cost does not depend on how long a prefix the keys share.

use std::cmp::Ordering;

use super::cache::ALIGNMENT;
use super::runs::EntryRef;

/// The offset of a key's active entry in the cache, in units of [`ALIGNMENT`] (5 bytes), the length of the common prefix
/// of the key and the next one (2), and the [`window`] of the next key after that prefix (3).
pub(super) type Slot = [u8; 10];

/// Returns `None` if the offset is 8 TiB or more.
pub(super) fn slot(entry: &EntryRef<'_>, offset: u64) -> Option<Slot> {
    let [a, b, c, d, e, 0, 0, 0] = offset.div_euclid(ALIGNMENT.into()).to_le_bytes() else {
        return None;
    };
    // No key is above this one, because the first byte is the length of a namespace.
    let next = entry.next.unwrap_or(&[u8::MAX]);
    let shared = common_prefix(entry.key.unwrap_or_default(), next);
    let [f, g] = u16::try_from(shared).ok()?.to_le_bytes();
    let [h, i, j, _] = window(next, shared).to_be_bytes();
    Some([a, b, c, d, e, f, g, h, i, j])
}

pub(super) fn offset(&[a, b, c, d, e, ..]: &Slot) -> u64 {
    u64::from_le_bytes([a, b, c, d, e, 0, 0, 0]).saturating_mul(ALIGNMENT.into())
}

/// Guesses the position of the last key up to `key`, in a leaf that starts with `first_key`. The first key of the next
/// leaf has the position `slots.len()`.
///
/// The guess is right if `key` exists. Otherwise it can be wrong, if `key` differs from its neighbours first in a byte
/// that no slot has.
pub(super) fn guess(first_key: &[u8], slots: &[Slot], key: &[u8]) -> usize {
    let mut found = 0;
    let mut is_passed = true;
    // The result of the last comparison holds for the following keys as long as they share more than `depth` bytes.
    let mut depth = common_prefix(first_key, key);
    // `key` is known to share this many bytes with the key at hand.
    let mut matched = depth;
    for (&[.., f, g, h, i, j], next) in slots.iter().zip(1..) {
        let shared = usize::from(u16::from_le_bytes([f, g]));
        if shared <= depth {
            let ours = window(key, shared);
            let theirs = u32::from_be_bytes([h, i, j, 0]);
            let equal_bytes = usize::try_from((ours ^ theirs).leading_zeros() / 8).unwrap_or(0);
            if shared <= matched {
                if ours < theirs {
                    break;
                }
                matched = shared.saturating_add(equal_bytes.min(3));
            }
            (is_passed, depth) = match ours.cmp(&theirs) {
                Ordering::Greater => (true, shared.saturating_add(equal_bytes)),
                Ordering::Equal if key.len() > shared => (true, usize::MAX),
                Ordering::Equal | Ordering::Less => (false, shared),
            };
        }
        if is_passed {
            found = next;
        }
    }
    found
}

/// Three bytes of `key` from `start` on, padded with zeros, as the upper bytes of a number.
fn window(key: &[u8], start: usize) -> u32 {
    u32::from_be_bytes(match *key.get(start..).unwrap_or_default() {
        [a, b, c, ..] => [a, b, c, 0],
        [a, b] => [a, b, 0, 0],
        [a] => [a, 0, 0, 0],
        [] => [0; 4],
    })
}

fn common_prefix(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(left, right)| left == right).count()
}
