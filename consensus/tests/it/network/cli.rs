//! Command line of the search for seeds that violate an invariant (`cargo xtask simulate`), shared by both simulators.
//!
//! However the search ends, the summary file is at most a minute out of date.

// A developer's tool speaks to its terminal and tells the time.
#![allow(dead_code, unreachable_pub, clippy::print_stdout, clippy::print_stderr)]
#![allow(clippy::arithmetic_side_effects)]

use std::io::{IsTerminal, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use quipu_consensus::engine::EngineKind;
use quipu_consensus::simulator::any_engine_host::EngineChoice;
use quipu_consensus::simulator::checkers::describe_invariant;
use quipu_consensus::simulator::run::{ExtendedReport, RunReport};

use super::runner::{Totals, has_topologies, run_seeds};

const RAFT: EngineChoice = EngineChoice::All(EngineKind::Raft);
const BFT: EngineChoice = EngineChoice::All(EngineKind::Bft);

/// The values of `--engine`.
const ENGINES: [(&str, EngineChoice); 4] =
    [("raft", RAFT), ("paxos", EngineChoice::All(EngineKind::Paxos)), ("mixed", EngineChoice::Mixed), ("bft", BFT)];

/// The longest run, which is a simulated year.
const MAX_SECONDS: u64 = 365 * 24 * 3600;

/// The parsed command line.
struct Wanted {
    first: u64,
    seeds: Option<u64>,
    seconds: u64,
    engines: EngineChoice,
    /// One seed in this many has disks that lose synced writes. Zero means none.
    frail_disks: u64,
    /// One seed in this many has membership changes. With zero, only the seeds that have them in the tests do.
    changes: u64,
    /// One seed in this many keeps mild faults after healing. Zero means none.
    ailing: u64,
    /// One seed in this many has logs that diverge often. Zero means none.
    parted: u64,
    /// One seed in this many has partial topologies. The default depends on the engines.
    topologies: Option<u64>,
    minutes: Option<u64>,
    trace: Option<u64>,
    lines: usize,
    summary: Option<String>,
}

impl Wanted {
    /// Parses the arguments. The error says which one is wrong.
    fn parse(mut words: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut wanted = Self {
            first: 1,
            seeds: None,
            seconds: 60,
            engines: RAFT,
            frail_disks: 0,
            changes: 0,
            ailing: 0,
            parted: 0,
            topologies: None,
            minutes: None,
            trace: None,
            lines: 200,
            summary: None,
        };
        while let Some(word) = words.next() {
            let value = words.next();
            let text = || value.as_deref().ok_or_else(|| format!("{word} needs a value"));
            let number = || {
                let text = text()?;
                text.parse::<u64>().map_err(|_| format!("{word} takes a whole number, not {text:?}"))
            };
            match word.as_str() {
                "--first-seed" => wanted.first = number()?,
                "--seeds" => wanted.seeds = Some(number()?),
                "--seconds" => wanted.seconds = number()?,
                "--engine" => wanted.engines = parse_engines(text()?)?,
                "--frail-disks" => wanted.frail_disks = number()?,
                "--changes" => wanted.changes = number()?,
                "--ailing" => wanted.ailing = number()?,
                "--parted" => wanted.parted = number()?,
                "--topologies" => wanted.topologies = Some(number()?),
                "--minutes" => wanted.minutes = Some(number()?),
                "--trace" => wanted.trace = Some(number()?),
                "--lines" => wanted.lines = usize::try_from(number()?).unwrap_or(usize::MAX),
                "--summary" => wanted.summary = Some(text()?.to_owned()),
                _ => return Err(format!("there is no option {word:?}")),
            }
        }
        if wanted.seconds > MAX_SECONDS {
            return Err(format!("--seconds can be at most {MAX_SECONDS}"));
        }
        Ok(wanted)
    }

    /// One seed in this many has partial topologies. Zero means none.
    fn topologies(&self) -> u64 {
        self.topologies.unwrap_or(if [RAFT, BFT].contains(&self.engines) { 0 } else { 2 })
    }

    /// The options of the run of `seed`.
    fn options(&self, seed: u64, trace: bool) -> SearchOptions {
        let one_in = |many: u64| many > 0 && seed % many == 3 % many;
        SearchOptions {
            seed,
            ms: self.seconds * 1000,
            engines: self.engines,
            frail_disks: one_in(self.frail_disks),
            changes: one_in(self.changes),
            ailing: one_in(self.ailing),
            parted: one_in(self.parted),
            topologies: has_topologies(seed, self.topologies()),
            trace,
        }
    }

    /// The command that shows the run of `seed`.
    fn replay_command(&self, participant: &str, seed: u64) -> String {
        let engine = ENGINES.iter().find(|(_, engines)| *engines == self.engines);
        format!(
            "cargo xtask simulate --participant {participant} --engine {} --seconds {} --frail-disks {} --changes {} \
             --ailing {} --parted {} --topologies {} --trace {seed}",
            engine.map_or("raft", |(name, _)| name),
            self.seconds,
            self.frail_disks,
            self.changes,
            self.ailing,
            self.parted,
            self.topologies()
        )
    }
}

fn parse_engines(text: &str) -> Result<EngineChoice, String> {
    let found = ENGINES.iter().find(|(name, _)| *name == text);
    found.map(|(_, engines)| *engines).ok_or_else(|| format!("--engine takes raft, paxos, mixed or bft, not {text:?}"))
}

/// The options of one run.
pub struct SearchOptions {
    pub seed: u64,
    /// Its length, simulated ms.
    pub ms: u64,
    /// Which engine each node runs.
    pub engines: EngineChoice,
    /// Whether processes crash often and disks lose synced writes.
    pub frail_disks: bool,
    /// Whether an operator changes the members.
    pub changes: bool,
    /// Whether mild faults persist after healing.
    pub ailing: bool,
    /// Whether logs diverge often.
    pub parted: bool,
    /// Whether the run has partial topologies.
    pub topologies: bool,
    /// Whether a readable trace is kept.
    pub trace: bool,
}

/// Parses `arguments` and runs the seeds. `name` is the `--participant` value in the printed replay command.
pub fn hunt<R: Into<ExtendedReport>>(
    name: &str,
    arguments: impl Iterator<Item = String>,
    run: &(dyn Fn(SearchOptions) -> R + Sync),
) -> ExitCode {
    let wanted = match Wanted::parse(arguments) {
        Ok(wanted) if wanted.engines == BFT && name != "replica" => {
            eprintln!("error: bare BFT engines have their own simulator; run `cargo xtask simulate --engine bft`");
            return ExitCode::from(2);
        }
        Ok(wanted) => wanted,
        Err(error) => {
            eprintln!("error: {error}; `cargo xtask simulate --help` lists the options");
            return ExitCode::from(2);
        }
    };
    let wish = |seed, trace| wanted.options(seed, trace);
    if let Some(seed) = wanted.trace {
        return shown(&run(wish(seed, true)).into().run, wanted.lines);
    }
    let count = wanted.seeds.unwrap_or(match wanted.minutes {
        Some(_) => u64::MAX,
        None => 2_000,
    });
    let begun = Instant::now();
    let mut said = begun;
    let mut flushed = begun;
    let mut broken = 0;
    let terminal = std::io::stderr().is_terminal();
    let totals = run_seeds(wanted.first, count, &|seed| run(wish(seed, false)), |totals| {
        for (seed, violation) in totals.violations.iter().skip(broken) {
            let replay = wanted.replay_command(name, *seed);
            println!("seed {seed} breaks {}: {}\n  {replay}", violation.invariant, violation.detail);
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
        let time = wanted.minutes.map(|minutes| Duration::from_secs(minutes.saturating_mul(60)));
        time.is_none_or(|time| begun.elapsed() < time)
    });
    if terminal {
        eprint!("\r{:60}\r", "");
    }
    println!("{}", summary(&totals, begun));
    flush(&wanted, &totals, begun);
    if totals.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn summary(totals: &Totals, begun: Instant) -> String {
    let wall = begun.elapsed();
    let speed = u128::from(totals.simulated_ms).checked_div(wall.as_millis().max(1));
    format!("{totals}\n{} s of wall time, {} simulated s in each", wall.as_secs(), speed.unwrap_or(0))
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
