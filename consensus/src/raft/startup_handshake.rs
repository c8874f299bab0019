//! The startup handshake, in which a node asks its peers which promises they have recorded for it (D-10).
//!
//! A node responds to a `Hello` in every role, with the promise that it recorded before that `Hello`. A `Welcome`
//! counts only for the process whose nonce it echoes. Once a node's start number is durable, it announces the number to
//! all peers.

use std::collections::BTreeSet;

use quipu_crypto::id::Slot;

use super::safety::Rules;
use super::startup::{Heard, Participation, Stand};
use super::state::Raft;
use crate::block::Block;
use crate::message::{Hello, Message, Promise, Welcome};
use crate::output::Class;

impl<B: Block, R: Rules> Raft<B, R> {
    /// Sends a `Hello`: a handshake request while this node waits or recovers, or an announcement of its start number
    /// once it is active.
    pub(super) fn greet(&mut self, peer: Slot) {
        if matches!(self.participation, Participation::Claiming { .. }) {
            return;
        }
        let hello = Hello {
            incarnation: self.incarnation,
            nonce: self.nonce,
            start: self.start,
            claimed: matches!(self.participation, Participation::Full),
            term: self.vote.term,
            tip: self.log.tip(),
        };
        self.send(peer, Class::Control, Message::Hello(hello));
    }

    /// Handles a peer's handshake request, or the announcement of its start number.
    pub(super) fn hello(&mut self, from: Slot, hello: &Hello) {
        if self.memory.is_new(from, hello.nonce) {
            self.forget_progress(from);
        }
        if hello.claimed {
            return self.remember_start(from, hello);
        }
        let welcome = Welcome {
            nonce: hello.nonce,
            term: self.vote.term,
            tip: self.log.tip(),
            takes_part: self.takes_part(),
            remembered: self.memory.of(from),
            membership: (self.membership.height(), self.membership.configuration().clone()),
        };
        self.send(from, Class::Control, Message::Welcome(welcome));
    }

    /// Handles a peer's report of the promise that it has recorded for this node.
    pub(super) fn welcome(&mut self, from: Slot, welcome: &Welcome) {
        // Ignore stale and impossible reports. A block cannot be stored or acknowledged in a term before its own.
        if !self.rules.answers_start(welcome.nonce, self.nonce)
            || welcome.remembered.accepted.term > welcome.remembered.accepted_in
            || welcome.remembered.accepted_in > welcome.remembered.vote
            || welcome.tip.term > welcome.term
            || !self.hears_start(from, welcome.remembered.start)
        {
            return;
        }
        let stand = Stand {
            term: welcome.term,
            tip: welcome.tip,
            takes_part: welcome.takes_part,
        };
        let forgotten = Some(welcome.remembered).filter(|remembered| self.has_forgotten(remembered));
        match &mut self.participation {
            Participation::Waiting(greeting) => {
                greeting.heard.insert(from, stand);
                greeting.forgotten.extend(forgotten.map(|promise| (from, promise)));
                let told = greeting.told.as_ref().map(|(height, _)| *height);
                if welcome.membership.0 > told.unwrap_or(self.membership.height()) {
                    greeting.told = Some(welcome.membership.clone());
                }
                self.try_leave_waiting();
            }
            Participation::Recovering(_) => self.learn(from, stand, forgotten),
            Participation::Claiming { .. } => {
                if let Some(promise) = forgotten {
                    self.recover(Heard::from([(from, stand)]), [(from, promise)].into());
                }
            }
            Participation::Full => {}
        }
    }

    /// Whether `remembered` shows that this node's disk has lost writes.
    fn has_forgotten(&self, remembered: &Promise) -> bool {
        let started = self.rules.is_old_start(self.start, remembered.start);
        let (voted, accepted) = self.misses(remembered);
        self.rules.has_forgotten(started, voted, accepted)
    }

    /// Resends `Hello` to peers that have not responded, and checks whether the handshake is complete.
    pub(super) fn hello_tick(&mut self) {
        let (now, settings) = (self.now, self.settings);
        let answered: BTreeSet<Slot> = match &mut self.participation {
            Participation::Waiting(greeting) if now >= greeting.due => {
                greeting.due = now.plus(settings.heartbeat_ms);
                greeting.heard.keys().copied().collect()
            }
            Participation::Recovering(recovery) if now >= recovery.due => {
                recovery.due = now.plus(settings.election_max_ms);
                let sound = recovery.heard.iter().filter(|(_, stand)| stand.takes_part);
                sound.map(|(slot, _)| *slot).collect()
            }
            _ => return self.try_leave_waiting(),
        };
        let (members, rules) = (self.membership.configuration(), &self.rules);
        let asked = |peer: &Slot| rules.asks_again(members.votes(*peer), members.learners.contains(peer));
        let missing = self
            .sessions
            .keys()
            .filter(|peer| !answered.contains(peer) && asked(peer));
        let missing: Vec<Slot> = missing.copied().collect();
        for peer in missing {
            self.greet(peer);
        }
        self.try_leave_waiting();
    }
}
