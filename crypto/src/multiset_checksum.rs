//! A keyed, order-independent 16-byte checksum for testing whether two multisets of records are equal.
//!
//! The checksum is the sum, modulo 2^128, of the keyed BLAKE3 hash of each record. Two different sets that were fixed
//! before the key was generated collide with probability about 2^-128. Anyone who knows the key can construct a
//! collision, so the key and the checksums must stay within the process and its private files. For a public digest of a
//! set, use LtHash.

use serde::{Deserialize, Serialize};

use crate::random::{self, RandomError};

/// The secret key of a [`MultisetChecksum`]. Checksums are comparable only if they use the same key.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct MultisetChecksumKey([u8; 32]);

impl MultisetChecksumKey {
    /// Generates a key with the operating system's random number generator.
    ///
    /// # Errors
    /// Returns [`RandomError`] if the generator fails.
    pub fn generate() -> Result<Self, RandomError> {
        random::bytes().map(Self)
    }
}

impl std::fmt::Debug for MultisetChecksumKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TallyKey(..)")
    }
}

/// An order-independent checksum of a multiset of records. The default value is the checksum of the empty set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultisetChecksum(u128);

impl MultisetChecksum {
    /// Adds a record. Its encoding must be unambiguous, so the caller must length-prefix variable-length parts.
    pub fn add(&mut self, key: &MultisetChecksumKey, record: &[u8]) {
        let hash = blake3::keyed_hash(&key.0, record);
        let (addend, _) = hash.as_bytes().split_first_chunk().unwrap_or((&[0; 16], &[]));
        self.0 = self.0.wrapping_add(u128::from_le_bytes(*addend));
    }
}

#[cfg(test)]
mod tests {
    use super::{MultisetChecksum, MultisetChecksumKey};

    fn tally(key: &MultisetChecksumKey, records: &[&[u8]]) -> MultisetChecksum {
        let mut tally = MultisetChecksum::default();
        records.iter().for_each(|record| tally.add(key, record));
        tally
    }

    #[test]
    fn order_does_not_matter_and_every_record_does() {
        let key = MultisetChecksumKey::generate().unwrap();
        let all = tally(&key, &[b"a", b"b", b"c"]);
        assert_eq!(tally(&key, &[b"c", b"a", b"b"]), all);
        let others: [&[&[u8]]; 3] = [&[b"a", b"b"], &[b"a", b"b", b"d"], &[b"a", b"b", b"c", b"c"]];
        for other in others {
            assert_ne!(tally(&key, other), all);
        }
        assert_ne!(tally(&MultisetChecksumKey::generate().unwrap(), &[b"a", b"b", b"c"]), all);
    }
}
