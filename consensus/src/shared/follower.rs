//! The follower's side of replication. An `Append` results in at most one write and one response.
//!
//! Invariants:
//! - The log is truncated only at a block that actually conflicts (CCF#5927), and never at or below the commit height
//!   (CCF#5674).
//! - An acknowledgement covers only the blocks of its message (CCF#6001), and is sent only once they are durable (P2).
//! - No field of a message is trusted before it is checked here.
//!
//! Rule numbers such as V-3 refer to `docs/consensus.md`.

use quipu_crypto::id::{BlockId, Height, Slot};

use super::log;
use super::safety::Rules;
use super::state::{RoleState, SharedCore, TimerReset};
use crate::block::Block;
use crate::message::{Append, AppendAck, AppendRejection, Message};
use crate::output::StreamClass;

/// The result of comparing an `Append` with the local log.
enum LogMatch {
    /// The consistency check passed. `first_difference` is the first height at which the local block differs or is
    /// missing.
    Matches { first_difference: Option<Height> },
    /// The local log does not contain the message's `previous` block.
    Mismatch,
    /// This block conflicts with a committed block, or with a block of the same height and term. A correct leader never
    /// sends one.
    Conflicts(BlockId),
}

/// The result of [`SharedCore::store_fetched_blocks`].
pub(crate) enum StoredBlocks {
    /// The log now contains the blocks.
    Stored,
    /// The blocks do not connect to the log, which is unchanged.
    Disconnected,
    /// A block conflicts with a committed one, or with one of the same height and term. The log is unchanged.
    Conflicting,
}

impl<B: Block, R: Rules> SharedCore<B, R> {
    /// Handles an `Append`, which may be a heartbeat.
    pub(super) fn on_append(&mut self, from: Slot, append: &Append<B>) {
        if !self.rules.is_current(append.term, self.vote.term) {
            return self.send_rejection(from, append, self.log.tip());
        }
        let last = append.blocks.last().map_or(append.previous, Block::id);
        let well_formed = last.term <= append.term && log::is_chain(append.previous, &append.blocks);
        // The order matters: a malformed or distrusted message must not change the term or reset the election timer.
        if !well_formed || self.is_distrusted(from, append.term) || !self.try_follow_sender(from, append) {
            return;
        }
        match self.match_log(append) {
            LogMatch::Mismatch => self.send_rejection(from, append, self.log.tip()),
            LogMatch::Conflicts(conflicting) => {
                self.detect_conflict(from, conflicting);
                self.distrust_leader(from);
            }
            LogMatch::Matches { first_difference } => {
                let last = match first_difference {
                    Some(first) if !self.rules.takes_blocks(self.may_append) => {
                        let last = self.last_stored_block(first, append);
                        if last == append.previous {
                            // No block of the message is stored. Reject it, because an acknowledgement would make the
                            // leader send more blocks.
                            self.advance_follower_commit(append, last);
                            return self.reject_matching_append(from, append, last);
                        }
                        last
                    }
                    _ => {
                        self.store_blocks(append, first_difference);
                        last
                    }
                };
                // Sign first: advancing the commit height may discard the configuration in effect at that block.
                self.sign_block(append.sign_at);
                self.advance_follower_commit(append, last);
                self.send_ack(from, append, last);
            }
        }
    }

    /// Stores a chain of blocks that this node fetched from `from`, which need not be a leader, and replaces any
    /// divergent suffix. `commit` is the sender's last committed block. Nothing is acknowledged or signed.
    pub(crate) fn store_fetched_blocks(
        &mut self,
        from: Slot,
        previous: BlockId,
        blocks: Vec<B>,
        commit: BlockId,
    ) -> StoredBlocks {
        let last = blocks.last().map_or(previous, Block::id);
        let append = Append { term: self.vote.term, previous, blocks, commit, read_token: 0, sign_at: Height::ZERO };
        match self.match_log(&append) {
            LogMatch::Mismatch => StoredBlocks::Disconnected,
            LogMatch::Conflicts(conflicting) => {
                self.detect_conflict(from, conflicting);
                StoredBlocks::Conflicting
            }
            LogMatch::Matches { first_difference } => {
                self.store_blocks(&append, first_difference);
                self.advance_follower_commit(&append, last);
                StoredBlocks::Stored
            }
        }
    }

    /// Follows the sender if its term allows it, and returns whether it did. A second leader in one term is ignored.
    fn try_follow_sender(&mut self, from: Slot, append: &Append<B>) -> bool {
        let newer = append.term > self.vote.term;
        let other_leader = self.leader.is_some_and(|leader| leader != from);
        if !newer && (other_leader || matches!(self.role_state, RoleState::Leader(_))) {
            return false;
        }
        if newer || self.leader.is_none() || !matches!(self.role_state, RoleState::Follower) {
            // V-3: in the same term the vote record stays as it is.
            self.become_follower(append.term, Some(from));
        }
        self.last_leader_append = self.now;
        self.timer_reset = TimerReset::Normal;
        true
    }

    fn match_log(&self, append: &Append<B>) -> LogMatch {
        let previous = append.previous;
        let base = self.log.base();
        if previous.height >= base.height {
            match self.log.id(previous.height) {
                Some(local) if self.rules.same_block(local, previous) => {}
                Some(local) if self.rules.contradicts(local, previous, self.commit.height) => {
                    return LogMatch::Conflicts(previous);
                }
                _ => return LogMatch::Mismatch,
            }
        }
        // Blocks below the base are committed, so they are not compared. A matching base implies that they match.
        for id in append.blocks.iter().map(Block::id).filter(|id| id.height >= base.height) {
            match self.log.id(id.height) {
                Some(local) if self.rules.same_block(local, id) => {}
                Some(local) if self.rules.contradicts(local, id, self.commit.height) => {
                    return LogMatch::Conflicts(id);
                }
                _ => {
                    return LogMatch::Matches { first_difference: Some(id.height) };
                }
            }
        }
        LogMatch::Matches { first_difference: None }
    }

    fn store_blocks(&mut self, append: &Append<B>, first_difference: Option<Height>) {
        let Some(from) = self.rules.cut(first_difference, append.previous.height) else {
            return;
        };
        let blocks: Vec<B> = append.blocks.iter().filter(|block| block.id().height >= from).cloned().collect();
        if from <= self.log.tip().height {
            self.truncate(from);
        }
        if !blocks.is_empty() {
            self.append(blocks);
        }
    }

    /// The last block of the message that is already in the log, if a full disk prevents storing those from `from` on
    /// (D-8).
    fn last_stored_block(&self, from: Height, append: &Append<B>) -> BlockId {
        let below = from.previous().filter(|below| *below > append.previous.height);
        below.and_then(|height| self.log.id(height)).unwrap_or(append.previous)
    }

    /// Advances the commit height. If the log contains the leader's committed block, by hash, commits up to it.
    /// Otherwise commits no further than `last`, the end of the message.
    fn advance_follower_commit(&mut self, append: &Append<B>, last: BlockId) {
        // A matching hash proves that all ancestors match too, even those beyond the end of this message.
        if append.commit.height > self.commit.height && self.log.id(append.commit.height) == Some(append.commit) {
            return self.commit_to(append.commit);
        }
        let upto = self.rules.follower_commit(append.commit.height, last.height, self.log.tip().height);
        if let Some(id) = self.log.id(upto) {
            self.commit_to(id);
        }
    }

    fn send_ack(&mut self, to: Slot, append: &Append<B>, last: BlockId) {
        if !self.is_active() {
            // D-10: a recovering node acknowledges nothing.
            return self.reject_matching_append(to, append, last);
        }
        // Below the base only terms are in memory, not hashes. Do not acknowledge a block whose term differs.
        if last.height < self.log.base().height && self.log.term(last.height) != Some(last.term) {
            return;
        }
        let upto = self.rules.acknowledged(last, self.log.tip());
        let ack = AppendAck { term: self.vote.term, upto, executed: self.executed, read_token: append.read_token };
        self.send_after(to, StreamClass::Control, Message::Accepted(ack), Some(upto.height));
    }

    /// Rejects a message that passed the consistency check, and tells the leader where to continue: after `last` or
    /// after the local commit height, whichever is higher. Every leader has the committed blocks.
    fn reject_matching_append(&mut self, to: Slot, append: &Append<B>, last: BlockId) {
        let common = std::cmp::max_by_key(last, self.commit, |id| id.height);
        let reported_tip = self.rules.shows(common, self.log.tip());
        self.send_rejection(to, append, reported_tip);
    }

    fn send_rejection(&mut self, to: Slot, append: &Append<B>, tip: BlockId) {
        let height = append.previous.height.min(tip.height);
        let (conflict_term, conflict_first) = self.log.term_start(height).unwrap_or((tip.term, tip.height));
        let echoes = self.rules.echoes(append.term, self.vote.term, self.is_active());
        let rejection = AppendRejection {
            term: self.vote.term,
            previous: append.previous.height,
            conflict_term,
            conflict_first,
            tip,
            // The tokens of read rounds start at 1, so 0 confirms none.
            read_token: if echoes { append.read_token } else { 0 },
        };
        self.send(to, StreamClass::Control, Message::Rejected(rejection));
    }
}
