//! A node's store. Writes are atomic and complete in order, and a crash keeps only a prefix of the unsynced ones.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quipu_consensus::bft::RestoredBft;
use quipu_consensus::bft_message::QuorumCertificate;
use quipu_consensus::block::Block as _;
use quipu_consensus::engine::RestoredState;
use quipu_consensus::input::PersistSeq;
use quipu_consensus::message::Watermark;
use quipu_consensus::output::{LogOperation, VoteRecord};
use quipu_crypto::id::{BlockId, Height, Incarnation, Slot};

use super::block::TestBlock;

#[derive(Default)]
pub(super) struct Batch {
    /// `None` for a write of the host's own.
    pub(super) seq: Option<PersistSeq>,
    pub(super) operations: Vec<LogOperation<TestBlock>>,
    pub(super) lock: Option<QuorumCertificate>,
    pub(super) certificate: Option<QuorumCertificate>,
}

#[derive(Clone, Default)]
pub(super) struct Store {
    pub(super) log: Vec<TestBlock>,
    pub(super) corrupt: BTreeSet<Height>,
    pub(super) vote: VoteRecord,
    pub(super) signed: Option<BlockId>,
    pub(super) lock: Option<QuorumCertificate>,
    pub(super) certificate: Option<QuorumCertificate>,
    /// The first certificate that covered the last membership block.
    pub(super) membership_certificate: Option<QuorumCertificate>,
    pub(super) watermark: Option<Watermark>,
    /// The executor writes by itself, so this may be ahead of the commit hint and of the certificate.
    pub(super) executed: Height,
    commit_hint: Height,
    starts: u64,
    recovering: Option<BlockId>,
}

fn index(height: Height) -> usize {
    height.0.try_into().unwrap()
}

impl Store {
    pub(super) fn at(&self, height: Height) -> &TestBlock {
        &self.log[index(height)]
    }

    pub(super) fn tip(&self) -> &TestBlock {
        self.log.last().unwrap()
    }

    fn base(&self) -> &TestBlock {
        self.at(self.commit_hint.max(self.executed))
    }

    fn apply(&mut self, batch: &Batch) {
        for operation in &batch.operations {
            match operation {
                LogOperation::SetVote(vote) => self.vote = *vote,
                LogOperation::Truncate { from } => self.log.truncate(index(*from)),
                LogOperation::Append(blocks) => {
                    for block in blocks {
                        assert_eq!(block.previous(), self.tip().id.hash, "I15: the log is not a chain");
                        self.log.push(block.clone());
                    }
                }
                LogOperation::CommitHint(height) => self.commit_hint = *height,
                LogOperation::Watermark(watermark) => self.watermark = Some(*watermark),
                LogOperation::Start(count) => self.starts = *count,
                LogOperation::Recover(target) => self.recovering = *target,
                LogOperation::Signed { block, .. } => self.signed = Some(*block),
                LogOperation::Restore(block) => {
                    assert_eq!(block.id, self.at(block.id.height).id, "I5: a repair changes a block");
                    self.corrupt.remove(&block.id.height);
                }
                LogOperation::Remember { .. } => panic!("the engine believes a peer's watermark"),
            }
        }
        self.lock = batch.lock.clone().or(self.lock.take());
        self.certificate = batch.certificate.clone().or(self.certificate.take());
        if let Some(newest) = &batch.certificate
            && let Some(block) = self.log.get(index(newest.block.height))
            && self.membership_certificate.as_ref().is_none_or(|kept| kept.block.height < block.members_since)
        {
            self.membership_certificate = Some(newest.clone());
        }
    }

    /// Goes back to an older copy, but keeps the watermark file.
    pub(super) fn roll_back(&mut self, older: Self) {
        *self = Self { watermark: self.watermark, ..older };
    }

    /// Drops the blocks that are not known to be committed, as a starting node does if they are corrupt.
    pub(super) fn lose_tail(&mut self) {
        let base = self.base().id;
        let tip = self.tip().id;
        if base != tip {
            self.recovering = Some(tip);
            self.log.truncate(index(base.height) + 1);
            self.certificate.take_if(|newest| newest.block.height > base.height);
        }
    }

    pub(super) fn restore(&self, slot: Slot) -> RestoredBft<TestBlock> {
        let base = self.base();
        let state = RestoredState {
            slot,
            incarnation: Incarnation([0; 16]),
            starts: self.starts,
            vote: self.vote,
            terms: Vec::new(),
            base: base.id,
            blocks: self.log[index(base.id.height) + 1..].to_vec(),
            commit_hint: base.id.height,
            configuration: (base.members_since, (*base.members).clone()),
            promises: BTreeMap::new(),
            watermark: self.watermark,
            recovering: self.recovering,
            signed: self.signed.map(|block| (block.term, block)),
            retired: None,
        };
        RestoredBft { state, lock: self.lock.clone(), certificate: self.certificate.clone(), leader: self.tip().leader }
    }
}

#[derive(Default)]
pub(super) struct Disk {
    /// What is certain to survive a crash.
    pub(super) durable: Store,
    /// What the running process reads.
    pub(super) view: Store,
    unsynced: VecDeque<Batch>,
}

impl Disk {
    pub(super) fn submit(&mut self, batch: Batch) {
        self.view.apply(&batch);
        self.unsynced.push_back(batch);
    }

    pub(super) fn sync(&mut self, upto: PersistSeq) {
        let last = self.unsynced.iter().position(|batch| batch.seq == Some(upto)).unwrap();
        self.unsynced.drain(..=last).for_each(|batch| self.durable.apply(&batch));
    }

    pub(super) fn crash(&mut self, surviving: usize) {
        self.unsynced.drain(..).take(surviving).for_each(|batch| self.durable.apply(&batch));
    }
}
