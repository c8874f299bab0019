//! The resource use of each node and of the client during a run: CPU, disk writes, memory, and time in each pipeline
//! stage.
//!
//! Counters are the difference between two samples, taken just before the first step and just after the last response.
//! "Per transaction" means per executed transaction. Data that a store still buffers in memory is not counted as
//! written.

use std::time::Duration;

use quipu_client::Client;
use quipu_client::protocol::NodeMetrics;
use quipu_client::protocol::metrics::{LatencyHistogramSample, ProcessUsage, StageLatencySample, ThreadUsage};
use quipu_ledger::membership::Node;
use serde_json::{Value, json};

use super::report::{array, field, rounded};
use super::to_f64;
use crate::output::format::with_fields;

/// How long to wait for a node's metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of thread groups that the report lists, by descending CPU time.
const MAX_THREADS_REPORTED: usize = 12;

/// A sample of the counters of all processes.
pub(super) struct ResourceSample {
    client: ProcessUsage,
    /// Nodes that did not respond are left out.
    nodes: Vec<(String, NodeMetrics)>,
}

impl ResourceSample {
    /// Asks each node of the sample for its program's version, and returns it with the node's name.
    pub(super) async fn node_versions(&self, client: &Client) -> Vec<(&str, String)> {
        let mut versions = Vec::new();
        for (name, metrics) in &self.nodes {
            if let Ok(status) = client.reader(METRICS_TIMEOUT).node(metrics.slot).status().await {
                versions.push((name.as_str(), status.version));
            }
        }
        versions
    }
}

/// What was executed between two samples.
#[derive(Clone, Copy)]
pub(super) struct Executed {
    pub(super) transactions: u64,
    /// The puts in those transactions, or `None` unless the workload is `put`.
    pub(super) puts: Option<u64>,
}

/// Samples each node in turn, and then the client.
pub(super) async fn sample(client: &Client, nodes: &[Node]) -> ResourceSample {
    let mut readings = Vec::new();
    for Node { slot, name, .. } in nodes {
        if let Ok(metrics) = client.reader(METRICS_TIMEOUT).node(*slot).metrics().await {
            readings.push((name.clone(), metrics));
        }
    }
    ResourceSample { client: ProcessUsage::now(), nodes: readings }
}

/// Reports what each process used between two samples.
pub(super) fn report(before: &ResourceSample, after: &ResourceSample, executed: Executed, elapsed: Duration) -> Value {
    let nodes = after.nodes.iter().filter_map(|(name, now)| {
        let (_, then) = before.nodes.iter().find(|(_, then)| then.slot == now.slot)?;
        let process = usage(name, &then.usage, &now.usage, executed);
        Some(with_fields(process, [("stages", stages(then, now, elapsed))]))
    });
    let mut all: Vec<Value> = nodes.collect();
    all.push(usage("client", &before.client, &after.client, executed));
    Value::Array(all)
}

fn usage(name: &str, before: &ProcessUsage, after: &ProcessUsage, executed: Executed) -> Value {
    let user = after.user_ms.saturating_sub(before.user_ms);
    let system = after.system_ms.saturating_sub(before.system_ms);
    let written = after.written.saturating_sub(before.written);
    let cpu_ms = to_f64(user.saturating_add(system));
    let cpu_us = |count: u64| rounded(cpu_ms * 1000.0 / to_f64(count.max(1)), 100.0);
    let written_per = |count: u64| rounded(to_f64(written) / to_f64(count.max(1)), 10.0);
    let mib = |bytes: u64| rounded(to_f64(bytes) / 1_048_576.0, 10.0);
    json!({
        "name": name,
        "cpu_user_s": rounded(to_f64(user) / 1000.0, 100.0),
        "cpu_system_s": rounded(to_f64(system) / 1000.0, 100.0),
        "cpu_us_per_transaction": cpu_us(executed.transactions),
        "cpu_us_per_put": executed.puts.map(cpu_us),
        "written_bytes": written.to_string(),
        "written_per_transaction": written_per(executed.transactions),
        "written_per_put": executed.puts.map(written_per),
        "resident_mib": mib(after.resident),
        "resident_peak_mib": mib(after.resident_peak),
        "threads": threads(before, after),
    })
}

/// Returns the CPU time and the run-queue wait, in nanoseconds, of a group of threads since `before`, and the group
/// itself.
fn thread_delta<'a>(before: &ProcessUsage, now: &'a ThreadUsage) -> (u64, u64, &'a ThreadUsage) {
    let then = before.threads.as_slice().iter().find(|then| then.name == now.name);
    let (cpu, ready) = then.map_or((0, 0), |then| (then.cpu_nanos, then.ready_nanos));
    let cpu = now.cpu_nanos.saturating_sub(cpu);
    (cpu, now.ready_nanos.saturating_sub(ready), now)
}

/// Reports the thread groups that used the most CPU time.
fn threads(before: &ProcessUsage, after: &ProcessUsage) -> Value {
    let mut all = Vec::from_iter(after.threads.as_slice().iter().map(|now| thread_delta(before, now)));
    all.sort_by_key(|(cpu, ..)| std::cmp::Reverse(*cpu));
    let seconds = |nanos: u64| rounded(to_f64(nanos) / 1e9, 1000.0);
    let reported = all.iter().take(MAX_THREADS_REPORTED).filter(|(cpu, ..)| *cpu > 0);
    let reported = reported.map(|(cpu, ready, thread)| {
        json!({
            "name": thread.name,
            "count": thread.count,
            "cpu_s": seconds(*cpu),
            "ready_s": seconds(*ready),
        })
    });
    reported.collect()
}

fn stages(before: &NodeMetrics, after: &NodeMetrics, elapsed: Duration) -> Value {
    let reported = after.stages.as_slice().iter().map(|now| {
        let then = before.stages.as_slice().iter().find(|then| then.name == now.name);
        stage(then.unwrap_or(&StageLatencySample::default()), now, elapsed)
    });
    reported.collect()
}

fn stage(before: &StageLatencySample, after: &StageLatencySample, elapsed: Duration) -> Value {
    let batches = after.batches.saturating_sub(before.batches);
    let busy = after.busy_nanos.saturating_sub(before.busy_nanos);
    let service = after.service.since(&before.service);
    let size = rounded(to_f64(service.count) / to_f64(batches.max(1)), 10.0);
    let share = rounded(to_f64(busy) / 1e9 / elapsed.as_secs_f64().max(1e-9), 1000.0);
    json!({
        "name": after.name,
        "queue_us": summarise_times(&after.queue.since(&before.queue)),
        "service_us": summarise_times(&service),
        "batches": batches.to_string(),
        "mean_batch": (batches > 0).then_some(size),
        "busy_share": (batches > 0).then_some(share),
    })
}

/// Summarises a histogram, or returns null if it is empty. The maximum is only as precise as its bucket.
fn summarise_times(histogram: &LatencyHistogramSample) -> Value {
    if histogram.count == 0 {
        return Value::Null;
    }
    json!({
        "count": histogram.count.to_string(),
        "mean": rounded(histogram.mean(), 10.0),
        "p50": histogram.quantile(0.5),
        "p99": histogram.quantile(0.99),
        "max": histogram.quantile(1.0),
    })
}

/// Formats the processes, and the leader's stages, as lines of text. `per_put` adds the costs of a put.
pub(super) fn text(processes: &Value, per_put: bool) -> Vec<String> {
    let all = processes.as_array().map_or(&[][..], Vec::as_slice);
    let mut lines: Vec<String> = all
        .iter()
        .map(|process| {
            let [cpu, written] = ["/cpu_us_per_put", "/written_per_put"].map(|pointer| field(process, pointer));
            let put = per_put.then(|| format!(", {cpu} us and {written} bytes per put"));
            format!(
                "{:10} {} us of CPU and {} bytes written per transaction{}; {} MiB, peak {}",
                field(process, "/name"),
                field(process, "/cpu_us_per_transaction"),
                field(process, "/written_per_transaction"),
                put.unwrap_or_default(),
                field(process, "/resident_mib"),
                field(process, "/resident_peak_mib"),
            )
        })
        .collect();
    let Some(leader) = leader(all) else { return lines };
    lines.push(format!(
        "stages of  {}   waited: mean, p99 us     took: mean, p99 us   each  busy",
        field(leader, "/name")
    ));
    for stage in array(leader, "/stages").unwrap_or_default() {
        lines.push(format!(
            "  {:<12} {:>12} {:>9} {:>13} {:>9} {:>8} {:>6}",
            field(stage, "/name"),
            field(stage, "/queue_us/mean"),
            field(stage, "/queue_us/p99"),
            field(stage, "/service_us/mean"),
            field(stage, "/service_us/p99"),
            field(stage, "/mean_batch"),
            field(stage, "/busy_share"),
        ));
    }
    lines
}

/// Returns the node whose mempool passed on the most transactions, which is taken to be the leader.
pub(super) fn leader(processes: &[Value]) -> Option<&Value> {
    let pooled = |process: &&Value| {
        let pool = array(process, "/stages")?.iter().find(|stage| field(stage, "/name") == "pool")?;
        pool.pointer("/queue_us/count")?.as_str()?.parse::<u64>().ok()
    };
    processes.iter().filter(|process| pooled(process).is_some()).max_by_key(pooled)
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::Slot;
    use quipu_node::telemetry::latency::PipelineLatencies;

    use super::*;

    fn reading(stages: &PipelineLatencies, usage: ProcessUsage, slot: u32) -> (String, NodeMetrics) {
        let measures = NodeMetrics {
            version: quipu_client::protocol::NODE_METRICS_VERSION,
            slot: Slot(slot),
            now: quipu_crypto::id::TimeMs::ZERO,
            usage,
            stages: stages.read(),
        };
        (format!("node{slot}"), measures)
    }

    #[test]
    fn usage_from_before_the_run_is_not_counted() {
        let stages = PipelineLatencies::default();
        let used = |ms: u64, written: u64| ProcessUsage {
            user_ms: ms,
            system_ms: ms,
            written,
            resident: 1_048_576,
            resident_peak: 2_097_152,
            ..ProcessUsage::default()
        };
        stages.pool.queue.record(Duration::from_secs(9), 70);
        let before = ResourceSample {
            client: used(0, 0),
            nodes: vec![reading(&stages, used(1_000, 5_000), 1), reading(&stages, ProcessUsage::default(), 2)],
        };
        stages.pool.queue.record(Duration::from_millis(2), 10);
        let after = ResourceSample { client: used(100, 0), nodes: vec![reading(&stages, used(1_500, 8_000), 1)] };
        let executed = Executed { transactions: 10, puts: Some(40) };
        let report = report(&before, &after, executed, Duration::from_secs(1));
        let node = &report.as_array().unwrap()[0];
        assert_eq!(node["cpu_us_per_transaction"], json!(100_000.0), "{node}");
        assert_eq!(node["written_per_transaction"], json!(300.0));
        let line = &text(&report, true)[0];
        assert!(line.contains(", 25000.0 us and 75.0 bytes per put;"), "{line}");
        let mut stages = array(node, "/stages").unwrap().iter();
        let pool = stages.find(|stage| stage["name"] == "pool").unwrap();
        assert_eq!(pool["queue_us"]["count"], "10");
        assert_eq!(pool["queue_us"]["mean"], json!(2_000.0));
        assert_eq!(pool["service_us"], Value::Null);
        assert_eq!(report.as_array().unwrap().len(), 2, "node2 has only one reading; the client is the last");
        assert_eq!(leader(report.as_array().unwrap()).unwrap()["name"], "node1");
        assert!(text(&report, false).iter().any(|line| line.starts_with("  pool")));
    }
}
