//! `cargo xtask bench payments`: the rate of payments, relative to that of plain puts.
//!
//! A round runs each workload once, on a new network of three nodes. Ratios are taken within a round, and each round
//! starts with another workload, so that drift in the machine's speed affects all of them alike.

use std::collections::BTreeMap;
use std::num::{NonZeroU64, NonZeroUsize};
use std::path::Path;

use anyhow::Context;
use serde_json::Value;

use super::Programs;
use super::network::Network;
use super::report::{Metric, field, median, median_and_range};
use crate::cleanup::CleanupGuard;

/// The only workload that runs at the highest level. The other payments run at level 1.
const UPGRADED: &str = "the same at the highest level";

/// The name of each workload, and its arguments to `quipu bench`. The others are compared with the first.
const WORKLOADS: [(&str, &str); 5] = [
    ("puts, uniform keys", "--workload put --keys uniform"),
    ("payments, Zipf accounts", "--workload payments --hot 0"),
    ("payments, half with the hot account", "--workload payments --hot 50"),
    (UPGRADED, "--workload payments --hot 50"),
    ("payments, all with the hot account", "--workload payments --hot 100"),
];

#[derive(clap::Args)]
pub(crate) struct PaymentsOptions {
    #[command(flatten)]
    programs: Programs,
    /// Number of rounds, each of which runs every workload once.
    #[arg(long, value_name = "N", default_value = "5")]
    rounds: NonZeroUsize,
    /// Number of transactions in each run.
    #[arg(long, value_name = "N", default_value = "100000")]
    transactions: NonZeroU64,
    /// Number of concurrent clients.
    #[arg(long, value_name = "N", default_value = "768")]
    clients: NonZeroU64,
}

/// The results of one workload.
#[derive(Default)]
pub(super) struct Results {
    /// The committed transactions a second, by round.
    rates: Vec<f64>,
    /// The transactions that failed or were rejected in any round, by cause.
    failures: BTreeMap<String, u64>,
}

impl Results {
    pub(super) fn add(&mut self, report: &Value) -> anyhow::Result<()> {
        let rate = Metric::At("/rate").read(report);
        self.rates.push(rate.context("a report has no rate")?);
        for kind in ["failed_by_reason", "rejected_by_reason"] {
            for (cause, count) in report.get(kind).and_then(Value::as_object).into_iter().flatten() {
                let count: u64 = count.as_str().unwrap_or_default().parse()?;
                let total = self.failures.entry(cause.clone()).or_default();
                *total = total.saturating_add(count);
            }
        }
        Ok(())
    }

    /// The median rate, the median and the range of the ratios to `puts`, and the failures.
    pub(super) fn summary(&self, puts: &Self) -> String {
        let ratios = Vec::from_iter(self.rates.iter().zip(&puts.rates).map(|(rate, puts)| rate / puts));
        let failures = self.failures.iter().map(|(cause, count)| format!("{count} {cause}"));
        let failures = failures.collect::<Vec<_>>().join(", ");
        format!(
            "{:>7.0}/s  x {}  failures: {}",
            median(self.rates.iter().copied()).unwrap_or_default(),
            median_and_range(&ratios, 2).unwrap_or_default(),
            if failures.is_empty() { "none" } else { &failures },
        )
    }
}

pub(super) fn run(root: &Path, options: &PaymentsOptions) -> anyhow::Result<()> {
    let quipu = options.programs.quipu(root)?;
    let mut results = WORKLOADS.map(|_| Results::default());
    let load = format!("--transactions {} --clients {}", options.transactions, options.clients);
    for round in 0..options.rounds.get() {
        println!("\n== round {} of {}", round.saturating_add(1), options.rounds);
        let mut runs: Vec<_> = WORKLOADS.iter().zip(&mut results).collect();
        runs.rotate_left(round.checked_rem(WORKLOADS.len()).unwrap_or_default());
        for ((name, workload), results) in runs {
            let report = CleanupGuard::scope("payments", &quipu, |folder| {
                let network = Network::new(&quipu, folder.join("net"));
                network.start("3")?;
                if *name == UPGRADED {
                    network.run(&["network", "upgrade"])?;
                }
                let report = network.bench(&format!("{workload} {load}"))?;
                network.stop().map(|()| report)
            })?;
            let [rate, failed, rejected] = ["/rate", "/failed", "/rejected"].map(|pointer| field(&report, pointer));
            println!("{name:36} {rate:>9}/s  failed {failed}  rejected {rejected}");
            results.add(&report)?;
        }
    }
    println!("\n== median rate, and the ratio to puts in the same round: median (lowest to highest)");
    let [puts, _, level_1, upgraded, _] = &results;
    for ((name, _), results) in WORKLOADS.iter().zip(&results) {
        println!("{name:36} {}", results.summary(puts));
    }
    println!(
        "{:36} {}",
        "highest level, relative to level 1",
        upgraded.summary(level_1)
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn ratios_are_taken_within_a_round_and_failures_are_summed_by_cause() {
        let (mut puts, mut payments) = (Results::default(), Results::default());
        for (put_rate, payment_rate) in [(100, 90), (200, 100), (400, 240)] {
            puts.add(&json!({"rate": put_rate})).unwrap();
            let report = json!({
                "rate": payment_rate, "failed_by_reason": {"id_used": "2"}, "rejected_by_reason": {"busy": "1"},
            });
            payments.add(&report).unwrap();
        }
        assert_eq!(
            payments.summary(&puts),
            "    100/s  x 0.60 (0.50 to 0.90)  failures: 3 busy, 6 id_used"
        );
        assert!(puts.summary(&puts).ends_with("failures: none"));
    }
}
