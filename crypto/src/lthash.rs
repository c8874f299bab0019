//! LtHash, a homomorphic multiset hash. Elements can be added and removed in any order at constant cost.
//!
//! The accumulator is the sum of its elements' expansions, so equal multisets have equal digests regardless of their
//! history. The caller chooses how to encode an element.
//!
//! This is LtHash16 from Lewi et al., "Securing Update Propagation with Homomorphic Hashing" (IACR ePrint 2019/227),
//! with BLAKE3 as the expansion function.

use std::fmt;

use crate::hash::{Context, Hash, Hasher};

/// Number of 16-bit lanes.
const LANES: usize = 1024;

/// Length of an accumulator in bytes.
pub const LTHASH_LENGTH: usize = 2048;

/// An LtHash accumulator: 1024 lanes of 16 bits, each added modulo 2^16. The empty set is all zeros.
///
/// An element that is added twice counts twice. Removing an element that was never added is not detected and gives a
/// digest that matches no set, so the caller must remove only elements that it added.
#[derive(Clone, PartialEq, Eq)]
pub struct LtHash(Box<[u16; LANES]>);

impl LtHash {
    /// Creates the accumulator of the empty set.
    #[must_use]
    pub fn new() -> Self {
        Self(Box::new([0; LANES]))
    }

    /// Adds each of `elements`. This can be faster than adding them one by one.
    pub fn add(&mut self, elements: &[&[u8]]) {
        self.apply(elements, u16::wrapping_add);
    }

    /// Removes each of `elements`, which were added earlier.
    pub fn remove(&mut self, elements: &[&[u8]]) {
        self.apply(elements, u16::wrapping_sub);
    }

    /// Adds one element. Its encoding must be unambiguous, so the caller must length-prefix variable-length parts.
    pub fn add_element(&mut self, element: &[u8]) {
        self.add(&[element]);
    }

    /// Removes an element that was added earlier.
    pub fn remove_element(&mut self, element: &[u8]) {
        self.remove(&[element]);
    }

    /// Adds all elements of `other`. This lets the caller hash parts of a set separately and merge the results.
    pub fn combine(&mut self, other: &Self) {
        for (lane, addend) in self.0.iter_mut().zip(other.0.iter()) {
            *lane = lane.wrapping_add(*addend);
        }
    }

    /// Returns the 32-byte digest of the set.
    #[must_use]
    pub fn digest(&self) -> Hash {
        Hash::of(Context::StateDigest, &[&self.to_bytes()])
    }

    /// Serialises the lanes in order, each in little-endian byte order.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; LTHASH_LENGTH] {
        let mut bytes = [0; LTHASH_LENGTH];
        for (out, lane) in bytes.as_chunks_mut::<2>().0.iter_mut().zip(self.0.iter()) {
            *out = lane.to_le_bytes();
        }
        bytes
    }

    /// Deserialises the output of [`Self::to_bytes`]. Any 2048 bytes are a valid accumulator.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; LTHASH_LENGTH]) -> Self {
        let mut accumulator = Self::new();
        for (lane, bytes) in accumulator.0.iter_mut().zip(bytes.as_chunks::<2>().0) {
            *lane = u16::from_le_bytes(*bytes);
        }
        accumulator
    }

    /// Expands each element to 2048 bytes with BLAKE3's extended output, and adds or subtracts those.
    fn apply(&mut self, elements: &[&[u8]], operation: impl Fn(u16, u16) -> u16) {
        let mut expansion = [0; LTHASH_LENGTH];
        #[cfg(target_arch = "x86_64")]
        if !elements.is_empty() && crate::hash::lanes::sum_outputs(Context::StateElement, elements, &mut expansion) {
            return self.apply_expansion(&expansion, operation);
        }
        for element in elements {
            Hasher::new(Context::StateElement).update(element).finish_into(&mut expansion);
            self.apply_expansion(&expansion, &operation);
        }
    }

    fn apply_expansion(&mut self, expansion: &[u8; LTHASH_LENGTH], operation: impl Fn(u16, u16) -> u16) {
        for (lane, bytes) in self.0.iter_mut().zip(expansion.as_chunks::<2>().0) {
            *lane = operation(*lane, u16::from_le_bytes(*bytes));
        }
    }
}

impl Default for LtHash {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for LtHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "LatticeHash({})", self.digest())
    }
}
