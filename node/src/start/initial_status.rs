//! The status that a node publishes when it starts to listen.
//!
//! Background threads update the status later, and on a busy machine much later. `arriving`, `accused` and `disk.free`
//! are therefore read here: their defaults would claim that the chain is complete, that no node has misbehaved, and
//! that the disk has no space. `disk.full` stays false until the free-space monitor makes the node refuse blocks.

use quipu_client::protocol::{ClockStatus, DiskStatus, NodeStatus, SyncPhase, SyncProgress};
use quipu_consensus::engine::Role;
use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::block::ExecutionCommitment;
use quipu_ledger::membership::Node;
use quipu_ledger::store::Store;

use super::PreparedNode;
use super::load::StartupState;
use super::rollback_check::LoadedWatermark;
use crate::evidence::EvidenceFiles;
use crate::sync::backfill;
use crate::telemetry::status::SharedStatus;
use crate::telemetry::version::VERSION;

/// The status of a node that begins state sync, with the role `joining`.
pub(super) fn joining(prepared: &PreparedNode, node: &Node, store: &Store) -> SharedStatus {
    let executed = store.view().ok().and_then(|view| view.executed()).unwrap_or_default();
    let evidence = EvidenceFiles::open(store.clone());
    let status = NodeStatus {
        role: "joining".to_owned(),
        commit: executed.height,
        executed,
        arriving: Some(SyncProgress { step: SyncPhase::State, done: 0, total: 0 }),
        ..from_disk(node, store, &evidence, prepared.config.min_free())
    };
    SharedStatus::new(status, TimeMs::ZERO).with_engine(prepared.extra.engine)
}

/// The status of a node whose event loop is about to start, with the role `waiting`.
pub(super) fn starting(
    prepared: &PreparedNode,
    node: &Node,
    store: &Store,
    evidence: &EvidenceFiles,
    startup: &StartupState,
    watermark: &LoadedWatermark,
) -> SharedStatus {
    let state = &startup.beginning;
    let engine = state.engine.status();
    debug_assert_ne!(engine.role, Role::Leader, "a node never starts as leader");
    let mut status = NodeStatus {
        term: engine.term,
        leader: engine.leader,
        tip: engine.tip,
        commit: engine.commit.height,
        certified: state.certificate.as_ref().map_or(Height::ZERO, |newest| newest.height),
        executed: state.executed.values().next_back().copied().unwrap_or_default(),
        ..from_disk(node, store, evidence, prepared.config.min_free())
    };
    status.disk.lost = watermark.lost;
    SharedStatus::new(status, state.executed_time).with_engine(prepared.extra.engine)
}

/// A status with the fields that are read from disk, and placeholders for those of consensus and execution.
pub(super) fn from_disk(node: &Node, store: &Store, evidence: &EvidenceFiles, min_free: u64) -> NodeStatus {
    NodeStatus {
        network: store.network(),
        slot: node.slot,
        name: node.name.clone(),
        role: "waiting".to_owned(),
        term: store.tip().term,
        leader: None,
        tip: store.tip(),
        commit: Height::ZERO,
        certified: Height::ZERO,
        executed: ExecutionCommitment::default(),
        waiting: 0,
        version: VERSION.to_owned(),
        disk: DiskStatus {
            // If the query fails, the free-space monitor halts the node with the reason once it runs.
            free: store.free_space().unwrap_or_default(),
            floor: min_free,
            ..DiskStatus::default()
        },
        clock: ClockStatus::default(),
        arriving: backfill::initial_progress(store),
        accused: evidence.accused(),
    }
}
