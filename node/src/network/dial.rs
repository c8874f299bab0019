//! Outgoing peer connections. A node dials the peers with a higher slot, and is dialled by the others.
//!
//! Each pair of nodes connects in one direction only, so the newest connection always replaces the previous one. A
//! restarted peer is reconnected within about a second: it sends stateless resets for its old connections, and an
//! unanswered dial is retried almost immediately. A refused dial is retried with exponential backoff.
//!
//! A node dials from its listening port, which a firewall may require. While an address does not answer, every other
//! dial comes from a new port, because a NAT router may keep a dead flow for the listening one. An address that
//! has a route is dialled only through a tunnel.

use std::collections::{BTreeSet, HashSet};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{ClientConfig, TransportConfig};
use quipu_client::protocol::CloseCode;
use quipu_client::transport::connect::{first_to_connect, jittered};
use quipu_client::transport::quic;
use quipu_client::transport::resolve::{DnsError, resolve};
use quipu_client::transport::tls::SERVER_NAME;
use quipu_client::transport::tunnel::{self, Route};
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use tokio::time::{Instant, sleep, timeout};

use super::PeerAddress;
use super::context::NetworkContext;
use super::session::{self, RemotePeer};
use crate::diagnostics::peer_names;
use crate::protocol::peer::PEER_ALPN;
use crate::protocol::peer_extension::PEER_ALPN_2;
use crate::protocol::peer_v3::PEER_ALPN_3;
use crate::threads::panics::guard_task;

/// Minimum timeout of a dial. QUIC retransmits the first packet after 60 ms, 180 ms and 420 ms.
const DIAL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a dial waits for a name's first DNS look-up. The look-up continues after that, and a later dial uses its
/// result.
const DNS_WAIT: Duration = Duration::from_secs(2);
/// The initial backoff after a failed dial, and the fixed delay after an unanswered one.
const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// The maximum backoff.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// A session that lasts longer than this resets the backoff.
const STABLE_SESSION_TIME: Duration = Duration::from_secs(2);
/// Maximum number of failure reasons remembered per peer to suppress repeated log lines.
const MAX_REASONS: usize = 16;
/// Maximum number of addresses in [`SourcePorts`]. Host names can resolve to ever new ones.
const MAX_ADDRESSES: usize = 4_096;

/// Why a dial failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error(transparent)]
    Dns(#[from] DnsError),
    #[error("the node at {0} has an unexpected key, {1}")]
    KeyMismatch(String, PublicKey),
    #[error("no answer")]
    NoResponse,
    #[error("no answer, and {0}")]
    CannotSend(String),
    #[error("closed with {0:?}")]
    Closed(CloseCode),
    #[error("{0}")]
    Refused(String),
}

/// The addresses that are dialled next from another port than the listening one. Each address alternates by itself,
/// because a count of a peer's attempts would give each of two addresses the same port every time.
#[derive(Debug, Default)]
pub(crate) struct SourcePorts(Mutex<HashSet<SocketAddr>>);

impl SourcePorts {
    /// Returns whether this dial uses the listening port. Unless it is answered, the next one does the opposite.
    fn begin_dial(&self, address: SocketAddr) -> bool {
        let mut addresses = self.0.lock();
        if addresses.len() >= MAX_ADDRESSES {
            addresses.clear();
        }
        !addresses.remove(&address) && addresses.insert(address)
    }

    /// Makes the next dial, such as that of the bulk connection, use the kind of port that has got an answer.
    fn keep(&self, address: SocketAddr, used_listener: bool) {
        let mut addresses = self.0.lock();
        if used_listener {
            addresses.remove(&address);
        } else {
            addresses.insert(address);
        }
    }
}

/// Spawns a dial loop for every peer with a higher slot, including peers that are added later.
pub(crate) async fn run(context: Arc<NetworkContext>) {
    let mut directory = context.directory.clone();
    let mut spawned = BTreeSet::new();
    loop {
        let current = Arc::clone(&directory.borrow_and_update());
        for peer in &current.peers {
            if peer.slot > context.settings.slot && spawned.insert(peer.slot) {
                tokio::spawn(guard_task("dial", maintain_session(Arc::clone(&context), peer.slot)));
            }
        }
        tokio::select! {
            changed = directory.changed() => if changed.is_err() {
                return;
            },
            _ = context.closed() => return,
        }
    }
}

/// Maintains a session with one peer until the network is closed.
async fn maintain_session(context: Arc<NetworkContext>, slot: Slot) {
    let mut backoff = MIN_BACKOFF;
    let mut logged = BTreeSet::new();
    for attempt in 0_usize.. {
        let peer = tokio::select! {
            peer = wait_for_address(&context, slot, attempt) => peer,
            _ = context.closed() => return,
        };
        let dialled = tokio::select! {
            dialled = connect(&context, &peer, &[PEER_ALPN_3, PEER_ALPN_2, PEER_ALPN]) => dialled,
            _ = context.closed() => return,
        };
        let address = peer.address.clone();
        backoff = match dialled {
            Ok(connection) => {
                let start = Instant::now();
                let tunnel = Route::of(&address).map(|route| route.to_string());
                let peer = RemotePeer { slot, key: peer.key, dialled: Some(peer), tunnel };
                let handle = connection.clone();
                let was_up = session::run(&context, peer, connection).await;
                if was_up {
                    logged.clear();
                } else {
                    log_dial_error(slot, &address, &close_error(&handle), &mut logged);
                }
                if was_up && start.elapsed() > STABLE_SESSION_TIME { MIN_BACKOFF } else { next_backoff(backoff) }
            }
            Err(error) => {
                let is_unanswered = matches!(error, DialError::NoResponse | DialError::CannotSend(_));
                // A tunnel that ends looks unanswered too, but may do so at once.
                let next =
                    if is_unanswered && Route::of(&address).is_none() { MIN_BACKOFF } else { next_backoff(backoff) };
                log_dial_error(slot, &address, &error, &mut logged);
                next
            }
        };
        tokio::select! {
            () = sleep(jittered(backoff)) => {}
            _ = context.closed() => return,
        }
    }
}

/// Logs why a peer is unreachable, once for each address and reason.
fn log_dial_error(slot: Slot, address: &str, error: &DialError, logged: &mut BTreeSet<(String, String)>) {
    if logged.len() >= MAX_REASONS {
        logged.clear();
    }
    let reason = error.to_string();
    if logged.insert((address.to_owned(), reason.clone())) {
        tracing::warn!(peer = %slot, address, reason, peer_name = peer_names::get(slot),
            "cannot reach peer; retrying");
    }
}

/// Why a connection that completed its handshake did not become a session.
fn close_error(connection: &quinn::Connection) -> DialError {
    match connection.close_reason() {
        Some(error) => dial_error(&error),
        None => DialError::NoResponse,
    }
}

fn dial_error(error: &quinn::ConnectionError) -> DialError {
    match (CloseCode::from_error(error), error) {
        (Some(code), _) => DialError::Closed(code),
        (None, quinn::ConnectionError::TimedOut | quinn::ConnectionError::Reset) => DialError::NoResponse,
        (None, other) => DialError::Refused(other.to_string()),
    }
}

/// Waits until the peer is in the directory. If it has several keys or addresses, successive attempts rotate through
/// them.
async fn wait_for_address(context: &NetworkContext, slot: Slot, attempt: usize) -> PeerAddress {
    loop {
        let found = context.directory.borrow().peer(slot, attempt).cloned();
        if let Some(peer) = found {
            return peer;
        }
        context.wait_while(|directory| directory.peer(slot, 0).is_none()).await;
    }
}

/// Connects to the peer and authenticates it. The peer may still refuse this node's key afterwards.
pub(crate) async fn connect(
    context: &NetworkContext,
    peer: &PeerAddress,
    alpns: &[&[u8]],
) -> Result<quinn::Connection, DialError> {
    let limit = DIAL_TIMEOUT.max(context.settings.handshake_timeout.mul_f64(0.5));
    let transport = || quic::dial_config(context.timeouts());
    if let Some(route) = Route::of(&peer.address) {
        let stream =
            route.open().await.map_err(|reason| DialError::Refused(format!("no tunnel to {route}: {reason}")))?;
        let connect = |config| async { Ok(tunnel::connect(stream, config, &context.outgoing)?.await) };
        let connected = handshake(context, route.to_string(), peer.key, alpns, quic::for_tunnel(transport()), connect);
        return timeout(limit, connected).await.unwrap_or(Err(DialError::NoResponse));
    }
    let addresses = resolve(std::slice::from_ref(&peer.address), DNS_WAIT).await?;
    let dial = |address: SocketAddr| async move {
        let connect = |config| connect_over_udp(context, address, config);
        let result =
            timeout(limit, handshake(context, address.to_string(), peer.key, alpns, transport(), connect)).await;
        result.unwrap_or_else(|_| {
            Err(context.outgoing.send_error(address).map_or(DialError::NoResponse, DialError::CannotSend))
        })
    };
    first_to_connect(addresses, dial).await.map_err(|errors| {
        // Prefer an explicit error from one address to a timeout from another.
        let is_timeout = |error: &DialError| matches!(error, DialError::NoResponse);
        errors.into_iter().min_by_key(is_timeout).unwrap_or(DialError::NoResponse)
    })
}

/// The outer error is this machine's, and the inner one that of the handshake.
type Connected = io::Result<Result<quinn::Connection, quinn::ConnectionError>>;

/// Makes a handshake with the node that has `key`, by means of `connect`. `address` is for messages.
async fn handshake<F: Future<Output = Connected>>(
    context: &NetworkContext,
    address: String,
    key: PublicKey,
    alpns: &[&[u8]],
    transport: TransportConfig,
    connect: impl FnOnce(ClientConfig) -> F,
) -> Result<quinn::Connection, DialError> {
    let refused = |error: &dyn std::fmt::Display| DialError::Refused(format!("{address}: {error}"));
    let (crypto, unexpected_key) = context.identity.client_offering(key, alpns).map_err(|error| refused(&error))?;
    let mut config = ClientConfig::new(Arc::new(crypto));
    config.transport_config(Arc::new(transport));
    let connected = connect(config).await.map_err(|error| refused(&error))?;
    connected.map_err(|error| match unexpected_key.get() {
        Some(key) => DialError::KeyMismatch(address, *key),
        None => dial_error(&error),
    })
}

async fn connect_over_udp(context: &NetworkContext, address: SocketAddr, config: ClientConfig) -> Connected {
    let local_address = context.endpoint.local_addr()?;
    let is_dual_stack = local_address.is_ipv6() && local_address.ip().is_unspecified();
    let can_use_listener = is_dual_stack || local_address.is_ipv4() == address.is_ipv4();
    let uses_listener = context.source_ports.begin_dial(address);
    let connected = if uses_listener && can_use_listener {
        context.endpoint.connect_with(config, address, SERVER_NAME).map_err(io::Error::other)?.await
    } else {
        context.outgoing.connect(config, address).await?
    };
    if !matches!(connected, Err(quinn::ConnectionError::TimedOut)) {
        context.source_ports.keep(address, uses_listener);
    }
    Ok(connected)
}

fn next_backoff(backoff: Duration) -> Duration {
    backoff.saturating_mul(2).min(MAX_BACKOFF)
}
