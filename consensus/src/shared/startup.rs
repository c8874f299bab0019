//! The startup states of a node: waiting for the handshake, recovering, recording its start number, and active (D-10).
//!
//! A node becomes active only once it knows that its disk covers all of its watermarks, and has durably recorded a
//! start number higher than any that its peers reported. It must not record the number earlier: an old copy of a disk
//! that crashes repeatedly during the handshake would count past the number that its peers have recorded.
//!
//! Rule numbers such as D-10 refer to `docs/consensus.md`.

use std::collections::BTreeMap;

use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::amnesia::{AmnesiaRecovery, max_watermark};
use super::safety::Rules;
use super::state::{SharedCore, TimerReset};
use crate::block::{Block, Configuration};
use crate::input::{Entropy, PersistSeq, Tick};
use crate::message::Watermark;
use crate::output::{LogOperation, Output, RoleChange};

/// A node's progress towards being active, that is, voting and acknowledging blocks.
#[derive(Clone, Debug)]
pub(super) enum StartupPhase {
    /// Waiting for enough peers to respond to the startup handshake.
    Waiting(StartupHandshake),
    /// Recovering from lost writes: the disk does not cover one of the node's watermarks.
    Recovering(AmnesiaRecovery),
    /// The disk is complete. The node becomes active once `write`, which records the start number, is durable.
    RecordingStart {
        write: PersistSeq,
        /// Whether the node had to recover first.
        recovered: bool,
    },
    /// Votes and acknowledges blocks normally.
    Active,
}

/// The state of the startup handshake.
#[derive(Clone, Debug)]
pub(super) struct StartupHandshake {
    pub(super) since: Tick,
    pub(super) resend_at: Tick,
    pub(super) responses: HandshakeResponses,
    /// Watermarks that the local disk does not cover, by reporting peer. The local watermark is under this node's own
    /// slot.
    pub(super) lost_watermarks: BTreeMap<Slot, Watermark>,
    /// The latest membership reported by a peer, if it is newer than the local one. Voters of the local membership may
    /// have been removed since, and would never respond.
    pub(super) newer_membership: Option<(Height, Configuration)>,
}

/// A peer's state, as reported in its `Welcome`.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResponderState {
    pub(super) term: Term,
    pub(super) tip: BlockId,
    /// Whether the peer is active, that is, neither waiting nor recovering.
    pub(super) is_active: bool,
}

/// The peers that have responded to the handshake, and their reported state.
pub(super) type HandshakeResponses = BTreeMap<Slot, ResponderState>;

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Enters the initial state, which is waiting unless there are no other voters. `watermark` is this node's own
    /// stored watermark, and `unfinished` is the block that an interrupted recovery still needed.
    pub(super) fn begin_startup(
        &mut self,
        watermark: Option<Watermark>,
        unfinished: Option<BlockId>,
        entropy: &mut dyn Entropy,
    ) {
        let stored = watermark.unwrap_or_default();
        let (lacks_vote, lacks_block) = self.missing_vote_and_block(&stored);
        // `self.start` is one above the number in the store, so an intact node's watermark is strictly lower.
        let covered = !lacks_vote && !lacks_block && stored.start < self.start;
        let lost = self.rules.has_lost_its_end(covered).then_some(stored);
        let unfinished = unfinished
            .filter(|_| self.rules.goes_on_recovering())
            .map(|accepted| Watermark { accepted, ..Watermark::default() });
        let own_lost = lost.into_iter().chain(unfinished).reduce(max_watermark);
        let lost_watermarks: BTreeMap<Slot, Watermark> = own_lost.map(|lost| (self.slot, lost)).into_iter().collect();
        if self.membership.other_voters(self.slot).is_empty() {
            if lost_watermarks.is_empty() {
                return self.record_start(false);
            }
            // A sole voter has no peer to recover from, so it stays in recovery. Continuing without the lost writes
            // would contradict its own votes and acknowledgements.
            return self.begin_recovery(HandshakeResponses::new(), lost_watermarks);
        }
        // Only test mutants take this branch or the next.
        if self.rules.takes_part(true, false) {
            self.startup = StartupPhase::Active;
            return self.reset_election_timer(TimerReset::Short, entropy);
        }
        if self.rules.claims_while_it_asks() {
            self.writes.stage(LogOperation::Start(self.start));
        }
        self.startup = StartupPhase::Waiting(StartupHandshake {
            since: self.now,
            resend_at: self.now.plus(self.settings.heartbeat_ms),
            responses: HandshakeResponses::new(),
            lost_watermarks,
            newer_membership: None,
        });
    }

    /// Whether this node votes and acknowledges blocks.
    pub(crate) fn is_active(&self) -> bool {
        let recovering = matches!(self.startup, StartupPhase::Recovering(_));
        let active = matches!(self.startup, StartupPhase::Active);
        // The second operand is true only in a test mutant.
        active || self.rules.takes_part(!recovering, recovering)
    }

    pub(super) fn is_waiting(&self) -> bool {
        matches!(self.startup, StartupPhase::Waiting(_))
    }

    /// Ends the handshake if enough peers have responded, then records the start number or begins recovery.
    pub(super) fn try_finish_handshake(&mut self) {
        let StartupPhase::Waiting(handshake) = &mut self.startup else {
            return;
        };
        let own_slot = self.slot;
        let responses = &handshake.responses;
        let mut others = self.membership.other_voters(own_slot).into_iter();
        let all_responded = others.all(|peer| responses.contains_key(&peer));
        let timed_out = self.now.since(handshake.since) >= self.settings.hello_wait_ms;
        let responded = |slot: Slot| slot == own_slot || responses.contains_key(&slot);
        let quorum_responded = self.rules.quorum(self.membership.configuration(), &responded)
            || matches!(&handshake.newer_membership, Some((_, members)) if self.rules.quorum(members, &responded));
        if !self.rules.ends_wait(all_responded, timed_out, quorum_responded) {
            return;
        }
        let lost_watermarks = std::mem::take(&mut handshake.lost_watermarks);
        let responses = std::mem::take(&mut handshake.responses);
        self.effects.push(Output::Role(RoleChange::Follower { term: self.vote.term, leader: None }));
        if lost_watermarks.is_empty() {
            return self.record_start(false);
        }
        self.begin_recovery(responses, lost_watermarks);
        self.try_finish_recovery();
    }

    /// Stages the write of the start number. Once it is durable, no older copy of this disk can announce a higher
    /// number.
    pub(super) fn record_start(&mut self, recovered: bool) {
        let write = self.writes.stage(LogOperation::Start(self.start));
        self.startup = StartupPhase::RecordingStart { write, recovered };
    }

    /// Becomes active if the start number is now durable, and announces it to all peers.
    pub(super) fn try_activate(&mut self) {
        let StartupPhase::RecordingStart { write, recovered } = self.startup else {
            return;
        };
        if !self.writes.is_done(write) {
            return;
        }
        self.startup = StartupPhase::Active;
        if self.membership.other_voters(self.slot).is_empty() {
            // There is no other voter whose heartbeat could arrive, so campaign on the next tick.
            self.election_deadline = self.now;
        } else {
            self.timer_reset = if recovered { TimerReset::Normal } else { TimerReset::Short };
        }
        for peer in self.sessions.keys().copied().collect::<Vec<_>>() {
            self.send_hello(peer);
        }
    }
}
