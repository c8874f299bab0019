//! Linearizable reads, which do not involve the leader.
//!
//! Every block that was committed before a read began is locked at an honest voter of any quorum. So once a quorum has
//! reported no lock above the commit point, the commit point includes all such blocks.

use std::collections::BTreeMap;

use quipu_crypto::id::{BlockId, Slot};

use super::terms::Timeout;
use super::{Bft, BftBlock, BftRules, rank};
use crate::bft_message::BftMessage;
use crate::block::Configuration;
use crate::input::{ReadTicket, Tick};
use crate::output::Output;

/// The reads in progress. There is one round at a time.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The number of the latest round.
    number: u64,
    round: Option<Round>,
    /// The reads that arrived after the round began.
    pub(super) waiting: Vec<ReadTicket>,
}

#[derive(Debug)]
struct Round {
    tickets: Vec<ReadTicket>,
    began_at: Tick,
    members: Configuration,
    /// Each voter's first answer. Under load, its later ones would always stay ahead of the commit point.
    locks: BTreeMap<Slot, BlockId>,
}

impl Reads {
    pub(super) const fn has_round_if_needed(&self) -> bool {
        self.round.is_some() || self.waiting.is_empty()
    }
}

impl<B: BftBlock, R: BftRules> Bft<B, R> {
    /// The lock to report to a reader. A node that has lost writes may have forgotten a higher one.
    pub(super) fn reported_lock(&self) -> Option<BlockId> {
        self.lost_in.is_none().then_some(self.lock.block)
    }

    pub(super) fn on_read_response(&mut self, from: Slot, number: u64, lock: BlockId) {
        if let Some(round) = self.reads.round.as_mut().filter(|_| number == self.reads.number) {
            round.locks.entry(from).or_insert(lock);
        }
    }

    /// Asks a voter for its lock, if the round lacks it.
    pub(super) fn request_lock(&mut self, peer: Slot) {
        let is_lacking = self.reads.round.as_ref().is_some_and(|round| !round.locks.contains_key(&peer));
        // Ask the voters of uncommitted memberships too, because one of those may commit before the round ends.
        if is_lacking && self.membership.may_still_vote(peer) {
            self.send(peer, BftMessage::ReadRequest(self.reads.number));
        }
    }

    /// Ends the round if it can, and begins the next.
    pub(super) fn advance_reads(&mut self) {
        self.end_read_round();
        if self.reads.round.is_none() && !self.reads.waiting.is_empty() {
            self.reads.number = self.reads.number.wrapping_add(1);
            self.reads.round = Some(Round {
                tickets: std::mem::take(&mut self.reads.waiting),
                began_at: self.now,
                members: self.members_at(self.commit).clone(),
                locks: self.reported_lock().map(|lock| (self.slot, lock)).into_iter().collect(),
            });
            self.connected().into_iter().for_each(|peer| self.request_lock(peer));
            // A sole voter is a quorum by itself, and gets no response that would end the round.
            self.end_read_round();
        }
    }

    fn end_read_round(&mut self) {
        let Some(round) = &self.reads.round else { return };
        let height = self.commit.height;
        let tickets = round.tickets.iter().copied();
        let agrees = |voter| round.locks.get(&voter).is_some_and(|lock| rank(*lock) <= rank(self.commit));
        // The voters at the start of the round may have been replaced since, and might not hold the newer locks. So the
        // membership at the present commit point decides.
        if self.rules.confirms_read(&round.members, self.members_at(self.commit), &agrees) {
            self.effects.extend(tickets.map(|ticket| Output::ReadReady { ticket, height }));
        } else if self.now.since(round.began_at) >= self.timeout_ms(Timeout::Stall) {
            self.effects.extend(tickets.map(|ticket| Output::ReadLost { ticket }));
        } else {
            return;
        }
        self.reads.round = None;
    }
}
