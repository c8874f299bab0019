//! Publication of the node's status by the event loop.

use std::sync::atomic::Ordering;

use quipu_consensus::engine::{EngineKind, EngineStatus, Role};
use quipu_consensus::step_down::StepDownReason;
use quipu_ledger::quorum::QuorumRule;

use super::EventLoop;
use crate::diagnostics::peer_names;
use crate::telemetry::status::role_name;

impl EventLoop {
    /// The replica's status. A BFT term ends only with a quorum, so the engine keeps its leader throughout an outage.
    /// Readiness and alerts must not, so a node that reaches no quorum shows none, as with the other engines.
    fn status_to_show(&self) -> EngineStatus {
        let mut status = self.replica.status();
        if self.replica.engine_kind() != EngineKind::Bft {
            return status;
        }
        let links = self.handles.status.links();
        let members = self.handles.roll.members().now();
        let reaches =
            |slot| slot == status.slot || links.get(status.slot).and_then(|own| own.reaches(slot)) == Some(true);
        let reached = members.voters().filter(|voter| reaches(voter.slot)).count();
        if reached < QuorumRule::Byzantine.size(members.voters().count()) {
            status.leader = None;
            if status.role == Role::Leader {
                if self.logged_role.is_some_and(|(role, ..)| role == Role::Leader) {
                    let slots = members.voters().map(|voter| voter.slot);
                    let silent_peers = peer_names::list(slots.filter(|slot| !reaches(*slot)));
                    tracing::info!(term = %status.term, reason = StepDownReason::NoQuorum.name(), silent_peers,
                        "stepped down as leader until a quorum is reachable");
                }
                status.role = Role::Candidate;
            }
        }
        status
    }

    /// Copies the replica's status to the shared status, and logs changes of role, term, leader and clock health.
    pub(super) fn publish_status(&mut self) {
        let status = self.status_to_show();
        let current_role = (status.role, status.term, status.leader);
        self.handles.status.record_tick();
        if self.logged_role != Some(current_role) {
            if self.logged_role.is_some_and(|(_, _, leader)| leader != status.leader) {
                self.handles.status.count_leader_change();
            }
            self.logged_role = Some(current_role);
            let leader = status.leader.map_or_else(|| "none".to_owned(), |leader| leader.to_string());
            tracing::info!(role = role_name(status.role), term = %status.term, leader, tip = %status.tip,
                leader_name = status.leader.map(peer_names::get), "role, term or leader changed");
        }
        self.handles.status.set_time(self.replica.time(self.clock.now()));
        let clock = self.replica.clock();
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
        self.handles.status.set_peer_levels(self.handles.peers.levels());
        if let Some(links) = self.link_monitor.poll(&self.handles.peers, self.iteration_start) {
            self.handles.status.set_links(links);
        }
        *self.handles.status.bft.lock() = self.replica.bft_status().cloned();
        let executed = self.replica.executed();
        let waiting = u64::try_from(self.replica.waiting()).unwrap_or(u64::MAX);
        let certified = self.replica.certified();
        if certified < *self.handles.status.watch_certified().borrow() {
            // A dishonest voter has had a certified block replaced.
            self.handles.status.set_certified(certified);
        }
        let corruption = self.handles.damages.stats();
        self.handles.status.set(|node| {
            node.role = self.handles.roll.role(status.role).to_owned();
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
