//! The liveness phase of a run. A random majority is healed, the other nodes may stay faulty, and the cluster must make
//! progress.
//!
//! - A leader is elected within three election timeouts, not counting time in which a candidate adopts blocks (L1).
//! - All healed nodes converge on one commit height (L2).
//! - New writes are acknowledged (L3), and backlogs stay bounded (L4).
//! - At most one more election happens during the observation period (L5). A takeover counts like any other election:
//!   all healed nodes reach the same nodes, so none has a reason for one.
//!
//! A node whose disk has lost writes does not count towards the healed majority, because it may legitimately wait for
//! other nodes. If mild faults stay active, the cluster has three times as long to elect a leader, and L5 is not
//! checked while the operator requests transfers.

use std::collections::BTreeMap;

use quipu_crypto::id::{Height, Slot, Term};

use super::faults::Fault;
use super::process::{ProcessEvent, SimProcess};
use super::run::Simulation;
use super::world::{DriverTask, SimEvent, SimNode};
use crate::engine::{EngineStatus, Role};
use crate::input::Entropy;
use crate::quorum;

/// The condition of a node during the liveness phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeCondition {
    /// Running and fully connected.
    Healed,
    /// Permanently down.
    Dead,
    /// Running, but unable to send or receive.
    CutOff,
    /// Running and able to send, but not to receive.
    Deaf,
    /// Running and able to receive, but not to send.
    Mute,
    /// Running with a full disk.
    Full,
}

/// The time allowed for restarts and reconnections after healing, in ms.
const CONNECT_MS: u64 = 200;

/// How many committed blocks a healed node may lag at the end. The second limit is for a recovering node.
const MAX_LAG: u64 = 3;
const MAX_LAG_RECOVERING: u64 = 30;

/// The maximum backlog of a process once the network has been healed for a while.
const MAX_HEALED_BACKLOG: u64 = 300;

impl<P: SimProcess> Simulation<P> {
    /// Heals the network and checks the liveness properties.
    pub(super) fn check_liveness(&mut self) {
        let conditions = self.heal();
        let healed_at = self.world.now;
        let timeout_ms = self.options.election_ms.saturating_mul(if self.options.ailing { 9 } else { 3 });
        let mut until =
            healed_at.saturating_add(self.options.start_ms).saturating_add(CONNECT_MS).saturating_add(timeout_ms);
        let mut term = None;
        // Each block may excuse one interval, so that endless adoptions still fail.
        let latest = until.saturating_add(self.world.oracle.final_height().get().saturating_mul(10));
        while self.world.now < until && term.is_none() {
            let adopted_pieces = self.world.ballots.adopted_pieces;
            self.run_until(self.world.now.saturating_add(10));
            if self.world.ballots.adopted_pieces > adopted_pieces {
                until = until.saturating_add(10).min(latest);
            }
            term = self.established_leader_term(&conditions);
        }
        self.leader_after_ms = self.world.now.saturating_sub(healed_at);
        if self.world.violation.is_some() {
            return;
        }
        if term.is_none() {
            return self.fail("L1", format!("no leader after {timeout_ms} ms; {}", self.describe_nodes(&conditions)));
        }
        // A node with a higher term than the first winner may force one more election.
        self.run_until(self.world.now.saturating_add(timeout_ms));
        let elections_before = self.world.oracle.unplanned_elections();
        let acknowledged = self.world.stats.acknowledged;
        self.world.stats.backlog = 0;
        self.run_until(self.world.now.saturating_add(self.options.watch_ms));
        if self.world.violation.is_some() {
            return;
        }
        if self.world.stats.acknowledged == acknowledged {
            return self.fail("L3", format!("no write was acknowledged; {}", self.describe_nodes(&conditions)));
        }
        let elections = self.world.oracle.unplanned_elections().saturating_sub(elections_before);
        if elections > 1 && self.world.faults.amount(Fault::Transfer) == 0 {
            return self.fail("L5", format!("{elections} elections in a healed network"));
        }
        if self.world.stats.backlog > MAX_HEALED_BACKLOG {
            let backlog = self.world.stats.backlog;
            return self.fail("L4", format!("{backlog} items are queued in a healed network"));
        }
        self.check_convergence(&conditions);
    }

    /// Stops injecting faults, and chooses and applies the condition of each node.
    fn heal(&mut self) -> BTreeMap<Slot, NodeCondition> {
        let world = &mut self.world;
        world.healed = true;
        world.faults = if self.options.ailing {
            let request_transfers = world.random.chance(500);
            world.faults.healed_with_mild_faults(request_transfers)
        } else {
            world.faults.healed()
        };
        world.network.heal();
        world.cancel_tasks();
        let conditions = self.choose_conditions();
        self.apply_conditions(&conditions);
        conditions
    }

    /// Stops all faults at all nodes. Clients then send a request every `client_ms` on average.
    pub(super) fn heal_all_nodes(&mut self, client_ms: u64) {
        let world = &mut self.world;
        world.healed = true;
        world.faults = world.faults.healed();
        world.faults.client_ms = client_ms;
        world.network.heal();
        world.cancel_tasks();
        let mut conditions = BTreeMap::new();
        for slot in world.slots() {
            world.clear_read_error(slot);
            conditions.insert(slot, NodeCondition::Healed);
        }
        self.apply_conditions(&conditions);
    }

    /// Puts each node into its condition, renews all sessions, and schedules the clients.
    fn apply_conditions(&mut self, conditions: &BTreeMap<Slot, NodeCondition>) {
        let world = &mut self.world;
        for (slot, condition) in conditions {
            let Some(node) = world.nodes.get_mut(slot) else {
                continue;
            };
            node.paused_until = 0;
            node.slow_until = 0;
            node.armed_fault = None;
            node.dead = *condition == NodeCondition::Dead;
            node.full_until = if *condition == NodeCondition::Full { u64::MAX } else { 0 };
            let life = node.life;
            world.schedule_event(0, *slot, ProcessEvent::DiskFull(*condition == NodeCondition::Full));
            // Complete any write that a slow disk or a pause has delayed.
            world.schedule(1, SimEvent::Written { slot: *slot, life });
            if matches!(condition, NodeCondition::Dead | NodeCondition::CutOff | NodeCondition::Mute) {
                // Otherwise its delayed messages would keep other nodes following it.
                world.drop_messages_from(*slot);
            }
            if *condition == NodeCondition::Dead {
                world.crash(*slot);
            } else {
                world.schedule(1, SimEvent::Start(*slot));
            }
        }
        let slots = world.slots();
        for (left, right) in slots.iter().flat_map(|left| slots.iter().map(move |right| (*left, *right))) {
            let sends = conditions.get(&left);
            let hears = conditions.get(&right);
            let silent = matches!(sends, Some(NodeCondition::CutOff | NodeCondition::Mute));
            let deaf = matches!(hears, Some(NodeCondition::CutOff | NodeCondition::Deaf));
            world.network.set_cut(left, right, silent || deaf);
            if left < right {
                world.end_session(left, right);
                world.schedule(60, SimEvent::Connect(left, right));
            }
        }
        self.schedule_task(DriverTask::Client);
        self.schedule_task(DriverTask::Certify);
        for lasting in [Fault::SessionEnd, Fault::Transfer] {
            self.schedule_task(DriverTask::InjectPeriodic(lasting));
        }
    }

    /// Heals a majority of nodes with intact disks. In most runs, each other node gets a random condition.
    fn choose_conditions(&mut self) -> BTreeMap<Slot, NodeCondition> {
        let changes = self.options.changes_members();
        let mild_faults = self.options.ailing;
        let world = &mut self.world;
        let mut core: Vec<Slot> = Vec::new();
        let mut intact: Vec<Slot> = world.slots();
        intact.retain(|slot| world.nodes.get(slot).is_some_and(|node| !node.lost_synced_data));
        let majority = world.nodes.len().checked_div(2).unwrap_or(0).saturating_add(1);
        while core.len() < majority && !intact.is_empty() {
            let sampled = world.random.below(u64::try_from(intact.len()).unwrap_or(0));
            let last = intact.len().saturating_sub(1);
            // A leadership transfer prefers the lowest slots, so with mild faults those are the nodes with full disks.
            let index = usize::try_from(sampled).ok().filter(|_| !mild_faults);
            core.push(intact.swap_remove(index.unwrap_or(last)));
        }
        // With a joint configuration or learners, a majority of all nodes may not be a quorum.
        let all_healed = (world.random.chance(300) && !mild_faults) || !world.oracle.is_plain() || changes;
        let mut conditions = BTreeMap::new();
        for slot in world.slots() {
            let condition = match world.random.below(6) {
                _ if all_healed || core.contains(&slot) => NodeCondition::Healed,
                _ if mild_faults => NodeCondition::Full,
                0 | 1 => NodeCondition::Dead,
                _ if !self.options.isolate => NodeCondition::Healed,
                2 => NodeCondition::CutOff,
                3 => NodeCondition::Deaf,
                4 => NodeCondition::Mute,
                _ => NodeCondition::Healed,
            };
            conditions.insert(slot, condition);
        }
        conditions
    }

    /// The term of the leader that a quorum of healed voters follows. A deposed leader may still believe that it leads.
    fn established_leader_term(&self, conditions: &BTreeMap<Slot, NodeCondition>) -> Option<Term> {
        let members = self.world.oracle.final_configuration();
        let healed: Vec<&EngineStatus> =
            self.healed_nodes(conditions).filter_map(|node| node.status.as_ref()).collect();
        let follows = |leader: &EngineStatus, voter: Slot| {
            let voter = healed.iter().find(|status| status.slot == voter);
            voter.is_some_and(|status| status.term == leader.term && status.leader == Some(leader.slot))
        };
        let leads = |status: &&&EngineStatus| {
            status.role == Role::Leader && quorum::is_quorum(members, |voter| follows(status, voter))
        };
        healed.iter().find(leads).map(|status| status.term)
    }

    /// L2: all healed members have committed the same chain, apart from blocks in flight, and no membership change is
    /// pending.
    fn check_convergence(&mut self, conditions: &BTreeMap<Slot, NodeCondition>) {
        if !self.wait_for_recoveries(conditions) {
            return;
        }
        let changes = self.world.faults.certify_ms > 0;
        if changes && self.world.oracle.final_configuration().is_joint() {
            return self
                .fail("L2", format!("a membership change did not complete; {}", self.describe_nodes(conditions)));
        }
        let all_healed = conditions.values().all(|condition| *condition == NodeCondition::Healed);
        if all_healed && self.recovering_nodes(conditions).next().is_some() {
            let description = self.describe_nodes(conditions);
            return self.fail("L2", format!("a recovery did not complete with all nodes healthy; {description}"));
        }
        let behind = self.healed_nodes(conditions).any(|node| {
            let recovers = node.role() == Some(Role::Recovering);
            self.commit_lag(node) > if recovers { MAX_LAG_RECOVERING } else { MAX_LAG }
        });
        if behind {
            let last = self.world.oracle.final_height();
            self.fail("L2", format!("a node lags behind commit height {last}; {}", self.describe_nodes(conditions)));
        }
    }

    /// Waits for recovering nodes as long as they make progress, and returns whether the run is still free of
    /// violations. They receive one message at a time because they do not acknowledge, and a recently wiped node may
    /// lack thousands of blocks.
    fn wait_for_recoveries(&mut self, conditions: &BTreeMap<Slot, NodeCondition>) -> bool {
        let total_lag = |run: &Self| run.recovering_nodes(conditions).map(|node| run.commit_lag(node)).sum::<u64>();
        let mut before = total_lag(self);
        while before > MAX_LAG_RECOVERING && self.world.violation.is_none() {
            self.run_until(self.world.now.saturating_add(self.options.watch_ms));
            let after = total_lag(self);
            if after >= before {
                self.fail("L2", format!("a recovery is not making progress; {}", self.describe_nodes(conditions)));
            }
            before = after;
        }
        if self.recovering_nodes(conditions).next().is_some() {
            // Allow time for the last blocks and for the handshake responses that end the recovery.
            self.run_until(self.world.now.saturating_add(self.options.election_ms));
        }
        self.world.violation.is_none()
    }

    fn healed_nodes(&self, conditions: &BTreeMap<Slot, NodeCondition>) -> impl Iterator<Item = &SimNode<P>> {
        let members = self.world.oracle.final_configuration();
        let healed = |slot: &Slot| conditions.get(slot) == Some(&NodeCondition::Healed) && members.contains(*slot);
        let nodes = self.world.nodes.iter();
        nodes.filter_map(move |(slot, node)| healed(slot).then_some(node))
    }

    fn recovering_nodes(&self, conditions: &BTreeMap<Slot, NodeCondition>) -> impl Iterator<Item = &SimNode<P>> {
        self.healed_nodes(conditions).filter(|node| node.role() == Some(Role::Recovering))
    }

    /// How many blocks the node's commit height lags behind the committed chain.
    fn commit_lag(&self, node: &SimNode<P>) -> u64 {
        let commit = node.status.as_ref().map_or(Height::ZERO, |status| status.commit.height);
        self.world.oracle.final_height().since(commit)
    }

    /// Describes the state of every node, for a violation message.
    fn describe_nodes(&self, conditions: &BTreeMap<Slot, NodeCondition>) -> String {
        let descriptions = self.world.nodes.iter().map(|(slot, node)| {
            let condition = conditions.get(slot);
            match &node.status {
                Some(status) => format!(
                    "{slot} {:?} {:?} term {} commit {}",
                    condition.unwrap_or(&NodeCondition::Healed),
                    status.role,
                    status.term,
                    status.commit.height
                ),
                None => format!("{slot} {:?} down", condition.unwrap_or(&NodeCondition::Healed)),
            }
        });
        descriptions.collect::<Vec<_>>().join(", ")
    }
}
