//! Formats the figures of each turn, and their medians and ratios over all rounds.

use serde_json::{Value, json};

use super::{System, Workload};
use crate::bench::report::{Metric, field, median_and_range};

/// The name, the location and the decimal places of each figure of a workload. A report may lack some of them.
fn figures(workload: Workload) -> [(String, Metric, usize); 7] {
    let (unit, rate, cpu) = match workload {
        Workload::Payments => ("payment", "/rate", "cpu_us_per_transaction"),
        _ => ("put", "/puts_per_s", "cpu_us_per_put"),
    };
    let peak = Metric::At("/until_stopped/resident_peak_mib");
    let written = Metric::At("/until_stopped/written_per_operation");
    [
        (format!("{unit}s a second"), Metric::At(rate), 0),
        ("p50, us".to_owned(), Metric::At("/latency_us/p50"), 0),
        ("p99, us".to_owned(), Metric::At("/latency_us/p99"), 0),
        (format!("cpu us a {unit}, all processes"), Metric::ProcessSum(cpu), 1),
        ("peak MiB of a node".to_owned(), peak, 0),
        (format!("bytes a {unit}, each node"), written, 0),
        ("restart, ms".to_owned(), Metric::At("/restart_ms"), 0),
    ]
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
        let (workload, system) = (self.workload.name(), self.system.name());
        format!(
            "{workload:10} {system:5}  {}",
            format_figures(self.workload, &self.report)
        )
    }

    pub(super) fn to_json(&self) -> Value {
        let (workload, system) = (self.workload.name(), self.system.name());
        json!({"round": self.round, "workload": workload, "system": system, "report": self.report})
    }
}

/// Formats the figures of a report, and whatever disturbed its run, in one line.
fn format_figures(workload: Workload, report: &Value) -> String {
    let figures = figures(workload)
        .into_iter()
        .filter_map(|(name, metric, decimals)| Some(format!("{name} {:.decimals$}", metric.read(report)?)));
    let disturbances = DISTURBANCES.iter().filter_map(|(name, pointer)| {
        let count = field(report, pointer);
        (count != "0" && count != "-").then(|| format!("{name} {count}"))
    });
    Vec::from_iter(figures.chain(disturbances)).join("; ")
}

/// For each workload and figure, the values of each system, and the ratios between turns of the same round.
pub(super) fn text(turns: &[Turn]) -> String {
    let mut lines = Vec::new();
    for workload in Workload::ALL {
        for (figure, metric, decimals) in &figures(workload) {
            let of = |workload, system| values(turns, workload, system, metric);
            let mut rows = Vec::new();
            for system in System::ALL {
                let values = Vec::from_iter(of(workload, system).into_iter().map(|(_, value)| value));
                rows.push((system.name().to_owned(), median_and_range(&values, *decimals)));
            }
            for system in [System::Other, System::Etcd] {
                let ratios = ratios(&of(workload, System::Ours), &of(workload, system));
                rows.push((format!("ours / {}", system.name()), ratios));
            }
            for system in System::ALL.into_iter().filter(|_| workload == Workload::Filled) {
                let ratios = ratios(&of(workload, system), &of(Workload::Headline, system));
                rows.push((format!("{} / empty", system.name()), ratios));
            }
            let mut heading = Some(format!("{}: {figure}", workload.name()));
            for (name, text) in rows {
                let Some(text) = text else { continue };
                lines.push(format!("{:42} {name:14} {text}", heading.take().unwrap_or_default()));
            }
        }
    }
    lines.join("\n")
}

/// Each round in which the system's turn has the figure, with its value.
fn values(turns: &[Turn], workload: Workload, system: System, metric: &Metric) -> Vec<(u32, f64)> {
    let turns = turns
        .iter()
        .filter(|turn| (turn.workload, turn.system) == (workload, system));
    Vec::from_iter(turns.filter_map(|turn| Some((turn.round, metric.read(&turn.report)?))))
}

/// Formats the ratios of the values of the same round.
fn ratios(values: &[(u32, f64)], bases: &[(u32, f64)]) -> Option<String> {
    let ratios = values.iter().filter_map(|(round, value)| {
        let (_, base) = bases.iter().find(|(other, base)| other == round && *base > 0.0)?;
        Some(value / base)
    });
    median_and_range(&Vec::from_iter(ratios), 2)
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
        let lines = text
            .lines()
            .map(|line| Vec::from_iter(line.split_whitespace()).join(" "));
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
