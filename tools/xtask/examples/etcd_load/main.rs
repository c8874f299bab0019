//! The load generator for etcd in `cargo xtask bench ratios`: a closed loop of puts like those of
//! `quipu bench --keys random`, sent to the leader of a new cluster. It prints its figures under the same JSON names.
//!
//! This is a program of its own because xtask is not optimised, and a slow client would take CPU time from etcd. Like
//! `quipu bench`, it sends all requests on one connection.
#![expect(clippy::print_stdout, reason = "the report is this program's output")]

mod grpc;

use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::Parser;
use grpc::EtcdClient;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// As long as the default prefix of `quipu bench`.
const KEY_PREFIX: &str = "bench/00000000/";
const VALUE_BYTES: usize = 200;
/// How long the cluster may take to elect a leader, and to respond after the run.
const PATIENCE: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Send puts with random keys and 200-byte values to an empty etcd cluster.
#[derive(Parser)]
struct Arguments {
    /// Number of concurrent clients, up to 65536.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    clients: u32,
    /// Duration of the run, up to 3600.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// The client address of each member.
    #[arg(required = true)]
    members: Vec<SocketAddr>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let leader = timeout(PATIENCE, find_leader(&arguments.members)).await;
    let leader = leader.with_context(|| format!("etcd has no leader after {PATIENCE:?}"))?;
    let duration = Duration::from_secs(arguments.seconds);
    let measuring = measure(&leader, arguments.clients, duration);
    let report = timeout(duration.saturating_add(PATIENCE), measuring).await;
    println!("{}", report.context("etcd has stopped responding")??);
    Ok(())
}

/// Waits until a member is the leader. Errors are expected while the members start.
async fn find_leader(members: &[SocketAddr]) -> EtcdClient {
    loop {
        for address in members {
            if let Ok(client) = EtcdClient::connect(*address).await
                && client.is_leader().await.unwrap_or(false)
            {
                return client;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn measure(leader: &EtcdClient, clients: u32, duration: Duration) -> anyhow::Result<Value> {
    let cpu_before = cpu_seconds()?;
    let started = Instant::now();
    let mut tasks: JoinSet<_> = (0..clients)
        .map(|_| run_client(leader.clone(), started, duration))
        .collect();
    let mut latencies = Vec::new();
    while let Some(result) = tasks.join_next().await {
        latencies.extend(result??);
    }
    let (seconds, cpu) = (started.elapsed().as_secs_f64(), cpu_seconds()? - cpu_before);

    let (puts, keys) = (latencies.len(), leader.count_keys().await?);
    ensure!(
        usize::try_from(keys) == Ok(puts),
        "etcd acknowledged {puts} puts of new keys, but has {keys} keys"
    );
    ensure!(leader.is_leader().await?, "etcd changed its leader during the run");
    latencies.sort_unstable();
    let percentile = |percent: usize| {
        latencies
            .get(puts.saturating_mul(percent) / 100)
            .map(Duration::as_micros)
    };
    Ok(json!({
        "committed": puts.to_string(),
        "seconds": seconds,
        "puts_per_s": puts as f64 / seconds,
        "latency_us": {"p50": percentile(50), "p99": percentile(99)},
        "client_cpu_us_per_put": cpu * 1e6 / puts as f64,
    }))
}

/// Sends one put after another, and returns their latencies.
async fn run_client(client: EtcdClient, started: Instant, duration: Duration) -> anyhow::Result<Vec<Duration>> {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(RandomState::new().hash_one(()));
    let (mut latencies, mut value) = (Vec::new(), [0; VALUE_BYTES]);
    while started.elapsed() < duration {
        let key = format!("{KEY_PREFIX}{:032x}", rng.random::<u128>());
        rng.fill_bytes(&mut value);
        let sent = Instant::now();
        client.put(key.as_bytes(), &value).await?;
        latencies.push(sent.elapsed());
    }
    Ok(latencies)
}

/// The CPU time of this process.
fn cpu_seconds() -> anyhow::Result<f64> {
    let stat = procfs::process::Process::myself()?.stat()?;
    Ok(stat.utime.saturating_add(stat.stime) as f64 / procfs::ticks_per_second() as f64)
}
