//! The startup handshake, in which a node asks its peers which watermarks they have recorded for it (D-10).
//!
//! A node responds to a `Hello` in every role, with the watermark that it recorded before that `Hello`. A `Welcome`
//! counts only for the process whose nonce it echoes. Once a node's start number is durable, it announces the number to
//! all peers.
//!
//! Rule numbers such as D-10 refer to `docs/consensus.md`.

use std::collections::BTreeSet;

use quipu_crypto::id::Slot;

use super::safety::Rules;
use super::startup::{HandshakeResponses, ResponderState, StartupPhase};
use super::state::SharedCore;
use crate::block::Block;
use crate::message::{Hello, Message, Watermark, Welcome};
use crate::output::StreamClass;

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Sends a `Hello`: a handshake request while this node waits or recovers, or an announcement of its start number
    /// once it is active.
    pub(super) fn send_hello(&mut self, peer: Slot) {
        // The handshake is over, but the start number is not durable yet. `try_activate` announces it once it is.
        if matches!(self.startup, StartupPhase::RecordingStart { .. }) {
            return;
        }
        let hello = Hello {
            incarnation: self.incarnation,
            nonce: self.nonce,
            start: self.start,
            claimed: matches!(self.startup, StartupPhase::Active),
            term: self.vote.term,
            tip: self.log.tip(),
        };
        self.send(peer, StreamClass::Control, Message::Hello(hello));
    }

    /// Handles a peer's handshake request, or the announcement of its start number.
    pub(super) fn on_hello(&mut self, from: Slot, hello: &Hello) {
        self.record_peer_process(from, hello.nonce);
        if hello.claimed {
            return self.record_peer_start(from, hello);
        }
        let welcome = self.welcome(from, hello.nonce);
        self.send(from, StreamClass::Control, Message::Welcome(welcome));
    }

    /// Records the nonce of a peer's process. A new one means that the peer has restarted.
    pub(crate) fn record_peer_process(&mut self, peer: Slot, nonce: u64) {
        if self.peer_watermarks.record_nonce(peer, nonce) {
            self.reset_progress(peer);
        }
    }

    /// Whether the latest `Hello` of `peer` had this nonce.
    pub(crate) fn has_seen_hello(&self, peer: Slot, nonce: u64) -> bool {
        self.peer_watermarks.nonce(peer) == Some(nonce)
    }

    /// The response to a `Hello` of `peer` with this nonce.
    pub(crate) fn welcome(&self, peer: Slot, nonce: u64) -> Welcome {
        Welcome {
            nonce,
            term: self.vote.term,
            tip: self.log.tip(),
            takes_part: self.is_active(),
            remembered: self.peer_watermarks.get(peer),
            membership: (self.membership.height(), self.membership.configuration().clone()),
        }
    }

    /// This process's nonce, if it is still waiting although a quorum of responses would suffice by now.
    pub(crate) fn overdue_handshake_nonce(&self) -> Option<u64> {
        let StartupPhase::Waiting(handshake) = &self.startup else {
            return None;
        };
        (self.now.since(handshake.since) >= self.settings.hello_wait_ms).then_some(self.nonce)
    }

    /// Handles a `Welcome` that another peer has passed on. Only a waiting node asks for these. That peer could
    /// speak for any number of voters, so the message may advance the term and the start number only as far as one
    /// peer can.
    pub(crate) fn on_relayed_welcome(&mut self, responder: Slot, welcome: Welcome) {
        if self.is_waiting() && self.is_within_one_jump(&welcome) {
            self.on_message(responder, Message::Welcome(welcome));
        }
    }

    /// Handles a peer's report of the watermark that it has recorded for this node.
    pub(super) fn on_welcome(&mut self, from: Slot, welcome: &Welcome) {
        // Ignore stale and impossible reports. A block cannot be stored or acknowledged in a term before its own.
        if !self.rules.answers_start(welcome.nonce, self.nonce)
            || welcome.remembered.accepted.term > welcome.remembered.accepted_in
            || welcome.remembered.accepted_in > welcome.remembered.vote
            || welcome.tip.term > welcome.term
            || !self.is_start_plausible(from, welcome.remembered.start)
        {
            return;
        }
        let responder = ResponderState { term: welcome.term, tip: welcome.tip, is_active: welcome.takes_part };
        let lost = Some(welcome.remembered).filter(|remembered| self.has_lost_writes(remembered));
        match &mut self.startup {
            StartupPhase::Waiting(handshake) => {
                handshake.responses.insert(from, responder);
                handshake.lost_watermarks.extend(lost.map(|watermark| (from, watermark)));
                let newest_reported = handshake.newer_membership.as_ref().map(|(height, _)| *height);
                if welcome.membership.0 > newest_reported.unwrap_or(self.membership.height()) {
                    handshake.newer_membership = Some(welcome.membership.clone());
                }
                self.try_finish_handshake();
            }
            StartupPhase::Recovering(_) => self.on_recovery_response(from, responder, lost),
            StartupPhase::RecordingStart { .. } => {
                // The handshake can end without this peer. Its late report still counts until the node is active.
                if let Some(watermark) = lost {
                    self.begin_recovery(HandshakeResponses::from([(from, responder)]), [(from, watermark)].into());
                }
            }
            StartupPhase::Active => {}
        }
    }

    /// Whether `reported` shows that this node's disk has lost writes.
    fn has_lost_writes(&self, reported: &Watermark) -> bool {
        let lacks_start = self.rules.is_old_start(self.start, reported.start);
        let (lacks_vote, lacks_block) = self.missing_vote_and_block(reported);
        self.rules.has_forgotten(lacks_start, lacks_vote, lacks_block)
    }

    /// Resends `Hello` to peers that have not responded, and checks whether the handshake is complete.
    pub(super) fn tick_handshake(&mut self) {
        let now = self.now;
        let settings = self.settings;
        let responded: BTreeSet<Slot> = match &mut self.startup {
            StartupPhase::Waiting(handshake) if now >= handshake.resend_at => {
                handshake.resend_at = now.plus(settings.heartbeat_ms);
                handshake.responses.keys().copied().collect()
            }
            StartupPhase::Recovering(recovery) if now >= recovery.resend_at => {
                recovery.resend_at = now.plus(settings.election_max_ms);
                // Ask inactive peers again, because the recovery can rely only on the log of an active one.
                let active = recovery.responses.iter().filter(|(_, responder)| responder.is_active);
                active.map(|(slot, _)| *slot).collect()
            }
            _ => return self.try_finish_handshake(),
        };
        let members = self.membership.configuration();
        let rules = &self.rules;
        let should_ask = |peer: &Slot| rules.asks_again(members.is_voter(*peer), members.learners.contains(peer));
        let missing = self.sessions.keys().filter(|peer| !responded.contains(peer) && should_ask(peer));
        let missing: Vec<Slot> = missing.copied().collect();
        for peer in missing {
            self.send_hello(peer);
        }
        self.try_finish_handshake();
    }
}
