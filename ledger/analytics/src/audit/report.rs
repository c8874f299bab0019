//! The stage `report`: sums the state hashes, and puts all findings into the verifier's report.

use quipu_archive::ArchiveError;
use quipu_crypto::lthash::LtHash;
use quipu_ledger::verify::{ChainAudit, FindingKind, Level, VerifyReport};

use super::finding::{Finding, Findings, Stop};
use super::packet::{Balance, Input, MALFORMED, Packet, UNEXPECTED};
use super::plan::Plan;
use super::{AuditError, Job};

pub(super) fn run(job: &Job, input: &mut Input<'_>) -> Result<ChainAudit, AuditError> {
    let plan = Plan::receive(input)?;
    let mut findings = Findings::new(job.options.max_findings);
    let mut balance = plan.sent;
    let mut changes = vec![LtHash::new(); plan.checkpoints.len()];
    for packet in input {
        let Packet::Partial(partial) = packet? else {
            return Err(UNEXPECTED);
        };
        balance.add(partial.balance);
        findings.extend(partial.findings);
        for (sum, change) in changes.iter_mut().zip(&partial.state_changes) {
            sum.combine(&LtHash::from_bytes(change.as_slice().try_into().map_err(|_| MALFORMED)?));
        }
    }
    if balance != Balance::default() {
        return Err(AuditError::Packets("some were lost, doubled or changed"));
    }
    findings.extend(plan.findings.iter().cloned());
    findings.extend(first_wrong_digest(&plan, &changes));
    let mut findings = findings.into_list();
    let mut unchecked = unchecked_notes(&plan);
    match &plan.stop {
        Some(Stop::Finding(finding)) => findings.push(finding.clone()),
        Some(Stop::UpgradeNeeded(level)) if findings.is_empty() => {
            return Err(ArchiveError::UpgradeNeeded(*level).into());
        }
        Some(Stop::UpgradeNeeded(level)) => {
            unchecked.push(format!("later blocks: {}", ArchiveError::UpgradeNeeded(*level)));
        }
        None => findings.extend(plan.strays.iter().cloned().chain(missing_expected_block(job, &plan))),
    }
    findings.truncate(job.options.max_findings.max(1));
    Ok(to_audit(plan, findings, unchecked))
}

/// Compares the state hash with each checkpoint. All later digests inherit a difference, so only the first counts.
fn first_wrong_digest(plan: &Plan, changes: &[LtHash]) -> Option<Finding> {
    let mut state = LtHash::new();
    let (checkpoint, _) = plan.checkpoints.iter().zip(changes).find(|(checkpoint, change)| {
        state.combine(change);
        state.digest() != checkpoint.digest
    })?;
    let detail = format!(
        "its state digest for height {} differs from the state that the recorded outcomes give",
        checkpoint.executed
    );
    Some(Finding::wrong_executed(checkpoint.header, detail))
}

fn missing_expected_block(job: &Job, plan: &Plan) -> Option<Finding> {
    let tip = plan.end?.height;
    let (expected, _) = job.options.expect.filter(|(expected, _)| *expected > tip)?;
    let detail = format!("the copy ends at block {tip}, but block {expected} was expected");
    Some(Finding::at(tip.next(), FindingKind::Cut.code(), detail))
}

fn unchecked_notes(plan: &Plan) -> Vec<String> {
    let compared = match plan.checkpoints.as_slice() {
        [] => "none was compared".to_owned(),
        [only] => format!("only the one for height {} was compared", only.executed),
        all @ [.., last] => format!("only {} were compared, the last for height {}", all.len(), last.executed),
    };
    vec![
        "the state roots in the headers, on which state proofs rest; `quipu verify` checks them".to_owned(),
        format!("most state digests in the headers: {compared}; `quipu verify` checks all"),
    ]
}

fn to_audit(plan: Plan, findings: Vec<Finding>, unchecked: Vec<String>) -> ChainAudit {
    let (height, tip) = plan.end.map(|end| (end.height, end.hash)).unwrap_or_default();
    let mut audit = ChainAudit::from(VerifyReport {
        level: Level::Replay,
        height,
        tip,
        transactions: plan.transactions,
        resumed: Default::default(),
        executed: height,
        committed: height,
        certified: plan.certified,
        recoveries: plan.recoveries.into_iter().map(|recovery| recovery.0).collect(),
        findings: findings.into_iter().map(Into::into).collect(),
        // In a network without certificates, `verify` counts no block as taken on trust either.
        on_trust: plan.end.filter(|end| end.has_certificates).map_or(0, |_| plan.on_trust),
        partial: false,
        unchecked,
    });
    audit.protocol_level = plan.end.map(|end| end.level);
    audit.is_shard = plan.end.is_some_and(|end| end.is_shard);
    audit
}
