//! The link of `cargo xtask bench links`: a TUN device that delays, drops and paces IP packets, so that QUIC and TCP meet
//! the same conditions. Unlike `tc netem`, it needs no kernel module.
//!
//! The device has a local address and a peer. Each packet for the peer comes back with the two addresses swapped, which
//! leaves its checksums valid. So a server that listens on the local address is far away at the peer's address.
//!
//! This is a program of its own because xtask is not optimised.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use clap::Parser;
use rustix::process::{Signal, set_parent_process_death_signal};

/// The device's MTU, which is that of Ethernet.
const MTU: usize = 1_500;

/// Relay the packets of an existing TUN device until the parent process ends.
#[derive(Parser)]
struct Arguments {
    /// The name of the device.
    device: String,
    /// The round-trip time. Each packet is delayed by half of it.
    round_trip_ms: u16,
    /// The share of the packets that is lost.
    loss_percent: f64,
    /// The capacity that all connections share, in Mbit/s. The queue before it holds the packets of one round trip.
    megabits: Option<std::num::NonZeroU32>,
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    ensure!((0.0..=100.0).contains(&arguments.loss_percent), "the loss must be from 0 to 100 percent");
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let mut device = attach(&arguments.device).with_context(|| format!("cannot attach to {}", arguments.device))?;
    let mut output = device.try_clone()?;
    let (in_flight, arriving) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        for (due, packet) in arriving {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            let _lost = output.write(&packet);
        }
    });

    let round_trip = Duration::from_millis(arguments.round_trip_ms.into());
    let mut busy_until = Instant::now();
    loop {
        let mut packet = vec![0; MTU];
        let length = device.read(&mut packet)?;
        packet.truncate(length);
        let now = Instant::now();
        let is_ipv4 = packet.first().is_some_and(|first| first >> 4 == 4);
        let is_lost = rand::random_bool(arguments.loss_percent / 100.0);
        let is_queue_full = busy_until.saturating_duration_since(now) > round_trip;
        let Some(addresses) = packet.get_mut(12..20).filter(|_| is_ipv4 && !is_lost && !is_queue_full) else {
            continue;
        };
        addresses.rotate_left(4);
        let micros = arguments.megabits.map_or(0.0, |megabits| length as f64 * 8.0 / f64::from(megabits.get()));
        busy_until = later(busy_until.max(now), Duration::from_secs_f64(micros / 1e6));
        in_flight.send((later(busy_until, round_trip.div_f64(2.0)), packet))?;
    }
}

fn later(time: Instant, delay: Duration) -> Instant {
    time.checked_add(delay).expect("the delay is at most a minute")
}

/// Opens the device for packets without a header of the kernel's.
#[expect(unsafe_code, reason = "the kernel offers this only as an ioctl")]
fn attach(name: &str) -> io::Result<File> {
    let file = File::options().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: all zeroes are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (slot, byte) in request.ifr_name.iter_mut().zip(name.bytes().take(libc::IFNAMSIZ - 1)) {
        *slot = libc::c_char::from_ne_bytes([byte]);
    }
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI).try_into().map_err(io::Error::other)?;
    // SAFETY: `TUNSETIFF` reads and writes one `ifreq`, which outlives the call.
    match unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) } {
        0 => Ok(file),
        _ => Err(io::Error::last_os_error()),
    }
}
