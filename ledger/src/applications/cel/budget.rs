//! The step budget, which bounds the time and memory of evaluation.

use super::error::Fault;

/// Over sixty times the budget of the largest transaction, and small enough for the heap's 32-bit offsets.
const MAX_STEPS: u64 = 1 << 26;
const BYTES_PER_STEP: u64 = 16;

/// The steps that evaluations may use together.
#[derive(Clone, Debug)]
pub struct Budget {
    limit: u64,
    left: u64,
    /// Whether patterns are charged by their size at protocol level 6.
    pub(super) is_level_6: bool,
}

impl Budget {
    /// A budget of `steps`, or of 2^26 if that is less.
    pub fn new(steps: u64) -> Self {
        let limit = steps.min(MAX_STEPS);
        Self { limit, left: limit, is_level_6: false }
    }

    /// Like [`Self::new`], with the cheaper patterns of protocol level 6.
    pub fn at_level_6(steps: u64) -> Self {
        Self { is_level_6: true, ..Self::new(steps) }
    }

    /// The steps charged so far. Once a charge has failed, this equals the limit.
    pub fn used(&self) -> u64 {
        self.limit.saturating_sub(self.left)
    }

    /// The steps that were available at the start.
    pub fn limit(&self) -> u64 {
        self.limit
    }

    pub(super) fn charge(&mut self, steps: u64) -> Result<(), Fault> {
        let left = self.left.checked_sub(steps);
        self.left = left.unwrap_or(0);
        if left.is_some() { Ok(()) } else { Err(Fault::Budget) }
    }
}

/// The cost of handling `bytes` bytes.
pub(super) fn steps_for(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX) / BYTES_PER_STEP
}
