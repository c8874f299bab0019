//! The result of verifying one chain, as JSON and as text.

use quipu_crypto::id::Height;
use quipu_ledger::governance;
use quipu_ledger::verify::{self, AuditFinding, ChainAudit, Level};
use serde::Serialize;
use serde_json::Value;

use crate::commands::audit::sharded_source::shard_line;
use crate::output::format::{to_json, with_fields};
use crate::output::text::counted;
use crate::rpc::recoveries;

#[derive(Serialize)]
struct ReportView<'a> {
    ok: bool,
    level: &'static str,
    protocol_level: Option<String>,
    resumed: String,
    height: String,
    transactions: String,
    tip: String,
    executed: String,
    not_executed: String,
    committed: String,
    certified: Option<String>,
    recoveries: Value,
    not_certified: String,
    not_committed: String,
    on_trust: String,
    is_shard: bool,
    partial: bool,
    unchecked: &'a [String],
    findings: Vec<Value>,
}

/// The JSON form of a report.
pub(crate) fn report_json(audit: &ChainAudit) -> Value {
    let report = &audit.report;
    to_json(ReportView {
        ok: report.ok(),
        level: report.level.name(),
        protocol_level: audit.protocol_level.map(|level| level.to_string()),
        resumed: report.resumed.to_string(),
        height: report.height.to_string(),
        transactions: report.transactions.to_string(),
        tip: report.tip.to_string(),
        executed: report.executed.to_string(),
        not_executed: report.not_executed().to_string(),
        committed: report.committed.to_string(),
        certified: report.certified.map(|height| height.to_string()),
        recoveries: recoveries::to_json(&report.recoveries),
        not_certified: report.not_certified().to_string(),
        not_committed: report.not_committed().to_string(),
        on_trust: report.on_trust.to_string(),
        is_shard: audit.is_shard,
        partial: report.partial,
        unchecked: &report.unchecked,
        findings: report.findings.iter().map(finding_json).collect(),
    })
}

#[derive(Serialize)]
struct FindingView<'a> {
    kind: &'a str,
    detail: &'a str,
}

pub(crate) fn finding_json(finding: &AuditFinding) -> Value {
    let json = to_json(FindingView { kind: finding.kind, detail: &finding.detail });
    match &finding.place {
        verify::FindingLocation::Height(height) => with_fields(json, [("height", to_json(height.to_string()))]),
        verify::FindingLocation::Key(key) => with_fields(json, [("key", to_json(key))]),
        verify::FindingLocation::File(name) => with_fields(json, [("file", to_json(name))]),
        verify::FindingLocation::Copy => json,
    }
}

/// The text form of a report.
pub(crate) fn report_text(audit: &ChainAudit) -> String {
    let report = &audit.report;
    let certified = report.certified.map_or_else(|| "none".to_owned(), |height| height.to_string());
    let mut text = format!(
        "verified      {}\ntip           {} {}\ntransactions  {}\nexecuted      {}\ncertified     {certified} \
         ({} not certified)",
        match report.ok() {
            true if report.partial => "in part",
            true => "ok",
            false => "NOT OK",
        },
        report.height,
        report.tip,
        report.transactions,
        report.executed,
        counted(report.not_certified(), "block"),
    );
    if report.on_trust > 0 {
        text.push_str(&format!(
            "\non trust      {} of these have transactions, and only their proposers have signed them so far",
            report.on_trust
        ));
    }
    if let Some(level) = audit.protocol_level.filter(|level| *level > governance::Level::INITIAL) {
        text.push_str(&format!("\nprotocol      level {level}"));
    }
    text.push_str(shard_line(audit.is_shard));
    text.push_str(&recoveries::lines(&report.recoveries));
    if report.level != Level::Replay {
        text.push_str(&format!("\nlevel         {}", report.level.name()));
    }
    if report.resumed > Height::ZERO {
        text.push_str(&format!("\nresumed       blocks up to {} were checked by an earlier run", report.resumed));
    }
    if report.level == Level::Replay && report.not_executed() > 0 {
        text.push_str(&format!(
            "\nstate         checked up to block {}; {} above it checked without results",
            report.executed,
            counted(report.not_executed(), "block"),
        ));
    }
    if report.not_committed() > 0 {
        let open = counted(report.not_committed(), "block");
        text.push_str(&format!("\nnot final     this copy does not show the commit of its last {open}"));
    }
    for open in &report.unchecked {
        text.push_str(&format!("\nnot checked   {open}"));
    }
    for finding in &report.findings {
        text.push_str(&format!("\nfinding       [{}] {finding}", finding.kind));
    }
    text
}
