//! The startup states of a node: waiting for the handshake, recovering, recording its start number, and active (D-10).
//!
//! A node becomes active only once it knows that its disk has everything that it promised, and has durably recorded a
//! start number higher than any that its peers reported. It records the number only then. Otherwise an old copy of a
//! disk that crashes repeatedly during the handshake would count past the number that its peers have recorded.

use std::collections::BTreeMap;

use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::amnesia::{Recovery, most};
use super::safety::Rules;
use super::state::{Raft, Redraw};
use crate::block::{Block, Configuration};
use crate::input::{Entropy, PersistSeq, Tick};
use crate::message::Promise;
use crate::output::{LogOperation, Output, RoleChange};

/// A node's progress towards being active, that is, voting and acknowledging blocks.
#[derive(Clone, Debug)]
pub(super) enum Participation {
    /// Waiting for enough peers to respond to the startup handshake.
    Waiting(Greeting),
    /// Recovering from lost writes: the disk lacks something that the node promised.
    Recovering(Recovery),
    /// The disk is complete. The node becomes active once `write`, which records the start number, is durable.
    Claiming {
        write: PersistSeq,
        /// Whether the node had to recover first.
        recovered: bool,
    },
    /// Votes and acknowledges blocks normally.
    Full,
}

/// The state of the startup handshake.
#[derive(Clone, Debug)]
pub(super) struct Greeting {
    pub(super) since: Tick,
    pub(super) due: Tick,
    pub(super) heard: Heard,
    /// Promises that the local disk does not cover, by reporting peer. The local watermark is under this node's own
    /// slot.
    pub(super) forgotten: BTreeMap<Slot, Promise>,
    /// The latest membership reported by a peer, if it is newer than the local one. Voters of the local membership may
    /// have been removed since, and would never respond.
    pub(super) told: Option<(Height, Configuration)>,
}

/// A peer's state, as reported in its `Welcome`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Stand {
    pub(super) term: Term,
    pub(super) tip: BlockId,
    /// Whether the peer is active, that is, neither waiting nor recovering.
    pub(super) takes_part: bool,
}

/// The peers that have responded to the handshake, and their reported state.
pub(super) type Heard = BTreeMap<Slot, Stand>;

impl<B: Block, R: Rules> Raft<B, R> {
    /// Enters the initial state, which is waiting unless there are no other voters. `watermark` is this node's own
    /// stored promise, and `unfinished` is the block that an interrupted recovery still needed.
    pub(super) fn begin(&mut self, watermark: Option<Promise>, unfinished: Option<BlockId>, entropy: &mut dyn Entropy) {
        let noted = watermark.unwrap_or_default();
        let (voted, accepted) = self.misses(&noted);
        let held = !voted && !accepted && noted.start < self.start;
        let lost = self.rules.has_lost_its_end(held).then_some(noted);
        let unfinished = unfinished
            .filter(|_| self.rules.goes_on_recovering())
            .map(|accepted| Promise {
                accepted,
                ..Promise::default()
            });
        let own = lost.into_iter().chain(unfinished).reduce(most);
        let forgotten: BTreeMap<Slot, Promise> = own.map(|own| (self.slot, own)).into_iter().collect();
        if self.membership.other_voters(self.slot).is_empty() {
            if forgotten.is_empty() {
                return self.claim(false);
            }
            // A sole voter has no peer to recover from, so it stays in recovery. Continuing without the lost writes
            // would break its promises.
            return self.recover(Heard::new(), forgotten);
        }
        if self.rules.takes_part(true, false) {
            self.participation = Participation::Full;
            return self.draw_deadline(Redraw::Soon, entropy);
        }
        if self.rules.claims_while_it_asks() {
            self.writes.stage(LogOperation::Start(self.start));
        }
        self.participation = Participation::Waiting(Greeting {
            since: self.now,
            due: self.now.plus(self.settings.heartbeat_ms),
            heard: Heard::new(),
            forgotten,
            told: None,
        });
    }

    /// Whether this node votes and acknowledges blocks.
    pub(super) fn takes_part(&self) -> bool {
        let recovering = matches!(self.participation, Participation::Recovering(_));
        let full = matches!(self.participation, Participation::Full);
        full || self.rules.takes_part(!recovering, recovering)
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.participation, Participation::Waiting(_))
    }

    /// Ends the handshake if enough peers have responded, then records the start number or begins recovery.
    pub(super) fn try_leave_waiting(&mut self) {
        let Participation::Waiting(greeting) = &mut self.participation else {
            return;
        };
        let own = self.slot;
        let heard = &greeting.heard;
        let mut others = self.membership.other_voters(own).into_iter();
        let all = others.all(|peer| heard.contains_key(&peer));
        let waited = self.now.since(greeting.since) >= self.settings.hello_wait_ms;
        let answered = |slot: Slot| slot == own || heard.contains_key(&slot);
        let majority = self.rules.quorum(self.membership.configuration(), &answered)
            || matches!(&greeting.told, Some((_, members)) if self.rules.quorum(members, &answered));
        if !self.rules.ends_wait(all, waited, majority) {
            return;
        }
        let forgotten = std::mem::take(&mut greeting.forgotten);
        let heard = std::mem::take(&mut greeting.heard);
        self.effects.push(Output::Role(RoleChange::Follower {
            term: self.vote.term,
            leader: None,
        }));
        if forgotten.is_empty() {
            return self.claim(false);
        }
        self.recover(heard, forgotten);
        self.try_leave_recovery();
    }

    /// Stages the write of the start number. Once it is durable, no older copy of this disk can announce a higher
    /// number.
    pub(super) fn claim(&mut self, recovered: bool) {
        let write = self.writes.stage(LogOperation::Start(self.start));
        self.participation = Participation::Claiming { write, recovered };
    }

    /// Becomes active if the start number is now durable, and announces it to all peers.
    pub(super) fn try_take_part(&mut self) {
        let Participation::Claiming { write, recovered } = self.participation else {
            return;
        };
        if !self.writes.is_done(write) {
            return;
        }
        self.participation = Participation::Full;
        if self.membership.other_voters(self.slot).is_empty() {
            self.deadline = self.now;
        } else {
            self.redraw = if recovered { Redraw::Fully } else { Redraw::Soon };
        }
        for peer in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.greet(peer);
        }
    }
}
