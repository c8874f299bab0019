//! Block building on the leader: the opening block (the first block of a term, which carries the votes), transaction
//! blocks from the mempool, and the choice of execution commitment.
//!
//! A block is built as soon as the log writer is idle and execution keeps up, or when a full block is waiting. There is
//! no batching delay; a timer only limits the wait for execution. An empty block is built only to commit to the results
//! of earlier transactions, or to advance block time to an expiry that a client is waiting for.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use quipu_consensus::engine::Role;
use quipu_consensus::input::{Input as EngineInput, Tick};
use quipu_consensus::message::{Message, VoteSignature};
use quipu_crypto::id::{Height, Slot, Term, TimeMs, TransactionId};
use quipu_ledger::block::{Block, BlockError, Body, ExecutionCommitment, Items};
use quipu_ledger::limits::{BLOCK_CUT_BYTES, MAX_BLOCK_TRANSACTIONS};
use quipu_ledger::result::TransactionResult;
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::step::is_step;
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::vote::{EngineId, VoteStatement};

use super::{Output, Replica, StepContext};
use crate::collections::id_map::IdSet;
use crate::limits::{
    CACHED_TRANSACTIONS, EXECUTION_WAIT_MS, IDLE_COMMITMENT_DELAY_MS, SMALL_BLOCK_BYTES, SMALL_BLOCK_INTERVAL_MS,
    UNCOMMITTED_BLOCKS, UNCOMMITTED_SMALL_BLOCKS, UNEXECUTED_BLOCKS,
};
use crate::protocol::block::{ChainBlock, decode_vote_entries, to_configuration};

/// The minimum interval between empty blocks that clients request, to reach a transaction's expiry or to get a fresh
/// proof, in milliseconds.
const REQUESTED_BLOCK_INTERVAL_MS: u64 = 1_000;

/// The state that a leader needs to build blocks.
#[derive(Debug)]
pub(super) struct ProposerState {
    /// The transactions in blocks that this node has appended but not yet executed.
    in_chain: IdSet,
    /// Recently executed transactions, so that a late resubmission is not put in a second block. `executed_order` lists
    /// them oldest first.
    executed: IdSet,
    executed_order: VecDeque<TransactionId>,
    /// The height of the last block with transactions.
    last_transactions: Height,
    /// The height of the last block that this node built with a step, for whose proof another ledger is waiting.
    last_step: Height,
    /// The earliest expiry that a client is waiting for.
    expiry: Option<TimeMs>,
    /// When a block last reached an awaited expiry.
    expiry_served_at: Option<Tick>,
    /// When the last block was built.
    last_built_at: Tick,
    /// The peers whose clients are waiting for transactions in the next block.
    awaiting: BTreeSet<Slot>,
}

impl ProposerState {
    pub(super) fn new(last_transactions: Height) -> Self {
        Self {
            in_chain: IdSet::default(),
            executed: IdSet::default(),
            executed_order: VecDeque::new(),
            last_transactions,
            last_step: Height::ZERO,
            expiry: None,
            expiry_served_at: None,
            last_built_at: Tick(0),
            awaiting: BTreeSet::new(),
        }
    }

    pub(super) fn stop(&mut self) {
        self.in_chain.clear();
        self.last_step = Height::ZERO;
        self.expiry = None;
        self.awaiting.clear();
    }

    pub(super) fn on_truncate(&mut self, from: Height) {
        // The last remaining block with transactions is not known, so `from` serves as an upper bound.
        self.last_transactions = self.last_transactions.min(from);
        self.in_chain.clear();
    }

    pub(super) const fn last_transactions(&self) -> Height {
        self.last_transactions
    }

    pub(super) fn record_transactions_at(&mut self, height: Height) {
        self.last_transactions = height;
    }

    /// Records that `peer` has forwarded a transaction, so its clients are waiting for the next block.
    pub(super) fn record_awaiting_peer(&mut self, peer: Slot) {
        self.awaiting.insert(peer);
    }

    /// Records that a client is waiting for block time to reach `expiry`. `tip_time` is the time of the tip.
    ///
    /// A late request for a time that was already reached is ignored: no block would clear it, and it would hide later
    /// requests.
    pub(super) fn request_time(&mut self, expiry: TimeMs, tip_time: TimeMs) {
        if expiry <= tip_time {
            return;
        }
        self.expiry = Some(self.expiry.map_or(expiry, |earlier| earlier.min(expiry)));
    }

    /// The expiry that a client is waiting for, if a block of this time reaches it.
    pub(super) fn awaited_time(&self, time: TimeMs) -> Option<TimeMs> {
        self.expiry.filter(|expiry| *expiry <= time)
    }

    pub(super) fn executed(&mut self, results: &[TransactionResult]) {
        for result in results {
            self.in_chain.remove(&result.id);
            // A duplicate has the id of an earlier result, and must not enter `executed_order` twice.
            if self.executed.insert(result.id) {
                self.executed_order.push_back(result.id);
            }
        }
        while self.executed_order.len() > CACHED_TRANSACTIONS {
            if let Some(oldest) = self.executed_order.pop_front() {
                self.executed.remove(&oldest);
            }
        }
    }

    /// Returns whether the transaction is already in the chain, as far as is known without the transaction index.
    pub(super) fn in_chain(&self, id: &TransactionId) -> bool {
        self.in_chain.contains(id) || self.executed.contains(id)
    }

    /// Returns whether the log may have transactions above `height`.
    pub(super) fn has_transactions_above(&self, height: Height) -> bool {
        self.last_transactions > height
    }

    /// Returns whether this node executed the transaction recently.
    pub(super) fn was_recently_executed(&self, id: &TransactionId) -> bool {
        self.executed.contains(id)
    }
}

/// Returns whether a block of `bytes` may follow `uncommitted` blocks, the last of which was built `waited_ms` ago.
const fn pipeline_allows(uncommitted: u64, bytes: usize, waited_ms: u64) -> bool {
    uncommitted == 0
        || (uncommitted < UNCOMMITTED_BLOCKS && bytes >= SMALL_BLOCK_BYTES)
        || (uncommitted < UNCOMMITTED_SMALL_BLOCKS && waited_ms >= SMALL_BLOCK_INTERVAL_MS)
}

/// Why a block that this node built is not valid.
#[derive(Debug, thiserror::Error)]
pub(super) enum BuildError {
    #[error(transparent)]
    Seal(#[from] BlockError),
    #[error(transparent)]
    Extend(#[from] rules::BlockValidationError),
}

impl Replica {
    /// Proposes the opening block, which carries the votes that elected this node, including its own. Does nothing if
    /// this node may not add blocks.
    pub(super) fn on_elected(
        &mut self,
        context: &StepContext<'_>,
        votes: &[(Slot, VoteSignature)],
        out: &mut Vec<Output>,
    ) {
        let Some(proposal) = self.engine.proposal() else {
            // A leader that is no longer a voter in its own chain only replicates its existing blocks and then
            // transfers leadership (M-7 in `docs/consensus.md`).
            if to_configuration(self.chain.tip().membership()).is_voter(self.slot) {
                out.push(Output::Halt(
                    "this node was elected leader, but the engine does not allow it to propose a block".to_owned(),
                ));
            }
            return;
        };
        // The engine supplies only the other voters' votes. A valid opening block also needs the proposer's own.
        let own_vote = VoteStatement {
            network: self.network,
            engine: EngineId::Raft,
            term: proposal.term,
            candidate: self.slot,
            voter: self.slot,
            last: proposal.parent,
        };
        let mut entries = self.keys.sign(self.slot, self.chain.tip().membership(), &own_vote.hash());
        entries.extend(votes.iter().filter_map(|(_, signature)| decode_vote_entries(signature)).flatten());
        entries.sort_unstable_by_key(|entry| (entry.slot, entry.outgoing));
        entries.dedup_by_key(|entry| (entry.slot, entry.outgoing));
        self.collect_unexecuted_ids();
        self.proposer.last_built_at = context.now;
        self.certificates.begin_term();
        // The opening block commits the blocks of earlier terms, which any peer's clients may be waiting for.
        self.proposer.awaiting.extend(self.sessions.keys());
        self.propose(context, Items::Votes(entries), out);
    }

    /// Collects the ids of the appended but unexecuted transactions, so that they are not proposed again.
    fn collect_unexecuted_ids(&mut self) {
        self.proposer.in_chain.clear();
        let mut height = self.execution_quorum.executed_height().next();
        while height <= self.chain.tip().id().height {
            // A block that is no longer in memory is skipped. If one of its transactions is proposed again, that copy
            // fails in execution.
            if let Some(block) = self.engine.block(height) {
                self.proposer.in_chain.extend(block.block().transactions().iter().map(SignedTransaction::id));
            }
            height = height.next();
        }
    }

    /// Adds this node's signatures to an outgoing granted vote. Other messages are returned unchanged.
    pub(super) fn sign_vote(&self, candidate: Slot, message: Message<ChainBlock>) -> Message<ChainBlock> {
        match message {
            Message::VoteAnswer(mut response) if response.granted => {
                response.signature =
                    self.keys.sign_vote(self.network, self.slot, response.term, candidate, response.last);
                Message::VoteAnswer(response)
            }
            other => other,
        }
    }

    /// Builds and proposes as many blocks as are due.
    pub(super) fn propose_due_blocks(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        while self.role == Role::Leader && !self.stopping && !self.awaits_key_retirement() {
            let Some(proposal) = self.engine.proposal() else { return };
            // Only `on_elected` proposes the opening block, because only it has the votes.
            if proposal.opening || self.must_pace(proposal.parent.height.next()) || !self.is_block_due(context) {
                return;
            }
            let time = self.block_time(context);
            let latest = self.chain.tip().membership().parameters.latest_expiry(time);
            let proposer = &self.proposer;
            // A transaction that expires exactly at `time` has already expired, and one that expires after `latest`
            // would make the block invalid. `take` discards both.
            let expiries = time.next()..=latest;
            let mut taken =
                self.mempool.take(&expiries, MAX_BLOCK_TRANSACTIONS, BLOCK_CUT_BYTES, |id| proposer.in_chain(id));
            self.hold_blocked_upgrades(context.now, time, &mut taken);
            if taken.is_empty() && !self.is_empty_block_due(context) {
                return;
            }
            self.proposer.in_chain.extend(taken.iter().map(|tx| tx.id()));
            self.proposer.last_built_at = context.now;
            let previous_height = self.chain.tip().id().height;
            if taken.iter().any(|tx| is_step(&tx.body().operations)) {
                self.proposer.last_step = previous_height.next();
            }
            let items = taken.into_iter().map(|tx| tx.transaction().clone()).collect();
            self.propose(context, Items::Transactions(items), out);
            if self.proposer.awaited_time(time).is_some() {
                self.proposer.expiry = None;
                self.proposer.expiry_served_at = Some(context.now);
            }
            self.drain_engine_inputs(context, out);
            // The tip stays only if the block could not be built or the engine refused it. Do not loop on that.
            if self.chain.tip().id().height == previous_height {
                return;
            }
        }
    }

    /// Returns whether a block is due. A full block never waits. Others wait for the disk and for execution. A small
    /// block also waits until earlier blocks are committed, because every block has a fixed cost on every node, and
    /// transactions that arrive in the meantime can join it. That wait is short, or it would double the latency on long
    /// links.
    fn is_block_due(&self, context: &StepContext<'_>) -> bool {
        if self.mempool.is_empty() {
            return self.is_empty_block_due(context);
        }
        let uncommitted = self.chain.tip().id().height.since(self.committed.height);
        let bytes = self.mempool.bytes();
        let has_room = pipeline_allows(uncommitted, bytes, context.now.since(self.proposer.last_built_at));
        bytes >= BLOCK_CUT_BYTES || (self.unsynced == 0 && has_room && !self.is_execution_backlogged(context))
    }

    /// Returns whether execution is so far behind that another block would only queue for it. Proposing anyway would
    /// fragment the load: each small block's responses trigger the next small block, and the per-block cost slows
    /// execution further.
    fn is_execution_backlogged(&self, context: &StepContext<'_>) -> bool {
        let waited = context.now.since(self.proposer.last_built_at);
        self.committed.height.since(self.execution_quorum.executed_height()) >= UNEXECUTED_BLOCKS
            && waited < EXECUTION_WAIT_MS
    }

    fn is_empty_block_due(&self, context: &StepContext<'_>) -> bool {
        let tip = self.chain.tip().header();
        let awaited = self.proposer.awaited_time(self.block_time(context));
        let served_at = self.proposer.expiry_served_at;
        let may_serve = served_at.is_none_or(|at| context.now.since(at) >= REQUESTED_BLOCK_INTERVAL_MS);
        if may_serve && awaited.is_some_and(|expiry| tip.time < expiry) {
            return true;
        }
        let idle = context.now.since(self.proposer.last_built_at) >= IDLE_COMMITMENT_DELAY_MS;
        let lacks_commitment = self.proposer.last_transactions > tip.executed.height;
        // Another ledger is waiting for the proof of a step (a cross-ledger transaction), so that skips the idle delay.
        let is_awaited = self.proposer.last_step > tip.executed.height;
        // Wait until one empty block can commit to the results of all transactions so far.
        (idle || is_awaited) && lacks_commitment && self.next_commitment().height >= self.proposer.last_transactions
    }

    /// Returns the execution commitment for the next block: the highest that this node and a quorum agree on, or the
    /// parent's if there is no newer one.
    fn next_commitment(&self) -> ExecutionCommitment {
        let parent = self.chain.tip().header().executed;
        self.execution_quorum
            .quorum_commitment(self.slot, &to_configuration(self.chain.tip().membership()), self.quorum_rule())
            .filter(|executed| executed.height > parent.height)
            // BFT voters refuse a block whose results are above the certificate that it carries.
            .filter(|executed| !self.is_bft() || executed.height <= self.certified())
            .copied()
            .unwrap_or(parent)
    }

    /// Builds the next block and queues it for the engine.
    pub(super) fn propose(&mut self, context: &StepContext<'_>, items: Items, out: &mut Vec<Output>) {
        match self.build_block(context, self.engine.status().term, items) {
            Ok(block) => self.queue_proposal(context, block),
            Err(error) => out.push(Output::Halt(format!("this node built an invalid block: {error}"))),
        }
    }

    /// Queues a block as a proposal for the engine. It takes effect when the engine's inputs are next drained.
    pub(super) fn queue_proposal(&mut self, context: &StepContext<'_>, block: ChainBlock) {
        let step = self.proposer.last_step;
        let executed = block.block().header().executed.height;
        // The first block that commits to a step's result is certified without waiting for the interval, because
        // another ledger needs the proof. Either request must precede `Propose`: it applies to the next block.
        if self.chain.tip().header().executed.height < step && step <= executed {
            self.request_signatures(context.now);
        } else {
            self.request_signatures_if_due(context.now);
        }
        self.restart_pacing();
        let mut awaited_by = self.proposer.awaiting.clone();
        // With BFT an empty set stands for all nodes. The proof of a step needs the results of a quorum at once.
        if self.is_bft() && step > executed {
            awaited_by.clear();
        } else if self.is_bft() && block.block().header().has_transactions() {
            awaited_by.insert(self.slot);
        }
        // While the mempool has transactions left, these peers may also be waiting for the next block.
        if self.mempool.is_empty() {
            self.proposer.awaiting.clear();
        }
        self.engine_inputs.push_back(EngineInput::Propose { block, awaited_by });
    }

    pub(super) fn build_block(
        &self,
        context: &StepContext<'_>,
        term: Term,
        items: Items,
    ) -> Result<ChainBlock, BuildError> {
        let time = self.time_for(context, &items);
        let body = Body { items, certificate: self.certificate_to_carry() };
        let header = self.chain.tip().next(term, time, self.slot, self.next_commitment(), &body);
        let key = self.keys.for_block(self.slot, self.chain.tip().membership());
        let block: Block = rules::seal(header, body, key)?;
        let tip: ChainTip = self.chain.tip().extend(&block)?;
        Ok(ChainBlock::new(block, Arc::new(tip)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: one put of 32 KiB made all writers wait until the earlier blocks were committed.
    #[test]
    fn a_block_of_any_size_waits_one_interval_for_commits_that_take_two_long_round_trips() {
        for bytes in [200, SMALL_BLOCK_BYTES, BLOCK_CUT_BYTES] {
            for uncommitted in 0..290 / SMALL_BLOCK_INTERVAL_MS {
                assert!(pipeline_allows(uncommitted, bytes, SMALL_BLOCK_INTERVAL_MS), "{uncommitted}, {bytes}");
            }
            assert!(!pipeline_allows(UNCOMMITTED_BLOCKS, bytes, 1));
            assert!(!pipeline_allows(UNCOMMITTED_SMALL_BLOCKS, bytes, u64::MAX));
        }
    }

    /// Regression: a late query about a past time hid all later ones on an idle network.
    #[test]
    fn a_late_question_about_a_past_time_does_not_hide_a_later_one() {
        let mut leading = ProposerState::new(Height::ZERO);
        leading.request_time(TimeMs(10), TimeMs(20));
        leading.request_time(TimeMs(40), TimeMs(20));
        leading.request_time(TimeMs(30), TimeMs(20));
        assert_eq!(leading.expiry, Some(TimeMs(30)));
    }
}
