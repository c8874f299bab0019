//! The voter's side of an election.
//!
//! Invariants:
//! - A node votes for at most one candidate per term, and the vote is durable before the response is sent (P1, V-1,
//!   V-2).
//! - It refuses while it hears from a leader, unless that leader requested the election (V-10, V-12).
//! - It refuses a peer that recently presented a conflicting block (H-1).
//!
//! Rule numbers such as V-1 refer to `docs/consensus.md`.

use quipu_crypto::id::{BlockId, Slot, Term};

use super::safety::Rules;
use super::state::{RoleState, SharedCore, TimerReset};
use crate::block::Block;
use crate::message::{Message, VoteRequest, VoteResponse, VoteSignature};
use crate::output::{ConflictEvidence, Output, StreamClass, VoteRecord};

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Responds to a pre-vote without changing this node's term or vote.
    pub(super) fn on_pre_vote(&mut self, from: Slot, request: &VoteRequest) {
        self.notify_removed_candidate(from, request);
        let granted = self.would_grant(from, request) && !self.has_live_leader(from, request.transfer);
        // A grant carries the requested term. A rejection carries the local term, so that a stale node learns it (V-7).
        let rejection_term = self.rules.refusal_names(self.vote.term, request.term);
        let term = if granted { request.term } else { rejection_term };
        self.send(from, StreamClass::Control, Message::PreVoteAnswer(vote_response(request, term, granted)));
    }

    /// Responds to a vote request, and records the vote if it is granted.
    pub(crate) fn on_vote_request(&mut self, from: Slot, request: &VoteRequest) {
        // The candidate has voted for itself in that term, whether or not this node grants the request.
        self.record_peer_vote(from, request.term);
        if self.has_live_leader(from, request.transfer) || !self.is_active() {
            // Keep the term, so that a node that was partitioned cannot depose a working leader (V-10).
            return self.send_vote_response(from, request, false);
        }
        let granted = self.would_grant(from, request);
        if request.term > self.vote.term {
            self.become_follower(request.term, None);
        }
        if granted {
            let record = VoteRecord { term: request.term, voted_for: Some(from) };
            // A repeated request is granted again without another write.
            if record != self.vote {
                self.set_vote(record);
            }
            self.timer_reset = TimerReset::Normal;
        }
        self.send_vote_response(from, request, granted);
    }

    fn send_vote_response(&mut self, to: Slot, request: &VoteRequest, granted: bool) {
        let response = vote_response(request, self.vote.term, granted);
        self.send(to, StreamClass::Control, Message::VoteAnswer(response));
    }

    /// The conditions that a vote and a pre-vote share.
    fn would_grant(&mut self, from: Slot, request: &VoteRequest) -> bool {
        let own_tip = self.rules.weighed(self.log.tip(), self.writes.durable());
        let last = request.last;
        // This comes first, so that a penalty for the conflict already applies to this request.
        self.detect_conflict(from, last);
        // There is deliberately no check that this node is a voter: it may not know of its promotion yet (M-11). Term 0
        // is that of block 0 and has no leader, but a new node's vote in it would look unused.
        self.is_active()
            && request.term > Term::ZERO
            && self.rules.vote_is_free(self.vote, request.term, from)
            && self.rules.up_to_date(last, own_tip)
            && !self.is_denied_votes(from)
    }

    /// Whether `peer` recently presented a conflicting block (H-1).
    pub(crate) fn is_denied_votes(&self, peer: Slot) -> bool {
        self.rules.shuns(self.suspects.is_suspect(peer, self.now))
    }

    /// The leader, if it is this node or was heard within the minimum election timeout.
    pub(crate) fn live_leader(&self) -> Option<Slot> {
        let was_heard = self.now.since(self.last_leader_append) < self.settings.election_min_ms;
        self.leader.filter(|leader| *leader == self.slot || was_heard)
    }

    /// Whether leader stickiness rejects a request from `from`. It does not apply to a request from the presumed leader
    /// itself, which has stepped down (V-8).
    pub(crate) fn has_live_leader(&self, from: Slot, transfer: bool) -> bool {
        let silence_ms = match (&self.role_state, self.leader) {
            (RoleState::Leader(_), _) => 0,
            (_, Some(leader)) if leader != from => self.now.since(self.last_leader_append),
            _ => return false,
        };
        self.rules.keeps_to_leader(silence_ms, self.settings.election_min_ms, transfer)
    }

    /// If `shown` conflicts with a local block of the same height and term, reports the evidence once and denies votes
    /// to the peer `by` for a while (H-1).
    pub(super) fn detect_conflict(&mut self, by: Slot, shown: BlockId) {
        let Some(held) = self.log.id(shown.height) else { return };
        if held.term != shown.term || held.hash == shown.hash {
            return;
        }
        let evidence = ConflictEvidence { held, shown, by };
        let first_penalty_ms = self.settings.election_max_ms;
        if self.suspects.record(&self.rules, &evidence, self.now, first_penalty_ms) {
            self.effects.push(Output::Evidence(evidence));
        }
    }
}

fn vote_response(request: &VoteRequest, term: Term, granted: bool) -> VoteResponse {
    VoteResponse { term, round: request.round, granted, last: request.last, signature: VoteSignature::default() }
}
