//! Formats the figures of each turn, and their medians and ratios over all rounds.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Div as _, Sub as _};

use serde_json::{Value, json};

use super::{System, Workload};
use crate::bench::report::{Metric, field, median_and_range};

/// The figure whose difference from the baseline is shown too.
const MEDIAN_LATENCY: &str = "p50, us";

/// The name, the value and the decimal places of each figure in a report: first those of `quipu bench` that it has,
/// and then those in its object `figures`, which are particular to the workload.
fn figures(workload: Workload, report: &Value) -> Vec<(String, f64, usize)> {
    // The rest of a report of reads is about transactions, of which there are none.
    let reads = report.get("reads").filter(|_| workload == Workload::Reads);
    let report = reads.unwrap_or(report);
    let (unit, rate, cpu) = match workload {
        Workload::Reads => ("read", "/rate", ""),
        Workload::Payments | Workload::PaymentsUpgraded => ("payment", "/rate", "cpu_us_per_transaction"),
        _ => ("put", "/puts_per_s", "cpu_us_per_put"),
    };
    let peak = Metric::At("/until_stopped/resident_peak_mib");
    let written = Metric::At("/until_stopped/written_per_operation");
    let shared = [
        (format!("{unit}s a second"), Metric::At(rate), 0),
        (MEDIAN_LATENCY.to_owned(), Metric::At("/latency_us/p50"), 0),
        ("p99, us".to_owned(), Metric::At("/latency_us/p99"), 0),
        (format!("cpu us a {unit}, all processes"), Metric::ProcessSum(cpu), 1),
        ("peak MiB of a node".to_owned(), peak, 0),
        (format!("bytes a {unit}, each node"), written, 0),
        ("restart, ms".to_owned(), Metric::At("/restart_ms"), 0),
    ];
    let shared = shared.map(|(name, metric, decimals)| Some((name, metric.read(report)?, decimals)));
    let own = report.get("figures").and_then(Value::as_object).into_iter().flatten();
    let own = own.map(|(name, value)| Some((name.clone(), value.as_f64()?, 2)));
    shared.into_iter().chain(own).flatten().collect()
}

/// Counts that are zero in an undisturbed turn: a name and a location.
const DISTURBANCES: [(&str, &str); 5] = [
    ("failed", "/failed"),
    ("rejected", "/rejected"),
    ("busy responses", "/busy_answers"),
    ("resent", "/resent"),
    ("signing underruns", "/signing/underruns"),
];

/// The measurement of one system with one workload.
pub(super) struct Turn {
    /// Zero for a fill.
    pub(super) round: u32,
    pub(super) workload: Workload,
    pub(super) system: System,
    pub(super) report: Value,
}

impl Turn {
    pub(super) fn line(&self) -> String {
        let workload = self.workload.name();
        let system = self.system.name();
        format!("{workload:17} {system:5}  {}", format_figures(self.workload, &self.report))
    }

    pub(super) fn to_json(&self) -> Value {
        let workload = self.workload.name();
        let system = self.system.name();
        let name = format!("{workload}, {system}, round {}", self.round);
        json!({"name": name, "round": self.round, "workload": workload, "system": system, "report": self.report})
    }
}

/// Formats the figures of a report, and whatever disturbed its run, in one line.
fn format_figures(workload: Workload, report: &Value) -> String {
    let figures = figures(workload, report).into_iter();
    let figures = figures.map(|(name, value, decimals)| format!("{name} {value:.decimals$}"));
    let disturbances = DISTURBANCES.iter().filter_map(|(name, pointer)| {
        let count = field(report, pointer);
        (count != "0" && count != "-").then(|| format!("{name} {count}"))
    });
    Vec::from_iter(figures.chain(disturbances)).join("; ")
}

/// For each workload and figure, the values of each system, and the ratios between turns of the same round.
pub(super) fn text(turns: &[Turn]) -> String {
    let mut lines = Vec::new();
    for workload in Workload::all() {
        let mut shown = BTreeSet::new();
        let reports = turns.iter().filter(|turn| turn.workload == workload);
        let all = reports.flat_map(|turn| figures(workload, &turn.report));
        for (figure, _, decimals) in all.filter(|(name, ..)| shown.insert(name.clone())) {
            let mut heading = Some(format!("{}: {figure}", workload.name()));
            for (name, values, decimals) in rows(turns, workload, &figure, decimals) {
                let Some(text) = median_and_range(&values, decimals) else {
                    continue;
                };
                lines.push(format!("{:56} {name:16} {text}", heading.take().unwrap_or_default()));
            }
        }
    }
    lines.join("\n")
}

/// The label, the value in each round, and the decimal places of each row of one figure.
fn rows(turns: &[Turn], workload: Workload, figure: &str, decimals: usize) -> Vec<(String, Vec<f64>, usize)> {
    let of = |workload, system| values(turns, workload, system, figure);
    let mut rows = Vec::new();
    for system in System::ALL {
        rows.push((system.name().to_owned(), of(workload, system).into_values().collect(), decimals));
    }
    for system in [System::Other, System::Etcd] {
        let ratios = compare(&of(workload, System::Ours), &of(workload, system), f64::div);
        rows.push((format!("ours / {}", system.name()), ratios, 2));
    }
    let Some((baseline, label)) = workload.baseline() else {
        return rows;
    };
    for system in System::ALL {
        let name = system.name();
        let values = of(workload, system);
        let bases = of(baseline, system);
        rows.push((format!("{name} / {label}"), compare(&values, &bases, f64::div), 2));
        if figure == MEDIAN_LATENCY {
            rows.push((format!("{name} - {label}"), compare(&values, &bases, f64::sub), decimals));
        }
    }
    rows
}

/// The value of a figure in each round in which the system's turn has it.
fn values(turns: &[Turn], workload: Workload, system: System, figure: &str) -> BTreeMap<u32, f64> {
    let turns = turns.iter().filter(|turn| (turn.workload, turn.system) == (workload, system));
    let value = |turn: &Turn| figures(workload, &turn.report).into_iter().find(|(name, ..)| name == figure);
    turns.filter_map(|turn| Some((turn.round, value(turn)?.1))).collect()
}

/// Applies `operation` to each value and the base of the same round. Leaves out a round whose base is zero.
fn compare(values: &BTreeMap<u32, f64>, bases: &BTreeMap<u32, f64>, operation: fn(f64, f64) -> f64) -> Vec<f64> {
    let base = |round| bases.get(round).copied().filter(|base| *base > 0.0);
    Vec::from_iter(values.iter().filter_map(|(round, value)| Some(operation(*value, base(round)?))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_taken_within_a_round() {
        let mut turns = Vec::new();
        for (workload, system, rates) in [
            (Workload::Filled, System::Ours, [90, 100, 240]),
            (Workload::Headline, System::Ours, [100, 200, 400]),
            (Workload::Headline, System::Etcd, [100, 50, 200]),
        ] {
            turns.extend((1..).zip(rates).map(|(round, rate)| Turn {
                round,
                workload,
                system,
                report: json!({"puts_per_s": rate}),
            }));
        }
        let text = text(&turns);
        let lines = text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
        let expected = [
            "filled: puts a second ours 100 (90 to 240)",
            "ours / empty 0.60 (0.50 to 0.90)",
            "headline: puts a second ours 200 (100 to 400)",
            "etcd 100 (50 to 200)",
            "ours / etcd 2.00 (1.00 to 4.00)",
        ];
        assert_eq!(Vec::from_iter(lines), expected);
    }

    #[test]
    fn a_workload_shows_its_own_figures_and_the_latency_that_it_adds() {
        let reports = [
            (Workload::Lone, json!({"latency_us": {"p50": 200}})),
            (Workload::GatewayLone, json!({"latency_us": {"p50": 500}, "figures": {"one fsync, us": 7}})),
        ];
        let text = text(&reports.map(|(workload, report)| Turn { round: 1, workload, system: System::Ours, report }));
        let text = Vec::from_iter(text.split_whitespace()).join(" ");
        let expected = "ours / client 2.50 (2.50 to 2.50) ours - client 300 (300 to 300) \
                        gateway-lone: one fsync, us ours 7.00 (7.00 to 7.00)";
        assert!(text.ends_with(expected), "{text}");
    }

    #[test]
    fn a_line_has_the_unit_of_its_workload_and_the_disturbances() {
        let process = json!({"cpu_us_per_put": 2, "cpu_us_per_transaction": 20});
        let report =
            json!({"rate": 5, "puts_per_s": 50, "processes": [process, process], "failed": "0", "rejected": "3"});
        assert_eq!(
            [Workload::Batched, Workload::Payments].map(|workload| format_figures(workload, &report)),
            [
                "puts a second 50; cpu us a put, all processes 4.0; rejected 3",
                "payments a second 5; cpu us a payment, all processes 40.0; rejected 3"
            ]
        );
    }
}
