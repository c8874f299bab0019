//! Dispatch of committed blocks to the executor, and handling of the results.
//!
//! Invariant: a block is executed only when it is committed and durable on this node, and blocks are executed in order.

use quipu_consensus::engine::Role;
use quipu_consensus::input::Input;
use quipu_consensus::message::Report;

use super::{Action, ExecutedBlock, Moment, Replica};
use crate::limits::EXECUTION_QUEUE_BLOCKS;
use crate::protocol::block::configuration;

impl Replica {
    /// Dispatches the blocks that are committed and locally durable, up to [`EXECUTION_QUEUE_BLOCKS`] ahead of
    /// execution.
    pub(super) fn dispatch_execution(&mut self, out: &mut Vec<Action>) {
        let durable = self.engine.status().durable.height;
        let queue_end = self.agreement.executed().plus(EXECUTION_QUEUE_BLOCKS);
        let end = self.committed.height.min(durable).min(queue_end);
        while self.executing < end {
            self.executing = self.executing.next();
            let block = self.engine.block(self.executing).map(|block| block.block().clone());
            out.push(Action::Execute {
                height: self.executing,
                block,
            });
        }
    }

    pub(super) fn executed_block(&mut self, moment: &mut Moment<'_>, block: &ExecutedBlock, out: &mut Vec<Action>) {
        let height = block.id.height;
        assert_eq!(height, self.agreement.executed().next(), "blocks are executed in order");
        assert!(height <= self.committed.height, "only committed blocks are executed");
        self.agreement.executed_here(block.executed);
        self.executed_time = block.time;
        if let Some(committed) = self.engine.block(self.committed.height) {
            self.agreement.forget_below(committed.block().header().executed.height);
        }
        self.leading.executed(&block.results);
        let report = Report {
            height,
            digest: block.executed.hash(),
        };
        self.feed(moment, Input::Executed { report }, out);
        self.answer_executed(block, out);
        self.reads_executed(height, out);
        self.retry_held(moment, out);
        if self.role == Role::Leader
            && self
                .agreement
                .in_minority(&configuration(self.chain.tip().membership()).voters)
        {
            self.hand_over(moment, out);
        }
    }
}
