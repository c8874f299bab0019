//! The simulator's seeded random number generator.
//!
//! The algorithm is SplitMix64 (Steele, Lea and Flood, 2014). It is not cryptographically secure.

#[doc(hidden)]
pub use crate::compat::in_simulator_random::*;
use crate::input::Entropy;

/// A deterministic pseudorandom number generator.
#[derive(Clone, Debug)]
pub struct SimRng(u64);

impl SimRng {
    /// Creates a generator from `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// The next 64 bits.
    pub fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Derives a separate generator, so that sampling from one does not affect the other.
    #[must_use]
    pub fn split(&mut self) -> Self {
        Self(self.bits())
    }

    /// Returns true with a probability of `permille` per thousand.
    pub fn chance(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// A random number in `low..=high`.
    pub fn between(&mut self, low: u64, high: u64) -> u64 {
        low.saturating_add(self.below(high.saturating_sub(low).saturating_add(1)))
    }
}

impl Entropy for SimRng {
    fn below(&mut self, bound: u64) -> u64 {
        self.bits().checked_rem(bound).unwrap_or(0)
    }
}
