//! Tracking of staged and in-flight log writes, and of what is durable once each completes.
//!
//! Invariants:
//! - A step requests at most one write. Writes are numbered consecutively and complete in order (P10).
//! - `durable` is a block of the current log. A truncation lowers it and the tip of every pending append, so the late
//!   completion of an overwritten append does not mark its replacement as durable.
//!
//! Rule numbers such as R-11 refer to `docs/consensus.md`.

use std::collections::{BTreeMap, VecDeque};

use quipu_crypto::id::{BlockId, Height, Slot};

use crate::input::{PersistSeq, Tick};
use crate::message::Watermark;
use crate::output::{Halt, LogOperation, Output};

/// The log writes that an engine has staged or requested.
#[derive(Clone, Debug)]
pub(crate) struct WriteTracker<B> {
    /// The last write requested.
    requested: PersistSeq,
    /// The last write reported as complete. Invariant: `completed <= requested`.
    completed: PersistSeq,
    /// The write that holds the latest vote record.
    vote_write: PersistSeq,
    /// The last durable block. Invariant: it is in the current log.
    durable: BlockId,
    /// In-flight appends, each with the last block of the current log that is durable once it completes.
    appends: VecDeque<(PersistSeq, BlockId)>,
    /// The operations staged in the current step.
    staged: Vec<LogOperation<B>>,
    /// A commit hint to piggyback on the next write.
    commit_hint: Option<Height>,
    peer_watermarks: BTreeMap<Slot, Watermark>,
    piggybacked_since: Option<Tick>,
}

impl<B> WriteTracker<B> {
    /// Creates a tracker for a log that was loaded from disk up to `durable`.
    pub(crate) fn new(durable: BlockId) -> Self {
        Self {
            requested: PersistSeq(0),
            completed: PersistSeq(0),
            vote_write: PersistSeq(0),
            durable,
            appends: VecDeque::new(),
            staged: Vec::new(),
            commit_hint: None,
            peer_watermarks: BTreeMap::new(),
            piggybacked_since: None,
        }
    }

    /// The last durable block of the current log.
    pub(crate) fn durable(&self) -> BlockId {
        self.durable
    }

    pub(crate) const fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// The number of the write that will contain what is staged.
    pub(crate) fn next_seq(&self) -> PersistSeq {
        PersistSeq(self.requested.0.saturating_add(1))
    }

    /// Stages a vote record, replacing any staged earlier in this step. Messages that depend on it wait for this write
    /// (P1).
    pub(crate) fn stage_vote(&mut self, operation: LogOperation<B>) {
        self.vote_write = self.next_seq();
        self.staged.retain(|staged| !matches!(staged, LogOperation::SetVote(_)));
        self.staged.push(operation);
    }

    /// Stages an operation that neither appends nor truncates, and returns the number of the write that will contain
    /// it.
    pub(crate) fn stage(&mut self, operation: LogOperation<B>) -> PersistSeq {
        self.staged.push(operation);
        self.next_seq()
    }

    /// Whether a write is durable.
    pub(crate) fn is_done(&self, write: PersistSeq) -> bool {
        write <= self.completed
    }

    /// Stages a truncation from `from`, after which `new_tip` is the tip. `still_covered` maps each durable or
    /// in-flight tip to the block that it still covers after the truncation.
    pub(crate) fn stage_truncate(
        &mut self,
        from: Height,
        new_tip: BlockId,
        still_covered: &dyn Fn(BlockId, BlockId) -> BlockId,
    ) {
        self.durable = still_covered(self.durable, new_tip);
        for (_, tip) in &mut self.appends {
            *tip = still_covered(*tip, new_tip);
        }
        self.staged.push(LogOperation::Truncate { from });
    }

    /// Stages an append that ends with `tip`.
    pub(crate) fn stage_append(&mut self, blocks: Vec<B>, tip: BlockId) {
        self.appends.push_back((self.next_seq(), tip));
        self.staged.push(LogOperation::Append(blocks));
    }

    /// Piggybacks a commit hint on the next write (P4).
    pub(crate) fn piggyback_commit_hint(&mut self, height: Height, now: Tick) {
        self.commit_hint = Some(height);
        self.piggybacked_since.get_or_insert(now);
    }

    /// Piggybacks a peer's watermark on the next write.
    pub(crate) fn piggyback_peer_watermark(&mut self, peer: Slot, watermark: Watermark, now: Tick) {
        self.peer_watermarks.insert(peer, watermark);
        self.piggybacked_since.get_or_insert(now);
    }

    /// Ends the step and returns its write, if there is one.
    ///
    /// Piggybacked records that have waited for `max_delay_ms` get a write of their own. That write is synced if it has
    /// peer watermarks, because on an idle network no other write may follow for days (D-10). Every synced write
    /// includes `watermark`, this node's own.
    pub(crate) fn take_write(
        &mut self,
        syncs_peer_watermarks: bool,
        now: Tick,
        max_delay_ms: u64,
        watermark: Option<Watermark>,
    ) -> Option<Output<B>> {
        let overdue = self.piggybacked_since.is_some_and(|since| now.since(since) >= max_delay_ms);
        if self.staged.is_empty() && !overdue {
            return None;
        }
        let sync = !self.staged.is_empty() || (syncs_peer_watermarks && !self.peer_watermarks.is_empty());
        let mut operations = std::mem::take(&mut self.staged);
        operations.extend(watermark.filter(|_| sync).map(LogOperation::Watermark));
        operations.extend(self.commit_hint.take().map(LogOperation::CommitHint));
        let peer_watermarks = std::mem::take(&mut self.peer_watermarks);
        operations.extend(peer_watermarks.into_iter().map(|(peer, promise)| LogOperation::Remember { peer, promise }));
        self.piggybacked_since = None;
        self.requested = self.next_seq();
        Some(Output::Persist { seq: self.requested, operations, sync })
    }

    /// Marks all writes up to `seq` as complete. Fails if `seq` was already reported or never requested.
    pub(crate) fn complete(&mut self, seq: PersistSeq) -> Result<(), Halt> {
        let expected = PersistSeq(self.completed.0.saturating_add(1));
        if seq < expected || seq > self.requested {
            return Err(Halt::UnexpectedCompletion { got: seq.0, expected: expected.0 });
        }
        self.completed = seq;
        while let Some((_, tip)) = self.appends.front().copied().filter(|(write, _)| *write <= seq) {
            if tip.height > self.durable.height {
                self.durable = tip;
            }
            self.appends.pop_front();
        }
        Ok(())
    }

    /// Whether the latest vote record is durable.
    pub(crate) fn is_vote_durable(&self) -> bool {
        self.vote_write <= self.completed
    }

    /// The pending write, if any, that a message depending on the term or vote must wait for (P1).
    pub(crate) fn pending_vote_write(&self) -> Option<PersistSeq> {
        (!self.is_vote_durable()).then_some(self.vote_write)
    }

    /// The pending write, if any, that an acknowledgement of the block at `height` must wait for (P2).
    pub(crate) fn pending_block_write(&self, height: Height) -> Option<PersistSeq> {
        if height <= self.durable.height {
            return None;
        }
        // A truncation lowers the tips of earlier appends, so this never finds the write of a replaced block.
        self.appends.iter().find(|(_, tip)| tip.height >= height).map(|(write, _)| *write)
    }
}
