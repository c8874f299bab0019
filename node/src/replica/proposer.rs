//! Keeps what a leader does: its opening block, cutting blocks from the pool, naming what was executed.
//!
//! A block is cut as soon as the log writer is idle and execution keeps up, or when a full one waits; no timer delays
//! it, one only ends the wait for execution. An empty block is cut only to name an executed height with transactions,
//! or to let the time reach an expiry that somebody waits for.

use std::collections::{BTreeSet, HashSet, VecDeque};
use std::sync::Arc;

use quipu_consensus::engine::Role;
use quipu_consensus::input::{Input, Tick};
use quipu_consensus::message::{Message, VoteSignature};
use quipu_crypto::id::{Height, Slot, Term, TimeMs, TransactionId};
use quipu_ledger::block::{Block, Body, Executed, Items};
use quipu_ledger::limits::{BLOCK_CUT_BYTES, MAX_BLOCK_TRANSACTIONS};
use quipu_ledger::result::TransactionResult;
use quipu_ledger::rules::{self, ChainTip};
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::vote::{EngineId, VoteStatement};

use super::{Action, Moment, Replica};
use crate::limits::{
    EXECUTION_WAIT_MS, IDLE_NAMING_MS, REMEMBERED_TRANSACTIONS, SMALL_BLOCK_BYTES, UNCOMMITTED_BLOCKS,
    UNEXECUTED_BLOCKS,
};
use crate::protocol::block::{ChainBlock, configuration, vote_entries};

/// Clients can ask for an empty block, to settle an expiry or to get a fresh proof. They get at most one in this time.
const REQUESTED_BLOCK_INTERVAL_MS: u64 = 1_000;

/// What only a leader needs.
#[derive(Debug)]
pub(super) struct Leading {
    /// Transactions in blocks that are not executed here yet.
    in_chain: HashSet<TransactionId>,
    /// Lately executed ones, oldest first: a transaction that is sent again just then needs no second place.
    executed: HashSet<TransactionId>,
    executed_order: VecDeque<TransactionId>,
    /// Greatest height of a block with transactions.
    last_transactions: Height,
    /// Earliest expiry that somebody waits for.
    expiry: Option<TimeMs>,
    /// When a block last reached an expiry that was waited for.
    expiry_served_at: Option<Tick>,
    /// When the last block was cut.
    cut_at: Tick,
    /// Peers whose clients wait for what the next block brings.
    awaiting: BTreeSet<Slot>,
}

impl Leading {
    pub(super) fn new(last_transactions: Height) -> Self {
        Self {
            in_chain: HashSet::new(),
            executed: HashSet::new(),
            executed_order: VecDeque::new(),
            last_transactions,
            expiry: None,
            expiry_served_at: None,
            cut_at: Tick(0),
            awaiting: BTreeSet::new(),
        }
    }

    pub(super) fn stop(&mut self) {
        self.in_chain.clear();
        self.expiry = None;
        self.awaiting.clear();
    }

    pub(super) fn truncated(&mut self, from: Height) {
        self.last_transactions = self.last_transactions.min(from);
        self.in_chain.clear();
    }

    pub(super) fn transactions_at(&mut self, height: Height) {
        self.last_transactions = height;
    }

    /// A peer brings what its clients wait for.
    pub(super) fn note_awaiting(&mut self, peer: Slot) {
        self.awaiting.insert(peer);
    }

    /// Somebody waits for a block of that time, where the chain had reached `reached`.
    ///
    /// A late question about a time that is past must not stay: no block would answer it, and it would hide later ones.
    pub(super) fn wait_for(&mut self, expiry: TimeMs, reached: TimeMs) {
        if expiry <= reached {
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
            if self.executed.insert(result.id) {
                self.executed_order.push_back(result.id);
            }
        }
        while self.executed_order.len() > REMEMBERED_TRANSACTIONS {
            if let Some(oldest) = self.executed_order.pop_front() {
                self.executed.remove(&oldest);
            }
        }
    }

    /// Whether it stands in the chain already, as far as is known without the index.
    pub(super) fn in_chain(&self, id: &TransactionId) -> bool {
        self.in_chain.contains(id) || self.executed.contains(id)
    }

    /// Whether this node executed it lately.
    pub(super) fn lately_executed(&self, id: &TransactionId) -> bool {
        self.executed.contains(id)
    }
}

impl Replica {
    /// Proposes the opening block that carries the votes, this node's own among them, where this node may add blocks.
    pub(super) fn begin_to_lead(
        &mut self,
        moment: &Moment<'_>,
        votes: &[(Slot, VoteSignature)],
        out: &mut Vec<Action>,
    ) {
        let Some(proposal) = self.engine.proposal() else {
            // One that its own chain leaves out brings the others the last blocks, adds none, and hands over (M-7).
            if configuration(self.chain.tip().membership()).votes(self.slot) {
                out.push(Action::Halt(
                    "the engine elected this node and has no place for a block".to_owned(),
                ));
            }
            return;
        };
        let own = VoteStatement {
            network: self.network,
            engine: EngineId::Raft,
            term: proposal.term,
            candidate: self.slot,
            voter: self.slot,
            last: proposal.parent,
        };
        let mut entries = self.keys.sign(self.slot, self.chain.tip().membership(), &own.hash());
        entries.extend(
            votes
                .iter()
                .filter_map(|(_, signature)| vote_entries(signature))
                .flatten(),
        );
        entries.sort_unstable_by_key(|entry| (entry.slot, entry.outgoing));
        entries.dedup_by_key(|entry| (entry.slot, entry.outgoing));
        self.remember_chain();
        self.leading.cut_at = moment.now;
        self.certifying.begin_term();
        // It commits what earlier terms have left.
        self.leading.awaiting.extend(self.sessions.keys());
        self.propose(moment, Items::Votes(entries), out);
    }

    /// What is appended here but not executed, so that nothing of it is proposed again.
    fn remember_chain(&mut self) {
        self.leading.in_chain.clear();
        let mut height = self.agreement.executed().next();
        while height <= self.chain.tip().id().height {
            if let Some(block) = self.engine.block(height) {
                self.leading
                    .in_chain
                    .extend(block.block().transactions().iter().map(SignedTransaction::id));
            }
            height = height.next();
        }
    }

    /// Fills a granted vote with this node's signatures, as it leaves.
    pub(super) fn sign_vote(&self, candidate: Slot, message: Message<ChainBlock>) -> Message<ChainBlock> {
        match message {
            Message::VoteAnswer(mut answer) if answer.granted => {
                let statement = VoteStatement {
                    network: self.network,
                    engine: EngineId::Raft,
                    term: answer.term,
                    candidate,
                    voter: self.slot,
                    last: answer.last,
                };
                let entries = self.keys.sign_all(self.slot, &statement.hash());
                answer.signature = VoteSignature(quipu_ledger::codec::encode(&entries));
                Message::VoteAnswer(answer)
            }
            other => other,
        }
    }

    /// Cuts as many blocks as may be cut now.
    pub(super) fn cut_blocks(&mut self, moment: &mut Moment<'_>, out: &mut Vec<Action>) {
        while self.role == Role::Leader && !self.stopping {
            let Some(proposal) = self.engine.proposal() else { return };
            if proposal.opening || !self.ready_to_cut(moment) {
                return;
            }
            let time = self.block_time(moment);
            let latest = self.chain.tip().membership().parameters.latest_expiry(time);
            let (leading, expiries) = (&self.leading, time.next()..=latest);
            let taken = self
                .pool
                .take(&expiries, MAX_BLOCK_TRANSACTIONS, BLOCK_CUT_BYTES, |id| {
                    leading.in_chain(id)
                });
            if taken.is_empty() && !self.empty_block_is_due(moment) {
                return;
            }
            self.leading.in_chain.extend(taken.iter().map(|tx| tx.id()));
            self.leading.cut_at = moment.now;
            let items = taken.into_iter().map(|tx| tx.transaction().clone()).collect();
            let before = self.chain.tip().id().height;
            self.propose(moment, Items::Transactions(items), out);
            if self.leading.awaited_time(time).is_some() {
                (self.leading.expiry, self.leading.expiry_served_at) = (None, Some(moment.now));
            }
            self.drain(moment, out);
            if self.chain.tip().id().height == before {
                return;
            }
        }
    }

    /// A full block never waits; others wait for disk and execution. A small one also waits for the blocks that are on
    /// their way: each costs every node the same whatever is in it, and what comes meanwhile goes along.
    fn ready_to_cut(&self, moment: &Moment<'_>) -> bool {
        if self.pool.is_empty() {
            return self.empty_block_is_due(moment);
        }
        let uncommitted = self.chain.tip().id().height.since(self.committed.height);
        let bytes = self.pool.bytes();
        let in_time = uncommitted == 0 || (uncommitted < UNCOMMITTED_BLOCKS && bytes >= SMALL_BLOCK_BYTES);
        bytes >= BLOCK_CUT_BYTES || (self.unsynced == 0 && in_time && !self.execution_has_enough(moment))
    }

    /// Another block would only wait for execution. Cut all the same, blocks crumble: the answers of one bring the next
    /// transactions, which are split again and never joined, and the cost of each slows what is slowest already.
    fn execution_has_enough(&self, moment: &Moment<'_>) -> bool {
        let waited = moment.now.0.saturating_sub(self.leading.cut_at.0);
        self.committed.height.since(self.agreement.executed()) >= UNEXECUTED_BLOCKS && waited < EXECUTION_WAIT_MS
    }

    fn empty_block_is_due(&self, moment: &Moment<'_>) -> bool {
        let tip = self.chain.tip().header();
        let awaited = self.leading.awaited_time(self.block_time(moment));
        let served_at = self.leading.expiry_served_at;
        let may_serve = served_at.is_none_or(|at| moment.now.since(at) >= REQUESTED_BLOCK_INTERVAL_MS);
        if may_serve && awaited.is_some_and(|expiry| tip.time < expiry) {
            return true;
        }
        let idle = moment.now.0.saturating_sub(self.leading.cut_at.0) >= IDLE_NAMING_MS;
        let unnamed = self.leading.last_transactions > tip.executed.height;
        idle && unnamed && self.name_executed().height >= self.leading.last_transactions
    }

    /// The quadruple for the next block: what a majority with this node agrees on, or the parent's byte for byte.
    fn name_executed(&self) -> Executed {
        let parent = self.chain.tip().header().executed;
        self.agreement
            .named(self.slot, &configuration(self.chain.tip().membership()))
            .filter(|executed| executed.height > parent.height)
            .copied()
            .unwrap_or(parent)
    }

    /// Makes the next block and gives it to the engine.
    pub(super) fn propose(&mut self, moment: &Moment<'_>, items: Items, out: &mut Vec<Action>) {
        match self.make_block(moment, self.engine.status().term, items) {
            Ok(block) => self.give(moment, block),
            Err(error) => out.push(Action::Halt(format!("a block made here is not valid: {error}"))),
        }
    }

    /// Gives the next block to the engine, with the next input.
    pub(super) fn give(&mut self, moment: &Moment<'_>, block: ChainBlock) {
        self.certify_next(moment.now);
        let awaited_by = self.leading.awaiting.clone();
        if self.pool.is_empty() {
            self.leading.awaiting.clear();
        }
        self.own_inputs.push_back(Input::Propose { block, awaited_by });
    }

    pub(super) fn make_block(&self, moment: &Moment<'_>, term: Term, items: Items) -> Result<ChainBlock, String> {
        let time = self.time_for(moment, &items);
        let body = Body {
            items,
            certificate: self.certificate_to_carry(),
        };
        let header = self
            .chain
            .tip()
            .next(term, time, self.slot, self.name_executed(), &body);
        let key = self.keys.for_block(self.slot, self.chain.tip().membership());
        let block: Block = rules::seal(header, body, key).map_err(|error| error.to_string())?;
        let tip: ChainTip = self.chain.tip().extend(&block).map_err(|fault| fault.to_string())?;
        Ok(ChainBlock::new(block, Arc::new(tip)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a late query about a past time hid all later ones on an idle network.
    #[test]
    fn a_late_question_about_a_past_time_does_not_hide_a_later_one() {
        let mut leading = Leading::new(Height::ZERO);
        leading.wait_for(TimeMs(10), TimeMs(20));
        leading.wait_for(TimeMs(40), TimeMs(20));
        leading.wait_for(TimeMs(30), TimeMs(20));
        assert_eq!(leading.expiry, Some(TimeMs(30)));
    }
}
