//! The identifier space: positions on a circle of 2^64 points.

use std::fmt::{self, Debug, Display};

use serde::{Deserialize, Serialize};

/// The place of a peer or of a key on the ring. Clockwise is towards larger numbers, and wraps round to zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Position(pub u64);

impl Position {
    /// The clockwise distance to `other`; zero if they are equal.
    #[must_use]
    pub const fn distance_to(self, other: Self) -> u64 {
        other.0.wrapping_sub(self.0)
    }

    /// Whether this lies strictly inside the clockwise arc from `start` to `end`. If they are equal, the arc is the
    /// whole ring without that point.
    #[must_use]
    pub const fn is_between(self, start: Self, end: Self) -> bool {
        let first = start.plus(1);
        first.distance_to(self) < first.distance_to(end)
    }

    pub(crate) const fn plus(self, distance: u64) -> Self {
        Self(self.0.wrapping_add(distance))
    }
}

impl Display for Position {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:016x}", self.0)
    }
}

/// What the host needs to reach a peer.
///
/// Contacts with equal positions name the same peer. They are unequal if its address differs, and then the one that
/// the peer gave itself replaces the other.
pub trait Contact: Clone + Debug + PartialEq {
    /// The peer's place on the ring.
    fn position(&self) -> Position;
}
