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

/// Send puts with random keys and 200-byte values to an etcd cluster.
#[derive(Parser)]
struct Arguments {
    /// Number of concurrent clients, up to 65536.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    clients: u32,
    /// Duration of the run, up to 3600.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Write this many keys first, up to 65536, and measure linearizable reads of them instead of puts.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    read_keys: Option<u32>,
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
    let measuring = measure(&leader, arguments.clients, duration, arguments.read_keys);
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

fn numbered_key(number: u32) -> String {
    format!("{KEY_PREFIX}{number:08x}")
}

/// Writes `keys` numbered keys, with at most `clients` puts in flight.
async fn preload(leader: &EtcdClient, clients: u32, keys: u32) -> anyhow::Result<()> {
    let write_share = |client: EtcdClient, first: u32| async move {
        for number in (first..keys).step_by(clients.try_into()?) {
            client.put(numbered_key(number).as_bytes(), &[1; VALUE_BYTES]).await?;
        }
        Ok(())
    };
    let tasks: JoinSet<_> = (0..clients).map(|first| write_share(leader.clone(), first)).collect();
    tasks.join_all().await.into_iter().collect()
}

async fn measure(
    leader: &EtcdClient,
    clients: u32,
    duration: Duration,
    read_keys: Option<u32>,
) -> anyhow::Result<Value> {
    let keys_before = leader.count_keys().await?;
    preload(leader, clients, read_keys.unwrap_or(0)).await?;
    let cpu_before = cpu_seconds()?;
    let started = Instant::now();
    let mut tasks: JoinSet<_> =
        (0..clients).map(|_| run_client(leader.clone(), started, duration, read_keys)).collect();
    let mut latencies = Vec::new();
    while let Some(result) = tasks.join_next().await {
        latencies.extend(result??);
    }
    let seconds = started.elapsed().as_secs_f64();
    let cpu = cpu_seconds()? - cpu_before;

    let puts = read_keys.map_or(Ok(latencies.len()), usize::try_from)?;
    let keys = leader.count_keys().await?.saturating_sub(keys_before);
    ensure!(usize::try_from(keys) == Ok(puts), "etcd acknowledged {puts} puts of new keys, but has {keys} more");
    ensure!(leader.is_leader().await?, "etcd changed its leader during the run");
    latencies.sort_unstable();
    let percentile =
        |percent: usize| latencies.get(latencies.len().saturating_mul(percent) / 100).map(Duration::as_micros);
    let latency = json!({"p50": percentile(50), "p99": percentile(99)});
    if read_keys.is_some() {
        return Ok(json!({"reads": {"rate": latencies.len() as f64 / seconds, "latency_us": latency}}));
    }
    Ok(json!({
        "committed": puts.to_string(),
        "seconds": seconds,
        "puts_per_s": puts as f64 / seconds,
        "latency_us": latency,
        "client_cpu_us_per_put": cpu * 1e6 / puts as f64,
    }))
}

/// Sends one put or read after another, and returns their latencies.
async fn run_client(
    client: EtcdClient,
    started: Instant,
    duration: Duration,
    read_keys: Option<u32>,
) -> anyhow::Result<Vec<Duration>> {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(RandomState::new().hash_one(()));
    let mut latencies = Vec::new();
    let mut value = [0; VALUE_BYTES];
    while started.elapsed() < duration {
        if let Some(keys) = read_keys {
            let key = numbered_key(rng.random_range(0..keys));
            let sent = Instant::now();
            client.read(key.as_bytes()).await?;
            latencies.push(sent.elapsed());
            continue;
        }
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
