//! The life cycle of a peer session, which is the same on the dialling and the accepting side.
//!
//! Each side opens two unidirectional streams, control and then log, and starts each with a preamble. The session is up
//! once the peer's first preamble has been read, because the TLS handshake alone does not show that the peer has
//! authorised this node. Frames of a stream are reported in order, and never after the session's `Down`. A full event
//! queue applies backpressure to the streams.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quinn::{RecvStream, SendStream};
use quipu_client::protocol::CloseCode;
use quipu_client::transport::close::close;
use quipu_client::transport::frame::{FrameBatch, FrameError, FrameReader, framed};
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::bulk::{self, BulkConnection};
use super::context::NetworkContext;
use super::peers::{PeerSession, SessionGuard, SessionTag};
use super::send_queue::SendQueue;
use super::{PeerAddress, PeerEvent};
use crate::protocol::peer::{MAX_PEER_FRAME_BYTES, PEER_VERSION, Preamble, decode_frame};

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
}

/// This node's two outgoing streams, and the peer's first stream with its preamble consumed.
struct SessionStreams {
    control: SendStream,
    log: SendStream,
    first: FrameReader<RecvStream>,
}

/// Runs a session on an authenticated connection until it ends. Returns whether the session came up.
pub(crate) async fn run(shared: &Arc<NetworkContext>, peer: RemotePeer, connection: quinn::Connection) -> bool {
    let opened = timeout(shared.settings.handshake_timeout, open(shared, peer.slot, &connection)).await;
    let streams = match opened {
        Ok(Ok(streams)) => streams,
        Ok(Err(end)) => {
            if let Some(code) = end {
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
    let (lanes, lane) = mpsc::channel(1);
    let (entered, replaced) = shared.peers.register(peer.slot, tag, connection.clone(), lanes);
    if let Some(replaced) = replaced {
        close(&replaced.connection, CloseCode::Replaced);
        replaced.ended().await;
    }
    report_and_drive(shared, &peer, &entered, streams, lane).await;
    true
}

/// Reports `Up`, runs the session, and reports `Down`.
async fn report_and_drive(
    shared: &Arc<NetworkContext>,
    peer: &RemotePeer,
    entered: &SessionGuard,
    streams: SessionStreams,
    lanes: mpsc::Receiver<BulkConnection>,
) {
    let (slot, session) = (peer.slot, &entered.session);
    let id = session.id;
    let up = PeerEvent::Up { slot, session: id };
    tokio::select! {
        sent = shared.events.send(up) => if sent.is_err() {
            close(&session.connection, CloseCode::Stopping);
            return;
        },
        code = shared.closed() => {
            close(&session.connection, code);
            return;
        }
    }
    tracing::info!(peer = %slot, session = id.0, from = %session.connection.remote_address(), "peer is up");
    let end = drive(shared, peer, session, streams, lanes).await;
    if let Some(code) = end {
        close(&session.connection, code);
    }
    let reason = session.connection.close_reason();
    let reason = reason.map_or_else(|| "open".to_owned(), |reason| reason.to_string());
    tracing::info!(peer = %slot, session = id.0, reason, code = ?end, "peer is down");
    entered.unregister();
    let down = shared.events.send(PeerEvent::Down { slot, session: id });
    tokio::pin!(down);
    tokio::select! {
        _ = &mut down => {}
        _ = shared.closed() => {
            // The receiver of the events may itself be waiting for the network to close, so do not wait forever.
            let _ = timeout(DOWN_EVENT_TIMEOUT, down).await;
        }
    }
}

/// Opens this side's streams and reads the other side's first preamble.
async fn open(
    shared: &NetworkContext,
    slot: Slot,
    connection: &quinn::Connection,
) -> Result<SessionStreams, CloseWith> {
    let preamble = framed(&preamble(shared, slot));
    let control = open_stream(connection, &preamble).await.ok_or(None)?;
    // This fails only if the stream is closed, which the next write detects.
    let _ = control.set_priority(1);
    let log = open_stream(connection, &preamble).await.ok_or(None)?;
    let first = connection.accept_uni().await.map_err(|_| None)?;
    let first = accept(shared, slot, first).await?;
    Ok(SessionStreams { control, log, first })
}

/// The preamble that this node sends at the start of every stream to the peer `to`.
pub(crate) fn preamble(shared: &NetworkContext, to: Slot) -> Preamble {
    Preamble {
        version: PEER_VERSION,
        network: shared.settings.network,
        from: shared.settings.slot,
        to,
    }
}

/// Opens a stream and writes its first bytes.
pub(crate) async fn open_stream(connection: &quinn::Connection, first: &Bytes) -> Option<SendStream> {
    let mut stream = connection.open_uni().await.ok()?;
    stream.write_all(first).await.ok()?;
    Some(stream)
}

/// Reads the preamble of an incoming stream, and checks its version, network and slots.
pub(crate) async fn accept(
    shared: &NetworkContext,
    from: Slot,
    stream: RecvStream,
) -> Result<FrameReader<RecvStream>, CloseWith> {
    let mut reader = FrameReader::new(stream, MAX_PREAMBLE_BYTES);
    let expected = Preamble {
        from,
        to: shared.settings.slot,
        ..preamble(shared, from)
    };
    match reader.next_value::<Preamble>().await {
        Ok(Some(given)) if given == expected => Ok(reader),
        Ok(Some(given)) => {
            tracing::warn!(peer = %from, ?given, ?expected, "peer sent the wrong version, network or slot");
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
    shared: &Arc<NetworkContext>,
    peer: &RemotePeer,
    session: &Arc<PeerSession>,
    streams: SessionStreams,
    mut lanes: mpsc::Receiver<BulkConnection>,
) -> CloseWith {
    let mut main = JoinSet::new();
    let SessionStreams { control, log, first } = streams;
    let writing = Arc::clone(session);
    main.spawn(async move { write(control, &writing.control).await });
    let writing = Arc::clone(session);
    main.spawn(async move { write(log, &writing.log).await });
    main.spawn(read(Arc::clone(shared), Arc::clone(session), first));
    main.spawn(read_log_stream(Arc::clone(shared), Arc::clone(session)));
    if let Some(address) = peer.dialled.clone() {
        main.spawn(bulk::maintain(Arc::clone(shared), Arc::clone(session), address));
    }
    let mut second = ActiveBulk::default();
    let end = loop {
        tokio::select! {
            Some(ended) = main.join_next() => break ended.unwrap_or(None),
            Some(lane) = lanes.recv() => second.replace(shared, session, lane).await,
            Some(ended) = second.tasks.join_next(), if !second.tasks.is_empty() => {
                second.stop(ended.unwrap_or(None).unwrap_or(CloseCode::Replaced)).await;
            }
            () = shared.wait_while(|directory| directory.slot_of(&peer.key) == Some(peer.slot)) => {
                break Some(CloseCode::Stranger);
            }
            code = shared.closed() => break Some(code),
        }
    };
    main.shutdown().await;
    second.stop(end.unwrap_or(CloseCode::Replaced)).await;
    end
}

/// The bulk connection in use, if there is one.
#[derive(Default)]
struct ActiveBulk {
    connection: Option<quinn::Connection>,
    tasks: JoinSet<CloseWith>,
}

impl ActiveBulk {
    async fn replace(&mut self, shared: &Arc<NetworkContext>, session: &Arc<PeerSession>, lane: BulkConnection) {
        self.stop(CloseCode::Replaced).await;
        let BulkConnection {
            connection,
            stream,
            reader,
        } = lane;
        session.use_bulk(connection.clone());
        self.connection = Some(connection);
        let writing = Arc::clone(session);
        self.tasks.spawn(async move { write(stream, &writing.bulk).await });
        self.tasks.spawn(read(Arc::clone(shared), Arc::clone(session), reader));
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
async fn read_log_stream(shared: Arc<NetworkContext>, session: Arc<PeerSession>) -> CloseWith {
    let stream = session.connection.accept_uni().await.ok()?;
    match accept(&shared, session.slot, stream).await {
        Ok(reader) => read(shared, session, reader).await,
        Err(end) => end,
    }
}

/// Reports the frames of one stream until it ends.
async fn read(
    shared: Arc<NetworkContext>,
    session: Arc<PeerSession>,
    mut reader: FrameReader<RecvStream>,
) -> CloseWith {
    reader.set_cap(MAX_PEER_FRAME_BYTES);
    loop {
        let bytes = match reader.next().await {
            Ok(Some(bytes)) => bytes,
            Ok(None) => return Some(CloseCode::Protocol),
            Err(error) => return close_code_for(&error),
        };
        let frame = match decode_frame(&bytes) {
            Ok(frame) => frame,
            Err(error) => {
                tracing::warn!(peer = %session.slot, %error, "peer sent a malformed frame");
                return Some(CloseCode::Protocol);
            }
        };
        let event = PeerEvent::Frame {
            from: session.slot,
            session: session.id,
            frame: Box::new(frame),
            since: Instant::now(),
        };
        shared.events.send(event).await.ok()?;
    }
}
