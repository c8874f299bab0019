//! Linearizable reads with ReadIndex (Raft thesis, section 6.4).
//!
//! A read's index is the commit height at the start of a round that began after the read arrived. The read is confirmed
//! once a quorum has echoed the token of that round or a later one (C-2r). No round begins before the leader has
//! committed a block of its own term (C-1r).
//!
//! All waiting reads share a round, which begins with the next broadcast of a block or a heartbeat. While blocks are
//! uncommitted, reads wait for the next block or for the last commit. Only an idle leader sends heartbeats just for
//! reads, and then one round at a time.

use std::collections::VecDeque;

use quipu_crypto::id::Height;

use super::safety::Rules;
use super::state::{RoleState, SharedCore};
use crate::block::Block;
use crate::input::ReadTicket;
use crate::output::Output;

/// The leader's unconfirmed reads.
#[derive(Clone, Debug, Default)]
pub(crate) struct PendingReads {
    /// Reads that arrived since the last broadcast, and have no round yet.
    waiting: Vec<ReadTicket>,
    /// The rounds awaiting confirmation, oldest first.
    rounds: VecDeque<ReadRound>,
}

/// Reads that are confirmed by the same token.
#[derive(Clone, Debug)]
struct ReadRound {
    token: u64,
    height: Height,
    tickets: Vec<ReadTicket>,
}

impl PendingReads {
    /// Returns all unconfirmed reads, so that they can be failed when the leader steps down.
    pub(crate) fn into_tickets(self) -> impl Iterator<Item = ReadTicket> {
        self.rounds.into_iter().flat_map(|round| round.tickets).chain(self.waiting)
    }
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Queues a linearizable read, or fails it if this node is not the leader.
    pub(super) fn on_read(&mut self, ticket: ReadTicket) {
        match &mut self.role_state {
            RoleState::Leader(leader) => {
                match leader.reads.rounds.back_mut() {
                    // Only a test mutant takes this arm.
                    Some(round) if self.rules.joins_round() => round.tickets.push(ticket),
                    _ => leader.reads.waiting.push(ticket),
                }
                self.confirm_reads();
            }
            _ => self.effects.push(Output::ReadLost { ticket }),
        }
    }

    /// Begins a round for the waiting reads, if the leader has committed a block of its term. Called just before a
    /// broadcast, which carries the round's token.
    pub(super) fn begin_read_round(&mut self) {
        let RoleState::Leader(leader) = &mut self.role_state else {
            return;
        };
        let too_early = !self.rules.reads_at(self.commit.term, self.vote.term);
        if too_early || leader.reads.waiting.is_empty() {
            return;
        }
        // A read served by a follower waits until the follower knows that the read index is committed.
        let read_index = self.commit.height;
        for peer in leader.progress.values_mut() {
            peer.awaited_height = peer.awaited_height.max(read_index);
        }
        leader.read_token = leader.read_token.saturating_add(1);
        leader.reads.rounds.push_back(ReadRound {
            token: leader.read_token,
            height: self.commit.height,
            tickets: std::mem::take(&mut leader.reads.waiting),
        });
    }

    /// Broadcasts a heartbeat for the waiting reads, unless a round is running or another broadcast is due soon. An
    /// uncommitted block leads to one: the next block, this check after its commit, or at the latest the next regular
    /// heartbeat. A leader that is a quorum by itself does not wait.
    fn send_read_heartbeat(&mut self) {
        let RoleState::Leader(leader) = &self.role_state else {
            return;
        };
        let own_slot = self.slot;
        let alone = self.rules.quorum(self.membership.configuration(), &|slot| slot == own_slot);
        let broadcast_due = self.log.tip().height > self.commit.height && !alone;
        let too_early = !self.rules.reads_at(self.commit.term, self.vote.term);
        if broadcast_due || too_early || leader.reads.waiting.is_empty() || !leader.reads.rounds.is_empty() {
            return;
        }
        self.broadcast_heartbeat();
    }

    /// Releases the reads of all confirmed rounds, and starts a new round if one is needed.
    pub(super) fn confirm_reads(&mut self) {
        loop {
            // This is inside the loop because releasing the last round lets the waiting reads begin the next.
            self.send_read_heartbeat();
            let RoleState::Leader(leader) = &mut self.role_state else {
                return;
            };
            let Some(round) = leader.reads.rounds.front() else {
                return;
            };
            let token = round.token;
            let own_slot = self.slot;
            let progress = &leader.progress;
            let echoed = |slot| {
                slot == own_slot || progress.get(&slot).is_some_and(|peer| self.rules.confirms(peer.read_token, token))
            };
            let confirmed = self.rules.quorum(self.membership.configuration(), &echoed);
            if !confirmed && self.rules.read_needs_round() {
                return;
            }
            if let Some(ReadRound { height, tickets, .. }) = leader.reads.rounds.pop_front() {
                let ready = |ticket| Output::ReadReady { ticket, height };
                self.effects.extend(tickets.into_iter().map(ready));
            }
        }
    }
}
