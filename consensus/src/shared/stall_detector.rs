//! Stall detection for the leader. Successful heartbeats are not enough to keep leadership: blocks must also commit.
//!
//! The leader steps down if blocks wait too long to commit and no quorum is catching up (P-6). It transfers leadership
//! if its own disk persistently lags behind the commit height (D-9) or is full (D-8).
//!
//! Rule numbers such as P-6 refer to `docs/consensus.md`.

use super::safety::Rules;
use super::state::{RoleState, SharedCore, TimerReset};
use crate::block::Block;
use crate::input::Tick;
use crate::step_down::StepDownReason;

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
        Self { waiting_since: None, behind_ms: 0, window_start: now, last_check: now }
    }

    /// Restarts the stall timer because the commit height has advanced.
    pub(crate) fn on_commit(&mut self) {
        self.waiting_since = None;
    }
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Steps down or starts a leadership transfer if the leader is stalled. Returns whether this node is still the
    /// leader.
    pub(super) fn check_leader_progress(&mut self) -> bool {
        let now = self.now;
        let stall_ms = self.settings.stall_ms;
        let commit = self.commit.height;
        let uncommitted = self.log.tip().height > commit;
        let disk_lags = self.writes.durable().height < commit;
        let RoleState::Leader(leader) = &mut self.role_state else {
            return false;
        };
        let detector = &mut leader.stall_detector;
        if disk_lags {
            detector.behind_ms = detector.behind_ms.saturating_add(now.since(detector.last_check));
        }
        detector.last_check = now;
        let window = now.since(detector.window_start);
        let disk_too_slow = window >= stall_ms && self.rules.disk_is_too_slow(detector.behind_ms, window);
        if window >= stall_ms {
            detector.window_start = now;
            detector.behind_ms = 0;
        }
        let waited = match (uncommitted, detector.waiting_since) {
            (true, Some(since)) => now.since(since),
            (true, None) => {
                detector.waiting_since = Some(now);
                0
            }
            (false, _) => {
                detector.waiting_since = None;
                0
            }
        };
        if self.rules.gives_way(waited, stall_ms, self.is_quorum_progressing()) {
            self.resign(StepDownReason::Stall);
            // This must follow `resign`, which selects the normal timeout.
            self.timer_reset = TimerReset::Long;
            return false;
        }
        let transferring = matches!(&self.role_state, RoleState::Leader(leader) if leader.transfer.is_some());
        if (disk_too_slow || !self.rules.takes_blocks(self.may_append)) && !transferring {
            let reason = if self.may_append { StepDownReason::SlowDisk } else { StepDownReason::DiskFull };
            self.begin_transfer(None, reason);
        }
        true
    }

    /// Whether a quorum is up to date or catching up. A quorum that lags far needs time before anything can commit.
    fn is_quorum_progressing(&self) -> bool {
        let RoleState::Leader(leader) = &self.role_state else {
            return false;
        };
        let own_slot = self.slot;
        let now = self.now;
        let tip = self.log.tip().height;
        let stall_ms = self.settings.stall_ms;
        self.rules.quorum(self.membership.configuration(), &|slot| {
            slot == own_slot || leader.progress.get(&slot).is_some_and(|peer| peer.is_progressing(tip, now, stall_ms))
        })
    }
}
