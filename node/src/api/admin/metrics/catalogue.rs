//! The table of all metrics, with their names, help texts and sources. `docs/metrics.md` is generated from it, and a
//! test checks that the file is current.

use std::sync::atomic::Ordering;

use quipu_client::protocol::NodeStatus;
use quipu_client::protocol::metrics::StageLatencySample;
use quipu_consensus::engine::BftStatus;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::Membership;
use quipu_ledger::shard::ShardRecord;
use quipu_ledger::store::{StoreStats, TaskStatus};

use super::linked::LinkedScrape;
use super::sample::{ArchiveScrape, NodeScrape, PeerLink, Scrape};
use super::{Metric, MetricKind, MetricSample, MetricValue, histogram_value, seconds};
use crate::api::admin::signers::Signers;
use crate::network::SessionStats;
use crate::telemetry::access_log::AccessLog;
use crate::telemetry::archive::ArchiveStats;
use crate::telemetry::logging::dropped_lines;
use crate::telemetry::version::VERSION;

/// All metrics of a node, grouped by subject.
pub const CATALOGUE: &[Metric] = &[
    gauge(
        "quipu_build_info",
        "Always 1; the label gives the program's version.",
        |_| by_label([(VERSION, 1_u64)]),
    )
    .labelled(&["version"]),
    gauge(
        "quipu_node_info",
        "Always 1; the labels identify the node and its network.",
        |scrape| {
            let nodes = scrape.node.iter().map(|node| &node.status);
            let labels = nodes.map(|status| [status.name.clone(), status.slot.to_string(), status.network.to_string()]);
            labels.map(|labels| with_labels(labels, 1_u64)).collect()
        },
    )
    .labelled(&["node", "slot", "network"]),
    gauge(
        "quipu_engine_info",
        "Always 1; the label gives the engine that the node runs: raft, paxos or bft.",
        |scrape| by_label(scrape.node.iter().map(|node| (node.engine.name(), 1_u64))),
    )
    .labelled(&["engine"]),
    gauge(
        "quipu_chain_level",
        "Protocol level of the chain, after the last block that the node has executed.",
        |scrape| node(scrape, |node| u64::from(node.chain_level.0)),
    ),
    gauge(
        "quipu_highest_level",
        "Highest protocol level that the node's program implements.",
        |_| one(u64::from(Level::HIGHEST.0)),
    ),
    gauge(
        "quipu_ready",
        "1 if the node is ready, as reported by /readyz; otherwise 0, and the label names the failing check.",
        |scrape| by_label([(scrape.failing.unwrap_or_default(), scrape.failing.is_none())]),
    )
    .labelled(&["failing"]),
    gauge(
        "quipu_tip_height",
        "Height of the node's last block, committed or not.",
        |scrape| status(scrape, |status| status.tip.height.get()),
    ),
    gauge(
        "quipu_committed_height",
        "Height of the last block that the node knows to be committed.",
        |scrape| status(scrape, |status| status.commit.get()),
    ),
    gauge(
        "quipu_executed_height",
        "Height of the last block that the node has executed.",
        |scrape| status(scrape, |status| status.executed.height.get()),
    ),
    gauge(
        "quipu_certified_height",
        "Height of the last block for which the node has a certificate.",
        |scrape| status(scrape, |status| status.certified.get()),
    ),
    gauge(
        "quipu_pruned_height",
        "Height below which the node has pruned the transactions; 0 if it has pruned nothing.",
        |scrape| node(scrape, |node| node.pruned),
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
            by_label([("applied", applied), ("failed", failed)])
        },
    )
    .labelled(&["result"]),
    gauge(
        "quipu_term",
        "Current consensus term; it increases with every election.",
        |scrape| status(scrape, |status| status.term.get()),
    ),
    gauge(
        "quipu_signing_voters",
        "Voters that can sign a block: some node reaches them, and they report no full disk, lost writes or state sync.",
        |scrape| signers(scrape, |signers| signers.able),
    ),
    gauge("quipu_quorum_voters", "Voters that must sign a block for it to commit.", |scrape| {
        signers(scrape, |signers| signers.quorum)
    }),
    gauge("quipu_is_leader", "1 if this node is the leader.", |scrape| {
        status(scrape, |status| status.leader == Some(status.slot))
    }),
    gauge("quipu_has_leader", "1 if this node knows the leader.", |scrape| {
        status(scrape, |status| status.leader.is_some())
    }),
    counter(
        "quipu_leader_changes_total",
        "Leader changes seen by this node, including changes to having no leader.",
        |scrape| node(scrape, |node| node.leader_changes),
    ),
    gauge(
        "quipu_bft_timeout_doublings",
        "BFT only: how often the timeouts for stalls and rotation are doubled, because blocks commit too slowly; 0 to 4.",
        |scrape| bft(scrape, |status, _| one(u64::from(status.backoff))),
    ),
    counter(
        "quipu_bft_terms_ended_total",
        "BFT only: ended terms, by the node that asked first and its reason: no_leader, step_down, silence, stall or rotation.",
        |scrape| {
            bft(scrape, |status, members| {
                let samples = status.ended_terms.iter().filter_map(|((reason, slot), count)| {
                    Some(with_labels([reason.name(), &members.node(*slot)?.name], *count))
                });
                samples.collect()
            })
        },
    )
    .labelled(&["reason", "asked_by"]),
    counter(
        "quipu_bft_missing_signatures_total",
        "BFT only: blocks that this node committed as leader while the voter's signatures lagged by more than eight blocks.",
        |scrape| {
            bft(scrape, |status, members| {
                let missing = |slot| status.missing_signatures.get(slot).copied().unwrap_or(0);
                by_label(members.voters().map(|voter| (&voter.name, missing(&voter.slot))))
            })
        },
    )
    .labelled(&["voter"]),
    gauge(
        "quipu_queue_transactions",
        "Waiting transactions, by queue: door (the ingress queue), replica (awaiting a block or their result).",
        |scrape| {
            let queues = |node: &NodeScrape| [("door", node.ingress.items as u64), ("replica", node.status.waiting)];
            by_label(scrape.node.iter().flat_map(queues))
        },
    )
    .labelled(&["queue"]),
    gauge(
        "quipu_queue_bytes",
        "Total size of the transactions awaiting admission, in bytes.",
        |scrape| node(scrape, |node| node.ingress.bytes),
    ),
    histogram(
        "quipu_stage_wait_seconds",
        "Time that transactions wait before each pipeline stage.",
        |scrape| stages(scrape, |stage| histogram_value(&stage.queue)),
    )
    .labelled(&["stage"]),
    histogram(
        "quipu_stage_seconds",
        "Processing time of each pipeline stage, observed once per transaction; for stage log, a synced write.",
        |scrape| stages(scrape, |stage| histogram_value(&stage.service)),
    )
    .labelled(&["stage"]),
    counter(
        "quipu_stage_batches_total",
        "Batches processed by each pipeline stage; for stage log, synced writes.",
        |scrape| stages(scrape, |stage| stage.batches),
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
        |scrape| node(scrape, |node| node.signatures.0),
    ),
    counter(
        "quipu_signature_seconds_total",
        "Total time spent verifying transaction signatures.",
        |scrape| node(scrape, |node| node.signatures.1),
    ),
    gauge("quipu_client_connections", "Open client QUIC connections.", |scrape| {
        node(scrape, |node| node.clients)
    }),
    gauge(
        "quipu_peer_connected",
        "1 if this node has a session with the peer.",
        |scrape| {
            let peers = scrape.node.iter().flat_map(|node| &node.peers);
            by_label(peers.map(|(name, session)| (name, session.is_some())))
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
        |scrape| peers(scrape, |session| session.round_trip),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_sent_packets_total",
        "QUIC packets sent to the peer in the current session.",
        |scrape| peers(scrape, |session| session.sent_packets),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_lost_packets_total",
        "QUIC packets sent to the peer and lost in the current session.",
        |scrape| peers(scrape, |session| session.lost_packets),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_sent_bytes_total",
        "Bytes sent to the peer in the current session.",
        |scrape| peers(scrape, |session| session.sent_bytes),
    )
    .labelled(&["peer"]),
    counter(
        "quipu_peer_received_bytes_total",
        "Bytes received from the peer in the current session.",
        |scrape| peers(scrape, |session| session.received_bytes),
    )
    .labelled(&["peer"]),
    gauge(
        "quipu_peer_queue_bytes",
        "Bytes queued for sending to the peer.",
        |scrape| peers(scrape, |session| session.waiting_bytes),
    )
    .labelled(&["peer"]),
    gauge(
        "quipu_store_bytes",
        "Size of the store, by component: tables and blobs on disk, buffers and cache in memory.",
        |scrape| {
            by_label(scrape.node.iter().filter_map(|node| node.store).flat_map(|stats| {
                let disk = [("tables", stats.tables), ("blobs", stats.blobs)];
                disk.into_iter()
                    .chain([("buffers", stats.buffers), ("cache", stats.cache)])
            }))
        },
    )
    .labelled(&["in"]),
    gauge(
        "quipu_store_unmerged_bytes",
        "Bytes pending RocksDB compaction; if this keeps growing, RocksDB slows down writes.",
        |scrape| store(scrape, |stats| stats.unmerged),
    ),
    gauge(
        "quipu_store_stalled",
        "1 if RocksDB is stopping or slowing down writes until compaction catches up.",
        |scrape| store(scrape, |stats| stats.stopped || stats.slowed_to > 0),
    ),
    gauge(
        "quipu_store_errors",
        "RocksDB background errors since the node started.",
        |scrape| store(scrape, |stats| stats.errors),
    ),
    gauge(
        "quipu_disk_free_bytes",
        "Free space on the store's disk, in bytes.",
        |scrape| status(scrape, |status| status.disk.free),
    ),
    gauge(
        "quipu_disk_floor_bytes",
        "Minimum free disk space, in bytes; below it, the node accepts no blocks and does not act as leader.",
        |scrape| status(scrape, |status| status.disk.floor),
    ),
    gauge(
        "quipu_disk_merge_bytes",
        "Free disk space that RocksDB's merges need above that minimum, in bytes; with less, large merges wait and reads get slower.",
        |scrape| node(scrape, |node| node.merge_space),
    ),
    counter(
        "quipu_blocks_damaged_total",
        "Stored blocks found to be corrupt.",
        |scrape| status(scrape, |status| status.disk.damaged),
    ),
    counter(
        "quipu_blocks_repaired_total",
        "Corrupt blocks that were repaired.",
        |scrape| status(scrape, |status| status.disk.repaired),
    ),
    counter(
        "quipu_blocks_scrubbed_total",
        "Stored blocks read by the scrubber to detect corruption.",
        |scrape| status(scrape, |status| status.disk.scrubbed),
    ),
    gauge(
        "quipu_task_failing",
        "1 if the last attempt of a background task has failed; /readyz gives the error. A task appears with its first attempt.",
        |scrape| tasks(scrape, |task| task.error.is_some()),
    )
    .labelled(&["task"]),
    counter(
        "quipu_task_failures_total",
        "Failed attempts of a background task.",
        |scrape| tasks(scrape, |task| task.failures),
    )
    .labelled(&["task"]),
    gauge(
        "quipu_clock_ahead_seconds",
        "Offset of this node's clock from the median of the voters' clocks; positive if ahead, negative if behind.",
        |scrape| status(scrape, |status| signed_millis_as_seconds(status.clock.ahead_ms)),
    ),
    gauge(
        "quipu_clock_wrong",
        "1 if the clock offset is too large; the node then does not start elections.",
        |scrape| status(scrape, |status| status.clock.wrong),
    ),
    gauge(
        "quipu_chain_time_ahead_seconds",
        "How far the time of the last executed block is ahead of the clock; 0 if it is not ahead.",
        |scrape| node(scrape, |node| millis_as_seconds(node.chain_ahead_ms)),
    ),
    gauge(
        "quipu_accused_nodes",
        "Cases of node misbehaviour for which this node holds evidence that others can verify.",
        |scrape| status(scrape, |status| status.accused.len()),
    ),
    gauge(
        "quipu_arrival_left",
        "History that the node has yet to fetch, in units of the current sync step; absent if no sync is under way.",
        |scrape| {
            let arriving = scrape.node.iter().filter_map(|node| node.status.arriving);
            by_label(arriving.map(|arriving| (arriving.step.name(), arriving.total.saturating_sub(arriving.done))))
        },
    )
    .labelled(&["step"]),
    counter(
        "quipu_process_cpu_seconds_total",
        "CPU time of the process: in user mode (program) and in kernel mode (system).",
        |scrape| {
            let times = [("program", scrape.usage.user_ms), ("system", scrape.usage.system_ms)];
            by_label(times.map(|(mode, ms)| (mode, millis_as_seconds(ms))))
        },
    )
    .labelled(&["in"]),
    gauge(
        "quipu_process_resident_bytes",
        "Resident memory of the process, in bytes.",
        |scrape| one(scrape.usage.resident),
    ),
    counter(
        "quipu_process_written_bytes_total",
        "Bytes that the process has caused to be written to a disk.",
        |scrape| one(scrape.usage.written),
    ),
    gauge(
        "quipu_process_open_files",
        "Files and sockets that the process has open.",
        |scrape| one(scrape.files.0),
    ),
    gauge("quipu_process_max_files", "Limit on open file descriptors.", |scrape| {
        one(scrape.files.1)
    }),
    counter(
        "quipu_log_lines_dropped_total",
        "Log lines that were dropped because standard error was closed, full or too slow.",
        |_| one(dropped_lines()),
    ),
    gauge(
        "quipu_access_log_failing",
        "1 if the access log cannot be written, so that the node refuses reads and HTTP requests.",
        |scrape| node(scrape, |node| node.access_log.as_ref().is_some_and(AccessLog::is_failing)),
    ),
    counter(
        "quipu_access_log_lost_requests_total",
        "Requests whose lines could not be written to the access log.",
        |scrape| node(scrape, |node| node.access_log.as_ref().map_or(0, AccessLog::lost_requests)),
    ),
    gauge(
        "quipu_intents_in_doubt",
        "Intents that the ledger has prepared and not finished. A scrape reads at most 10,000 of them, or 16 MiB.",
        |scrape| linked(scrape, |linked| linked.intents),
    ),
    gauge(
        "quipu_intent_locks",
        "Keys that those intents have locked, up to 10,000.",
        |scrape| linked(scrape, |linked| linked.locks),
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
        |scrape| archive(scrape, |archive| archive.stats.next_height().get().saturating_sub(1)),
    ),
    gauge(
        "quipu_archive_lag_blocks",
        "Executed blocks that are not archived yet.",
        |scrape| archive(scrape, |archive| archive.lag_blocks),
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
                archive.stats.writes.is_failing() || archive.stats.checks.is_failing()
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
        |scrape| archive(scrape, |archive| archive.stats.copies.count()),
    ),
    counter(
        "quipu_archive_written_bytes_total",
        "Bytes of the segments that this node has uploaded, including those that were replaced later.",
        |scrape| archive(scrape, |archive| archive.stats.written_bytes.load(Ordering::Relaxed)),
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
    Metric { name, kind, labels, help, read }
}

impl Metric {
    /// Sets the metric's label names.
    const fn labelled(self, labels: &'static [&'static str]) -> Self {
        Self { labels, ..self }
    }
}

/// A single sample without labels.
fn one(value: impl Into<MetricValue>) -> Vec<MetricSample> {
    vec![(Vec::new(), value.into())]
}

/// A sample with the given label values.
fn with_labels<const N: usize>(labels: [impl ToString; N], value: impl Into<MetricValue>) -> MetricSample {
    (labels.map(|label| label.to_string()).into(), value.into())
}

/// The samples of a metric that has one label.
fn by_label(values: impl IntoIterator<Item = (impl ToString, impl Into<MetricValue>)>) -> Vec<MetricSample> {
    Vec::from_iter(values.into_iter().map(|(label, value)| with_labels([label], value)))
}

#[expect(clippy::cast_precision_loss, reason = "a measurement")]
fn millis_as_seconds(ms: u64) -> MetricValue {
    MetricValue::Float(ms as f64 / 1e3)
}

#[expect(clippy::cast_precision_loss, reason = "a measurement")]
fn signed_millis_as_seconds(ms: i64) -> MetricValue {
    MetricValue::Float(ms as f64 / 1e3)
}

fn node<V: Into<MetricValue>>(scrape: &Scrape, read: impl Fn(&NodeScrape) -> V) -> Vec<MetricSample> {
    scrape.node.iter().flat_map(|node| one(read(node))).collect()
}

fn signers(scrape: &Scrape, read: impl Fn(&Signers) -> usize) -> Vec<MetricSample> {
    let signers = scrape.node.as_ref().and_then(|node| node.signers.as_ref());
    signers.map(|signers| one(u64::try_from(read(signers)).unwrap_or(u64::MAX))).unwrap_or_default()
}

fn status<V: Into<MetricValue>>(scrape: &Scrape, read: impl Fn(&NodeStatus) -> V) -> Vec<MetricSample> {
    node(scrape, |node| read(&node.status))
}

fn bft(scrape: &Scrape, read: impl Fn(&BftStatus, &Membership) -> Vec<MetricSample>) -> Vec<MetricSample> {
    let samples = |node: &NodeScrape| Some(read(node.bft.as_ref()?, &node.members));
    scrape.node.as_ref().and_then(samples).unwrap_or_default()
}

fn store<V: Into<MetricValue>>(scrape: &Scrape, read: impl Fn(StoreStats) -> V) -> Vec<MetricSample> {
    let all_stats = scrape.node.iter().filter_map(|node| node.store);
    all_stats.flat_map(|stats| one(read(stats))).collect()
}

fn tasks<V: Into<MetricValue>>(scrape: &Scrape, read: impl Fn(&TaskStatus) -> V) -> Vec<MetricSample> {
    let all = scrape.node.iter().flat_map(|node| &node.tasks);
    by_label(all.map(|(name, task)| (name, read(task))))
}

fn linked<V: Into<MetricValue>>(scrape: &Scrape, read: impl Fn(&LinkedScrape) -> V) -> Vec<MetricSample> {
    let all = scrape.node.iter().flat_map(|node| &node.linked);
    all.flat_map(|linked| one(read(linked))).collect()
}

/// One sample for each sharded namespace.
fn shards(scrape: &Scrape, count: impl Fn(&ShardRecord) -> usize) -> Vec<MetricSample> {
    let all = scrape.node.iter().flat_map(|node| &node.linked);
    let records = all.flat_map(|linked| &linked.shards);
    by_label(records.map(|(namespace, record)| (namespace, count(record))))
}

fn archive<V: Into<MetricValue>>(scrape: &Scrape, read: impl Fn(&ArchiveScrape) -> V) -> Vec<MetricSample> {
    let archives = scrape.node.iter().flat_map(|node| &node.archive);
    archives.flat_map(|archive| one(read(archive))).collect()
}

/// One sample for each label and count, if the node has an archive.
fn archive_counts<const N: usize>(
    scrape: &Scrape,
    read: impl Fn(&ArchiveStats) -> [(&'static str, u64); N],
) -> Vec<MetricSample> {
    let archives = scrape.node.iter().flat_map(|node| &node.archive);
    by_label(archives.flat_map(|archive| read(&archive.stats)))
}

fn stages<V: Into<MetricValue>>(scrape: &Scrape, read: impl Fn(&StageLatencySample) -> V) -> Vec<MetricSample> {
    let stages = scrape.node.iter().flat_map(|node| &node.stages);
    by_label(stages.map(|stage| (&stage.name, read(stage))))
}

/// One sample for each connected peer.
fn peers<V: Into<MetricValue>>(scrape: &Scrape, read: impl Fn(&SessionStats) -> V) -> Vec<MetricSample> {
    let peers = scrape.node.iter().flat_map(|node| &node.peers);
    by_label(peers.filter_map(|(name, session)| Some((name, read(session.as_ref()?)))))
}

/// One sample for each other node, which is 1 if the link to it is in this state.
fn links(scrape: &Scrape, state: PeerLink) -> Vec<MetricSample> {
    let links = scrape.node.iter().flat_map(|node| &node.links);
    by_label(links.map(|(name, link)| (name, *link == state)))
}
