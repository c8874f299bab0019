//! `cargo xtask bench read-load`: how much HTTP readers and subscribers slow down writes.
//!
//! Writers send at half of their highest rate, in pairs of runs: one alone, and one with idle subscribers and with
//! readers that send one request a second. This process generates the read load, and reports its own CPU use.

use std::io::{BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::Programs;
use super::http::{address, connect, get, read_head};
use super::network::Network;
use super::report::{Metric, median};
use crate::cleanup::CleanupGuard;

const SECONDS_PER_RUN: u32 = 8;
/// The number of readers that share a thread and take turns on it.
const READERS_PER_THREAD: usize = 20;
/// The key that the readers read.
const KEY: &str = "greeting";

#[derive(clap::Args)]
pub(crate) struct ReadLoadOptions {
    #[command(flatten)]
    programs: Programs,
    /// Number of pairs of runs.
    #[arg(long, value_name = "N", default_value_t = 5)]
    pairs: usize,
    /// Number of subscribers, whose filter matches no event.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    subscribers: usize,
    /// Number of readers, which each send one request a second.
    #[arg(long, value_name = "N", default_value_t = 500)]
    readers: usize,
}

/// The measurements of the read load itself.
struct ReadStats {
    /// The latency of each read, in microseconds.
    latencies: Vec<f64>,
    /// The CPU use of this process, in cores.
    cores: f64,
}

/// Runs the benchmark, and prints the result as JSON.
pub(crate) fn run(root: &Path, options: &ReadLoadOptions) -> anyhow::Result<()> {
    let quipu = options.programs.quipu(root)?;
    let result = CleanupGuard::scope("read-load", &quipu, |folder| {
        measure(&Network::new(&quipu, folder.join("net")), options)
    })?;
    println!("\n{}", serde_json::to_string_pretty(&result)?);
    Ok(())
}

fn measure(network: &Network, options: &ReadLoadOptions) -> anyhow::Result<Value> {
    let up = network.start("3")?;
    let nodes = up.get("nodes").and_then(Value::as_array);
    let nodes = nodes.context("the output of `network up` lists no nodes")?;
    let nodes: Option<Vec<String>> = nodes.iter().map(address).collect();
    let nodes = nodes.context("a node has no HTTP address")?;
    network.run(&["tx", "put", KEY, "hello"])?;
    let bench = |options: &str, pointer| {
        let report = network.bench(&format!("--seconds {SECONDS_PER_RUN} {options}"))?;
        let figure = Metric::At(pointer).read(&report);
        figure.with_context(|| format!("the report has no {pointer}"))
    };
    let rate = format!("{:.0}", bench("--clients 1024", "/rate")? / 2.0);
    println!("writers send {rate} puts a second, half of their highest rate");
    let write = || bench(&format!("--clients 4096 --rate {rate}"), "/latency_us/p50");
    let (mut pairs, mut latencies, mut cpu_use) = (Vec::new(), Vec::new(), Vec::new());
    for pair in 0..options.pairs {
        // Alternate the order, because the second run of a pair has a longer chain.
        let before = if pair % 2 == 0 { Some(write()?) } else { None };
        let (loaded, stats) = with_read_load(&nodes, options, write)?;
        let alone = before.map_or_else(write, Ok)?;
        println!("median write latency: {alone:.0} us alone, {loaded:.0} us with the read load");
        pairs.push((alone, loaded));
        latencies.extend(stats.latencies);
        cpu_use.push(stats.cores);
    }
    network.stop()?;
    Ok(json!({
        "writers_per_s": rate,
        "alone_us": median(pairs.iter().map(|(alone, _)| *alone)),
        "with_audience_us": median(pairs.iter().map(|(_, loaded)| *loaded)),
        "ratio": median(pairs.iter().map(|(alone, loaded)| loaded / alone)),
        "answers": latencies.len(),
        "answer_us": median(latencies),
        "cores_of_the_audience": median(cpu_use),
    }))
}

/// Runs `work` while subscribers and readers are connected to `nodes`.
fn with_read_load<T>(
    nodes: &[String],
    options: &ReadLoadOptions,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, ReadStats)> {
    let addresses = || nodes.iter().cycle();
    let subscribers = addresses().take(options.subscribers).map(|node| subscribe(node));
    let mut subscribers = subscribers.collect::<anyhow::Result<Vec<_>>>()?;
    let readers = addresses().take(options.readers).map(|node| connect(node));
    let mut readers = readers.collect::<anyhow::Result<Vec<_>>>()?;
    let stop = AtomicBool::new(false);
    let (started, before) = (Instant::now(), cpu_seconds()?);
    let (done, latencies) = thread::scope(|scope| {
        let threads = readers
            .chunks_mut(READERS_PER_THREAD)
            .map(|some| scope.spawn(|| read(some, &stop)));
        let threads: Vec<_> = threads.collect();
        let done = work();
        stop.store(true, Ordering::Relaxed);
        let latencies = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Ok(Vec::new())));
        (done, latencies.collect::<anyhow::Result<Vec<_>>>())
    });
    let cores = (cpu_seconds()? - before) / started.elapsed().as_secs_f64();
    for subscriber in &mut subscribers {
        subscriber.set_nonblocking(true)?;
        let received = subscriber.read(&mut [0; 4096]);
        let is_idle = received
            .as_ref()
            .is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        ensure!(
            is_idle || received.is_ok_and(|length| length > 0),
            "a node disconnected a subscriber"
        );
    }
    let latencies = latencies?.into_iter().flatten().collect();
    Ok((done?, ReadStats { latencies, cores }))
}

/// Opens an event stream whose filter matches nothing.
fn subscribe(node: &str) -> anyhow::Result<TcpStream> {
    let mut stream = connect(node)?;
    stream
        .get_mut()
        .write_all(b"GET /v1/events?namespace=nowhere HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    read_head(&mut stream)?;
    Ok(stream.into_inner())
}

/// Sends one request a second on each connection until `stop` is set. Returns the latencies in microseconds.
fn read(readers: &mut [BufReader<TcpStream>], stop: &AtomicBool) -> anyhow::Result<Vec<f64>> {
    let path = format!("/v1/state/default/{KEY}");
    let pause = Duration::from_secs(1).checked_div(u32::try_from(readers.len())?);
    let pause = pause.context("there are no readers")?;
    let (mut times, mut next) = (Vec::new(), Instant::now());
    while !stop.load(Ordering::Relaxed) {
        for reader in &mut *readers {
            thread::sleep(next.saturating_duration_since(Instant::now()));
            let sent = Instant::now();
            get(reader, &path)?;
            times.push(sent.elapsed().as_micros() as f64);
            next = next.checked_add(pause).context("the time overflows")?;
        }
    }
    Ok(times)
}

/// The CPU time of this process, in seconds.
fn cpu_seconds() -> anyhow::Result<f64> {
    let stat = procfs::process::Process::myself()?.stat()?;
    Ok(stat.utime.saturating_add(stat.stime) as f64 / procfs::ticks_per_second() as f64)
}
