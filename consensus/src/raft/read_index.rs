//! Keeps the reads that wait for proof that this node still leads (ReadIndex, thesis 6.4).
//!
//! Invariants: a read's height is the commit height at the start of a round that began after the read arrived; it is
//! ready only when a quorum echoed a contact of that round or a later one (C-2r); no round begins before a block of
//! the own term is committed (C-1r). All reads that wait share a round, and one begins only with what leaves for
//! everybody: with a block, whose commit then confirms it, or with contacts. While blocks are on their way, reads wait
//! for the next one or for the last commit; only a quiet leader sends contacts for reads alone, and then one round at a
//! time.

use std::collections::VecDeque;

use quipu_crypto::id::Height;

use super::safety::Rules;
use super::state::{Raft, Stage};
use crate::block::Block;
use crate::input::ReadTicket;
use crate::output::Output;

/// Reads at a leader.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reads {
    /// Those that came since anything left.
    waiting: Vec<ReadTicket>,
    /// Under way, the oldest first.
    rounds: VecDeque<Round>,
}

/// Reads that share one proof.
#[derive(Clone, Debug)]
struct Round {
    token: u64,
    height: Height,
    tickets: Vec<ReadTicket>,
}

impl Reads {
    /// All reads, which nobody will confirm here any more.
    pub(crate) fn into_tickets(self) -> impl Iterator<Item = ReadTicket> {
        self.rounds
            .into_iter()
            .flat_map(|round| round.tickets)
            .chain(self.waiting)
    }
}

impl<B: Block, R: Rules> Raft<B, R> {
    /// A client wants to read.
    pub(super) fn read(&mut self, ticket: ReadTicket) {
        match &mut self.stage {
            Stage::Leader(lead) => {
                match lead.reads.rounds.back_mut() {
                    Some(round) if self.rules.joins_round() => round.tickets.push(ticket),
                    _ => lead.reads.waiting.push(ticket),
                }
                self.check_reads();
            }
            _ => self.effects.push(Output::ReadLost { ticket }),
        }
    }

    /// Something is about to leave for everybody: with it, a round begins for the reads that wait, unless it is too
    /// early.
    pub(super) fn begin_read_round(&mut self) {
        let Stage::Leader(lead) = &mut self.stage else { return };
        let early = !self.rules.reads_at(self.commit.term, self.vote.term);
        if early || lead.reads.waiting.is_empty() {
            return;
        }
        // A reader at a follower waits until what it may see is committed there.
        let seen = self.commit.height;
        for peer in lead.progress.values_mut() {
            peer.awaits = peer.awaits.max(seen);
        }
        lead.token = lead.token.saturating_add(1);
        lead.reads.rounds.push_back(Round {
            token: lead.token,
            height: self.commit.height,
            tickets: std::mem::take(&mut lead.reads.waiting),
        });
    }

    /// Sends contacts for the reads that wait, where nothing else will leave soon and no round runs. What is appended
    /// and not committed brings more: the block after it, or its commit, at which this is asked again; at the latest
    /// the next heartbeat. Who decides alone waits for nobody.
    fn contact_for_reads(&mut self) {
        let Stage::Leader(lead) = &self.stage else { return };
        let own = self.slot;
        let alone = self.rules.quorum(self.membership.configuration(), &|slot| slot == own);
        let soon = self.log.tip().height > self.commit.height && !alone;
        let early = !self.rules.reads_at(self.commit.term, self.vote.term);
        if soon || early || lead.reads.waiting.is_empty() || !lead.reads.rounds.is_empty() {
            return;
        }
        self.contact_all();
    }

    /// An answer or a commit came: which rounds are confirmed?
    pub(super) fn check_reads(&mut self) {
        loop {
            self.contact_for_reads();
            let Stage::Leader(lead) = &mut self.stage else { return };
            let Some(round) = lead.reads.rounds.front() else { return };
            let (token, own, progress) = (round.token, self.slot, &lead.progress);
            let echoed = |slot| {
                slot == own
                    || progress
                        .get(&slot)
                        .is_some_and(|peer| self.rules.confirms(peer.token, token))
            };
            let confirmed = self.rules.quorum(self.membership.configuration(), &echoed);
            if !confirmed && self.rules.read_needs_round() {
                return;
            }
            if let Some(Round { height, tickets, .. }) = lead.reads.rounds.pop_front() {
                let ready = |ticket| Output::ReadReady { ticket, height };
                self.effects.extend(tickets.into_iter().map(ready));
            }
        }
    }
}
