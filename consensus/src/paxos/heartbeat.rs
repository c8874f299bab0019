//! Ballot leader election: rounds of heartbeats that show which nodes this node reaches, and whether they have a
//! leader.
//!
//! A node *reaches* a peer that has replied within the maximum election timeout, so the link works in both directions.
//! Heartbeats change no term, and the logs play no part in who stands.

use std::collections::BTreeMap;

use quipu_crypto::id::{Slot, Term};

use super::Paxos;
use super::safety::BallotRules;
use crate::block::Block;
use crate::input::{SessionId, Tick};
use crate::output::StreamClass;
use crate::paxos_message::{HeartbeatReply, PaxosMessage};

/// The state of the heartbeat rounds.
#[derive(Clone, Debug, Default)]
pub(super) struct Heartbeats {
    /// The number of the latest round.
    round: u64,
    next_round_at: Tick,
    /// The round that began at the latest election timeout. Only its replies count as support for a ballot, because
    /// older ones may predate a leader.
    election_round: Option<u64>,
    /// The peers that have sent a Paxos message on their current session.
    peers: BTreeMap<Slot, PaxosPeer>,
}

/// What this node knows about a peer that runs Paxos.
#[derive(Clone, Debug)]
struct PaxosPeer {
    session: SessionId,
    /// The latest reply, and when it arrived.
    reply: Option<(Tick, HeartbeatReply)>,
    /// When the link to the peer was last transmitting a backlog.
    busy_at: Option<Tick>,
    /// When an attempt to catch up from the peer last failed.
    failed_at: Option<Tick>,
}

impl Heartbeats {
    /// Whether `peer` is known to run Paxos.
    pub(super) fn runs_paxos(&self, peer: Slot) -> bool {
        self.peers.contains_key(&peer)
    }

    pub(super) fn record_failed_catch_up(&mut self, peer: Slot, now: Tick) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.failed_at = Some(now);
        }
    }

    pub(super) fn last_failed_catch_up(&self, peer: Slot) -> Option<Tick> {
        self.peers.get(&peer)?.failed_at
    }

    pub(super) fn record_busy_link(&mut self, peer: Slot, now: Tick) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.busy_at = Some(now);
        }
    }
}

impl<B: Block, R: BallotRules> Paxos<B, R> {
    pub(super) fn record_paxos_peer(&mut self, peer: Slot) {
        if let Some(session) = self.core.sessions.get(&peer).copied() {
            let reply = None;
            let busy_at = None;
            let failed_at = None;
            self.heartbeats.peers.entry(peer).or_insert(PaxosPeer { session, reply, busy_at, failed_at });
        }
    }

    /// Forgets the peers whose session has ended, because they may return with another engine. The next tick begins a
    /// round, so that a new session is soon known to be with a Paxos node.
    pub(super) fn on_sessions_changed(&mut self) {
        let sessions = &self.core.sessions;
        self.heartbeats.peers.retain(|slot, peer| sessions.get(slot) == Some(&peer.session));
        self.heartbeats.next_round_at = self.core.now;
    }

    /// The latest reply of `peer`, if this node reaches it.
    pub(super) fn reply_of(&self, peer: Slot) -> Option<&HeartbeatReply> {
        let (at, reply) = self.heartbeats.peers.get(&peer)?.reply.as_ref()?;
        (self.core.now.since(*at) < self.core.settings.election_max_ms).then_some(reply)
    }

    /// The members that this node reaches, with their latest replies.
    pub(super) fn replies(&self) -> impl Iterator<Item = (Slot, &HeartbeatReply)> {
        let members = self.core.membership.configuration();
        let peers = self.heartbeats.peers.keys().filter(|slot| members.contains(**slot));
        peers.filter_map(|slot| Some((*slot, self.reply_of(*slot)?)))
    }

    /// The number of members that this node reaches, including itself.
    pub(super) fn reach(&self) -> u32 {
        u32::try_from(self.replies().count()).unwrap_or(u32::MAX).saturating_add(1)
    }

    /// Whether this node is a voter, and reaches a quorum of active voters.
    pub(super) fn reaches_quorum(&self) -> bool {
        let core = &self.core;
        let could_promise = |slot| slot == core.slot || self.reply_of(slot).is_some_and(|reply| reply.is_active);
        core.membership.is_voter(core.slot) && core.rules.quorum(core.membership.configuration(), &could_promise)
    }

    /// The highest term of this node and of the members that it reaches.
    pub(super) fn highest_term(&self) -> Term {
        self.replies().map(|(_, reply)| reply.term).fold(self.core.vote.term, Term::max)
    }

    /// Asks the voters whether they would promise, after the election timeout has expired. Voters that do not run Paxos
    /// get Raft's pre-vote request.
    pub(super) fn begin_leader_election(&mut self) {
        if !self.core.on_election_timeout() {
            return;
        }
        self.drop_ended_ballot();
        let mut voters = self.core.membership.other_voters(self.core.slot);
        voters.retain(|voter| !self.heartbeats.runs_paxos(*voter));
        if !self.core.rules.asks_before_standing() || self.core.begin_pre_vote(voters) {
            return self.begin_ballot(false);
        }
        self.begin_round();
        self.heartbeats.election_round = Some(self.heartbeats.round);
    }

    pub(super) fn tick_heartbeats(&mut self) {
        if self.core.now >= self.heartbeats.next_round_at && self.core.membership.retired().is_none() {
            self.begin_round();
            self.request_relay_if_overdue();
        }
    }

    /// Sends a request to every member. A learner cannot lead, so it asks only the voters.
    fn begin_round(&mut self) {
        let members = &self.core.membership;
        let own_slot = self.core.slot;
        let peers = if members.is_voter(own_slot) { members.peers(own_slot) } else { members.other_voters(own_slot) };
        let round = self.heartbeats.round.saturating_add(1);
        self.heartbeats.round = round;
        self.heartbeats.next_round_at = self.core.now.plus(self.core.settings.election_min_ms / 2);
        for peer in peers {
            self.send(peer, StreamClass::Control, PaxosMessage::HeartbeatRequest { round });
        }
    }

    pub(super) fn on_heartbeat_request(&mut self, from: Slot, round: u64) {
        let core = &self.core;
        let busy_at = self.heartbeats.peers.get(&from).and_then(|peer| peer.busy_at);
        let reply = HeartbeatReply {
            round,
            term: core.vote.term,
            commit: core.commit,
            membership: core.membership.height(),
            leader: core.live_leader(),
            leader_reach: self.own_leader_reach(),
            reach: self.reach(),
            is_active: core.is_active(),
            would_promise: self.is_open_to_candidate(from, false) && !self.is_adopting_ahead_of(from),
            plans_takeover: self.takeover.is_planned(),
            is_link_busy: busy_at.is_some_and(|at| core.now.since(at) < core.settings.election_min_ms),
        };
        self.send(from, StreamClass::Control, PaxosMessage::HeartbeatReply(reply));
    }

    pub(super) fn on_heartbeat_reply(&mut self, from: Slot, reply: HeartbeatReply) {
        let is_possible = reply.round <= self.heartbeats.round && reply.commit.term <= reply.term;
        if !is_possible || !self.core.is_term_plausible(from, reply.term) {
            return;
        }
        if let Some(peer) = self.heartbeats.peers.get_mut(&from)
            && peer.reply.is_none_or(|(_, latest)| latest.round < reply.round)
        {
            peer.reply = Some((self.core.now, reply));
        }
        let is_current = self.heartbeats.election_round == Some(reply.round);
        if self.core.rules.counts_as_support(reply.would_promise, is_current) && self.core.add_supporter(from) {
            return self.begin_ballot(false);
        }
        if reply.is_link_busy {
            self.postpone_download_timeouts(from);
        }
        self.try_catch_up(from, &reply);
    }
}
