//! The pipeline that decodes blocks and checks their signatures on all cores, and returns them in order.
//!
//! Read-ahead is bounded, so memory use does not grow with the chain. Errors are reported in block order, not when they
//! are found. The caller checks all rules that depend on earlier blocks.

use std::collections::VecDeque;
use std::sync::Arc;

use quipu_crypto::id::Height;

use super::report::{AuditFinding, FindingLocation, Level, VerifyError};
use super::source::{BlockSource, DecodedBlock, PackedBlock};
use super::threads::{TaskHandle, VerifyPool};
use crate::chain::block::{Block, BlockKind};
use crate::chain::certificate::Certificate;
use crate::chain::membership::Membership;
use crate::chain::rules::{ChainTip, ProposerSignatures, signatures};

/// A job is full at this many bytes: about two thousand small transactions, or one batch of signatures.
const JOB_BYTES: usize = 512 * 1024;
/// A job is also full at this many blocks.
const JOB_BLOCKS: usize = 1024;

/// Reads ahead from a source, and prepares its blocks on a thread pool.
pub(super) struct BlockPipeline {
    level: Level,
    threads: VerifyPool,
    /// An earlier run has checked the transaction signatures up to this height.
    checked: Height,
    /// The next height to be read.
    next: Height,
    /// The jobs in flight, oldest first.
    in_flight: VecDeque<TaskHandle<DecodeJob>>,
    max_in_flight: usize,
    ended: bool,
    /// The finding with which the source ended, if any.
    source_finding: Option<AuditFinding>,
}

/// Consecutive blocks that one thread decodes and checks.
pub(super) struct DecodeJob {
    level: Level,
    checked: Height,
    first: Height,
    packed: Vec<PackedBlock>,
    /// The membership in force when the job was created, followed by the height of its block.
    membership: Arc<Membership>,
    membership_height: Height,
    /// The decoded blocks in order, up to the first that cannot be decoded.
    pub(super) prepared: Vec<Result<PreparedBlock, AuditFinding>>,
}

/// A decoded block with the results of its signature checks.
pub(super) struct PreparedBlock {
    pub(super) decoded: DecodedBlock,
    /// The block's own certificate, not yet verified.
    pub(super) certificate: Option<Certificate>,
    /// The height of the membership under which the proposer's signature was verified, or `None` if it was not.
    pub(super) signed_under: Option<Height>,
    /// The finding for the block's first invalid transaction, if any.
    pub(super) invalid_transaction: Option<AuditFinding>,
}

impl BlockPipeline {
    /// Starts at block 1. Transaction signatures are skipped up to height `checked`.
    pub(super) fn new(level: Level, checked: Height, threads: VerifyPool) -> Self {
        Self {
            level,
            max_in_flight: threads.count().saturating_mul(2).saturating_add(2),
            threads,
            checked,
            next: Height::ZERO.next(),
            in_flight: VecDeque::new(),
            ended: false,
            source_finding: None,
        }
    }

    /// Returns the next finished job, or `None` once the source has ended. `tip` is the last validated block.
    pub(super) fn next(
        &mut self,
        source: &mut dyn BlockSource,
        tip: &ChainTip,
    ) -> Result<Option<DecodeJob>, VerifyError> {
        while !self.ended && self.in_flight.len() < self.max_in_flight {
            self.submit_job(source, tip);
        }
        self.in_flight.pop_front().map(TaskHandle::join).transpose()
    }

    /// The height above the last block, and the source's finding at that height, if any.
    pub(super) fn end(self) -> (Height, Option<AuditFinding>) {
        (self.next, self.source_finding)
    }

    fn submit_job(&mut self, source: &mut dyn BlockSource, tip: &ChainTip) {
        let mut job = DecodeJob {
            level: self.level,
            checked: self.checked,
            first: self.next,
            packed: Vec::new(),
            membership: Arc::clone(tip.membership()),
            membership_height: tip.membership_height(),
            prepared: Vec::new(),
        };
        let mut bytes = 0_usize;
        while bytes < JOB_BYTES && job.packed.len() < JOB_BLOCKS && !self.ended {
            match source.read_packed(self.next) {
                Ok(Some(packed)) => {
                    bytes = bytes.saturating_add(packed.size());
                    job.packed.push(packed);
                    self.next = self.next.next();
                }
                Ok(None) => self.ended = true,
                Err(finding) => {
                    self.ended = true;
                    self.source_finding = Some(finding);
                }
            }
        }
        if job.packed.is_empty() {
            return;
        }
        self.in_flight.push_back(self.threads.spawn(|| job.run()));
    }
}

impl DecodeJob {
    /// Decodes the blocks, and checks the signatures that can be checked without the rest of the chain.
    fn run(mut self) -> Self {
        let mut height = self.first;
        for packed in std::mem::take(&mut self.packed) {
            let prepared = self.decode_block(packed, height);
            let readable = prepared.is_ok();
            self.prepared.push(prepared);
            if !readable {
                break;
            }
            height = height.next();
        }
        self.check_proposers();
        self.check_transactions();
        self
    }

    fn decode_block(&self, packed: PackedBlock, height: Height) -> Result<PreparedBlock, AuditFinding> {
        let (certificate, decoded) = match packed {
            PackedBlock::Decoded(block, certificate)
                if self.level != Level::Headers && block.header().height == height =>
            {
                (certificate, DecodedBlock::Whole(block))
            }
            packed => {
                let mut raw = packed.unpack(height)?;
                if self.level == Level::Headers && raw.is_of_transactions() {
                    raw.body = None;
                }
                (raw.certificate.take(), raw.decode_at(height)?)
            }
        };
        Ok(PreparedBlock { decoded, certificate, signed_under: None, invalid_transaction: None })
    }

    /// Checks the proposer signatures made under the job's membership. The keys of later memberships are not known yet.
    fn check_proposers(&mut self) {
        let mut batch = ProposerSignatures::default();
        let mut batched = Vec::new();
        for prepared in self.prepared.iter_mut().flatten() {
            let (header, hash, signature) = match &prepared.decoded {
                DecodedBlock::Whole(block) => (block.header(), block.hash(), block.signature().copied()),
                // A later certificate may make this check unnecessary.
                DecodedBlock::Header { .. } if self.level == Level::Headers => continue,
                DecodedBlock::Header { header, hash, signature } => (header.as_ref(), *hash, *signature),
            };
            let has_keys = header.kind != BlockKind::Membership && header.membership == self.membership_height;
            // Check this even in a resumed range: a block's hash covers its transactions, but not the proposer's
            // signature.
            if has_keys && batch.push(&self.membership, header, hash, signature).is_ok() {
                batched.push(&mut prepared.signed_under);
            }
        }
        // If the batch fails, each signature is checked again when its block is validated.
        if batch.check().is_ok() {
            for signed_under in batched {
                *signed_under = Some(self.membership_height);
            }
        }
    }

    fn check_transactions(&mut self) {
        let unchecked = self.prepared.iter().flatten().filter_map(|prepared| match &prepared.decoded {
            DecodedBlock::Whole(block) => Some(block).filter(|block| block.header().height > self.checked),
            DecodedBlock::Header { .. } => None,
        });
        let Err(invalid) = signatures::check(&unchecked.collect::<Vec<&Block>>()) else {
            return;
        };
        let mut blocks = self.prepared.iter_mut().flatten();
        if let Some(prepared) = blocks.find(|prepared| prepared.decoded.header().height == invalid.height) {
            prepared.invalid_transaction = Some(AuditFinding {
                place: FindingLocation::Height(invalid.height),
                kind: invalid.fault.code(),
                detail: format!("transaction {} ({}): {}", invalid.position, invalid.id, invalid.fault),
            });
        }
    }
}
