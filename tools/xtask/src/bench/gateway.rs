//! The workloads `gateway`, `gateway-lone` and `gateway-markers`: a closed loop of HTTP callers that send puts through
//! `quipu gateway`.
//!
//! The callers share one thread, to leave the cores to the servers.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use quipu_testkit::http::Connection;
use quipu_testkit::{Process, reserve_address};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};
use serde_json::{Value, json};

use super::http;
use super::random_puts::RandomPuts;
use super::report::median;
use super::testbed::Testbed;
use super::usage::{cpu_seconds_of, peak_kib_of};

/// The callers of the workload `gateway`, and the clients of its baseline.
pub(super) const CALLERS: u64 = 256;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) fn measure_markers(testbed: &Testbed<'_>) -> anyhow::Result<Value> {
    (testbed.network).run(&["namespace", "add", "markers", "--writers", "member:client"])?;
    measure(testbed, CALLERS, &["--idempotency-namespace", "markers"])
}

/// `options` are those of the gateway.
pub(super) fn measure(testbed: &Testbed<'_>, callers: u64, options: &[&str]) -> anyhow::Result<Value> {
    let gateway = RunningGateway::start(testbed, options);
    let dir = RunningGateway::dir(testbed);
    let bearer = format!("Bearer {}", std::fs::read_to_string(dir.join("token"))?.trim());
    let random = RandomPuts::new();
    let send_put = |connection: &mut Connection| {
        let (key, value) = random.draw();
        let body = format!(r#"{{"operations":[{{"op":"put","key":"bench/gateway/{key}","value":"{value}"}}]}}"#);
        let key = format!("\"{key}\"");
        let json = "application/json";
        let headers = [("Authorization", &*bearer), ("Idempotency-Key", &key), ("Content-Type", json)];
        let sent = Instant::now();
        connection.send("POST /v1/apply", &headers, body.as_bytes());
        Ok(sent)
    };
    gateway.measure(testbed, callers, send_put)
}

/// A gateway for the testbed's network. It is killed on drop.
pub(super) struct RunningGateway {
    process: Process,
    pub(super) address: String,
}

impl RunningGateway {
    pub(super) fn dir(testbed: &Testbed<'_>) -> PathBuf {
        testbed.network.dir.with_file_name("gateway")
    }

    pub(super) fn start(testbed: &Testbed<'_>, options: &[&str]) -> Self {
        let address = reserve_address().to_string();
        let dir = Self::dir(testbed);
        // The log has its default format, text.
        let mut command = testbed.network.command(&["gateway", "--output", "text", "--listen", &address]);
        command.arg("--dir").arg(&dir).args(options);
        let process = Process::spawn(command, &dir.with_extension("log"));
        process.wait_until("the gateway is ready", || http::get(&address, "/readyz").is_ok());
        Self { process, address }
    }

    pub(super) fn id(&self) -> u32 {
        self.process.id()
    }

    /// The report of one turn of [`run_callers`].
    pub(super) fn measure(
        &self,
        testbed: &Testbed<'_>,
        callers: u64,
        send_put: impl Fn(&mut Connection) -> anyhow::Result<Instant>,
    ) -> anyhow::Result<Value> {
        let fsync = fsync_us(&testbed.network.dir)?;
        let cpu = || anyhow::Ok((cpu_seconds_of(self.process.id())?, cpu_seconds_of(std::process::id())?));
        let (gateway_before, callers_before) = cpu()?;
        let (latencies, seconds) = run_callers(&self.address, callers, testbed.seconds, send_put)?;
        let (gateway_after, callers_after) = cpu()?;
        let puts = latencies.len() as f64;
        Ok(json!({
            "puts_per_s": puts / seconds,
            "latency_us": {"p50": median(latencies)},
            "figures": {
                "cpu us a put, gateway": (gateway_after - gateway_before) * 1e6 / puts,
                "cpu us a put, callers": (callers_after - callers_before) * 1e6 / puts,
                "peak MiB, gateway": peak_kib_of(self.process.id()).map(|kib| kib as f64 / 1024.0),
                "one fsync, us": fsync,
            },
        }))
    }
}

/// Keeps one put in flight on each of `callers` connections for `seconds`. `send_put` returns the time of sending.
///
/// Returns the microseconds that each put took, and the seconds until the last response. Fails unless all are applied.
fn run_callers(
    address: &str,
    callers: u64,
    seconds: u32,
    send_put: impl Fn(&mut Connection) -> anyhow::Result<Instant>,
) -> anyhow::Result<(Vec<f64>, f64)> {
    let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut connections = BTreeMap::new();
    for caller in 0..callers {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        epoll::add(&poller, &stream, epoll::EventData::new_u64(caller), epoll::EventFlags::IN)?;
        connections.insert(caller, (Instant::now(), Connection::over(address, stream)));
    }
    let started = Instant::now();
    for (sent, connection) in connections.values_mut() {
        *sent = send_put(connection)?;
    }
    let mut latencies = Vec::new();
    let mut events = Vec::with_capacity(connections.len());
    while !connections.is_empty() {
        epoll::wait(&poller, spare_capacity(&mut events), Some(&Timespec::try_from(RESPONSE_TIMEOUT)?))?;
        ensure!(!events.is_empty(), "the gateway has stopped responding");
        for caller in events.drain(..).map(|event| event.data.u64()) {
            let (sent, connection) = connections.get_mut(&caller).context("an event of no connection")?;
            let body = connection.response()?.text();
            latencies.push(sent.elapsed().as_secs_f64() * 1e6);
            ensure!(body.contains(r#""status":"applied""#), "a put was refused: {body}");
            if started.elapsed().as_secs() < seconds.into() {
                *sent = send_put(connection)?;
            } else {
                // Closing the socket also removes it from the poller.
                connections.remove(&caller);
            }
        }
    }
    Ok((latencies, started.elapsed().as_secs_f64()))
}

/// The median time to append about as much as one signed put to a file in `folder`, and to sync it.
fn fsync_us(folder: &Path) -> anyhow::Result<Option<f64>> {
    let mut file = tempfile::tempfile_in(folder)?;
    let mut times = Vec::new();
    for _ in 0..200 {
        let started = Instant::now();
        file.write_all(&[1; 512])?;
        file.sync_data()?;
        times.push(started.elapsed().as_secs_f64() * 1e6);
    }
    Ok(median(times))
}
