//! The report of a run, as a JSON object and as text.
//!
//! Scripts depend on these JSON fields, which must not be renamed or removed: `workload`, `nodes`, `clients`,
//! `seconds`, `committed`, `rejected`, `rate`, `latency_us`, `limits` and `ratio_to_verify_limit`. Fields may be added.
//! Counts are strings and measurements are numbers. `docs/benchmarking.md` describes the measurement method.

use std::time::Duration;

use quipu_ledger::membership::Membership;
use serde_json::{Value, json};

use super::assets_namespace::NetworkChanges;
use super::calibration::MachineLimits;
use super::load::RunResult;
use super::payments::BenchAsset;
use super::stats::{BenchStats, curve, micros, percentiles};
use super::{Bench, Workload, per_second, value_name};
use crate::error::CliError;
use crate::output::format::with_fields;
use crate::output::table::or_dash;

impl Bench {
    /// Builds the JSON report, except for the resource use of the processes.
    pub(super) fn report(&self, measured: &RunResult, limits: &MachineLimits, nodes: usize) -> Result<Value, CliError> {
        let stats = &measured.stats;
        let rate = per_second(stats.committed, measured.elapsed);
        let puts = self.puts_in(stats.committed);
        let put_rate = puts.map(|puts| rounded(per_second(puts, measured.elapsed), 10.0));
        let signing = measured.queue.signing_stats()?;
        let reasons = stats.reasons();
        let reason = |name: &str| reasons.get(name).cloned().unwrap_or_default();
        let ratio_to = |limit: f64| json!(rounded(rate / limit.max(1.0), 10_000.0));
        let report = json!({
            "workload": value_name(&self.workload),
            "loop": if self.rate.is_some() { "open" } else { "closed" },
            "nodes": nodes.to_string(),
            "clients": self.clients.to_string(),
            "connections": self.connections.to_string(),
            "through": self.through,
            "began_ms": measured.started_ms.to_string(),
            "offered_rate": self.rate,
            "value_bytes": (self.workload != Workload::Payments).then(|| self.value_bytes().to_string()),
            "keys": self.keys_report(),
            "seconds": rounded(measured.elapsed.as_secs_f64(), 1000.0),
            "stolen_s": rounded(measured.stolen.as_secs_f64(), 100.0),
            "committed": stats.committed.to_string(),
            "failed": stats.executed().saturating_sub(stats.committed).to_string(),
            "failed_by_reason": reason("failed"),
            "rejected": stats.rejected().to_string(),
            "rejected_by_reason": reason("rejected"),
            "unresolved": stats.unresolved.to_string(),
            "busy_answers": stats.busy.to_string(),
            "busy_hint_ms": stats.hints.map(|(min, max)| json!({"least": min, "most": max})),
            "resent": stats.resent.to_string(),
            "rate": rounded(rate, 10.0),
            "rate_executed": rounded(per_second(stats.executed(), measured.elapsed), 10.0),
            "rate_by_quarter": stats.quarters().map(|rates| rates.map(|rate| rounded(rate, 10.0))),
            "latency_us": percentiles(&stats.latency),
            "latency_curve_us": curve(&stats.latency),
        });
        Ok(with_fields(
            report,
            [
                ("senders", json!(self.senders.to_string())),
                ("operations", json!(self.puts_in(1).map(|puts| puts.to_string()))),
                ("puts_per_s", json!(put_rate)),
                ("ended_early", json!(measured.ran_out_of_steps)),
                ("reads", self.reads_report(measured, &reason("unread"))),
                ("late_us", json!(self.rate.map(|_| percentiles(&stats.lag)))),
                ("course", json!(stats.seconds())),
                (
                    "signing",
                    json!({
                        "ahead": signing.presigned.to_string(),
                        "per_s": (signing.presigned > 0)
                            .then(|| rounded(per_second(signing.presigned, signing.duration), 1.0)),
                        "underruns": signing.underruns.to_string(),
                    }),
                ),
                ("limits", limits_report(limits)),
                ("ratio_to_verify_limit", ratio_to(limits.verify_per_s)),
                ("ratio_to_synced_writes", ratio_to(limits.synced_writes_per_s)),
                ("ratio_to_bare_put", json!(ratio_to_bare_put(stats, limits))),
            ],
        ))
    }

    fn keys_report(&self) -> Value {
        json!({
            "choice": value_name(&self.keys()),
            "count": self.key_count.to_string(),
            "zipf_exponent": self.zipf_exponent,
            "seed": self.seed.to_string(),
        })
    }

    fn reads_report(&self, measured: &RunResult, failed_reads: &Value) -> Value {
        let stats = &measured.stats;
        if stats.reads == 0 && failed_reads.as_object().is_none_or(serde_json::Map::is_empty) {
            return Value::Null;
        }
        json!({
            "consistency": if self.local_reads { "local" } else { "linearizable" },
            "read": stats.reads.to_string(),
            "unread_by_reason": failed_reads,
            "rate": rounded(per_second(stats.reads, measured.elapsed), 10.0),
            "latency_us": percentiles(&stats.read_latency),
            "latency_curve_us": curve(&stats.read_latency),
        })
    }
}

/// The `payments` field, for a run whose balances have passed their check.
pub(super) fn payments_report(
    asset: &BenchAsset,
    changes: NetworkChanges,
    stats: &BenchStats,
    membership: &Membership,
) -> Result<Value, CliError> {
    Ok(json!({
        "namespace": asset.namespace.as_str(),
        "asset": asset.name.as_str(),
        "hot_account": asset.hot_account()?.to_text(membership),
        "hot_percent": asset.hot_percent,
        "ids": value_name(&asset.ids),
        "added_namespace": changes.added_namespace,
        "upgraded_chain": changes.upgraded_chain,
        "balances_sum_to_zero": true,
        // Unknown if the outcome of a payment is.
        "balances_match_payments": (stats.unresolved == 0).then_some(true),
    }))
}

/// Describes the workload in one line. `field` formats the value at a JSON pointer.
pub(super) fn describe_workload(report: &Value, field: impl Fn(&str) -> String) -> String {
    let [workload, kind, nodes, clients, choice] =
        ["/workload", "/loop", "/nodes", "/clients", "/keys/choice"].map(&field);
    let data = if report.get("payments").is_some() {
        let accounts = field("/keys/count");
        let hot = field("/payments/hot_percent");
        format!("{accounts} {choice} accounts, and one hot account in {hot} % of the payments")
    } else {
        format!("values of {} bytes, {choice} keys", field("/value_bytes"))
    };
    let mut line = format!("{workload} ({kind} loop), {nodes} nodes, {clients} clients, {data}");
    for (pointer, unit) in [("/senders", "senders"), ("/operations", "puts a transaction")] {
        line.extend(is_several(report, pointer).then(|| format!(", {} {unit}", field(pointer))));
    }
    line.extend((field("/payments/ids") == "random").then_some(", random ids"));
    line.extend((field("/unoptimised") == "true").then_some(", UNOPTIMISED BUILD"));
    line
}

/// Whether the report has a count above one at `pointer`. Reports of earlier versions lack some counts.
pub(super) fn is_several(report: &Value, pointer: &str) -> bool {
    let count = report.pointer(pointer).and_then(Value::as_str);
    count.is_some_and(|count| count != "1")
}

fn limits_report(limits: &MachineLimits) -> Value {
    json!({
        "verify_per_s": rounded(limits.verify_per_s, 1.0),
        "verify_cores": limits.cores,
        "synced_writes_per_s": rounded(limits.synced_writes_per_s, 1.0),
        "bare_put_us": limits.bare_put.map(|put| micros(put.p50)),
        "bare_put_p99_us": limits.bare_put.map(|put| micros(put.p99)),
    })
}

/// Returns the median latency divided by that of a bare put.
fn ratio_to_bare_put(stats: &BenchStats, limits: &MachineLimits) -> Option<f64> {
    let bare = limits.bare_put.map(|put| put.p50).filter(|median| !median.is_zero())?;
    let median = Duration::from_micros(stats.latency.value_at_quantile(0.5));
    Some(rounded(median.div_duration_f64(bare), 100.0))
}

pub(super) fn rounded(value: f64, scale: f64) -> f64 {
    (value * scale).round() / scale
}

/// The string or number at a JSON pointer as text, or `-` if there is none.
pub(super) fn field(value: &Value, pointer: &str) -> String {
    let found = value.pointer(pointer).filter(|found| !found.is_null());
    or_dash(found.map(|found| found.as_str().map_or_else(|| found.to_string(), str::to_owned)))
}

/// The array at a JSON pointer.
pub(super) fn array<'v>(value: &'v Value, pointer: &str) -> Option<&'v [Value]> {
    Some(value.pointer(pointer)?.as_array()?)
}

/// Formats a JSON report as text.
pub(super) fn text(report: &Value) -> String {
    let number = |pointer: &str| field(report, pointer);
    let times = |pointer: &str| {
        let [p50, p90, p99, max] = ["p50", "p90", "p99", "max"].map(|name| number(&format!("{pointer}/{name}")));
        format!("p50 {p50} us, p90 {p90} us, p99 {p99} us, max {max} us")
    };
    let mut lines = vec![
        format!("workload   {}", describe_workload(report, number)),
        format!(
            "committed  {} in {} s: {} a second; {} failed, {} rejected, {} unresolved",
            number("/committed"),
            number("/seconds"),
            number("/rate"),
            number("/failed"),
            number("/rejected"),
            number("/unresolved"),
        ),
        format!("latency    {}", times("/latency_us")),
    ];
    let has_several_puts = is_several(report, "/operations");
    lines.extend(has_several_puts.then(|| format!("puts       {} a second", number("/puts_per_s"))));
    for (name, pointer) in [("failed", "/failed_by_reason"), ("rejected", "/rejected_by_reason")] {
        lines.extend(format_reasons(report.pointer(pointer)).map(|reasons| format!("{name:10} {reasons}")));
    }
    if let Some(matched) = report.pointer("/payments/balances_match_payments") {
        let verdict = match matched {
            Value::Bool(true) => "and match the acknowledged payments",
            _ => "but unresolved payments prevent comparing them with the acknowledged ones",
        };
        lines.push(format!("balances   of {} sum to zero, {verdict}", number("/payments/asset")));
    }
    if report.pointer("/reads").is_some_and(Value::is_object) {
        lines.push(format!(
            "reads      {} a second, {}: {}",
            number("/reads/rate"),
            number("/reads/consistency"),
            times("/reads/latency_us")
        ));
    }
    if report.pointer("/late_us").is_some_and(Value::is_object) {
        lines.push(format!("begun late {}", times("/late_us")));
    }
    lines.push(format!(
        "signing    {} before the run, {} a second; {} underruns",
        number("/signing/ahead"),
        number("/signing/per_s"),
        number("/signing/underruns")
    ));
    lines.extend(format_limits(number));
    if let Some(processes) = report.get("processes") {
        lines.extend(super::resources::text(processes, has_several_puts));
    }
    lines.join("\n")
}

/// Formats the limits of the machine, and the run's ratios to them.
fn format_limits(number: impl Fn(&str) -> String) -> [String; 4] {
    [
        format!(
            "limits     {} batch signature checks a second on {} cores, {} synced writes a second",
            number("/limits/verify_per_s"),
            number("/limits/verify_cores"),
            number("/limits/synced_writes_per_s"),
        ),
        format!("stolen     {} s of this machine's CPU time, by the hypervisor, during the run", number("/stolen_s")),
        format!(
            "bare put   p50 {} us, p99 {} us for a minimal replicated write; the run's p50 is {} times that",
            number("/limits/bare_put_us"),
            number("/limits/bare_put_p99_us"),
            number("/ratio_to_bare_put"),
        ),
        format!(
            "ratio      {} of the signature limit (every node checks every signature), {} transactions a synced write",
            number("/ratio_to_verify_limit"),
            number("/ratio_to_synced_writes"),
        ),
    ]
}

fn format_reasons(reasons: Option<&Value>) -> Option<String> {
    let reasons = reasons?.as_object().filter(|reasons| !reasons.is_empty())?;
    let one = |(reason, count): (&String, &Value)| format!("{} {reason}", count.as_str().unwrap_or_default());
    Some(reasons.iter().map(one).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use clap::Parser;

    use super::*;
    use crate::cli::{Cli, Command};
    use crate::commands::bench::baseline::BarePut;
    use crate::commands::bench::presign::StepQueue;
    use crate::commands::bench::stats::{BenchStats, StepOutcome};
    use crate::error::ExitKind;

    #[test]
    fn the_report_has_the_fields_that_stay() {
        let cli = Cli::try_parse_from(["quipu", "bench", "--clients", "4", "--transactions", "1"]).unwrap();
        let Command::Bench(bench) = cli.command else { panic!("not bench") };
        let mut tally = BenchStats::new().unwrap();
        let ms = Duration::from_millis;
        for _ in 0..2_000 {
            tally.record(StepOutcome::Applied, ms(500), ms(1));
        }
        let busy = CliError::new(ExitKind::Rejected, "busy", "the node is busy");
        tally.record(StepOutcome::Rejected(busy), ms(1_500), ms(1));
        let plan = Arc::new(crate::commands::bench::presign::tests::plan(bench.workload, 1, 8));
        let measured = RunResult {
            stats: tally,
            paid: Default::default(),
            queue: StepQueue::prepare(&plan).unwrap(),
            started_ms: 1_800_000_000_000,
            elapsed: Duration::from_secs(2),
            stolen: ms(130),
            ran_out_of_steps: false,
        };
        let limits = MachineLimits {
            verify_per_s: 200_000.0,
            cores: 2,
            synced_writes_per_s: 5_000.0,
            bare_put: Some(BarePut { p50: ms(1), p99: ms(4) }),
        };
        let mut report = bench.report(&measured, &limits, 3).unwrap();
        for (pointer, value) in [
            ("/workload", json!("put")),
            ("/nodes", json!("3")),
            ("/clients", json!("4")),
            ("/seconds", json!(2.0)),
            ("/committed", json!("2000")),
            ("/rejected", json!("1")),
            ("/rate", json!(1000.0)),
            ("/latency_us/p50", json!(1000)),
            ("/latency_us/p90", json!(1000)),
            ("/latency_us/p99", json!(1000)),
            ("/latency_us/max", json!(1000)),
            ("/limits/verify_per_s", json!(200_000.0)),
            ("/limits/synced_writes_per_s", json!(5_000.0)),
            ("/ratio_to_verify_limit", json!(0.005)),
            ("/ratio_to_bare_put", json!(1.0)),
            ("/rejected_by_reason", json!({"busy": "1"})),
        ] {
            assert_eq!(report.pointer(pointer), Some(&value), "{pointer}");
        }
        // This depends on the machine.
        *report.pointer_mut("/signing/per_s").unwrap() = json!(0.0);
        insta::assert_snapshot!(text(&report), @r"
        workload   put (closed loop), 3 nodes, 4 clients, values of 200 bytes, fresh keys
        committed  2000 in 2.0 s: 1000.0 a second; 0 failed, 1 rejected, 0 unresolved
        latency    p50 1000 us, p90 1000 us, p99 1000 us, max 1000 us
        rejected   1 busy
        signing    1 before the run, 0.0 a second; 0 underruns
        limits     200000.0 batch signature checks a second on 2 cores, 5000.0 synced writes a second
        stolen     0.13 s of this machine's CPU time, by the hypervisor, during the run
        bare put   p50 1000 us, p99 4000 us for a minimal replicated write; the run's p50 is 1.0 times that
        ratio      0.005 of the signature limit (every node checks every signature), 0.2 transactions a synced write
        ");
    }
}
