//! The node's QUIC network: one session with each peer, and the connections of clients.
//!
//! Every connection proves its key in the TLS handshake, and is closed if that key leaves the [`ConnectionDirectory`].
//! A connection with an unknown key cannot open a stream, and is closed with [`CloseCode::Stranger`]. For each peer,
//! every `Up` event is followed by its `Down` before the next `Up`. Every queue is bounded. A peer below the protocol
//! level of the log has no session.
//!
//! This module only transports messages. The replica interprets peer frames, and a [`RequestHandler`] serves
//! client requests.

mod accept;
pub(crate) mod backlog;
mod bulk;
mod client_connection;
mod context;
pub(crate) mod dial;
mod fence;
mod inbound;
mod peers;
pub(crate) mod reachability;
mod read_log;
mod removed_node;
mod send_queue;
mod session;
mod tunnels;

#[cfg(test)]
#[allow(clippy::arithmetic_side_effects)] // an overflow is a failed test
pub(crate) mod tests;

use std::collections::BTreeSet;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quipu_client::protocol::{CloseCode, ExtendedRequestBody, RequestBody, ResponseBody, Unavailable};
use quipu_client::transport::connect::OutgoingSockets;
use quipu_client::transport::quic::{self, ConnectionTimeouts};
use quipu_client::transport::tls::TlsIdentity;
use quipu_consensus::input::SessionId;
use quipu_crypto::id::{Height, NetworkId, Slot};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_ledger::governance::Level;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use self::context::{ClientConnections, NetworkContext};
pub(crate) use self::inbound::{InboundEvent, InboundKind, InboundSender, QuotaSender};
pub use self::peers::{Peers, SessionStats};
pub(crate) use self::read_log::ReadLog;
#[doc(hidden)]
pub use crate::compat::in_network::*;
use crate::config::Timing;
use crate::protocol::peer::PeerFrame;
use crate::protocol::responder::Responder;
use crate::threads::panics::guard_task;

/// How long each step of closing waits for the last packets to be delivered.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// A peer's address, and the key that it must present there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAddress {
    /// The peer's slot in the membership.
    pub slot: Slot,
    /// The peer's public key. Any other key is refused.
    pub key: PublicKey,
    /// `host:port`, resolved at each dial.
    pub address: String,
}

/// The keys that may currently connect, and the peers' addresses. It is replaced as a whole when the membership
/// changes, and connections whose key it no longer contains are closed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConnectionDirectory {
    /// The other nodes, without this one.
    pub peers: Vec<PeerAddress>,
    /// Keys that may connect as clients.
    pub members: BTreeSet<PublicKey>,
}

/// The listen address, limits and timeouts of a node's network.
#[derive(Clone, Debug)]
pub struct NetworkSettings {
    /// The UDP address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// This node's slot.
    pub slot: Slot,
    /// The network id. Peers of another network are refused.
    pub network: NetworkId,
    /// Maximum number of concurrent client connections.
    pub max_clients: usize,
    /// Maximum number of concurrent handshakes. Above half of this, new connections must validate their address first
    /// (QUIC Retry).
    pub max_handshakes: usize,
    /// A connection that receives nothing for this long is closed.
    pub idle_timeout: Duration,
    /// Interval between keep-alive packets on an idle connection.
    pub keep_alive: Duration,
    /// Timeout of the TLS handshake, and separately of the exchange of preambles with a peer.
    pub handshake_timeout: Duration,
    /// How long pending client requests may take to finish after [`Network::close`] is called.
    pub drain_timeout: Duration,
}

impl NetworkSettings {
    /// Creates settings with the default limits and timeouts.
    #[must_use]
    pub fn new(listen: SocketAddr, slot: Slot, network: NetworkId) -> Self {
        Self {
            listen,
            slot,
            network,
            max_clients: 1024,
            max_handshakes: 256,
            idle_timeout: Duration::from_secs(3),
            keep_alive: Duration::from_millis(500),
            handshake_timeout: Duration::from_secs(2),
            drain_timeout: Duration::from_secs(1),
        }
    }

    /// Lengthens the timeouts for slow links, so that a connection never times out before the election timeout.
    pub(crate) fn with_timing(mut self, timing: &Timing) -> Self {
        let election = Duration::from_millis(timing.engine_settings().election_max_ms);
        self.idle_timeout = self.idle_timeout.max(election.saturating_mul(2));
        self.handshake_timeout = self.handshake_timeout.max(election);
        self
    }
}

/// An event on a peer session. Frames are ordered within each session and traffic class.
#[derive(Debug)]
pub enum PeerEvent {
    /// A session was established: both sides have accepted each other.
    Up {
        /// The peer's slot.
        slot: Slot,
        /// The new session's id, which is greater than all earlier ones in this process.
        session: SessionId,
    },
    /// A session has ended. Frames still in flight are lost.
    Down {
        /// The peer's slot.
        slot: Slot,
        /// The id of the session that ended.
        session: SessionId,
    },
    /// A frame was received and decoded. Its contents have not been validated.
    Frame {
        /// The sender's slot.
        from: Slot,
        /// The session on which the frame arrived.
        session: SessionId,
        /// The decoded frame.
        frame: Box<PeerFrame>,
        /// When the frame was received.
        since: Instant,
    },
}

/// Handles the requests of authenticated clients.
pub trait RequestHandler: Send + Sync + 'static {
    /// Accepts a transaction without blocking. The outcome is sent through `reply` once it is known.
    fn submit(&self, caller: PublicKey, transaction: Vec<u8>, reply: Responder);

    /// Handles any request other than a submission. The future is dropped if the client disconnects.
    fn call(&self, caller: PublicKey, call: RequestBody) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>>;

    /// Whether the node's view of the unknown `key` is current. It may first catch up with the chain. If not, the client
    /// is told to try again.
    fn can_judge(&self, _key: PublicKey) -> Pin<Box<dyn Future<Output = bool> + Send + '_>> {
        Box::pin(std::future::ready(true))
    }

    /// The height of the forced recovery that has removed the node with `key`, if any. That key may ask for its proof.
    fn removing_recovery(&self, _key: PublicKey) -> Option<Height> {
        None
    }

    /// Handles a request of `quipu-client/2`. By default, a request for sync data is passed to [`Self::call`], and a
    /// shortcut is refused. The response to any other is *busy*, so the client tries another node.
    fn call_extended(
        &self,
        caller: PublicKey,
        call: ExtendedRequestBody,
    ) -> Pin<Box<dyn Future<Output = ResponseBody> + Send + '_>> {
        match call {
            ExtendedRequestBody::Supply { request, .. } => self.call(caller, RequestBody::Supply(request)),
            // The client then sends the requests that the shortcut replaces.
            _ if call.is_shortcut() => {
                let refusal = Unavailable::Invalid("this node does not support the request".to_owned());
                Box::pin(std::future::ready(ResponseBody::Unavailable(refusal)))
            }
            _ => Box::pin(std::future::ready(ResponseBody::Unavailable(Unavailable::Busy))),
        }
    }
}

/// Why the network did not start.
#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// The UDP socket cannot be bound.
    #[error("cannot listen on UDP {address}: {source}; is another node running there?")]
    Listen {
        /// The configured listen address.
        address: SocketAddr,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The TLS library rejected the node's key.
    #[error("the node's key cannot be used for TLS: {0}")]
    Key(String),
    /// [`Network::start`] was called outside a Tokio runtime.
    #[error("the network needs a running tokio runtime")]
    NoRuntime,
}

/// The sockets, connections and tasks of a node. Dropping it closes them immediately; [`Self::close`] shuts down
/// gracefully.
pub struct Network {
    endpoint: quinn::Endpoint,
    outgoing: Arc<OutgoingSockets>,
    address: SocketAddr,
    peers: Peers,
    clients: Arc<ClientConnections>,
    closing: watch::Sender<Option<CloseCode>>,
    /// Closes when the last network task has exited.
    tasks_exited: mpsc::Receiver<()>,
    drain_timeout: Duration,
}

impl Network {
    /// Starts listening, dialling peers and serving clients. Must be called within a Tokio runtime.
    ///
    /// `peer_events` may be small: when it is full, it applies backpressure to the peers' streams. Frames that need
    /// `quipu-peer/3` are discarded. `handler` handles client requests.
    ///
    /// # Errors
    /// A [`NetworkError`] if the socket cannot be bound, the key is unusable or there is no runtime.
    pub fn start(
        settings: NetworkSettings,
        key: &SecretKey,
        directory: watch::Receiver<Arc<ConnectionDirectory>>,
        peer_events: mpsc::Sender<PeerEvent>,
        handler: Arc<dyn RequestHandler>,
    ) -> Result<Self, NetworkError> {
        let peers = Peers::new(Level::INITIAL);
        let peer_events = InboundSender::PeerEvents(peer_events, peers.clone());
        Self::start_with(peers, settings, key, directory, peer_events, handler, NetworkExtras::default())
    }

    /// Like [`Self::start`], with an empty table of sessions whose fence is in place before the first connection.
    pub(crate) fn start_with(
        peers: Peers,
        settings: NetworkSettings,
        key: &SecretKey,
        directory: watch::Receiver<Arc<ConnectionDirectory>>,
        peer_events: InboundSender,
        handler: Arc<dyn RequestHandler>,
        NetworkExtras { read_log, tunnel_listeners }: NetworkExtras,
    ) -> Result<Self, NetworkError> {
        let identity = TlsIdentity::new(key).map_err(|error| NetworkError::Key(error.to_string()))?;
        let mut server = server_config(&settings, &identity)?;
        let endpoint = listen(&settings, key, server.clone())?;
        let listen_error = |source| NetworkError::Listen { address: settings.listen, source };
        let address = endpoint.local_addr().map_err(listen_error)?;
        let (closing, closed) = watch::channel(None);
        let (alive, tasks_exited) = mpsc::channel(1);
        let clients = Arc::<ClientConnections>::default();
        let outgoing = Arc::new(OutgoingSockets::from_ip(address.ip()));
        let drain_timeout = settings.drain_timeout;
        let context = Arc::new(NetworkContext {
            settings,
            identity,
            endpoint: endpoint.clone(),
            outgoing: Arc::clone(&outgoing),
            source_ports: dial::SourcePorts::default(),
            directory,
            events: peer_events,
            peers: peers.clone(),
            handler,
            read_log,
            clients: Arc::clone(&clients),
            closing: closed,
            _alive: alive,
        });
        tokio::spawn(guard_task("accept", accept::run(Arc::clone(&context))));
        server.transport_config(Arc::new(quic::for_tunnel(quic::accept_config(context.timeouts()))));
        for listener in tunnel_listeners {
            tokio::spawn(guard_task("accept-tunnels", tunnels::run(Arc::clone(&context), listener, server.clone())));
        }
        tokio::spawn(guard_task("dial", dial::run(context)));
        Ok(Self { endpoint, outgoing, address, peers, clients, closing, tasks_exited, drain_timeout })
    }

    /// The address that the socket is bound to.
    #[must_use]
    pub const fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// A handle for sending frames to peers.
    #[must_use]
    pub fn peers(&self) -> Peers {
        self.peers.clone()
    }

    /// The current number of client connections.
    #[must_use]
    pub fn clients(&self) -> usize {
        self.clients.count()
    }

    /// A handle to the number of client connections, which may outlive the network.
    #[must_use]
    pub fn count_clients(&self) -> ClientCount {
        ClientCount(Arc::clone(&self.clients))
    }

    /// Stops accepting and dialling, gives pending requests a short time to finish, and closes every connection.
    ///
    /// Every session still reports its `Down`, unless the event queue stays full for 200 ms.
    pub async fn close(mut self, code: CloseCode) {
        self.closing.send_replace(Some(code));
        let _ = timeout(self.drain_timeout.saturating_add(CLOSE_TIMEOUT), self.tasks_exited.recv()).await;
        let sockets = self.close_sockets(code);
        let _ = timeout(CLOSE_TIMEOUT, join_all(sockets.iter().map(quinn::Endpoint::wait_idle))).await;
    }

    fn close_sockets(&self, code: CloseCode) -> Vec<quinn::Endpoint> {
        let mut sockets = self.outgoing.take();
        sockets.push(self.endpoint.clone());
        for socket in &sockets {
            socket.close(code.number(), b"");
        }
        sockets
    }
}

/// What a node's network may have besides its [`NetworkSettings`], which cannot gain fields.
#[derive(Default)]
pub(crate) struct NetworkExtras {
    pub(crate) read_log: Option<ReadLog>,
    /// They outlive the network, because a node that joins by a snapshot starts two, one after the other.
    pub(crate) tunnel_listeners: Vec<Arc<TcpListener>>,
}

/// A handle for reading the number of client connections.
#[derive(Clone, Debug)]
pub struct ClientCount(Arc<ClientConnections>);

impl ClientCount {
    /// The current number of client connections.
    #[must_use]
    pub fn now(&self) -> usize {
        self.0.count()
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.close_sockets(CloseCode::Stopping);
    }
}

fn server_config(settings: &NetworkSettings, identity: &TlsIdentity) -> Result<quinn::ServerConfig, NetworkError> {
    let crypto = identity.server(&accept::protocols());
    let crypto = crypto.map_err(|error| NetworkError::Key(error.to_string()))?;
    let mut server = quinn::ServerConfig::with_crypto(Arc::new(crypto));
    let timeouts = ConnectionTimeouts { idle: settings.idle_timeout, keep_alive: Some(settings.keep_alive) };
    let mut tokens = quinn::ValidationTokenConfig::default();
    tokens.sent(0);
    server
        .transport_config(Arc::new(quic::accept_config(timeouts)))
        .validation_token_config(tokens)
        // A NAT router or a proxy can give an open connection another port.
        .migration(true)
        .max_incoming(settings.max_handshakes);
    Ok(server)
}

/// Binds the socket that peers and clients share.
fn listen(
    settings: &NetworkSettings,
    key: &SecretKey,
    server: quinn::ServerConfig,
) -> Result<quinn::Endpoint, NetworkError> {
    let runtime = quinn::default_runtime().ok_or(NetworkError::NoRuntime)?;
    let listen_error = |source| NetworkError::Listen { address: settings.listen, source };
    let socket = quic::socket(settings.listen).map_err(listen_error)?;
    quinn::Endpoint::new(quic::endpoint(key), Some(server), socket, runtime).map_err(listen_error)
}
