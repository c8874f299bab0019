//! `cargo xtask simulate`: runs seeds of the deterministic simulator, or traces one.
//!
//! The simulators are part of `quipu-consensus`, `quipu-node` and `quipu-chord`. This only builds and runs the examples
//! or the tests that drive them.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;

use crate::{command, setup};

/// The code that runs in each simulated node.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Participant {
    /// The ordering engine alone, with dummy blocks.
    Engine,
    /// The node's event loop and whole replica, with the ledger's real rules.
    Replica,
}

/// The protocol of the simulated nodes.
#[derive(Clone, Copy, clap::ValueEnum)]
enum Engine {
    /// All nodes run Raft.
    Raft,
    /// All nodes run Paxos.
    Paxos,
    /// Each node picks one of the two whenever it starts.
    Mixed,
    /// All nodes run BFT. With --participant engine, some voters are dishonest, and each of those runs twice.
    Bft,
    /// Archive peers in a Chord ring.
    Chord,
}

#[derive(clap::Args)]
pub(crate) struct Options {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first_seed: u64,
    /// Number of seeds [default: 2000, or no limit with --minutes].
    #[arg(long)]
    seeds: Option<u64>,
    /// Simulated seconds in each run. Faults are injected during the first two thirds [default: 60].
    #[arg(long)]
    seconds: Option<u64>,
    /// In every N-th seed, also make disks lose writes and processes crash often (0: never).
    #[arg(long, value_name = "N", default_value_t = 0)]
    frail_disks: u64,
    /// In every N-th seed, change the membership; some other seeds do so anyway (0: never).
    #[arg(long, value_name = "N", default_value_t = 0)]
    changes: u64,
    /// In every N-th seed, keep mild faults after the network has healed: lost messages, full disks and repeated
    /// leadership transfers (0: never).
    #[arg(long, value_name = "N", default_value_t = 0)]
    ailing: u64,
    /// In every N-th seed, make logs diverge often, and crash nodes while they switch to another branch (0: never).
    #[arg(long, value_name = "N", default_value_t = 0)]
    parted: u64,
    /// In one seed of N, cut links for seconds at a time into stars, lines, bridges and random graphs, and check
    /// progress in one that stays (0: never) [default: 2, or 0 with --engine raft or bft].
    #[arg(long, value_name = "N")]
    topologies: Option<u64>,
    /// The protocol of the simulated nodes.
    #[arg(long, value_enum, default_value = "raft")]
    engine: Engine,
    /// Keep running further seeds for this many minutes.
    #[arg(long)]
    minutes: Option<u64>,
    /// The code that runs in each simulated node.
    #[arg(long, value_enum, default_value = "engine")]
    participant: Participant,
    /// Print the trace of this seed instead of running many.
    #[arg(long, value_name = "SEED")]
    trace: Option<u64>,
    /// Number of lines to print from the end of the trace.
    #[arg(long, default_value_t = 200)]
    lines: u64,
    /// With --engine chord, measure rings of 16 to 4,096 peers, and print and check the table of docs/chord.md.
    #[arg(long, conflicts_with_all = ["seeds", "minutes", "trace"])]
    scale: bool,
}

/// Runs the seeds, and fails if one violates an invariant.
pub(crate) fn run(root: &Path, options: &Options) -> anyhow::Result<()> {
    let engine = match options.engine {
        Engine::Raft => "raft",
        Engine::Paxos => "paxos",
        Engine::Mixed => "mixed",
        Engine::Bft if options.participant == Participant::Replica => "bft",
        Engine::Bft => return run_bft(root, options),
        Engine::Chord => return run_chord(root, options),
    };
    ensure!(!options.scale, "--scale works only with --engine chord");
    let only_engine = options.ailing.max(options.parted) > 0;
    ensure!(
        options.participant == Participant::Engine || !only_engine,
        "--ailing and --parted work only with --participant engine"
    );
    ensure!(
        engine != "bft" || options.topologies.is_none_or(|many| many == 0),
        "--topologies does not apply to --engine bft"
    );
    let numbers = [
        ("--seconds", Some(options.seconds.unwrap_or(60))),
        ("--frail-disks", Some(options.frail_disks)),
        ("--changes", Some(options.changes)),
        ("--ailing", Some(options.ailing)),
        ("--parted", Some(options.parted)),
        ("--topologies", options.topologies),
    ];
    let summary = setup::target_directory(root)?.join("simulation-summary.txt");
    let mut arguments = ["--engine", engine, "--summary", &summary.to_string_lossy()].map(str::to_owned).to_vec();
    arguments.extend(number_arguments(options, &numbers));
    if options.trace.is_none() {
        println!("a summary is written to {} every minute", summary.display());
    }
    if options.participant == Participant::Engine {
        return execute(command::example(root, "quipu-consensus", "simulate").args(arguments));
    }
    // Only the replica needs RocksDB. Its simulator is a test, because the event loop is private to its crate.
    let mut cargo = command::cargo(root, &setup::prepare(root, setup::Purpose::Build, false)?);
    cargo.args(["test", "--release", "--package", "quipu-node", "--lib"]).env("QUIPU_SIMULATE", arguments.join("\n"));
    execute(cargo.args(["--", "--nocapture", "--ignored", "--exact", "tests::simulation::search"]))
}

/// Refuses the options that only the simulator of Raft and Paxos has.
fn refuse_fault_options(engine: &str, options: &Options) -> anyhow::Result<()> {
    for (name, is_given) in [
        ("--seconds", options.seconds.is_some()),
        ("--frail-disks", options.frail_disks > 0),
        ("--changes", options.changes > 0),
        ("--ailing", options.ailing > 0),
        ("--parted", options.parted > 0),
        ("--topologies", options.topologies.is_some()),
        ("--participant replica", options.participant == Participant::Replica),
    ] {
        ensure!(!is_given, "{name} does not apply to --engine {engine}");
    }
    Ok(())
}

/// The BFT simulator is a test, which takes its options from the environment.
fn run_bft(root: &Path, options: &Options) -> anyhow::Result<()> {
    refuse_fault_options("bft", options)?;
    ensure!(!options.scale, "--scale works only with --engine chord");
    ensure!(options.minutes.is_none(), "--minutes does not apply to --engine bft; use --seeds");
    let (first, seeds, lines) = match options.trace {
        Some(seed) => (seed, 1, options.lines),
        None => (options.first_seed, options.seeds.unwrap_or(2_000), 0),
    };
    let variables = [(quipu_testkit::FIRST_SEED, first), ("QUIPU_SEEDS", seeds), ("QUIPU_TRACE_LINES", lines)];
    let mut cargo = command::cargo(root, &variables.map(|(name, value)| (name.to_owned(), value.to_string())).into());
    cargo.args(["test", "--release", "--package", "quipu-consensus", "--test", "it"]);
    execute(cargo.args(["--", "--nocapture", "bft::twins::no_seed_violates_an_invariant"]))
}

fn run_chord(root: &Path, options: &Options) -> anyhow::Result<()> {
    refuse_fault_options("chord", options)?;
    let mut cargo = command::example(root, "quipu-chord", "simulate");
    execute(cargo.args(options.scale.then_some("--scale")).args(number_arguments(options, &[])))
}

/// The options that all simulators have, and those of `numbers`, as far as they have a value.
fn number_arguments(options: &Options, numbers: &[(&str, Option<u64>)]) -> Vec<String> {
    let shared = [
        ("--first-seed", Some(options.first_seed)),
        ("--seeds", options.seeds),
        ("--minutes", options.minutes),
        ("--trace", options.trace),
        ("--lines", Some(options.lines)),
    ];
    let given =
        shared.iter().chain(numbers).filter_map(|(name, value)| Some([(*name).to_owned(), (*value)?.to_string()]));
    given.flatten().collect()
}

fn execute(cargo: &mut Command) -> anyhow::Result<()> {
    println!("$ {}", command::display(cargo));
    ensure!(command::succeeds(cargo)?, "an invariant was violated, or the simulator did not run; see above");
    Ok(())
}
