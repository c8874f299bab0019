//! Reads figures from the JSON reports of `quipu bench`, and summarises them.

use serde_json::Value;

/// The location of a figure in a report.
pub(super) enum Metric {
    /// The number at this JSON pointer.
    At(&'static str),
    /// The sum of this field over all processes, which does not depend on which node was the leader.
    ProcessSum(&'static str),
}

impl Metric {
    pub(super) fn read(&self, report: &Value) -> Option<f64> {
        match self {
            Self::At(pointer) => report.pointer(pointer)?.as_f64(),
            Self::ProcessSum(name) => {
                let processes = report.get("processes")?.as_array()?;
                processes.iter().map(|process| process.get(*name)?.as_f64()).sum()
            }
        }
    }
}

/// Formats the value at a JSON pointer, or `-` if there is none.
pub(super) fn field(report: &Value, pointer: &str) -> String {
    match report.pointer(pointer) {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}

/// Formats the median and the range of `values`, with this many decimal places. `None` if there are no values.
pub(super) fn median_and_range(values: &[f64], decimals: usize) -> Option<String> {
    let values = || values.iter().copied();
    let median = median(values())?;
    let lowest = values().reduce(f64::min)?;
    let highest = values().reduce(f64::max)?;
    Some(format!("{median:.decimals$} ({lowest:.decimals$} to {highest:.decimals$})"))
}

pub(super) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}
