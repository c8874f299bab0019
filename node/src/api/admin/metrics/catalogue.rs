//! The table of all metrics, with their names, help texts and sources. `docs/metrics.md` is generated from it, and a
//! test checks that the file is current.

use quipu_client::protocol::NodeStatus;
use quipu_client::protocol::metrics::StageLatencySample;
use quipu_ledger::store::StoreStats;

use super::sample::{NodeScrape, Scrape};
use super::{Metric, MetricKind, MetricSample, MetricValue, seconds};
use crate::network::SessionStats;

/// All metrics of a node, grouped by subject.
pub const CATALOGUE: &[Metric] = &[
    gauge(
        "quipu_build_info",
        "Always 1; the label gives the program's version.",
        |_| vec![with_labels([env!("CARGO_PKG_VERSION")], MetricValue::Integer(1))],
    )
    .labelled(&["version"]),
    gauge(
        "quipu_node_info",
        "Always 1; the labels identify the node and its network.",
        |reading| {
            let nodes = reading.node.iter().map(|node| &node.status);
            let labels = nodes.map(|status| [status.name.clone(), status.slot.to_string(), status.network.to_string()]);
            labels
                .map(|labels| with_labels(labels, MetricValue::Integer(1)))
                .collect()
        },
    )
    .labelled(&["node", "slot", "network"]),
    gauge(
        "quipu_ready",
        "1 if the node is ready, as reported by /readyz; otherwise 0, and the label names the failing check.",
        |reading| {
            let ready = flag(reading.failing.is_none());
            vec![with_labels([reading.failing.unwrap_or_default()], ready)]
        },
    )
    .labelled(&["failing"]),
    gauge(
        "quipu_tip_height",
        "Height of the node's last block, committed or not.",
        |reading| status(reading, |status| MetricValue::Integer(status.tip.height.get())),
    ),
    gauge(
        "quipu_committed_height",
        "Height of the last block that the node knows to be committed.",
        |reading| status(reading, |status| MetricValue::Integer(status.commit.get())),
    ),
    gauge(
        "quipu_executed_height",
        "Height of the last block that the node has executed.",
        |reading| status(reading, |status| MetricValue::Integer(status.executed.height.get())),
    ),
    gauge(
        "quipu_certified_height",
        "Height of the last block for which the node has a certificate.",
        |reading| status(reading, |status| MetricValue::Integer(status.certified.get())),
    ),
    gauge(
        "quipu_executed_time_seconds",
        "Timestamp of the last executed block, in seconds since 1970; it does not advance without writes.",
        |reading| node(reading, |node| millis_as_seconds(node.executed_time)),
    ),
    counter(
        "quipu_transactions_total",
        "Transactions executed by the node, by result: applied, or failed without effect.",
        |reading| {
            let (applied, failed) = reading.node.as_ref().map_or((0, 0), |node| node.results);
            let all = [("applied", applied), ("failed", failed)];
            all.map(|(result, count)| with_labels([result], MetricValue::Integer(count)))
                .into()
        },
    )
    .labelled(&["result"]),
    gauge(
        "quipu_term",
        "Current consensus term; it increases with every election.",
        |reading| status(reading, |status| MetricValue::Integer(status.term.get())),
    ),
    gauge("quipu_is_leader", "1 if this node is the leader.", |reading| {
        status(reading, |status| flag(status.leader == Some(status.slot)))
    }),
    gauge("quipu_has_leader", "1 if this node knows the leader.", |reading| {
        status(reading, |status| flag(status.leader.is_some()))
    }),
    counter(
        "quipu_leader_changes_total",
        "Leader changes seen by this node, including changes to having no leader.",
        |reading| node(reading, |node| MetricValue::Integer(node.leader_changes)),
    ),
    gauge(
        "quipu_queue_transactions",
        "Waiting transactions, by queue: door (the ingress queue), replica (awaiting a block or their result).",
        |reading| {
            let queues = reading.node.iter().flat_map(|node| {
                let replica = with_labels(["replica"], MetricValue::Integer(node.status.waiting));
                [with_labels(["door"], integer(node.ingress.items)), replica]
            });
            queues.collect()
        },
    )
    .labelled(&["queue"]),
    gauge(
        "quipu_queue_bytes",
        "Total size of the transactions awaiting admission, in bytes.",
        |reading| node(reading, |node| integer(node.ingress.bytes)),
    ),
    histogram(
        "quipu_stage_wait_seconds",
        "Time that transactions wait before each pipeline stage.",
        |reading| stages(reading, |stage| MetricValue::Histogram(stage.queue.clone())),
    )
    .labelled(&["stage"]),
    histogram(
        "quipu_stage_seconds",
        "Processing time of each pipeline stage, observed once per transaction; for stage log, a synced write.",
        |reading| stages(reading, |stage| MetricValue::Histogram(stage.service.clone())),
    )
    .labelled(&["stage"]),
    counter(
        "quipu_stage_batches_total",
        "Batches processed by each pipeline stage; for stage log, synced writes.",
        |reading| stages(reading, |stage| MetricValue::Integer(stage.batches)),
    )
    .labelled(&["stage"]),
    counter(
        "quipu_stage_busy_seconds_total",
        "Total time that each pipeline stage has spent processing.",
        |reading| stages(reading, |stage| MetricValue::Float(seconds(stage.busy_nanos))),
    )
    .labelled(&["stage"]),
    counter(
        "quipu_signatures_total",
        "Transaction signatures verified by the node.",
        |reading| node(reading, |node| MetricValue::Integer(node.signatures.0)),
    ),
    counter(
        "quipu_signature_seconds_total",
        "Total time spent verifying transaction signatures.",
        |reading| node(reading, |node| MetricValue::Float(node.signatures.1.as_secs_f64())),
    ),
    gauge("quipu_client_connections", "Open client QUIC connections.", |reading| {
        node(reading, |node| integer(node.clients))
    }),
    gauge(
        "quipu_peer_connected",
        "1 if this node has a session with the peer.",
        |reading| {
            let peers = reading.node.iter().flat_map(|node| &node.peers);
            peers
                .map(|(name, session)| with_labels([name], flag(session.is_some())))
                .collect()
        },
    )
    .labelled(&["peer"]),
    gauge(
        "quipu_peer_round_trip_seconds",
        "Round-trip time to the peer.",
        |reading| peers(reading, |session| MetricValue::Float(session.round_trip.as_secs_f64())),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_sent_packets_total",
        "QUIC packets sent to the peer in the current session.",
        |reading| peers(reading, |session| MetricValue::Integer(session.sent_packets)),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_lost_packets_total",
        "QUIC packets sent to the peer and lost in the current session.",
        |reading| peers(reading, |session| MetricValue::Integer(session.lost_packets)),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_sent_bytes_total",
        "Bytes sent to the peer in the current session.",
        |reading| peers(reading, |session| MetricValue::Integer(session.sent_bytes)),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_received_bytes_total",
        "Bytes received from the peer in the current session.",
        |reading| peers(reading, |session| MetricValue::Integer(session.received_bytes)),
    )
    .labelled(&["peer"]),
    gauge(
        "quipu_peer_queue_bytes",
        "Bytes queued for sending to the peer.",
        |reading| peers(reading, |session| MetricValue::Integer(session.waiting_bytes)),
    )
    .labelled(&["peer"]),
    gauge(
        "quipu_store_bytes",
        "Size of the store, by component: tables and blobs on disk, buffers and cache in memory.",
        |reading| {
            let sizes = reading.node.iter().filter_map(|node| node.store).flat_map(|load| {
                let disk = [("tables", load.tables), ("blobs", load.blobs)];
                disk.into_iter()
                    .chain([("buffers", load.buffers), ("cache", load.cache)])
            });
            sizes
                .map(|(place, bytes)| with_labels([place], MetricValue::Integer(bytes)))
                .collect()
        },
    )
    .labelled(&["in"]),
    gauge(
        "quipu_store_unmerged_bytes",
        "Bytes pending RocksDB compaction; if this keeps growing, RocksDB slows down writes.",
        |reading| store(reading, |load| MetricValue::Integer(load.unmerged)),
    ),
    gauge(
        "quipu_store_stalled",
        "1 if RocksDB is stopping or slowing down writes until compaction catches up.",
        |reading| store(reading, |load| flag(load.stopped || load.slowed_to > 0)),
    ),
    gauge(
        "quipu_store_errors",
        "RocksDB background errors since the node started.",
        |reading| store(reading, |load| MetricValue::Integer(load.errors)),
    ),
    gauge(
        "quipu_disk_free_bytes",
        "Free space on the store's disk, in bytes.",
        |reading| status(reading, |status| MetricValue::Integer(status.disk.free)),
    ),
    gauge(
        "quipu_disk_floor_bytes",
        "Minimum free disk space, in bytes; below it, the node accepts no blocks and does not act as leader.",
        |reading| status(reading, |status| MetricValue::Integer(status.disk.floor)),
    ),
    counter(
        "quipu_blocks_damaged_total",
        "Stored blocks found to be corrupt.",
        |reading| status(reading, |status| MetricValue::Integer(status.disk.damaged)),
    ),
    counter(
        "quipu_blocks_repaired_total",
        "Corrupt blocks that were repaired.",
        |reading| status(reading, |status| MetricValue::Integer(status.disk.repaired)),
    ),
    counter(
        "quipu_blocks_scrubbed_total",
        "Stored blocks read by the scrubber to detect corruption.",
        |reading| status(reading, |status| MetricValue::Integer(status.disk.scrubbed)),
    ),
    gauge(
        "quipu_clock_ahead_seconds",
        "Offset of this node's clock from the median of the voters' clocks; positive if ahead, negative if behind.",
        |reading| status(reading, |status| signed_millis_as_seconds(status.clock.ahead_ms)),
    ),
    gauge(
        "quipu_clock_wrong",
        "1 if the clock offset is too large; the node then does not start elections.",
        |reading| status(reading, |status| flag(status.clock.wrong)),
    ),
    gauge(
        "quipu_chain_time_ahead_seconds",
        "How far the time of the last executed block is ahead of the clock; 0 if it is not ahead.",
        |reading| node(reading, |node| millis_as_seconds(node.chain_ahead_ms)),
    ),
    gauge(
        "quipu_accused_nodes",
        "Cases of node misbehaviour for which this node holds evidence that others can verify.",
        |reading| status(reading, |status| integer(status.accused.len())),
    ),
    gauge(
        "quipu_arrival_left",
        "History that the node has yet to fetch, in units of the current sync step; absent if nothing is missing.",
        |reading| {
            let arriving = reading.node.iter().filter_map(|node| node.status.arriving);
            let left = arriving.map(|arriving| (arriving.step.name(), arriving.total.saturating_sub(arriving.done)));
            left.map(|(step, left)| with_labels([step], MetricValue::Integer(left)))
                .collect()
        },
    )
    .labelled(&["step"]),
    counter(
        "quipu_process_cpu_seconds_total",
        "CPU time of the process: in user mode (program) and in kernel mode (system).",
        |reading| {
            let times = [("program", reading.usage.user_ms), ("system", reading.usage.system_ms)];
            times
                .map(|(place, ms)| with_labels([place], millis_as_seconds(ms)))
                .into()
        },
    )
    .labelled(&["in"]),
    gauge(
        "quipu_process_resident_bytes",
        "Resident memory of the process, in bytes.",
        |reading| vec![unlabelled(MetricValue::Integer(reading.usage.resident))],
    ),
    counter(
        "quipu_process_written_bytes_total",
        "Bytes that the process has caused to be written to a disk.",
        |reading| vec![unlabelled(MetricValue::Integer(reading.usage.written))],
    ),
    gauge(
        "quipu_process_open_files",
        "Files and sockets that the process has open.",
        |reading| vec![unlabelled(MetricValue::Integer(reading.files.0))],
    ),
    gauge(
        "quipu_process_max_files",
        "Limit on open file descriptors.",
        |reading| vec![unlabelled(MetricValue::Integer(reading.files.1))],
    ),
    counter(
        "quipu_log_lines_dropped_total",
        "Log lines that were dropped because standard error was closed, full or too slow.",
        |_| {
            vec![unlabelled(MetricValue::Integer(
                crate::telemetry::logging::dropped_lines(),
            ))]
        },
    ),
];

type ReadFn = fn(&Scrape) -> Vec<MetricSample>;

const fn gauge(name: &'static str, help: &'static str, read: ReadFn) -> Metric {
    metric(MetricKind::Gauge, name, help, read)
}

const fn counter(name: &'static str, help: &'static str, read: ReadFn) -> Metric {
    metric(MetricKind::Counter, name, help, read)
}

const fn histogram(name: &'static str, help: &'static str, read: ReadFn) -> Metric {
    metric(MetricKind::Histogram, name, help, read)
}

const fn metric(kind: MetricKind, name: &'static str, help: &'static str, read: ReadFn) -> Metric {
    let labels = &[];
    Metric {
        name,
        kind,
        labels,
        help,
        read,
    }
}

impl Metric {
    /// Sets the metric's label names.
    const fn labelled(self, labels: &'static [&'static str]) -> Self {
        Self { labels, ..self }
    }
}

/// A sample without labels.
fn unlabelled(value: MetricValue) -> MetricSample {
    let labels = Vec::new();
    MetricSample { labels, value }
}

/// A sample with the given label values.
fn with_labels<const N: usize>(labels: [impl ToString; N], value: MetricValue) -> MetricSample {
    let labels = labels.map(|label| label.to_string()).into();
    MetricSample { labels, value }
}

fn flag(is: bool) -> MetricValue {
    MetricValue::Integer(u64::from(is))
}

fn integer(count: usize) -> MetricValue {
    MetricValue::Integer(u64::try_from(count).unwrap_or(u64::MAX))
}

#[expect(clippy::cast_precision_loss, reason = "a measurement")]
fn millis_as_seconds(ms: u64) -> MetricValue {
    MetricValue::Float(ms as f64 / 1e3)
}

#[expect(clippy::cast_precision_loss, reason = "a measurement")]
fn signed_millis_as_seconds(ms: i64) -> MetricValue {
    MetricValue::Float(ms as f64 / 1e3)
}

fn node(reading: &Scrape, read: impl Fn(&NodeScrape) -> MetricValue) -> Vec<MetricSample> {
    reading.node.iter().map(|node| unlabelled(read(node))).collect()
}

fn status(reading: &Scrape, read: impl Fn(&NodeStatus) -> MetricValue) -> Vec<MetricSample> {
    node(reading, |node| read(&node.status))
}

fn store(reading: &Scrape, read: impl Fn(StoreStats) -> MetricValue) -> Vec<MetricSample> {
    let loads = reading.node.iter().filter_map(|node| node.store);
    loads.map(|load| unlabelled(read(load))).collect()
}

fn stages(reading: &Scrape, read: impl Fn(&StageLatencySample) -> MetricValue) -> Vec<MetricSample> {
    let stages = reading.node.iter().flat_map(|node| &node.stages);
    stages.map(|stage| with_labels([&stage.name], read(stage))).collect()
}

/// One sample for each connected peer.
fn peers(reading: &Scrape, read: impl Fn(&SessionStats) -> MetricValue) -> Vec<MetricSample> {
    let peers = reading.node.iter().flat_map(|node| &node.peers);
    let connected = peers.filter_map(|(name, session)| Some((name, session.as_ref()?)));
    connected
        .map(|(name, session)| with_labels([name], read(session)))
        .collect()
}
