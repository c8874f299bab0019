//! Whether the leader is to blame for work that has waited too long (T5).
//!
//! The host reports its own work. The engine adds each lock that has not committed, because a read waits for the locks
//! that the voters report. A node that lags cannot tell from its own chain whether work is done, so it first catches up
//! to what an honest voter has committed.

use std::collections::VecDeque;

use quipu_crypto::id::{BlockId, Height};

use super::safety::tolerated;
use super::terms::Timeout;
use super::{Bft, BftBlock, BftRules, rank};
use crate::input::Tick;

/// The work that this node expects the leader to commit.
#[derive(Debug, Default)]
pub(super) struct WaitingWork {
    /// Since when the host's oldest work has waited.
    pub(super) of_host: Option<Tick>,
    /// The locks above the commit point, oldest first, and since when this node has held each.
    locks: VecDeque<(BlockId, Tick)>,
    /// Once the oldest work is late: since when it has waited, and the height that an honest voter had committed when
    /// this node found it late.
    late: Option<(Tick, Height)>,
    /// The result of the last [`Bft::review_work`].
    pub(super) is_overdue: bool,
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// Decides whether work is overdue. It runs only at ticks, when the host has accounted for all that has committed.
    pub(super) fn review_work(&mut self) {
        self.record_lock();
        let oldest_lock = self.work.locks.front().map(|(_, since)| *since);
        let since = self.work.of_host.into_iter().chain(oldest_lock).min();
        let late_since = since.filter(|since| self.now.since(*since) >= self.timeout_ms(Timeout::WaitingWork));
        self.work.late = late_since.map(|since| {
            let same_work = self.work.late.filter(|(earlier, _)| *earlier == since);
            same_work.unwrap_or_else(|| (since, self.honest_commit()))
        });
        // That height stays fixed, so a censoring leader gains nothing by keeping this node behind.
        self.work.is_overdue = self.work.late.is_some_and(|(_, committed)| self.commit.height >= committed);
    }

    fn record_lock(&mut self) {
        let committed = rank(self.commit);
        let lock = self.lock.block;
        // Without a quorum no leader could commit a lock, so its age starts again afterwards.
        let hears_quorum = self.hears_quorum();
        let locks = &mut self.work.locks;
        locks.retain(|(earlier, _)| hears_quorum && rank(*earlier) > committed);
        if rank(lock) > locks.back().map_or(committed, |(newest, _)| rank(*newest)) {
            locks.push_back((lock, self.now));
        }
    }

    /// The height up to which this node, or an honest voter by its own report, has committed.
    fn honest_commit(&self) -> Height {
        let voters = &self.members_at(self.commit).voters;
        let claims = self.statuses().filter(|(peer, _)| voters.contains(peer)).map(|(_, status)| status.commit);
        let mut claims: Vec<Height> = claims.collect();
        claims.sort_unstable();
        // Any `f + 1` voters include an honest one.
        claims.into_iter().nth_back(tolerated(voters.len())).unwrap_or_default().max(self.commit.height)
    }
}
