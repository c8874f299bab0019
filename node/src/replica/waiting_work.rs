//! The work that a node of a BFT chain expects the leader to commit. If any waits too long, the engine asks for another
//! leader (T5 in `docs/bft-protocol.md`). That is the defence against censorship.

use quipu_consensus::input::{BftInput, Tick};
use quipu_crypto::id::{Height, Term, TimeMs};

use super::forward_window::TARGET_DELAY_MS;
use super::{Output, Replica, StepContext};
use crate::membership::in_force::has_edit;

/// A transaction counts as work at the latest this long after it arrived, even if the window has held it back, in
/// milliseconds. Otherwise a leader could commit one window every two seconds, and let the backlog grow for ever.
const MAX_HELD_MS: u64 = 28_000;

/// The work other than transactions, each with the time since which it has waited.
#[derive(Debug, Default)]
pub(super) struct WaitingWork {
    /// The earliest block time that a client waits for. It is work only once the clock has reached it.
    block_time: Option<(TimeMs, Option<Tick>)>,
    /// A valid membership request, with the term and the membership block under which it arrived.
    change: Option<((Term, Height), Tick)>,
    /// The final block of the change in progress.
    final_block: Option<Tick>,
    /// A header with the results up to this height.
    results: Option<(Height, Tick)>,
    /// The time since which the leader has owed a transaction, and the height that this node executes before it blames
    /// the leader for that.
    excused: Option<(Tick, Height)>,
    /// What the engine was last told.
    reported: Option<Tick>,
}

impl WaitingWork {
    pub(super) fn await_block_time(&mut self, time: TimeMs) {
        if self.block_time.is_none_or(|(earliest, _)| time < earliest) {
            // If a later time was already due, so is this one. Keep the start of the wait.
            self.block_time = Some((time, self.block_time.and_then(|(_, since)| since)));
        }
    }

    /// The block time that the leader owes by now.
    pub(super) fn overdue_block_time(&self) -> Option<TimeMs> {
        self.block_time.and_then(|(time, since)| since.and(Some(time)))
    }
}

impl Replica {
    /// Expects a membership change to begin in this term.
    pub(super) fn await_change(&mut self, now: Tick) {
        let position = self.change_position();
        self.work.change.get_or_insert((position, now));
    }

    fn change_position(&self) -> (Term, Height) {
        (self.engine.status().term, self.chain.committed_tip().membership_height())
    }

    /// A transaction may be submitted after its block has committed here, and before that is executed. The search is
    /// costly, so this is called now and then, and searches only if a transaction is getting late.
    pub(super) fn find_committed_work(&mut self, now: Tick) {
        let is_late = |since| now.since(since) >= self.timing.scaled(TARGET_DELAY_MS);
        if self.waiting.owed_since(self.timing.scaled(MAX_HELD_MS)).is_some_and(is_late) {
            self.on_work_committed(now, self.execution_quorum.executed_height(), self.committed.height);
            self.excuse_until_edits_are_executed();
        }
    }

    /// The leader rightly drops a transaction if an edit that this node has not executed yet revokes its sender. The
    /// same work is excused only once, or a leader could censor it by committing edits.
    fn excuse_until_edits_are_executed(&mut self) {
        let owed = self.waiting.owed_since(self.timing.scaled(MAX_HELD_MS));
        let Some(since) = owed.filter(|since| self.work.excused.is_none_or(|(excused, _)| excused != *since)) else {
            return;
        };
        let Some(members) = self.senders.members().filter(|members| !members.records().delegations().is_empty()) else {
            return;
        };
        let first = self.execution_quorum.executed_height().next();
        let heights = (first.get()..=self.committed.height.get()).map(Height);
        let mut blocks = heights.filter_map(|height| self.engine.block(height));
        if blocks.any(|block| has_edit(block.block(), members.membership())) {
            self.work.excused = Some((since, self.committed.height));
        }
    }

    /// Stops counting the transactions in the blocks above `after` and up to `last` as waiting work. They stop at commit
    /// and not at execution, because the leader is not to blame if this node executes slowly.
    pub(super) fn on_work_committed(&mut self, now: Tick, after: Height, last: Height) {
        let target_ms = self.timing.scaled(TARGET_DELAY_MS);
        let heights = (after.next().get()..=last.get()).map(Height);
        for block in heights.filter_map(|height| self.engine.block(height)) {
            for transaction in block.block().transactions() {
                self.waiting.mark_committed(&transaction.id(), now, target_ms);
            }
        }
    }

    /// Tells the engine since when the oldest work has waited. Runs at every tick.
    pub(super) fn report_waiting_work(&mut self, context: &mut StepContext<'_>, out: &mut Vec<Output>) {
        let now = context.now;
        let time = self.time(context.now);
        let position = self.change_position();
        let work = &mut self.work;
        let committed = self.chain.committed_tip();
        let header = committed.header();
        work.block_time = work.block_time.filter(|(awaited, _)| header.time < *awaited);
        if let Some((_, since)) = work.block_time.as_mut().filter(|(awaited, _)| *awaited <= time) {
            since.get_or_insert(now);
        }
        // The request stops counting once a membership block has committed or the term has changed.
        work.change.take_if(|(arrived_under, _)| *arrived_under != position);
        work.final_block = committed.pending_change().map(|_| work.final_block.unwrap_or(now));
        let executed = self.execution_quorum.executed_height();
        let latest = (self.proposer.last_transactions().min(executed), now);
        // Keep the older height until a committed header covers it. Otherwise every new block with transactions would
        // restart the wait, and a leader could withhold the results forever.
        work.results = work.results.into_iter().chain([latest]).find(|(height, _)| header.executed.height < *height);
        let excused = work.excused.filter(|(_, height)| executed < *height).map(|(since, _)| since);
        let all = [
            self.waiting.owed_since(self.timing.scaled(MAX_HELD_MS)).filter(|since| Some(*since) != excused),
            work.block_time.and_then(|(_, since)| since),
            work.change.map(|(_, since)| since),
            work.final_block,
            work.results.map(|(_, since)| since),
        ];
        let since = all.into_iter().flatten().min();
        if std::mem::replace(&mut work.reported, since) != since {
            self.step_bft(context, BftInput::Waiting { since }, out);
        }
    }
}
