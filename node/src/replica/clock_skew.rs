//! Estimation of the current time from this node's wall clock, its monotonic clock and the other voters' clocks.
//!
//! Block time never decreases, so one block from a clock that is ahead moves the chain's time permanently. The wall
//! clock is therefore not used for a while after it jumps forward, nor while it is ahead of the other voters' clocks.
//! See `docs/consensus.md`, "Block time".

use std::collections::BTreeMap;

use quipu_client::protocol::ClockStatus;
use quipu_consensus::input::Tick;
use quipu_crypto::id::{Slot, TimeMs};
use quipu_ledger::limits::MAX_TIME_AHEAD_MS;
use quipu_ledger::quorum;

use crate::limits::CLOCK_INTERVAL_MS;

/// A clock is wrong if it is further than this from the median, and has jumped if it moves by more at once. In
/// milliseconds.
const MAX_CLOCK_DEVIATION_MS: i64 = 2_500;
/// How long a jump of the wall clock must last before it is accepted as a correction.
const JUMP_HOLD_MS: u64 = 10_000;
/// How long a peer's report counts if it is far ahead of the local clock. A link can fail while its session lasts, and
/// the peer's clock may have been corrected since. An old report that is not ahead can do no lasting harm.
const REPORT_LIFETIME_MS: u64 = 3 * CLOCK_INTERVAL_MS;
/// How long a leader's clock must be wrong before each attempt to transfer leadership. The delay allows for late
/// reports from peers.
const TRANSFER_AFTER_MS: u64 = 2_000;

/// The longest time that a peer's report is assumed to wait in queues and on the link, in milliseconds.
const MAX_REPORT_DELAY_MS: u64 = 60_000;
/// Two clocks that run normally drift apart by less than one part in this many.
const DRIFT_RATIO: u64 = 100;

/// What another voter has reported during the current session.
#[derive(Debug)]
struct PeerClock {
    /// Its clock.
    offset: i64,
    received_at: Tick,
    /// The earlier of its clock and the local clock when the two last agreed.
    agreed: Option<i64>,
}

/// The local and peer clocks. Each is stored as its offset from the monotonic clock in milliseconds, so a jump of one
/// does not disturb the others.
#[derive(Debug, Default)]
pub(super) struct ClockTracker {
    /// The other voters that have a session with this node.
    peers: BTreeMap<Slot, PeerClock>,
    /// The monotonic clock at the last [`Self::observe`].
    now: Tick,
    /// The wall clock then.
    wall: i64,
    /// The wall clock without a forward jump that is not accepted yet. `None` before the first observation.
    steady: Option<i64>,
    /// When `steady` last jumped.
    steady_since: Tick,
    /// The wall clock before its last step back, if it had lasted until then, and the time of that step.
    before_step_back: Option<(i64, Tick)>,
    /// Since when `wall` has been far ahead of `steady`.
    jumped_at: Option<Tick>,
    /// The time of the last executed block.
    chain: i64,
    /// Since when the local clock has been far from the median.
    wrong_since: Option<Tick>,
    /// How many voters may report any time. The median counts only if honest readings outnumber theirs.
    pub(super) liars: usize,
}

impl ClockTracker {
    /// Records a reading of the local clocks. Call it at the start of every step.
    pub(super) fn observe(&mut self, now: Tick, wall: TimeMs, chain_time: TimeMs) {
        self.wall = offset(wall, now);
        self.chain = offset(chain_time, now);
        let lasted_ms = std::mem::replace(&mut self.now, now).since(self.steady_since);
        // The wall clock has stepped back. If it soon returns, that is not treated as a forward jump, provided that the
        // old time had lasted. Otherwise a wrong time from boot could come back without the wait.
        if let Some(steady) = self.steady.filter(|steady| is_far_ahead(*steady, self.wall)) {
            self.before_step_back = (lasted_ms >= JUMP_HOLD_MS).then_some((steady, now));
        }
        let has_returned = self
            .before_step_back
            .is_some_and(|(before, at)| now.since(at) < JUMP_HOLD_MS && !are_far_apart(before, self.wall));
        let has_jumped = is_far_ahead(self.wall, self.own()) && !has_returned;
        // The first reading after a jump starts the wait. Any reading without the jump cancels it.
        if !has_jumped || now.since(*self.jumped_at.get_or_insert(now)) >= JUMP_HOLD_MS {
            self.accept_wall_clock();
        }
    }

    fn accept_wall_clock(&mut self) {
        if self.steady.is_none_or(|steady| are_far_apart(steady, self.wall)) {
            self.steady_since = self.now;
        }
        self.steady = Some(self.wall);
        self.jumped_at = None;
    }

    /// The peers whose reports count.
    fn reports(&self) -> impl Iterator<Item = &PeerClock> {
        let is_recent = |peer: &PeerClock| self.now.since(peer.received_at) <= REPORT_LIFETIME_MS;
        let peers = self.peers.values();
        peers.filter(move |peer| is_recent(peer) || !is_far_ahead(peer.offset, self.own()))
    }

    /// Records the time that another voter reported.
    pub(super) fn record_peer(&mut self, peer: Slot, theirs: TimeMs, now: Tick) {
        let theirs = self.without_delay(peer, offset(theirs, now), now);
        // If a peer reports the time to which the wall clock has jumped, the jump was a correction. Peers leave their
        // own recent jumps out of their reports, so two clocks that jump together do not confirm each other.
        if self.jumped_at.is_some() && !are_far_apart(theirs, self.wall) {
            self.accept_wall_clock();
        }
        let agreed = (!are_far_apart(theirs, self.own())).then(|| theirs.min(self.own()));
        // If the two clocks disagree now, keep their last agreement. `median` uses it to tell which one has moved.
        let clock =
            PeerClock { offset: theirs, received_at: now, agreed: agreed.or_else(|| self.peers.get(&peer)?.agreed) };
        self.peers.insert(peer, clock);
    }

    /// Corrects a report for the time that it has waited. Under overload every report is late, which would make all the
    /// peers look behind, and so this node's clock wrong. A delay only ever makes a clock look earlier, so a peer that has
    /// agreed with this node may fall back only as fast as clocks drift.
    fn without_delay(&self, peer: Slot, reported: i64, now: Tick) -> i64 {
        let previous = self.peers.get(&peer).filter(|previous| {
            !are_far_apart(previous.offset, self.own()) && previous.offset.abs_diff(reported) <= MAX_REPORT_DELAY_MS
        });
        previous.map_or(reported, |previous| {
            reported.max(previous.offset.saturating_sub_unsigned(now.since(previous.received_at) / DRIFT_RATIO))
        })
    }

    /// Forgets a peer that is unreachable or has no vote.
    pub(super) fn remove_peer(&mut self, peer: Slot) {
        self.peers.remove(&peer);
    }

    /// The best estimate of the true time: the local clock, or the voters' median if the local clock is wrong.
    pub(super) fn estimate(&self, now: Tick) -> TimeMs {
        let own = self.own();
        let median = self.median(self.own());
        time(if are_far_apart(own, median) { median } else { own }, now)
    }

    /// The time for a new block: the estimate, but never later than the wall clock.
    pub(super) fn for_block(&self, now: Tick) -> TimeMs {
        self.estimate(now).min(time(self.wall, now))
    }

    /// The time to report to peers. It excludes a recent forward jump, so clocks that jump together do not confirm each
    /// other.
    pub(super) fn to_report(&self, now: Tick) -> TimeMs {
        time(self.own(), now)
    }

    /// Whether this node may campaign in a cluster of `voters` voters. Its clock must be right, and enough voters to
    /// elect it must have reported theirs, because a node that has just started and has no reports may be far off.
    pub(super) fn can_lead(&self, voters: usize) -> bool {
        let others = quorum::majority(voters).checked_sub(1).expect("a majority is never empty");
        // With this node's own clock, `2 * liars` reports give the honest majority that `median` needs.
        self.reports().count() >= others.max(self.liars.saturating_mul(2)) && !self.status().wrong
    }

    /// Whether a leader should try to transfer leadership now, because its clock stays wrong. Call it at every tick.
    pub(super) fn is_transfer_due(&mut self, now: Tick) -> bool {
        // This uses `own` and not `wall`: a forward jump that is not accepted yet affects no block.
        let is_wrong = are_far_apart(self.own(), self.median(self.own()));
        self.wrong_since = is_wrong.then(|| self.wrong_since.unwrap_or(now));
        let is_due = |since: &mut Tick| now.since(*since) >= TRANSFER_AFTER_MS;
        // Taking the value restarts the delay, which spaces out the attempts.
        self.wrong_since.take_if(is_due).is_some()
    }

    /// How the wall clock compares with the median.
    pub(super) fn status(&self) -> ClockStatus {
        let median = self.median(self.wall);
        ClockStatus { ahead_ms: self.wall.saturating_sub(median), wrong: are_far_apart(self.wall, median) }
    }

    /// The local clock. During a jump it is the earlier reading, because a block time that is too early does no lasting
    /// harm.
    fn own(&self) -> i64 {
        self.steady.map_or(self.wall, |steady| steady.min(self.wall))
    }

    /// The median of the peers' clocks and `own`. Of two middle values it is the earlier, unless the later is closer to
    /// a reference time. The reference is the time last agreed with a peer or, failing that, the chain's time if the
    /// earlier value is well behind it.
    fn median(&self, own: i64) -> i64 {
        let mut all: Vec<i64> = self.reports().map(|peer| peer.offset).chain([own]).collect();
        if all.len() <= self.liars.saturating_mul(2) {
            return own;
        }
        all.sort_unstable();
        let middle = |count: usize| all.get(count / 2).copied().unwrap_or(own);
        // For an odd number of clocks, `earlier` and `later` are the same element.
        let earlier = middle(all.len().checked_sub(1).expect("`all` includes this node's clock"));
        let later = middle(all.len());
        let is_behind_chain = earlier.saturating_add_unsigned(MAX_TIME_AHEAD_MS) < self.chain;
        let agreed = self.reports().filter_map(|peer| peer.agreed).min();
        match agreed.or(is_behind_chain.then_some(self.chain)) {
            Some(reference) if later.abs_diff(reference) < earlier.abs_diff(reference) => later,
            _ => earlier,
        }
    }
}

fn are_far_apart(one: i64, other: i64) -> bool {
    one.saturating_sub(other).saturating_abs() > MAX_CLOCK_DEVIATION_MS
}

fn is_far_ahead(one: i64, other: i64) -> bool {
    one > other && are_far_apart(one, other)
}

fn offset(time: TimeMs, now: Tick) -> i64 {
    i64::try_from(time.get()).unwrap_or(i64::MAX).saturating_sub_unsigned(now.0)
}

fn time(offset: i64, now: Tick) -> TimeMs {
    TimeMs(now.0.saturating_add_signed(offset))
}

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects, reason = "an overflow is a failed test")]
mod tests {
    use super::*;

    const START: u64 = 1_000_000_000;
    const DAY: u64 = 86_400_000;

    /// Clocks that were right at tick 0, with peers that are ahead by these amounts.
    fn clocks(peers_ahead: &[u64]) -> ClockTracker {
        let mut clocks = ClockTracker::default();
        clocks.observe(Tick(0), TimeMs(START), TimeMs(START));
        for (slot, ahead) in (2..).zip(peers_ahead) {
            clocks.record_peer(Slot(slot), TimeMs(START + ahead), Tick(0));
        }
        clocks
    }

    /// The time of a block that is made at `now`, while the wall clock is `ahead`.
    fn block_at(clocks: &mut ClockTracker, now: u64, ahead: u64) -> u64 {
        clocks.observe(Tick(now), TimeMs(START + now + ahead), TimeMs(START));
        clocks.for_block(Tick(now)).get() - START
    }

    #[test]
    fn a_clock_far_from_the_median_is_wrong_and_one_wrong_peer_does_not_matter() {
        assert_eq!(clocks(&[]).status(), ClockStatus::default());
        assert!(!clocks(&[DAY]).status().wrong, "of two clocks the earlier counts");
        assert!(!clocks(&[DAY, 100]).status().wrong);
        let mut behind = clocks(&[DAY, 2_501]);
        assert_eq!((behind.status().ahead_ms, behind.status().wrong), (-2_501, true));
        assert_eq!(behind.estimate(Tick(0)), TimeMs(START + 2_501));
        assert_eq!(behind.for_block(Tick(0)), TimeMs(START));
        behind.remove_peer(Slot(2));
        behind.remove_peer(Slot(3));
        assert!(!behind.status().wrong);
    }

    /// Regression: a node whose clock was 16 s ahead was elected before it had compared clocks.
    #[test]
    fn a_node_campaigns_only_after_it_has_heard_a_majority() {
        assert!(clocks(&[]).can_lead(1) && !clocks(&[]).can_lead(2) && !clocks(&[]).can_lead(3));
        let mut clocks = clocks(&[0]);
        assert!(clocks.can_lead(3) && !clocks.can_lead(4));
        clocks.observe(Tick(0), TimeMs(START + 16_000), TimeMs(START));
        assert!(!clocks.can_lead(3));
    }

    #[test]
    fn a_forward_jump_is_used_only_after_it_has_lasted() {
        let mut alone = clocks(&[]);
        assert_eq!(block_at(&mut alone, 1_000, DAY), 1_000);
        assert_eq!(block_at(&mut alone, 4_000, 0), 4_000);
        assert_eq!(block_at(&mut alone, 12_000, DAY), 12_000, "a new jump waits again");
        assert_eq!(block_at(&mut alone, 22_000, DAY), 22_000 + DAY);
        assert_eq!(block_at(&mut alone, 23_000, 0), 23_000, "a jump back counts at once");
    }

    /// Regression: a node that had booted with a clock a day ahead accepted the next jump to that time at once.
    #[test]
    fn a_jump_back_to_the_time_at_boot_waits_like_any_other() {
        let mut clocks = ClockTracker::default();
        block_at(&mut clocks, 0, DAY);
        assert_eq!(block_at(&mut clocks, 1_000, 0), 1_000);
        assert_eq!(block_at(&mut clocks, 2_000, DAY), 2_000);
    }

    /// Regression: the last report of a peer whose clock had been corrected since confirmed a jump.
    #[test]
    fn only_a_report_after_a_jump_confirms_it() {
        let mut clocks = clocks(&[DAY, DAY]);
        block_at(&mut clocks, 1_000, DAY);
        assert_eq!(clocks.to_report(Tick(1_000)), TimeMs(START + 1_000));
        clocks.record_peer(Slot(2), TimeMs(START + 1_000 + DAY), Tick(1_000));
        assert_eq!(clocks.to_report(Tick(1_000)), TimeMs(START + 1_000 + DAY));
    }

    /// Regression: old reports outvoted a right clock behind a link that was cut in one direction.
    #[test]
    fn an_old_report_counts_only_if_it_is_not_ahead() {
        let mut ahead = clocks(&[DAY, DAY]);
        block_at(&mut ahead, 3_000, 0);
        assert_eq!(ahead.estimate(Tick(3_000)), TimeMs(START + 3_000 + DAY));
        block_at(&mut ahead, 4_000, 0);
        assert_eq!(ahead.estimate(Tick(4_000)), TimeMs(START + 4_000));
        assert!(!ahead.can_lead(3));
        let mut right = clocks(&[0]);
        block_at(&mut right, 60_000, 0);
        assert!(right.can_lead(3));
    }

    #[test]
    fn a_clock_that_stepped_back_is_still_wrong_after_its_peer_was_silent() {
        let mut clocks = clocks(&[0]);
        clocks.observe(Tick(60_000), TimeMs(START + 40_000), TimeMs(START));
        clocks.record_peer(Slot(2), TimeMs(START + 60_000), Tick(60_000));
        assert!(clocks.status().wrong);
    }

    /// Regression: an overloaded node read its peers' reports seconds late, and called its own clock wrong.
    #[test]
    fn late_reports_make_no_clock_wrong_but_a_lasting_difference_does() {
        for (behind_ms, wrong_at) in [(8_000, 251_000), (DAY, 1_000)] {
            let mut clocks = clocks(&[0, 0]);
            let found = (1_000..300_000).step_by(1_000).find(|now| {
                block_at(&mut clocks, *now, 0);
                (2..=3).for_each(|slot| clocks.record_peer(Slot(slot), TimeMs(START + now - behind_ms), Tick(*now)));
                clocks.status().wrong
            });
            assert_eq!(found, Some(wrong_at));
        }
    }

    #[test]
    fn a_short_step_back_ends_without_a_wait() {
        let mut alone = clocks(&[]);
        block_at(&mut alone, 20_000, 0);
        alone.observe(Tick(21_000), TimeMs(START - DAY), TimeMs(START));
        assert_eq!(block_at(&mut alone, 22_000, 0), 22_000);
    }

    #[test]
    fn a_clock_that_stays_ahead_of_the_peers_is_never_used() {
        let mut clocks = clocks(&[0]);
        let mut handovers = Vec::new();
        for now in (0..16_000).step_by(1_000) {
            assert_eq!(block_at(&mut clocks, now, DAY), now);
            handovers.extend(clocks.is_transfer_due(Tick(now)).then_some(now));
        }
        assert_eq!(handovers, [12_000, 15_000]);
    }

    #[test]
    fn a_peer_that_is_behind_the_chain_does_not_outvote_a_right_clock() {
        let mut clocks = clocks(&[]);
        clocks.record_peer(Slot(2), TimeMs(START - DAY), Tick(0));
        assert!(!clocks.status().wrong);
        assert_eq!(block_at(&mut clocks, 1_000, 0), 1_000);
    }

    #[test]
    fn a_chain_that_is_a_little_ahead_does_not_favour_a_clock_that_is_far_ahead() {
        let mut clocks = clocks(&[DAY]);
        clocks.observe(Tick(0), TimeMs(START), TimeMs(START + 60_000));
        assert_eq!(clocks.estimate(Tick(0)), TimeMs(START));
    }

    proptest::proptest! {
        #[test]
        fn no_reported_time_moves_a_block_past_the_own_clock(reported: Vec<u64>, wall in 0..1_u64 << 60) {
            let mut clocks = clocks(&[]);
            for (slot, time) in (2..).zip(reported) {
                clocks.record_peer(Slot(slot), TimeMs(time), Tick(0));
            }
            clocks.observe(Tick(5), TimeMs(wall), TimeMs(START));
            assert!(clocks.for_block(Tick(5)) <= TimeMs(wall));
        }
    }
}
