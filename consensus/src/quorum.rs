//! Majority and quorum arithmetic, independent of the protocol.
//!
//! Invariant: any two quorums of one configuration share a voter. A joint quorum contains a majority of both voter
//! sets, so it also intersects every quorum of the previous and of the next configuration.

use std::collections::BTreeSet;

use quipu_crypto::id::{Height, Slot};

use crate::block::Configuration;
#[doc(hidden)]
pub use crate::compat::in_quorum::*;
/// Whether `agree` is true for more than half of `voters`. False if `voters` is empty.
#[must_use]
pub fn is_majority(voters: &BTreeSet<Slot>, agree: impl Fn(Slot) -> bool) -> bool {
    let agreeing = voters.iter().filter(|voter| agree(**voter)).count();
    agreeing > voters.len() / 2
}

/// Whether the nodes for which `agree` is true form a quorum. A joint configuration needs a majority of each voter set,
/// not of their union (CCF#3837).
#[must_use]
pub fn is_quorum(configuration: &Configuration, agree: impl Fn(Slot) -> bool) -> bool {
    is_majority(&configuration.voters, &agree)
        && (configuration.outgoing.is_empty() || is_majority(&configuration.outgoing, &agree))
}

/// The greatest height that a quorum has reached, given each voter's `match_index`.
#[must_use]
pub fn quorum_height(configuration: &Configuration, match_index: impl Fn(Slot) -> Height) -> Height {
    let incoming = height_of_majority(&configuration.voters, &match_index);
    if configuration.outgoing.is_empty() {
        incoming
    } else {
        incoming.min(height_of_majority(&configuration.outgoing, &match_index))
    }
}

/// The greatest height that a majority has reached: the middle element in descending order.
fn height_of_majority(voters: &BTreeSet<Slot>, match_index: impl Fn(Slot) -> Height) -> Height {
    let mut heights: Vec<Height> = voters.iter().map(|voter| match_index(*voter)).collect();
    heights.sort_unstable_by(|left, right| right.cmp(left));
    heights.get(heights.len() / 2).copied().unwrap_or(Height::ZERO)
}
