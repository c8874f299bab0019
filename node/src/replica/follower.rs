//! The follower's check of execution commitments. Only the prefix of an append whose commitments this node has already
//! computed is passed to the engine. The rest is deferred until local execution catches up (see `docs/consensus.md`,
//! "Execution commitments").
//!
//! Invariants: every block that the engine accepts has an execution commitment that this node computed itself, or that
//! equals its parent's. Deferred appends extend the engine's chain. While they wait, the engine still receives
//! heartbeats at that position, so it considers the leader alive.

use std::collections::VecDeque;

use quipu_consensus::block::Block as _;
use quipu_consensus::input::{Input as EngineInput, SessionId};
use quipu_consensus::message::{Append, Message};
use quipu_crypto::id::{BlockId, Slot, Term};
use quipu_ledger::block::Header;
use quipu_ledger::evidence::SignedHeader;

use super::{Output, Replica, StepContext};
use crate::limits::MAX_DEFERRED_BYTES;
use crate::protocol::block::{ChainBlock, clamp_commit, take_blocks, with_blocks};

/// The appends from one session that wait for local execution, in arrival order.
#[derive(Debug, Default)]
pub(super) struct DeferredAppends {
    from: Option<(Slot, SessionId)>,
    queue: VecDeque<Append<ChainBlock>>,
    bytes: u64,
}

impl DeferredAppends {
    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn drop_session(&mut self, peer: Slot, session: SessionId) {
        if self.from == Some((peer, session)) {
            self.clear();
        }
    }

    /// Returns the first deferred append, if it is from this session and `term`. Appends from another term do not
    /// count: a leader that was deposed and re-elected may have truncated the block that they follow.
    fn first(&self, from: Slot, session: SessionId, term: Term) -> Option<&Append<ChainBlock>> {
        let is_same_leader = |first: &&Append<ChainBlock>| self.from == Some((from, session)) && first.term == term;
        self.queue.front().filter(is_same_leader)
    }

    /// Queues an append. If it would exceed [`MAX_DEFERRED_BYTES`] it is dropped, and the leader resends it.
    fn push(&mut self, from: Slot, session: SessionId, append: Append<ChainBlock>) {
        if self.from != Some((from, session)) {
            self.clear();
            self.from = Some((from, session));
        }
        let bytes = append_bytes(&append);
        if self.bytes.saturating_add(bytes) <= MAX_DEFERRED_BYTES {
            self.bytes = self.bytes.saturating_add(bytes);
            self.queue.push_back(append);
        }
    }

    fn pop(&mut self) -> Option<(Slot, SessionId, Append<ChainBlock>)> {
        let (from, session) = self.from?;
        let append = self.queue.pop_front()?;
        self.bytes = self.bytes.checked_sub(append_bytes(&append)).expect("`bytes` counts every queued append");
        Some((from, session, append))
    }

    fn push_front(&mut self, append: Append<ChainBlock>) {
        self.bytes = self.bytes.saturating_add(append_bytes(&append));
        self.queue.push_front(append);
    }
}

fn append_bytes(append: &Append<ChainBlock>) -> u64 {
    append.blocks.iter().map(ChainBlock::size).sum()
}

/// Whether a block may be passed to the engine.
pub(super) enum BlockDisposition {
    Pass,
    /// This node has not yet executed the height that the block's execution commitment refers to.
    Defer,
    /// The block's time is too far in the future. It is dropped, and the leader resends it.
    TooFarAhead,
    /// The block's execution commitment differs from the one this node computed.
    Mismatch,
}

impl Replica {
    pub(super) fn on_append(
        &mut self,
        context: &mut StepContext<'_>,
        from: Slot,
        session: SessionId,
        mut append: Append<ChainBlock>,
        out: &mut Vec<Output>,
    ) {
        // This comes first, because the next step may put this node's own blocks into the message.
        self.compare_with_leader((from, session), &append);
        if append.blocks.is_empty() {
            append = self.resolve_match_point(append, out);
        }
        // This append extends the deferred ones, so the engine sees only a heartbeat at the point where they wait.
        if let Some(waiting) = self.deferred.first(from, session, append.term) {
            let mut heartbeat = to_heartbeat(&append, waiting.previous);
            if !self.is_elected(from, append.term, &[]) {
                heartbeat.commit = self.proven_commit(heartbeat.commit, &[], &waiting.blocks);
            }
            if !append.blocks.is_empty() {
                self.deferred.push(from, session, append);
            }
            self.pass_append_to_engine(context, from, session, heartbeat, out);
            return;
        }
        if let Some(rest) = self.pass_prefix(context, from, session, append, out) {
            self.deferred.push(from, session, rest);
        }
    }

    /// Handles an append that has no blocks, or none that the validator could validate. The validator may have evicted
    /// the block at which the two chains match, so it is sent that tip to validate the leader's next append. Every
    /// leader has all committed blocks, so a match point below the commit height is raised to it.
    fn resolve_match_point(&self, mut append: Append<ChainBlock>, out: &mut Vec<Output>) -> Append<ChainBlock> {
        // The term matters: a leader of an earlier term may lack blocks that were committed since.
        if append.previous.height < self.committed.height && append.term >= self.engine.status().term {
            append.previous = self.committed;
            append.commit = append.commit.max(self.committed);
        }
        let tip = self.chain.at(append.previous);
        out.extend(tip.cloned().map(Output::Recall));
        append
    }

    /// Retries the deferred appends after execution has advanced.
    pub(super) fn retry_deferred(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        while let Some((from, session, append)) = self.deferred.pop() {
            let parent = self.local_header(append.previous);
            let first = append.blocks.first();
            let first = first.map(|block| self.classify_block(context, append.commit, block, parent));
            if matches!(first, Some(BlockDisposition::Defer)) {
                if !self.has_block(append.previous) {
                    // The preceding blocks were lost. Drop this append, or it would block the queue forever.
                    continue;
                }
                // Execution may be waiting for a commit that only these blocks prove. If so, go on to `pass_prefix`,
                // which gives the engine that commit height. Otherwise the append keeps waiting.
                let proven = self.proven_commit(append.commit, &[], &append.blocks);
                if proven.height.min(append.previous.height) <= self.committed.height {
                    self.deferred.push_front(append);
                    return;
                }
            }
            if let Some(rest) = self.pass_prefix(context, from, session, append, out) {
                // If the engine changed its role or leader in that step, the queue was cleared and `rest` is stale.
                if self.deferred.from == Some((from, session)) {
                    self.deferred.push_front(rest);
                }
                return;
            }
        }
    }

    /// Passes the acceptable prefix of `append` to the engine. Returns the rest if it must be deferred.
    fn pass_prefix(
        &mut self,
        context: &mut StepContext<'_>,
        from: Slot,
        session: SessionId,
        append: Append<ChainBlock>,
        out: &mut Vec<Output>,
    ) -> Option<Append<ChainBlock>> {
        if append.term < self.engine.status().term {
            // A stale leader may legitimately send commitments that this node has long discarded. The engine accepts no
            // blocks from it anyway.
            self.pass_append_to_engine(context, from, session, append, out);
            return None;
        }
        let (passed, stopped_by) = self.check_blocks(context, append.previous, &append.blocks, append.commit);
        let (append, mut blocks) = take_blocks(append);
        let rest = blocks.split_off(passed);
        let last = blocks.last().map_or(append.previous, quipu_consensus::block::Block::id);
        let mut prefix = with_blocks(append.clone(), blocks);
        if !self.is_elected(from, append.term, &prefix.blocks) {
            prefix.commit = self.proven_commit(append.commit, &prefix.blocks, &rest);
        } else if !rest.is_empty() {
            prefix.commit = clamp_commit(append.commit, last);
        }
        // Pass the prefix even if it is empty. It serves as a heartbeat, and makes the engine follow the sender. The
        // `Distrust` below depends on that, because the engine distrusts only its current leader.
        self.pass_append_to_engine(context, from, session, prefix, out);
        if matches!(stopped_by, BlockDisposition::Mismatch) {
            self.track_mismatch(&rest);
        }
        // Do this whatever stopped the blocks. Descendants of a rejected block may merely be deferred, and may carry
        // the certificate that proves this node wrong.
        self.extend_mismatched_branch(&rest, out);
        match stopped_by {
            BlockDisposition::Pass | BlockDisposition::TooFarAhead => None,
            // Defer only blocks that extend the engine's chain. Others would block the queue forever.
            BlockDisposition::Defer => (self.leader == Some(from) && self.has_block(last)).then(|| Append {
                previous: last,
                blocks: rest,
                ..append
            }),
            BlockDisposition::Mismatch => {
                let header = rest.first().and_then(|block| SignedHeader::of(block.block()));
                let header = header.map(Box::new);
                out.push(Output::Distrusted { leader: from, said: header });
                self.step_engine(context, EngineInput::Distrust { leader: from }, out);
                None
            }
        }
    }

    /// Returns how many of `blocks`, which follow `previous`, may be passed to the engine now, and the disposition of
    /// the next one. `commit` is the block that the sender calls committed.
    pub(super) fn check_blocks(
        &mut self,
        context: &StepContext<'_>,
        previous: BlockId,
        blocks: &[ChainBlock],
        commit: BlockId,
    ) -> (usize, BlockDisposition) {
        // Track all blocks first, because a later one may carry the certificate that lets an earlier one pass.
        self.track_future_blocks(context, previous, blocks);
        let mut parent = self.local_header(previous);
        for (index, block) in blocks.iter().enumerate() {
            match self.classify_block(context, commit, block, parent) {
                BlockDisposition::Pass => parent = Some(block.block().header()),
                other => return (index, other),
            }
        }
        (blocks.len(), BlockDisposition::Pass)
    }

    fn classify_block(
        &self,
        context: &StepContext<'_>,
        commit: BlockId,
        block: &ChainBlock,
        parent: Option<&Header>,
    ) -> BlockDisposition {
        let header = block.block().header();
        if header.height <= self.committed.height {
            return BlockDisposition::Pass; // already committed; the engine compares its hash
        }
        if self.is_from_the_future(context, block, parent, commit) {
            tracing::warn!(height = %header.height, time = %header.time,
                "block time is too far ahead of this node's clock; ignoring the block for now");
            return BlockDisposition::TooFarAhead;
        }
        // The parent is in the local chain or has just passed, so its commitment needs no second check.
        if parent.is_some_and(|parent| parent.executed == header.executed) {
            return BlockDisposition::Pass;
        }
        match self.execution_quorum.commitment_at(header.executed.height) {
            Some(own) if *own == header.executed => BlockDisposition::Pass,
            Some(_) => BlockDisposition::Mismatch,
            None if header.executed.height > self.execution_quorum.executed_height() => BlockDisposition::Defer,
            // The commitment is older than any that a valid block above the commit height can contain.
            None => BlockDisposition::Mismatch,
        }
    }

    /// Returns whether the engine's chain contains the block. A block at or below the commit height is assumed to
    /// match, because every leader has the committed blocks.
    pub(super) fn has_block(&self, id: BlockId) -> bool {
        id.height <= self.committed.height || self.chain.at(id).is_some()
    }

    /// Returns the header of a local block, or `None` if it is not in memory. The checks of its child are then
    /// stricter.
    fn local_header(&self, id: BlockId) -> Option<&Header> {
        Some(self.chain.at(id)?.header())
    }

    fn pass_append_to_engine(
        &mut self,
        context: &mut StepContext<'_>,
        from: Slot,
        session: SessionId,
        append: Append<ChainBlock>,
        out: &mut Vec<Output>,
    ) {
        self.step_engine(context, EngineInput::Receive { from, session, message: Message::Append(append) }, out);
    }
}

/// Returns `append` as a heartbeat: without blocks, and positioned at `previous`, which the engine already has.
fn to_heartbeat(append: &Append<ChainBlock>, previous: BlockId) -> Append<ChainBlock> {
    Append { previous, blocks: Vec::new(), commit: clamp_commit(append.commit, previous), ..append.clone() }
}
