//! Keeps the clocks of the peers beside the own one: a node whose clock is off must not campaign.
//!
//! A clock is off if it is more than 2.5 s from the median of this node's and the reachable voters' clocks (the lower
//! median for an even count). See `docs/consensus.md`, "Block time".

use std::collections::BTreeMap;

use quipu_crypto::id::{Slot, TimeMs};
use quipu_ledger::rules::quorum;

use crate::client_protocol::ClockStatus;

/// Furthest from the median that a candidate's clock may be, ms.
const MAX_CLOCK_DEVIATION_MS: i64 = 2_500;

/// How far the peers' clocks are ahead of the own one, ms.
#[derive(Debug, Default)]
pub(super) struct Clocks {
    ahead: BTreeMap<Slot, i64>,
}

impl Clocks {
    /// A peer told its time.
    pub(super) fn heard(&mut self, peer: Slot, theirs: TimeMs, own: TimeMs) {
        let ahead = signed(theirs).saturating_sub(signed(own));
        self.ahead.insert(peer, ahead);
    }

    /// A peer can no longer be reached.
    pub(super) fn lost(&mut self, peer: Slot) {
        self.ahead.remove(&peer);
    }

    /// Whether this node may stand for election among so many voters: its clock is sound, as far as the others can say,
    /// and as many have said so as it takes to elect it. One that has just started and heard nobody may be far off.
    pub(super) fn may_lead(&self, voters: usize) -> bool {
        let others = quorum::majority(voters).saturating_sub(1);
        self.ahead.len() >= others && !self.status().wrong
    }

    /// Where the own clock stands beside the median.
    pub(super) fn status(&self) -> ClockStatus {
        let mut all: Vec<i64> = self.ahead.values().copied().chain([0]).collect();
        all.sort_unstable();
        let middle = all.len().saturating_sub(1) / 2;
        let ahead_ms = all.get(middle).map_or(0, |median| median.saturating_neg());
        ClockStatus {
            ahead_ms,
            wrong: ahead_ms.saturating_abs() > MAX_CLOCK_DEVIATION_MS,
        }
    }
}

fn signed(time: TimeMs) -> i64 {
    i64::try_from(time.get()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_far_from_the_median_is_not_sound_and_one_wrong_peer_does_not_matter() {
        let mut clocks = Clocks::default();
        assert_eq!(clocks.status(), ClockStatus::default());
        clocks.heard(Slot(2), TimeMs(100_000), TimeMs(10_000));
        assert!(!clocks.status().wrong, "of two the lower middle is the own clock");
        clocks.heard(Slot(3), TimeMs(10_100), TimeMs(10_000));
        assert!(!clocks.status().wrong);
        clocks.heard(Slot(3), TimeMs(12_501), TimeMs(10_000));
        assert_eq!(
            clocks.status(),
            ClockStatus {
                ahead_ms: -2_501,
                wrong: true
            }
        );
        clocks.lost(Slot(2));
        clocks.lost(Slot(3));
        assert!(!clocks.status().wrong);
    }

    /// Regression: a node whose clock was 16 s ahead was elected before it had compared clocks. Its blocks were
    /// rejected, and then accepted in its next term.
    #[test]
    fn who_has_not_heard_a_majority_does_not_stand_for_election() {
        let mut clocks = Clocks::default();
        assert!(clocks.may_lead(1) && !clocks.may_lead(2) && !clocks.may_lead(3));
        clocks.heard(Slot(2), TimeMs(10_000), TimeMs(10_000));
        assert!(clocks.may_lead(3) && !clocks.may_lead(4));
        clocks.heard(Slot(2), TimeMs(10_000), TimeMs(26_000));
        assert!(!clocks.may_lead(3), "of two the lower one counts");
    }
}
