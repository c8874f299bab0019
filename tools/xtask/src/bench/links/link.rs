//! The link between the two addresses of the namespace. Every server listens on both.

use std::fmt;
use std::net::Ipv4Addr;
use std::num::NonZeroU32;
use std::path::Path;
use std::process::Command;
use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use quipu_testkit::Process;

use super::Transport;
use crate::command;

/// The address at which a server is reached directly. Both addresses are reserved for documentation.
pub(super) const NEAR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 1);
/// The address at which a server is reached over the link.
pub(super) const FAR: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 2);
const DEVICE: &str = "link0";

/// What the link does to each packet, in each direction.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    pub(super) round_trip_ms: u16,
    loss_percent: f64,
    megabits: Option<NonZeroU32>,
}

impl FromStr for Link {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let mut parts = text.splitn(3, ':');
        let round_trip_ms = parts.next().unwrap_or_default().parse().context("the round trip is not a number")?;
        let loss_percent = parts.next().unwrap_or("0").parse().context("the loss is not a number")?;
        let megabits = parts.next().map(str::parse).transpose().context("the capacity is not a positive number")?;
        ensure!((0.0..=100.0).contains(&loss_percent), "the loss must be from 0 to 100 percent");
        ensure!(round_trip_ms > 0 || text == "0", "loopback has no loss and no capacity");
        Ok(Self { round_trip_ms, loss_percent, megabits })
    }
}

impl fmt::Display for Link {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_loopback() {
            return formatter.write_str("loopback");
        }
        write!(formatter, "{} ms", self.round_trip_ms)?;
        if self.loss_percent > 0.0 {
            write!(formatter, ", {} % loss", self.loss_percent)?;
        }
        self.megabits.map_or(Ok(()), |megabits| write!(formatter, ", {megabits} Mbit/s"))
    }
}

impl Link {
    pub(super) const fn is_loopback(&self) -> bool {
        self.round_trip_ms == 0
    }

    /// Runs `work` while [`FAR`] is reached over this link. Before and after that, it is not reachable.
    pub(super) fn during<T>(&self, slow_link: &Path, work: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        if self.is_loopback() {
            ip(&format!("address add {FAR}/32 dev lo"))?;
            let result = work();
            return ip(&format!("address delete {FAR}/32 dev lo")).and(result);
        }
        let mut program = Command::new(slow_link);
        program.args([DEVICE, &self.round_trip_ms.to_string(), &self.loss_percent.to_string()]);
        program.args(self.megabits.map(|megabits| megabits.to_string()));
        let _relay = Process::adopt(program.spawn().context("cannot start slow_link")?);
        let is_up = || Ok(ip(&format!("link show {DEVICE}"))?.contains("LOWER_UP"));
        command::wait_until("the link is up", Duration::from_secs(10), Duration::from_millis(10), is_up)?;
        work()
    }
}

pub(super) fn create_device() -> anyhow::Result<()> {
    // TCP would otherwise start from what it has learnt about the previous link.
    std::fs::write("/proc/sys/net/ipv4/tcp_no_metrics_save", "1")?;
    ip("link set lo up")?;
    ip(&format!("tuntap add mode tun name {DEVICE}"))?;
    ip(&format!("address add {NEAR} peer {FAR} dev {DEVICE}"))?;
    // The usual queue of 500 packets would drop bursts while the relay waits for a core.
    ip(&format!("link set {DEVICE} txqueuelen 20000 up")).map(drop)
}

/// Sets the congestion control of new TCP connections over the link, at both ends. It belongs to the route, because a
/// namespace may refuse an algorithm as its default.
pub(super) fn select_algorithm(transport: Transport) -> anyhow::Result<()> {
    let name = match transport {
        Transport::Udp => return Ok(()),
        Transport::Bbr => "bbr",
        Transport::Cubic => "cubic",
    };
    let selected = ip(&format!("route replace {FAR}/32 dev {DEVICE} congctl {name}"));
    selected.map(drop).with_context(|| format!("load the module tcp_{name}, or leave {name} out of --transports"))
}

fn ip(arguments: &str) -> anyhow::Result<String> {
    command::stdout(Command::new("ip").args(arguments.split(' ')))
}
