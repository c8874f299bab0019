//! A closed loop of HTTP callers that send puts to a gateway. They share one thread, to leave the cores to the servers.

use std::hash::{BuildHasher, RandomState};
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::buffer::spare_capacity;
use rustix::event::{Timespec, epoll};

use super::Gateway;
use crate::bench::http;

/// The size of the random text from which values are cut, which is cheaper than generating each.
const TEXT_BYTES: u64 = 1 << 20;

pub(super) fn random_text() -> anyhow::Result<String> {
    let random = RandomState::new();
    let bytes = (0..TEXT_BYTES / 8).flat_map(|word| random.hash_one(word).to_le_bytes());
    // None of the 32 characters from `^` on needs an escape in JSON.
    Ok(String::from_utf8(
        bytes.map(|byte| b'^'.saturating_add(byte % 32)).collect(),
    )?)
}

/// Keeps one put in flight on each of `callers` connections for `duration`. Returns the latency of each put, and the
/// time until the last response. Fails unless every put is applied.
pub(super) fn run(gateway: &Gateway, callers: usize, duration: Duration) -> anyhow::Result<(Vec<Duration>, Duration)> {
    let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut streams = Vec::new();
    for index in 0..callers {
        let (stream, data) = (
            http::connect(&gateway.address)?,
            epoll::EventData::new_u64(index.try_into()?),
        );
        epoll::add(&poller, stream.get_ref(), data, epoll::EventFlags::IN)?;
        streams.push(stream);
    }
    let (started, mut connections) = (Instant::now(), Vec::new());
    for stream in streams {
        connections.push((send_put(&stream, &gateway.token, &gateway.text)?, stream));
    }
    let timeout = Timespec::try_from(http::RESPONSE_TIMEOUT)?;
    let (mut latencies, mut events, mut in_flight) = (Vec::new(), Vec::with_capacity(callers), callers);
    while in_flight > 0 {
        epoll::wait(&poller, spare_capacity(&mut events), Some(&timeout))?;
        ensure!(!events.is_empty(), "the gateway has stopped responding");
        for event in events.drain(..) {
            let index = usize::try_from(event.data.u64())?;
            let (sent, stream) = connections.get_mut(index).context("an event of no connection")?;
            let mut body = vec![0; http::read_head(stream)?];
            stream.read_exact(&mut body)?;
            latencies.push(sent.elapsed());
            let body = String::from_utf8(body)?;
            ensure!(body.contains(r#""status":"applied""#), "a put was refused: {body}");
            if started.elapsed() < duration {
                *sent = send_put(stream, &gateway.token, &gateway.text)?;
            } else {
                epoll::delete(&poller, stream.get_ref())?;
                in_flight = in_flight.saturating_sub(1);
            }
        }
    }
    Ok((latencies, started.elapsed()))
}

/// Sends a put of 200 bytes under a new random key, which is also its idempotency key. Returns the time of sending.
fn send_put(stream: &BufReader<TcpStream>, token: &str, text: &str) -> anyhow::Result<Instant> {
    // Each `RandomState` is a different hash function.
    let random = RandomState::new();
    let key = format!("{:016x}{:016x}", random.hash_one("high"), random.hash_one("low"));
    let start = usize::try_from(random.hash_one("value") % (TEXT_BYTES - 200))?;
    let value = text
        .get(start..start.saturating_add(200))
        .context("the text is too short")?;
    let body = format!(r#"{{"operations":[{{"op":"put","key":"bench/gateway/{key}","value":"{value}"}}]}}"#);
    let request = format!(
        "POST /v1/apply HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\nIdempotency-Key: \"{key}\"\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let sent = Instant::now();
    stream.get_ref().write_all(request.as_bytes())?;
    Ok(sent)
}
