//! The raw values behind all metrics, collected once per scrape.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use procfs::process::Process;
use quipu_client::protocol::metrics::{ProcessUsage, StageLatencySample};
use quipu_client::protocol::{NodeStatus, OrderingEngine};
use quipu_consensus::engine::BftStatus;
use quipu_crypto::id::Slot;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::Membership;
use quipu_ledger::store::{StoreStats, TaskStatus};

use super::linked::LinkedScrape;
use crate::api::admin::health::{FailedCheck, Health, NodeHandles};
use crate::api::admin::signers::Signers;
use crate::collections::fair::Capacity;
use crate::network::SessionStats;
use crate::telemetry::access_log::AccessLog;
use crate::telemetry::archive::ArchiveStats;

/// The values for one scrape. While the node is starting, only the process-level values are present.
#[derive(Debug)]
pub(super) struct Scrape {
    pub(super) usage: ProcessUsage,
    /// The number of open files, and the limit.
    pub(super) files: (u64, u64),
    /// The name of the failing readiness check, if any.
    pub(super) failing: Option<&'static str>,
    pub(super) node: Option<NodeScrape>,
}

/// The values that exist only once the node is active.
#[derive(Debug)]
pub(super) struct NodeScrape {
    pub(super) status: NodeStatus,
    pub(super) engine: OrderingEngine,
    pub(super) chain_level: Level,
    /// The time of the last executed block, in milliseconds since 1970.
    pub(super) executed_time: u64,
    /// How far that time is ahead of the local clock, in milliseconds.
    pub(super) chain_ahead_ms: u64,
    /// The numbers of applied and of failed transactions.
    pub(super) results: (u64, u64),
    pub(super) leader_changes: u64,
    pub(super) bft: Option<BftStatus>,
    pub(super) signers: Option<Signers>,
    pub(super) members: Arc<Membership>,
    pub(super) stages: Vec<StageLatencySample>,
    /// The number of verified signatures, and the time spent verifying them.
    pub(super) signatures: (u64, Duration),
    pub(super) ingress: Capacity,
    pub(super) clients: usize,
    /// The other nodes by name, with session statistics for those that are connected.
    pub(super) peers: BTreeMap<String, Option<SessionStats>>,
    /// The other nodes by name, with the state of the link to each.
    pub(super) links: BTreeMap<String, PeerLink>,
    /// RocksDB statistics, or `None` if they could not be read.
    pub(super) store: Option<StoreStats>,
    pub(super) merge_space: u64,
    pub(super) pruned: u64,
    pub(super) tasks: BTreeMap<&'static str, TaskStatus>,
    pub(super) archive: Option<ArchiveScrape>,
    pub(super) access_log: Option<AccessLog>,
    /// Intents and shards, or `None` if the state could not be read.
    pub(super) linked: Option<LinkedScrape>,
}

/// The state of this node's link to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PeerLink {
    Working,
    /// Only other nodes reach the peer.
    Cut,
    /// No node is known to reach the peer, which may have stopped.
    Absent,
}

/// The values that exist only if the node has an archive.
#[derive(Debug)]
pub(super) struct ArchiveScrape {
    pub(super) stats: Arc<ArchiveStats>,
    /// The number of executed blocks that are not archived.
    pub(super) lag_blocks: u64,
    /// The age of the oldest of them, in milliseconds.
    pub(super) lag_ms: u64,
}

impl ArchiveScrape {
    fn now(node: &NodeHandles, status: &NodeStatus) -> Option<Self> {
        let stats = Arc::clone(node.status.archive.get()?);
        let lag_blocks = status.executed.height.next().since(stats.next_height());
        let oldest = node.store.header(stats.next_height()).ok().flatten();
        let oldest = oldest.filter(|_| lag_blocks > 0);
        Some(Self { lag_blocks, lag_ms: oldest.map_or(0, |oldest| node.status.time().since(oldest.time)), stats })
    }
}

impl Scrape {
    pub(super) fn now(health: &Health, ready: &Result<(), FailedCheck>) -> Self {
        Self {
            usage: ProcessUsage::now(),
            files: open_files(),
            failing: ready.as_ref().err().map(|failing| failing.part),
            node: health.running().map(|running| {
                let status = running.status.get();
                let sessions = running.peers.load();
                let session = |slot: Slot| sessions.iter().find(|session| session.slot == slot).copied();
                let members = running.members.now();
                let others = members.nodes.iter().filter(|node| node.slot != status.slot);
                let links = running.status.links();
                let link = |peer: Slot| match links.get(status.slot).and_then(|own| own.reaches(peer)) {
                    Some(true) => PeerLink::Working,
                    _ if links.is_reached(peer) => PeerLink::Cut,
                    _ => PeerLink::Absent,
                };
                NodeScrape {
                    engine: running.status.engine(),
                    links: others.clone().map(|node| (node.name.clone(), link(node.slot))).collect(),
                    chain_level: running.chain_level(),
                    executed_time: running.status.executed_time().get(),
                    chain_ahead_ms: running.status.chain_ahead_ms(),
                    results: running.status.results(),
                    leader_changes: running.status.leader_changes(),
                    signers: health.signers(),
                    bft: running.status.bft.lock().clone(),
                    stages: running.stages.read().as_slice().to_vec(),
                    signatures: running.verified.spent(),
                    ingress: running.door.now(),
                    clients: running.clients.now(),
                    peers: others.map(|node| (node.name.clone(), session(node.slot))).collect(),
                    store: running.store.stats().ok(),
                    merge_space: running.store.merge_space().unwrap_or(0),
                    pruned: running.store.pruned().get(),
                    tasks: running.store.tasks().statuses(),
                    archive: ArchiveScrape::now(running, &status),
                    access_log: running.status.access_log.clone(),
                    linked: LinkedScrape::now(running).ok(),
                    status,
                    members,
                }
            }),
        }
    }
}

/// The number of open files and the soft limit. Each is 0 if it cannot be read.
fn open_files() -> (u64, u64) {
    let open = Process::myself().and_then(|process| process.fd_count()).unwrap_or(0);
    let (soft, _) = rlimit::Resource::NOFILE.get().unwrap_or_default();
    (u64::try_from(open).unwrap_or(u64::MAX), soft)
}
