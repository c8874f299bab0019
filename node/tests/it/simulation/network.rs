//! Per-seed configuration and execution of a simulated network of replicas.

use std::any::Any;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;

use quipu_consensus::block::Configuration;
use quipu_consensus::engine::EngineSettings;
use quipu_consensus::simulator::any_engine_host::EngineChoice;
use quipu_consensus::simulator::checkers::Violation;
use quipu_consensus::simulator::random::SimRng;
use quipu_consensus::simulator::run::{ExtendedReport, RunOptions, RunReport, run_with_topologies};
use quipu_consensus::simulator::topology::TopologyOptions;
use quipu_node::limits::{CACHED_BLOCKS, ENGINE_SETTINGS};

use super::clients::Clients;
use super::host::{Dose, Host, Setup, text_of};
use crate::genesis::{Founding, slot_of};

/// The result of a run.
pub(crate) struct Outcome {
    /// The simulator's report. A write counts as acknowledged once a client has its response.
    pub(crate) report: ExtendedReport,
    pub(crate) refusals: u64,
    pub(crate) compared: u64,
}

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

/// Runs the network of `seed` for `ms`, usually with three nodes and sometimes with five or one. `chosen` overrides the
/// options. With `has_topologies`, partial topologies come and go, and one lasts for a while after the other faults.
pub(crate) fn simulate_for(
    seed: u64,
    ms: u64,
    engines: EngineChoice,
    has_topologies: bool,
    chosen: impl FnOnce(RunOptions) -> RunOptions,
) -> Outcome {
    let mut random = SimRng::new(seed ^ 0x5eed);
    let founding = Rc::new(Founding::new(match seed % 8 {
        0 => 1,
        5 => 5,
        _ => 3,
    }));
    let settings = if random.chance(500) { ENGINE_SETTINGS } else { SMALL };
    let clients = Rc::new(RefCell::new(Clients::new(Rc::clone(&founding), random.split())));
    let configuration = Configuration {
        voters: founding.keys.iter().map(|key| slot_of(&founding.genesis, key)).collect(),
        ..Configuration::default()
    };
    let setup = Setup { founding, settings, engines, dose: dose(&mut random, seed), clients: Rc::clone(&clients) };
    clients.borrow_mut().forgetful = setup.dose.remembered < CACHED_BLOCKS;
    let first = clients.borrow().slots[0];
    clients.borrow_mut().record.wrong_clock = Some((first, setup.dose.wrong_ms));
    let options = chosen(options(&settings, seed, ms));
    let topologies = has_topologies.then_some(TopologyOptions::new(settings.stall_ms));
    let run = || run_with_topologies::<Host>(setup, configuration, seed, options, topologies);
    let ran = catch_unwind(AssertUnwindSafe(run));
    let mut report = ran.unwrap_or_else(|panic| panicked(seed, panic.as_ref()).into());
    if let Ok(clients) = clients.try_borrow() {
        report.run.violation = report.run.violation.or_else(|| clients.at_the_end().err());
        report.run.acknowledged = clients.answers;
        report.run.simulated_ms = clients.now;
        return Outcome { report, refusals: clients.refusals, compared: clients.record.compared };
    }
    Outcome { report, refusals: 0, compared: 0 }
}

/// Turns a panic in the disk image's consistency checks into a report.
fn panicked(seed: u64, panic: &(dyn Any + Send)) -> RunReport {
    RunReport {
        seed,
        violation: Some(Violation { invariant: "panic", detail: text_of(panic) }),
        ..RunReport::default()
    }
}
