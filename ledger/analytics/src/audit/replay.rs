//! The stage `replay`: executes the blocks that `map` could not settle, with the values that `reduce` has found.

mod known_state;

use quipu_archive::{ArchiveError, Segment, SegmentReader, wrong_results_chain};
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

pub(super) use self::known_state::KnownState;
use super::finding::{Finding, Findings};
use super::packet::{self, COORDINATOR, Input, Output, Packet, Partial};
use super::plan::Plan;
use super::row::{self, BlockFacts, BlockInput};
use super::{AuditError, Job};

pub(super) fn run(job: &Job, input: &mut Input<'_>, output: &mut Output<'_>) -> Result<(), AuditError> {
    let plan = Plan::receive(input)?;
    let mut sorter = job.sorter();
    let balance = packet::receive_rows(input, &mut sorter)?;
    let mut replayer = Replayer {
        job,
        plan: &plan,
        reader: None,
        findings: Findings::new(job.options.max_findings),
    };
    let mut current: Option<(Height, Inputs)> = None;
    for row in sorter.finish().map_err(AuditError::Scratch)? {
        let (key, value) = row.map_err(AuditError::Scratch)?;
        let height = row::input_height(&key)?;
        if let Some((finished, inputs)) = current.take_if(|(previous, _)| *previous != height) {
            replayer.check(finished, &inputs)?;
        }
        let (_, inputs) = current.get_or_insert_with(|| (height, Inputs::default()));
        inputs.add(packet::decode(&value)?);
    }
    current.map_or(Ok(()), |(height, inputs)| replayer.check(height, &inputs))?;
    let partial = Partial {
        balance,
        findings: replayer.findings.into_list(),
        ..Partial::default()
    };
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

struct Replayer<'r> {
    job: &'r Job,
    plan: &'r Plan,
    /// The segment of the block that was executed last.
    reader: Option<SegmentReader>,
    findings: Findings,
}

impl Replayer<'_> {
    fn check(&mut self, height: Height, inputs: &Inputs) -> Result<(), AuditError> {
        let facts = inputs.facts.as_ref();
        let facts = facts.ok_or(AuditError::Packets("some rows of a block are missing"))?;
        if inputs.fetched.iter().any(|hash| *hash != facts.hash) {
            return Err(AuditError::Changed(height));
        }
        for (header, results_chain) in &inputs.committed {
            // A header beyond the valid part of the chain may be from another chain.
            if self.plan.covers(*header) && *results_chain != facts.results_chain {
                self.findings.extend([wrong_results_chain(*header, height).into()]);
            }
        }
        if self.findings.is_full() || (facts.is_settled && inputs.state.seen.is_empty()) {
            return Ok(());
        }
        // `map` has read the same blocks without a finding.
        let changed = |error| match error {
            AuditError::Archive(ArchiveError::Damaged(_)) => AuditError::Changed(height),
            other => other,
        };
        if let Some(detail) = self.execute(height, facts, &inputs.state).map_err(changed)? {
            let header = self.first_commitment(height).map_err(changed)?;
            self.findings.extend([Finding::false_outcome(header, height, detail)]);
        }
        Ok(())
    }

    /// Reads the block again and executes it. Returns the description of a false outcome, if it has one.
    fn execute(
        &mut self,
        height: Height,
        facts: &BlockFacts,
        state: &KnownState,
    ) -> Result<Option<String>, AuditError> {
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
            let after = after.ok_or(AuditError::Changed(height))?;
            let governance = before.as_ref().unwrap_or(after).governance();
            return Ok(state.first_false_outcome(&recorded, after.tip().membership(), governance));
        }
    }

    /// The first header that commits to the outcomes of the block at `height`, or else the last valid block. The
    /// verifier reports a false outcome at the same height.
    fn first_commitment(&self, height: Height) -> Result<Height, AuditError> {
        let (mut at, mut segment) = (height, None::<Segment>);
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
