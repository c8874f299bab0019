//! Reads figures from the JSON reports of `quipu bench`, and summarises them.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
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

/// The values of each figure, one for each round.
#[derive(Default)]
pub(super) struct Figures(BTreeMap<String, Vec<f64>>);

impl Figures {
    pub(super) fn add(&mut self, subject: &str, name: &str, value: f64) {
        let label = format!("{subject:10} {name:36}");
        println!("{label} {value:.2}");
        self.0.entry(label).or_default().push(value);
    }

    pub(super) fn print_medians(&self) {
        println!("\n== median (lowest to highest)");
        for (label, values) in &self.0 {
            println!("{label} {}", median_and_range(values, 2).unwrap_or_default());
        }
    }
}

/// Reads a saved report.
pub(super) fn read(path: &Path) -> anyhow::Result<Value> {
    let text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    serde_json::from_str(&text).with_context(|| format!("{} is not a saved benchmark result", path.display()))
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
    let (median, lowest, highest) = (
        median(values())?,
        values().reduce(f64::min)?,
        values().reduce(f64::max)?,
    );
    Some(format!(
        "{median:.decimals$} ({lowest:.decimals$} to {highest:.decimals$})"
    ))
}

pub(super) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}
