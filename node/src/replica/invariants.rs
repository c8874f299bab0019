//! What holds between the replica's parts after every step. Tests check it, and so does every simulation.

use quipu_consensus::engine::Role;

use super::Replica;
use crate::limits::EXECUTION_QUEUE_BLOCKS;

impl Replica {
    pub(super) fn check_invariants(&self) {
        let engine = self.engine.status();
        let executed = self.execution_quorum.executed_height();
        assert!(self.engine_inputs.is_empty(), "the engine has taken all of its inputs");
        assert_eq!(self.chain.tip().id(), engine.tip, "the replica follows the engine's log");
        assert_eq!(self.committed, engine.commit, "the replica follows the engine's commit point");
        assert!(self.chain.at(self.committed).is_some(), "the committed block is in the log");
        assert!(self.certified() <= engine.tip.height, "the newest certificate is for a block of the log");
        assert!(executed <= self.dispatched, "only dispatched blocks are executed");
        assert!(self.dispatched <= self.committed.height, "only committed blocks are dispatched");
        assert!(self.dispatched.since(executed) <= EXECUTION_QUEUE_BLOCKS, "the executor's queue is bounded");
        assert_eq!(self.leads(), engine.role == Role::Leader, "the replica leads if the engine does");
        assert!(self.leads() || (self.mempool.is_empty() && self.held_upgrades.is_empty()), "only a leader has a pool");
    }

    /// The number of log writes that have not been reported as complete.
    pub(crate) const fn writes_in_flight(&self) -> usize {
        self.unsynced
    }

    /// The number of linearizable reads that have no response yet.
    pub(crate) fn pending_reads(&self) -> usize {
        self.reads.len()
    }
}
