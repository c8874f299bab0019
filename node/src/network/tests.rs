//! Harness for tests of the network layer: several nodes on loopback, and connections from non-members.

mod accept;
mod client;
mod decoders;
mod handshake;
mod levels;
mod link_reports;
mod peers;
mod tunnels;
mod v3;

use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use quipu_client::protocol::{CloseCode, RequestBody, ResponseBody};
use quipu_client::transport::quic;
use quipu_client::transport::quic::ConnectionTimeouts;
use quipu_client::transport::tls::{SERVER_NAME, TlsIdentity};
use quipu_consensus::input::SessionId;
use quipu_consensus::output::StreamClass;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId, Slot, TimeMs};
use quipu_crypto::key::{PublicKey, SecretKey};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use super::{ConnectionDirectory, Network, NetworkSettings, PeerAddress, PeerEvent, RequestHandler};
use crate::protocol::peer::{PEER_VERSION, PeerFrame, Preamble, encode_frame};
use crate::protocol::responder::Responder;

/// The key of a slot.
pub(crate) fn key(slot: u32) -> SecretKey {
    SecretKey::from_seed([u8::try_from(slot).unwrap(); 32])
}

/// The network that all tests are in.
pub(crate) fn network_id() -> NetworkId {
    NetworkId(Hash::from_bytes([7; 32]))
}

/// Answers nothing but where it stands.
pub(crate) struct Echo;

impl RequestHandler for Echo {
    fn submit(&self, _caller: PublicKey, _transaction: Vec<u8>, reply: Responder) {
        reply.respond(ResponseBody::Pending);
    }

    fn call(&self, _caller: PublicKey, call: RequestBody) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        Box::pin(async move {
            match call {
                RequestBody::Await { after } => ResponseBody::NotFound { height: after },
                _ => ResponseBody::Pending,
            }
        })
    }
}

/// A runtime that may be dropped within another.
pub(crate) struct Own(Option<Runtime>);

impl Drop for Own {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// A node of a test.
pub(crate) struct Node {
    pub(crate) slot: Slot,
    pub(crate) network: Network,
    pub(crate) events: mpsc::Receiver<PeerEvent>,
    pub(crate) directory: watch::Sender<Arc<ConnectionDirectory>>,
    runtime: Own,
}

impl Node {
    pub(crate) fn start_at(
        listen: SocketAddr,
        slot: u32,
        directory: ConnectionDirectory,
        calls: Arc<dyn RequestHandler>,
    ) -> Self {
        Self::start_with(NetworkSettings::new(listen, Slot(slot), network_id()), directory, calls)
    }

    pub(crate) fn start_with(
        settings: NetworkSettings,
        directory: ConnectionDirectory,
        calls: Arc<dyn RequestHandler>,
    ) -> Self {
        let (sender, receiver) = watch::channel(Arc::new(directory));
        let (events, incoming) = mpsc::channel(64);
        let slot = settings.slot;
        // A runtime of its own, so that it can be killed: nothing more is sent then.
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let entered = runtime.enter();
        let network = Network::start(settings, &key(slot.0), receiver, events, calls).unwrap();
        drop(entered);
        Self { slot, network, events: incoming, directory: sender, runtime: Own(Some(runtime)) }
    }

    /// As kill -9 does: no packet leaves any more, the socket is free again.
    pub(crate) async fn kill(mut self) -> SocketAddr {
        let address = self.network.local_addr();
        let runtime = self.runtime.0.take().unwrap();
        tokio::task::spawn_blocking(move || runtime.shutdown_timeout(Duration::from_secs(5))).await.unwrap();
        address
    }

    /// As SIGTERM does.
    pub(crate) async fn stop(self, code: CloseCode) -> mpsc::Receiver<PeerEvent> {
        self.network.close(code).await;
        self.events
    }

    pub(crate) fn start(slot: u32) -> Self {
        Self::start_at(loopback(), slot, ConnectionDirectory::default(), Arc::new(Echo))
    }

    pub(crate) fn address(&self) -> PeerAddress {
        peer_at(self.slot.0, self.network.local_addr().to_string())
    }

    /// Makes `peer` the only entry of the directory.
    pub(crate) fn know(&self, peer: PeerAddress) {
        self.directory.send_replace(Arc::new(directory_with(peer)));
    }

    /// Queues a frame for the peer in `slot`, and returns whether it was accepted.
    pub(crate) fn send(&self, slot: u32, session: SessionId, class: StreamClass, frame: &PeerFrame) -> bool {
        let peers = self.network.peers();
        peers.send(Slot(slot), session, class, encode_frame(frame))
    }

    pub(crate) async fn event(&mut self) -> PeerEvent {
        timeout(Duration::from_secs(5), self.events.recv())
            .await
            .expect("an event within 5 s")
            .expect("the network runs")
    }

    pub(crate) async fn up(&mut self) -> SessionId {
        match self.event().await {
            PeerEvent::Up { session, .. } => session,
            other => panic!("{other:?} instead of Up"),
        }
    }

    pub(crate) async fn down(&mut self, of: SessionId) {
        loop {
            match self.event().await {
                PeerEvent::Down { session, .. } => return assert_eq!(session, of),
                PeerEvent::Frame { .. } => {}
                PeerEvent::Up { .. } => panic!("Up instead of Down"),
            }
        }
    }

    pub(crate) async fn frame(&mut self, of: SessionId) -> PeerFrame {
        match self.event().await {
            PeerEvent::Frame { session, frame, .. } => {
                assert_eq!(session, of);
                *frame
            }
            other => panic!("{other:?} instead of a frame"),
        }
    }
}

/// A port that stays reserved after its node is killed, so that no other test answers there.
pub(crate) fn loopback() -> SocketAddr {
    quipu_testkit::reserve_address()
}

/// Two nodes that are up with each other.
pub(crate) async fn pair() -> (Node, SessionId, Node, SessionId) {
    let mut one = Node::start(1);
    let mut two = Node::start(2);
    two.know(one.address());
    one.know(two.address());
    let first = one.up().await;
    let second = two.up().await;
    (one, first, two, second)
}

pub(crate) fn clock(time: u64) -> PeerFrame {
    PeerFrame::Clock { time: TimeMs(time) }
}

pub(crate) fn read_height(number: u64) -> PeerFrame {
    PeerFrame::ReadHeight { number, height: Some(Height(number)) }
}

/// A party that does as the test says: a connection with any key, to any protocol.
pub(crate) struct Raw {
    pub(crate) endpoint: quinn::Endpoint,
    pub(crate) connection: quinn::Connection,
}

impl Raw {
    /// Shows the key of `slot` to `node` and speaks `alpn`.
    pub(crate) async fn connect(node: &Node, slot: u32, alpn: &[u8]) -> Self {
        let tls = Self::tls(slot, node.slot.0, alpn);
        Self::dial(node.network.local_addr(), tls).await.unwrap()
    }

    /// Connects with these TLS parameters to a node that may refuse the handshake.
    pub(crate) async fn dial(address: SocketAddr, tls: rustls::ClientConfig) -> Result<Self, quinn::ConnectionError> {
        let (endpoint, config) = Self::parts(tls);
        let connection = endpoint.connect_with(config, address, SERVER_NAME).unwrap().await?;
        Ok(Self { endpoint, connection })
    }

    /// The TLS parameters of a caller that has the key of `slot`, and expects that of `server`.
    pub(crate) fn tls(slot: u32, server: u32, alpn: &[u8]) -> rustls::ClientConfig {
        let identity = TlsIdentity::new(&key(slot)).unwrap();
        let server = key(server).public();
        identity.client_tls(server, alpn, Default::default()).unwrap()
    }

    /// The tag with which a bulk connection names the session of this connection.
    pub(crate) fn session_tag(&self) -> [u8; 32] {
        let mut tag = [0; 32];
        let exported = self.connection.export_keying_material(&mut tag, b"quipu session", b"");
        exported.map(|()| tag).unwrap()
    }

    /// A socket and the configuration of a dial, with these TLS parameters.
    pub(crate) fn parts(tls: rustls::ClientConfig) -> (quinn::Endpoint, quinn::ClientConfig) {
        let crypto = QuicClientConfig::try_from(tls).unwrap();
        let mut config = quinn::ClientConfig::new(Arc::new(crypto));
        config.transport_config(Arc::new(quic::dial_config(ConnectionTimeouts {
            idle: Duration::from_secs(5),
            keep_alive: None,
        })));
        (quinn::Endpoint::client(loopback()).unwrap(), config)
    }

    /// Waits for the end and says with which code the node closed.
    pub(crate) async fn code(&self) -> Option<CloseCode> {
        let error = timeout(Duration::from_secs(5), self.connection.closed()).await.expect("closed within 5 s");
        CloseCode::from_error(&error)
    }

    /// Opens a stream to the node and writes these bytes.
    pub(crate) async fn say(&self, bytes: &[u8]) -> quinn::SendStream {
        let mut stream = self.connection.open_uni().await.unwrap();
        stream.write_all(bytes).await.unwrap();
        stream
    }
}

pub(crate) fn peer_at(slot: u32, address: String) -> PeerAddress {
    let key = key(slot).public();
    let slot = Slot(slot);
    PeerAddress { slot, key, address }
}

/// What node 1 sends first to the node in the slot `to`.
pub(crate) fn preamble_to(to: u32) -> Preamble {
    Preamble { version: PEER_VERSION, network: network_id(), from: Slot(1), to: Slot(to) }
}

/// A directory with this peer and no members.
pub(crate) fn directory_with(peer: PeerAddress) -> ConnectionDirectory {
    let peers = vec![peer];
    let members = BTreeSet::new();
    ConnectionDirectory { peers, members }
}

/// A directory with these members and no peers.
pub(crate) fn directory_of(members: &[u32]) -> ConnectionDirectory {
    ConnectionDirectory { peers: vec![], members: members.iter().map(|member| key(*member).public()).collect() }
}

/// Answers nothing until it is released.
#[derive(Default)]
pub(crate) struct Held {
    open: watch::Sender<bool>,
    calls: AtomicUsize,
}

impl Held {
    pub(crate) fn release(&self) {
        self.open.send_replace(true);
    }

    /// Waits until a call is being held.
    pub(crate) async fn wait_for_call(&self) {
        quipu_testkit::wait_for_async("a call arrives", async || self.waiting().checked_sub(1).ok_or("none")).await;
    }

    pub(crate) fn waiting(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }
}

impl RequestHandler for Held {
    fn submit(&self, _caller: PublicKey, _transaction: Vec<u8>, reply: Responder) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        let mut open = self.open.subscribe();
        tokio::spawn(async move {
            open.wait_for(|open| *open).await.unwrap();
            reply.respond(ResponseBody::Pending);
        });
    }

    fn call(&self, _caller: PublicKey, _call: RequestBody) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        Box::pin(async move {
            self.open.subscribe().wait_for(|open| *open).await.unwrap();
            ResponseBody::Pending
        })
    }
}
