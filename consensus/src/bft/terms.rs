//! When a node wants the next term (T1 to T5), and when it enters one.
//!
//! A node wants a term if `f + 1` voters do, and enters it if a quorum does (Bravo, Chockler and Gotsman,
//! <https://doi.org/10.4230/LIPIcs.DISC.2020.23>). So terms do not drift apart in an outage, and liars cannot skip any.

use std::collections::BTreeSet;

use quipu_crypto::id::{Slot, Term};

use super::safety::tolerated;
use super::{Bft, BftBlock, BftRules};
use crate::bft_message::Complaint;
use crate::input::Tick;
use crate::output::{BftOutput, LogOperation, VoteRecord};
use crate::step_down::{StepDown, StepDownReason};

/// The timeouts of T4 and T5 double at most this often.
const MAX_BACKOFF: u32 = 4;
/// They halve after this time without a doubling, in milliseconds.
const BACKOFF_DECAY_MS: u64 = 600_000;
const DEFAULT_STALL_MS: u64 = 3_000;

/// The timeouts that grow with the backoff.
#[derive(Clone, Copy)]
pub(super) enum Timeout {
    /// Before a download, the wait for what may be under way.
    UnderWay,
    /// How long a download runs before others join it.
    SlowDownload,
    /// T5: how long work may wait to commit.
    WaitingWork,
    /// T4, and the limit for a response.
    Stall,
    /// T5: how long a term lasts before one node can end it.
    Rotation,
}

/// The timers of the current term.
#[derive(Debug, Default)]
pub(super) struct TermTimers {
    /// A clock that runs only while this node hears a quorum. A node that was cut off or has just started therefore
    /// does not blame the leader. The next four fields are readings of it.
    online: Tick,
    entered_at: Tick,
    /// When the leader or candidate was last heard.
    heard_at: Tick,
    /// When the commit point last moved, or had no reason to.
    progress_at: Tick,
    backoff_changed_at: Tick,
    /// The leaders under which blocks have stalled since then.
    stalled_under: BTreeSet<Slot>,
    wanted: Term,
    pub(super) complaint: Option<Complaint>,
    /// The first node known to want a later term, and its reason.
    first_complaint: Option<(Slot, Complaint)>,
}

impl TermTimers {
    pub(super) const fn on_progress(&mut self) {
        self.progress_at = self.online;
    }

    pub(super) const fn on_leader_heard(&mut self) {
        self.heard_at = self.online;
    }
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    pub(super) fn wanted_term(&self) -> Term {
        self.timers.wanted.max(self.vote.term)
    }

    /// The timeout's present length, which scales with the configured stall timeout and with the backoff.
    pub(super) const fn timeout_ms(&self, timeout: Timeout) -> u64 {
        let default_ms = match timeout {
            Timeout::UnderWay => 100,
            Timeout::SlowDownload => 150,
            Timeout::WaitingWork => 2_000,
            Timeout::Stall => DEFAULT_STALL_MS,
            Timeout::Rotation => 5_000,
        };
        (self.settings.stall_ms.saturating_mul(default_ms) / DEFAULT_STALL_MS)
            .saturating_mul(1 << self.counters.backoff)
    }

    /// Moves the clocks to `now`.
    pub(super) fn advance_clocks(&mut self, now: Tick) {
        let elapsed_ms = now.since(self.now);
        // Move `now` first. After a long pause of this process no peer then counts as active, so the pause is not
        // blamed on the leader.
        self.now = now.max(self.now);
        if elapsed_ms > 0 && self.hears_quorum() {
            self.timers.online = self.timers.online.plus(elapsed_ms);
        }
        if self.timers.online.since(self.timers.backoff_changed_at) >= BACKOFF_DECAY_MS {
            self.set_backoff(self.counters.backoff.saturating_sub(1));
        }
    }

    pub(super) fn hears_quorum(&self) -> bool {
        let voters = &self.members_at(self.commit).voters;
        let heard = voters.iter().filter(|voter| **voter == self.slot || self.is_active(**voter));
        heard.count() >= self.rules.quorum_size(voters.len())
    }

    /// Wants the next term. That binds nothing: the node goes on signing until it enters one.
    pub(super) fn complain(&mut self, complaint: Complaint) {
        self.want(self.vote.term.next(), complaint);
    }

    fn want(&mut self, term: Term, complaint: Complaint) {
        if term > self.wanted_term() {
            self.timers.wanted = term;
            self.timers.complaint.get_or_insert(complaint);
            self.timers.first_complaint.get_or_insert((self.slot, complaint));
            self.announce();
        }
    }

    /// Runs the timers, and follows the terms that the voters want.
    pub(super) fn review_term(&mut self) {
        let term = self.vote.term;
        let members = self.members_at(self.commit);
        let voters = members.voters.len();
        // Learners may ask too (T5), because the leader can censor them as well. Only voters count in `wanted_by`.
        let request = self.statuses().find(|(peer, status)| status.wanted > term && members.contains(*peer));
        let request = request.map(|(peer, status)| (peer, status.complaint.unwrap_or(Complaint::Rotation)));
        self.timers.first_complaint = self.timers.first_complaint.or(request);
        if let Some(complaint) = self.immediate_complaint().or_else(|| self.timeout(request.is_some())) {
            self.complain(complaint);
        }
        if request.is_some() || self.wanted_term() > term {
            // Any `f + 1` voters include an honest one. Join them first, because this node may complete the quorum.
            self.want(self.wanted_by(tolerated(voters).saturating_add(1)), Complaint::Rotation);
            self.enter_term(self.wanted_by(self.rules.requests_to_enter(voters)));
        }
    }

    /// The latest term that `count` voters want to reach.
    fn wanted_by(&self, count: usize) -> Term {
        let voters = &self.members_at(self.commit).voters;
        let all = self.statuses().map(|(peer, status)| (peer, status.wanted));
        let all = all.chain([(self.slot, self.wanted_term())]).filter(|(slot, _)| voters.contains(slot));
        let mut wanted: Vec<Term> = all.map(|(_, wanted)| wanted).collect();
        wanted.sort_unstable();
        // A voter that wants a later term counts for the earlier ones too. With too few voters the result is term 0,
        // which the callers ignore.
        wanted.into_iter().nth_back(count.saturating_sub(1)).unwrap_or_default()
    }

    /// T1 and T2.
    fn immediate_complaint(&self) -> Option<Complaint> {
        let term = self.vote.term;
        let leader = self.leader_or_candidate().filter(|leader| self.membership.may_still_vote(*leader));
        let Some(leader) = leader else {
            return Some(Complaint::NoLeader);
        };
        if self.status_of(leader).is_some_and(|status| status.wanted > term) {
            return Some(Complaint::NoLeader);
        }
        // A recovering node waits for a block of a term after `lost_in` to commit, so it wants to end only `lost_in`
        // itself. Ending the later terms, in which it cannot sign either, would delay that commit.
        let needs_later_term = self.lost_in.map_or(!self.may_sign(), |lost_in| lost_in == term);
        (needs_later_term || (leader == self.slot && self.must_step_down())).then_some(Complaint::StepDown)
    }

    fn must_step_down(&self) -> bool {
        let leads = self.leadership.is_some();
        let has_missed_turn = self.is_term_opened() || !self.rules.may_lead(self.vote.term, self.first_term);
        // All voters may be unable to lead at once, so each waits a little before it gives up its turn. Otherwise terms
        // would pass as fast as messages do.
        let is_unfit = (!self.may_append || !self.may_sign() || !(leads || self.may_campaign))
            && self.timers.online.since(self.timers.entered_at) >= self.settings.election_min_ms
            && !self.membership.other_voters(self.slot).is_empty();
        (!leads && has_missed_turn) || is_unfit || self.is_far_behind()
    }

    /// T3 to T5. A node that cannot take part would end every term, so its timers stand still. But the work of
    /// a node that is far behind counts, because a censoring leader can keep it behind.
    fn timeout(&mut self, is_requested: bool) -> Option<Complaint> {
        let leader = self.leader_or_candidate()?;
        let is_excused = !self.may_append || self.is_far_behind();
        // On a slow link, the leader's status shows a block long before it arrives.
        let announced = self.status_of(leader).filter(|status| status.tip.term == self.vote.term);
        let tip = self.last_known().height.max(announced.map(|status| status.tip.height).unwrap_or_default());
        // An idle chain is no stall, but the timer runs until the term's opening block has committed (T4).
        let is_idle = self.commit.term == self.vote.term && tip <= self.commit.height;
        // A node that lags sees only how slow its own download is. The honest voter that is furthest ahead judges.
        if is_excused || is_idle || self.lags_by_more_than(0) {
            self.timers.on_progress();
        }
        if is_excused || leader == self.slot {
            self.timers.on_leader_heard();
        }
        let timers = &self.timers;
        let may_rotate =
            self.may_append && timers.online.since(timers.entered_at) >= self.timeout_ms(Timeout::Rotation);
        if timers.online.since(timers.heard_at) >= self.settings.election_max_ms {
            Some(Complaint::Silence)
        } else if timers.online.since(timers.progress_at) >= self.timeout_ms(Timeout::Stall) {
            Some(Complaint::Stall)
        } else {
            (may_rotate && (self.work.is_overdue || self.rules.rotates(is_requested && !is_excused)))
                .then_some(Complaint::Rotation)
        }
    }

    /// Whether an honest voter has committed many more blocks than this node.
    fn is_far_behind(&self) -> bool {
        self.lags_by_more_than(self.settings.near_blocks)
    }

    /// Whether an honest voter's commit point is more than `blocks` above this node's.
    fn lags_by_more_than(&self, blocks: u64) -> bool {
        let voters = &self.members_at(self.commit).voters;
        let near = self.commit.height.plus(blocks);
        let ahead = self.statuses().filter(|(peer, status)| status.commit > near && voters.contains(peer));
        ahead.count() > tolerated(voters.len())
    }

    /// Enters `term` if it is a later one.
    pub(super) fn enter_term(&mut self, term: Term) {
        if term <= self.vote.term {
            return;
        }
        // These two calls judge the term that ends, so they must run before its leader and timers are reset.
        self.back_off_if_stalled();
        self.end_leadership(self.step_down_reason());
        if let Some((by, complaint)) = self.timers.first_complaint.take() {
            let count = self.counters.ended_terms.entry((complaint, by)).or_default();
            *count = count.saturating_add(1);
            self.outputs.push(BftOutput::TermEnded { term: self.vote.term, complaint, by });
        }
        self.vote = VoteRecord { term, voted_for: None };
        self.writes.stage_vote(LogOperation::SetVote(self.vote));
        (self.leader, self.pending, self.signatures) = Default::default();
        let timers = &mut self.timers;
        [timers.entered_at, timers.heard_at, timers.progress_at] = [timers.online; 3];
        // If this node wants a still later term, its status must go on giving the reason.
        timers.complaint.take_if(|_| timers.wanted <= term);
        self.announce();
    }

    /// Stops leading, if this node leads.
    pub(super) fn end_leadership(&mut self, reason: StepDownReason) {
        if self.leadership.take().is_some() {
            let term = self.vote.term;
            let silent = Vec::new();
            self.step_downs.last = Some(StepDown { term, reason, silent });
        }
    }

    /// Why the current term ends, from its leader's point of view.
    fn step_down_reason(&self) -> StepDownReason {
        let has_resigned = self.timers.complaint == Some(Complaint::StepDown);
        match self.timers.first_complaint.map(|(_, complaint)| complaint) {
            _ if !self.membership.may_still_vote(self.slot) => StepDownReason::Removed,
            _ if !self.may_append => StepDownReason::DiskFull,
            Some(Complaint::Silence) => StepDownReason::Silence,
            Some(Complaint::Stall) => StepDownReason::Stall,
            _ if self.is_far_behind() => StepDownReason::Behind,
            _ if has_resigned => StepDownReason::Transfer,
            // A peer that is already in a later term no longer says why it left this one.
            _ if self.statuses().any(|(_, status)| status.tip.term > self.vote.term) => StepDownReason::HigherTerm,
            Some(Complaint::NoLeader) => StepDownReason::Distrusted,
            Some(Complaint::StepDown | Complaint::Rotation) => StepDownReason::Rotation,
            None => StepDownReason::HigherTerm,
        }
    }

    /// Doubles the timeouts once terms have ended in a stall under `f + 1` leaders, so under an honest one. Half of T4
    /// counts as a stall, because T5 may end each term before T4 does.
    fn back_off_if_stalled(&mut self) {
        if self.timers.online.since(self.timers.progress_at) >= self.timeout_ms(Timeout::Stall) / 2 {
            self.timers.stalled_under.extend(self.leader_or_candidate());
        }
        if self.timers.stalled_under.len() > tolerated(self.members_at(self.commit).voters.len()) {
            self.set_backoff(self.counters.backoff.saturating_add(1).min(MAX_BACKOFF));
        }
    }

    fn set_backoff(&mut self, backoff: u32) {
        self.counters.backoff = backoff;
        self.timers.backoff_changed_at = self.timers.online;
        self.timers.stalled_under.clear();
    }
}
