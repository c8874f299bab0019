//! Handshakes on a faulty link, and at the acceptor's limits.
//!
//! With the post-quantum key share, the client's hello takes two packets. The node sees a new connection in whichever
//! of them arrives first, and sees another in the second if it has turned the first away.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::protocol::CLIENT_ALPN;
use quipu_client::transport::quic::{self, ConnectionTimeouts};
use quipu_client::transport::tls::SERVER_NAME;
use quipu_crypto::id::Slot;
use quipu_testkit::wait_for_async;
use tokio::net::UdpSocket;
use tokio::task::JoinHandle;

use super::{Echo, Node, Raw, directory_of, loopback, network_id};
use crate::network::NetworkSettings;

const NODE: u32 = 5;
const MEMBER: u32 = 100;
/// Only a test that fails reaches a timeout.
const PATIENCE: Duration = Duration::from_secs(60);

fn node(max_handshakes: usize) -> Node {
    let mut settings = NetworkSettings::new(loopback(), Slot(NODE), network_id());
    settings.max_handshakes = max_handshakes;
    settings.handshake_timeout = PATIENCE;
    settings.idle_timeout = PATIENCE;
    Node::start_with(settings, directory_of(&[MEMBER]), Arc::new(Echo))
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Sender {
    Client,
    Node,
}

/// What the link does with a datagram.
#[derive(Clone, Copy, Debug)]
enum Fate {
    Delivered,
    Lost,
    Duplicated,
    /// It arrives after the next one of its sender.
    Overtaken,
}

/// The sender and the first byte of each datagram that has entered a link.
type Log = Mutex<Vec<(Sender, u8)>>;

fn count(log: &Log, sender: Sender) -> usize {
    log.lock().iter().filter(|(from, _)| *from == sender).count()
}

/// A member that connects through a relay of its own.
struct Attempt {
    log: Arc<Log>,
    /// Ends when the node has admitted the member, and has therefore released the handshake's permit.
    admitted: JoinHandle<Result<(), quinn::ConnectionError>>,
}

impl Attempt {
    /// `fate` is given a datagram's sender, and how many that sender has sent before.
    async fn start(node: &Node, fate: impl Fn(Sender, usize) -> Fate + Send + 'static) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (endpoint, mut config) = Raw::parts(Raw::tls(MEMBER, NODE, CLIENT_ALPN));
        config.transport_config(Arc::new(quic::client_config(ConnectionTimeouts { idle: PATIENCE, keep_alive: None })));
        let connecting = endpoint.connect_with(config, socket.local_addr().unwrap(), SERVER_NAME).unwrap();
        let log = Arc::default();
        let client = endpoint.local_addr().unwrap();
        tokio::spawn(relay(socket, client, node.network.local_addr(), Arc::clone(&log), fate));
        let admitted = tokio::spawn(async move { connecting.await?.open_bi().await.map(drop) });
        Self { log, admitted }
    }

    /// Occupies a permit with the first half of a hello. The rest passes once `is_released` is set.
    async fn stalled(node: &Node, is_released: &Arc<AtomicBool>) -> Self {
        let is_released = Arc::clone(is_released);
        let fate = move |sender, number| {
            let is_held = sender == Sender::Client && number > 0 && !is_released.load(Ordering::Relaxed);
            if is_held { Fate::Lost } else { Fate::Delivered }
        };
        let attempt = Self::start(node, fate).await;
        attempt.wait_for_datagrams(Sender::Node, 1).await;
        attempt
    }

    async fn wait_for_datagrams(&self, sender: Sender, wanted: usize) {
        let has_sent = async || (count(&self.log, sender) >= wanted || self.admitted.is_finished()).then_some(());
        wait_for_async("the datagrams are sent", async || has_sent().await.ok_or(sender)).await;
    }

    /// Waits for the admission, and returns whether the node asked for address validation on the way.
    async fn finish(self) -> Result<bool, quinn::ConnectionError> {
        self.admitted.await.unwrap()?;
        // A long header of the type Retry: RFC 9000, section 17.2.5.
        let is_retry = |&(_, first_byte): &(Sender, u8)| first_byte & 0xb0 == 0xb0;
        Ok(self.log.lock().iter().any(is_retry))
    }
}

async fn relay(
    socket: UdpSocket,
    client: SocketAddr,
    node: SocketAddr,
    log: Arc<Log>,
    fate: impl Fn(Sender, usize) -> Fate,
) {
    let mut buffer = vec![0; 65_536];
    let mut overtaken: Option<(Sender, Vec<u8>)> = None;
    while let Ok((length, from)) = socket.recv_from(&mut buffer).await {
        let sender = if from == node { Sender::Node } else { Sender::Client };
        let to = if from == node { client } else { node };
        let datagram = buffer[..length].to_vec();
        let number = count(&log, sender);
        log.lock().push((sender, datagram[0]));
        let mut delivered = match fate(sender, number) {
            Fate::Delivered => vec![datagram],
            Fate::Lost => vec![],
            Fate::Duplicated => vec![datagram; 2],
            Fate::Overtaken => {
                overtaken = Some((sender, datagram));
                continue;
            }
        };
        delivered.extend(overtaken.take_if(|(of, _)| *of == sender).map(|(_, late)| late));
        for datagram in delivered {
            socket.send_to(&datagram, to).await.unwrap();
        }
    }
}

/// Connects once for each fault of each of the first four datagrams of each side.
async fn connect_despite_each_fault(node: &Node, expects_retry: bool) {
    for sender in [Sender::Client, Sender::Node] {
        for number in 0..4 {
            for fault in [Fate::Lost, Fate::Duplicated, Fate::Overtaken] {
                let fate = move |from, index| if (from, index) == (sender, number) { fault } else { Fate::Delivered };
                let was_retried = Attempt::start(node, fate).await.finish().await;
                assert_eq!(was_retried, Ok(expects_retry), "datagram {number} of {sender:?} is {fault:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_handshake_survives_a_fault_of_any_of_its_first_packets() {
    connect_despite_each_fault(&node(256), false).await;
}

#[tokio::test]
async fn address_validation_survives_a_fault_of_any_of_the_first_packets() {
    let node = node(4);
    let never = Arc::default();
    let _half_of_the_permits = [Attempt::stalled(&node, &never).await, Attempt::stalled(&node, &never).await];
    connect_despite_each_fault(&node, true).await;
}

#[tokio::test]
async fn a_client_beyond_the_limit_of_handshakes_gets_the_next_free_permit() {
    let node = node(1);
    let is_released = Arc::default();
    let first = Attempt::stalled(&node, &is_released).await;
    let second = Attempt::start(&node, |_, _| Fate::Delivered).await;
    // Both packets of its hello, and their repetition.
    second.wait_for_datagrams(Sender::Client, 4).await;
    assert_eq!(count(&second.log, Sender::Node), 0, "half a hello holds the only permit");

    is_released.store(true, Ordering::Relaxed);
    assert_eq!(first.finish().await, Ok(false));
    assert_eq!(second.finish().await, Ok(false));
}
