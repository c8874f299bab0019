//! The simulator of Chord rings. Run it with `cargo xtask simulate --engine chord`, which documents the options.
#![allow(
    clippy::arithmetic_side_effects,
    clippy::cast_possible_truncation,
    clippy::indexing_slicing,
    clippy::print_stderr,
    clippy::print_stdout,
    clippy::unwrap_used,
    reason = "test code: a panic is a test failure"
)]

#[path = "../tests/it/simulator/mod.rs"]
mod simulator;

use std::process::ExitCode;
use std::time::Instant;

use simulator::{run, scale};

const DEFAULT_SEEDS: u64 = 2000;

#[derive(Default)]
struct Options {
    first_seed: Option<u64>,
    seeds: Option<u64>,
    minutes: Option<u64>,
    trace: Option<u64>,
    lines: Option<u64>,
    scale: bool,
}

fn main() -> ExitCode {
    let result = parse().and_then(|options| match options.trace {
        Some(seed) => trace(seed, options.lines.unwrap_or(200) as usize),
        None if options.scale => print_table(options.first_seed.unwrap_or(1)),
        None => run_seeds(&options),
    });
    if let Err(error) = result {
        eprintln!("error: {error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

fn parse() -> Result<Options, String> {
    let mut options = Options::default();
    let mut arguments = std::env::args().skip(1);
    while let Some(name) = arguments.next() {
        let field = match name.as_str() {
            "--first-seed" => &mut options.first_seed,
            "--seeds" => &mut options.seeds,
            "--minutes" => &mut options.minutes,
            "--trace" => &mut options.trace,
            "--lines" => &mut options.lines,
            "--scale" => {
                options.scale = true;
                continue;
            }
            _ => return Err(format!("unknown option {name}")),
        };
        let number = arguments.next().and_then(|value| value.parse().ok());
        *field = Some(number.ok_or_else(|| format!("{name} needs a whole number"))?);
    }
    Ok(options)
}

fn trace(seed: u64, lines: usize) -> Result<(), String> {
    let (world, result) = run::simulate(seed, true);
    let trace = world.trace.unwrap_or_default();
    println!("{}", trace[trace.len().saturating_sub(lines)..].join("\n"));
    result
}

fn print_table(seed: u64) -> Result<(), String> {
    println!("{}", scale::HEADER);
    for size in scale::SIZES {
        println!("{}", scale::measure(size, scale::JOINS, seed)?);
    }
    Ok(())
}

fn run_seeds(options: &Options) -> Result<(), String> {
    let start = Instant::now();
    let has_time = |_: &u64| options.minutes.is_none_or(|minutes| start.elapsed().as_secs() / 60 < minutes);
    let count = options.seeds.unwrap_or(options.minutes.map_or(DEFAULT_SEEDS, |_| u64::MAX));
    let first = options.first_seed.unwrap_or(1);
    let mut seeds = 0;
    let mut violations = 0;
    let mut steps = 0;
    let mut transfers = 0;
    let mut hand_overs = 0;
    for seed in (first..first.saturating_add(count)).take_while(has_time) {
        let (world, result) = run::simulate(seed, false);
        if let Err(violation) = result {
            violations += 1;
            println!("seed {seed}: {violation}\n  cargo xtask simulate --engine chord --trace {seed}");
        }
        seeds += 1;
        steps += world.steps;
        transfers += world.transfers;
        hand_overs += world.hand_overs;
    }
    println!("{seeds} seeds from {first}: {steps} steps, {transfers} transfers, {hand_overs} hand-overs");
    match violations {
        0 => Ok(()),
        _ => Err(format!("{violations} seeds violated an invariant")),
    }
}
