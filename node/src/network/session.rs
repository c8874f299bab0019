//! The life cycle of a peer session, which is the same on the dialling and the accepting side.
//!
//! Each side opens two unidirectional streams, control and then log, and starts each with a preamble. The session is up
//! once the peer's first preamble has been read, because the TLS handshake alone does not show that the peer has
//! authorised this node. Frames of a stream are reported in order, and never after the session's `Down`. A full event
//! queue applies backpressure to the streams.
//!
//! From `quipu-peer/2` on, the session is up only once the peer's level has been read too.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quinn::{ConnectionError, RecvStream, SendStream};
use quipu_client::protocol::CloseCode;
use quipu_client::transport::close::close;
use quipu_client::transport::frame::{FrameBatch, FrameError, FrameReader, framed};
use quipu_client::transport::tls::negotiated_protocol;
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::Level;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::bulk::{self, BulkConnection};
use super::context::NetworkContext;
use super::peers::{PeerSession, SessionGuard, SessionTag};
use super::send_queue::SendQueue;
use super::{InboundEvent, InboundKind, PeerAddress};
use crate::diagnostics::peer_names;
use crate::protocol::any_frame::{AnyFrame, Versions};
use crate::protocol::peer::{MAX_PEER_FRAME_BYTES, PEER_VERSION, Preamble};
use crate::protocol::peer_extension::PEER_ALPN_2;
use crate::protocol::peer_v3::{PEER_ALPN_3, PeerFrameV3};

/// Maximum size of a preamble, in bytes.
pub(crate) const MAX_PREAMBLE_BYTES: usize = 64;
/// The TLS exporter label for the session tag.
const TAG_LABEL: &[u8] = b"quipu session";
/// How long a `Down` event may wait for space in the event queue once the network is closing.
const DOWN_EVENT_TIMEOUT: Duration = Duration::from_millis(200);

/// The code with which to close a connection. `None` if the other side has disconnected or closed it already.
pub(crate) type CloseWith = Option<CloseCode>;

/// The peer at the other end of a session.
pub(crate) struct RemotePeer {
    pub(crate) slot: Slot,
    pub(crate) key: PublicKey,
    /// The address that this node dialled, or `None` if the peer dialled.
    pub(crate) dialled: Option<PeerAddress>,
    /// For the log: the route of its tunnel, or "incoming". `None` over UDP.
    pub(crate) tunnel: Option<String>,
}

/// This node's two outgoing streams, and the peer's first stream with its preamble consumed.
struct SessionStreams {
    control: SendStream,
    log: SendStream,
    first: FrameReader<RecvStream>,
    /// The highest protocol level that the peer implements.
    level: Level,
}

/// Runs a session on an authenticated connection until it ends. Returns whether the session came up.
pub(crate) async fn run(context: &Arc<NetworkContext>, peer: RemotePeer, connection: quinn::Connection) -> bool {
    let opened = timeout(context.settings.handshake_timeout, open(context, peer.slot, &connection)).await;
    let streams = match opened {
        Ok(Ok(streams)) => streams,
        Ok(Err(close_with)) => {
            if let Some(code) = close_with {
                close(&connection, code);
            }
            return false;
        }
        Err(_) => {
            close(&connection, CloseCode::Protocol);
            return false;
        }
    };
    let mut tag = SessionTag::default();
    if connection.export_keying_material(&mut tag, TAG_LABEL, b"").is_err() {
        close(&connection, CloseCode::Protocol);
        return false;
    }
    let (bulk_sender, bulk_connections) = mpsc::channel(1);
    let registered = context.peers.register(peer.slot, streams.level, tag, connection.clone(), bulk_sender);
    let Some((guard, replaced)) = registered else {
        return false;
    };
    if let Some(replaced) = replaced {
        close(&replaced.connection, CloseCode::Replaced);
        replaced.ended().await;
    }
    report_and_drive(context, &peer, &guard, streams, bulk_connections).await;
    true
}

/// Reports `Up`, runs the session, and reports `Down`.
async fn report_and_drive(
    context: &Arc<NetworkContext>,
    peer: &RemotePeer,
    guard: &SessionGuard,
    streams: SessionStreams,
    bulk_connections: mpsc::Receiver<BulkConnection>,
) {
    let slot = peer.slot;
    let session = &guard.session;
    let id = session.id;
    let up = InboundEvent { peer: slot, session: id, kind: InboundKind::Up };
    tokio::select! {
        sent = context.events.send(up, 0) => if !sent {
            close(&session.connection, CloseCode::Stopping);
            return;
        },
        code = context.closed() => {
            close(&session.connection, code);
            return;
        }
    }
    tracing::info!(peer = %slot, session = id.0, from = %session.connection.remote_address(),
        protocol_level = session.level.0, peer_name = peer_names::get(slot), tunnel = peer.tunnel, "peer is up");
    let close_with = drive(context, peer, session, streams, bulk_connections).await;
    let reason = match session.connection.close_reason() {
        Some(ConnectionError::TimedOut) if peer.tunnel.is_some() => {
            "timed out, or its TCP connection has ended".to_owned()
        }
        reason => reason.map_or_else(|| "open".to_owned(), |reason| reason.to_string()),
    };
    tracing::info!(peer = %slot, session = id.0, reason, code = ?close_with, peer_name = peer_names::get(slot),
        "peer is down");
    guard.unregister();
    let down = context.events.send(InboundEvent { peer: slot, session: id, kind: InboundKind::Down }, 0);
    tokio::pin!(down);
    tokio::select! {
        _ = &mut down => {}
        _ = context.closed() => {
            // The receiver of the events may itself be waiting for the network to close, so do not wait forever.
            let _ = timeout(DOWN_EVENT_TIMEOUT, down).await;
        }
    }
}

/// Opens this side's streams and reads the other side's first preamble and its level.
async fn open(
    context: &NetworkContext,
    slot: Slot,
    connection: &quinn::Connection,
) -> Result<SessionStreams, CloseWith> {
    let reports_level = matches!(negotiated_protocol(connection).as_deref(), Some(PEER_ALPN_2 | PEER_ALPN_3));
    // Refuse before the preamble, so that a released node does not take the session for established.
    if !reports_level && !context.peers.admit(slot, Level::INITIAL, connection) {
        return Err(None);
    }
    let preamble = framed(&preamble(context, slot));
    let mut greeting = preamble.to_vec();
    if reports_level {
        greeting.extend_from_slice(&framed(&Level::HIGHEST));
    }
    let control = open_stream(connection, &greeting.into()).await.ok_or(None)?;
    // This fails only if the stream is closed, which the next write detects.
    let _ = control.set_priority(1);
    let log = open_stream(connection, &preamble).await.ok_or(None)?;
    let first = connection.accept_uni().await.map_err(|_| None)?;
    let mut first = accept(context, slot, first).await?;
    let level = if reports_level {
        let level = first.next_value().await.map_err(|error| close_code_for(&error))?;
        level.ok_or(Some(CloseCode::Protocol))?
    } else {
        Level::INITIAL
    };
    Ok(SessionStreams { control, log, first, level })
}

/// The preamble that this node sends at the start of every stream to the peer `to`.
pub(crate) fn preamble(context: &NetworkContext, to: Slot) -> Preamble {
    Preamble { version: PEER_VERSION, network: context.settings.network, from: context.settings.slot, to }
}

/// Opens a stream and writes its first bytes.
pub(crate) async fn open_stream(connection: &quinn::Connection, first: &Bytes) -> Option<SendStream> {
    let mut stream = connection.open_uni().await.ok()?;
    stream.write_all(first).await.ok()?;
    Some(stream)
}

/// Reads the preamble of an incoming stream, and checks its version, network and slots.
pub(crate) async fn accept(
    context: &NetworkContext,
    from: Slot,
    stream: RecvStream,
) -> Result<FrameReader<RecvStream>, CloseWith> {
    let mut reader = FrameReader::new(stream, MAX_PREAMBLE_BYTES);
    let expected = Preamble { from, to: context.settings.slot, ..preamble(context, from) };
    match reader.next_value::<Preamble>().await {
        Ok(Some(given)) if given == expected => Ok(reader),
        Ok(Some(given)) => {
            tracing::warn!(peer = %from, ?given, ?expected, peer_name = peer_names::get(from),
                "peer sent the wrong version, network or slot");
            Err(Some(CloseCode::Protocol))
        }
        Ok(None) => Err(Some(CloseCode::Protocol)),
        Err(error) => Err(close_code_for(&error)),
    }
}

/// The close code for a failed read.
pub(crate) fn close_code_for(error: &FrameError) -> CloseWith {
    error.is_protocol_violation().then_some(CloseCode::Protocol)
}

/// Sends and receives frames until the session ends. All of the session's tasks have stopped when this returns.
async fn drive(
    context: &Arc<NetworkContext>,
    peer: &RemotePeer,
    session: &Arc<PeerSession>,
    streams: SessionStreams,
    mut bulk_connections: mpsc::Receiver<BulkConnection>,
) -> CloseWith {
    let mut main_tasks = JoinSet::new();
    let SessionStreams { control, log, first, .. } = streams;
    let writer_session = Arc::clone(session);
    main_tasks.spawn(async move { write(control, &writer_session.control).await });
    let writer_session = Arc::clone(session);
    main_tasks.spawn(async move { write(log, &writer_session.log).await });
    main_tasks.spawn(read(Arc::clone(context), Arc::clone(session), first));
    main_tasks.spawn(read_log_stream(Arc::clone(context), Arc::clone(session)));
    if let Some(address) = peer.dialled.clone() {
        main_tasks.spawn(bulk::maintain(Arc::clone(context), Arc::clone(session), address));
    }
    let mut active_bulk = ActiveBulk::default();
    let close_with = loop {
        tokio::select! {
            Some(result) = main_tasks.join_next() => break result.unwrap_or(None),
            Some(connection) = bulk_connections.recv() => active_bulk.replace(context, session, connection).await,
            Some(result) = active_bulk.tasks.join_next(), if !active_bulk.tasks.is_empty() => {
                active_bulk.stop(result.unwrap_or(None).unwrap_or(CloseCode::Replaced)).await;
            }
            () = context.wait_while(|directory| directory.slot_of(&peer.key) == Some(peer.slot)) => {
                break Some(CloseCode::Stranger);
            }
            code = context.closed() => break Some(code),
        }
    };
    // Close first: the tasks finish their streams as they stop, which the peer would take for a protocol violation.
    if let Some(code) = close_with {
        close(&session.connection, code);
    }
    main_tasks.shutdown().await;
    active_bulk.stop(close_with.unwrap_or(CloseCode::Replaced)).await;
    close_with
}

/// The bulk connection in use, if there is one.
#[derive(Default)]
struct ActiveBulk {
    connection: Option<quinn::Connection>,
    tasks: JoinSet<CloseWith>,
}

impl ActiveBulk {
    async fn replace(&mut self, context: &Arc<NetworkContext>, session: &Arc<PeerSession>, new_bulk: BulkConnection) {
        self.stop(CloseCode::Replaced).await;
        let BulkConnection { connection, stream, reader } = new_bulk;
        session.use_bulk(connection.clone());
        self.connection = Some(connection);
        let writer_session = Arc::clone(session);
        self.tasks.spawn(async move { write(stream, &writer_session.bulk).await });
        self.tasks.spawn(read(Arc::clone(context), Arc::clone(session), reader));
    }

    async fn stop(&mut self, code: CloseCode) {
        if let Some(connection) = self.connection.take() {
            close(&connection, code);
        }
        self.tasks.shutdown().await;
    }
}

/// Writes queued frames until the stream is closed.
async fn write(mut stream: SendStream, queue: &SendQueue) -> CloseWith {
    let mut batch = FrameBatch::default();
    loop {
        let frames = tokio::select! {
            frames = queue.take() => frames,
            _ = stream.stopped() => return None,
        };
        for frame in &frames {
            batch.push(frame);
        }
        if batch.write(&mut stream).await.is_err() {
            return None;
        }
    }
}

/// Accepts and reads the peer's second stream, which carries the log.
async fn read_log_stream(context: Arc<NetworkContext>, session: Arc<PeerSession>) -> CloseWith {
    let stream = session.connection.accept_uni().await.ok()?;
    match accept(&context, session.slot, stream).await {
        Ok(reader) => read(context, session, reader).await,
        Err(close_with) => close_with,
    }
}

/// Reports the frames of one stream until it ends.
async fn read(
    context: Arc<NetworkContext>,
    session: Arc<PeerSession>,
    mut reader: FrameReader<RecvStream>,
) -> CloseWith {
    reader.set_cap(MAX_PEER_FRAME_BYTES);
    let versions = Versions { has_v2: session.level > Level::INITIAL, has_v3: session.has_v3 };
    loop {
        let bytes = match reader.next().await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Some(CloseCode::Protocol),
            Err(error) => return close_code_for(&error),
        };
        match AnyFrame::decode(&bytes, versions) {
            Ok(AnyFrame::V3(PeerFrameV3::Links(table))) => {
                session.link.lock().set_report(table, Instant::now());
                // No quota applies to a link report, so a flood of them must not keep the runtime's thread.
                tokio::task::yield_now().await;
            }
            Ok(frame) => {
                let event = InboundEvent::frame(session.slot, session.id, frame);
                context.events.send(event, bytes.len()).await.then_some(())?;
            }
            Err(error) => {
                tracing::warn!(peer = %session.slot, %error, peer_name = peer_names::get(session.slot),
                    "peer sent a malformed frame");
                return Some(CloseCode::Protocol);
            }
        }
    }
}
