//! The peer's QUIC server. Every request is authorised against the members in force.

use std::collections::{HashMap, VecDeque};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::{Connection, Incoming, RecvStream, SendStream, VarInt};
use quipu_archive::{MAX_SEGMENT_BYTES, SegmentName};
use quipu_client::protocol::CloseCode;
use quipu_client::transport::close::close;
use quipu_client::transport::frame::{FrameReader, framed};
use quipu_client::transport::quic;
use quipu_client::transport::tls::{TlsIdentity, proven_key};
use quipu_crypto::key::{PublicKey, SecretKey};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::{JoinHandle, spawn_blocking};

use super::store::Uploader;
use super::{PeerError, Shared, accept};
use crate::contact::ContactRecord;
use crate::ledger::Ledger as _;
use crate::protocol::{
    ALPN, CHUNK_BYTES, CHUNK_TIMEOUT, ChordResponse, Description, Envelope, Held, Holding, MAX_READ_BYTES,
    MAX_REQUEST_BYTES, Reason, Refusal, Request, Response, Sender,
};
use crate::transport::{CallError, TIMEOUTS, send_chunk, within};

/// The maximum number of concurrent handshakes.
const MAX_HANDSHAKES: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of connections of one key. A further one replaces the oldest.
const MAX_CONNECTIONS_PER_KEY: usize = 64;
/// The maximum number of concurrent requests on one connection.
const MAX_STREAMS: u32 = 64;
/// How often the sender of an upload is told that the peer is still working.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// The minimum time between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// Limits the rate of a warning that others can cause.
#[derive(Default)]
pub(super) struct WarningLimit(Mutex<Option<Instant>>);

impl WarningLimit {
    fn is_due(&self) -> bool {
        let mut last = self.0.lock();
        last.take_if(|last| last.elapsed() >= WARNING_INTERVAL);
        let is_due = last.is_none();
        last.get_or_insert_with(Instant::now);
        is_due
    }
}

/// The open connections of each key, oldest first.
pub(super) type Connections = Mutex<HashMap<PublicKey, VecDeque<Connection>>>;

/// Binds the socket and starts to serve.
pub(super) fn start(
    shared: &Arc<Shared>,
    key: &SecretKey,
    listen: SocketAddr,
) -> Result<(quinn::Endpoint, JoinHandle<()>), PeerError> {
    let runtime = shared.ring.transport.runtime;
    let _context = runtime.enter();
    let tls = TlsIdentity::new(key).and_then(|identity| identity.server(&[ALPN]));
    let mut config =
        quinn::ServerConfig::with_crypto(Arc::new(tls.map_err(|error| PeerError::Settings(error.to_string()))?));
    config.transport_config(Arc::new(quic::accept_config(TIMEOUTS)));
    let bind = |socket| quinn::Endpoint::new(quic::endpoint(key), Some(config), socket, Arc::new(quinn::TokioRuntime));
    let endpoint = quic::socket(listen).and_then(bind);
    let endpoint = endpoint.map_err(PeerError::io(format!("cannot listen on UDP {listen}")))?;
    let mut local = listen;
    if listen.ip().is_unspecified() {
        // `[::]` accepts IPv4 too.
        local.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    shared.ring.transport.local.get_or_init(|| (shared.own.address().to_owned(), local));
    let accepting = runtime.spawn(accept_connections(Arc::clone(shared), endpoint.clone()));
    Ok((endpoint, accepting))
}

async fn accept_connections(shared: Arc<Shared>, endpoint: quinn::Endpoint) {
    let handshakes = Arc::new(Semaphore::new(MAX_HANDSHAKES));
    while let Some(incoming) = endpoint.accept().await {
        let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else {
            // The caller sends its hello again. After a refusal, the hello's second packet could take a freed permit
            // for a caller that has left.
            incoming.ignore();
            continue;
        };
        if handshakes.available_permits() < MAX_HANDSHAKES / 2 && !incoming.remote_address_validated() {
            // Under load, spoofed packets must not cost a handshake.
            let _ = incoming.retry();
            continue;
        }
        tokio::spawn(serve_connection(Arc::clone(&shared), incoming, permit));
    }
}

async fn serve_connection(shared: Arc<Shared>, incoming: Incoming, permit: OwnedSemaphorePermit) {
    let Ok(connection) = within(HANDSHAKE_TIMEOUT, incoming).await else {
        return;
    };
    drop(permit);
    let Some(key) = proven_key(&connection).filter(|key| is_authorised(&shared, key)) else {
        let key = proven_key(&connection).map(|key| key.to_string());
        let from = connection.remote_address();
        if shared.stranger_warnings.is_due() {
            tracing::warn!(key, %from, "refused a connection from a key that is not in the membership, or is a hosted member's");
        }
        return close(&connection, CloseCode::Stranger);
    };
    if let Some(oldest) = register(&shared.connections, key, &connection) {
        close(&oldest, CloseCode::Replaced);
    }
    connection.set_receive_window(VarInt::from_u32(quic::PEER_WINDOW));
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(MAX_STREAMS));
    while let Ok((send, receive)) = connection.accept_bi().await {
        if !is_authorised(&shared, &key) {
            close(&connection, CloseCode::Stranger);
            break;
        }
        tokio::spawn(serve_request(Arc::clone(&shared), key, send, receive));
    }
    if let Some(of_key) = shared.connections.lock().get_mut(&key) {
        of_key.retain(|other| other.stable_id() != connection.stable_id());
    }
}

/// Closes the connections of the keys that are no longer authorised, which also ends their transfers.
pub(super) fn close_unauthorised(shared: &Shared) {
    let mut all = shared.connections.lock();
    for (_, of_key) in all.extract_if(|key, _| !is_authorised(shared, key)) {
        for connection in &of_key {
            close(connection, CloseCode::Stranger);
        }
    }
}

/// Members and nodes may read and write. Only members may be peers. A hosted member may do neither.
fn is_authorised(shared: &Shared, key: &PublicKey) -> bool {
    let members = shared.ledger.members();
    let membership = members.membership();
    let mut nodes = membership.nodes.iter().chain(&membership.outgoing);
    members.reader(key).is_some() || nodes.any(|node| node.key == *key)
}

/// Adds a connection, and returns the one that must make room for it.
fn register(all: &Connections, key: PublicKey, connection: &Connection) -> Option<Connection> {
    let mut all = all.lock();
    let of_key = all.entry(key).or_default();
    of_key.push_back(connection.clone());
    (of_key.len() > MAX_CONNECTIONS_PER_KEY).then(|| of_key.pop_front())?
}

async fn serve_request(
    shared: Arc<Shared>,
    key: PublicKey,
    mut send: SendStream,
    receive: RecvStream,
) -> Result<(), CallError> {
    let mut frames = FrameReader::new(receive, MAX_REQUEST_BYTES);
    let envelope = within(CHUNK_TIMEOUT, frames.next_value()).await?;
    let Envelope { network, to, request } = envelope.ok_or(CallError::Unexpected)?;
    let response = match request {
        _ if network != shared.ring.network => Response::Refused(Refusal::OtherNetwork(shared.ring.network)),
        _ if to.is_some_and(|index| index != shared.own.index()) => Response::Refused(Refusal::OtherIndex),
        Request::Describe => Response::Description(Box::new(describe(&shared))),
        Request::Chord { from, request } => answer_chord(&shared, key, from, request),
        Request::Holding(first) => Response::Holding(Holding {
            held: shared.store.held(first),
            free_bytes: shared.store.free_bytes(),
            is_leaving: shared.is_leaving,
        }),
        Request::Inventory(from) => Response::Inventory(shared.store.inventory(from)),
        Request::Recheck(first) => {
            if shared.store.held(first).is_some() {
                shared.repairs.request_check(first);
            }
            Response::Done
        }
        Request::Read { copy, start, length } => return send_range(&shared, &mut send, copy, start, length).await,
        Request::Store { name, bytes } => store(shared, key, bytes, name, &mut send, frames).await?,
    };
    respond(&mut send, &response).await
}

async fn respond(send: &mut SendStream, response: &Response) -> Result<(), CallError> {
    within(CHUNK_TIMEOUT, send.write_chunk(framed(response))).await
}

fn describe(shared: &Shared) -> Description {
    let reports = shared.reports.recent().into_iter();
    Description {
        contact: shared.own.record(),
        segment_blocks: shared.length.get(),
        is_alone: shared.overlay.successors().is_empty(),
        is_leaving: shared.is_leaving,
        used_bytes: shared.store.used_bytes(),
        free_bytes: shared.store.free_bytes(),
        reports: reports.map(|damage| (damage.peer.record(), damage.segment, damage.reason)).collect(),
    }
}

fn answer_chord(shared: &Shared, key: PublicKey, from: Option<Sender>, request: quipu_chord::Request) -> Response {
    if let Some(from) = from.as_ref().filter(|from| from.segment_blocks != shared.length.get()) {
        if shared.length_warnings.is_due() {
            let peer = Reason(&from.address);
            let theirs = from.segment_blocks;
            let ours = shared.length;
            tracing::warn!(%peer, theirs, %ours, "refused a peer of a ring with another segment length; if that is \
                the right ring, restart this peer with --join");
        }
        return Response::Refused(Refusal::OtherLength(shared.length.get()));
    }
    let from = from.and_then(|Sender { index, address, .. }| shared.ring.locate(ContactRecord { key, index, address }));
    Response::Chord(Box::new(ChordResponse::new(&shared.overlay.answer(from.as_ref(), request))))
}

async fn send_range(
    shared: &Arc<Shared>,
    send: &mut SendStream,
    held: Held,
    mut start: u64,
    length: u32,
) -> Result<(), CallError> {
    let name = held.name;
    if shared.store.held(name.first) != Some(held) {
        return respond(send, &Response::Refused(Refusal::NotFound)).await;
    }
    let owner = Arc::clone(shared);
    let Ok(Ok(file)) = spawn_blocking(move || owner.store.file(name).map(Arc::new)).await else {
        shared.repairs.request_check(name.first);
        return respond(send, &Response::Refused(Refusal::NotFound)).await;
    };
    respond(send, &Response::Data).await?;
    let end = start.saturating_add(MAX_READ_BYTES.min(length.into())).min(held.bytes);
    while start < end {
        let file = Arc::clone(&file);
        let left = usize::try_from(end.saturating_sub(start));
        let mut chunk = vec![0; left.map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES))];
        let read = spawn_blocking(move || file.read_exact_at(&mut chunk, start).map(|()| chunk)).await;
        let is_truncated = matches!(&read, Ok(Err(error)) if error.kind() == ErrorKind::UnexpectedEof);
        let Ok(Ok(chunk)) = read else {
            shared.repairs.request_check(name.first);
            if !is_truncated {
                // If the stream just ended, the reader would report a damaged copy.
                let _already_closed = send.reset(VarInt::from_u32(0));
            }
            break;
        };
        send_chunk(send, chunk).await?;
        start = start.saturating_add(CHUNK_BYTES as u64);
    }
    Ok(())
}

/// Takes an upload on a blocking thread, and returns the final response.
async fn store(
    shared: Arc<Shared>,
    sender: PublicKey,
    bytes: u64,
    name: SegmentName,
    send: &mut SendStream,
    mut frames: FrameReader<RecvStream>,
) -> Result<Response, CallError> {
    let (ready, is_ready) = oneshot::channel();
    let mut work = spawn_blocking(move || {
        if !name.fits(shared.length) || bytes > MAX_SEGMENT_BYTES {
            return Err(Refusal::Invalid("no segment of this ring has such a range or size".to_owned()));
        }
        if shared.is_leaving {
            return Err(Refusal::Leaving);
        }
        let is_node = shared.ledger.membership().node_by_key(&sender).is_some();
        let Some(upload) = shared.store.begin(name, bytes, Uploader { key: sender, is_node })? else {
            return Ok(());
        };
        let _unless_the_sender_is_gone = ready.send(());
        accept::receive(&shared, upload, bytes, &mut frames)
            .inspect(|()| tracing::debug!(%name, bytes, "stored a segment"))
    });
    if is_ready.await.is_ok() {
        respond(send, &Response::Ready).await?;
    }
    let outcome = loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut work).await {
            Ok(outcome) => break outcome.unwrap_or_else(|error| Err(Refusal::Failed(error.to_string()))),
            Err(_still_working) => respond(send, &Response::Working).await?,
        }
    };
    if let Some(reason) = outcome.as_ref().err().filter(|refusal| **refusal != Refusal::Busy) {
        tracing::warn!(%name, %sender, %reason, "refused a segment");
    }
    Ok(outcome.map_or_else(Response::Refused, |()| Response::Done))
}
