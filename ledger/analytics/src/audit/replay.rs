//! The stage `replay`: executes the blocks that `map` could not settle, with the values that `reduce` has found.

mod known_state;

use std::cell::Cell;
use std::iter::Peekable;
use std::sync::Arc;

use quipu_archive::{ArchiveError, Segment, SegmentReader, wrong_results_chain};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::execute::RuleCache;
use quipu_ledger::recorded::{ChainContext, RecordedBlock};

pub(super) use self::known_state::KnownState;
use super::finding::{Finding, Findings};
use super::packet::{self, COORDINATOR, Input, Output, Packet, Partial};
use super::plan::Plan;
use super::row::{self, BlockFacts, BlockInput};
use super::sorter::SortedRows;
use super::{AuditError, Job, pipeline};

pub(super) fn run(job: &Job, input: &mut Input<'_>, output: &mut Output<'_>) -> Result<(), AuditError> {
    let plan = Plan::receive(input)?;
    let mut sorter = job.sorter();
    let balance = packet::receive_rows(input, &mut sorter)?;
    let mut blocks = Blocks {
        job,
        plan: &plan,
        rows: sorter.finish().map_err(AuditError::Scratch)?.peekable(),
        reader: None,
        has_failed: false,
        rule_cache: Arc::default(),
    };
    let mut replayer = Replayer { job, plan: &plan, findings: Findings::new(job.options.max_findings) };
    let is_full = Cell::new(false);
    let prepared = std::iter::from_fn(|| blocks.prepare_next(is_full.get()).transpose());
    let execute = |step: Result<_, AuditError>| step.map(Step::execute);
    pipeline::run(prepared, execute, |step| replayer.record(step?).map(|()| is_full.set(replayer.findings.is_full())))?;
    let partial = Partial { balance, findings: replayer.findings.into_list(), ..Partial::default() };
    output.send(COORDINATOR, &Packet::Partial(partial))
}

/// All rows of one block.
#[derive(Default)]
struct Inputs {
    facts: Option<BlockFacts>,
    /// Up to two different hashes, which suffice to notice a wrong one.
    fetched: Vec<Hash>,
    committed: Vec<(Height, Hash)>,
    state: KnownState,
}

impl Inputs {
    fn add(&mut self, input: BlockInput) {
        match input {
            BlockInput::Facts(facts) => self.facts = Some(facts),
            BlockInput::Fetched(hash) if self.fetched.len() > 1 || self.fetched.contains(&hash) => {}
            BlockInput::Fetched(hash) => self.fetched.push(hash),
            BlockInput::Committed(header, results_chain) => self.committed.push((header, results_chain)),
            BlockInput::Value(key, value) => drop(self.state.values.insert(key, value)),
            BlockInput::Seen(id) => drop(self.state.seen.insert(id)),
            BlockInput::InUse(prefix) => drop(self.state.in_use.insert(prefix)),
        }
    }
}

/// The replay of one block. `T` is first an [`Execution`], and then the description of a false outcome.
struct Step<T> {
    height: Height,
    wrong_commitments: Vec<Finding>,
    /// `None` if there is nothing to execute, or nothing to report. An error in reading the block counts only if
    /// the earlier blocks leave room for a finding, so that reading ahead does not change the result.
    execution: Option<Result<T, AuditError>>,
}

/// All that is needed to execute a block.
struct Execution {
    recorded: RecordedBlock,
    before: Option<ChainContext>,
    after: ChainContext,
    state: KnownState,
}

impl Step<Execution> {
    fn execute(self) -> Step<String> {
        let execute = |block: Execution| {
            let governance = block.before.as_ref().unwrap_or(&block.after).governance();
            block.state.first_false_outcome(&block.recorded, block.after.tip().membership(), governance)
        };
        Step {
            height: self.height,
            wrong_commitments: self.wrong_commitments,
            execution: self.execution.and_then(|read| read.map(execute).transpose()),
        }
    }
}

/// Joins the sorted rows with the blocks of the archive.
struct Blocks<'b> {
    job: &'b Job,
    plan: &'b Plan,
    rows: Peekable<SortedRows>,
    /// The segment of the block that was read last.
    reader: Option<SegmentReader>,
    /// Reading ends at the first error, because each further attempt could wait for storage that is down.
    has_failed: bool,
    rule_cache: Arc<RuleCache>,
}

impl Blocks<'_> {
    /// Takes the rows of the next block, and reads the block unless it is settled or `skips_execution` is set.
    fn prepare_next(&mut self, skips_execution: bool) -> Result<Option<Step<Execution>>, AuditError> {
        let Some((key, value)) = self.rows.next().transpose().map_err(AuditError::Scratch)? else {
            return Ok(None);
        };
        let height = row::input_height(&key)?;
        let mut inputs = Inputs::default();
        inputs.state.rule_cache = Some(Arc::clone(&self.rule_cache));
        inputs.state.lacks_values = self.plan.lacks_values;
        inputs.add(packet::decode(&value)?);
        while let Some(row) = self.rows.next_if(|row| !matches!(row, Ok((next, _)) if *next != key)) {
            inputs.add(packet::decode(&row.map_err(AuditError::Scratch)?.1)?);
        }
        let facts = inputs.facts.ok_or(AuditError::Packets("some rows of a block are missing"))?;
        if inputs.fetched.iter().any(|hash| *hash != facts.hash) {
            return Err(AuditError::Changed(height));
        }
        // A header beyond the valid part of the chain may be from another chain.
        let committed = inputs.committed.into_iter();
        let wrong = committed.filter(|(header, chain)| self.plan.covers(*header) && *chain != facts.results_chain);
        let wrong_commitments = wrong.map(|(header, _)| wrong_results_chain(header, height).into()).collect();
        let is_skipped = skips_execution || self.has_failed || (facts.is_settled && inputs.state.seen.is_empty());
        let execution = (!is_skipped).then(|| self.read(height, &facts, inputs.state));
        let execution = execution.map(|read| read.map_err(|error| changed(error, height)));
        self.has_failed |= matches!(execution, Some(Err(_)));
        Ok(Some(Step { height, wrong_commitments, execution }))
    }

    /// Reads the block again, and checks that it is the one that `map` has seen.
    fn read(&mut self, height: Height, facts: &BlockFacts, state: KnownState) -> Result<Execution, AuditError> {
        let reader = match &mut self.reader {
            Some(reader) if height <= reader.segment().name().last => reader,
            reader => reader.insert(SegmentReader::new(self.job.archive()?.segment(height)?)?),
        };
        loop {
            let before = reader.context().cloned();
            let recorded = reader.next_block()?.ok_or(AuditError::Changed(height))?;
            if recorded.height() < height {
                continue;
            }
            let after = reader.context().filter(|after| after.digest() == facts.context);
            let after = after.ok_or(AuditError::Changed(height))?.clone();
            return Ok(Execution { recorded, before, after, state });
        }
    }
}

/// Collects the findings, in the order of the blocks.
struct Replayer<'r> {
    job: &'r Job,
    plan: &'r Plan,
    findings: Findings,
}

impl Replayer<'_> {
    fn record(&mut self, step: Step<String>) -> Result<(), AuditError> {
        self.findings.extend(step.wrong_commitments);
        if let Some(detail) = step.execution.filter(|_| !self.findings.is_full()).transpose()? {
            let header = self.first_commitment(step.height).map_err(|error| changed(error, step.height))?;
            self.findings.extend([Finding::false_outcome(header, step.height, detail)]);
        }
        Ok(())
    }

    /// The first header that commits to the outcomes of the block at `height`, or else the last valid block. The
    /// verifier reports a false outcome at the same height.
    fn first_commitment(&self, height: Height) -> Result<Height, AuditError> {
        let mut at = height;
        let mut segment = None::<Segment>;
        while self.plan.covers(at.next()) {
            at = at.next();
            let open = match &mut segment {
                Some(open) if at <= open.name().last => open,
                segment => segment.insert(self.job.archive()?.segment(at)?),
            };
            if open.block(at)?.block().header().executed.height >= height {
                break;
            }
        }
        Ok(at)
    }
}

/// Turns damage into a change of the archive, because `map` has read the same blocks without a finding.
fn changed(error: AuditError, height: Height) -> AuditError {
    match error {
        AuditError::Archive(ArchiveError::Damaged(_)) => AuditError::Changed(height),
        other => other,
    }
}
