//! Per-seed configuration and execution of a simulated network of replicas.

use std::any::Any;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use crate::limits::{CACHED_BLOCKS, ENGINE_SETTINGS};
use quipu_consensus::block::Configuration;
use quipu_consensus::engine::{EngineKind, EngineSettings};
use quipu_consensus::simulator::any_engine_host::EngineChoice;
use quipu_consensus::simulator::checkers::Violation;
use quipu_consensus::simulator::random::SimRng;
use quipu_consensus::simulator::run::{ExtendedReport, RunOptions, RunReport, run_with_topologies};
use quipu_consensus::simulator::topology::TopologyOptions;
use quipu_ledger::governance::Level;

use super::clients::Clients;
use super::host::{Dose, Host, Setup, text_of};
use super::mutants::Mutant;
use super::operator::Operator;
use crate::tests::genesis::{Founding, slot_of};

/// The result of a run.
pub(super) struct Outcome {
    /// The simulator's report. A write counts as acknowledged once a client has its response.
    pub(super) report: ExtendedReport,
    pub(super) refusals: u64,
    pub(super) compared: u64,
    /// Whether the chain reached the highest level, and how often its upgrade was refused.
    pub(super) is_upgraded: bool,
    pub(super) refused_upgrades: u64,
    /// The number of nodes that have started with a new key.
    pub(super) new_keys: usize,
}

/// What determines a run, besides the simulator's options.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    pub(super) seed: u64,
    /// The length of the run, in simulated ms.
    pub(super) ms: u64,
    pub(super) engines: EngineChoice,
    /// Whether partial topologies come and go, and one lasts for a while after the other faults.
    pub(super) has_topologies: bool,
    pub(super) mutant: Option<Mutant>,
}

pub(super) const RAFT: EngineChoice = EngineChoice::All(EngineKind::Raft);
pub(super) const PAXOS: EngineChoice = EngineChoice::All(EngineKind::Paxos);
pub(super) const BFT: EngineChoice = EngineChoice::All(EngineKind::Bft);

/// Small windows, so that their limits are reached within seconds.
const SMALL: EngineSettings = EngineSettings {
    append_bytes: 4_000,
    window_bytes: 16_000,
    uncommitted_bytes: 40_000,
    cache_bytes: 16_000,
    ..ENGINE_SETTINGS
};

/// A third of the run is healed. A start also reads its chain and derives again what was lost.
fn options(settings: &EngineSettings, seed: u64, ms: u64) -> RunOptions {
    let start_ms = settings.hello_wait_ms.saturating_add(2_000);
    RunOptions {
        isolate: false,
        read_errors: seed % 8 == 7,
        changes: seed % 8 == 6,
        ..RunOptions::lasting(ms, start_ms, settings.election_max_ms)
    }
}

fn dose(random: &mut SimRng, seed: u64) -> Dose {
    let mut sometimes = |permille: u64, low: u64, high: u64| {
        let value = random.between(low, high);
        if random.chance(permille) { value } else { 0 }
    };
    let mut dose = Dose {
        inspect_ms: sometimes(600, 1, 30),
        admit_ms: sometimes(600, 1, 60),
        execute_ms: sometimes(600, 1, 60),
        fetch_ms: sometimes(600, 1, 200),
        stall: sometimes(400, 1, 40),
        busy: sometimes(500, 50, 800),
        flush: sometimes(700, 2, 200),
        wall_ms: sometimes(500, 1, 1_000),
        wrong_ms: match sometimes(300, 2_000, 20_000).cast_signed() {
            ms if ms % 2 == 0 => ms,
            ms => -ms,
        },
        remembered: match sometimes(300, 1, 40) {
            0 => CACHED_BLOCKS,
            few => usize::try_from(few).unwrap(),
        },
        clock_jumps: false,
    };
    // Only one clock is wrong at a time.
    dose.clock_jumps = dose.wrong_ms == 0 && seed.is_multiple_of(3);
    dose
}

/// The genesis of a run. Most have the fewest voters that tolerate a fault.
fn founding(plan: &Plan, options: &RunOptions) -> Founding {
    match (plan.engines == BFT, plan.seed % 8) {
        (false, 0) => Founding::new(1),
        (false, 5) => Founding::new(5),
        (false, _) => Founding::new(3),
        (true, 0) => Founding::bft(1, 0),
        // Without changes, the simulator may heal only a majority, and that is no BFT quorum of five.
        (true, _) if options.changes && plan.seed % 16 > 8 => Founding::bft(5, 0),
        (true, _) => Founding::bft(4, 0),
    }
}

/// Runs a network. `chosen` overrides the simulator's options. Every even seed upgrades the chain.
pub(super) fn simulate_for(plan: Plan, chosen: impl FnOnce(RunOptions) -> RunOptions) -> Outcome {
    let Plan { seed, ms, engines, has_topologies, mutant } = plan;
    let mut random = SimRng::new(seed ^ 0x5eed);
    let settings = if random.chance(500) { ENGINE_SETTINGS } else { SMALL };
    let options = chosen(options(&settings, seed, ms));
    let founding = Rc::new(founding(&plan, &options));
    let clients = Rc::new(RefCell::new(Clients::new(Rc::clone(&founding), random.split())));
    let configuration = Configuration {
        voters: founding.keys.iter().map(|key| slot_of(&founding.genesis, key)).collect(),
        ..Configuration::default()
    };
    let dose = dose(&mut random, seed);
    let operator = Rc::new(RefCell::new(Operator::new(Rc::clone(&founding), random.split(), options.changes)));
    if seed.is_multiple_of(2) {
        clients.borrow_mut().upgrade_at = Some(random.between(0, options.fault_ms / 2));
        operator.borrow_mut().keep_an_old_program(random.between(0, options.fault_ms / 2));
    }
    let setup = Setup {
        founding,
        settings,
        engines,
        dose,
        mutant,
        clients: Rc::clone(&clients),
        operator: Rc::clone(&operator),
    };
    clients.borrow_mut().forgetful = setup.dose.remembered < CACHED_BLOCKS;
    let first = clients.borrow().slots[0];
    clients.borrow_mut().record.wrong_clock = Some((first, setup.dose.wrong_ms));
    let topologies = has_topologies.then_some(TopologyOptions::new(settings.stall_ms));
    let run = || run_with_topologies::<Host>(setup, configuration, seed, options, topologies);
    let ran = catch_unwind(AssertUnwindSafe(run));
    let mut report = ran.unwrap_or_else(|panic| panicked(seed, panic.as_ref()).into());
    let clients = clients.borrow();
    let operator = operator.borrow();
    report.run.violation = report.run.violation.or_else(|| clients.at_the_end().err());
    report.run.acknowledged = clients.answers;
    report.run.simulated_ms = clients.now;
    Outcome {
        report,
        refusals: clients.refusals,
        compared: clients.record.compared,
        is_upgraded: operator.level == Level::HIGHEST,
        refused_upgrades: clients.refused_upgrades,
        new_keys: operator.new_keys.len(),
    }
}

/// Turns a panic in the disk image's consistency checks into a report.
fn panicked(seed: u64, panic: &(dyn Any + Send)) -> RunReport {
    RunReport {
        seed,
        violation: Some(Violation { invariant: "panic", detail: text_of(panic) }),
        ..RunReport::default()
    }
}
