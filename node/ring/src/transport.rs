//! Outgoing QUIC connections to archive peers, and the requests on them.

use std::collections::HashMap;
use std::fmt::Display;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::{Connection, ConnectionError, RecvStream, SendStream, TransportErrorCode};
use quipu_archive::SegmentName;
use quipu_client::protocol::CloseCode;
use quipu_client::transport::connect::{OutgoingSockets, first_to_connect};
use quipu_client::transport::frame::{FrameBatch, FrameReader, framed};
use quipu_client::transport::quic::{self, ConnectionTimeouts};
use quipu_client::transport::resolve;
use quipu_client::transport::tls::TlsIdentity;
use quipu_crypto::id::NetworkId;
use quipu_crypto::key::{PublicKey, SecretKey};
use tokio::runtime::Runtime;
use tokio::time::timeout;

use crate::contact::PeerContact;
use crate::protocol::{
    ALPN, CHUNK_BYTES, CHUNK_TIMEOUT, Envelope, Held, MAX_READ_BYTES, RESPONSE_TIMEOUT, Reason, Refusal, Request,
    Response,
};

/// A connection that is not used closes by itself, so no table of connections needs to be cleaned up.
pub(crate) const TIMEOUTS: ConnectionTimeouts = ConnectionTimeouts { idle: Duration::from_secs(30), keep_alive: None };
/// How long requests to a peer fail at once after it did not answer.
const FAILURE_MEMORY: Duration = Duration::from_secs(5);
/// The same after a transfer has stalled, which costs much more time.
const STALL_MEMORY: Duration = Duration::from_secs(60);
/// The maximum number of peers with an entry in the table of connections.
const MAX_LINKS: usize = 256;
/// How long a peer may take to confirm an upload: this, and a second for each [`MIN_BYTES_PER_SECOND`].
const MIN_CONFIRMATION_SECONDS: u64 = 30;
const MIN_BYTES_PER_SECOND: u64 = 16 * 1024;
const MAX_CONFIRMATION_TIME: Duration = Duration::from_secs(30 * 60);

/// The TLS alert of a server that has none of the offered protocols (RFC 7301, section 3.2).
const NO_APPLICATION_PROTOCOL: u8 = 120;

/// The runtime of all connections of this crate. It is never dropped, because that would panic in async code.
pub(crate) fn runtime() -> io::Result<&'static Runtime> {
    static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(quipu_client::transport::runtime);
    let started = RUNTIME.as_ref();
    started.map_err(|error| io::Error::other(format!("cannot start threads: {error}")))
}

/// Why a request to a peer failed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum CallError {
    #[error("it did not answer in time")]
    Timeout,
    #[error("{0}")]
    Connection(String),
    #[error("it runs with the key {0}")]
    OtherKey(PublicKey),
    #[error("it refuses this key, which is not in the membership that it knows")]
    NotMember,
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error("it sent an unexpected response")]
    Unexpected,
}

impl CallError {
    fn of(error: impl Display) -> Self {
        Self::Connection(Reason(&error.to_string()).to_string())
    }
}

enum Link {
    Open(Connection),
    /// Requests fail at once, from that time on and for that long.
    Failed(Instant, Duration, CallError),
}

pub(crate) struct Transport {
    pub(crate) runtime: &'static Runtime,
    network: NetworkId,
    own_key: PublicKey,
    identity: TlsIdentity,
    sockets: OutgoingSockets,
    /// A peer's own public address and its socket's. Behind a NAT, it may not reach itself at the former.
    pub(crate) local: OnceLock<(String, SocketAddr)>,
    links: Mutex<HashMap<(PublicKey, String), Link>>,
}

/// A request's stream, after the first response.
struct Exchange {
    response: Response,
    send: SendStream,
    frames: FrameReader<RecvStream>,
}

impl Transport {
    pub(crate) fn new(network: NetworkId, key: &SecretKey) -> io::Result<Self> {
        Ok(Self {
            runtime: runtime()?,
            network,
            own_key: key.public(),
            identity: TlsIdentity::new(key).map_err(io::Error::other)?,
            sockets: OutgoingSockets::default(),
            local: OnceLock::new(),
            links: Mutex::default(),
        })
    }

    /// Sends a request that has a single response.
    pub(crate) async fn call(&self, peer: &PeerContact, request: Request) -> Result<Response, CallError> {
        Ok(self.begin(peer, request).await?.response)
    }

    /// Makes the next request to `peer` try the network, even if the last one has just failed.
    pub(crate) fn forget_failure(&self, peer: &PeerContact) {
        let mut links = self.links.lock();
        let id = (peer.key(), peer.address().to_owned());
        if matches!(links.get(&id), Some(Link::Failed(..))) {
            links.remove(&id);
        }
    }

    /// Sends [`Request::Describe`] to the peer at `address`, whose key is not known, and returns that key too. The peer
    /// learns the caller's key only if `is_acceptable` accepts its own.
    pub(crate) async fn describe(
        &self,
        address: &str,
        is_acceptable: impl Fn(&PublicKey) -> bool,
    ) -> Result<(PublicKey, Response), CallError> {
        // A handshake that expects the wrong key reveals the right one.
        let (key, connection) = match self.dial(self.own_key, address).await {
            Err(CallError::OtherKey(key)) if is_acceptable(&key) => (key, self.dial(key, address).await?),
            dialled => (self.own_key, dialled?),
        };
        let exchange = self.exchange(&connection, None, Request::Describe).await?;
        self.remember(key, address, Link::Open(connection));
        Ok((key, exchange.response))
    }

    /// Reads a range of a segment. The result is shorter if the peer ends it early.
    pub(crate) fn read(&self, peer: &PeerContact, copy: Held, range: Range<u64>) -> Result<Vec<u8>, CallError> {
        let mut bytes = Vec::new();
        let mut start = range.start;
        while start < range.end {
            let length = range.end.saturating_sub(start).min(MAX_READ_BYTES);
            let part = self.runtime.block_on(self.read_part(peer, copy, start, length))?;
            bytes.extend_from_slice(&part);
            if u64::try_from(part.len()) != Ok(length) {
                break;
            }
            start = start.saturating_add(length);
        }
        Ok(bytes)
    }

    async fn read_part(&self, peer: &PeerContact, copy: Held, start: u64, length: u64) -> Result<Vec<u8>, CallError> {
        let (wanted, length) =
            Option::zip(length.try_into().ok(), length.try_into().ok()).ok_or(CallError::Unexpected)?;
        let mut exchange = self.begin(peer, Request::Read { copy, start, length }).await?;
        if exchange.response != Response::Data {
            return Err(CallError::Unexpected);
        }
        let mut bytes = Vec::new();
        while bytes.len() < wanted {
            let chunk = within(CHUNK_TIMEOUT, exchange.frames.next()).await;
            let Some(chunk) = chunk.inspect_err(|error| self.note_stall(peer, error))? else {
                break;
            };
            bytes.extend_from_slice(&chunk);
            // Only the last chunk is short, so that a peer cannot hold the reader with a trickle.
            if chunk.len() < CHUNK_BYTES {
                break;
            }
        }
        bytes.truncate(wanted);
        Ok(bytes)
    }

    /// Uploads a segment of `bytes` bytes, unless the peer has it already, and waits until the peer has stored it.
    pub(crate) fn store(
        &self,
        peer: &PeerContact,
        name: SegmentName,
        bytes: u64,
        contents: &mut dyn Read,
    ) -> Result<(), CallError> {
        let mut exchange = self.runtime.block_on(self.begin(peer, Request::Store { name, bytes }))?;
        let uploaded = self.upload(&mut exchange, bytes, contents);
        uploaded.inspect_err(|error| self.note_stall(peer, error))
    }

    fn upload(&self, exchange: &mut Exchange, bytes: u64, contents: &mut dyn Read) -> Result<(), CallError> {
        if exchange.response == Response::Ready {
            loop {
                let mut chunk = Vec::with_capacity(CHUNK_BYTES);
                let read = contents.take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
                if read.map_err(|error| CallError::of(format!("cannot read the local copy: {error}")))? == 0 {
                    break;
                }
                match self.runtime.block_on(send_chunk(&mut exchange.send, chunk)) {
                    // The peer may have stopped reading, and said why.
                    Err(CallError::Connection(_)) => break,
                    sent => sent?,
                }
            }
            let _already_stopped = exchange.send.finish();
            exchange.response = Response::Working;
        }
        let seconds = MIN_CONFIRMATION_SECONDS.saturating_add(bytes / MIN_BYTES_PER_SECOND);
        let started = Instant::now();
        let limit = Duration::from_secs(seconds).min(MAX_CONFIRMATION_TIME);
        while exchange.response == Response::Working {
            if started.elapsed() > limit {
                return Err(CallError::Timeout);
            }
            // The send buffer may still hold megabytes, but the peer reports progress while they arrive.
            exchange.response = self.runtime.block_on(next_response(&mut exchange.frames, CHUNK_TIMEOUT))?;
        }
        (exchange.response == Response::Done).then_some(()).ok_or(CallError::Unexpected)
    }

    fn note_stall(&self, peer: &PeerContact, error: &CallError) {
        if matches!(error, CallError::Timeout) {
            let link = Link::Failed(Instant::now(), STALL_MEMORY, CallError::Timeout);
            self.remember(peer.key(), peer.address(), link);
        }
    }

    async fn begin(&self, peer: &PeerContact, request: Request) -> Result<Exchange, CallError> {
        let key = peer.key();
        let address = peer.address();
        let to = Some(peer.index());
        let open = match self.links.lock().get(&(key, address.to_owned())) {
            Some(Link::Failed(at, memory, error)) if at.elapsed() < *memory => return Err(error.clone()),
            Some(Link::Open(connection)) if connection.close_reason().is_none() => Some(connection.clone()),
            _ => None,
        };
        let mut result = None;
        if let Some(connection) = open {
            // A peer that has restarted resets the connection, and deserves a new one.
            let exchanged = self.exchange(&connection, to, request.clone()).await;
            result = Some(exchanged).filter(|result| !matches!(result, Err(CallError::Connection(_))));
        }
        let result = match result {
            Some(result) => result,
            None => self.exchange_on_new_connection(peer, request).await,
        };
        if let Err(error @ (CallError::Timeout | CallError::Connection(_) | CallError::OtherKey(_))) = &result {
            self.remember(key, address, Link::Failed(Instant::now(), FAILURE_MEMORY, error.clone()));
        }
        result
    }

    async fn exchange_on_new_connection(&self, peer: &PeerContact, request: Request) -> Result<Exchange, CallError> {
        let connection = self.dial(peer.key(), peer.address()).await?;
        self.remember(peer.key(), peer.address(), Link::Open(connection.clone()));
        self.exchange(&connection, Some(peer.index()), request).await
    }

    async fn exchange(&self, connection: &Connection, to: Option<u8>, request: Request) -> Result<Exchange, CallError> {
        let network = self.network;
        let exchange = async {
            let (mut send, receive) = within(RESPONSE_TIMEOUT, connection.open_bi()).await?;
            let envelope = framed(&Envelope { network, to, request });
            within(RESPONSE_TIMEOUT, send.write_chunk(envelope)).await?;
            let mut frames = FrameReader::new(receive, CHUNK_BYTES);
            let response = next_response(&mut frames, RESPONSE_TIMEOUT).await?;
            Ok(Exchange { response, send, frames })
        };
        exchange.await.map_err(|error| match connection.close_reason().as_ref().and_then(CloseCode::from_error) {
            Some(CloseCode::Stranger) => CallError::NotMember,
            _ => error,
        })
    }

    fn remember(&self, key: PublicKey, address: &str, link: Link) {
        let mut links = self.links.lock();
        if links.len() >= MAX_LINKS {
            // A connection that is in use stays open through its streams.
            links.clear();
        }
        links.insert((key, address.to_owned()), link);
    }

    async fn dial(&self, key: PublicKey, address: &str) -> Result<Connection, CallError> {
        let addresses = match self.local.get().filter(|(public, _)| public == address) {
            Some((_, local)) => Ok(vec![*local]),
            None => resolve::resolve(&[address.to_owned()], RESPONSE_TIMEOUT).await,
        };
        let connect = async |address: SocketAddr| {
            let (tls, unexpected_key) = self.identity.client(key, ALPN).map_err(CallError::of)?;
            let mut config = quinn::ClientConfig::new(Arc::new(tls));
            config.transport_config(Arc::new(quic::client_config(TIMEOUTS)));
            let connected = match within(RESPONSE_TIMEOUT, self.sockets.connect(config, address)).await {
                Err(CallError::Timeout) => {
                    Err(self.sockets.send_error(address).map_or(CallError::Timeout, CallError::of))
                }
                connected => connected?.map_err(|error| CallError::of(explain(error))),
            };
            connected.map_err(|error| unexpected_key.get().map_or(error, |key| CallError::OtherKey(*key)))
        };
        let connected = first_to_connect(addresses.map_err(CallError::of)?, &connect).await;
        connected.map_err(|errors| errors.into_iter().next().unwrap_or(CallError::Timeout))
    }
}

fn explain(error: ConnectionError) -> String {
    match error {
        ConnectionError::ConnectionClosed(close)
            if close.error_code == TransportErrorCode::crypto(NO_APPLICATION_PROTOCOL) =>
        {
            "it is not an archive peer, but perhaps a node".to_owned()
        }
        other => other.to_string(),
    }
}

pub(crate) async fn send_chunk(send: &mut SendStream, chunk: Vec<u8>) -> Result<(), CallError> {
    let mut batch = FrameBatch::default();
    batch.push(&chunk.into());
    within(CHUNK_TIMEOUT, batch.write(send)).await
}

async fn next_response(frames: &mut FrameReader<RecvStream>, limit: Duration) -> Result<Response, CallError> {
    match within(limit, frames.next_value()).await? {
        Some(Response::Refused(refusal)) => Err(refusal.into()),
        response => response.ok_or(CallError::Unexpected),
    }
}

pub(crate) async fn within<T, E: Display>(
    limit: Duration,
    work: impl IntoFuture<Output = Result<T, E>>,
) -> Result<T, CallError> {
    let result = timeout(limit, work).await;
    result.map_err(|_| CallError::Timeout)?.map_err(CallError::of)
}
