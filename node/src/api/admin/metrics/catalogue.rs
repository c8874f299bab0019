//! The table of all metrics, with their names, help texts and sources. `docs/metrics.md` is generated from it, and a
//! test checks that the file is current.

use std::sync::atomic::Ordering;

use quipu_client::protocol::NodeStatus;
use quipu_client::protocol::metrics::StageLatencySample;
use quipu_ledger::governance::Level;
use quipu_ledger::shard::ShardRecord;
use quipu_ledger::store::StoreStats;

use super::linked::LinkedScrape;
use super::sample::{ArchiveScrape, NodeScrape, PeerLink, Scrape};
use super::{Metric, MetricKind, MetricSample, MetricValue, seconds};
use crate::network::SessionStats;
use crate::telemetry::archive::ArchiveStats;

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
        |scrape| {
            let nodes = scrape.node.iter().map(|node| &node.status);
            let labels = nodes.map(|status| [status.name.clone(), status.slot.to_string(), status.network.to_string()]);
            labels
                .map(|labels| with_labels(labels, MetricValue::Integer(1)))
                .collect()
        },
    )
    .labelled(&["node", "slot", "network"]),
    gauge(
        "quipu_engine_info",
        "Always 1; the label gives the engine that the node runs: raft or paxos.",
        |scrape| {
            let engines = scrape.node.iter().map(|node| node.engine.name());
            engines
                .map(|engine| with_labels([engine], MetricValue::Integer(1)))
                .collect()
        },
    )
    .labelled(&["engine"]),
    gauge(
        "quipu_chain_level",
        "Protocol level of the chain, after the last block that the node has executed.",
        |scrape| node(scrape, |node| MetricValue::Integer(node.chain_level.0.into())),
    ),
    gauge(
        "quipu_highest_level",
        "Highest protocol level that the node's program implements.",
        |_| vec![unlabelled(MetricValue::Integer(Level::HIGHEST.0.into()))],
    ),
    gauge(
        "quipu_ready",
        "1 if the node is ready, as reported by /readyz; otherwise 0, and the label names the failing check.",
        |scrape| {
            let ready = flag(scrape.failing.is_none());
            vec![with_labels([scrape.failing.unwrap_or_default()], ready)]
        },
    )
    .labelled(&["failing"]),
    gauge(
        "quipu_tip_height",
        "Height of the node's last block, committed or not.",
        |scrape| status(scrape, |status| MetricValue::Integer(status.tip.height.get())),
    ),
    gauge(
        "quipu_committed_height",
        "Height of the last block that the node knows to be committed.",
        |scrape| status(scrape, |status| MetricValue::Integer(status.commit.get())),
    ),
    gauge(
        "quipu_executed_height",
        "Height of the last block that the node has executed.",
        |scrape| status(scrape, |status| MetricValue::Integer(status.executed.height.get())),
    ),
    gauge(
        "quipu_certified_height",
        "Height of the last block for which the node has a certificate.",
        |scrape| status(scrape, |status| MetricValue::Integer(status.certified.get())),
    ),
    gauge(
        "quipu_pruned_height",
        "Height below which the node has pruned the transactions; 0 if it has pruned nothing.",
        |scrape| node(scrape, |node| MetricValue::Integer(node.pruned)),
    ),
    gauge(
        "quipu_executed_time_seconds",
        "Timestamp of the last executed block, in seconds since 1970; it does not advance without writes.",
        |scrape| node(scrape, |node| millis_as_seconds(node.executed_time)),
    ),
    counter(
        "quipu_transactions_total",
        "Transactions executed by the node, by result: applied, or failed without effect.",
        |scrape| {
            let (applied, failed) = scrape.node.as_ref().map_or((0, 0), |node| node.results);
            let all = [("applied", applied), ("failed", failed)];
            all.map(|(result, count)| with_labels([result], MetricValue::Integer(count)))
                .into()
        },
    )
    .labelled(&["result"]),
    gauge(
        "quipu_term",
        "Current consensus term; it increases with every election.",
        |scrape| status(scrape, |status| MetricValue::Integer(status.term.get())),
    ),
    gauge("quipu_is_leader", "1 if this node is the leader.", |scrape| {
        status(scrape, |status| flag(status.leader == Some(status.slot)))
    }),
    gauge("quipu_has_leader", "1 if this node knows the leader.", |scrape| {
        status(scrape, |status| flag(status.leader.is_some()))
    }),
    counter(
        "quipu_leader_changes_total",
        "Leader changes seen by this node, including changes to having no leader.",
        |scrape| node(scrape, |node| MetricValue::Integer(node.leader_changes)),
    ),
    gauge(
        "quipu_queue_transactions",
        "Waiting transactions, by queue: door (the ingress queue), replica (awaiting a block or their result).",
        |scrape| {
            let queues = scrape.node.iter().flat_map(|node| {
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
        |scrape| node(scrape, |node| integer(node.ingress.bytes)),
    ),
    histogram(
        "quipu_stage_wait_seconds",
        "Time that transactions wait before each pipeline stage.",
        |scrape| stages(scrape, |stage| MetricValue::Histogram(stage.queue.clone())),
    )
    .labelled(&["stage"]),
    histogram(
        "quipu_stage_seconds",
        "Processing time of each pipeline stage, observed once per transaction; for stage log, a synced write.",
        |scrape| stages(scrape, |stage| MetricValue::Histogram(stage.service.clone())),
    )
    .labelled(&["stage"]),
    counter(
        "quipu_stage_batches_total",
        "Batches processed by each pipeline stage; for stage log, synced writes.",
        |scrape| stages(scrape, |stage| MetricValue::Integer(stage.batches)),
    )
    .labelled(&["stage"]),
    counter(
        "quipu_stage_busy_seconds_total",
        "Total time that each pipeline stage has spent processing.",
        |scrape| stages(scrape, |stage| MetricValue::Float(seconds(stage.busy_nanos))),
    )
    .labelled(&["stage"]),
    counter(
        "quipu_signatures_total",
        "Transaction signatures verified by the node.",
        |scrape| node(scrape, |node| MetricValue::Integer(node.signatures.0)),
    ),
    counter(
        "quipu_signature_seconds_total",
        "Total time spent verifying transaction signatures.",
        |scrape| node(scrape, |node| MetricValue::Float(node.signatures.1.as_secs_f64())),
    ),
    gauge("quipu_client_connections", "Open client QUIC connections.", |scrape| {
        node(scrape, |node| integer(node.clients))
    }),
    gauge(
        "quipu_peer_connected",
        "1 if this node has a session with the peer.",
        |scrape| {
            let peers = scrape.node.iter().flat_map(|node| &node.peers);
            peers
                .map(|(name, session)| with_labels([name], flag(session.is_some())))
                .collect()
        },
    )
    .labelled(&["peer"]),
    gauge(
        "quipu_peer_reachable",
        "1 if the link to the peer has worked in both directions within the last three seconds.",
        |scrape| links(scrape, PeerLink::Working),
    )
    .labelled(&["peer"]),
    gauge(
        "quipu_peer_link_cut",
        "1 if this node does not reach the peer, but knows of another node that does.",
        |scrape| links(scrape, PeerLink::Cut),
    )
    .labelled(&["peer"]),
    gauge(
        "quipu_peer_round_trip_seconds",
        "Round-trip time to the peer.",
        |scrape| peers(scrape, |session| MetricValue::Float(session.round_trip.as_secs_f64())),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_sent_packets_total",
        "QUIC packets sent to the peer in the current session.",
        |scrape| peers(scrape, |session| MetricValue::Integer(session.sent_packets)),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_lost_packets_total",
        "QUIC packets sent to the peer and lost in the current session.",
        |scrape| peers(scrape, |session| MetricValue::Integer(session.lost_packets)),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_sent_bytes_total",
        "Bytes sent to the peer in the current session.",
        |scrape| peers(scrape, |session| MetricValue::Integer(session.sent_bytes)),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_received_bytes_total",
        "Bytes received from the peer in the current session.",
        |scrape| peers(scrape, |session| MetricValue::Integer(session.received_bytes)),
    )
    .labelled(&["peer"]),
    gauge(
        "quipu_peer_queue_bytes",
        "Bytes queued for sending to the peer.",
        |scrape| peers(scrape, |session| MetricValue::Integer(session.waiting_bytes)),
    )
    .labelled(&["peer"]),
    gauge(
        "quipu_store_bytes",
        "Size of the store, by component: tables and blobs on disk, buffers and cache in memory.",
        |scrape| {
            let sizes = scrape.node.iter().filter_map(|node| node.store).flat_map(|stats| {
                let disk = [("tables", stats.tables), ("blobs", stats.blobs)];
                disk.into_iter()
                    .chain([("buffers", stats.buffers), ("cache", stats.cache)])
            });
            sizes
                .map(|(component, bytes)| with_labels([component], MetricValue::Integer(bytes)))
                .collect()
        },
    )
    .labelled(&["in"]),
    gauge(
        "quipu_store_unmerged_bytes",
        "Bytes pending RocksDB compaction; if this keeps growing, RocksDB slows down writes.",
        |scrape| store(scrape, |stats| MetricValue::Integer(stats.unmerged)),
    ),
    gauge(
        "quipu_store_stalled",
        "1 if RocksDB is stopping or slowing down writes until compaction catches up.",
        |scrape| store(scrape, |stats| flag(stats.stopped || stats.slowed_to > 0)),
    ),
    gauge(
        "quipu_store_errors",
        "RocksDB background errors since the node started.",
        |scrape| store(scrape, |stats| MetricValue::Integer(stats.errors)),
    ),
    gauge(
        "quipu_disk_free_bytes",
        "Free space on the store's disk, in bytes.",
        |scrape| status(scrape, |status| MetricValue::Integer(status.disk.free)),
    ),
    gauge(
        "quipu_disk_floor_bytes",
        "Minimum free disk space, in bytes; below it, the node accepts no blocks and does not act as leader.",
        |scrape| status(scrape, |status| MetricValue::Integer(status.disk.floor)),
    ),
    counter(
        "quipu_blocks_damaged_total",
        "Stored blocks found to be corrupt.",
        |scrape| status(scrape, |status| MetricValue::Integer(status.disk.damaged)),
    ),
    counter(
        "quipu_blocks_repaired_total",
        "Corrupt blocks that were repaired.",
        |scrape| status(scrape, |status| MetricValue::Integer(status.disk.repaired)),
    ),
    counter(
        "quipu_blocks_scrubbed_total",
        "Stored blocks read by the scrubber to detect corruption.",
        |scrape| status(scrape, |status| MetricValue::Integer(status.disk.scrubbed)),
    ),
    gauge(
        "quipu_clock_ahead_seconds",
        "Offset of this node's clock from the median of the voters' clocks; positive if ahead, negative if behind.",
        |scrape| status(scrape, |status| signed_millis_as_seconds(status.clock.ahead_ms)),
    ),
    gauge(
        "quipu_clock_wrong",
        "1 if the clock offset is too large; the node then does not start elections.",
        |scrape| status(scrape, |status| flag(status.clock.wrong)),
    ),
    gauge(
        "quipu_chain_time_ahead_seconds",
        "How far the time of the last executed block is ahead of the clock; 0 if it is not ahead.",
        |scrape| node(scrape, |node| millis_as_seconds(node.chain_ahead_ms)),
    ),
    gauge(
        "quipu_accused_nodes",
        "Cases of node misbehaviour for which this node holds evidence that others can verify.",
        |scrape| status(scrape, |status| integer(status.accused.len())),
    ),
    gauge(
        "quipu_arrival_left",
        "History that the node has yet to fetch, in units of the current sync step; absent if nothing is missing.",
        |scrape| {
            let arriving = scrape.node.iter().filter_map(|node| node.status.arriving);
            let left = arriving.map(|arriving| (arriving.step.name(), arriving.total.saturating_sub(arriving.done)));
            left.map(|(step, left)| with_labels([step], MetricValue::Integer(left)))
                .collect()
        },
    )
    .labelled(&["step"]),
    counter(
        "quipu_process_cpu_seconds_total",
        "CPU time of the process: in user mode (program) and in kernel mode (system).",
        |scrape| {
            let times = [("program", scrape.usage.user_ms), ("system", scrape.usage.system_ms)];
            times
                .map(|(mode, ms)| with_labels([mode], millis_as_seconds(ms)))
                .into()
        },
    )
    .labelled(&["in"]),
    gauge(
        "quipu_process_resident_bytes",
        "Resident memory of the process, in bytes.",
        |scrape| vec![unlabelled(MetricValue::Integer(scrape.usage.resident))],
    ),
    counter(
        "quipu_process_written_bytes_total",
        "Bytes that the process has caused to be written to a disk.",
        |scrape| vec![unlabelled(MetricValue::Integer(scrape.usage.written))],
    ),
    gauge(
        "quipu_process_open_files",
        "Files and sockets that the process has open.",
        |scrape| vec![unlabelled(MetricValue::Integer(scrape.files.0))],
    ),
    gauge("quipu_process_max_files", "Limit on open file descriptors.", |scrape| {
        vec![unlabelled(MetricValue::Integer(scrape.files.1))]
    }),
    counter(
        "quipu_log_lines_dropped_total",
        "Log lines that were dropped because standard error was closed, full or too slow.",
        |_| {
            vec![unlabelled(MetricValue::Integer(
                crate::telemetry::logging::dropped_lines(),
            ))]
        },
    ),
    gauge(
        "quipu_intents_in_doubt",
        "Intents that the ledger has prepared and not finished. A scrape reads at most 10,000 of them, or 16 MiB.",
        |scrape| linked(scrape, |linked| integer(linked.intents)),
    ),
    gauge(
        "quipu_intent_locks",
        "Keys that those intents have locked, up to 10,000.",
        |scrape| linked(scrape, |linked| integer(linked.locks)),
    ),
    gauge(
        "quipu_intent_oldest_age_seconds",
        "Time since the oldest of those intents was prepared; 0 if there is none.",
        |scrape| linked(scrape, |linked| millis_as_seconds(linked.oldest_ms)),
    ),
    gauge(
        "quipu_shard_served_buckets",
        "Buckets of a sharded namespace that the ledger serves, out of 4,096.",
        |scrape| shards(scrape, |record| record.serving.len()),
    )
    .labelled(&["namespace"]),
    gauge(
        "quipu_shard_frozen_buckets",
        "Buckets of a sharded namespace that the ledger has frozen, to move them to another shard.",
        |scrape| {
            shards(scrape, |record| {
                record.outgoing.as_ref().map_or(0, |outgoing| outgoing.buckets.len())
            })
        },
    )
    .labelled(&["namespace"]),
    gauge(
        "quipu_archive_height",
        "Height up to which the archive has every block; 0 until the node has reached the archive.",
        |scrape| {
            archive(scrape, |archive| {
                MetricValue::Integer(archive.stats.next_height().get().saturating_sub(1))
            })
        },
    ),
    gauge(
        "quipu_archive_lag_blocks",
        "Executed blocks that are not archived yet.",
        |scrape| archive(scrape, |archive| MetricValue::Integer(archive.lag_blocks)),
    ),
    gauge(
        "quipu_archive_lag_seconds",
        "Age of the oldest executed block that is not archived yet; 0 if there is none.",
        |scrape| archive(scrape, |archive| millis_as_seconds(archive.lag_ms)),
    ),
    gauge(
        "quipu_archive_failing",
        "1 if the last attempt to write to the archive, or to check it before pruning, has failed.",
        |scrape| {
            archive(scrape, |archive| {
                flag(archive.stats.writes.is_failing() || archive.stats.checks.is_failing())
            })
        },
    ),
    counter(
        "quipu_archive_errors_total",
        "Failed attempts, by task: write (archiving blocks), check (reading them back before pruning).",
        |scrape| {
            archive_counts(scrape, |stats| {
                [("write", stats.writes.count()), ("check", stats.checks.count())]
            })
        },
    )
    .labelled(&["task"]),
    counter(
        "quipu_archive_damaged_copies_total",
        "Copies from archive peers that failed a check. The log names the peers.",
        |scrape| archive(scrape, |archive| MetricValue::Integer(archive.stats.copies.count())),
    ),
    counter(
        "quipu_archive_written_bytes_total",
        "Bytes of the segments that this node has uploaded, including those that were replaced later.",
        |scrape| {
            archive(scrape, |archive| {
                MetricValue::Integer(archive.stats.written_bytes.load(Ordering::Relaxed))
            })
        },
    ),
    counter(
        "quipu_archive_reads_total",
        "Reads of pruned blocks, by result: cached, fetched (from the archive), or failed.",
        |scrape| {
            archive_counts(scrape, |stats| {
                [
                    ("cached", stats.cached_reads.load(Ordering::Relaxed)),
                    ("fetched", stats.fetched_reads.load(Ordering::Relaxed)),
                    ("failed", stats.reads.count()),
                ]
            })
        },
    )
    .labelled(&["result"]),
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

fn flag(value: bool) -> MetricValue {
    MetricValue::Integer(u64::from(value))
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

fn node(scrape: &Scrape, read: impl Fn(&NodeScrape) -> MetricValue) -> Vec<MetricSample> {
    scrape.node.iter().map(|node| unlabelled(read(node))).collect()
}

fn status(scrape: &Scrape, read: impl Fn(&NodeStatus) -> MetricValue) -> Vec<MetricSample> {
    node(scrape, |node| read(&node.status))
}

fn store(scrape: &Scrape, read: impl Fn(StoreStats) -> MetricValue) -> Vec<MetricSample> {
    let all_stats = scrape.node.iter().filter_map(|node| node.store);
    all_stats.map(|stats| unlabelled(read(stats))).collect()
}

fn linked(scrape: &Scrape, read: impl Fn(&LinkedScrape) -> MetricValue) -> Vec<MetricSample> {
    let all = scrape.node.iter().flat_map(|node| &node.linked);
    all.map(|linked| unlabelled(read(linked))).collect()
}

/// One sample for each sharded namespace.
fn shards(scrape: &Scrape, count: impl Fn(&ShardRecord) -> usize) -> Vec<MetricSample> {
    let all = scrape.node.iter().flat_map(|node| &node.linked);
    all.flat_map(|linked| &linked.shards)
        .map(|(namespace, record)| with_labels([namespace], integer(count(record))))
        .collect()
}

fn archive(scrape: &Scrape, read: impl Fn(&ArchiveScrape) -> MetricValue) -> Vec<MetricSample> {
    let archives = scrape.node.iter().flat_map(|node| &node.archive);
    archives.map(|archive| unlabelled(read(archive))).collect()
}

/// One sample for each label and count, if the node has an archive.
fn archive_counts<const N: usize>(
    scrape: &Scrape,
    read: impl Fn(&ArchiveStats) -> [(&'static str, u64); N],
) -> Vec<MetricSample> {
    let archives = scrape.node.iter().flat_map(|node| &node.archive);
    let counts = archives.flat_map(|archive| read(&archive.stats));
    counts
        .map(|(label, count)| with_labels([label], MetricValue::Integer(count)))
        .collect()
}

fn stages(scrape: &Scrape, read: impl Fn(&StageLatencySample) -> MetricValue) -> Vec<MetricSample> {
    let stages = scrape.node.iter().flat_map(|node| &node.stages);
    stages.map(|stage| with_labels([&stage.name], read(stage))).collect()
}

/// One sample for each connected peer.
fn peers(scrape: &Scrape, read: impl Fn(&SessionStats) -> MetricValue) -> Vec<MetricSample> {
    let peers = scrape.node.iter().flat_map(|node| &node.peers);
    let connected = peers.filter_map(|(name, session)| Some((name, session.as_ref()?)));
    connected
        .map(|(name, session)| with_labels([name], read(session)))
        .collect()
}

/// One sample for each other node, which is 1 if the link to it is in this state.
fn links(scrape: &Scrape, state: PeerLink) -> Vec<MetricSample> {
    let links = scrape.node.iter().flat_map(|node| &node.links);
    links
        .map(|(name, link)| with_labels([name], flag(*link == state)))
        .collect()
}
