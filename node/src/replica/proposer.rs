//! Block building on the leader: the opening block (the first block of a term, which carries the votes), transaction
//! blocks from the mempool, and the choice of execution commitment.
//!
//! A block is built as soon as the log writer is idle and execution keeps up, or when a full block is waiting. There is
//! no batching delay; a timer only limits the wait for execution. An empty block is built only to commit to the results
//! of earlier transactions, or to advance block time to an expiry that a client is waiting for.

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

/// The minimum interval between empty blocks that clients request, to settle an expiry or to get a fresh proof.
const REQUESTED_BLOCK_INTERVAL_MS: u64 = 1_000;

/// The state that a leader needs to build blocks.
#[derive(Debug)]
pub(super) struct Leading {
    /// The transactions in blocks that this node has appended but not yet executed.
    in_chain: HashSet<TransactionId>,
    /// Recently executed transactions, so that a late resubmission is not put in a second block. `executed_order` lists
    /// them oldest first.
    executed: HashSet<TransactionId>,
    executed_order: VecDeque<TransactionId>,
    /// The height of the last block with transactions.
    last_transactions: Height,
    /// The earliest expiry that a client is waiting for.
    expiry: Option<TimeMs>,
    /// When a block last reached an awaited expiry.
    expiry_served_at: Option<Tick>,
    /// When the last block was built.
    cut_at: Tick,
    /// The peers whose clients are waiting for transactions in the next block.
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

    /// Records that `peer` has forwarded a transaction, so its clients are waiting for the next block.
    pub(super) fn note_awaiting(&mut self, peer: Slot) {
        self.awaiting.insert(peer);
    }

    /// Records that a client is waiting for block time to reach `expiry`. `reached` is the time of the tip.
    ///
    /// A late request for a time that was already reached is ignored: no block would clear it, and it would hide later
    /// requests.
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

    /// Returns whether the transaction is already in the chain, as far as is known without the transaction index.
    pub(super) fn in_chain(&self, id: &TransactionId) -> bool {
        self.in_chain.contains(id) || self.executed.contains(id)
    }

    /// Returns whether this node executed the transaction recently.
    pub(super) fn lately_executed(&self, id: &TransactionId) -> bool {
        self.executed.contains(id)
    }
}

impl Replica {
    /// Proposes the opening block, which carries the votes that elected this node, including its own. Does nothing if
    /// this node may not add blocks.
    pub(super) fn begin_to_lead(
        &mut self,
        moment: &Moment<'_>,
        votes: &[(Slot, VoteSignature)],
        out: &mut Vec<Action>,
    ) {
        let Some(proposal) = self.engine.proposal() else {
            // A leader that is no longer a voter in its own chain only replicates its existing blocks and then
            // transfers leadership (M-7 in `docs/consensus.md`).
            if configuration(self.chain.tip().membership()).votes(self.slot) {
                out.push(Action::Halt(
                    "this node was elected leader, but the engine does not allow it to propose a block".to_owned(),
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
        // The opening block commits the blocks of earlier terms, which any peer's clients may be waiting for.
        self.leading.awaiting.extend(self.sessions.keys());
        self.propose(moment, Items::Votes(entries), out);
    }

    /// Collects the ids of the appended but unexecuted transactions, so that they are not proposed again.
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

    /// Adds this node's signatures to an outgoing granted vote. Other messages are returned unchanged.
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

    /// Builds and proposes as many blocks as are due.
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

    /// Returns whether a block is due. A full block never waits. Others wait for the disk and for execution. A small
    /// block also waits until earlier blocks are committed, because every block has a fixed cost on every node, and
    /// transactions that arrive in the meantime can join it.
    fn ready_to_cut(&self, moment: &Moment<'_>) -> bool {
        if self.pool.is_empty() {
            return self.empty_block_is_due(moment);
        }
        let uncommitted = self.chain.tip().id().height.since(self.committed.height);
        let bytes = self.pool.bytes();
        let in_time = uncommitted == 0 || (uncommitted < UNCOMMITTED_BLOCKS && bytes >= SMALL_BLOCK_BYTES);
        bytes >= BLOCK_CUT_BYTES || (self.unsynced == 0 && in_time && !self.execution_has_enough(moment))
    }

    /// Returns whether execution is so far behind that another block would only queue for it. Proposing anyway would
    /// fragment the load: each small block's responses trigger the next small block, and the per-block cost slows
    /// execution further.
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

    /// Returns the execution commitment for the next block: the highest that this node and a quorum agree on, or the
    /// parent's if there is no newer one.
    fn name_executed(&self) -> Executed {
        let parent = self.chain.tip().header().executed;
        self.agreement
            .named(self.slot, &configuration(self.chain.tip().membership()))
            .filter(|executed| executed.height > parent.height)
            .copied()
            .unwrap_or(parent)
    }

    /// Builds the next block and queues it for the engine.
    pub(super) fn propose(&mut self, moment: &Moment<'_>, items: Items, out: &mut Vec<Action>) {
        match self.make_block(moment, self.engine.status().term, items) {
            Ok(block) => self.give(moment, block),
            Err(error) => out.push(Action::Halt(format!("this node built an invalid block: {error}"))),
        }
    }

    /// Queues a block as a proposal for the engine. It takes effect when the engine's inputs are next drained.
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
