//! `verify --against`: reports the comparison of two chains and writes the evidence. The comparison itself is in
//! `quipu_ledger::verify`.
//!
//! A node is accused only if it signed conflicting statements, with evidence that anyone can check. A longer chain, or
//! blocks that never became final, are not findings.

use std::path::{Path, PathBuf};

use quipu_crypto::id::Height;
use quipu_ledger::block::Block;
use quipu_ledger::evidence::VerifiedEvidence;
use quipu_ledger::verify::{self, AuditFinding, Comparison, DivergentBlock, Level, VerifyOptions, VerifyReport};
use serde_json::{Value, json};

use super::source::ChainLocation;
use super::{finding_json, with_progress};
use crate::error::CliError;
use crate::output::format::time_text;
use crate::output::{Output, atomic_file};
use crate::rpc::queried_node::RemoteAccess;

/// The result of reading two chains together, before the first one has been verified.
pub(super) struct ChainPair<'p> {
    ours: &'p ChainLocation,
    /// The display name of the other chain.
    name: String,
    /// The header-level verification of the other chain.
    report: VerifyReport,
    comparison: Comparison,
}

/// The complete result of a comparison.
pub(super) struct ComparisonReport {
    name: String,
    report: VerifyReport,
    comparison: Comparison,
    /// Set if both chains have final blocks above their last common block.
    conflict: Option<AuditFinding>,
    equivocators: Vec<Equivocator>,
}

/// A node that has signed conflicting statements.
struct Equivocator {
    guilty: VerifiedEvidence,
    /// The evidence file, if `--evidence` was given.
    file: Option<PathBuf>,
}

/// Compares two chains, and verifies the headers of `other`.
pub(super) fn compare<'p>(
    ours: &'p ChainLocation,
    other: &ChainLocation,
    remote_access: &dyn Fn() -> Result<RemoteAccess, CliError>,
    genesis: &Block,
    output: Output,
) -> Result<ChainPair<'p>, CliError> {
    let level = Level::Headers;
    let options = VerifyOptions { level, ..VerifyOptions::default() };
    let (report, comparison) = ours.read(genesis, remote_access, level, |our_blocks| {
        other.read(genesis, remote_access, level, |their_blocks| {
            Ok(with_progress(output, |progress| verify::compare(our_blocks, their_blocks, genesis, options, progress))?)
        })
    })?;
    Ok(ChainPair { ours, name: other.to_string(), report, comparison })
}

impl Equivocator {
    /// Finds the misbehaviour that can be proven to anyone with the genesis, and writes the evidence to `evidence`. The
    /// copy in `dir` may be needed to prove which node had a key.
    fn find_all(
        comparison: &Comparison,
        genesis: &Block,
        dir: Option<&Path>,
        evidence: Option<&Path>,
    ) -> Result<Vec<Self>, CliError> {
        let mut equivocators: Vec<Self> = Vec::new();
        for conflict in &comparison.lies {
            let Some((proof, guilty)) = verify::prove(conflict, genesis, dir) else {
                continue;
            };
            let name = format!("evidence-{}-{}", guilty.slot, guilty.said.code());
            let file = evidence.map(|evidence_dir| evidence_dir.join(name));
            // One piece of evidence per node and kind of misbehaviour is enough.
            if equivocators.iter().any(|earlier| earlier.is_same_offence(&guilty)) {
                continue;
            }
            if let Some(file) = &file {
                atomic_file::write(file, &proof.encode())?;
            }
            equivocators.push(Self { guilty, file });
        }
        Ok(equivocators)
    }

    fn is_same_offence(&self, other: &VerifiedEvidence) -> bool {
        (self.guilty.slot, self.guilty.said.code()) == (other.slot, other.said.code())
    }

    fn json(&self) -> Value {
        json!({
            "slot": self.guilty.slot.to_string(),
            "node": self.guilty.node.node,
            "organisation": self.guilty.node.organisation,
            "lie": self.guilty.said.code(),
            "words": self.guilty.to_string(),
            "evidence": self.file.as_ref().map(|file| file.display().to_string()),
        })
    }
}

impl ComparisonReport {
    /// Completes the comparison with the report on the first chain, and writes any evidence to the directory
    /// `evidence`.
    pub(super) fn new(
        pair: ChainPair<'_>,
        ours: &VerifyReport,
        genesis: &Block,
        evidence: Option<&Path>,
    ) -> Result<Self, CliError> {
        let ChainPair { name, report, comparison, .. } = pair;
        let dir = match pair.ours {
            ChainLocation::Copy(dir) => Some(dir.as_path()),
            ChainLocation::Export(_) | ChainLocation::Archive(_) | ChainLocation::Node(_) => None,
        };
        Ok(Self {
            name,
            conflict: comparison.conflict(ours, &report),
            equivocators: Equivocator::find_all(&comparison, genesis, dir, evidence)?,
            report,
            comparison,
        })
    }

    /// The other source's name and the last block that both chains have, if there is one.
    pub(super) fn common(&self) -> Option<(String, Height)> {
        Some((self.name.clone(), self.comparison.common?))
    }

    /// Fails on the first of: a conflict between the chains, a finding in the other chain, or proven misbehaviour.
    pub(super) fn check(&self) -> Result<(), CliError> {
        let (finding, hint) = match (&self.conflict, self.report.findings.first()) {
            (Some(finding), _) => {
                let hint = "one of the two chains is forged, unless a forced recovery or the restore of an only voter has \
                            discarded its last blocks: compare with the other organisations' copies";
                (finding, hint)
            }
            (None, Some(finding)) => {
                (finding, "the problem is in the other source, not in this copy: compare with a different one")
            }
            (None, None) => {
                return self
                    .equivocators
                    .first()
                    .map_or(Ok(()), |equivocator| Err(self.misbehaviour_error(equivocator)));
            }
        };
        let text = format!("comparing with {} failed: {finding}", self.name);
        Err(CliError::verification("verification_failed", text).hint(hint))
    }

    /// Equivocation is an error regardless of which chain is the real one.
    fn misbehaviour_error(&self, Equivocator { guilty, .. }: &Equivocator) -> CliError {
        let text = format!("comparing with {} revealed misbehaviour: {guilty}", self.name);
        CliError::verification("lie", text)
            .hint("send the evidence to the other organisations; anyone with the genesis can verify it")
    }

    pub(super) fn json(&self) -> Value {
        let side = |first: &Option<DivergentBlock>| {
            first.map(|first| {
                json!({
                    "height": first.id.height.to_string(),
                    "term": first.id.term.to_string(),
                    "hash": first.id.hash.to_string(),
                    "proposer": first.proposer.to_string(),
                    "time": time_text(first.time),
                })
            })
        };
        let findings = self.conflict.iter().chain(&self.report.findings);
        json!({
            "name": self.name,
            "relation": self.relation(),
            "common": self.comparison.common.map(|height| height.to_string()),
            "here": side(&self.comparison.ours),
            "there": side(&self.comparison.theirs),
            "height": self.report.height.to_string(),
            "tip": self.report.tip.to_string(),
            "certified": self.report.certified.map(|height| height.to_string()),
            "liars": self.equivocators.iter().map(Equivocator::json).collect::<Vec<_>>(),
            "findings": findings.map(finding_json).collect::<Vec<_>>(),
        })
    }

    /// How this chain relates to the other one.
    const fn relation(&self) -> &'static str {
        match (&self.comparison.ours, &self.comparison.theirs) {
            (None, None) => "same",
            (None, Some(_)) => "shorter",
            (Some(_), None) => "longer",
            (Some(_), Some(_)) => "fork",
        }
    }

    /// The text that follows the report `ours` on this chain.
    pub(super) fn text(&self, ours: &VerifyReport) -> String {
        let Comparison { common, ours: here, theirs: there, .. } = &self.comparison;
        let common = common.map_or_else(|| "no block".to_owned(), |height| format!("the same up to block {height}"));
        let relation = match (here, there) {
            (None, None) => format!("{common}, where both end"),
            (None, Some(_)) => format!("{common}, where this one ends; it goes on up to block {}", self.report.height),
            (Some(_), None) => format!("{common}, where it ends"),
            (Some(first), Some(_)) => format!("{common}, ANOTHER CHAIN from block {} on", first.id.height),
        };
        let mut text = format!("\nagainst       {}: {relation}", self.name);
        if let (Some(here), Some(there)) = (here, there) {
            text.push_str(&format!("\n  here        {}", describe_branch(here, ours)));
            text.push_str(&format!("\n  there       {}", describe_branch(there, &self.report)));
        }
        for Equivocator { guilty, file } in &self.equivocators {
            text.push_str(&format!("\nproven        {guilty}"));
            let file = file.as_ref().map(|file| file.display().to_string());
            let evidence = file.unwrap_or_else(|| "not written: pass a directory with --evidence".to_owned());
            text.push_str(&format!("\nevidence      {evidence}"));
        }
        for finding in self.conflict.iter().chain(&self.report.findings) {
            text.push_str(&format!("\nfinding       [{}] {}: {finding}", finding.kind, self.name));
        }
        text
    }
}

/// Describes the first block on one side of a fork, and how much of that side is final.
fn describe_branch(first: &DivergentBlock, report: &VerifyReport) -> String {
    let DivergentBlock { id, proposer, time } = first;
    let last = report.certified.max(Some(report.committed));
    let last = last.filter(|last| *last >= id.height);
    let finality = match (last, report.certified) {
        (Some(last), Some(certified)) if certified >= last => format!("certified up to block {last}"),
        (Some(last), _) => format!("reported as final up to block {last}"),
        (None, _) => "none of these blocks is known to be final".to_owned(),
    };
    let time = time_text(*time);
    format!("block {} {} of term {}, proposed by node {proposer} at {time}; {finality}", id.height, id.hash, id.term)
}
