//! Dispatch of committed blocks to the executor, and handling of the results.
//!
//! Invariant: a block is executed only when it is committed and durable on this node, and blocks are executed in order.

use quipu_consensus::engine::Role;
use quipu_consensus::input::Input as EngineInput;
use quipu_consensus::message::ExecutionReport;
use quipu_crypto::id::Height;

use super::step_down::TransferCause;
use super::{ExecutedBlock, Output, Replica, StepContext};
use crate::limits::EXECUTION_QUEUE_BLOCKS;
use crate::protocol::block::to_configuration;

/// On a BFT chain, blocks that are further than this above a node's execution are paced.
pub(super) const MAX_BACKLOG_BLOCKS: u64 = 32;
/// A node executes this many blocks for each paced one. With one, a leader could still outrun all honest voters by
/// asking them in turn, because it needs only `f + 1` of their `2f + 1` signatures.
const EXECUTED_PER_PACED_BLOCK: u64 = 2;

impl Replica {
    /// Whether a block at `height` must wait for this node's execution before the node proposes or prepares it. A
    /// backlog slows the chain but never stops it, because a lying leader can give the slowest voter any backlog.
    pub(super) fn must_pace(&self, height: Height) -> bool {
        let executed = self.execution_quorum.executed_height();
        // The last condition ends the wait when no committed block is left to execute, because execution could then not
        // advance.
        self.is_bft()
            && height.since(executed) > MAX_BACKLOG_BLOCKS
            && executed.since(self.paced_from) < EXECUTED_PER_PACED_BLOCK
            && executed < self.committed.height
    }

    /// Records that this node has proposed or accepted a block.
    pub(super) fn restart_pacing(&mut self) {
        self.paced_from = self.execution_quorum.executed_height();
    }

    /// Dispatches the blocks that are committed and locally durable, up to [`EXECUTION_QUEUE_BLOCKS`] ahead of
    /// execution.
    pub(super) fn dispatch_execution(&mut self, out: &mut Vec<Output>) {
        // A block can commit before it is durable here, because other voters may have formed the quorum.
        let durable = self.engine.status().durable.height;
        let queue_end = self.execution_quorum.executed_height().plus(EXECUTION_QUEUE_BLOCKS);
        let end = self.committed.height.min(durable).min(queue_end);
        while self.dispatched < end {
            self.dispatched = self.dispatched.next();
            let block = self.engine.block(self.dispatched).map(|block| block.block().clone());
            if let Some(block) = block.as_ref().filter(|_| self.is_bft()) {
                self.padding.on_dispatched(block.clone());
            }
            out.push(Output::Execute { height: self.dispatched, block });
        }
    }

    pub(super) fn on_block_executed(
        &mut self,
        context: &mut StepContext<'_>,
        block: &ExecutedBlock,
        out: &mut Vec<Output>,
    ) {
        let height = block.id.height;
        assert_eq!(height, self.execution_quorum.executed_height().next(), "blocks are executed in order");
        assert!(height <= self.committed.height, "only committed blocks are executed");
        self.execution_quorum.record_local_result(block.executed);
        self.executed_time = block.time;
        if let Some(committed) = self.engine.block(self.committed.height) {
            self.execution_quorum.discard_below(committed.block().header().executed.height);
        }
        self.proposer.executed(&block.results);
        self.charge_padding(block);
        let report = ExecutionReport { height, digest: block.executed.hash() };
        // Tell the engine before retrying the deferred appends, so that their acknowledgements carry this report.
        self.step_engine(context, EngineInput::Executed { report }, out);
        self.respond_to_executed(block, out);
        self.release_reads(height, out);
        self.retry_deferred(context, out);
        self.retry_held_suffix(context, out);
        if self.role == Role::Leader
            && self.execution_quorum.is_in_minority(&to_configuration(self.chain.tip().membership()).voters)
        {
            self.transfer_leadership(context, TransferCause::ResultsDiffer, out);
        }
    }
}
