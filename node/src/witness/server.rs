//! The QUIC server of a witness, with its limits.
//!
//! Any key may connect, and keys are free, so all callers that are not feeders share one budget of connections and
//! requests. They keep the small receive window of an unauthorised connection. Each feeder has its own connections.

use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{Connection, Endpoint, Incoming};
use quipu_client::protocol::CloseCode;
use quipu_client::transport::close::close;
use quipu_client::transport::frame::{FrameError, FrameReader, framed};
use quipu_client::transport::quic::{self, ConnectionTimeouts};
use quipu_client::transport::tls::{TlsIdentity, proven_key};
use quipu_client::witness::protocol::{ALPN, MAX_FRAME_BYTES, MAX_SHORT_FRAME_BYTES, Request, Response};
use quipu_crypto::key::{PublicKey, SecretKey};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Interval, timeout};

use super::cosigner::Call;
use crate::server::client_limits::ClientAddr;
use crate::server::slots::Slots;

const MAX_HANDSHAKES: usize = 256;
const MAX_PUBLIC_CONNECTIONS: usize = 256;
const MAX_CONNECTIONS_PER_FEEDER: usize = 8;
/// The limit on all connections in memory. A closed one stays for three probe timeouts, which its caller can prolong.
const MAX_TRACKED_CONNECTIONS: usize = 1024;
/// With this many connections, a caller must prove its address (QUIC Retry), so that spoofed packets evict no caller.
const VALIDATE_ADDRESSES_FROM: usize = MAX_HANDSHAKES / 2;
/// The limit on the packets that are buffered for a connection before it is accepted, in bytes.
const MAX_INCOMING_BYTES: u64 = 16 * 1024;
/// Streams are served in turn. With only one, a request would wait for the acknowledgement of the previous response.
const MAX_STREAMS: u8 = 4;
/// The time between two requests of callers that are not feeders.
const PUBLIC_REQUEST_PERIOD: Duration = Duration::from_millis(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const TIMEOUTS: ConnectionTimeouts = ConnectionTimeouts { idle: Duration::from_secs(30), keep_alive: None };

struct Server {
    calls: mpsc::Sender<Call>,
    handshakes: Slots,
    feeders: HashMap<PublicKey, Slots>,
    /// Where each feeder last connected from.
    feeder_addresses: Mutex<HashMap<PublicKey, ClientAddr>>,
    public: Slots,
    public_pace: tokio::sync::Mutex<Interval>,
}

pub(super) fn bind(key: &SecretKey, listen: SocketAddr) -> io::Result<Endpoint> {
    let tls = TlsIdentity::new(key).and_then(|identity| identity.server(&[ALPN]));
    let mut transport = quic::accept_config(TIMEOUTS);
    transport.max_concurrent_bidi_streams(MAX_STREAMS.into());
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(tls.map_err(io::Error::other)?));
    config
        .transport_config(Arc::new(transport))
        // A NAT router can give an open connection another port. The limits stay with the handshake's address, because
        // quinn reports a new one before it has validated that.
        .migration(true)
        .max_incoming(MAX_HANDSHAKES)
        .incoming_buffer_size(MAX_INCOMING_BYTES);
    let runtime = Arc::new(quinn::TokioRuntime);
    Endpoint::new(quic::endpoint(key), Some(config), quic::socket(listen)?, runtime)
}

/// Accepts connections and passes their requests to `calls`. Returns only if the endpoint closes.
pub(super) async fn accept(endpoint: &Endpoint, feeders: &[PublicKey], calls: mpsc::Sender<Call>) {
    let mut pace = tokio::time::interval(PUBLIC_REQUEST_PERIOD);
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let feeders = feeders.iter().map(|key| (*key, Slots::new(MAX_CONNECTIONS_PER_FEEDER)));
    let server = Arc::new(Server {
        calls,
        handshakes: Slots::new(MAX_HANDSHAKES),
        feeders: feeders.collect(),
        feeder_addresses: Mutex::default(),
        public: Slots::new(MAX_PUBLIC_CONNECTIONS),
        public_pace: pace.into(),
    });
    while let Some(incoming) = endpoint.accept().await {
        let address = incoming.remote_address().ip().into();
        let tracked = endpoint.open_connections();
        let has_fed = server.feeder_addresses.lock().values().any(|known| *known == address);
        let reserved_for_feeders = if has_fed { 0 } else { MAX_HANDSHAKES };
        if tracked.saturating_add(reserved_for_feeders) >= MAX_TRACKED_CONNECTIONS {
            // The caller sends its first packet again.
            incoming.ignore();
        } else if tracked >= VALIDATE_ADDRESSES_FROM && !incoming.remote_address_validated() {
            let _already_retried = incoming.retry();
        } else {
            tokio::spawn(Arc::clone(&server).handle(incoming, address));
            // Lets the handshake count as a connection, and gives the open connections their turn.
            tokio::task::yield_now().await;
        }
    }
}

impl Server {
    async fn handle(self: Arc<Self>, incoming: Incoming, address: ClientAddr) -> Option<()> {
        let connection = tokio::select! {
            connected = timeout(HANDSHAKE_TIMEOUT, incoming) => connected.ok()?.ok()?,
            _ = self.handshakes.take(address) => return None,
        };
        let key = proven_key(&connection)?;
        let (feeder, slots) = match self.feeders.get(&key) {
            Some(slots) => {
                self.feeder_addresses.lock().insert(key, address);
                connection.set_receive_window(quic::CLIENT_WINDOW.into());
                (Some(key), slots)
            }
            None => (None, &self.public),
        };
        let code = tokio::select! {
            code = self.serve(&connection, feeder) => code?,
            _ = slots.take(address) => CloseCode::Full,
        };
        close(&connection, code);
        Some(())
    }

    /// Answers requests until the connection ends, or must be closed with the returned code.
    async fn serve(&self, connection: &Connection, feeder: Option<PublicKey>) -> Option<CloseCode> {
        let cap = feeder.map_or(MAX_SHORT_FRAME_BYTES, |_| MAX_FRAME_BYTES);
        loop {
            let (mut send, receive) = connection.accept_bi().await.ok()?;
            let request = FrameReader::new(receive, cap).next_value().await;
            if feeder.is_none() {
                self.public_pace.lock().await.tick().await;
            }
            let response = match request {
                Ok(Some(request)) => self.call(request, feeder).await?,
                // Only a batch can be that long.
                Err(FrameError::TooLong { .. }) if feeder.is_none() => Response::NotAllowed,
                Err(error @ FrameError::TooLong { .. }) => Response::invalid(error.to_string()),
                Ok(None) | Err(_) => return Some(CloseCode::Protocol),
            };
            send.write_chunk(framed(&response)).await.ok()?;
        }
    }

    async fn call(&self, request: Request, feeder: Option<PublicKey>) -> Option<Response> {
        let (respond, response) = oneshot::channel();
        let call = Call { request, feeder, respond };
        self.calls.send(call).await.ok()?;
        response.await.ok()
    }
}
