//! A slow link on loopback: a UDP relay in front of a node that delays, drops and paces datagrams.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// The largest UDP payload on Ethernet.
const ETHERNET_MTU: usize = 1_472;
/// The size with which QUIC starts. It finds out whether larger datagrams pass by sending probes.
pub(crate) const INITIAL_MTU: usize = 1_200;
/// A datagram that would wait longer than this for its turn is dropped.
const QUEUE: Duration = Duration::from_millis(100);

/// What a link does, in each direction of each connection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Quality {
    pub(crate) round_trip: Duration,
    /// Share of the datagrams that is lost.
    pub(crate) loss: f64,
    pub(crate) bits_per_second: u64,
    /// The largest datagram that passes.
    pub(crate) mtu: usize,
}

impl Quality {
    pub(crate) fn lossless(round_trip_ms: u64, bits_per_second: u64) -> Self {
        Self { round_trip: Duration::from_millis(round_trip_ms), loss: 0.0, bits_per_second, mtu: ETHERNET_MTU }
    }

    /// The bytes that a datagram adds to the traffic. A probe that is too large for the link adds none.
    const fn counted(self, length: usize) -> usize {
        if length > self.mtu { 0 } else { length }
    }
}

/// Bytes that a relay was given for its node, and by its node.
#[derive(Default)]
struct Traffic {
    inbound: AtomicUsize,
    outbound: AtomicUsize,
}

/// The relays, which stop when this is dropped, and their traffic by the address of their node.
pub(crate) struct Links(Runtime, Mutex<HashMap<String, Arc<Traffic>>>);

impl Links {
    pub(crate) fn new() -> Self {
        Self(Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap(), Mutex::default())
    }

    /// Bytes that one of two nodes has sent to the other, whichever of them dialled.
    pub(crate) fn bytes(&self, from: &str, to: &str) -> usize {
        let traffic = self.1.lock().unwrap();
        traffic[from].outbound.load(Ordering::Relaxed) + traffic[to].inbound.load(Ordering::Relaxed)
    }

    /// Bytes that `node` has received and sent through its relays.
    pub(crate) fn traffic(&self, node: &str) -> [usize; 2] {
        let traffic = &self.1.lock().unwrap()[node];
        [&traffic.inbound, &traffic.outbound].map(|bytes| bytes.load(Ordering::Relaxed))
    }

    /// Returns an address that leads to `node` over a link of this quality.
    pub(crate) fn to(&self, node: &str, quality: Quality) -> String {
        let front = self.0.block_on(bind());
        let address = front.local_addr().unwrap().to_string();
        let traffic = Arc::clone(self.1.lock().unwrap().entry(node.to_owned()).or_default());
        self.0.spawn(relay(front, node.parse().unwrap(), quality, traffic));
        address
    }
}

async fn bind() -> Arc<UdpSocket> {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    Arc::new(socket)
}

/// Gives each sender a socket of its own towards the node, so that the node's answers find their way back.
async fn relay(front: Arc<UdpSocket>, node: SocketAddr, quality: Quality, traffic: Arc<Traffic>) {
    let mut senders: HashMap<SocketAddr, Direction> = HashMap::new();
    let mut buffer = vec![0; 65_536];
    while let Ok((length, sender)) = front.recv_from(&mut buffer).await {
        traffic.inbound.fetch_add(quality.counted(length), Ordering::Relaxed);
        if let Some(direction) = senders.get_mut(&sender) {
            direction.send(&buffer[..length]);
            continue;
        }
        let back = bind().await;
        let mut answers = Direction::new(Arc::clone(&front), sender, quality);
        let mut requests = Direction::new(Arc::clone(&back), node, quality);
        requests.send(&buffer[..length]);
        senders.insert(sender, requests);
        let traffic = Arc::clone(&traffic);
        tokio::spawn(async move {
            let mut buffer = vec![0; 65_536];
            while let Ok(length) = back.recv(&mut buffer).await {
                traffic.outbound.fetch_add(quality.counted(length), Ordering::Relaxed);
                answers.send(&buffer[..length]);
            }
        });
    }
}

/// One direction of a link.
struct Direction {
    quality: Quality,
    /// When the datagrams that wait will all have been transmitted.
    busy_until: Instant,
    in_flight: mpsc::UnboundedSender<(Instant, Vec<u8>)>,
}

impl Direction {
    fn new(socket: Arc<UdpSocket>, to: SocketAddr, quality: Quality) -> Self {
        let (in_flight, mut arriving) = mpsc::unbounded_channel::<(Instant, Vec<u8>)>();
        tokio::spawn(async move {
            while let Some((due, datagram)) = arriving.recv().await {
                sleep_until(due).await;
                drop(socket.send_to(&datagram, to).await);
            }
        });
        Self { quality, busy_until: Instant::now(), in_flight }
    }

    fn send(&mut self, datagram: &[u8]) {
        let now = Instant::now();
        if datagram.len() > self.quality.mtu || self.busy_until > now + QUEUE || rand::random_bool(self.quality.loss) {
            return;
        }
        let transmission = Duration::from_nanos(datagram.len() as u64 * 8_000_000_000 / self.quality.bits_per_second);
        self.busy_until = self.busy_until.max(now) + transmission;
        let due = self.busy_until + self.quality.round_trip / 2;
        drop(self.in_flight.send((due, datagram.to_vec())));
    }
}
