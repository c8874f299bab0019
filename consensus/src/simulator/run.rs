//! One simulation run: a fault phase, followed by a liveness phase in which the healed network must make progress.
//! With partial topologies, a phase without faults in a partial topology comes between the two.
//!
//! The seed and the options determine a run exactly. Its hash covers every event, effect and status.

use quipu_crypto::id::Slot;

use super::ballots::PaxosCounts;
use super::checkers::Violation;
use super::coverage::Coverage;
use super::faults::{Fault, FaultUnit};
use super::partial_liveness::TopologyStats;
use super::process::{ProcessEvent, SimProcess};
use super::topology::TopologyOptions;
use super::trace::Trace;
use super::world::{DriverTask, SimEvent, World};
use crate::block::Configuration;
#[doc(hidden)]
pub use crate::compat::in_simulator_run::*;
use crate::engine::Role;
use crate::input::Entropy;

/// The options of a simulation run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunOptions {
    /// The length of the fault phase, in simulated ms.
    pub fault_ms: u64,
    /// How long a starting process may wait for the startup handshake, in ms.
    pub start_ms: u64,
    /// The maximum election timeout, in ms. The healed network must elect a leader within three of them (L1).
    pub election_ms: u64,
    /// How long the healed network is observed after that, in ms.
    pub watch_ms: u64,
    /// Whether nodes outside the healed majority may keep running while isolated in one or both directions. Disable
    /// this if the simulated clients assume that every running node is reachable.
    pub isolate: bool,
    /// The number of extra nodes that are not initially members. If nonzero, the operator changes the membership
    /// repeatedly and voters sign certificates.
    pub spare_nodes: u32,
    /// Whether the operator changes the membership even without spare nodes.
    pub changes: bool,
    /// Whether voters sign certificates even without membership changes. Only such runs combine certificates with disks
    /// that lose synced writes.
    pub certificates: bool,
    /// Whether to force frequent crashes, a crash after every truncation, and frequent loss of synced writes.
    pub frail_disks: bool,
    /// Whether to force frequent log divergence, with a crash after every truncation.
    pub parted: bool,
    /// Whether mild faults continue in the liveness phase: messages are occasionally lost, sessions end, and all nodes
    /// outside a majority have full disks. In half of the seeds, the operator also requests transfers continually.
    pub ailing: bool,
    /// Whether to inject transient read errors.
    pub read_errors: bool,
    /// Whether to record a human-readable trace.
    pub trace: bool,
    /// Whether the hash covers the contents of every event and effect, not only its time, node and kind.
    pub thorough: bool,
}

impl RunOptions {
    /// Whether the membership changes.
    pub(super) const fn changes_members(&self) -> bool {
        self.changes || self.spare_nodes > 0
    }

    /// Default options for a run of about `ms`, of which a third (5 to 30 s) has no faults. `start_ms` is the handshake
    /// wait and `election_ms` the maximum election timeout.
    #[must_use]
    pub fn lasting(ms: u64, start_ms: u64, election_ms: u64) -> Self {
        let healed_ms = ms.checked_div(3).unwrap_or(0).clamp(5_000, 30_000);
        Self {
            fault_ms: ms.saturating_sub(healed_ms),
            start_ms,
            election_ms,
            watch_ms: healed_ms,
            isolate: true,
            spare_nodes: 0,
            changes: false,
            certificates: false,
            frail_disks: false,
            parted: false,
            ailing: false,
            read_errors: false,
            trace: false,
            thorough: false,
        }
    }
}

/// The result of a simulation run.
#[derive(Clone, Debug, Default)]
pub struct RunReport {
    /// The seed of the run.
    pub seed: u64,
    /// A hash of everything that happened, in order.
    pub hash: u64,
    /// The first violation, or `None` if the run passed.
    pub violation: Option<Violation>,
    /// The length of the run, in simulated ms.
    pub simulated_ms: u64,
    /// The height of the committed chain.
    pub height: u64,
    /// The number of terms that had a leader.
    pub elections: usize,
    /// The number of acknowledged requests.
    pub acknowledged: u64,
    /// The number of reads served.
    pub reads: u64,
    /// The largest backlog of any process. The count restarts when the observation of the healed network begins.
    pub backlog: u64,
    /// How long the healed network took to establish a leader, in ms.
    pub leader_after_ms: u64,
    /// The faults and rare situations that occurred.
    pub coverage: Coverage,
    /// The human-readable trace, or empty if it was not requested.
    pub trace: Vec<String>,
}

/// The result of a simulation run, with what it showed about Paxos and partial topologies.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ExtendedReport {
    /// The results that every run has.
    pub run: RunReport,
    /// How often adoptions, catch-ups and takeovers happened.
    pub paxos: PaxosCounts,
    /// What the checks of L6 and L7 measured.
    pub topology: TopologyStats,
}

impl From<RunReport> for ExtendedReport {
    fn from(run: RunReport) -> Self {
        Self { run, ..Self::default() }
    }
}

pub(super) struct Simulation<P: SimProcess> {
    pub(super) world: World<P>,
    pub(super) options: RunOptions,
    topologies: Option<TopologyOptions>,
    pub(super) topology_stats: TopologyStats,
    pub(super) requests: u64,
    pub(super) leader_after_ms: u64,
}

/// Simulates a cluster of `members` under the faults that `seed` selects.
pub fn run<P: SimProcess>(setup: P::Setup, members: Configuration, seed: u64, options: RunOptions) -> RunReport {
    run_with_topologies::<P>(setup, members, seed, options, None).run
}

/// Like [`run`], but with partial topologies unless `topologies` is `None`. They come and go during the fault phase,
/// and one stays afterwards for the checks of L6 and L7.
pub fn run_with_topologies<P: SimProcess>(
    setup: P::Setup,
    members: Configuration,
    seed: u64,
    options: RunOptions,
    topologies: Option<TopologyOptions>,
) -> ExtendedReport {
    let trace = Trace::new(seed, options.thorough, options.trace);
    let mut run = Simulation::<P> {
        world: World::new(setup, members, seed, trace, options),
        options,
        topologies,
        topology_stats: TopologyStats::default(),
        requests: 0,
        leader_after_ms: 0,
    };
    for slot in run.world.slots() {
        let wait = run.world.random.below(50);
        run.world.schedule(wait, SimEvent::Start(slot));
    }
    run.schedule_task(DriverTask::Client);
    run.schedule_task(DriverTask::Certify);
    let repeated = |fault: &&Fault| matches!(fault.dose(), FaultUnit::Period | FaultUnit::Operator);
    for fault in Fault::ALL.iter().filter(repeated) {
        run.schedule_task(DriverTask::InjectPeriodic(*fault));
    }
    if topologies.is_some() {
        let wait = run.world.random.below(options.fault_ms / 4);
        run.world.schedule(wait, SimEvent::Task(DriverTask::ChangeTopology(None)));
    }
    run.run_until(options.fault_ms);
    if let Some(topologies) = topologies {
        run.check_partial_liveness(topologies);
    }
    run.check_liveness();
    let world = run.world;
    let report = RunReport {
        seed,
        hash: world.trace.hash(),
        violation: world.violation,
        simulated_ms: world.now,
        height: world.oracle.final_height().get(),
        elections: world.oracle.elections(),
        acknowledged: world.stats.acknowledged,
        reads: world.stats.reads,
        backlog: world.stats.backlog,
        leader_after_ms: run.leader_after_ms,
        coverage: world.coverage,
        trace: world.trace.into_lines(),
    };
    ExtendedReport { run: report, paxos: world.ballots.counts(), topology: run.topology_stats }
}

impl<P: SimProcess> Simulation<P> {
    pub(super) fn run_until(&mut self, until: u64) {
        while let Some(task) = self.world.advance(until) {
            match task {
                Some(DriverTask::Client) => self.send_client_request(),
                Some(DriverTask::InjectPeriodic(fault) | DriverTask::InjectOnce(fault)) => {
                    self.world.inject_fault(fault);
                }
                Some(DriverTask::Certify) => self.world.request_certificates(),
                Some(DriverTask::FailWrite(slot)) => self.world.fail_write(slot),
                Some(DriverTask::HealLinks) => self.world.network.heal(),
                Some(DriverTask::ChangeTopology(hub)) => {
                    if let Some(topologies) = self.topologies {
                        self.world.change_topology(topologies, hub);
                    }
                }
                None => continue,
            }
            task.into_iter().for_each(|task| self.schedule_task(task));
        }
    }

    pub(super) fn schedule_task(&mut self, task: DriverTask) {
        let period = match task {
            DriverTask::Client => self.world.faults.client_ms,
            DriverTask::InjectPeriodic(fault) => self.world.faults.amount(fault),
            DriverTask::Certify => self.world.faults.certify_ms,
            DriverTask::InjectOnce(_)
            | DriverTask::FailWrite(_)
            | DriverTask::HealLinks
            | DriverTask::ChangeTopology(_) => 0,
        };
        if period > 0 {
            let wait = self.world.random.between(1, period.saturating_mul(2));
            self.world.schedule(wait, SimEvent::Task(task));
        }
    }

    /// Sends one client write or read, usually to a node that claims to be leader and occasionally to a random node.
    fn send_client_request(&mut self) {
        self.requests = self.requests.saturating_add(1);
        let random_node = self.world.random_slot();
        let leaders: Vec<Slot> = self
            .world
            .nodes
            .iter()
            .filter(|(_, node)| node.role() == Some(Role::Leader))
            .map(|(slot, _)| *slot)
            .collect();
        let pick = self.world.random.below(u64::try_from(leaders.len()).unwrap_or(0));
        let leader = leaders.get(usize::try_from(pick).unwrap_or(0)).copied();
        let slot = leader.filter(|_| self.world.random.chance(900)).unwrap_or(random_node);
        if self.world.random.chance(250) {
            self.world.oracle.read_asked(self.requests);
            self.world.deliver_event(slot, None, ProcessEvent::Read(self.requests));
        } else {
            self.world.deliver_event(slot, None, ProcessEvent::Submit(self.requests));
        }
    }

    pub(super) fn fail(&mut self, invariant: &'static str, detail: String) {
        self.world.record_result(Err(Violation { invariant, detail }));
    }
}
