//! The listener for tunnels: what it gives to callers without a known key, and when it closes.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quipu_client::protocol::{CLIENT_ALPNS, CloseCode, RequestBody, ResponseBody};
use quipu_client::transport::connect::OutgoingSockets;
use quipu_client::transport::tunnel;
use quipu_client::{Client, ClientSettings, Endpoint, TcpRoutes};
use quipu_crypto::id::Slot;
use quipu_ledger::governance::Level;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::{Echo, Raw, directory_of, key, loopback, network_id};
use crate::network::{InboundSender, Network, NetworkExtras, NetworkSettings, Peers};

const GREETING: &[u8] = b"quipu-tcp/1\n";
const MEMBER: u32 = 9;
const STRANGER: u32 = 66;
/// No test waits for this long, so what closes a tunnel is not its deadline.
const NEVER: Duration = Duration::from_secs(3_600);
const PATIENCE: Duration = Duration::from_secs(60);

struct Listener {
    network: Network,
    address: SocketAddr,
}

impl Listener {
    async fn start(max_handshakes: usize, handshake_timeout: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let defaults = NetworkSettings::new(loopback(), Slot(1), network_id());
        let settings = NetworkSettings { max_handshakes, handshake_timeout, idle_timeout: NEVER, ..defaults };
        let peers = Peers::new(Level::INITIAL);
        let events = InboundSender::PeerEvents(mpsc::channel(1).0, peers.clone());
        let directory = watch::channel(Arc::new(directory_of(&[MEMBER]))).1;
        let extras = NetworkExtras { read_log: None, tunnel_listeners: vec![Arc::new(listener)] };
        let network = Network::start_with(peers, settings, &key(1), directory, events, Arc::new(Echo), extras);
        Self { network: network.unwrap(), address }
    }

    async fn greeted(&self) -> TcpStream {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        stream.write_all(GREETING).await.unwrap();
        let mut answer = [0; GREETING.len()];
        stream.read_exact(&mut answer).await.unwrap();
        assert_eq!(answer, GREETING);
        stream
    }

    async fn connect(&self, caller: u32, sockets: &OutgoingSockets) -> quinn::Connection {
        let (_, mut config) = Raw::parts(Raw::tls(caller, 1, CLIENT_ALPNS[0]));
        let mut transport = quinn::TransportConfig::default();
        transport.max_idle_timeout(None);
        config.transport_config(Arc::new(transport));
        tunnel::connect(self.greeted().await, config, sockets).unwrap().await.unwrap()
    }

    async fn admitted(&self, sockets: &OutgoingSockets) -> quinn::Connection {
        let connection = self.connect(MEMBER, sockets).await;
        let _streams = std::mem::ManuallyDrop::new(connection.open_bi().await.unwrap());
        connection
    }

    async fn wait_for_clients(&self, count: usize) {
        let check = async || Some(self.network.clients()).filter(|now| *now == count).ok_or("not yet");
        quipu_testkit::wait_for_async("the node has counted its clients", check).await;
    }
}

/// Waits until the other side has closed `stream`, and returns what it has sent.
async fn rest_of(mut stream: TcpStream) -> Vec<u8> {
    let mut rest = Vec::new();
    let _closed_or_reset = timeout(PATIENCE, stream.read_to_end(&mut rest)).await.expect("the tunnel is closed");
    rest
}

#[tokio::test]
async fn an_unknown_key_gets_its_close_code_every_time() {
    let listener = Listener::start(256, NEVER).await;
    let refused = async |_| {
        let connection = listener.connect(STRANGER, &OutgoingSockets::default()).await;
        let first = connection.closed().await;
        // The end of the TCP connection must not replace it.
        tokio::time::sleep(Duration::from_millis(300)).await;
        [Some(first), connection.close_reason()].map(|reason| CloseCode::from_error(&reason.unwrap()))
    };
    let codes = futures_util::future::join_all((0..50).map(refused)).await;
    assert_eq!(codes, [[Some(CloseCode::Stranger); 2]; 50]);
}

#[tokio::test]
async fn idle_tunnels_are_evicted_and_neither_delay_nor_displace_a_member() {
    let listener = Listener::start(8, NEVER).await;
    let sockets = OutgoingSockets::default();
    let earlier = listener.admitted(&sockets).await;
    let mut idle = Vec::new();
    for _ in 0..20 {
        idle.extend([TcpStream::connect(listener.address).await.unwrap(), listener.greeted().await]);
    }
    let _later = listener.admitted(&sockets).await;
    for evicted in idle.drain(..32) {
        assert_eq!(rest_of(evicted).await, b"");
    }
    assert!(earlier.close_reason().is_none());
    Raw::dial(listener.network.local_addr(), Raw::tls(MEMBER, 1, CLIENT_ALPNS[0])).await.unwrap();
}

#[tokio::test]
async fn a_tunnel_without_a_handshake_has_a_deadline_and_one_with_a_known_key_has_none() {
    let listener = Listener::start(8, Duration::from_secs(2)).await;
    let member = listener.admitted(&OutgoingSockets::default()).await;
    let silent = TcpStream::connect(listener.address).await.unwrap();
    let greeted = listener.greeted().await;
    assert_eq!([rest_of(silent).await, rest_of(greeted).await], [b""; 2]);
    assert!(timeout(Duration::from_millis(500), member.closed()).await.is_err());
}

#[tokio::test]
async fn a_wrong_greeting_a_wrong_length_and_too_many_bytes_close_a_tunnel() {
    let listener = Listener::start(8, NEVER).await;
    for greeting in [&b"GET "[..], b"quipu-tcp/2\n"] {
        let mut stream = TcpStream::connect(listener.address).await.unwrap();
        stream.write_all(greeting).await.unwrap();
        assert_eq!(rest_of(stream).await, b"");
    }
    let packet = [&1_022_u16.to_be_bytes()[..], &[0; 1_022]].concat();
    for bytes in [vec![0, 0], 6_501_u16.to_be_bytes().into(), packet.repeat(65)] {
        let mut stream = listener.greeted().await;
        stream.write_all(&bytes).await.unwrap();
        rest_of(stream).await;
    }
}

#[tokio::test]
async fn a_tunnel_carries_one_connection_and_each_ends_with_the_other() {
    let listener = Listener::start(8, NEVER).await;
    let sockets = OutgoingSockets::default();
    let first = listener.admitted(&sockets).await;
    let endpoint = sockets.take().pop().unwrap();
    let (_, config) = Raw::parts(Raw::tls(MEMBER, 1, CLIENT_ALPNS[0]));
    let second = endpoint.connect_with(config, listener.address, "quipu").unwrap();
    assert!(timeout(Duration::from_millis(500), second).await.is_err() && first.close_reason().is_none());
    first.close(0_u32.into(), b"");
    listener.wait_for_clients(0).await;

    // The idle timeout is an hour, so only the end of the TCP connection tells them.
    let forwarder = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut inner = TcpStream::connect(listener.address).await.unwrap();
    let listener = Listener { address: forwarder.local_addr().unwrap(), ..listener };
    let forward = tokio::spawn(async move {
        tokio::io::copy_bidirectional(&mut forwarder.accept().await.unwrap().0, &mut inner).await.unwrap();
    });
    let connection = listener.admitted(&sockets).await;
    listener.wait_for_clients(1).await;
    forward.abort();
    timeout(PATIENCE, connection.closed()).await.unwrap();
    listener.wait_for_clients(0).await;
}

#[tokio::test]
async fn closing_or_dropping_the_network_reaches_its_tunnels() {
    for is_dropped in [false, true] {
        let listener = Listener::start(8, NEVER).await;
        let connection = listener.admitted(&OutgoingSockets::default()).await;
        let idle = listener.greeted().await;
        if is_dropped {
            drop(listener);
        } else {
            listener.network.close(CloseCode::Stopping).await;
        }
        assert_eq!(CloseCode::from_error(&connection.closed().await), Some(CloseCode::Stopping));
        rest_of(idle).await;
    }
}

#[tokio::test]
async fn a_client_sends_megabytes_through_its_route_without_a_look_up_of_the_address() {
    let listener = Listener::start(8, NEVER).await;
    TcpRoutes::parse([format!("node.invalid:7400={}", listener.address)]).unwrap().install();
    let address = "node.invalid:7400".to_owned();
    let endpoint = Endpoint { slot: Slot(1), name: "node".to_owned(), address, key: key(1).public() };
    let client = Client::new(vec![endpoint], &key(MEMBER), ClientSettings::default()).unwrap();
    assert_eq!(client.resolve_names().await, [""; 0]);
    let submit = |_| client.call_node(Slot(1), RequestBody::Submit { transaction: vec![7; 500_000] }, PATIENCE);
    for response in futures_util::future::join_all((0..8).map(submit)).await {
        assert_eq!(response, Ok(ResponseBody::Pending));
    }
    client.close().await;
    listener.wait_for_clients(0).await;
}
