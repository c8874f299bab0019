//! `cargo xtask bench ratios`: this build relative to another build and to etcd.
//!
//! A round gives each system one turn with each workload. Only one system runs at a time, and every other round has the
//! reverse order. Ratios are taken within a round, so that drift in the machine's speed affects all systems alike.

mod summary;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use serde_json::{Value, json};
use summary::Turn;

use super::etcd::Etcd;
use super::network::Network;
use super::report::field;
use super::{HEADLINE, Programs, host, restart};
use crate::check::Outcome;
use crate::cleanup::CleanupGuard;
use crate::setup::{self, Purpose};

/// The puts in a transaction of the batched workload, and of filling a state.
const BATCH_PUTS: u64 = 100;
/// The other arguments of such transactions. They are cheap to sign, so all builds get them signed during the run.
const BATCHED: &str = "--senders 200 --keys random --value-bytes 200 --clients 128 --memory 128";
/// Enough for `quipu bench` to sign all single puts of a turn in advance. Otherwise it would sign more during the turn
/// of a faster build.
const PRESIGN_MIB_PER_SECOND: u32 = 40;
/// All runs share a prefix, so that new keys fall among those of a filled state. It is as long as a default name.
const KEY_SPACE: &str = "00000000";

#[derive(clap::Args)]
pub(crate) struct RatiosOptions {
    #[command(flatten)]
    programs: Programs,
    /// Also measure the nodes of the programs in this folder. This build's `quipu bench` sends the load to both.
    #[arg(long, value_name = "DIR")]
    against: Option<PathBuf>,
    /// Also measure etcd, with the headline and lone workloads. Unpacks Debian's package if etcd is not on the PATH.
    #[arg(long)]
    etcd: bool,
    /// The workloads, separated by commas.
    #[arg(
        long,
        value_name = "NAMES",
        value_delimiter = ',',
        default_value = "headline,batched,lone"
    )]
    workloads: Vec<Workload>,
    /// Also run the headline workload on a state of this many keys, from 100 to a billion, and on an empty one. Each
    /// build fills its network once, and its turns add to that state.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(BATCH_PUTS..=1_000_000_000))]
    filled: Option<u64>,
    /// Number of rounds, up to 100.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Mean duration of the load in a turn, up to 120. The rounds range from two thirds to four thirds of it.
    #[arg(long, value_name = "N", default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..=120))]
    seconds: u32,
    /// Also write the full report of each turn to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

/// What a turn sends. All workloads write new random keys with 200-byte values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// The headline workload on the state of `--filled`.
    #[value(skip)]
    Filled,
    /// One put in each transaction, from 200 senders and 1,024 clients.
    Headline,
    /// 100 puts in each transaction, from 200 senders and 128 clients.
    Batched,
    /// One client, which waits for each put.
    Lone,
}

impl Workload {
    /// In the order of a round, in which the two that are compared are adjacent.
    const ALL: [Self; 4] = [Self::Filled, Self::Headline, Self::Batched, Self::Lone];

    const fn name(self) -> &'static str {
        match self {
            Self::Filled => "filled",
            Self::Headline => "headline",
            Self::Batched => "batched",
            Self::Lone => "lone",
        }
    }

    /// The arguments to `quipu bench`.
    fn arguments(self, seconds: u32) -> String {
        let memory = seconds.saturating_mul(PRESIGN_MIB_PER_SECOND);
        let load = match self {
            Self::Filled | Self::Headline => format!("{HEADLINE} --memory {memory}"),
            Self::Batched => format!("{BATCHED} --operations {BATCH_PUTS}"),
            Self::Lone => format!("--keys random --value-bytes 200 --clients 1 --memory {memory}"),
        };
        format!("{load} --key-space {KEY_SPACE} --seconds {seconds}")
    }

    /// The number of clients for etcd, or `None` if etcd does not run this workload.
    const fn etcd_clients(self) -> Option<u32> {
        match self {
            Self::Headline => Some(1024),
            Self::Lone => Some(1),
            Self::Filled | Self::Batched => None,
        }
    }
}

/// What a turn measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum System {
    Other,
    Ours,
    Etcd,
}

impl System {
    /// In the order of a round, in which this build is adjacent to both others.
    const ALL: [Self; 3] = [Self::Other, Self::Ours, Self::Etcd];

    const fn name(self) -> &'static str {
        match self {
            Self::Other => "other",
            Self::Ours => "ours",
            Self::Etcd => "etcd",
        }
    }
}

impl RatiosOptions {
    /// The duration of a round's turns. It rises evenly from round to round, because a restart takes longer the more
    /// was written since the last flush, and turns of one length would all end at the same point between two flushes.
    fn seconds_in(&self, round: u32) -> u32 {
        let thirds = self.rounds.saturating_add(round).saturating_mul(2).saturating_sub(1);
        let seconds = self.seconds.saturating_mul(thirds).checked_div(self.rounds);
        (seconds.unwrap_or(0) / 3).max(1)
    }

    /// The turns of a round, in order.
    fn schedule(&self, round: u32) -> Vec<(Workload, System)> {
        let has_workload = |workload| match workload {
            Workload::Filled | Workload::Headline if self.filled.is_some() => true,
            _ => self.workloads.contains(&workload),
        };
        let has_system = |workload: Workload, system| match system {
            System::Other => self.against.is_some(),
            System::Ours => true,
            System::Etcd => self.etcd && workload.etcd_clients().is_some(),
        };
        let turns = Workload::ALL.map(|workload| System::ALL.map(|system| (workload, system)));
        let mut turns = turns.concat();
        turns.retain(|(workload, system)| has_workload(*workload) && has_system(*workload, *system));
        if round.is_multiple_of(2) {
            turns.reverse();
        }
        turns
    }
}

pub(super) fn run(root: &Path, options: &RatiosOptions) -> anyhow::Result<()> {
    measure(root, options).map(drop)
}

/// Runs one short round of everything, with `programs` as both builds, and checks that it has every kind of ratio.
pub(crate) fn check(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    if setup::prepare(root, Purpose::Etcd, false).is_err() {
        return Ok(Outcome::Skipped("etcd is not installed"));
    }
    let options = RatiosOptions {
        programs: Programs {
            programs: Some(programs.to_owned()),
        },
        against: Some(programs.to_owned()),
        etcd: true,
        workloads: Workload::ALL.to_vec(),
        filled: Some(1_000),
        rounds: 1,
        seconds: 1,
        save: None,
    };
    let summary = measure(root, &options)?;
    for expected in ["ours / other", "ours / etcd", "ours / empty", "restart, ms"] {
        ensure!(summary.contains(expected), "the summary lacks '{expected}'");
    }
    Ok(Outcome::Passed)
}

/// Runs and prints all rounds, and returns the summary.
fn measure(root: &Path, options: &RatiosOptions) -> anyhow::Result<String> {
    let other = options.against.as_deref().map(other_quipu).transpose()?;
    if let (Some(other), None) = (&other, &options.programs.programs) {
        let output = setup::target_directory(root)?.join("release").canonicalize();
        ensure!(
            output.ok().as_deref() != other.parent(),
            "--against: this build would overwrite {}; copy both programs to another folder first",
            other.display()
        );
    }
    let machine = host::describe(root);
    let save = |turns: &[Turn]| {
        let Some(file) = &options.save else { return Ok(()) };
        let document = json!({"machine": machine, "turns": Vec::from_iter(turns.iter().map(Turn::to_json))});
        std::fs::write(file, format!("{document:#}")).with_context(|| format!("cannot write {}", file.display()))
    };
    let ours = options.programs.quipu(root)?;
    let etcd = options.etcd.then(|| Etcd::prepare(root)).transpose()?;
    let mut turns = Vec::new();
    save(&turns)?;
    CleanupGuard::scope("ratios", &ours, |folder| {
        let runner = TurnRunner {
            options,
            ours: &ours,
            other: other.as_deref(),
            etcd: etcd.as_ref(),
            filled_folder: folder,
        };
        runner.fill()?;
        for round in 1..=options.rounds {
            let seconds = options.seconds_in(round);
            println!("\n== round {round} of {}, turns of {seconds} s", options.rounds);
            for (workload, system) in options.schedule(round) {
                let report = runner.run(workload, system, seconds);
                let report = report.with_context(|| format!("the {} turn of {}", workload.name(), system.name()))?;
                let turn = Turn {
                    round,
                    workload,
                    system,
                    report,
                };
                println!("{}", turn.line());
                turns.push(turn);
                save(&turns)?;
            }
        }
        Ok(())
    })?;
    let summary = summary::text(&turns);
    println!("\n== figures, and ratios within a round: median (lowest to highest)\n{summary}");
    Ok(summary)
}

/// The `quipu` in the folder of `--against`, which starts the `quipu-node` next to it.
fn other_quipu(folder: &Path) -> anyhow::Result<PathBuf> {
    for program in ["quipu", "quipu-node"] {
        ensure!(
            folder.join(program).is_file(),
            "--against: {} has no {program}; give a folder with both programs, such as another target/release",
            folder.display()
        );
    }
    ensure!(
        std::env::var_os("QUIPU_NODE_BIN").is_none(),
        "QUIPU_NODE_BIN would make both builds start the same nodes; unset it"
    );
    Ok(folder.canonicalize()?.join("quipu"))
}

/// Starts a system, measures it, and stops it.
struct TurnRunner<'a> {
    options: &'a RatiosOptions,
    ours: &'a Path,
    other: Option<&'a Path>,
    etcd: Option<&'a Etcd>,
    /// Holds the filled network of each build, which is stopped between its turns.
    filled_folder: &'a Path,
}

impl TurnRunner<'_> {
    /// Creates the filled networks, if there are to be any.
    fn fill(&self) -> anyhow::Result<()> {
        let Some(keys) = self.options.filled else { return Ok(()) };
        let transactions = keys.div_ceil(BATCH_PUTS).to_string();
        let load = format!("{BATCHED} --operations {BATCH_PUTS} --key-space {KEY_SPACE} --transactions {transactions}");
        for system in self.other.map(|_| System::Other).into_iter().chain([System::Ours]) {
            println!("\n== filling the network of {} with {keys} keys", system.name());
            let report = self.run_quipu(system, self.filled_folder, &load, false)?;
            let [committed, seconds] = ["/committed", "/seconds"].map(|pointer| field(&report, pointer));
            ensure!(
                committed == transactions,
                "only {committed} of {transactions} transactions were committed; rejected: {}",
                field(&report, "/rejected_by_reason")
            );
            println!("{seconds} s: {}", summary::figures(&report));
        }
        Ok(())
    }

    fn run(&self, workload: Workload, system: System, seconds: u32) -> anyhow::Result<Value> {
        let load = workload.arguments(seconds);
        if workload == Workload::Filled {
            return self.run_quipu(system, self.filled_folder, &load, true);
        }
        CleanupGuard::scope("turn", self.ours, |folder| {
            match (system, self.etcd, workload.etcd_clients()) {
                (System::Etcd, Some(etcd), Some(clients)) => etcd.measure(folder, clients, seconds),
                _ => self.run_quipu(system, folder, &load, workload == Workload::Headline),
            }
        })
    }

    /// Starts the system's network in `folder`, creating it if necessary, and returns the report of `load`. If
    /// `restart` is set, the report gains the field `restart_ms`.
    fn run_quipu(&self, system: System, folder: &Path, load: &str, restart: bool) -> anyhow::Result<Value> {
        let quipu = self.other.filter(|_| system == System::Other).unwrap_or(self.ours);
        let network = Network::new(quipu, folder.join(system.name()));
        network.start("3")?;
        let mut report = Network::new(self.ours, network.dir.clone()).bench(load)?;
        ensure!(
            field(&report, "/ended_early") != "true",
            "the turn used up its transactions before its end; run this benchmark on fewer cores, with `taskset`"
        );
        if restart && let Some(fields) = report.as_object_mut() {
            let milliseconds = restart::measure(&network)?.as_secs_f64() * 1000.0;
            fields.insert("restart_ms".to_owned(), json!(milliseconds));
        }
        network.stop().map(|()| report)
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    fn options(line: &str) -> RatiosOptions {
        let matches = RatiosOptions::augment_args(Command::new("ratios")).get_matches_from(line.split(' '));
        RatiosOptions::from_arg_matches(&matches).unwrap()
    }

    fn schedule(line: &str, round: u32) -> String {
        let turns = options(line).schedule(round);
        let names = turns
            .iter()
            .map(|(load, system)| format!("{} {}", load.name(), system.name()));
        Vec::from_iter(names).join(", ")
    }

    #[test]
    fn rounds_alternate_and_have_only_the_selected_turns() {
        let all = "ratios --against a --etcd --workloads lone,batched";
        assert_eq!(
            schedule(all, 1),
            "batched other, batched ours, lone other, lone ours, lone etcd"
        );
        assert_eq!(
            schedule(all, 2),
            "lone etcd, lone ours, lone other, batched ours, batched other"
        );
        assert_eq!(
            schedule("ratios --filled 100 --workloads lone", 1),
            "filled ours, headline ours, lone ours"
        );
    }

    #[test]
    fn rounds_differ_in_length_around_the_given_mean() {
        let lengths = |line| {
            let options = options(line);
            Vec::from_iter((1..=options.rounds).map(|round| options.seconds_in(round)))
        };
        assert_eq!(lengths("ratios"), [11, 13, 15, 17, 19]);
        assert_eq!(lengths("ratios --rounds 1 --seconds 7"), [7]);
        assert_eq!(lengths("ratios --rounds 2 --seconds 1"), [1, 1]);
    }

    #[test]
    fn etcd_has_as_many_clients_as_quipu() {
        for workload in [Workload::Headline, Workload::Lone] {
            let clients = format!("--clients {} ", workload.etcd_clients().unwrap());
            assert!(workload.arguments(1).contains(&clients), "{workload:?}");
        }
    }
}
