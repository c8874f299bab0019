//! Checks of what the voters of a BFT chain sign and claim. The rule numbers are those of `docs/bft-protocol.md`.
//!
//! These nodes are honest, so few broken rules would fork their chain. Each signature is therefore checked against the
//! sender's disk and against what the sender has signed before, also in an earlier process.

use std::collections::BTreeMap;

use quipu_consensus::bft_message::{BftMessage, Phase};
use quipu_consensus::output::LogOperation;
use quipu_consensus::simulator::checkers::InvariantResult;
use quipu_crypto::id::{BlockId, Height, Slot, Term};

use super::image::{Image, Write};
use super::record::violation;
use crate::protocol::peer::BlockBytes;

const fn rank(block: BlockId) -> (Term, Height) {
    (block.term, block.height)
}

/// What the completed writes of a running node have recorded.
pub(super) struct DurableRecords {
    prepared: BlockId,
    lock: BlockId,
    /// The highest block that a durable lock has covered, or that was committed at the start.
    pub(super) locked_up_to: Height,
}

impl DurableRecords {
    pub(super) fn at_start(disk: &Image, committed: Height) -> Self {
        let lock = disk.lock.as_ref().map(|lock| lock.block).unwrap_or_default();
        let locked_up_to = if disk.has(lock) { committed.max(lock.height) } else { committed };
        Self { prepared: disk.signed.map(|(_, block)| block).unwrap_or_default(), lock, locked_up_to }
    }

    pub(super) fn on_written(&mut self, write: &Write) {
        let Write::Log(write) = write else { return };
        for operation in &write.operations {
            if let LogOperation::Signed { block, .. } = operation {
                self.prepared = *block;
            }
        }
        if let Some(lock) = &write.lock {
            self.lock = lock.block;
            self.locked_up_to = self.locked_up_to.max(lock.block.height);
        }
    }
}

/// What one voter has signed.
#[derive(Default)]
struct Voter {
    /// The last block that it has prepared.
    prepared: BlockId,
    /// The term in which it lost a block that it had prepared, if any.
    lost_in: Option<Term>,
    /// The highest committed block whose commit certificate has its signature.
    committed: BlockId,
}

/// What the voters have signed in a whole run.
#[derive(Default)]
pub(super) struct Signatures {
    voters: BTreeMap<Slot, Voter>,
}

impl Signatures {
    pub(super) fn on_start(&mut self, slot: Slot, disk: &Image) {
        let voter = self.voters.entry(slot).or_default();
        if voter.prepared.height > Height::ZERO && !disk.has(voter.prepared) {
            voter.lost_in = Some(voter.prepared.term);
        }
    }

    pub(super) fn on_send(
        &mut self,
        slot: Slot,
        message: &BftMessage<BlockBytes>,
        durable: &DurableRecords,
    ) -> InvariantResult {
        match message {
            BftMessage::Vote(vote) if rank(durable.lock) < rank(vote.last) => {
                violation("I20", format!("{slot} votes on {}, but its durable lock is {}", vote.last, durable.lock))
            }
            BftMessage::Vote(vote) => self.check_lock(slot, vote.last),
            BftMessage::ReadResponse(_, lock) => self.check_lock(slot, *lock),
            BftMessage::Signed(signed) => self.on_signature(slot, signed.phase, signed.block, durable),
            BftMessage::Certified(certificate) => {
                let signers = || certificate.signatures.iter().map(|each| each.slot);
                for signer in signers().filter(|_| certificate.phase == Phase::Commit) {
                    let voter = self.voters.entry(signer).or_default();
                    voter.committed = std::cmp::max_by_key(voter.committed, certificate.block, |block| block.height);
                }
                // A leader's own signatures appear only in its certificates.
                if signers().any(|signer| signer == slot) {
                    self.on_signature(slot, certificate.phase, certificate.block, durable)?;
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// S4: a voter never claims a lock below a block that its signature has committed.
    fn check_lock(&self, slot: Slot, lock: BlockId) -> InvariantResult {
        let committed = self.voters[&slot].committed;
        if rank(lock) < rank(committed) {
            return violation("S4", format!("{slot} claims the lock {lock}, but has helped to commit {committed}"));
        }
        Ok(())
    }

    fn on_signature(&mut self, slot: Slot, phase: Phase, block: BlockId, durable: &DurableRecords) -> InvariantResult {
        let record = match phase {
            Phase::Prepare => durable.prepared,
            Phase::Commit => durable.lock,
        };
        if rank(record) < rank(block) {
            return violation("I20", format!("{slot} signs {phase:?} of {block}, but its disk has only {record}"));
        }
        let voter = self.voters.entry(slot).or_default();
        if voter.lost_in == Some(block.term) {
            return violation(
                "S2",
                format!("{slot} signs {block}, although it has lost a block that it prepared then"),
            );
        }
        if phase == Phase::Prepare && rank(block) > rank(voter.prepared) {
            voter.prepared = block;
        }
        Ok(())
    }
}
