//! The frame of a step, which dispatches each input to its handler and orders the outputs, and the engine's status.
//!
//! Invariants: a step outputs its write before anything else, and nothing is output after `Halt`.

use std::collections::BTreeMap;

use quipu_crypto::id::Slot;

use super::election::ElectionEvent;
use super::progress::PeerProgress;
use super::repair::BlockRepair as _;
use super::safety::Rules;
use super::startup::StartupPhase;
use super::state::{RoleState, SharedCore};
use crate::block::Block;
use crate::engine::{AllowedChange, EngineStatus, PeerStatus, Proposal, Role};
use crate::input::{Entropy, Input, PersistSeq, SessionId, Tick};
use crate::message::Message;
use crate::output::{Halt, Output};
use crate::step_down::StepDownReason;

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Begins a step. Returns `false` if the engine is halting, in which case the input must not be handled.
    pub(crate) fn begin_step(&mut self, now: Tick) -> bool {
        self.now = self.now.max(now);
        !self.halted && self.pending_halt.is_none()
    }

    /// Whether the engine has output `Halt`.
    pub(crate) const fn is_halted(&self) -> bool {
        self.halted
    }

    /// Ends a step, and appends its outputs to `out`.
    pub(crate) fn finish_step(&mut self, entropy: &mut dyn Entropy, out: &mut Vec<Output<B>>) {
        if self.halted {
            return;
        }
        if let Some(halt) = self.pending_halt.take() {
            self.halted = true;
            // The step may have stopped halfway, so neither its write nor its messages may leave.
            self.effects.clear();
            out.push(Output::Halt(halt));
            return;
        }
        let reset = std::mem::take(&mut self.timer_reset);
        self.reset_election_timer(reset, entropy);
        let watermark = self.watermark();
        out.extend(self.writes.take_write(
            self.rules.syncs_promises(),
            self.now,
            self.settings.election_max_ms,
            watermark,
        ));
        out.append(&mut self.effects);
    }

    pub(crate) fn link_is_busy(&mut self, now: Tick, peer: Slot) {
        if let RoleState::Leader(leader) = &mut self.role_state
            && let Some(peer) = leader.progress.get_mut(&peer)
        {
            peer.on_link_busy(now, self.settings.stall_ms);
        }
    }

    pub(crate) fn status(&self) -> EngineStatus {
        EngineStatus {
            slot: self.slot,
            role: self.role(),
            term: self.vote.term,
            leader: self.leader,
            tip: self.log.tip(),
            durable: self.writes.durable(),
            commit: self.commit,
            membership: self.membership.height(),
            retired: self.membership.retired(),
            peers: self.peers(),
        }
    }

    pub(crate) fn proposal(&self) -> Option<Proposal> {
        let RoleState::Leader(leader) = &self.role_state else {
            return None;
        };
        let uncommitted = self.log.bytes_above(self.commit.height);
        let paused = self.rules.is_full(uncommitted, self.settings.uncommitted_bytes) || leader.transfer.is_some();
        let can_propose =
            self.rules.takes_blocks(self.may_append) && self.rules.proposes(self.membership.is_voter(self.slot));
        // The opening block is exempt from the pause. Inherited blocks may fill the limit, and cannot commit without it
        //
        if self.halted || !can_propose || (leader.opened && paused) {
            return None;
        }
        let opening = self.rules.must_open(leader.opened);
        Some(Proposal {
            term: self.vote.term,
            parent: self.log.tip(),
            opening,
            membership: self.membership.height(),
            change: if opening { AllowedChange::None } else { self.allowed_change() },
        })
    }

    pub(crate) fn role(&self) -> Role {
        match (&self.startup, &self.role_state) {
            (StartupPhase::Waiting(_) | StartupPhase::RecordingStart { recovered: false, .. }, _) => Role::Waiting,
            (StartupPhase::Recovering(_) | StartupPhase::RecordingStart { .. }, _) => Role::Recovering,
            (StartupPhase::Active, RoleState::Follower) if self.membership.retired().is_some() => Role::Retired,
            (StartupPhase::Active, RoleState::Follower) => Role::Follower,
            (StartupPhase::Active, RoleState::PreCandidate(_)) => Role::PreCandidate,
            (StartupPhase::Active, RoleState::Candidate(_)) => Role::Candidate,
            (StartupPhase::Active, RoleState::Leader(_)) => Role::Leader,
        }
    }

    pub(crate) fn peers(&self) -> BTreeMap<Slot, PeerStatus> {
        let RoleState::Leader(leader) = &self.role_state else {
            return BTreeMap::new();
        };
        let status = |peer: &PeerProgress| PeerStatus {
            matched: peer.matched_height(),
            next: peer.next,
            in_flight: peer.bytes_in_flight(),
            active: self.now.since(peer.last_response) < self.settings.election_max_ms,
            near_since: peer.caught_up_since,
            executed: peer.executed,
        };
        leader.progress.iter().map(|(slot, peer)| (*slot, status(peer))).collect()
    }

    /// Handles an input. Returns the point that an election has reached, if the engine must decide how to go on.
    #[must_use]
    pub(crate) fn dispatch(&mut self, input: Input<B>) -> Option<ElectionEvent> {
        match input {
            Input::Tick => return self.on_tick(),
            Input::PeerUp { peer, session } => self.on_peer_up(peer, session),
            Input::PeerDown { peer, session } => self.on_peer_down(peer, session),
            Input::Receive { from, session, message } => {
                if self.is_live_session(from, session) {
                    return self.on_message(from, message);
                }
            }
            Input::Propose { block, awaited_by } => self.on_propose(block, &awaited_by),
            Input::Persisted { seq } => self.on_persisted(seq),
            Input::PersistFailed { .. } if self.rules.stops_at_failed_write() => self.halt(Halt::WriteFailed),
            Input::PersistFailed { .. } => {}
            Input::Loaded { fetch, previous, blocks } => self.on_loaded(fetch, previous, blocks),
            Input::Damaged { height, hash } => self.on_corrupt_block(height, hash),
            Input::Executed { report } => self.executed = report,
            Input::Read { ticket } => self.on_read(ticket),
            Input::Transfer { to } => self.begin_transfer(to, StepDownReason::Transfer),
            Input::Certify => self.on_certify(),
            Input::Certified { height } => self.on_certified(height),
            Input::Distrust { leader } => self.distrust_leader(leader),
            Input::MayCampaign(allowed) => {
                self.may_campaign = allowed;
                self.abort_campaign_if_ineligible();
            }
            Input::MayAppend(allowed) => {
                self.may_append = allowed;
                self.abort_campaign_if_ineligible();
            }
        }
        None
    }

    /// Whether `session` is the current one with `peer` (H-9).
    pub(crate) fn is_live_session(&self, peer: Slot, session: SessionId) -> bool {
        self.rules.is_live(self.sessions.get(&peer).copied(), session)
    }

    pub(super) fn on_message(&mut self, from: Slot, message: Message<B>) -> Option<ElectionEvent> {
        if !self.are_message_terms_plausible(from, &message) {
            return None;
        }
        match message {
            Message::Hello(hello) => self.on_hello(from, &hello),
            Message::Welcome(welcome) => self.on_welcome(from, &welcome),
            Message::Want(repair_request) => self.on_repair_request(from, repair_request),
            Message::Found(repair_response) => self.on_repair_response(repair_response),
            // A waiting node handles only the messages above. It must answer `Hello`, or nodes that start together
            // would wait for each other forever.
            _ if self.ignores_peers() => {}
            Message::Append(append) => self.on_append(from, &append),
            Message::Accepted(ack) => self.on_append_ack(from, &ack),
            Message::Rejected(rejection) => self.on_append_rejection(from, &rejection),
            Message::PreVote(request) => self.on_pre_vote(from, &request),
            Message::PreVoteAnswer(response) => return self.on_pre_vote_response(from, &response),
            Message::RequestVote(request) => self.on_vote_request(from, &request),
            Message::VoteAnswer(response) => self.on_vote_response(from, response),
            Message::TimeoutNow(timeout_now) => self.on_timeout_now(from, &timeout_now),
        }
        None
    }

    /// Whether this node still waits for the startup handshake, and so ignores elections and replication.
    pub(crate) fn ignores_peers(&self) -> bool {
        self.is_waiting() && !self.is_active()
    }

    fn on_tick(&mut self) -> Option<ElectionEvent> {
        self.request_repairs();
        self.tick_handshake();
        if matches!(self.role_state, RoleState::Leader(_)) {
            self.tick_leader();
            return None;
        }
        (self.now >= self.election_deadline && !self.is_waiting()).then_some(ElectionEvent::TimedOut)
    }

    fn on_peer_up(&mut self, peer: Slot, session: SessionId) {
        if peer == self.slot || self.sessions.get(&peer).is_some_and(|current| *current >= session) {
            return;
        }
        self.sessions.insert(peer, session);
        self.send_hello(peer);
        self.restart_replication(peer);
    }

    fn on_peer_down(&mut self, peer: Slot, session: SessionId) {
        // The end of an old session may be reported after its replacement has begun (H-9).
        if self.sessions.get(&peer) == Some(&session) {
            self.sessions.remove(&peer);
        }
    }

    fn on_persisted(&mut self, seq: PersistSeq) {
        if let Err(halt) = self.writes.complete(seq) {
            return self.halt(halt);
        }
        self.try_activate();
        self.count_own_vote();
        self.try_finish_recovery();
        // The leader counts itself only once its write is durable (P3), so this write may complete a quorum.
        self.try_commit();
        self.trim_log_cache();
    }

    /// Treats the current leader as failed for the rest of the term, because it has misbehaved.
    pub(super) fn distrust_leader(&mut self, leader: Slot) {
        if leader == self.slot || self.leader != Some(leader) {
            return;
        }
        self.distrusted = Some((self.vote.term, leader));
        self.become_follower(self.vote.term, None);
    }
}
