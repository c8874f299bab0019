//! The turns of the workloads.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::link::{FAR, NEAR, select_algorithm};
use super::voters::Voters;
use super::{Bench, Figure, System, Transport};
use crate::bench::report::{Metric, field};
use crate::bench::usage::{self, size_of_tree};
use crate::command::wait_until;

/// The state of `snapshot`: 2,500 transactions with 20 values of 2,000 bytes.
const FILL: &str = "bench --keys random --value-bytes 2000 --operations 20 --transactions 2500 --clients 8";
/// A download has ended when it has this many bytes. The rest would soon be followed by the removal of its files.
const SNAPSHOT_BYTES: u64 = 90_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) fn writes(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let options = bench.options;
    for &voters in &options.voters {
        bench.on_each_link(|bench| {
            let mut figures = Vec::new();
            for &transport in &options.transports {
                select_algorithm(transport)?;
                for &system in &options.systems {
                    if (system, transport) != (System::Etcd, Transport::Udp) {
                        figures.extend(write_to(bench, system, transport, voters)?);
                    }
                }
            }
            Ok(figures)
        })?;
    }
    Ok(())
}

/// Starts a system, and sends it the three loads.
fn write_to(
    bench: &Bench<'_>,
    system: System,
    transport: Transport,
    voters: u16,
) -> anyhow::Result<Vec<(String, Figure)>> {
    let seconds = bench.options.seconds;
    let name = |figure| format!("{voters:2} voters, {figure}: {system:?}, {transport:?}");
    let measure = |load: &dyn Fn(u32) -> anyhow::Result<Value>| {
        let read = |clients, pointer| Metric::At(pointer).read(&load(clients)?).context("the report lacks a figure");
        Ok(vec![
            (name("1 client, p50 ms"), Figure::Latency(read(1, "/latency_us/p50")? / 1e3)),
            (name("16 clients, p50 ms"), Figure::Latency(read(16, "/latency_us/p50")? / 1e3)),
            (name("1,024 clients, puts a second"), Figure::Rate(read(1024, "/puts_per_s")?)),
        ])
    };
    if let Some(etcd) = bench.etcd.as_ref().filter(|_| system == System::Etcd) {
        let folder = tempfile::Builder::new().prefix("quipu-links-").tempdir()?;
        let cluster = etcd.start(folder.path(), voters, [NEAR, FAR]);
        return measure(&|clients| cluster.load(clients, seconds, None));
    }
    let network = Voters::start(&bench.quipu, system, voters, transport, bench.options.election_ms)?;
    let first_term = network.term()?;
    let mut figures = measure(&|clients| {
        // A run that uses up these signed puts ends early, which leaves its figures valid.
        let puts = clients.saturating_mul(500).min(20_000).saturating_mul(seconds);
        let line =
            format!("bench --keys random --clients {clients} --seconds {seconds} --prepare {puts} --memory 65536");
        network.run_near(&line)
    })?;
    figures.push((name("new terms"), Figure::Count(network.term()?.saturating_sub(first_term).into())));
    Ok(figures)
}

pub(super) fn readers(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let blocks = bench.options.blocks;
    let network = Voters::start(&bench.quipu, System::Raft, 1, Transport::Udp, None)?;
    network.run_near(&format!("bench --clients 1 --transactions {blocks}"))?;
    bench.on_each_link(|_| {
        let mut figures = Vec::new();
        fs::create_dir(network.path("out"))?;
        for (name, arguments) in [
            ("watch", format!("--from 1 --limit {blocks}").as_str()),
            ("verify", "node1 --genesis ../genesis.toml"),
            ("export", "node1 --out chain.export"),
            ("mirror", "mirror.db"),
        ] {
            let mut command = network.command(&format!("{name} {arguments} --timeout 1min"));
            // In the network's folder, `node1` would name the node's directory.
            let seconds = usage::measure(command.current_dir(network.path("out")))?.seconds;
            figures.push((format!("blocks a second: {name}"), Figure::Rate(f64::from(blocks) / seconds)));
        }
        fs::remove_dir_all(network.path("out"))?;
        Ok(figures)
    })
}

pub(super) fn snapshot(bench: &mut Bench<'_>) -> anyhow::Result<()> {
    let options = bench.options;
    let limit = Duration::from_secs(options.seconds.saturating_mul(4).into());
    // This opens the voter's tunnel port. Each new node's own transport decides how it downloads.
    let network = Voters::start(&bench.quipu, System::Raft, 1, Transport::Cubic, None)?;
    let report = network.run_near(FILL)?;
    ensure!(field(&report, "/committed") == "2500", "puts were refused: {report}");
    let mut names = (1_u32..).map(|number| format!("new{number}"));
    bench.on_each_link(|_| {
        let turn = |(transport, name): (&Transport, String)| {
            let rate = download(&network, &name, *transport, limit)?;
            Ok((format!("MB a second: snapshot, {transport:?}"), Figure::Rate(rate)))
        };
        options.transports.iter().zip(&mut names).map(turn).collect()
    })
}

/// The rate of a new node's chunks in MB a second, from the arrival of the manifest until that of the last chunk in the turn.
fn download(network: &Voters, name: &str, transport: Transport, limit: Duration) -> anyhow::Result<f64> {
    select_algorithm(transport)?;
    network.init(name, quipu_testkit::reserve_address().port(), transport)?;
    network.configure(name, |config| config.replace("snapshot_blocks = 10000", "snapshot_blocks = 20"))?;
    network.run_near(&format!("node add {name}/node.pub.toml"))?;
    let node = network.run_node(name)?;
    let download = network.path(name).join("data/arrival");
    let has_manifest = || Ok(download.join("manifest").exists());
    wait_until("the download starts", Duration::from_secs(60), POLL_INTERVAL, has_manifest).context(node.log())?;
    let started = Instant::now();
    let mut bytes = 0;
    let mut took = limit;
    wait_until("a chunk has arrived", Duration::from_secs(600), POLL_INTERVAL, || {
        // A chunk's file may be renamed meanwhile.
        let size = size_of_tree(&download.join("chunks")).unwrap_or_default();
        if size > bytes {
            bytes = size;
            took = started.elapsed();
        }
        Ok(bytes >= SNAPSHOT_BYTES || (bytes > 0 && started.elapsed() > limit))
    })?;
    drop(node);
    network.run_near(&format!("node remove {name}"))?;
    fs::remove_dir_all(network.path(name))?;
    Ok(bytes as f64 / 1e6 / took.as_secs_f64())
}
