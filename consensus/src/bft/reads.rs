//! Linearizable reads, which do not involve the leader.
//!
//! Every block that was committed before a read began is locked at an honest voter of any quorum. So once a quorum has
//! reported no lock above the commit point, the commit point includes all such blocks.

use std::collections::{BTreeMap, VecDeque};

use quipu_crypto::id::{BlockId, Slot};

use super::terms::Timeout;
use super::{Bft, BftBlock, BftRules, rank};
use crate::bft_message::BftMessage;
use crate::block::Configuration;
use crate::input::{ReadTicket, Tick};
use crate::output::Output;

/// The reads in progress.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The number of the latest round.
    number: u64,
    /// The open rounds, oldest first. Each began at least a heartbeat after the one before it.
    rounds: VecDeque<Round>,
    /// The reads that arrived after the latest round began.
    pub(super) waiting: Vec<ReadTicket>,
}

#[derive(Debug)]
struct Round {
    number: u64,
    tickets: Vec<ReadTicket>,
    began_at: Tick,
    members: Configuration,
    /// Each voter's first answer. Under load, its later ones would always stay ahead of the commit point.
    locks: BTreeMap<Slot, BlockId>,
}

impl Reads {
    pub(super) fn has_round_if_needed(&self) -> bool {
        !self.rounds.is_empty() || self.waiting.is_empty()
    }
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// The lock to report to a reader. A node that has lost writes may have forgotten a higher one.
    pub(super) fn reported_lock(&self) -> Option<BlockId> {
        self.lost_in.is_none().then_some(self.lock.block)
    }

    pub(super) fn on_read_response(&mut self, from: Slot, number: u64, lock: BlockId) {
        // The voter answered after round `number` had begun, and so after all earlier ones had.
        for round in self.reads.rounds.iter_mut().take_while(|round| round.number <= number) {
            round.locks.entry(from).or_insert(lock);
        }
    }

    /// Asks a voter for its lock, if the latest open round lacks it.
    pub(super) fn request_lock(&mut self, peer: Slot) {
        let lacking = self.reads.rounds.back().filter(|round| !round.locks.contains_key(&peer));
        // Ask the voters of uncommitted memberships too, because one of those may commit before the round ends.
        if let Some(round) = lacking.filter(|_| self.membership.may_still_vote(peer)) {
            self.send(peer, BftMessage::ReadRequest(round.number));
        }
    }

    /// Ends the rounds that can end, and begins the next.
    pub(super) fn advance_reads(&mut self) {
        self.end_read_rounds();
        // Reads share a round, to save messages. But a slow leader can hold a round open for as long as work may wait,
        // and a read must not wait for two such rounds.
        let is_slow = |round: &Round| self.now.since(round.began_at) >= self.settings.heartbeat_ms;
        if !self.reads.waiting.is_empty() && self.reads.rounds.back().is_none_or(is_slow) {
            self.reads.number = self.reads.number.saturating_add(1);
            let round = Round {
                number: self.reads.number,
                tickets: std::mem::take(&mut self.reads.waiting),
                began_at: self.now,
                members: self.members_at(self.commit).clone(),
                locks: self.reported_lock().map(|lock| (self.slot, lock)).into_iter().collect(),
            };
            self.reads.rounds.push_back(round);
            self.connected().into_iter().for_each(|peer| self.request_lock(peer));
            // A sole voter is a quorum by itself, and gets no response that would end the round.
            self.end_read_rounds();
        }
    }

    fn end_read_rounds(&mut self) {
        let height = self.commit.height;
        while let Some(round) = self.reads.rounds.front() {
            let tickets = round.tickets.iter().copied();
            let agrees = |voter| round.locks.get(&voter).is_some_and(|lock| rank(*lock) <= rank(self.commit));
            // The voters at the start of the round may have been replaced since, and might not hold the newer locks. So
            // the membership at the present commit point decides.
            if self.rules.confirms_read(&round.members, self.members_at(self.commit), &agrees) {
                self.effects.extend(tickets.map(|ticket| Output::ReadReady { ticket, height }));
            } else if self.now.since(round.began_at) >= self.timeout_ms(Timeout::Stall) {
                self.effects.extend(tickets.map(|ticket| Output::ReadLost { ticket }));
            } else {
                return;
            }
            self.reads.rounds.pop_front();
        }
    }
}
