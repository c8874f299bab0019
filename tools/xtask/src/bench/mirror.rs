//! The workloads `mirror-sqlite` and `mirror-postgres`: how fast `quipu mirror` catches up, how far it lags, and how
//! much memory it needs.
//!
//! The ledger's peak rate is measured in the same turn, so that drift in the machine's speed affects both alike.

use std::collections::VecDeque;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quipu_testkit::{PostgresServer, Process};
use serde_json::{Value, json};

use super::network::PATIENCE;
use super::report::median;
use super::testbed::Testbed;
use super::{http, usage};
use crate::setup;

/// How often the heights of the nodes and of the mirror are read, and so the resolution of a lag.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The name and the usual number of puts of each chain. The long one continues the short one.
const CHAINS: [(&str, u64); 2] = [("short", 40_000), ("long", 160_000)];

pub(super) fn measure_sqlite(testbed: &Testbed<'_>) -> anyhow::Result<Value> {
    let network = &testbed.network;
    measure(testbed, |name| network.command(&["mirror", &format!("{}/{name}.db", network.dir.display())]))
}

pub(super) fn measure_postgres(testbed: &Testbed<'_>) -> anyhow::Result<Value> {
    let postgres = setup::downloads::postgresql(&setup::target_directory(testbed.root)?);
    let postgres = postgres.context("PostgreSQL is missing: run `cargo xtask setup`")?;
    let server = PostgresServer::start_with(&postgres, "fsync = on")?;
    measure(testbed, |name| testbed.network.command(&["mirror", &server.url(), "--schema", name]))
}

/// `mirror` returns the command that mirrors into the database of the given name.
fn measure(testbed: &Testbed<'_>, mirror: impl Fn(&str) -> Command) -> anyhow::Result<Value> {
    let mut peak = 0.0_f64;
    let mut written = 0;
    let mut figures = Vec::new();
    for (chain, puts) in CHAINS.map(|(chain, puts)| (chain, testbed.sized(puts))) {
        peak = peak.max(testbed.load(&format!("--transactions {}", puts.saturating_sub(written)))?);
        written = puts;
        testbed.nodes.wait_until_idle()?;
        let usage = usage::measure(&mut mirror(chain))?;
        figures.extend(usage.figures(&format!("{chain} chain"), puts));
        figures.push((format!("{chain} chain: times the ledger's peak"), puts as f64 / usage.seconds / peak));
    }
    let (rate, lags) = follow(testbed, mirror("long"), peak / 2.0)?;
    let typical = median(lags.iter().copied()).context("the load wrote no block")?;
    let following = [
        ("the ledger's peak, puts a second", peak),
        ("following: load, share of the peak", rate / peak),
        ("following: median lag, s", typical),
        ("following: greatest lag, s", lags.into_iter().fold(0.0, f64::max)),
    ];
    figures.extend(following.map(|(name, value)| (name.to_owned(), value)));
    Ok(json!({"figures": Value::from_iter(figures)}))
}

/// Follows a load of `rate` puts a second. Returns the rate that it reached, and for a sample of its blocks the seconds
/// from execution to the mirror's commit.
fn follow(testbed: &Testbed<'_>, mut mirror: Command, rate: f64) -> anyhow::Result<(f64, Vec<f64>)> {
    let metrics = quipu_testkit::reserve_address().to_string();
    mirror.args(["--follow", "--metrics", &metrics]);
    let mirror = Process::spawn(mirror, &testbed.network.dir.join("mirror.log"));
    mirror.wait_until("the mirror has read its position", || mirrored_height(&metrics).is_ok_and(|height| height > 0));
    let mut newest = testbed.nodes.greatest_height()?;
    let mut pending = VecDeque::new();
    let mut lags = Vec::new();
    let mut poll = |pending: &mut VecDeque<(u64, Instant)>| {
        thread::sleep(POLL_INTERVAL);
        let mirrored = mirrored_height(&metrics).with_context(|| mirror.log())?;
        while let Some((_, executed)) = pending.pop_front_if(|(height, _)| *height <= mirrored) {
            lags.push(executed.elapsed().as_secs_f64());
        }
        anyhow::Ok(())
    };
    let rate = testbed.load_and_poll(&format!("--rate {rate:.0}"), || {
        let height = testbed.nodes.greatest_height()?;
        pending.extend((height > newest).then(|| (height, Instant::now())));
        newest = height;
        poll(&mut pending)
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
