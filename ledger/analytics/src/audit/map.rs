//! The stage `map`: checks one segment against the chain rules, starting from the context that the segment claims.

mod batch;
mod emit;

use quipu_archive::{ArchiveError, SegmentReader};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::block::{Block, Items};
use quipu_ledger::governance::Level;
use quipu_ledger::membership::MembershipRecord;
use quipu_ledger::recorded::ChainContext;
use quipu_ledger::recovery::RecoverySummary;
use quipu_ledger::verify::FindingKind;
use serde::{Deserialize, Serialize};

use self::batch::{Batch, Batches, MappedBlock};
use super::finding::{Finding, Stop};
use super::packet::{Balance, COORDINATOR, Input, Output, Packet, UNEXPECTED};
use super::row::{BlockInput, Events};
use super::{AuditError, Job, list, pipeline};

/// What `plan` needs of a segment.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct SegmentSummary {
    pub(super) first: Height,
    pub(super) last: Height,
    pub(super) partitions: u16,
    /// The digest of the context that the segment claims to start from, if that could be read.
    pub(super) start: Option<Hash>,
    /// The last valid block, if the segment has one.
    pub(super) end: Option<ValidEnd>,
    pub(super) transactions: u64,
    /// The newest block that a certificate in the segment proves final.
    pub(super) certified: Option<Height>,
    /// The blocks with transactions above that one.
    pub(super) uncertified: Vec<Height>,
    /// The newest state digest that a header of the segment introduces.
    pub(super) checkpoint: Option<Checkpoint>,
    /// The number of packets with probes that were sent for the segment, one for each block that has any.
    pub(super) probe_packets: u64,
    pub(super) recoveries: Vec<Recovery>,
    /// The findings that do not end the chain.
    pub(super) findings: Vec<Finding>,
    pub(super) stop: Option<Stop>,
    pub(super) sent: Balance,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct ValidEnd {
    pub(super) height: Height,
    pub(super) hash: Hash,
    /// The digest of the context after the block.
    pub(super) context: Hash,
    pub(super) level: Level,
    pub(super) is_shard: bool,
    pub(super) has_rules: bool,
    /// Whether the network makes certificates.
    pub(super) has_certificates: bool,
}

/// A state digest in a header.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Checkpoint {
    /// The block after which the state has this digest.
    pub(super) executed: Height,
    pub(super) digest: Hash,
    /// The first header that says so.
    pub(super) header: Height,
}

/// The encoding of a [`RecoverySummary`].
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Recovery(#[serde(with = "RecoveryFields")] pub(super) RecoverySummary);

#[derive(Serialize, Deserialize)]
#[serde(remote = "RecoverySummary")]
struct RecoveryFields {
    height: Height,
    time: TimeMs,
    survivor: String,
    organisations: Vec<String>,
    certified: Height,
}

pub(super) fn run(job: &Job, input: &mut Input<'_>, output: &mut Output<'_>) -> Result<(), AuditError> {
    for packet in input {
        let Packet::Task(first, last, whole_values) = packet? else {
            return Err(UNEXPECTED);
        };
        let mut mapper = Mapper {
            job,
            output,
            context: None,
            summary: SegmentSummary { first, last, partitions: job.partitions.get(), ..SegmentSummary::default() },
        };
        let ended = mapper.map_segment(whole_values);
        let mut summary = mapper.summary;
        summary.stop = match ended {
            Ok(()) => None,
            Err(Ended::Invalid(stop)) => Some(stop),
            Err(Ended::Failed(error)) => return Err(error),
        };
        // Flushed for each segment, so that the packets do not depend on which tasks run together.
        summary.sent = output.flush()?;
        output.send(COORDINATOR, &Packet::Segment(Box::new(summary)))?;
    }
    Ok(())
}

/// Why the map of a segment ends early.
enum Ended {
    Invalid(Stop),
    Failed(AuditError),
}

impl From<Finding> for Ended {
    fn from(finding: Finding) -> Self {
        Self::Invalid(Stop::Finding(finding))
    }
}

impl From<AuditError> for Ended {
    fn from(error: AuditError) -> Self {
        Self::Failed(error)
    }
}

impl From<ArchiveError> for Ended {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Damaged(finding) => Finding::from(finding).into(),
            // Only `plan` knows whether the segment belongs to the chain.
            ArchiveError::UpgradeNeeded(level) => Self::Invalid(Stop::UpgradeNeeded(level)),
            other => Self::Failed(other.into()),
        }
    }
}

struct Mapper<'m, 'o> {
    job: &'m Job,
    output: &'m mut Output<'o>,
    /// The context after the last valid block.
    context: Option<ChainContext>,
    summary: SegmentSummary,
}

impl Mapper<'_, '_> {
    fn map_segment(&mut self, whole_values: bool) -> Result<(), Ended> {
        let mut reader = SegmentReader::new(self.job.archive()?.segment(self.summary.last)?)?;
        self.context = reader.context().cloned();
        self.summary.start = self.context.as_ref().map(ChainContext::digest);
        let batches = Batches::new(self.job, &mut reader, self.summary.last)?;
        pipeline::run(batches, |batch| batch.map(whole_values), |batch| self.accept(batch))?;
        if reader.certificate().is_some() {
            self.on_certified(Some(self.summary.last));
        }
        Ok(())
    }

    /// Sends the rows of the next batch, and adds its blocks to the summary.
    fn accept(&mut self, batch: Batch<MappedBlock>) -> Result<(), Ended> {
        for mut mapped in batch.blocks {
            if !mapped.probes.is_empty() {
                let probes = mapped.probes.into_iter().map(|name| (mapped.after.height(), name));
                self.output.send(COORDINATOR, &Packet::Probes(probes.collect()))?;
                self.summary.probe_packets = self.summary.probe_packets.saturating_add(1);
            }
            self.note_commitment(&mapped.block, &mut mapped.events);
            mapped.events.send(self.output)?;
            self.note_valid(&mapped.block, mapped.after, mapped.digest);
        }
        let Some((ended, events)) = batch.ended else {
            return Ok(());
        };
        events.send(self.output)?;
        Err(ended)
    }

    /// Handles a header that commits to a new height. The reader has compared its results chain, unless that height is
    /// in an earlier segment.
    fn note_commitment(&mut self, block: &Block, events: &mut Events) {
        let height = block.header().height;
        let executed = block.header().executed;
        let parent = self.context.as_ref().map(|before| before.tip().header().executed);
        if parent.is_none_or(|parent| parent.height == executed.height) {
            return;
        }
        self.summary.checkpoint =
            Some(Checkpoint { executed: executed.height, digest: executed.state_digest, header: height });
        if executed.height.next() < self.summary.first {
            let committed = BlockInput::Committed(height, executed.results_chain);
            emit::input(events, executed.height, &committed);
        }
    }

    fn note_valid(&mut self, block: &Block, after: ChainContext, digest: Hash) {
        let height = block.header().height;
        let hash = block.hash();
        if let Some((_, expected)) = self.job.options.expect.filter(|expect| expect.0 == height && expect.1 != hash) {
            let detail = format!("block {expected} was expected, the copy has {hash}");
            let finding = Finding::at(height, FindingKind::UnexpectedBlock.code(), detail);
            self.summary.findings.push(finding);
        }
        if block.header().has_transactions() {
            let count = block.header().item_count.into();
            self.summary.transactions = self.summary.transactions.saturating_add(count);
            self.summary.uncertified.push(height);
        }
        self.on_certified(block.body().certificate.as_ref().map(|carried| carried.height));
        if let Items::Membership(record) = &block.body().items
            && let MembershipRecord::Final { certificate, .. } = record.as_ref()
        {
            self.on_certified(Some(certificate.height));
        }
        self.summary.recoveries.extend(RecoverySummary::of(block).map(Recovery));
        self.summary.end = Some(ValidEnd {
            height,
            hash,
            context: digest,
            level: after.governance().level(),
            is_shard: after.governance().is_shard(),
            has_rules: list::has_rules(&after),
            has_certificates: after.tip().membership().parameters.certificates,
        });
        self.context = Some(after);
    }

    fn on_certified(&mut self, height: Option<Height>) {
        let certified = self.summary.certified.max(height);
        self.summary.uncertified.retain(|height| Some(*height) > certified);
        self.summary.certified = certified;
    }
}
