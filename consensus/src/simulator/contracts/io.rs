//! Contract checks of reads, writes and flow control.
//!
//! - Every read gets exactly one response (C-7r).
//! - The engine halts after a failed write (P9), and appends no blocks to a full disk (D-8).
//! - Every term starts with exactly one opening block.
//! - The bytes in flight to a peer are bounded (L4).
//!
//! Rule numbers such as D-8 refer to `docs/consensus.md`.

use quipu_crypto::id::Term;

use super::{EngineStep, InvariantResult, contract_violation};
use crate::engine::{EngineStatus, Proposal, Role};
use crate::message::Message;
use crate::output::{LogOperation, Output};
use crate::simulator::block::SimulatedBlock;
use crate::simulator::process::ProcessEvent;

/// The history of host requests that these checks need.
#[derive(Clone, Debug, Default)]
pub(super) struct IoContract {
    reads: u64,
    /// The number of reads that the engine has confirmed or failed.
    answered: u64,
    /// Whether the engine was told that a write failed.
    write_failed: bool,
    /// Whether the engine was told that the disk is full.
    pub(super) disk_full: bool,
    /// The last term in which the engine offered a proposal.
    opened: Term,
    /// The size of the largest block that the engine has sent or loaded for sending.
    largest_block: u64,
}

impl IoContract {
    pub(super) fn on_event<M>(&mut self, event: &ProcessEvent<M>) {
        match event {
            ProcessEvent::Read(_) => self.reads = self.reads.saturating_add(1),
            ProcessEvent::WriteFailed(_) => self.write_failed = true,
            ProcessEvent::DiskFull(full) => self.disk_full = *full,
            _ => {}
        }
    }

    /// Checks that exactly the first proposal of a term is for an opening block.
    pub(super) fn check_proposal(&mut self, proposal: &Proposal) -> InvariantResult {
        let valid = proposal.opening != (self.opened == proposal.term);
        self.opened = proposal.term;
        if valid {
            return Ok(());
        }
        let count = if proposal.opening { "a second" } else { "no" };
        contract_violation("R-1", format!("term {} gets {count} opening block", proposal.term))
    }

    /// Records the sizes of blocks that the engine sends, or counts as sent although the session has just ended.
    pub(super) fn record_block_sizes(&mut self, blocks: &[SimulatedBlock]) {
        let sizes = blocks.iter().map(|block| block.size);
        self.largest_block = sizes.fold(self.largest_block, u64::max);
    }

    pub(super) fn check_step(&mut self, step: &EngineStep<'_>) -> InvariantResult {
        for output in step.outputs {
            match output {
                Output::ReadReady { .. } | Output::ReadLost { .. } => self.answered = self.answered.saturating_add(1),
                Output::Send { message: Message::Append(append), .. } => self.record_block_sizes(&append.blocks),
                _ => {}
            }
        }
        let mut appended = step.log_operations().filter_map(|operation| match operation {
            LogOperation::Append(blocks) => blocks.first(),
            _ => None,
        });
        match appended.next().filter(|_| self.disk_full) {
            Some(block) => contract_violation("D-8", format!("{} is appended to a full disk", block.id)),
            None => Ok(()),
        }
    }

    /// Checks the conditions that must hold once an event has been processed completely.
    pub(super) fn check_after_event(&self, status: &EngineStatus, window_bytes: u64) -> InvariantResult {
        let reads = self.reads;
        let answered = self.answered;
        let role = status.role;
        if answered > reads || (answered < reads && role != Role::Leader) {
            let detail = format!("a {role:?} has responded to {answered} of {reads} reads");
            return contract_violation("C-7r", detail);
        }
        if self.write_failed {
            return contract_violation("P9", "the engine kept running after a failed write".to_owned());
        }
        let limit = window_bytes.saturating_add(self.largest_block);
        match status.peers.iter().find(|(_, peer)| peer.in_flight > limit) {
            Some((slot, peer)) => {
                let bytes = peer.in_flight;
                contract_violation("L4", format!("{bytes} bytes are in flight to {slot}, but the limit is {limit}"))
            }
            None => Ok(()),
        }
    }
}
