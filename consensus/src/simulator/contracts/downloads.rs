//! Contract checks of how a Paxos engine fetches and serves chains.
//!
//! - A candidate fetches only a chain that is better than its own, by the term and then the height of its tip (B3).
//! - A node stores only pieces of the chain that it last requested, and no block of a term above its own (B4).
//! - A node serves only blocks of the requested chain (B5).
//! - A candidate gives up a source that makes no progress for a stall timeout (B6).

use quipu_crypto::id::{BlockId, Slot};

use super::{EngineStep, InvariantResult, StepInput, contract_violation};
use crate::engine::Role;
use crate::input::Tick;
use crate::output::{LogOperation, Output};
use crate::paxos_message::{PaxosMessage, Suffix, SuffixRequest};
use crate::simulator::block::SimulatedBlock;
use crate::simulator::engine_disk::height_index;

/// The node's log, and its latest request for a piece.
#[derive(Clone, Debug)]
pub(super) struct DownloadContract {
    /// The log by height, including writes that are still in flight.
    chain: Vec<BlockId>,
    /// The receiver and the contents of the latest request.
    requested: Option<(Slot, SuffixRequest)>,
    /// Since when the node has repeated that request in one ballot, while the link was not busy.
    repeated_since: Option<Tick>,
}

impl DownloadContract {
    pub(super) const fn new(chain: Vec<BlockId>) -> Self {
        Self { chain, requested: None, repeated_since: None }
    }

    pub(super) fn check_step(&mut self, step: &EngineStep<'_>) -> InvariantResult {
        for operation in step.log_operations() {
            match operation {
                LogOperation::Truncate { from } => self.chain.truncate(height_index(*from)),
                LogOperation::Append(blocks) => self.chain.extend(blocks.iter().map(|block| block.id)),
                _ => {}
            }
        }
        match step.cause {
            StepInput::Piece(from, target) => self.check_stored_piece(step, *from, *target)?,
            StepInput::PieceRequest(target) => self.check_has_target(step, *target)?,
            StepInput::HeartbeatReply(_, reply) if reply.is_link_busy => self.repeated_since = None,
            _ => {}
        }
        let is_same_ballot = |role| role == Role::Candidate && step.before.term == step.after.term;
        let is_adopting = is_same_ballot(step.before.role) && is_same_ballot(step.after.role);
        if !is_adopting {
            self.repeated_since = None;
        }
        for output in step.paxos_outputs {
            match &output.message {
                PaxosMessage::SuffixRequest(request) => {
                    if self.requested.replace((output.to, *request)) != Some((output.to, *request)) {
                        self.repeated_since = None;
                    }
                    if is_adopting {
                        self.check_adoption(step, output.to, request.target)?;
                    }
                }
                PaxosMessage::Suffix(suffix) => self.check_served_piece(suffix)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn check_adoption(&mut self, step: &EngineStep<'_>, source: Slot, target: BlockId) -> InvariantResult {
        let tip = step.after.tip;
        if (target.term, target.height) <= (tip.term, tip.height) {
            return contract_violation("B3", format!("adopts {target}, which is no better than its own tip {tip}"));
        }
        let waited_ms = step.now.since(*self.repeated_since.get_or_insert(step.now));
        if waited_ms > step.settings.stall_ms {
            return contract_violation("B6", format!("still asks {source} for the same piece after {waited_ms} ms"));
        }
        Ok(())
    }

    fn check_stored_piece(&self, step: &EngineStep<'_>, from: Slot, target: BlockId) -> InvariantResult {
        let tip = step.after.tip;
        let term = step.after.term;
        if tip == step.before.tip {
            return Ok(());
        }
        if tip.term > term {
            return contract_violation("B4", format!("stored {tip} while in term {term}"));
        }
        if self.requested.map(|(source, request)| (source, request.target)) != Some((from, target)) {
            return contract_violation(
                "B4",
                format!("stored a piece of {target}, which it is not fetching from {from}"),
            );
        }
        Ok(())
    }

    /// Compares terms and not hashes, because an engine keeps only the terms of its old blocks in memory.
    fn check_has_target(&self, step: &EngineStep<'_>, target: BlockId) -> InvariantResult {
        let has_target = self.block_at(target).is_some_and(|local| local.term == target.term);
        let loads = step.outputs.iter().any(|output| matches!(output, Output::Fetch { .. }));
        let mut sent = step.paxos_outputs.iter().map(|output| &output.message);
        let sends = sent.any(|message| matches!(message, PaxosMessage::Suffix(suffix) if !suffix.blocks.is_empty()));
        if (loads || sends) && !has_target {
            return contract_violation("B5", format!("serves the chain of {target}, which is not in its log"));
        }
        Ok(())
    }

    fn check_served_piece(&self, suffix: &Suffix<SimulatedBlock>) -> InvariantResult {
        let target = suffix.target;
        let mut ids = suffix.blocks.iter().map(|block| block.id);
        match ids.find(|id| id.height > target.height || self.block_at(*id) != Some(*id)) {
            Some(id) => contract_violation("B5", format!("served {id}, which is not in the chain of {target}")),
            None => Ok(()),
        }
    }

    /// The local block at the height of `id`.
    fn block_at(&self, id: BlockId) -> Option<BlockId> {
        self.chain.get(height_index(id.height)).copied()
    }
}
