//! Relaying the startup handshake (D-10).
//!
//! A starting node needs a `Welcome` from a quorum. If it reaches only one well-connected peer, that peer asks the
//! other voters on its behalf. Otherwise nodes that restart during a partial failure would stay inactive, and the
//! well-connected peer could lose its quorum.
//!
//! Rule numbers such as D-10 refer to `docs/consensus.md`.

use quipu_crypto::id::Slot;

use super::Paxos;
use super::safety::BallotRules;
use crate::block::Block;
use crate::message::Welcome;
use crate::output::StreamClass;
use crate::paxos_message::PaxosMessage;

impl<B: Block, R: BallotRules> Paxos<B, R> {
    /// Asks the peers to relay this node's `Hello`, if too few voters have responded to it in time.
    pub(super) fn request_relay_if_overdue(&mut self) {
        if let Some(nonce) = self.core.overdue_handshake_nonce() {
            self.send_relayed_hello(self.core.slot, nonce);
        }
    }

    fn send_relayed_hello(&mut self, origin: Slot, nonce: u64) {
        for voter in self.core.membership.other_voters(self.core.slot) {
            if voter != origin {
                self.send(voter, StreamClass::Control, PaxosMessage::RelayedHello { origin, nonce });
            }
        }
    }

    /// Passes a starting node's request on, or responds to one that a peer has passed on.
    pub(super) fn on_relayed_hello(&mut self, from: Slot, origin: Slot, nonce: u64) {
        if from == origin {
            // The host has checked the incarnation in the `Hello` with this nonce (M-3).
            if self.core.has_seen_hello(origin, nonce) {
                self.send_relayed_hello(origin, nonce);
            }
        } else if origin != self.core.slot && self.core.membership.configuration().contains(origin) {
            // A relayed request may be from an earlier process, so it must not overrule a direct one.
            if !self.core.sessions.contains_key(&origin) {
                self.core.record_peer_process(origin, nonce);
            } else if !self.core.has_seen_hello(origin, nonce) {
                // The node will not ask again once it has this response, and it may have lost acknowledged blocks.
                self.core.reset_progress(origin);
            }
            let responder = self.core.slot;
            let welcome = self.core.welcome(origin, nonce);
            self.send(from, StreamClass::Control, PaxosMessage::RelayedWelcome { origin, responder, welcome });
        }
    }

    /// Passes a voter's response back to the starting node, or counts it if this is that node.
    pub(super) fn on_relayed_welcome(&mut self, from: Slot, origin: Slot, responder: Slot, welcome: Welcome) {
        if responder == origin || !self.core.membership.is_voter(responder) {
            return;
        }
        if origin == self.core.slot {
            self.core.on_relayed_welcome(responder, welcome);
        } else if from == responder && self.core.has_seen_hello(origin, welcome.nonce) {
            self.send(origin, StreamClass::Control, PaxosMessage::RelayedWelcome { origin, responder, welcome });
        }
    }
}
