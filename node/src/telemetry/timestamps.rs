//! Timestamps of blocks and transactions in flight. The event loop records when each reaches a pipeline stage, and
//! derives the stage's latency when it reaches the next.
//!
//! Invariants: no decision depends on these timestamps. Their number is bounded, and no latency is recorded for an item
//! whose start time is unknown.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use quipu_consensus::block::Block as _;
use quipu_consensus::input::PersistSeq;
use quipu_consensus::output::LogOperation;
use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::transaction::SignedTransaction;

use crate::collections::id_map::IdMap;
use crate::diagnostics::slow_writes::BlockTimes;
use crate::protocol::block::ChainBlock;
use crate::telemetry::latency::PipelineLatencies;

/// Mempool latency is measured for one in this many transactions, selected by id.
pub const MEMPOOL_SAMPLE_RATE: u64 = 8;
/// The maximum number of sampled transactions tracked at once.
const MAX_SAMPLED: usize = 16_384;
/// The maximum number of blocks tracked at once.
const MAX_BLOCKS: usize = 1_024;

/// A block that is appended but not yet dispatched for execution.
#[derive(Debug)]
struct InFlightBlock {
    height: Height,
    seq: PersistSeq,
    transactions: u64,
    appended: Instant,
    durable: Option<Instant>,
    committed: Option<Instant>,
}

impl InFlightBlock {
    const fn times(&self) -> BlockTimes {
        BlockTimes { appended: Some(self.appended), durable: self.durable, committed: self.committed, executed: None }
    }
}

/// The timestamps of the blocks and sampled transactions in flight.
#[derive(Debug)]
pub struct InFlightTimestamps {
    stages: Arc<PipelineLatencies>,
    pooled: IdMap<Instant>,
    heard: VecDeque<(Height, Instant)>,
    in_flight: VecDeque<InFlightBlock>,
    /// The latest blocks that were dispatched for execution, oldest first.
    dispatched: VecDeque<(Height, BlockTimes)>,
}

impl InFlightTimestamps {
    /// Creates an empty tracker that records latencies in `stages`.
    #[must_use]
    pub fn new(stages: Arc<PipelineLatencies>) -> Self {
        Self {
            stages,
            pooled: IdMap::default(),
            heard: VecDeque::new(),
            in_flight: VecDeque::new(),
            dispatched: VecDeque::new(),
        }
    }

    /// Records that a transaction reached this node while it is the leader.
    pub fn submitted(&mut self, id: TransactionId, now: Instant) {
        if is_sampled(&id) && self.pooled.len() < MAX_SAMPLED {
            self.pooled.insert(id, now);
        }
    }

    /// Records the arrival of the blocks in a validated peer message.
    pub(crate) fn heard_blocks(&mut self, blocks: &[ChainBlock], now: Instant) {
        for block in blocks {
            self.heard.push_back((block.id().height, now));
        }
        while self.heard.len() > MAX_BLOCKS {
            self.heard.pop_front();
        }
    }

    /// Records that the engine requested the log write `seq`. Returns the number of transactions that it appends.
    pub fn appended(&mut self, seq: PersistSeq, operations: &[LogOperation<ChainBlock>], is_leader: bool) -> u64 {
        let appends = operations.iter().filter_map(|operation| match operation {
            LogOperation::Append(blocks) => Some(blocks),
            _ => None,
        });
        let mut total = 0_u64;
        for block in appends.flatten() {
            let now = Instant::now();
            let ids = block.block().transactions().iter().map(SignedTransaction::id);
            let transactions = u64::try_from(block.block().transactions().len()).unwrap_or(u64::MAX);
            total = total.saturating_add(transactions);
            for id in ids.filter(is_sampled) {
                if let Some(since) = self.pooled.remove(&id) {
                    self.stages.pool.queue.record(now.saturating_duration_since(since), MEMPOOL_SAMPLE_RATE);
                }
            }
            let height = block.id().height;
            self.record_deferral(height, transactions, now);
            // Blocks previously appended at this height or above were truncated.
            self.in_flight.retain(|in_flight| in_flight.height < height);
            self.in_flight.push_back(InFlightBlock {
                height,
                seq,
                transactions,
                appended: now,
                durable: None,
                committed: None,
            });
        }
        if !is_leader {
            self.pooled.clear();
        }
        while self.in_flight.len() > MAX_BLOCKS {
            self.in_flight.pop_front();
        }
        total
    }

    fn record_deferral(&mut self, height: Height, transactions: u64, now: Instant) {
        while let Some((received_height, since)) =
            self.heard.pop_front_if(|(received_height, _)| *received_height <= height)
        {
            if received_height == height {
                let waited = now.saturating_duration_since(since);
                self.stages.gate.queue.record(waited, transactions);
                return;
            }
        }
    }

    /// Records that the write `seq` is durable.
    pub fn persisted(&mut self, seq: PersistSeq, now: Instant) {
        for in_flight in &mut self.in_flight {
            if in_flight.seq == seq && in_flight.durable.is_none() {
                in_flight.durable = Some(now);
                let elapsed = now.saturating_duration_since(in_flight.appended);
                self.stages.order.queue.record(elapsed, in_flight.transactions);
            }
        }
    }

    /// Records that the block at `height` is committed and locally durable, and is being dispatched for execution.
    pub fn committed(&mut self, height: Height, now: Instant) {
        let tracked = self.in_flight.iter().find(|in_flight| in_flight.height == height);
        let mut times = tracked.map(InFlightBlock::times).unwrap_or_default();
        for time in [&mut times.appended, &mut times.durable, &mut times.committed] {
            time.get_or_insert(now);
        }
        if self.dispatched.len() >= MAX_BLOCKS {
            self.dispatched.pop_front();
        }
        self.dispatched.push_back((height, times));
        while let Some(in_flight) = self.in_flight.pop_front_if(|in_flight| in_flight.height <= height) {
            if in_flight.height == height
                && let Some(durable) = in_flight.durable
            {
                let elapsed = now.saturating_duration_since(durable);
                self.stages.order.service.record(elapsed, in_flight.transactions);
            }
        }
    }

    /// Records the commit height, for the blocks that must still wait for the disk or the executor.
    pub(crate) fn commit_reached(&mut self, height: Height, now: Instant) {
        for in_flight in self.in_flight.iter_mut().take_while(|in_flight| in_flight.height <= height) {
            in_flight.committed.get_or_insert(now);
        }
    }

    pub(crate) fn executed(&mut self, height: Height, now: Instant) {
        if let Some((_, times)) = self.dispatched.iter_mut().rfind(|(at, _)| *at == height) {
            times.executed = Some(now);
        }
    }

    pub(crate) fn block_times(&self, height: Height) -> Option<BlockTimes> {
        let in_flight = self.in_flight.iter().map(|block| (block.height, block.times()));
        let mut all = self.dispatched.iter().copied().chain(in_flight);
        all.rfind(|(at, _)| *at == height).map(|(_, times)| times)
    }
}

fn is_sampled(id: &TransactionId) -> bool {
    let first = id.0.as_bytes().first().copied().unwrap_or_default();
    u64::from(first).is_multiple_of(MEMPOOL_SAMPLE_RATE)
}
