//! `cargo xtask bench ratios`: each workload relative to its baseline, to another build and to etcd.
//!
//! A round gives each system one turn with each workload. Only one system runs at a time, and every other round has the
//! reverse order. Ratios are taken within a round, so that drift in the machine's speed affects all systems alike.

pub(super) mod figures;
mod runner;
mod summary;

use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use runner::TurnRunner;
use serde_json::{Value, json};
use summary::Turn;

use super::etcd::Etcd;
use super::testbed::Testbed;
use super::{HEADLINE, PAYMENTS, Programs, archive, failover, gateway, host, hosted, import, mirror, rules, witness};
use crate::check::Outcome;
use crate::cleanup::CleanupGuard;
use crate::programs::{self, PROGRAMS};
use crate::setup::{self, Purpose};

/// The puts in a transaction of the batched workload, and of filling a state.
const BATCH_PUTS: u64 = 100;
/// The other arguments of such transactions. They are cheap to sign, so all builds get them signed during the run.
const BATCHED: &str = "--senders 200 --keys random --value-bytes 200 --clients 128 --memory 128";
/// The arguments of the reads workload, and the number of keys that it writes first.
const READS: &str = "--workload mixed --reads 100 --keys uniform --value-bytes 200 --clients 1024";
const READ_KEYS: u32 = 10_000;
/// Lets `quipu bench` sign all transactions of a turn in advance. Otherwise it would sign more during the turn of a
/// faster build.
const PRESIGN_ALL: &str = "--memory 65536";
/// A turn has transactions for this many times the highest rate of its earlier rounds. Signing more would waste time.
const SUPPLY_MARGIN: f64 = 1.5;
/// All runs share a prefix, so that new keys fall among those of a filled state. It is as long as a default name.
const KEY_SPACE: &str = "00000000";

#[derive(clap::Args)]
pub(crate) struct RatiosOptions {
    #[command(flatten)]
    programs: Programs,
    /// Also measure the programs in this folder. This build's `quipu bench` sends the load to both.
    #[arg(long, value_name = "DIR")]
    against: Option<PathBuf>,
    /// Also measure etcd, with headline, lone and reads. Unpacks Debian's package if etcd is not on the PATH.
    #[arg(long)]
    etcd: bool,
    /// The workloads, separated by commas. Their baselines run too.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "headline,batched,payments,lone")]
    workloads: Vec<Workload>,
    /// Run every workload.
    #[arg(long, conflicts_with = "workloads")]
    all: bool,
    /// Also run the headline workload on a state of this many keys, from 100 to a billion, and on an empty one. This
    /// build fills one network, and its turns add to that state. The build of --against writes only the first tenth.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(BATCH_PUTS..=1_000_000_000))]
    filled: Option<u64>,
    /// Number of rounds, up to 100.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Mean duration of the load in a turn, up to 120. The rounds range from two thirds to four thirds of it, and
    /// a lone turn takes a third as long as the others.
    #[arg(long, value_name = "N", default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..=120))]
    seconds: u32,
    /// Length of the chains of the mirror, witness and archive workloads, relative to the usual one, up to 10000.
    /// Below 100, many-members and new-keys also have fewer members.
    #[arg(long, value_name = "PERCENT", default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    size: u64,
    /// Also write the full report of each turn to this file, as JSON. `quipu bench --render` makes a page of it.
    #[arg(long, value_name = "FILE")]
    save: Option<PathBuf>,
}

/// What a turn measures, in the order of a round. Each workload is adjacent to its baseline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// The first tenth of the keys of `--filled`, batched. Both builds write it, to compare them on equal states.
    #[value(skip)]
    FillStart,
    /// The other keys of `--filled`.
    #[value(skip)]
    FillRest,
    /// The headline workload on the state of `--filled`.
    #[value(skip)]
    Filled,
    /// One put in each transaction, from 200 senders and 1,024 clients.
    Headline,
    /// The same on a network of 1,000 members, which has a delegation and no edits.
    ManyMembers,
    /// The same after an edit has given each member a new key. Its baseline is `many-members`.
    NewKeys,
    /// 100 puts in each transaction, from 200 senders and 128 clients.
    Batched,
    /// Payments with random ids, from 200 payers and 1,024 clients.
    Payments,
    /// The same at the highest protocol level instead of level 1. Its baseline is `payments`.
    PaymentsUpgraded,
    /// Linearizable reads of 10,000 existing keys, from 1,024 clients.
    Reads,
    /// One client, which waits for each put.
    Lone,
    /// One caller of the gateway. Its baseline is `lone`.
    GatewayLone,
    /// 256 clients of one sender, which signs its puts during the turn.
    Client,
    /// 256 callers of the gateway. Its baseline is `client`.
    Gateway,
    /// The same with `--idempotency-namespace`. Its baseline is `gateway`.
    GatewayMarkers,
    /// 1,000 hosted members, of which 200 watch a quiet namespace. Its baseline is `gateway`.
    GatewayHosted,
    /// The same, but they watch the namespace of the puts. Its baseline is `gateway-hosted`.
    GatewayStreams,
    /// `quipu tx import` of an NDJSON file.
    Import,
    /// The time from `kill -9` of the leader until a new put is applied.
    Failover,
    /// Shipments under the example rules. Its baseline is `no-rules`.
    Rules,
    /// The headline workload with shipments as values.
    NoRules,
    /// Shipments on a network whose rules are in another namespace. Its baseline is `no-rules`.
    RulesElsewhere,
    /// The rate, the lag and the memory of `quipu mirror` with SQLite.
    MirrorSqlite,
    /// The same with PostgreSQL.
    MirrorPostgres,
    /// A witness's CPU time, and the time, memory and disk space in which a new one catches up.
    Witness,
    /// The size of an archive, and the rates and memory of the commands that write and read it.
    Archive,
}

/// A function that measures one turn, and returns a report with the fields that [`summary`] reads.
type Measurement = fn(&Testbed<'_>) -> anyhow::Result<Value>;

impl Workload {
    /// The fills, and then the order of a round.
    fn all() -> impl Iterator<Item = Self> {
        [Self::FillStart, Self::FillRest, Self::Filled].iter().chain(Self::value_variants()).copied()
    }

    fn name(self) -> String {
        match (self.to_possible_value(), self) {
            (Some(value), _) => value.get_name().to_owned(),
            (None, Self::FillStart) => "fill-start".to_owned(),
            (None, Self::FillRest) => "fill-rest".to_owned(),
            (None, _) => "filled".to_owned(),
        }
    }

    /// The workload with which this one is compared, and its label in the summary.
    const fn baseline(self) -> Option<(Self, &'static str)> {
        match self {
            Self::Filled => Some((Self::Headline, "empty")),
            Self::NewKeys => Some((Self::ManyMembers, "no edits")),
            Self::PaymentsUpgraded => Some((Self::Payments, "level 1")),
            Self::GatewayLone => Some((Self::Lone, "client")),
            Self::Gateway => Some((Self::Client, "client")),
            Self::GatewayMarkers => Some((Self::Gateway, "no markers")),
            Self::GatewayHosted => Some((Self::Gateway, "signed by the gateway")),
            Self::GatewayStreams => Some((Self::GatewayHosted, "quiet streams")),
            Self::Rules | Self::RulesElsewhere => Some((Self::NoRules, "no rules")),
            _ => None,
        }
    }

    /// The workload's own measurement, or `None` if it is a run of `quipu bench` with [`Self::arguments`].
    fn measurement(self) -> Option<Measurement> {
        Some(match self {
            Self::GatewayLone => |testbed| gateway::measure(testbed, 1, &[]),
            Self::Gateway => |testbed| gateway::measure(testbed, gateway::CALLERS, &[]),
            Self::GatewayMarkers => gateway::measure_markers,
            Self::GatewayHosted => |testbed| hosted::measure(testbed, "recalls"),
            Self::GatewayStreams => |testbed| hosted::measure(testbed, "default"),
            Self::Failover => failover::measure,
            Self::Import => import::measure,
            Self::MirrorSqlite => mirror::measure_sqlite,
            Self::MirrorPostgres => mirror::measure_postgres,
            Self::Witness => witness::measure,
            Self::Archive => archive::measure,
            _ => return None,
        })
    }

    /// The arguments to `quipu bench`, except for the length of the run.
    fn arguments(self) -> String {
        let puts = match self {
            Self::Payments | Self::PaymentsUpgraded => return format!("{PAYMENTS} {PRESIGN_ALL}"),
            Self::Rules | Self::NoRules | Self::RulesElsewhere => {
                return format!("{HEADLINE} {PRESIGN_ALL} {}", rules::arguments(self == Self::Rules));
            }
            Self::FillStart | Self::FillRest | Self::Batched => format!("{BATCHED} --operations {BATCH_PUTS}"),
            Self::Reads => format!("{READS} --key-count {READ_KEYS} {PRESIGN_ALL}"),
            Self::Lone => format!("--keys random --value-bytes 200 --clients 1 {PRESIGN_ALL}"),
            // With 1 MiB, all but the first 1,024 puts are signed during the turn, as a gateway must sign them.
            Self::Client => format!("--keys random --value-bytes 200 --clients {} --memory 1", gateway::CALLERS),
            _ => format!("{HEADLINE} {PRESIGN_ALL}"),
        };
        format!("{puts} --key-space {KEY_SPACE}")
    }

    /// The duration of a turn in a round of `seconds`. A lone client's latency needs no state to build up.
    const fn seconds(self, seconds: u32) -> u32 {
        match self {
            Self::Lone | Self::GatewayLone => seconds.div_ceil(3),
            _ => seconds,
        }
    }

    /// The transactions per second that the system's next turn is unlikely to exceed.
    fn max_rate(self, system: System, earlier: &[Turn]) -> f64 {
        let first_guess = match self {
            // Most of these are signed during the turn, so a surplus costs nothing.
            Self::Batched | Self::Client => return 40_000.0,
            // Reads are not signed, so a surplus costs little.
            Self::Reads => return 400_000.0,
            Self::Lone => 4_000.0,
            Self::Payments | Self::PaymentsUpgraded => 20_000.0,
            _ => 30_000.0,
        };
        let earlier = earlier.iter().filter(|turn| (turn.workload, turn.system) == (self, system));
        let rates = earlier.filter_map(|turn| turn.report.get("rate")?.as_f64());
        rates.reduce(f64::max).map_or(first_guess, |rate| rate * SUPPLY_MARGIN)
    }

    /// The number of clients for etcd, or `None` if etcd does not run this workload.
    const fn etcd_clients(self) -> Option<u32> {
        match self {
            Self::Headline | Self::Reads => Some(1024),
            Self::Lone => Some(1),
            _ => None,
        }
    }
}

/// The programs that a turn runs.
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

    /// The turns before the first round, each with its number of keys.
    fn fills(&self) -> Vec<(Workload, System, u64)> {
        let keys = self.filled.unwrap_or(0);
        let tenth = (keys / 10).next_multiple_of(BATCH_PUTS);
        let mut fills = vec![
            (Workload::FillStart, System::Other, self.against.as_ref().map_or(0, |_| tenth)),
            (Workload::FillStart, System::Ours, tenth),
            (Workload::FillRest, System::Ours, keys.saturating_sub(tenth)),
        ];
        fills.retain(|(.., keys)| *keys > 0);
        fills
    }

    /// The turns of a round, in order.
    fn schedule(&self, round: u32) -> Vec<(Workload, System)> {
        let mut selected = Vec::from(if self.all { Workload::value_variants() } else { &self.workloads });
        selected.extend(self.filled.map(|_| Workload::Filled));
        let baselines = Vec::from_iter(selected.iter().filter_map(|workload| Some(workload.baseline()?.0)));
        let has_workload = |workload| selected.contains(&workload) || baselines.contains(&workload);
        let has_system = |workload: Workload, system| match system {
            System::Other => self.against.is_some() && workload != Workload::Filled,
            System::Ours => true,
            System::Etcd => self.etcd && workload.etcd_clients().is_some(),
        };
        let turns = Workload::all().flat_map(|workload| System::ALL.map(|system| (workload, system)));
        let mut turns = Vec::from_iter(turns);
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
    if setup::downloads::postgresql(&setup::target_directory(root)?).is_none() {
        return Ok(Outcome::Skipped("PostgreSQL is not installed"));
    }
    let options = RatiosOptions {
        programs: Programs { programs: Some(programs.to_owned()), engine: None },
        against: Some(programs.to_owned()),
        etcd: true,
        workloads: Vec::new(),
        all: true,
        filled: Some(1_000),
        rounds: 1,
        seconds: 1,
        size: 1,
        save: None,
    };
    let turns = measure(root, &options)?;
    let summary = summary::text(&turns);
    for expected in [
        "ours / other",
        "ours / etcd",
        "ours / empty",
        "ours - client",
        "audit: puts a second",
        "restart, ms",
        "until writes resume, ms",
        "payments a second",
        "reads a second",
        "fill-start: bytes",
        "fill-rest: peak",
    ] {
        ensure!(summary.contains(expected), "the summary lacks '{expected}'");
    }
    // So small a fill ends before the first flush, which writes each 200-byte value twice. A tmpfs counts no bytes.
    for turn in turns.iter().filter(|turn| turn.workload == Workload::FillRest) {
        let [during, in_all] = ["/processes/0/written_per_put", "/until_stopped/written_per_operation"]
            .map(|pointer| turn.report.pointer(pointer).and_then(Value::as_f64).unwrap_or_default());
        ensure!(during == 0.0 || in_all > during + 400.0, "{in_all} bytes for a put leave out the last flush");
    }
    Ok(Outcome::Passed)
}

/// Runs and prints all rounds, and returns their turns.
fn measure(root: &Path, options: &RatiosOptions) -> anyhow::Result<Vec<Turn>> {
    let find_other = |folder| checked_other_quipu(root, folder, options.programs.programs.is_none());
    let other = options.against.as_deref().map(find_other).transpose()?;
    let machine = host::describe(root);
    let save = |turns: &[Turn]| {
        let Some(file) = &options.save else { return Ok(()) };
        let document = json!({"machine": machine, "runs": Vec::from_iter(turns.iter().map(Turn::to_json))});
        std::fs::write(file, format!("{document:#}")).with_context(|| format!("cannot write {}", file.display()))
    };
    let ours = options.programs.quipu(root)?;
    let etcd = options.etcd.then(|| Etcd::prepare(root)).transpose()?;
    let mut turns = Vec::new();
    save(&turns)?;
    let finished = CleanupGuard::scope("ratios", &ours, |folder| {
        let runner = TurnRunner {
            root,
            size_percent: options.size,
            ours: &ours,
            engine: options.programs.engine.as_deref(),
            other: other.as_deref(),
            etcd: etcd.as_ref(),
            filled_folder: folder,
        };
        let record = |turns: &mut Vec<Turn>, round, workload: Workload, system: System, report: anyhow::Result<_>| {
            let report = report.with_context(|| format!("the {} turn of {}", workload.name(), system.name()))?;
            let turn = Turn { round, workload, system, report };
            println!("{}", turn.line());
            turns.push(turn);
            save(turns)
        };
        for (workload, system, keys) in options.fills() {
            println!("\n== writing {keys} keys to the network of {}", system.name());
            record(&mut turns, 0, workload, system, runner.fill(workload, system, keys))?;
        }
        for round in 1..=options.rounds {
            let seconds = options.seconds_in(round);
            println!("\n== round {round} of {}, turns of {seconds} s", options.rounds);
            for (workload, system) in options.schedule(round) {
                let max_rate = workload.max_rate(system, &turns);
                let report = runner.run(workload, system, workload.seconds(seconds), max_rate);
                record(&mut turns, round, workload, system, report)?;
            }
        }
        Ok(())
    });
    // The turns before a failure may have taken half an hour, so their summary is printed too.
    let summary = summary::text(&turns);
    println!("\n== figures, and ratios within a round: median (lowest to highest)\n{summary}");
    finished.map(|()| turns)
}

/// The `quipu` in the folder of `--against`, which starts the `quipu-node` next to it.
fn checked_other_quipu(root: &Path, folder: &Path, builds_ours: bool) -> anyhow::Result<PathBuf> {
    for program in PROGRAMS {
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
    programs::ensure_optimised(folder)?;
    let other = folder.canonicalize()?.join("quipu");
    if builds_ours {
        let output = setup::target_directory(root)?.join("release").canonicalize();
        ensure!(
            output.ok().as_deref() != other.parent(),
            "--against: this build would overwrite {}; copy both programs to another folder first",
            other.display()
        );
    }
    Ok(other)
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
        let names = turns.iter().map(|(load, system)| format!("{} {}", load.name(), system.name()));
        Vec::from_iter(names).join(", ")
    }

    #[test]
    fn rounds_alternate_and_have_only_the_selected_turns() {
        let all = "ratios --against a --etcd --workloads lone,batched";
        assert_eq!(schedule(all, 1), "batched other, batched ours, lone other, lone ours, lone etcd");
        assert_eq!(schedule(all, 2), "lone etcd, lone ours, lone other, batched ours, batched other");
        assert_eq!(schedule("ratios --filled 100 --workloads lone", 1), "filled ours, headline ours, lone ours");
        assert_eq!(
            schedule("ratios --against a --workloads gateway", 1),
            "client other, client ours, gateway other, gateway ours"
        );
    }

    #[test]
    fn the_other_build_writes_only_a_tenth_of_the_filled_state() {
        let line = "ratios --against a --filled 10000 --workloads headline";
        let fills =
            |line| Vec::from_iter(options(line).fills().into_iter().map(|(_, system, keys)| (system.name(), keys)));
        assert_eq!(fills(line), [("other", 1_000), ("ours", 1_000), ("ours", 9_000)]);
        assert_eq!(fills("ratios --filled 100"), [("ours", 100)]);
        assert_eq!(fills("ratios --against a"), []);
        assert_eq!(schedule(line, 1), "filled ours, headline other, headline ours");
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
    fn a_network_is_taken_down_if_its_turn_fails() {
        // A fake `quipu` that records its arguments, and fails at the first put.
        let script = r#"#!/bin/sh
[ "$1" != --version ] || exec echo quipu 0.4.0
echo "$*" >>"$(dirname "$0")/asked"
case "$*" in
*"network up"*) mkdir -p "$QUIPU_NETWORK"; : >"$QUIPU_NETWORK/genesis.toml";;
*"tx put"*) exit 5;;
esac
echo '{}'
"#;
        let folder = tempfile::tempdir().unwrap();
        setup::write_script(&folder.path().join("quipu"), script).unwrap();
        let line = format!("ratios --engine paxos --programs {}", folder.path().display());
        let error = run(folder.path(), &options(&line)).unwrap_err();
        assert!(format!("{error:#}").contains("the headline turn of ours"), "{error:#}");
        let asked = std::fs::read_to_string(folder.path().join("asked")).unwrap();
        assert!(asked.lines().next().unwrap().ends_with("--engine paxos"), "{asked}");
        assert!(asked.ends_with("network down\n"), "{asked}");
        assert_eq!(asked.lines().count(), 3, "up, the put, down: {asked}");
    }

    #[test]
    fn etcd_has_as_many_clients_as_quipu() {
        for workload in [Workload::Headline, Workload::Reads, Workload::Lone] {
            let clients = format!("--clients {} ", workload.etcd_clients().unwrap());
            assert!(workload.arguments().contains(&clients), "{workload:?}");
        }
    }
}
