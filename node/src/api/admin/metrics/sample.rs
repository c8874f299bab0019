//! Keeps everything that the metrics of one moment are made of, read once.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use quipu_client::protocol::NodeStatus;
use quipu_client::protocol::metrics::{StageRead, Usage};
use quipu_crypto::id::Slot;
use quipu_ledger::store::Load;

use crate::api::admin::health::{Failing, Health};
use crate::network::SessionLoad;
use crate::queue::fair::Room;

/// A node at one moment; of one that starts, only what any process has.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) usage: Usage,
    /// Open files, and how many may be open.
    pub(super) files: (u64, u64),
    /// Which part fails, where one does.
    pub(super) failing: Option<&'static str>,
    pub(super) node: Option<Node>,
}

/// A node that takes part.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) status: NodeStatus,
    /// Time of the last executed block, ms.
    pub(super) executed_time: u64,
    /// How far that is ahead of the clock, ms.
    pub(super) chain_ahead_ms: u64,
    /// Executed with effect, and without.
    pub(super) results: (u64, u64),
    pub(super) leader_changes: u64,
    pub(super) stages: Vec<StageRead>,
    /// Verified signatures, and how long that took.
    pub(super) signatures: (u64, Duration),
    pub(super) door: Room,
    pub(super) clients: usize,
    /// The other nodes by name, and the session with each that has one.
    pub(super) peers: BTreeMap<String, Option<SessionLoad>>,
    /// None where the database does not answer.
    pub(super) store: Option<Load>,
}

impl Reading {
    pub(super) fn now(health: &Health, ready: &Result<(), Failing>) -> Self {
        Self {
            usage: Usage::now(),
            files: files(),
            failing: ready.as_ref().err().map(|failing| failing.part),
            node: health.running().map(|running| {
                let status = running.status.get();
                let sessions = running.peers.load();
                let session = |slot: Slot| sessions.iter().find(|session| session.slot == slot).copied();
                let members = running.members.now();
                let others = members.nodes.iter().filter(|node| node.slot != status.slot);
                Node {
                    executed_time: running.status.executed_time().get(),
                    chain_ahead_ms: running.status.chain_ahead_ms(),
                    results: running.status.results(),
                    leader_changes: running.status.leader_changes(),
                    stages: running.stages.read().as_slice().to_vec(),
                    signatures: running.verified.spent(),
                    door: running.door.now(),
                    clients: running.clients.now(),
                    peers: others.map(|node| (node.name.clone(), session(node.slot))).collect(),
                    store: running.store.load_now().ok(),
                    status,
                }
            }),
        }
    }
}

/// Open files, and the limit that the system has set; 0 where it does not tell.
fn files() -> (u64, u64) {
    let open = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let (soft, _) = rlimit::Resource::NOFILE.get().unwrap_or_default();
    (u64::try_from(open).unwrap_or(u64::MAX), soft)
}
