//! Publication of the node's status by the event loop.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use quipu_consensus::engine::{EngineKind, EngineStatus, Role};
use quipu_consensus::input::Tick;
use quipu_consensus::step_down::StepDownReason;
use quipu_crypto::id::{Slot, Term};
use quipu_ledger::quorum::QuorumRule;

use crate::diagnostics::peer_names;
use crate::membership::{MembershipPublisher, is_quorum};
use crate::network::Peers;
use crate::network::reachability::LinkMonitor;
use crate::protocol::block::to_configuration;
use crate::replica::Replica;
use crate::storage::corruption::CorruptionReporter;
use crate::telemetry::status::{SharedStatus, reported_engine, role_name};

/// Publishes the replica's status to the other threads, and logs its changes.
pub(crate) struct StatusPublisher {
    shared: Arc<SharedStatus>,
    /// Holds the counters of corrupt and repaired blocks.
    corruption: CorruptionReporter,
    link_monitor: LinkMonitor,
    /// The role, term and leader that were last logged.
    logged_role: Option<(Role, Term, Option<Slot>)>,
    /// Whether this node's clock was last logged as being too far from its peers' clocks.
    clock_wrong: bool,
}

impl StatusPublisher {
    pub(crate) fn new(shared: Arc<SharedStatus>, corruption: CorruptionReporter, engine: EngineKind) -> Self {
        let link_monitor = LinkMonitor::new(shared.slot(), reported_engine(engine));
        Self { shared, corruption, link_monitor, logged_role: None, clock_wrong: false }
    }

    pub(super) fn shared(&self) -> &SharedStatus {
        &self.shared
    }

    pub(super) fn report_suppressed_writes(&self, is_stopping: bool) {
        if let Some(log) = &self.shared.slow_writes {
            log.report_suppressed(is_stopping);
        }
    }

    /// The replica's status. An engine may keep its leader throughout an outage.
    /// Readiness and alerts must not, so a node that reaches no quorum shows none, as with the other engines.
    fn status_to_show(&self, replica: &Replica, membership: &MembershipPublisher) -> EngineStatus {
        let mut status = replica.status();
        if !replica.keeps_leader_without_quorum() {
            return status;
        }
        let links = self.shared.links();
        let voters = to_configuration(&membership.members().now()).voters;
        let reaches =
            |slot| slot == status.slot || links.get(status.slot).and_then(|own| own.reaches(slot)) == Some(true);
        if !is_quorum(QuorumRule::Byzantine, &voters, reaches) {
            status.leader = None;
            if status.role == Role::Leader {
                if self.logged_role.is_some_and(|(role, ..)| role == Role::Leader) {
                    let silent_peers = peer_names::list(voters.into_iter().filter(|slot| !reaches(*slot)));
                    tracing::info!(term = %status.term, reason = StepDownReason::NoQuorum.name(), silent_peers,
                        "stepped down as leader until a quorum is reachable");
                }
                status.role = Role::Candidate;
            }
        }
        status
    }

    /// Copies the replica's status to the shared status, and logs changes of role, term, leader and clock health.
    pub(super) fn publish(&mut self, replica: &Replica, now: Tick, peers: &Peers, membership: &MembershipPublisher) {
        let status = self.status_to_show(replica, membership);
        let current_role = (status.role, status.term, status.leader);
        self.shared.record_tick();
        if self.logged_role != Some(current_role) {
            if self.logged_role.is_some_and(|(_, _, leader)| leader != status.leader) {
                self.shared.count_leader_change();
            }
            self.logged_role = Some(current_role);
            let leader = status.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
            tracing::info!(role = role_name(status.role), term = %status.term, leader, tip = %status.tip,
                leader_name = status.leader.map(peer_names::get), "role, term or leader changed");
        }
        self.shared.set_time(replica.time(now));
        let clock = replica.clock();
        if clock.wrong != self.clock_wrong {
            self.clock_wrong = clock.wrong;
            let ahead_ms = clock.ahead_ms;
            if clock.wrong {
                tracing::error!(
                    ahead_ms,
                    "the clock is too far from the peers' clocks; this node will not lead until it is corrected"
                );
            } else {
                tracing::info!(ahead_ms, "the clock agrees with the peers' clocks again");
            }
        }
        self.shared.set_peer_levels(peers.levels());
        if let Some(links) = self.link_monitor.poll(peers, Instant::now()) {
            self.shared.set_links(links);
        }
        *self.shared.bft.lock() = replica.bft_status().cloned();
        let executed = replica.executed();
        let waiting = u64::try_from(replica.waiting()).unwrap_or(u64::MAX);
        let certified = replica.certified();
        if certified < *self.shared.watch_certified().borrow() {
            // A dishonest voter has had a certified block replaced.
            self.shared.set_certified(certified);
        }
        let corruption = self.corruption.stats();
        self.shared.set(|node| {
            node.role = membership.role(status.role).to_owned();
            node.term = status.term;
            node.leader = status.leader;
            node.tip = status.tip;
            node.commit = status.commit.height;
            node.certified = certified;
            node.executed = executed;
            node.waiting = waiting;
            node.clock = clock;
            node.disk.lost = node.disk.lost.filter(|_| status.role == Role::Waiting || status.role == Role::Recovering);
            node.disk.damaged = corruption.damaged.load(Ordering::Relaxed);
            node.disk.repaired = corruption.repaired.load(Ordering::Relaxed);
            node.disk.scrubbed = corruption.scrubbed.load(Ordering::Relaxed);
            node.disk.passed = corruption.last_scrub_time();
        });
    }
}
