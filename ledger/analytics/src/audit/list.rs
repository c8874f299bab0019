//! The stage `list`: one task for each segment, unless the archive is of another network.

use quipu_archive::{Archive, ArchiveError, SegmentReader};
use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::recorded::ChainContext;
use quipu_ledger::verify::{self, AuditFinding, BlockSource, Level, RawBlock, VerifyOptions};
use serde::{Deserialize, Serialize};

use super::finding::{Finding, Findings};
use super::packet::{COORDINATOR, Output, Packet};
use super::{AuditError, Job};

/// What the names of the segments and the end of the archive tell.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ArchiveSummary {
    /// The number of tasks.
    pub(super) segments: u32,
    /// Whether the shuffle carries all values, and not only their hashes. An application rule can read any value, even
    /// one that is older than the rule.
    pub(super) whole_values: bool,
    /// Why there are no further tasks, unless the archive ends there.
    pub(super) stop: Option<Finding>,
    pub(super) strays: Vec<Finding>,
}

pub(super) fn run(job: &Job, output: &mut Output<'_>) -> Result<(), AuditError> {
    let summary = match &job.archive {
        Ok(archive) => send_tasks(job, archive, output)?,
        Err(finding) => stopped(finding.clone()),
    };
    output.send(COORDINATOR, &Packet::Archive(summary))
}

fn stopped(finding: AuditFinding) -> ArchiveSummary {
    ArchiveSummary { stop: Some(finding.into()), ..ArchiveSummary::default() }
}

fn send_tasks(job: &Job, archive: &Archive, output: &mut Output<'_>) -> Result<ArchiveSummary, AuditError> {
    let listing = archive.list()?;
    // Checked first, so that a wrong genesis file does not cost a whole audit.
    let first = match archive.segment(Height::ZERO).and_then(|segment| segment.block(Height::ZERO)) {
        Err(ArchiveError::Damaged(finding)) => {
            let gap = listing.gaps.first().filter(|gap| gap.height() == Some(Height::ZERO));
            return Ok(stopped(gap.cloned().unwrap_or(finding)));
        }
        read => read?,
    };
    if let Some(finding) = check_genesis(job, first.block())? {
        return Ok(stopped(finding));
    }
    let whole_values = match listing.contiguous().last().map(|entry| ends_with_rules(archive, entry.name.last)) {
        Some(Ok(has_rules)) => has_rules,
        // `map` reports what is wrong with the segment.
        _ => true,
    };
    let mut segments = 0_u32;
    for entry in listing.contiguous() {
        output.send(segments, &Packet::Task(entry.name.first, entry.name.last, whole_values))?;
        segments = segments.saturating_add(1);
    }
    let mut strays = Findings::new(job.options.max_findings);
    strays.extend(listing.strays.into_iter().map(Finding::from));
    Ok(ArchiveSummary {
        segments,
        whole_values,
        stop: listing.gaps.into_iter().next().map(Finding::from),
        strays: strays.into_list(),
    })
}

/// Whether the segment that ends at `last` claims that the chain has ever had application rules. `plan` checks that.
fn ends_with_rules(archive: &Archive, last: Height) -> Result<bool, ArchiveError> {
    let mut reader = SegmentReader::new(archive.segment(last)?)?;
    while !reader.context().is_some_and(has_rules) {
        if reader.next_block()?.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

pub(super) fn has_rules(context: &ChainContext) -> bool {
    context.governance().namespaces_with_rules().next().is_some()
}

/// The verifier's finding about `block` as block 0, if it has one.
pub(super) fn check_genesis(job: &Job, block: &Block) -> Result<Option<AuditFinding>, AuditError> {
    if block.encode() == job.genesis.encode() {
        return Ok(None);
    }
    let options = VerifyOptions { level: Level::Headers, ..VerifyOptions::default() };
    let audit = verify::audit_blocks(&mut OnlyBlock(block), &job.genesis, options, &mut |_| ());
    Ok(audit.map_err(AuditError::Genesis)?.report.findings.into_iter().next())
}

/// A chain of one block.
struct OnlyBlock<'b>(&'b Block);

impl BlockSource for OnlyBlock<'_> {
    fn read(&mut self, height: Height) -> Result<Option<RawBlock>, AuditFinding> {
        Ok(RawBlock::decode(&self.0.encode()).ok().filter(|_| height == Height::ZERO))
    }

    fn count(&self) -> u64 {
        1
    }
}
