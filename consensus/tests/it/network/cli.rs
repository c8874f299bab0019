//! Command line of the search for seeds that violate an invariant (`cargo xtask simulate`), shared by both simulators.
//!
//! However the search ends, the summary file is at most a minute out of date.

// A developer's tool speaks to its terminal, tells the time and stops where it fails.
#![allow(dead_code, unreachable_pub, clippy::print_stdout, clippy::print_stderr)]
#![allow(clippy::panic, clippy::expect_used, clippy::arithmetic_side_effects)]

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quipu_consensus::simulator::checkers::describe_invariant;
use quipu_consensus::simulator::run::RunReport;

use super::runner::{Totals, run_seeds};

/// The parsed command line.
struct Wanted {
    first: u64,
    seeds: Option<u64>,
    seconds: u64,
    /// One seed in this many has disks that lose synced writes. Zero means none.
    frail_disks: u64,
    /// One seed in this many has membership changes. With zero, only the seeds that have them in the tests do.
    changes: u64,
    /// One seed in this many keeps mild faults after healing. Zero means none.
    ailing: u64,
    /// One seed in this many has logs that diverge often. Zero means none.
    parted: u64,
    minutes: Option<u64>,
    trace: Option<u64>,
    lines: usize,
    summary: Option<String>,
}

impl Wanted {
    fn from(mut words: impl Iterator<Item = String>) -> Self {
        let mut wanted = Self {
            first: 1,
            seeds: None,
            seconds: 60,
            frail_disks: 0,
            changes: 0,
            ailing: 0,
            parted: 0,
            minutes: None,
            trace: None,
            lines: 200,
            summary: None,
        };
        while let Some(word) = words.next() {
            let value = words.next().unwrap_or_else(|| panic!("a value follows {word}"));
            let number = || value.parse().unwrap_or_else(|_| panic!("{word} takes a number"));
            match word.as_str() {
                "--first-seed" => wanted.first = number(),
                "--seeds" => wanted.seeds = Some(number()),
                "--seconds" => wanted.seconds = number(),
                "--frail-disks" => wanted.frail_disks = number(),
                "--changes" => wanted.changes = number(),
                "--ailing" => wanted.ailing = number(),
                "--parted" => wanted.parted = number(),
                "--minutes" => wanted.minutes = Some(number()),
                "--trace" => wanted.trace = Some(number()),
                "--lines" => wanted.lines = usize::try_from(number()).expect("a number of lines"),
                "--summary" => wanted.summary = Some(value),
                _ => panic!("there is no option {word}"),
            }
        }
        wanted
    }
}

/// The options of one run.
pub struct SearchOptions {
    pub seed: u64,
    /// Its length, simulated ms.
    pub ms: u64,
    /// Whether processes crash often and disks lose synced writes.
    pub frail_disks: bool,
    /// Whether an operator changes the members.
    pub changes: bool,
    /// Whether mild faults persist after healing.
    pub ailing: bool,
    /// Whether logs diverge often.
    pub parted: bool,
    /// Whether a readable trace is kept.
    pub trace: bool,
}

/// Parses the command line and runs the seeds. `name` is the `--participant` value in the printed replay command.
pub fn hunt(name: &str, run: &(dyn Fn(SearchOptions) -> RunReport + Sync)) -> ExitCode {
    let wanted = Wanted::from(std::env::args().skip(1));
    let one_in = |many: u64, seed: u64| many > 0 && seed % many == 3 % many;
    let wish = |seed: u64, trace| SearchOptions {
        seed,
        ms: wanted.seconds * 1000,
        frail_disks: one_in(wanted.frail_disks, seed),
        changes: one_in(wanted.changes, seed),
        ailing: one_in(wanted.ailing, seed),
        parted: one_in(wanted.parted, seed),
        trace,
    };
    if let Some(seed) = wanted.trace {
        return shown(&run(wish(seed, true)), wanted.lines);
    }
    let count = wanted.seeds.unwrap_or(match wanted.minutes {
        Some(_) => u64::MAX,
        None => 2_000,
    });
    let begun = Instant::now();
    let (mut said, mut flushed, mut broken) = (begun, begun, 0);
    let terminal = std::io::stderr().is_terminal();
    let totals = run_seeds(wanted.first, count, &|seed| run(wish(seed, false)), |totals| {
        for (seed, violation) in totals.violations.iter().skip(broken) {
            let replay = format!(
                "cargo xtask simulate --participant {name} --seconds {} --frail-disks {} --changes {} --ailing {} \
                 --parted {} --trace {seed}",
                wanted.seconds, wanted.frail_disks, wanted.changes, wanted.ailing, wanted.parted
            );
            println!(
                "seed {seed} breaks {}: {}\n  {replay}",
                violation.invariant, violation.detail
            );
        }
        broken = totals.violations.len();
        if terminal && said.elapsed() > Duration::from_millis(300) {
            said = Instant::now();
            eprint!("\r{} of {count} seeds, {broken} violations ", totals.seeds);
        }
        if flushed.elapsed() > Duration::from_secs(60) {
            flushed = Instant::now();
            println!("after {} s: {}", begun.elapsed().as_secs(), totals.line());
            flush(&wanted, totals, begun);
        }
        let time = wanted
            .minutes
            .map(|minutes| Duration::from_secs(minutes.saturating_mul(60)));
        time.is_none_or(|time| begun.elapsed() < time)
    });
    if terminal {
        eprint!("\r{:60}\r", "");
    }
    println!("{}", summary(&totals, begun));
    flush(&wanted, &totals, begun);
    if totals.violations.is_empty() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn summary(totals: &Totals, begun: Instant) -> String {
    let wall = begun.elapsed();
    let speed = u128::from(totals.simulated_ms).checked_div(wall.as_millis().max(1));
    format!(
        "{totals}\n{} s of wall time, {} simulated s in each",
        wall.as_secs(),
        speed.unwrap_or(0)
    )
}

fn flush(wanted: &Wanted, totals: &Totals, begun: Instant) {
    if let Some(path) = &wanted.summary
        && let Err(error) = std::fs::write(path, summary(totals, begun) + "\n")
    {
        println!("the summary is not in {path}: {error}");
    }
    let _ = std::io::stdout().flush();
}

/// Prints the end of a run's trace, and what was broken.
fn shown(report: &RunReport, lines: usize) -> ExitCode {
    let skip = report.trace.len().saturating_sub(lines);
    if skip > 0 {
        println!("... {skip} lines before (--lines N shows more)");
    }
    for line in report.trace.iter().skip(skip) {
        println!("{line}");
    }
    let Some(violation) = &report.violation else {
        println!("seed {} breaks nothing, trace hash {:016x}", report.seed, report.hash);
        return ExitCode::SUCCESS;
    };
    let invariant = violation.invariant;
    println!(
        "\nseed {} breaks {invariant}: {}\n{invariant} is: {}",
        report.seed,
        violation.detail,
        describe_invariant(invariant)
    );
    ExitCode::FAILURE
}
