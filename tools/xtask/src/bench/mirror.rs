//! `cargo xtask bench mirror`: how fast `quipu mirror` catches up, how far it lags, and how much memory it needs.
//!
//! Each round has a new network and a new PostgreSQL server, and starts with the other database. The ledger's peak rate
//! is measured in the same round, so that drift in the machine's speed affects both sides of a ratio.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use quipu_testkit::{PostgresServer, Process};

use super::network::{Network, PATIENCE};
use super::nodes::Nodes;
use super::report::{Figures, median};
use super::usage::measure;
use super::{Programs, http};
use crate::cleanup::CleanupGuard;
use crate::setup;

/// How often the heights of the nodes and of the mirror are read, and so the resolution of a lag.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(clap::Args)]
pub(crate) struct MirrorOptions {
    #[command(flatten)]
    programs: Programs,
    /// Number of rounds, each of which measures both databases.
    #[arg(long, value_name = "N", default_value = "3")]
    rounds: NonZeroU32,
    /// Number of puts in the short chain.
    #[arg(long, value_name = "N", default_value = "40000")]
    short: NonZeroU32,
    /// Number of puts in the long chain, which continues the short one.
    #[arg(long, value_name = "N", default_value = "160000")]
    long: NonZeroU32,
    /// Duration of the load under which the lag is measured.
    #[arg(long, value_name = "N", default_value = "6")]
    seconds: NonZeroU32,
}

pub(super) fn run(root: &Path, options: &MirrorOptions) -> anyhow::Result<()> {
    ensure!(options.short < options.long, "--long must be greater than --short");
    let postgres = setup::downloads::postgresql(&setup::target_directory(root)?);
    let postgres = postgres.context("PostgreSQL is missing: run `cargo xtask setup`")?;
    let quipu = options.programs.quipu(root)?;
    let mut figures = Figures::default();
    for round in 1..=options.rounds.get() {
        println!("\n== round {round} of {}", options.rounds);
        let server = PostgresServer::start_with(&postgres, "fsync = on")?;
        let mut databases = [("SQLite", None), ("PostgreSQL", Some(&server))];
        if round.is_multiple_of(2) {
            databases.reverse();
        }
        CleanupGuard::scope("mirror", &quipu, |folder| {
            let network = Network::new(&quipu, folder.join("net"));
            run_round(&network, databases, options, &mut figures)
        })?;
    }
    figures.print_medians();
    Ok(())
}

fn run_round(
    network: &Network,
    databases: [(&str, Option<&PostgresServer>); 2],
    options: &MirrorOptions,
    figures: &mut Figures,
) -> anyhow::Result<()> {
    network.start("3")?;
    let nodes = Nodes::of(network)?;
    let (mut peak, mut written) = (0.0_f64, 0);
    for (chain, puts) in [("short", options.short.get()), ("long", options.long.get())] {
        peak = peak.max(network.headline_rate(&format!("--transactions {}", puts.saturating_sub(written)))?);
        written = puts;
        figures.add("ledger", &format!("{chain} chain: peak puts a second"), peak);
        nodes.wait_until_idle()?;
        for (database, server) in databases {
            let usage = measure(&mut mirror(network, server, chain))?;
            let rate = f64::from(puts) / usage.seconds;
            for (name, value) in [
                ("puts a second", rate),
                ("times the peak", rate / peak),
                ("us of own CPU a put", usage.cpu_seconds * 1e6 / f64::from(puts)),
                ("peak MiB", f64::from(u32::try_from(usage.peak_mib)?)),
            ] {
                figures.add(database, &format!("{chain} chain: {name}"), value);
            }
        }
    }
    let half = format!("--rate {:.0} --seconds {}", peak / 2.0, options.seconds);
    for (database, server) in databases {
        // The other database's turn has added blocks.
        measure(&mut mirror(network, server, "long"))?;
        let (rate, lags) = follow(network, &nodes, mirror(network, server, "long"), &half)?;
        let typical = median(lags.iter().copied()).context("the load wrote no block")?;
        figures.add(database, "following: load, share of the peak", rate / peak);
        figures.add(database, "following: median lag, s", typical);
        figures.add(
            database,
            "following: greatest lag, s",
            lags.into_iter().fold(0.0, f64::max),
        );
    }
    network.stop()
}

/// The command that mirrors into the schema `name` of `server`, or else into an SQLite file of that name.
fn mirror(network: &Network, server: Option<&PostgresServer>, name: &str) -> Command {
    match server {
        Some(server) => network.command(&["mirror", &server.url(), "--schema", name]),
        None => network.command(&["mirror", &format!("{}/{name}.db", network.dir.display())]),
    }
}

/// Follows a load. Returns its rate, and for a sample of its blocks the seconds from execution to the mirror's commit.
fn follow(network: &Network, nodes: &Nodes, mut mirror: Command, options: &str) -> anyhow::Result<(f64, Vec<f64>)> {
    let metrics = quipu_testkit::reserve_address().to_string();
    mirror.args(["--follow", "--metrics", &metrics]);
    let mirror = Process::spawn(mirror, &network.dir.join("mirror.log"));
    mirror.wait_until("the mirror has read its position", || {
        mirrored_height(&metrics).is_ok_and(|height| height > 0)
    });
    let (mut newest, mut pending, mut lags) = (nodes.greatest_height()?, VecDeque::new(), Vec::new());
    let mut poll = |pending: &mut VecDeque<(u64, Instant)>| {
        thread::sleep(POLL_INTERVAL);
        let mirrored = mirrored_height(&metrics).with_context(|| mirror.log())?;
        while let Some((_, executed)) = pending.pop_front_if(|(height, _)| *height <= mirrored) {
            lags.push(executed.elapsed().as_secs_f64());
        }
        anyhow::Ok(())
    };
    let rate = thread::scope(|scope| {
        let running = scope.spawn(|| network.headline_rate(options));
        while !running.is_finished() {
            let height = nodes.greatest_height()?;
            pending.extend((height > newest).then(|| (height, Instant::now())));
            newest = height;
            poll(&mut pending)?;
        }
        running.join().map_err(|_panic| anyhow!("the load's thread panicked"))?
    })?;
    while let Some((height, executed)) = pending.front() {
        ensure!(executed.elapsed() < PATIENCE, "the mirror still lacks block {height}");
        poll(&mut pending)?;
    }
    Ok((rate, lags))
}

/// The last block that the mirror with this metrics address has committed to its database.
fn mirrored_height(address: &str) -> anyhow::Result<u64> {
    http::metric(address, "quipu_mirror_height")
}
