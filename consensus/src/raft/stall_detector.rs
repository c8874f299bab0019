//! Stall detection for the leader. Successful heartbeats are not enough to keep leadership: blocks must also commit.
//!
//! The leader steps down if blocks wait too long to commit and no quorum is catching up (P-6). It transfers leadership
//! if its own disk persistently lags behind the commit height (D-9) or is full (D-8).

use super::safety::Rules;
use super::state::{Raft, RoleState, TimerReset};
use crate::block::Block;
use crate::input::Tick;

/// The leader's measurements of commit progress and of its own disk lag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StallDetector {
    /// Since when uncommitted blocks have waited without the commit height advancing.
    waiting_since: Option<Tick>,
    /// How long the commit height has been ahead of the local disk in the current measurement window, in ms.
    behind_ms: u64,
    window_start: Tick,
    last_check: Tick,
}

impl StallDetector {
    pub(crate) fn new(now: Tick) -> Self {
        Self {
            waiting_since: None,
            behind_ms: 0,
            window_start: now,
            last_check: now,
        }
    }

    /// Restarts the stall timer because the commit height has advanced.
    pub(crate) fn on_commit(&mut self) {
        self.waiting_since = None;
    }
}

impl<B: Block, R: Rules> Raft<B, R> {
    /// Steps down or starts a leadership transfer if the leader is stalled. Returns whether this node is still the
    /// leader.
    pub(super) fn check_leader_progress(&mut self) -> bool {
        let now = self.now;
        let stall = self.settings.stall_ms;
        let commit = self.commit.height;
        let uncommitted = self.log.tip().height > commit;
        let behind = self.writes.durable().height < commit;
        let RoleState::Leader(lead) = &mut self.role_state else {
            return false;
        };
        let pace = &mut lead.stall_detector;
        if behind {
            pace.behind_ms = pace.behind_ms.saturating_add(now.since(pace.last_check));
        }
        pace.last_check = now;
        let window = now.since(pace.window_start);
        let slow = window >= stall && self.rules.disk_is_too_slow(pace.behind_ms, window);
        if window >= stall {
            (pace.window_start, pace.behind_ms) = (now, 0);
        }
        let waited = match (uncommitted, pace.waiting_since) {
            (true, Some(since)) => now.since(since),
            (true, None) => {
                pace.waiting_since = Some(now);
                0
            }
            (false, _) => {
                pace.waiting_since = None;
                0
            }
        };
        if self.rules.gives_way(waited, stall, self.is_quorum_progressing()) {
            self.become_follower(self.vote.term, None);
            self.timer_reset = TimerReset::Long;
            return false;
        }
        let transfers = matches!(&self.role_state, RoleState::Leader(lead) if lead.transfer.is_some());
        if (slow || !self.rules.takes_blocks(self.may_append)) && !transfers {
            self.begin_transfer(None);
        }
        true
    }

    /// Whether a quorum is up to date or catching up. A quorum that lags far needs time before anything can commit.
    fn is_quorum_progressing(&self) -> bool {
        let RoleState::Leader(lead) = &self.role_state else {
            return false;
        };
        let (own, now, tip) = (self.slot, self.now, self.log.tip().height);
        let stall = self.settings.stall_ms;
        self.rules.quorum(self.membership.configuration(), &|slot| {
            slot == own
                || lead
                    .progress
                    .get(&slot)
                    .is_some_and(|peer| peer.is_progressing(tip, now, stall))
        })
    }
}
