//! Prints what the check of an import's input has found.

use quipu_ledger::display::{self, quoted};
use quipu_records::{ImportEntry, ImportReport};
use serde_json::{Value, json};

use crate::output::format::{bytes_json, with_fields};

/// Characters shown of a key or value in text output.
const SHOWN_CHARS: usize = 200;

/// Adds the counts and findings to a JSON object.
pub(super) fn add_to(report: &ImportReport, object: Value) -> Value {
    let fields = [
        ("records", json!(report.records.to_string())),
        ("distinct_keys", json!(report.distinct_keys.to_string())),
        ("notes", json!(report.findings.notes())),
        ("warnings", json!(report.findings.warnings())),
    ];
    with_fields(object, fields)
}

pub(super) fn json(report: &ImportReport) -> Value {
    let record = |entry: &ImportEntry| {
        let key = bytes_json(&entry.key);
        let value = bytes_json(&entry.value);
        json!({"line": entry.line.to_string(), "key": key, "value": value})
    };
    add_to(
        report,
        json!({
            "dry_run": true,
            "detected": report.detected.iter().cloned().collect::<Value>(),
            "first": report.first.iter().map(record).collect::<Value>(),
            "last": report.last.iter().map(record).collect::<Value>(),
        }),
    )
}

pub(super) fn text(report: &ImportReport) -> String {
    let mut lines = Vec::new();
    let mut add = |name: &str, value: String| lines.push(format!("{name:<16} {value}"));
    for (name, value) in &report.detected {
        let text = match value {
            Value::String(text) if *name == "delimiter" => quoted(text),
            Value::String(text) => text.clone(),
            Value::Bool(present) => (if *present { "yes" } else { "no" }).to_owned(),
            list => shortened(list.to_string().as_bytes()),
        };
        add(&name.replace('_', " "), text);
    }
    add("records", report.records.to_string());
    add("distinct keys", report.distinct_keys.to_string());
    let count = usize::try_from(report.records).unwrap_or(usize::MAX);
    let overlap = report.first.len().saturating_add(report.last.len()).saturating_sub(count);
    let records = report.first.iter().chain(report.last.iter().skip(overlap));
    for (index, ImportEntry { line, key, value }) in records.enumerate() {
        if index == ImportReport::SHOWN_RECORDS && count > 2 * ImportReport::SHOWN_RECORDS {
            add("...", format!("{} more", count.saturating_sub(2 * ImportReport::SHOWN_RECORDS)));
        }
        add(&format!("line {line}"), format!("{} = {}", shortened(key), shortened(value)));
    }
    lines.push("dry run: nothing was sent".to_owned());
    lines.join("\n")
}

fn shortened(bytes: &[u8]) -> String {
    let mut text = display::escape_inline(bytes);
    if let Some((end, _)) = text.char_indices().nth(SHOWN_CHARS) {
        text.replace_range(end.., "...");
    }
    text
}
