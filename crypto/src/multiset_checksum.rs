//! Keeps the tally: 16 bytes by which whoever drew its key knows whether two sets of records are the same.
//!
//! Invariant: it is the sum, modulo 2^128, of a keyed BLAKE3 over each record, in whatever order they come. Sets that
//! were fixed before the key was drawn, and differ, have one tally with a probability of 2^-128. Whoever knows the key
//! can make two that do: so it is no digest, and stays in the process and its private files. Leaves digests of sets to
//! `lattice`.

use serde::{Deserialize, Serialize};

use crate::random::{self, RandomError};

/// The key of some tallies, which can be compared with each other.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct TallyKey([u8; 32]);

impl TallyKey {
    /// A new one, from the operating system's randomness.
    ///
    /// # Errors
    /// [`RandomError`] if there is none.
    pub fn draw() -> Result<Self, RandomError> {
        random::bytes().map(Self)
    }
}

impl std::fmt::Debug for TallyKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TallyKey(..)")
    }
}

/// The sum over a set. Empty at the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally(u128);

impl Tally {
    /// Counts a record: bytes that stand for it alone (the caller encodes lengths of its parts).
    pub fn add(&mut self, key: &TallyKey, record: &[u8]) {
        let hash = blake3::keyed_hash(&key.0, record);
        let (term, _) = hash.as_bytes().split_first_chunk().unwrap_or((&[0; 16], &[]));
        self.0 = self.0.wrapping_add(u128::from_le_bytes(*term));
    }
}

#[cfg(test)]
mod tests {
    use super::{Tally, TallyKey};

    fn tally(key: &TallyKey, records: &[&[u8]]) -> Tally {
        let mut tally = Tally::default();
        records.iter().for_each(|record| tally.add(key, record));
        tally
    }

    #[test]
    fn order_does_not_matter_and_every_record_does() {
        let key = TallyKey::draw().unwrap();
        let all = tally(&key, &[b"a", b"b", b"c"]);
        assert_eq!(tally(&key, &[b"c", b"a", b"b"]), all);
        let others: [&[&[u8]]; 3] = [&[b"a", b"b"], &[b"a", b"b", b"d"], &[b"a", b"b", b"c", b"c"]];
        for other in others {
            assert_ne!(tally(&key, other), all);
        }
        assert_ne!(tally(&TallyKey::draw().unwrap(), &[b"a", b"b", b"c"]), all);
    }
}
