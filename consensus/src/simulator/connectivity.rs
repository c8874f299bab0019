//! What the engines promise in a given topology, derived from the links, the memberships and the logs.
//!
//! A node *reaches* another if the link between them works in both directions. A *hub* is a voter that reaches a quorum
//! which must elect it if there is no other leader:
//!
//! - The hub and the quorum are active, and their disks have never lost synced data. A corrupt block may be needed from
//!   a node that has no neighbour to repair it from. If all nodes run Paxos and the membership has never changed, they
//!   may also be waiting, because the hub relays their startup handshakes.
//! - Each member of the quorum runs Paxos as the hub does, or has a log that is no better than the hub's.
//! - This holds in every configuration that the hub may use or adopt.

use std::collections::BTreeSet;

use quipu_crypto::id::{Height, Slot};

use super::process::SimProcess;
use super::world::{World, node_view};
use crate::block::Configuration;
use crate::engine::{EngineKind, EngineStatus, Role};
use crate::quorum;

/// The facts on which L6 and L7 depend. Their deadlines restart when these change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Connectivity {
    /// The nodes that are running, and are neither waiting nor recovering.
    active: BTreeSet<Slot>,
    /// The height of the latest membership block in any log.
    membership: Height,
    /// The number of members that the best-connected hub reaches, or `None` if there is no hub.
    pub(super) hub_reach: Option<usize>,
    /// Whether L7 applies: all nodes run Paxos, and no voter that could lead is better connected than the best hub.
    pub(super) promises_best_leader: bool,
}

impl<P: SimProcess> World<P> {
    /// Evaluates the present state. With `holds_raft_to_l6`, the engines play no part in which nodes are hubs.
    pub(super) fn connectivity(&self, holds_raft_to_l6: bool) -> Connectivity {
        let active: BTreeSet<Slot> = self.slots().into_iter().filter(|slot| self.is_active(*slot)).collect();
        let changes = self.membership_blocks();
        let hubs = active.iter().filter(|slot| self.is_hub(**slot, &changes, holds_raft_to_l6));
        let hub_reach = hubs.map(|hub| self.reach(*hub)).max();
        let members = self.oracle.final_configuration();
        let could_lead = |voter: &&Slot| {
            members.is_voter(**voter)
                && quorum::is_quorum(members, |slot| active.contains(&slot) && self.reaches(**voter, slot))
        };
        let best_reach = active.iter().filter(could_lead).map(|voter| self.reach(*voter)).max();
        Connectivity {
            membership: changes.iter().map(|(height, _)| *height).max().unwrap_or_default(),
            promises_best_leader: self.all_run_paxos() && hub_reach.is_some() && hub_reach == best_reach,
            hub_reach,
            active,
        }
    }

    /// The number of running members that `slot` reaches, including itself.
    pub(super) fn reach(&self, slot: Slot) -> usize {
        let members = self.oracle.final_configuration();
        let reached = |other: &&Slot| members.contains(**other) && self.reaches(slot, **other);
        self.nodes.keys().filter(reached).count()
    }

    /// The members that must keep up with `leader`: those that reach it, and those that reach a voter that does. All
    /// nodes involved must be active with intact disks, and the voter must be known as one.
    pub(super) fn served_nodes(&self, leader: Slot) -> Vec<Slot> {
        let members = self.oracle.final_configuration();
        let usable = |slot: &Slot| members.contains(*slot) && self.is_active(*slot) && self.is_intact(*slot);
        // The simulator may add a removed node again, but a real node stops permanently when it is removed.
        let is_retired = |slot: &Slot| self.status(*slot).is_some_and(|node| node.role == Role::Retired);
        let is_served = |slot: &Slot| {
            let Some(node) = node_view(&self.nodes, *slot) else {
                return false;
            };
            let known = self.oracle.last_configuration(node);
            let relays = |via: Slot| known.is_voter(via) && self.reaches(leader, via) && self.reaches(via, *slot);
            known.contains(*slot) && !is_retired(slot) && self.slots().into_iter().filter(usable).any(relays)
        };
        self.slots().into_iter().filter(usable).filter(is_served).collect()
    }

    /// The status of a node's engine, or `None` while the node is down.
    pub(super) fn status(&self, slot: Slot) -> Option<&EngineStatus> {
        self.nodes.get(&slot)?.status.as_ref()
    }

    fn is_hub(&self, hub: Slot, changes: &[(Height, &Configuration)], holds_raft_to_l6: bool) -> bool {
        let relays = self.all_run_paxos() && !self.oracle.has_membership_changed();
        let will_start = |slot| relays && self.status(slot).is_some_and(|status| status.role == Role::Waiting);
        let is_usable = |slot| self.is_intact(slot) && (self.is_active(slot) || will_start(slot));
        let Some(status) = self.status(hub).filter(|_| is_usable(hub)) else {
            return false;
        };
        let rank = |status: &EngineStatus| (status.tip.term, status.tip.height);
        let would_elect = |slot: Slot| {
            let can_adopt = holds_raft_to_l6 || (self.runs_paxos(hub) && self.runs_paxos(slot));
            let is_behind = self.status(slot).is_some_and(|other| rank(other) <= rank(status));
            is_usable(slot) && self.reaches(hub, slot) && (can_adopt || is_behind)
        };
        let heights = changes.iter().map(|(height, _)| *height);
        let committed = heights.filter(|height| *height <= status.commit.height);
        let oldest = committed.max().unwrap_or_default().min(status.membership);
        let mut possible = changes.iter().filter(|(height, _)| *height >= oldest);
        possible.all(|(_, members)| members.voters.contains(&hub) && quorum::is_quorum(members, would_elect))
    }

    /// The genesis configuration, and the membership blocks in all logs.
    fn membership_blocks(&self) -> Vec<(Height, &Configuration)> {
        let mut changes = vec![(Height::ZERO, self.oracle.genesis_configuration())];
        for node in self.nodes.values().filter(|_| self.oracle.has_membership_changed()) {
            let chain = P::chain(&node.disk.view).iter();
            changes.extend(chain.filter_map(|link| Some((link.id.height, link.configuration.as_ref()?))));
        }
        changes
    }

    fn reaches(&self, from: Slot, to: Slot) -> bool {
        self.status(to).is_some() && self.network.is_linked(from, to)
    }

    fn is_active(&self, slot: Slot) -> bool {
        self.status(slot).is_some_and(|status| !matches!(status.role, Role::Waiting | Role::Recovering))
    }

    /// Whether the node's disk has never lost synced data.
    fn is_intact(&self, slot: Slot) -> bool {
        self.nodes.get(&slot).is_some_and(|node| !node.lost_synced_data)
    }

    fn all_run_paxos(&self) -> bool {
        self.nodes.keys().all(|slot| self.runs_paxos(*slot))
    }

    fn runs_paxos(&self, slot: Slot) -> bool {
        let process = self.nodes.get(&slot).and_then(|node| node.process.as_ref());
        process.is_some_and(|process| process.engine_kind() == EngineKind::Paxos)
    }
}
