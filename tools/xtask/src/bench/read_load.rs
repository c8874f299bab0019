//! Keeps `cargo xtask audience`: how much those who read and follow the ledger over HTTP slow down those who write.
//!
//! Writers send at half of the highest rate, in pairs of runs: one alone, one before an audience of subscribers that
//! wait for what never comes and of readers that ask once a second. This process is the audience, so what it costs the
//! machine is told apart. Asserts nothing: machines differ. Leaves measuring writers to `quipu bench`.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use crate::bench::ask;
use crate::cleanup::Keeper;
use crate::demo;

/// How long each run sends, seconds.
const SECONDS: &str = "8";
/// Readers of one thread: each asks once a second, one after the other.
const READERS_OF_A_THREAD: usize = 20;
/// What they read.
const KEY: &str = "audience";
/// How long an answer may take.
const PATIENCE: Duration = Duration::from_secs(30);

/// What to run.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Use the programs in this folder instead of building them.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// How many pairs of runs.
    #[arg(long, value_name = "N", default_value_t = 5)]
    pairs: usize,
    /// Subscribers whose filter fits nothing.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    subscribers: usize,
    /// Readers that ask once a second.
    #[arg(long, value_name = "N", default_value_t = 500)]
    readers: usize,
}

/// What an audience has seen, and what it has cost.
struct Seen {
    /// Time of each answer, microseconds.
    answers: Vec<u128>,
    /// Of one processor.
    share: f64,
}

/// `cargo xtask audience`.
pub(crate) fn run(root: &Path, options: &Options) -> anyhow::Result<()> {
    let quipu = demo::programs(root, options.programs.as_deref())?.join("quipu");
    let keeper = Keeper::new("audience", &quipu)?;
    let measured = measure(&quipu, &keeper.folder().join("net"), options);
    keeper.end(false)?;
    println!("\n{}", serde_json::to_string_pretty(&measured?)?);
    Ok(())
}

fn measure(quipu: &Path, network: &Path, options: &Options) -> anyhow::Result<Value> {
    let up = ["network", "up", "--nodes", "3", "--detach", "--dir"];
    let up = ask(quipu, network, &up, Some(network))?;
    let nodes = up.get("nodes").and_then(Value::as_array);
    let nodes = nodes.context("`network up` names no nodes")?;
    let address = |node: &Value| Some(node.get("http")?.as_str()?.strip_prefix("http://")?.to_owned());
    let nodes: Option<Vec<String>> = nodes.iter().map(address).collect();
    let nodes = nodes.context("a node serves no HTTP")?;
    ask(quipu, network, &["tx", "put", KEY, "applause"], None)?;
    let highest = ask(
        quipu,
        network,
        &["bench", "--seconds", SECONDS, "--clients", "1024"],
        None,
    )?;
    let rate = highest.get("rate").and_then(Value::as_f64);
    let rate = rate.context("`bench` tells no rate")? / 2.0;
    let rate = format!("{rate:.0}");
    println!("writers send {rate} a second, half of what they can");
    let write = || {
        let words = ["bench", "--seconds", SECONDS, "--clients", "4096", "--rate", &rate];
        let report = ask(quipu, network, &words, None)?;
        report
            .pointer("/latency_us/p50")
            .and_then(Value::as_f64)
            .context("`bench` tells no median")
    };
    let (mut pairs, mut answers, mut shares) = (Vec::new(), Vec::new(), Vec::new());
    for pair in 0..options.pairs {
        // The order changes, for whatever comes second finds a longer chain.
        let before = if pair % 2 == 0 { Some(write()?) } else { None };
        let (watched, seen) = watch(&nodes, options, write)?;
        let alone = before.map_or_else(write, Ok)?;
        println!("median of the writers: {alone:.0} us alone, {watched:.0} us with an audience");
        pairs.push((alone, watched));
        answers.extend(seen.answers);
        shares.push(seen.share);
    }
    ask(quipu, network, &["network", "down"], None)?;
    Ok(json!({
        "writers_per_s": rate,
        "alone_us": median(pairs.iter().map(|(alone, _)| *alone)),
        "with_audience_us": median(pairs.iter().map(|(_, watched)| *watched)),
        "ratio": median(pairs.iter().map(|(alone, watched)| watched / alone)),
        "answers": answers.len(),
        "answer_us": median(answers.into_iter().map(|time| u32::try_from(time).map_or(f64::MAX, f64::from))),
        "cores_of_the_audience": median(shares),
    }))
}

fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

/// Does `work` before an audience.
fn watch<T>(
    nodes: &[String],
    options: &Options,
    work: impl FnOnce() -> anyhow::Result<T>,
) -> anyhow::Result<(T, Seen)> {
    let places = || nodes.iter().cycle();
    let subscribers = places().take(options.subscribers).map(|node| subscribe(node));
    let mut subscribers = subscribers.collect::<anyhow::Result<Vec<_>>>()?;
    let readers = places().take(options.readers).map(|node| connect(node));
    let mut readers = readers.collect::<anyhow::Result<Vec<_>>>()?;
    let over = AtomicBool::new(false);
    let (begun, before) = (Instant::now(), processor_time()?);
    let (done, answers) = thread::scope(|scope| {
        let threads = readers
            .chunks_mut(READERS_OF_A_THREAD)
            .map(|some| scope.spawn(|| read(some, &over)));
        let threads: Vec<_> = threads.collect();
        let done = work();
        over.store(true, Ordering::Relaxed);
        let answers = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or_else(|_| Ok(Vec::new())));
        (done, answers.collect::<anyhow::Result<Vec<_>>>())
    });
    let share = (processor_time()? - before) / begun.elapsed().as_secs_f64();
    for subscriber in &mut subscribers {
        subscriber.set_nonblocking(true)?;
        let heard = subscriber.read(&mut [0; 4096]);
        let waits = heard.as_ref().is_err_and(|error| error.kind() == ErrorKind::WouldBlock);
        ensure!(
            waits || heard.is_ok_and(|length| length > 0),
            "a subscriber was sent away"
        );
    }
    let answers = answers?.into_iter().flatten().collect();
    Ok((done?, Seen { answers, share }))
}

fn connect(node: &str) -> anyhow::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(node).with_context(|| format!("cannot connect to {node}"))?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(BufReader::new(stream))
}

/// One more that waits for what never comes.
fn subscribe(node: &str) -> anyhow::Result<TcpStream> {
    let mut line = connect(node)?;
    line.get_mut()
        .write_all(b"GET /v1/events?namespace=nowhere HTTP/1.1\r\nHost: localhost\r\n\r\n")?;
    head(&mut line)?;
    Ok(line.into_inner())
}

/// Reads the head of an answer: how long its body is.
fn head(line: &mut BufReader<TcpStream>) -> anyhow::Result<usize> {
    let (mut length, mut text) = (0, String::new());
    line.read_line(&mut text)?;
    ensure!(
        text.starts_with("HTTP/1.1 200"),
        "an answer begins with '{}'",
        text.trim_end()
    );
    while text != "\r\n" {
        text.clear();
        ensure!(line.read_line(&mut text)? > 0, "an answer ends in its head");
        if let Some(value) = text.to_ascii_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse()?;
        }
    }
    Ok(length)
}

/// Each of these asks once a second until it is over; how long the answers took.
fn read(readers: &mut [BufReader<TcpStream>], over: &AtomicBool) -> anyhow::Result<Vec<u128>> {
    let request = format!("GET /v1/state/default/{KEY} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let pause = Duration::from_secs(1).checked_div(u32::try_from(readers.len())?);
    let pause = pause.context("nobody reads")?;
    let (mut times, mut next) = (Vec::new(), Instant::now());
    while !over.load(Ordering::Relaxed) {
        for reader in &mut *readers {
            thread::sleep(next.saturating_duration_since(Instant::now()));
            let asked = Instant::now();
            reader.get_mut().write_all(request.as_bytes())?;
            let length = head(reader)?;
            reader.read_exact(&mut vec![0; length])?;
            times.push(asked.elapsed().as_micros());
            next = next.checked_add(pause).context("the clock has no such time")?;
        }
    }
    Ok(times)
}

/// What this process has taken of the processors, seconds.
fn processor_time() -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let (_, after) = stat.rsplit_once(')').context("/proc/self/stat has no name")?;
    let ticks = after.split_whitespace().skip(11).take(2).map(str::parse::<f64>);
    // Linux counts in hundredths of a second for programs, whatever it does itself.
    Ok(ticks.sum::<Result<f64, _>>()? / 100.0)
}
