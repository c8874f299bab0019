//! The phase of a run in which all faults have stopped, but a partial topology stays.
//!
//! - While there is a hub (see `connectivity.rs`), writes commit at least every [`L6_TIMEOUTS`] election timeouts
//!   (L6).
//! - If all nodes run Paxos, leadership moves to a best-connected voter with fewer elections than there are nodes, and
//!   stays there. The nodes next to its followers keep up (L7).
//!
//! Time in which a node fetches blocks that it lacks does not count towards a deadline, because a log can be any number
//! of blocks behind. Each node whose disk has lost synced data adds a stall timeout, which is how long it takes to give
//! up a leader or a source that cannot read a block.

use quipu_crypto::id::{Height, Slot};

use super::connectivity::Connectivity;
use super::process::SimProcess;
use super::run::Simulation;
use super::topology::TopologyOptions;
use super::world::SimEvent;
use crate::engine::Role;

/// The number of maximum election timeouts within which a write must commit (L6).
pub const L6_TIMEOUTS: u64 = 10;

/// How often per election timeout a client sends a request, and the state of the cluster is examined.
const POLLS_PER_TIMEOUT: u64 = 6;

/// For how many stall timeouts the best-connected leader must stay.
const STABLE_STALLS: u64 = 3;

/// How often an engine doubles its wait before a takeover.
pub(super) const MAX_TAKEOVER_DOUBLINGS: u32 = 7;

/// What the checks of L6 and L7 measured.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TopologyStats {
    /// Whether L6 applied, because some voter reached a quorum that must elect it.
    pub checked_l6: bool,
    /// Whether L7 applied, and was checked to the end.
    pub checked_l7: bool,
    /// The longest time without a committed write that counted towards L6, in hundredths of an election timeout.
    pub commit_gap_percent: u64,
    /// The number of elections between the first committed write and the best-connected leader.
    pub leader_changes: usize,
}

/// Measures time, except while some node fetches blocks that existed when the measurement began.
struct Stopwatch {
    /// The greatest height of any log at the start.
    height: Height,
    /// The most blocks up to that height that all logs together have had.
    stored: u64,
    elapsed_ms: u64,
}

/// The state of the observation of one topology.
struct Watch {
    options: TopologyOptions,
    connectivity: Connectivity,
    /// The number of committed writes at the last poll.
    writes: usize,
    /// The time since the last committed write, or since the connectivity changed.
    gap: Stopwatch,
}

impl<P: SimProcess> Simulation<P> {
    /// Stops all faults, imposes a topology, and checks L6 and L7.
    pub(super) fn check_partial_liveness(&mut self, options: TopologyOptions) {
        let start_ms = self.options.start_ms;
        let election_ms = self.options.election_ms;
        self.world.end_topology();
        self.heal_all_nodes(self.poll_ms());
        // In the other runs, the topology meets the nodes as the faults left them.
        if self.world.random.chance(700) {
            self.run_for(start_ms.saturating_add(election_ms.saturating_mul(4)));
        }
        if let Some(hub) = self.world.begin_topology(options) {
            let timeouts = self.world.random.between(2, 20);
            self.run_for(election_ms.saturating_mul(timeouts));
            self.world.constrain_election(options, hub);
        }
        if self.world.random.chance(200) {
            self.restart_some_nodes();
        }
        let mut watch = Watch {
            options,
            connectivity: self.world.connectivity(options.holds_raft_to_l6),
            writes: self.world.oracle.committed_requests(),
            gap: self.start_stopwatch(),
        };
        self.watch_writes(&mut watch);
        if watch.connectivity.promises_best_leader {
            self.topology_stats.checked_l7 = self.watch_leadership(&mut watch).is_some();
        }
        self.world.end_topology();
    }

    /// Restarts random nodes, which must then complete their startup handshakes in the topology.
    fn restart_some_nodes(&mut self) {
        for slot in self.world.slots() {
            if self.world.random.chance(500) {
                self.world.crash(slot);
                self.world.schedule(1, SimEvent::Start(slot));
            }
        }
    }

    /// Runs until the nodes have had time to start and the old leader to fail, and then until L6 is decided.
    fn watch_writes(&mut self, watch: &mut Watch) {
        let settle_ms = (self.options.election_ms.saturating_mul(4)).saturating_add(self.options.start_ms);
        let until = self.world.now.saturating_add(settle_ms);
        while self.world.violation.is_none() {
            let writes = watch.writes;
            self.poll(watch);
            if self.world.now >= until && (watch.connectivity.hub_reach.is_none() || watch.writes > writes) {
                return;
            }
        }
    }

    /// Checks L7. Returns `None` if the run has failed, or if the connectivity changed before the check was complete.
    fn watch_leadership(&mut self, watch: &mut Watch) -> Option<()> {
        let elections = self.world.oracle.elections();
        self.await_best_leader(watch)?;
        // A takeover that began on outdated heartbeats may still be under way.
        self.observe(watch, self.options.election_ms.saturating_mul(2))?;
        let leader = self.await_best_leader(watch)?;
        let settled = self.world.oracle.elections();
        let height = self.world.oracle.final_height();
        let changes = settled.saturating_sub(elections);
        self.topology_stats.leader_changes = changes;
        if changes >= self.world.nodes.len() {
            return self.fail_l7(&format!("leadership changed {changes} times"));
        }
        self.observe(watch, watch.options.stall_ms.saturating_mul(STABLE_STALLS))?;
        if self.world.oracle.elections() > settled {
            return self.fail_l7(&format!("{leader} reaches the most nodes, but was replaced"));
        }
        self.await_catch_up(watch, leader, height)
    }

    /// Waits for a leader that reaches as many nodes as the best hub. The deadline restarts with each election.
    fn await_best_leader(&mut self, watch: &mut Watch) -> Option<Slot> {
        let mut waited = self.start_stopwatch();
        let first = self.world.oracle.elections();
        let mut elections = first;
        loop {
            let is_best = |leader: &Slot| Some(self.world.reach(*leader)) >= watch.connectivity.hub_reach;
            if let Some(leader) = self.latest_leader().filter(is_best) {
                return Some(leader);
            }
            self.observe(watch, 1)?;
            self.advance_stopwatch(&mut waited);
            if self.world.oracle.elections() > elections {
                waited = self.start_stopwatch();
                elections = self.world.oracle.elections();
            }
            let doublings = self.world.ballots.most_takeovers().min(MAX_TAKEOVER_DOUBLINGS);
            // The second wait allows for a slow clock, and for one attempt that fails.
            let wait_ms = (watch.options.stall_ms.saturating_mul(2)).saturating_mul(2_u64.saturating_pow(doublings));
            let changes = elections.saturating_sub(first);
            if waited.elapsed_ms > wait_ms.saturating_add(self.l6_ms(watch)) || changes >= self.world.nodes.len() {
                let waited_ms = waited.elapsed_ms;
                return self.fail_l7(&format!(
                    "no best-connected voter leads after {changes} elections and {waited_ms} ms more"
                ));
            }
        }
    }

    /// Waits until all nodes that `leader` serves, directly or through a follower, have committed `height`.
    fn await_catch_up(&mut self, watch: &mut Watch, leader: Slot, height: Height) -> Option<()> {
        let mut waited = self.start_stopwatch();
        waited.height = height;
        waited.stored = self.stored_blocks(height);
        loop {
            let lags = |slot: &Slot| self.world.status(*slot).is_some_and(|node| node.commit.height < height);
            let Some(slot) = self.world.served_nodes(leader).into_iter().find(lags) else {
                return Some(());
            };
            if waited.elapsed_ms > self.l6_ms(watch) {
                return self.fail_l7(&format!("{slot} does not catch up with height {height}"));
            }
            self.observe(watch, 1)?;
            self.advance_stopwatch(&mut waited);
        }
    }

    /// Polls for at least `ms`. Returns `None` as soon as the run fails or the connectivity changes.
    fn observe(&mut self, watch: &mut Watch, ms: u64) -> Option<()> {
        let until = self.world.now.saturating_add(ms);
        while self.world.now < until {
            if !self.poll(watch) || self.world.violation.is_some() {
                return None;
            }
        }
        Some(())
    }

    /// Runs for one polling interval and checks L6. Returns whether the connectivity is unchanged.
    fn poll(&mut self, watch: &mut Watch) -> bool {
        self.run_for(self.poll_ms());
        let connectivity = self.world.connectivity(watch.options.holds_raft_to_l6);
        let writes = self.world.oracle.committed_requests();
        let is_unchanged = connectivity == watch.connectivity;
        let applies = is_unchanged && connectivity.hub_reach.is_some();
        if applies {
            self.advance_stopwatch(&mut watch.gap);
            let gap_ms = watch.gap.elapsed_ms;
            let percent = gap_ms.saturating_mul(100).checked_div(self.options.election_ms);
            let stats = &mut self.topology_stats;
            stats.checked_l6 = true;
            stats.commit_gap_percent = stats.commit_gap_percent.max(percent.unwrap_or(0));
            if gap_ms > self.l6_ms(watch) {
                let cluster = self.describe_topology();
                self.fail("L6", format!("no write committed for {gap_ms} ms; {cluster}"));
            }
        }
        if !applies || writes > watch.writes {
            watch.gap = self.start_stopwatch();
        }
        watch.connectivity = connectivity;
        watch.writes = writes;
        is_unchanged
    }

    fn start_stopwatch(&self) -> Stopwatch {
        let height = self.tip_heights().max().unwrap_or_default();
        Stopwatch { height, stored: self.stored_blocks(height), elapsed_ms: 0 }
    }

    /// Accounts for the polling interval that has just passed.
    fn advance_stopwatch(&self, stopwatch: &mut Stopwatch) {
        let stored = self.stored_blocks(stopwatch.height);
        if stored > stopwatch.stored {
            stopwatch.stored = stored;
        } else {
            stopwatch.elapsed_ms = stopwatch.elapsed_ms.saturating_add(self.poll_ms());
        }
    }

    /// The number of blocks up to `height` in all logs together.
    fn stored_blocks(&self, height: Height) -> u64 {
        self.tip_heights().map(|tip| tip.min(height).get()).sum()
    }

    fn tip_heights(&self) -> impl Iterator<Item = Height> {
        let chains = self.world.nodes.values().map(|node| P::chain(&node.disk.view));
        chains.filter_map(|chain| Some(chain.last()?.id.height))
    }

    /// The leader with the highest term. A deposed leader may still believe that it leads.
    fn latest_leader(&self) -> Option<Slot> {
        let running = self.world.nodes.values().filter_map(|node| node.status.as_ref());
        let leaders = running.filter(|status| status.role == Role::Leader);
        leaders.max_by_key(|status| status.term).map(|status| status.slot)
    }

    fn run_for(&mut self, ms: u64) {
        self.run_until(self.world.now.saturating_add(ms));
    }

    fn poll_ms(&self) -> u64 {
        self.options.election_ms.div_ceil(POLLS_PER_TIMEOUT).max(1)
    }

    /// The deadline of L6, in ms.
    fn l6_ms(&self, watch: &Watch) -> u64 {
        let damaged = self.world.nodes.values().filter(|node| node.lost_synced_data);
        let base_ms = self.options.election_ms.saturating_mul(L6_TIMEOUTS);
        damaged.fold(base_ms, |ms, _| ms.saturating_add(watch.options.stall_ms))
    }

    fn fail_l7<T>(&mut self, what: &str) -> Option<T> {
        self.fail("L7", format!("{what}; {}", self.describe_topology()));
        None
    }

    /// Describes the state and the links of every node, for a violation message.
    fn describe_topology(&self) -> String {
        let world = &self.world;
        let descriptions = world.nodes.iter().map(|(slot, node)| {
            let (Some(process), Some(status)) = (&node.process, &node.status) else {
                return format!("{slot} down");
            };
            let is_neighbour = |other: &&Slot| *other != slot && world.network.is_linked(*slot, **other);
            let neighbours: Vec<u32> = world.nodes.keys().filter(is_neighbour).map(|slot| slot.get()).collect();
            format!(
                "{slot} {} {:?} term {} tip {} commit {} reaches {neighbours:?}",
                process.engine_kind(),
                status.role,
                status.term,
                status.tip.height,
                status.commit.height
            )
        });
        descriptions.collect::<Vec<_>>().join(", ")
    }
}
