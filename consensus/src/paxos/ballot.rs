//! A ballot: prepare, promise, the choice of the chain to adopt, and ratification by signed votes.
//!
//! Invariants:
//! - A promise is the node's vote record for the term. It is durable before it is sent (P1), and there is one per term.
//! - A candidate adopts a chain only after raising its own term, and only if that chain is better than its own. A
//!   better chain contains every block of the candidate's log that is committed or can still commit.
//! - A signed vote counts only for the tip that it names.
//!
//! Rule numbers such as P1 refer to `docs/consensus.md`.

use std::collections::{BTreeMap, BTreeSet};

use quipu_crypto::id::{Slot, Term};

use super::Paxos;
use super::safety::BallotRules;
use crate::block::Block;
use crate::engine::Role;
use crate::message::VoteRequest;
use crate::output::{StreamClass, VoteRecord};
use crate::paxos_message::{PaxosMessage, Promise};
use crate::shared::TimerReset;

/// The candidate's state in a ballot. The signed votes are counted by the shared core.
#[derive(Clone, Debug)]
pub(super) struct Ballot {
    term: Term,
    /// Whether this node takes over from a live leader.
    is_takeover: bool,
    /// The promises since the latest `Prepare`.
    promises: BTreeMap<Slot, Promise>,
    /// The voters whose chain could not be fetched. Their promises no longer count.
    failed_sources: BTreeSet<Slot>,
}

impl<B: Block, R: BallotRules> Paxos<B, R> {
    /// Begins a ballot above every term that the reachable members have reported.
    pub(super) fn begin_ballot(&mut self, is_takeover: bool) {
        let highest = self.highest_term();
        if !self.core.can_campaign() || highest == Term::MAX {
            return;
        }
        let term = highest.next();
        self.core.enter_term_as_candidate(term);
        self.ballot = Some(Ballot { term, is_takeover, promises: BTreeMap::new(), failed_sources: BTreeSet::new() });
        self.send_prepares();
    }

    /// Asks every voter for its promise, and for its vote for the present tip. After an adoption this is the
    /// ratification. It also prepares any voters that an adopted membership block has added.
    pub(super) fn send_prepares(&mut self) {
        let Some(ballot) = &mut self.ballot else { return };
        ballot.promises.clear();
        self.download = None;
        self.core.timer_reset = TimerReset::Normal;
        let request = self.core.restart_tally(false);
        let prepare = VoteRequest { transfer: ballot.is_takeover, ..request };
        for voter in self.core.membership.other_voters(self.core.slot) {
            if self.heartbeats.runs_paxos(voter) {
                self.send(voter, StreamClass::Control, PaxosMessage::Prepare(prepare.clone()));
            } else {
                self.core.request_vote(voter, request.clone());
            }
        }
        self.core.count_own_vote();
    }

    /// Drops the ballot and its adoption if this node is no longer a candidate in that term.
    pub(super) fn drop_ended_ballot(&mut self) {
        let core = &self.core;
        let has_ended = |ballot: &mut Ballot| core.role() != Role::Candidate || core.vote.term != ballot.term;
        if self.ballot.take_if(has_ended).is_some() {
            self.download = None;
        }
    }

    pub(super) const fn is_adopting(&self) -> bool {
        self.ballot.is_some() && self.download.is_some()
    }

    /// Whether this node is adopting a chain, and `peer` has promised with a log that is no better than the local one.
    /// Such a peer gets no support for a ballot of its own. On slow links, two outdated voters would otherwise end each
    /// other's ballots before a piece arrived.
    pub(super) fn is_adopting_ahead_of(&self, peer: Slot) -> bool {
        let promise = self.ballot.as_ref().and_then(|ballot| ballot.promises.get(&peer));
        let tip = self.core.log.tip();
        self.is_adopting() && promise.is_some_and(|promise| self.core.rules.up_to_date(tip, promise.tip))
    }

    /// Whether this node would promise a new ballot to `candidate`.
    pub(super) fn is_open_to_candidate(&self, candidate: Slot, is_takeover: bool) -> bool {
        let core = &self.core;
        let has_live_leader = core.has_live_leader(candidate, is_takeover);
        core.rules.may_promise(core.is_active(), has_live_leader) && !core.is_denied_votes(candidate)
    }

    /// Responds as to a vote request, and then promises whether or not the candidate's log earned the vote.
    pub(super) fn on_prepare(&mut self, from: Slot, request: &VoteRequest) {
        if !self.core.is_term_plausible(from, request.term) || self.core.ignores_peers() {
            return;
        }
        self.core.on_vote_request(from, request);
        let core = &self.core;
        let ballot = request.term;
        let tip = core.log.tip();
        let promises = ballot > Term::ZERO
            && self.is_open_to_candidate(from, request.transfer)
            && core.rules.is_ballot_free(core.vote, ballot, from)
            && core.rules.promises_to_log(request.last, tip);
        if !promises {
            return;
        }
        let accepted_round = core.rules.accepted_round(tip, core.accepted_in);
        let record = VoteRecord { term: ballot, voted_for: Some(from) };
        if record != core.vote && core.rules.records_promise() {
            self.core.set_vote(record);
        }
        self.core.timer_reset = TimerReset::Normal;
        let promise = Promise { ballot, accepted_round, tip };
        self.send(from, StreamClass::Control, PaxosMessage::Promise(promise));
    }

    pub(super) fn on_promise(&mut self, from: Slot, promise: Promise) {
        let Some(ballot) = &mut self.ballot else { return };
        // A voter promises before the ballot has any blocks.
        if promise.ballot != ballot.term || promise.tip.term >= ballot.term {
            return;
        }
        // A false round would make this node adopt a chain that is worse than its own.
        if promise.accepted_round != self.core.rules.accepted_round(promise.tip, promise.accepted_round) {
            return;
        }
        if !ballot.failed_sources.contains(&from) {
            ballot.promises.insert(from, promise);
        }
        self.core.record_peer_vote(from, promise.ballot);
    }

    /// Once a quorum has promised, begins to fetch the best reported chain if it is better than the local one. A signed
    /// vote counts as a promise that reports no better chain.
    pub(super) fn try_begin_adoption(&mut self) {
        let (Some(ballot), None) = (&self.ballot, &self.download) else {
            return;
        };
        let core = &self.core;
        let has_promised = |slot| ballot.promises.contains_key(&slot) || core.has_vote_of(slot);
        if !core.rules.quorum(core.membership.configuration(), &has_promised) {
            return;
        }
        let rank = |promise: &Promise| core.rules.rank(promise.accepted_round, promise.tip);
        let tip = core.log.tip();
        let own_rank = core.rules.rank(core.rules.accepted_round(tip, core.accepted_in), tip);
        let best = ballot.promises.iter().max_by_key(|(_, promise)| rank(promise));
        if let Some((source, promise)) = best
            && core.rules.adopts(rank(promise), own_rank)
        {
            self.begin_download(*source, promise.tip);
        }
    }

    /// Handles a change of the candidate's log by adopted blocks.
    pub(super) fn on_blocks_adopted(&mut self) {
        if self.ballot.is_none() {
            return;
        }
        if self.core.rules.discards_votes_for_old_tip() {
            self.core.restart_tally(false);
        }
        // An adopted membership block may have removed this node.
        if self.core.rules.checks_eligibility_after_adopting() {
            self.core.abort_campaign_if_ineligible();
            self.drop_ended_ballot();
        }
    }

    /// Continues the ballot without the voter whose chain cannot be fetched. If the other voters are no quorum, gives
    /// the ballot up and lets other nodes stand first.
    pub(super) fn on_adoption_failed(&mut self, source: Slot) {
        let Some(ballot) = &mut self.ballot else { return };
        ballot.failed_sources.insert(source);
        let is_left = |slot| !ballot.failed_sources.contains(&slot);
        if self.core.rules.quorum(self.core.membership.configuration(), &is_left) {
            return self.send_prepares();
        }
        self.core.become_follower(self.core.vote.term, None);
        self.core.timer_reset = TimerReset::Long;
    }
}
