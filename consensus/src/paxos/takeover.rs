//! Moving leadership to the best-connected voter.
//!
//! A voter that reaches a quorum, and more nodes than the leader does, begins a ballot that overrides leader
//! stickiness. It need not reach the leader itself, because the leader's followers report how many nodes that reaches.
//!
//! Three rules prevent flapping. The advantage must be strict. It must last for a stall timeout without a break. That
//! wait doubles with each of the node's takeovers, successful or not.

use std::cmp::Reverse;

use quipu_crypto::id::Term;

use super::Paxos;
use super::safety::BallotRules;
use crate::block::Block;
use crate::engine::Role;
use crate::input::Tick;

/// How often the wait doubles. By default it grows from 3 s to 384 s.
const MAX_DOUBLINGS: u32 = 7;
/// After how many stall timeouts without a takeover the wait is reset. This is twice the longest wait.
const QUIET_STALLS: u64 = 2 << MAX_DOUBLINGS;

/// This node's plan to take over, and its recent takeovers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Takeover {
    /// The leader's term, and since when this node has been better connected than that leader.
    advantage: Option<(Term, Tick)>,
    /// The number of recent takeovers, at most [`MAX_DOUBLINGS`], and the time of the last.
    recent: Option<(u32, Tick)>,
}

impl Takeover {
    pub(super) const fn is_planned(&self) -> bool {
        self.advantage.is_some()
    }
}

impl<B: Block, R: BallotRules> Paxos<B, R> {
    /// How many nodes this node's live leader reaches. Unknown if it serves a node that runs Raft, because heartbeats
    /// cannot show whether another voter reaches that node too.
    pub(super) fn own_leader_reach(&self) -> Option<u32> {
        let leader = self.core.live_leader()?;
        if leader != self.core.slot {
            return self.reply_of(leader).filter(|reply| reply.leader == Some(leader))?.leader_reach;
        }
        let followers = self.core.peers();
        let mut served = followers.iter().filter(|(_, follower)| follower.active);
        served.all(|(slot, _)| self.heartbeats.runs_paxos(*slot)).then(|| self.reach())
    }

    /// The term of the latest leader that a reachable peer reports, if this node would serve more nodes than it does.
    fn outreached_leader_term(&self) -> Option<Term> {
        let core = &self.core;
        let may_lead = matches!(core.role(), Role::Follower | Role::PreCandidate) && core.can_campaign();
        if !may_lead {
            return None;
        }
        let with_leader = self.replies().filter(|(_, reply)| reply.leader.is_some());
        let (_, report) = with_leader.max_by_key(|(_, reply)| (reply.term, reply.leader_reach))?;
        let is_better = report.membership == core.membership.height()
            && core.rules.is_better_connected(self.reach(), report.leader_reach?)
            && self.reaches_quorum();
        is_better.then_some(report.term)
    }

    /// Whether no reachable peer has a better claim to take over, and the adoption would be short.
    fn is_ready_to_take_over(&self) -> bool {
        let core = &self.core;
        let own_claim = (self.reach(), Reverse(core.slot));
        self.replies().all(|(slot, reply)| {
            let has_better_claim = reply.plans_takeover && (reply.reach, Reverse(slot)) > own_claim;
            !has_better_claim && reply.commit.height.since(core.commit.height) <= core.settings.near_blocks
        })
    }

    /// Begins a ballot once this node has been better connected than the leader for long enough.
    pub(super) fn tick_takeover(&mut self) {
        let now = self.core.now;
        let stall_ms = self.core.settings.stall_ms;
        let Some(term) = self.outreached_leader_term() else {
            self.takeover.advantage = None;
            return;
        };
        let Takeover { advantage, recent } = self.takeover;
        let since = advantage.filter(|(planned, _)| *planned == term).map_or(now, |(_, since)| since);
        self.takeover.advantage = Some((term, since));
        let recent = recent.filter(|(_, at)| now.since(*at) < stall_ms.saturating_mul(QUIET_STALLS));
        let count = recent.map_or(0, |(count, _)| count);
        if now.since(since) >= self.core.rules.takeover_wait(stall_ms, count) && self.is_ready_to_take_over() {
            self.takeover =
                Takeover { advantage: None, recent: Some((count.saturating_add(1).min(MAX_DOUBLINGS), now)) };
            self.begin_ballot(true);
        }
    }
}
