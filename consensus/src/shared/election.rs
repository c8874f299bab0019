//! The candidate's side of an election: the election timer, and the counting of pre-votes and signed votes.
//!
//! Invariants:
//! - A pre-vote does not advance any term beyond one that a node already has.
//! - A candidate counts each voter once, and only responses to its current campaign (V-5).
//! - A candidate counts its own vote only once it is durable (P1, V-4).
//! - Every round uses a new random timeout (V-11).
//!
//! Rule numbers such as V-5 refer to `docs/consensus.md`.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::safety::Rules;
use super::state::{LeaderState, RoleState, SharedCore, TimerReset, VoteTally};
use crate::block::Block;
use crate::engine::EngineSettings;
use crate::input::Entropy;
use crate::message::{Message, VoteRequest, VoteResponse};
use crate::output::{Output, RoleChange, StreamClass};

/// A point in an election at which Raft and Paxos continue differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ElectionEvent {
    /// The election timeout has expired.
    TimedOut,
    /// A quorum would support this node's campaign.
    Supported,
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Sets a new random election deadline, unless `reset` is `TimerReset::Keep`.
    pub(super) fn reset_election_timer(&mut self, reset: TimerReset, entropy: &mut dyn Entropy) {
        let EngineSettings { election_min_ms, election_max_ms, heartbeat_ms, .. } = self.settings;
        let (min_ms, spread_ms) = match reset {
            TimerReset::Keep => return,
            TimerReset::Normal => (election_min_ms, election_max_ms.saturating_sub(election_min_ms)),
            TimerReset::Short => (heartbeat_ms, election_min_ms),
            TimerReset::Long => (election_max_ms.saturating_mul(3), election_max_ms),
        };
        let jitter_ms = entropy.below(spread_ms.saturating_add(1));
        self.election_deadline = self.now.plus(self.rules.election_wait(min_ms, jitter_ms));
    }

    /// Whether this node may campaign. It cannot in `Term::MAX`, which has no successor.
    pub(crate) fn can_campaign(&self) -> bool {
        let members = &self.membership;
        let own_slot = self.slot;
        self.may_campaign
            && self.rules.takes_blocks(self.may_append)
            && self.is_active()
            && self.rules.stands(members.is_voter(own_slot), members.may_still_vote(own_slot))
            && self.vote.term < Term::MAX
    }

    /// Abandons a running campaign if the disk is full or the host forbids campaigning. Otherwise the node could win
    /// and then be unable to propose its opening block.
    pub(crate) fn abort_campaign_if_ineligible(&mut self) {
        let campaigning = matches!(self.role_state, RoleState::PreCandidate(_) | RoleState::Candidate(_));
        if campaigning && !self.can_campaign() {
            self.become_follower(self.vote.term, None);
        }
    }

    /// Restarts the election timer, and gives up the leader or the campaign that timed out. Returns whether this node
    /// may begin an election.
    pub(crate) fn on_election_timeout(&mut self) -> bool {
        self.timer_reset = TimerReset::Normal;
        if !self.can_campaign() {
            return false;
        }
        if self.leader.is_some() || matches!(self.role_state, RoleState::Candidate(_)) {
            self.become_follower(self.vote.term, None);
        }
        true
    }

    /// Begins to count the nodes that would support a campaign, and sends a pre-vote request to `voters`. Returns
    /// whether this node is a quorum by itself.
    pub(crate) fn begin_pre_vote(&mut self, voters: Vec<Slot>) -> bool {
        let tally = self.new_tally(self.vote.term.next());
        let request = vote_request(&tally, self.membership.height(), false);
        self.role_state = RoleState::PreCandidate(tally);
        for peer in voters {
            self.send(peer, StreamClass::Control, Message::PreVote(request.clone()));
        }
        self.add_supporter(self.slot)
    }

    /// Counts a node that would support a campaign. Returns whether this node is a pre-candidate with a quorum.
    pub(crate) fn add_supporter(&mut self, supporter: Slot) -> bool {
        let RoleState::PreCandidate(tally) = &mut self.role_state else {
            return false;
        };
        tally.granted.insert(supporter);
        let granted = &tally.granted;
        self.rules.quorum(self.membership.configuration(), &|slot| granted.contains(&slot))
    }

    fn new_tally(&mut self, term: Term) -> VoteTally {
        self.round = self.round.saturating_add(1);
        let last = self.log.tip();
        VoteTally { round: self.round, term, last, granted: BTreeSet::new(), votes: BTreeMap::new() }
    }

    /// Asks all voters for their votes in the next term, with the present log. `transfer` is true if the leader
    /// requested the election.
    pub(crate) fn campaign_in_next_term(&mut self, transfer: bool) {
        if !self.can_campaign() {
            return;
        }
        self.enter_term_as_candidate(self.vote.term.next());
        let request = self.restart_tally(transfer);
        for peer in self.membership.other_voters(self.slot) {
            self.request_vote(peer, request.clone());
        }
        // The vote was only just staged, so it counts later, in `on_persisted`. Only a test mutant counts it here.
        self.count_own_vote();
    }

    /// Advances to `term` and votes for this node. The caller must continue with [`Self::restart_tally`].
    pub(crate) fn enter_term_as_candidate(&mut self, term: Term) {
        let record = self.rules.candidacy(term, self.slot);
        self.set_vote(record);
        self.leader = None;
        self.timer_reset = TimerReset::Normal;
        self.effects.push(Output::Role(RoleChange::Candidate { term }));
    }

    /// Begins to count votes for the present tip, and discards any earlier ones. Returns the request for such votes.
    pub(crate) fn restart_tally(&mut self, transfer: bool) -> VoteRequest {
        let tally = self.new_tally(self.vote.term);
        let request = vote_request(&tally, self.membership.height(), transfer);
        self.role_state = RoleState::Candidate(tally);
        request
    }

    pub(crate) fn request_vote(&mut self, voter: Slot, request: VoteRequest) {
        self.send(voter, StreamClass::Control, Message::RequestVote(request));
    }

    /// Whether this node is a candidate, and has counted the vote of `voter`.
    pub(crate) fn has_vote_of(&self, voter: Slot) -> bool {
        matches!(&self.role_state, RoleState::Candidate(tally) if tally.granted.contains(&voter))
    }

    /// Handles a pre-vote response. A grant for an earlier term or round is ignored (V-9).
    pub(super) fn on_pre_vote_response(&mut self, from: Slot, response: &VoteResponse) -> Option<ElectionEvent> {
        // Only a rejection can advance the term. A grant repeats the proposed term, which may not have begun.
        if !response.granted {
            self.on_vote_rejected(response);
            return None;
        }
        let RoleState::PreCandidate(tally) = &self.role_state else {
            return None;
        };
        let is_current = self.rules.answers_candidacy(campaign_of_response(response), campaign_of_tally(tally));
        (is_current && self.add_supporter(from)).then_some(ElectionEvent::Supported)
    }

    /// Handles a response to this node's vote request.
    pub(super) fn on_vote_response(&mut self, from: Slot, response: VoteResponse) {
        if !response.granted {
            return self.on_vote_rejected(&response);
        }
        // Even a vote for an earlier campaign belongs in the voter's watermark, so record it before the checks.
        self.record_peer_vote(from, response.term);
        let RoleState::Candidate(tally) = &mut self.role_state else {
            return;
        };
        let is_current = self.rules.answers_candidacy(campaign_of_response(&response), campaign_of_tally(tally));
        if !is_current {
            return;
        }
        if tally.granted.insert(from) {
            tally.votes.insert(from, response.signature);
        }
        self.count_votes();
    }

    /// Adopts a higher term from a rejected vote or pre-vote. Otherwise a node with a stale term might never learn the
    /// current one (V-7).
    fn on_vote_rejected(&mut self, response: &VoteResponse) {
        if self.rules.heeds_later_term(response.term, self.vote.term) {
            self.become_follower(response.term, None);
        }
    }

    /// Counts the candidate's own vote if it is durable (P1).
    pub(crate) fn count_own_vote(&mut self) {
        if !self.rules.own_vote_counts(self.writes.is_vote_durable()) {
            return;
        }
        if let RoleState::Candidate(tally) = &mut self.role_state {
            // `votes` gets no entry, because the host signs this node's own vote when it builds the opening block.
            tally.granted.insert(self.slot);
            self.count_votes();
        }
    }

    fn count_votes(&mut self) {
        let RoleState::Candidate(tally) = &mut self.role_state else {
            return;
        };
        let granted = &tally.granted;
        if !self.rules.quorum(self.membership.configuration(), &|slot| granted.contains(&slot)) {
            return;
        }
        let votes = std::mem::take(&mut tally.votes).into_iter().collect();
        let leadership = LeaderState::new(self.now, self.settings.heartbeat_ms);
        self.role_state = RoleState::Leader(leadership);
        self.leader = Some(self.slot);
        self.effects.push(Output::Role(RoleChange::Leader { term: self.vote.term, votes }));
        self.refresh_peers();
    }
}

fn vote_request(tally: &VoteTally, membership: Height, transfer: bool) -> VoteRequest {
    VoteRequest { term: tally.term, round: tally.round, last: tally.last, membership, transfer }
}

/// The campaign that a response refers to: its term, its round and the candidate's last block.
fn campaign_of_response(response: &VoteResponse) -> (Term, u64, BlockId) {
    (response.term, response.round, response.last)
}

/// The term, round and last block that identify the current campaign.
fn campaign_of_tally(tally: &VoteTally) -> (Term, u64, BlockId) {
    (tally.term, tally.round, tally.last)
}
