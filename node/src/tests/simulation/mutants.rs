//! Mutants: nodes with one deliberate fault, which the simulator must catch.
//!
//! The product has no switch for a fault. A mutant instead changes what passes between the product's parts, with the
//! effect that the faulty line would have.

use std::collections::{BTreeMap, VecDeque};

use quipu_consensus::bft_message::BftMessage;
use quipu_consensus::block::Block as _;
use quipu_consensus::engine::{BftStatus, Engine, EngineKind, EngineStatus, PeerStatus, Proposal, UncheckedBlock};
use quipu_consensus::input::{BftInput, Entropy, Input, PersistSeq, Tick};
use quipu_consensus::output::{BftOutput, LogOperation, Output};
use quipu_crypto::id::{Height, Slot};

use super::image::Image;
use crate::protocol::block::ChainBlock;
use crate::replica::BoxedEngine;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mutant {
    /// The log stores each lock with the write after its own.
    LockOneWriteLate,
    /// No message waits at the durability barrier.
    SendBeforeBarrier,
    /// A read counts a response to an earlier round.
    ReadCountsEarlierRound,
    /// A starting node does not take a lock above its log for a loss.
    LockAboveLogIsNoLoss,
    /// A starting node goes on signing although its log lacks the last block that it has prepared.
    SignsWithoutSignedBlock,
    /// A committed block is executed once it is durable, even if no durable lock covers it.
    ExecutesBeforeLock,
}

impl Mutant {
    /// Whether the fault shows only on a disk that has lost synced writes.
    pub(super) const fn needs_lost_writes(self) -> bool {
        matches!(self, Self::LockAboveLogIsNoLoss | Self::SignsWithoutSignedBlock)
    }

    /// The disk as this mutant reads it when it starts.
    pub(super) fn misread(self, disk: &Image) -> Image {
        let mut read = disk.clone();
        match self {
            Self::LockAboveLogIsNoLoss => drop(read.lock.take_if(|lock| !disk.has(lock.block))),
            Self::SignsWithoutSignedBlock => {
                // The greatest height is no block. It records that the node has stopped signing.
                if let Some((_, block)) =
                    read.signed.as_mut().filter(|(_, block)| block.height < Height::MAX && !disk.has(*block))
                {
                    block.height = Height::ZERO;
                }
            }
            _ => {}
        }
        read
    }

    /// The Raft or BFT `engine`, as this mutant runs it.
    pub(super) fn wrap(self, engine: BoxedEngine) -> BoxedEngine {
        let durable = engine.status().tip.height;
        Box::new(MutantEngine { mutant: self, engine, read_round: 0, appends: VecDeque::new(), durable })
    }
}

struct MutantEngine {
    mutant: Mutant,
    engine: BoxedEngine,
    /// The number of the latest round of reads.
    read_round: u64,
    /// The writes in flight that append blocks, with the height that each makes durable.
    appends: VecDeque<(PersistSeq, Height)>,
    /// The durable height of the log, whatever the lock is.
    durable: Height,
}

impl MutantEngine {
    fn on_outputs(&mut self, outputs: &mut [Output<ChainBlock>]) {
        for output in outputs {
            match output {
                Output::Send { after, .. } if self.mutant == Mutant::SendBeforeBarrier => *after = None,
                Output::Persist { seq, operations, .. } => {
                    operations.iter().for_each(|operation| self.track(*seq, operation));
                }
                _ => {}
            }
        }
    }

    fn track(&mut self, seq: PersistSeq, operation: &LogOperation<ChainBlock>) {
        match operation {
            LogOperation::Append(blocks) => self.appends.extend(blocks.last().map(|last| (seq, last.id().height))),
            LogOperation::Truncate { from } => {
                let tip = from.previous().unwrap();
                self.durable = self.durable.min(tip);
                self.appends.iter_mut().for_each(|(_, height)| *height = tip.min(*height));
            }
            _ => {}
        }
    }
}

impl Engine for MutantEngine {
    type Block = ChainBlock;

    fn step(
        &mut self,
        now: Tick,
        entropy: &mut dyn Entropy,
        input: Input<ChainBlock>,
        out: &mut Vec<Output<ChainBlock>>,
    ) {
        while let Input::Persisted { seq } = input
            && let Some((_, height)) = self.appends.pop_front_if(|(write, _)| *write <= seq)
        {
            self.durable = height;
        }
        self.engine.step(now, entropy, input, out);
        self.on_outputs(out);
    }

    fn receive_bft(&mut self, now: Tick, mut input: BftInput<ChainBlock>, out: &mut Vec<Output<ChainBlock>>) {
        if let BftInput::Receive { message: BftMessage::ReadResponse(round, _), .. } = &mut input
            && self.mutant == Mutant::ReadCountsEarlierRound
        {
            *round = self.read_round;
        }
        self.engine.receive_bft(now, input, out);
        self.on_outputs(out);
    }

    fn take_bft_outputs(&mut self) -> Vec<BftOutput<ChainBlock>> {
        let outputs = self.engine.take_bft_outputs();
        for output in &outputs {
            if let BftOutput::Send { message: BftMessage::ReadRequest(round), .. } = output {
                self.read_round = *round;
            }
        }
        outputs
    }

    fn status(&self) -> EngineStatus {
        let mut status = self.engine.status();
        if self.mutant == Mutant::ExecutesBeforeLock {
            status.durable = self.block(self.durable).map_or(status.durable, ChainBlock::id);
        }
        status
    }

    fn peers(&self) -> BTreeMap<Slot, PeerStatus> {
        self.engine.peers()
    }

    fn proposal(&self) -> Option<Proposal> {
        self.engine.proposal()
    }

    fn block(&self, height: Height) -> Option<&ChainBlock> {
        self.engine.block(height)
    }

    fn kind(&self) -> EngineKind {
        self.engine.kind()
    }

    fn unchecked_block(&self) -> Option<UncheckedBlock<'_, ChainBlock>> {
        self.engine.unchecked_block()
    }

    fn bft_status(&self) -> Option<&BftStatus> {
        self.engine.bft_status()
    }
}
