//! QUIC handshakes of a client, with a key in memory or with a signer that may block.
//!
//! rustls signs synchronously, in the task that drives the connection, and quinn holds the connection's lock meanwhile.
//! So a connection of an external signer gets a thread, a runtime and a socket of its own, which end with it. The
//! caller receives the connection only after the handshake, and never waits for that lock while the signer works.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use quinn::{ClientConfig, Connection, ConnectionError, Endpoint, TransportConfig};
use quipu_crypto::hash::Hash;
use quipu_crypto::key::PublicKey;
use quipu_crypto::signature::Signature;
use quipu_crypto::signer::{KeySigner, SignerError, SignerErrorKind, verified};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::connect::OutgoingSockets;
use super::tls::TlsIdentity;
use super::tunnel;

/// A timeout is attributed to the signer if a signature has been outstanding for this long.
const SLOW_SIGNATURE: Duration = Duration::from_millis(250);

/// Why a handshake failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// The client's own signer failed or was too slow.
    #[error(transparent)]
    Signer(SignerError),
    /// The server presented this key instead of the pinned one.
    #[error("it has another key than expected, {0}")]
    KeyMismatch(PublicKey),
    /// The connection was closed or lost.
    #[error(transparent)]
    Connection(ConnectionError),
    /// The handshake did not finish within this limit.
    #[error("no connection within {0:?}")]
    TimedOut(Duration),
    /// A socket, a thread or the TLS configuration could not be created, or this machine cannot send the packets.
    #[error("{0}")]
    Setup(String),
}

fn setup_error(error: impl std::fmt::Display) -> HandshakeError {
    HandshakeError::Setup(error.to_string())
}

/// What carries the packets of a handshake.
pub(crate) enum Carrier {
    Udp(SocketAddr),
    /// An open tunnel. It belongs to no runtime yet, because that of an external signer must drive it.
    Tunnel(std::net::TcpStream),
}

/// Makes outgoing connections with one identity, and owns their sockets.
#[derive(Debug)]
pub struct Connector {
    identity: TlsIdentity,
    sockets: OutgoingSockets,
    /// The sockets of the connections that have their own thread.
    thread_sockets: Mutex<Vec<Endpoint>>,
    /// When each unanswered request to the signer began, oldest first.
    outstanding: Arc<Mutex<Vec<Instant>>>,
}

impl Connector {
    /// Creates a connector. It binds no socket yet.
    pub fn new(identity: TlsIdentity) -> Self {
        Self {
            identity,
            sockets: OutgoingSockets::default(),
            thread_sockets: Mutex::default(),
            outstanding: Arc::default(),
        }
    }

    /// Connects to the server with the key `pinned` within `limit`, which includes the signer's time.
    ///
    /// While an earlier signature is overdue, this fails at once, so that neither threads nor prompts pile up.
    pub async fn connect(
        &self,
        address: SocketAddr,
        pinned: PublicKey,
        alpns: &[&[u8]],
        transport: TransportConfig,
        limit: Duration,
    ) -> Result<Connection, HandshakeError> {
        self.connect_over(Carrier::Udp(address), pinned, alpns, transport, limit).await
    }

    pub(crate) async fn connect_over(
        &self,
        carrier: Carrier,
        pinned: PublicKey,
        alpns: &[&[u8]],
        transport: TransportConfig,
        limit: Duration,
    ) -> Result<Connection, HandshakeError> {
        if let Some(error) = self.outstanding_for(limit) {
            return Err(HandshakeError::Signer(error));
        }
        let watched = self.identity.external_signer().map(|signer| {
            Arc::new(WatchedSigner { signer, outstanding: Arc::clone(&self.outstanding), failure: OnceLock::new() })
        });
        let identity = match watched.clone() {
            Some(watched) => TlsIdentity::new_with(watched).map_err(setup_error)?,
            None => self.identity.clone(),
        };
        let (crypto, unexpected_key) = identity.client_offering(pinned, alpns).map_err(setup_error)?;
        let mut config = ClientConfig::new(Arc::new(crypto));
        config.transport_config(Arc::new(transport));
        let udp_address = if let Carrier::Udp(address) = carrier { Some(address) } else { None };
        let result = match watched {
            Some(_) => timeout(limit, self.handshake_on_thread(config, carrier)).await,
            None => timeout(limit, handshake(&self.sockets, config, carrier)).await,
        };
        if let Some(error) = watched.as_ref().and_then(|watched| watched.failure.get()) {
            return Err(HandshakeError::Signer(error.clone()));
        }
        if let Some(key) = unexpected_key.get() {
            return Err(HandshakeError::KeyMismatch(*key));
        }
        result.map_err(|_| match self.slow_signer() {
            Some(error) => HandshakeError::Signer(error),
            None => udp_address
                .and_then(|address| self.sockets.send_error(address))
                .map_or(HandshakeError::TimedOut(limit), HandshakeError::Setup),
        })?
    }

    async fn handshake_on_thread(&self, config: ClientConfig, carrier: Carrier) -> Result<Connection, HandshakeError> {
        let (mut sender, receiver) = oneshot::channel();
        let drive = move || match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Err(error) => drop(sender.send((Err(setup_error(error)), Vec::new()))),
            Ok(runtime) => runtime.block_on(async {
                let sockets = OutgoingSockets::default();
                let result = tokio::select! {
                    result = handshake(&sockets, config, carrier) => result,
                    () = sender.closed() => Err(HandshakeError::Connection(ConnectionError::LocallyClosed)),
                };
                let sockets = sockets.take();
                // If the caller has given up, dropping the connection closes it.
                drop(sender.send((result, sockets.clone())));
                join_all(sockets.iter().map(Endpoint::wait_idle)).await;
            }),
        };
        let thread = std::thread::Builder::new().name("quipu-connection".to_owned());
        thread.spawn(drive).map_err(setup_error)?;
        let (result, sockets) = receiver.await.map_err(setup_error)?;
        let mut kept = self.thread_sockets.lock();
        kept.retain(|socket| socket.open_connections() > 0);
        result.inspect(|_| kept.extend(sockets))
    }

    /// The error to report instead of a timeout, if a handshake is waiting for the signer.
    pub fn slow_signer(&self) -> Option<SignerError> {
        self.outstanding_for(SLOW_SIGNATURE)
    }

    /// Whether a handshake is waiting for the signer.
    pub(crate) fn is_signing(&self) -> bool {
        !self.outstanding.lock().is_empty()
    }

    fn outstanding_for(&self, at_least: Duration) -> Option<SignerError> {
        let waited = self.outstanding.lock().first()?.elapsed();
        let detail = "a handshake must be signed within the connect timeout";
        (waited >= at_least).then(|| SignerError::new(SignerErrorKind::TimedOut, detail))
    }

    /// Closes the sockets, and waits up to `limit` for them to notify their peers.
    pub async fn close(&self, limit: Duration) {
        let mut sockets = self.sockets.take();
        sockets.append(&mut self.thread_sockets.lock());
        for socket in &sockets {
            socket.close(quinn::VarInt::from_u32(0), b"");
        }
        let _ = timeout(limit, join_all(sockets.iter().map(Endpoint::wait_idle))).await;
    }
}

async fn handshake(
    sockets: &OutgoingSockets,
    config: ClientConfig,
    carrier: Carrier,
) -> Result<Connection, HandshakeError> {
    let connected = match carrier {
        Carrier::Udp(address) => {
            let connected = sockets.connect(config, address).await;
            connected.map_err(|error| setup_error(format!("cannot dial {address}: {error}")))?
        }
        Carrier::Tunnel(stream) => {
            let connecting = stream.try_into().and_then(|stream| tunnel::connect(stream, config, sockets));
            connecting.map_err(|error| setup_error(format!("the tunnel has ended: {error}")))?.await
        }
    };
    connected.map_err(HandshakeError::Connection)
}

/// The signer of one handshake. It keeps the error, which quinn would reduce to text.
struct WatchedSigner {
    signer: Arc<dyn KeySigner>,
    outstanding: Arc<Mutex<Vec<Instant>>>,
    failure: OnceLock<SignerError>,
}

impl KeySigner for WatchedSigner {
    fn public(&self) -> PublicKey {
        self.signer.public()
    }

    fn sign_hash(&self, hash: &Hash) -> Result<Signature, SignerError> {
        self.signer.sign_hash(hash)
    }

    fn sign_handshake(&self, message: &[u8]) -> Result<Signature, SignerError> {
        let started = Instant::now();
        self.outstanding.lock().push(started);
        // A panic would poison quinn's lock, and leave the request outstanding for ever.
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| self.signer.sign_handshake(message)));
        self.outstanding.lock().retain(|other| *other != started);
        result
            .unwrap_or_else(|_| Err(SignerError::new(SignerErrorKind::Other, "it panicked")))
            .and_then(|signature| verified(&self.public(), message, signature))
            .map_err(|error| self.failure.get_or_init(|| error).clone())
    }
}
