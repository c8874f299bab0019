//! Recovery from lost writes: what the node must obtain again, and when it may become active (D-4, D-10).
//!
//! Invariants:
//! - A recovering node stores blocks, but does not vote or acknowledge.
//! - It never votes in a term in which it may already have voted.
//! - The recovery is recorded on disk before anything else that the node writes, so it resumes after a restart.
//!
//! Rule numbers such as D-4 refer to `docs/consensus.md`.

use std::collections::BTreeMap;

use quipu_crypto::id::{BlockId, Slot, Term};

use super::safety::Rules;
use super::startup::{HandshakeResponses, ResponderState, StartupPhase};
use super::state::SharedCore;
use crate::block::Block;
use crate::input::Tick;
use crate::message::Watermark;
use crate::output::LogOperation;

/// The state of a node that is recovering from lost writes.
#[derive(Clone, Debug)]
pub(super) struct AmnesiaRecovery {
    pub(super) responses: HandshakeResponses,
    /// Watermarks that the local disk did not cover, by reporting peer. The local watermark is under this node's own
    /// slot.
    lost_watermarks: BTreeMap<Slot, Watermark>,
    /// When to resend `Hello` to peers that have not responded or were not active.
    pub(super) resend_at: Tick,
    /// The block that is recorded on disk as the target of the recovery.
    recorded_target: Option<BlockId>,
}

/// The field-wise maximum of two watermarks. The later block supersedes the earlier, because only uncommitted blocks
/// are ever replaced.
pub(super) fn max_watermark(one: Watermark, other: Watermark) -> Watermark {
    let position = |id: &BlockId| (id.term, id.height);
    Watermark {
        start: one.start.max(other.start),
        vote: one.vote.max(other.vote),
        accepted: std::cmp::max_by_key(one.accepted, other.accepted, position),
        accepted_in: one.accepted_in.max(other.accepted_in),
    }
}

impl AmnesiaRecovery {
    /// The maximum of all lost watermarks.
    fn max_lost_watermark(&self) -> Watermark {
        self.lost_watermarks.values().copied().reduce(max_watermark).unwrap_or_default()
    }
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Returns whether the local disk lacks the watermark's vote, and whether it lacks the watermark's block.
    ///
    /// A missing block was truncated legitimately, not lost, if the log is known to have been intact without it in a
    /// term after the one in which it was last acknowledged. There are two sources for such a term:
    /// - The term of the last block, because no node has a block before its term.
    /// - This node's own watermark, if its block is exactly the tip. An active node wrote it in that term or later,
    ///   with a log that ended there. That node still had, or had legitimately truncated, everything that it
    ///   acknowledged in earlier terms. Anything that it appended afterwards and lost was acknowledged in that term or
    ///   later. Only the watermark loaded at startup counts, because blocks appended during recovery prove nothing
    ///   about what was lost.
    pub(super) fn missing_vote_and_block(&self, watermark: &Watermark) -> (bool, bool) {
        let lacks_vote = watermark.vote > self.vote.term;
        let intact_in = self.rules.sound_in(self.log.tip().term, self.watermark_term);
        // Having committed up to the block's height is as good as having the block. See `try_finish_recovery`.
        let lacks_block = !self.rules.settles(self.commit.height, watermark.accepted.height)
            && !self.log.contains(watermark.accepted)
            && intact_in <= watermark.accepted_in;
        (lacks_vote, lacks_block)
    }

    /// Enters recovery, and forfeits this node's vote in every term in which it may have voted.
    pub(super) fn begin_recovery(&mut self, responses: HandshakeResponses, lost_watermarks: BTreeMap<Slot, Watermark>) {
        let votes = lost_watermarks.values().map(|watermark| watermark.vote);
        // A lost vote may be in no watermark, so forfeit every term that a responding peer has reached too.
        let terms = responses.values().map(|responder| responder.term);
        let highest_term = votes.chain(terms).max().unwrap_or(Term::ZERO);
        self.startup = StartupPhase::Recovering(AmnesiaRecovery {
            responses,
            lost_watermarks,
            resend_at: self.now.plus(self.settings.election_max_ms),
            recorded_target: None,
        });
        self.record_recovery_target();
        self.forfeit_vote(highest_term);
    }

    /// Handles a `Welcome` during recovery. `lost` is the peer's recorded watermark, if the local disk does not
    /// cover it.
    pub(super) fn on_recovery_response(&mut self, from: Slot, responder: ResponderState, lost: Option<Watermark>) {
        let StartupPhase::Recovering(recovery) = &mut self.startup else {
            return;
        };
        recovery.responses.insert(from, responder);
        recovery.lost_watermarks.extend(lost.map(|watermark| (from, watermark)));
        self.record_recovery_target();
        self.forfeit_vote(lost.map_or(Term::ZERO, |watermark| watermark.vote).max(responder.term));
        self.try_finish_recovery();
    }

    /// Records the recovery target on disk if it has changed. After a restart, the disk might cover every watermark
    /// reported then, and still lack a block that this process learned about.
    fn record_recovery_target(&mut self) {
        let StartupPhase::Recovering(recovery) = &mut self.startup else {
            return;
        };
        let target = recovery.max_lost_watermark().accepted;
        if self.rules.notes_recovery(recovery.recorded_target == Some(target)) {
            recovery.recorded_target = Some(target);
            self.writes.stage(LogOperation::Recover(Some(target)));
        }
    }

    /// Forfeits the vote in `term`, which may have been cast and lost. Recording a vote for this node itself prevents a
    /// second vote.
    fn forfeit_vote(&mut self, term: Term) {
        if term > self.vote.term {
            self.become_follower(term, None);
        }
        let record = self.rules.spent(self.vote, term, self.slot);
        if record != self.vote {
            self.set_vote(record);
        }
    }

    /// Ends the recovery once the log must contain every block that this node may have helped to commit.
    ///
    /// The reported watermarks are only a lower bound, because a peer loses unsynced records when it crashes. However,
    /// any other node that stored such a block still has it unless it is recovering too, and every vote that counted
    /// advanced its voter's term. The recovery therefore ends in either of two cases:
    /// - A block is committed whose term is higher than that of every lost block, and higher than the terms reported by
    ///   a quorum of active peers, not counting this node. Its leader was elected after this start, and so has every
    ///   committed block.
    /// - All other voters have responded, the lost blocks are durable again, and this node does not form a quorum with
    ///   the peers that have a more up-to-date log or are not active. Having committed up to a block's height is as
    ///   good as having the block: if it is not in the committed chain, it was never committed.
    pub(super) fn try_finish_recovery(&mut self) {
        let StartupPhase::Recovering(recovery) = &self.startup else {
            return;
        };
        let own_slot = self.slot;
        let responses = &recovery.responses;
        let members = self.membership.configuration();
        let lost_blocks = || recovery.lost_watermarks.values().map(|watermark| watermark.accepted);
        let elected_since_start = self.rules.quorum(members, &|slot| {
            let responder =
                responses.get(&slot).filter(|responder| slot != own_slot && self.rules.vouches(responder.is_active));
            responder.is_some_and(|responder| self.commit.term > responder.term)
        });
        // This is true only in a test mutant.
        let watermarks_complete = self.rules.remembers_all();
        let superseded =
            (watermarks_complete || elected_since_start) && lost_blocks().all(|id| self.commit.term > id.term);
        let durable = self.writes.durable();
        let restored = lost_blocks().all(|id| {
            let settled = self.rules.settles(self.commit.height, id.height) || self.log.contains(id);
            id.height <= durable.height && settled
        });
        let is_ahead = |tip: &BlockId| {
            let settled = tip.height <= self.commit.height.min(durable.height);
            !settled && (tip.term, tip.height) > (durable.term, durable.height)
        };
        let quorum_may_be_ahead = self.rules.quorum(members, &|slot| {
            slot == own_slot
                || responses
                    .get(&slot)
                    .is_some_and(|responder| !self.rules.vouches(responder.is_active) || is_ahead(&responder.tip))
        });
        let mut others = self.membership.other_voters(own_slot).into_iter();
        let all_responded = others.all(|peer| responses.contains_key(&peer));
        if self.rules.ends_recovery(
            superseded,
            all_responded,
            restored && (watermarks_complete || !quorum_may_be_ahead),
        ) {
            // Continue above every start number that a peer remembers, or the next start would look like an old copy.
            self.start = self.start.max(recovery.max_lost_watermark().start.saturating_add(1));
            self.writes.stage(LogOperation::Recover(None));
            self.stop_signing_in_term();
            self.record_start(true);
        }
    }
}
