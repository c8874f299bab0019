//! `cargo xtask bench links`: writes, bulk reads and snapshots with a delay and loss on every link.
//!
//! It runs in a network namespace of its own, so it needs no privileges and disturbs no other traffic. A round gives each
//! system one turn on each link, and every other round has the reverse order.

mod link;
mod voters;
mod workloads;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;
use clap::ValueEnum;

use self::link::Link;
use super::etcd::Etcd;
use super::report::median_and_range;
use crate::check::Outcome;
use crate::setup::{self, Purpose};
use crate::{command, programs};

/// The arguments with which `unshare` starts a program as root of a new network.
const UNSHARE: [&str; 3] = ["--user", "--map-root-user", "--net"];

#[derive(clap::Args)]
pub(crate) struct LinksOptions {
    /// Use the programs in this folder instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// The workloads, separated by commas.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "writes")]
    workloads: Vec<Workload>,
    /// The links, as `ROUND_TRIP_MS[:LOSS_PERCENT[:MBITS]]`. `0` is loopback. The first is the baseline.
    #[arg(long, value_name = "LINKS", value_delimiter = ',', default_value = "0,50,50:1,150")]
    links: Vec<Link>,
    /// The systems of `writes`.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "raft,paxos,bft,etcd")]
    systems: Vec<System>,
    /// How the nodes of `writes` and `snapshot` reach each other. etcd has no `udp`.
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "udp,bbr,cubic")]
    transports: Vec<Transport>,
    /// The nodes' `timing.election_ms` [default: theirs]. That of etcd is always 1000.
    #[arg(long, value_name = "MS")]
    election_ms: Option<u32>,
    /// The numbers of voters, from 4 to 16.
    #[arg(long, value_name = "NUMBERS", value_delimiter = ',', default_value = "4", value_parser = clap::value_parser!(u16).range(4..=16))]
    voters: Vec<u16>,
    /// Number of rounds, up to 100.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Duration of each load of `writes`, up to 120. A snapshot is downloaded for at most four times as long.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=120))]
    seconds: u32,
    /// Number of blocks that `readers` reads.
    #[arg(long, value_name = "N", default_value_t = 50_000, value_parser = clap::value_parser!(u32).range(1..))]
    blocks: u32,
    /// Set in the process that runs inside the namespace.
    #[arg(long, hide = true)]
    in_namespace: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Workload {
    /// Puts from 1, 16 and 1,024 clients that are next to the nodes.
    Writes,
    /// `watch`, `verify`, `export` and `mirror` of a far node's blocks, which have one put each.
    Readers,
    /// A new node downloads the snapshot of a far one.
    Snapshot,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum System {
    Raft,
    Paxos,
    Bft,
    Etcd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Transport {
    /// QUIC over UDP.
    Udp,
    /// TCP with the kernel's BBR. Quipu uses tunnels.
    Bbr,
    /// The same with Cubic.
    Cubic,
}

/// A measured value.
enum Figure {
    /// In milliseconds. It is also shown in round trips.
    Latency(f64),
    /// It is also shown relative to the first link.
    Rate(f64),
    Count(f64),
}

/// The programs of a run, and its figures.
struct Bench<'a> {
    options: &'a LinksOptions,
    quipu: PathBuf,
    slow_link: PathBuf,
    etcd: Option<Etcd>,
    /// For each name and position in `options.links`, the figure of each round.
    figures: BTreeMap<(String, usize), Vec<Figure>>,
}

impl Bench<'_> {
    /// Calls `turn` with each link in each round, and records the named figures that it returns.
    fn on_each_link(
        &mut self,
        mut turn: impl FnMut(&Self) -> anyhow::Result<Vec<(String, Figure)>>,
    ) -> anyhow::Result<()> {
        for round in 1..=self.options.rounds {
            let mut links = Vec::from_iter(self.options.links.iter().enumerate());
            if round.is_multiple_of(2) {
                links.reverse();
            }
            for (position, link) in links {
                for (name, figure) in link.during(&self.slow_link, || turn(self))? {
                    let (Figure::Latency(value) | Figure::Rate(value) | Figure::Count(value)) = figure;
                    println!("round {round}, {link}: {name} {value:.2}");
                    self.figures.entry((name, position)).or_default().push(figure);
                }
            }
        }
        Ok(())
    }
}

/// Each figure on each link, and the same in round trips or relative to the first link in the same round.
fn summary(links: &[Link], figures: &BTreeMap<(String, usize), Vec<Figure>>) -> String {
    let of_first = format!("of {}", links.first().map(Link::to_string).unwrap_or_default());
    let mut lines = Vec::new();
    for ((name, position), rounds) in figures {
        let Some(link) = links.get(*position) else { continue };
        let bases = figures.get(&(name.clone(), 0)).filter(|_| *position > 0);
        let mut values = Vec::new();
        let mut ratios = Vec::new();
        let mut unit = "";
        for (round, figure) in rounds.iter().enumerate() {
            let (Figure::Latency(value) | Figure::Rate(value) | Figure::Count(value)) = *figure;
            values.push(value);
            let base = match (figure, bases.and_then(|bases| bases.get(round))) {
                (Figure::Latency(_), _) if !link.is_loopback() => (f64::from(link.round_trip_ms), "round trips"),
                (_, Some(Figure::Rate(base))) => (*base, of_first.as_str()),
                _ => continue,
            };
            ratios.push(value / base.0);
            unit = base.1;
        }
        let [values, ratios] = [values, ratios].map(|it| median_and_range(&it, 2).unwrap_or_default());
        lines.push(format!("{name:60} {:18} {values:36} {ratios} {unit}", link.to_string()).trim_end().to_owned());
    }
    lines.join("\n")
}

pub(super) fn run(root: &Path, options: &LinksOptions) -> anyhow::Result<()> {
    let quipu = programs::optimised(root, options.programs.as_deref())?.join("quipu");
    let environment = setup::prepare(root, Purpose::Build, false)?;
    command::run(command::cargo(root, &environment).args(["build", "--release", "--example", "slow_link"]))?;
    let has_etcd = options.systems.contains(&System::Etcd) && options.workloads.contains(&Workload::Writes);
    let etcd = has_etcd.then(|| Etcd::prepare(root)).transpose()?;
    if !options.in_namespace {
        // The downloads and builds are done, so that process needs no other network.
        ensure!(can_run(), "this benchmark needs `unshare` and `ip`, user namespaces, and access to /dev/net/tun");
        let mut again = Command::new("unshare");
        again.args(UNSHARE).arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
        return command::run(again.arg("--in-namespace"));
    }
    link::create_device()?;
    let slow_link = setup::target_directory(root)?.join("release/examples/slow_link");
    let mut bench = Bench { options, quipu, slow_link, etcd, figures: BTreeMap::new() };
    let finished = options.workloads.iter().try_for_each(|workload| match workload {
        Workload::Writes => workloads::writes(&mut bench),
        Workload::Readers => workloads::readers(&mut bench),
        Workload::Snapshot => workloads::snapshot(&mut bench),
    });
    // The turns before a failure may have taken half an hour, so their summary is printed too.
    println!("\n== figures: median (lowest to highest)\n{}", summary(&options.links, &bench.figures));
    finished
}

fn can_run() -> bool {
    let mut probe = Command::new("unshare");
    probe.args(UNSHARE).args(["ip", "tuntap", "add", "mode", "tun"]);
    probe.output().is_ok_and(|output| output.status.success())
}

/// Runs one short round of everything with `programs`.
pub(crate) fn check(root: &Path, programs: &Path) -> anyhow::Result<Outcome> {
    if !can_run() || setup::prepare(root, Purpose::Etcd, false).is_err() {
        return Ok(Outcome::Skipped("etcd is not installed, or no network namespace with a TUN device can be made"));
    }
    let arguments = "bench links --workloads writes,readers,snapshot --links 0,20:1 --transports udp,cubic --rounds 1 --seconds 1 --blocks 500";
    let mut xtask = Command::new(std::env::current_exe()?);
    command::run(xtask.args(arguments.split(' ')).arg("--programs").arg(programs))?;
    Ok(Outcome::Passed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_shown_in_round_trips_and_rates_relative_to_loopback_in_the_same_round() {
        let links = ["0", "50:1"].map(|text| text.parse::<Link>().unwrap());
        let figures = BTreeMap::from([
            (("put".to_owned(), 1), vec![Figure::Latency(55.0)]),
            (("rate".to_owned(), 0), vec![Figure::Rate(100.0), Figure::Rate(400.0)]),
            (("rate".to_owned(), 1), vec![Figure::Rate(50.0), Figure::Rate(100.0)]),
        ]);
        let text = summary(&links, &figures);
        let expected = [
            "put 50 ms, 1 % loss 55.00 (55.00 to 55.00) 1.10 (1.10 to 1.10) round trips",
            "rate loopback 400.00 (100.00 to 400.00)",
            "rate 50 ms, 1 % loss 100.00 (50.00 to 100.00) 0.50 (0.25 to 0.50) of loopback",
        ];
        assert_eq!(
            Vec::from_iter(text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" "))),
            expected
        );
        for invalid in ["", "0:1", "50:101", "50:NaN", "50:1:0", "50:1:2:3"] {
            assert!(invalid.parse::<Link>().is_err(), "{invalid}");
        }
    }
}
