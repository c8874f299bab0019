//! The table of peer sessions, with each session's connection and send queues.
//!
//! Each slot has at most one session, and session ids only increase. A new connection replaces the peer's previous one,
//! because a peer dials only when it has no connection. No session is below the level of the [`Fence`].

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_client::protocol::CloseCode;
use quipu_client::transport::close::close;
use quipu_client::transport::tls::{negotiated_protocol, proven_key};
use quipu_consensus::input::SessionId;
use quipu_consensus::output::StreamClass;
use quipu_crypto::id::Slot;
use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::Level;
use tokio::sync::{mpsc, watch};

use super::backlog::{Backlog, ByteTotals, transmitted};
use super::bulk::BulkConnection;
use super::fence::Fence;
use super::inbound::QuotaSender;
use super::reachability::{LinkState, ReachablePeer};
use super::send_queue::SendQueue;
use crate::protocol::peer::MAX_PEER_FRAME_BYTES;
use crate::protocol::peer_v3::{PEER_ALPN_3, PeerFrameV3};

/// Capacity of a session's control queue, in bytes.
const CONTROL_QUEUE: usize = 16 * 1024 * 1024;
/// Capacity of a session's log queue, in bytes.
const LOG_QUEUE: usize = 32 * 1024 * 1024;
/// Capacity of a session's bulk queue, in bytes.
const BULK_QUEUE: usize = 16 * 1024 * 1024;

const _: () = assert!(CONTROL_QUEUE > 2 * MAX_PEER_FRAME_BYTES);
const _: () = assert!(BULK_QUEUE > 2 * MAX_PEER_FRAME_BYTES);

/// A secret session identifier that only the two peers know, exported from the TLS connection's keys.
pub(crate) type SessionTag = [u8; 32];

/// A session with a peer: its current connection and its send queues.
#[derive(Debug)]
pub(crate) struct PeerSession {
    pub(crate) slot: Slot,
    pub(crate) id: SessionId,
    pub(crate) tag: SessionTag,
    /// The highest protocol level that the peer implements.
    pub(crate) level: Level,
    /// Whether the peer can decode a [`PeerFrameV3`].
    pub(crate) has_v3: bool,
    pub(crate) connection: quinn::Connection,
    pub(crate) control: SendQueue,
    pub(crate) log: SendQueue,
    pub(crate) bulk: SendQueue,
    /// Passes a new bulk connection, dialled or accepted, to the session's task.
    pub(crate) bulk_connections: mpsc::Sender<BulkConnection>,
    pub(super) link: Mutex<LinkState>,
    /// The total size of all frames queued so far, in bytes.
    queued: AtomicU64,
    /// The backlog estimate, and the bulk connection whose traffic counts towards it.
    backlog: Mutex<(Backlog, Option<quinn::Connection>)>,
    /// Becomes true after the session's `Down` has been reported.
    ended: watch::Sender<bool>,
}

impl PeerSession {
    /// Waits until the session's `Down` has been reported.
    pub(crate) async fn ended(&self) {
        // The sender lives in `self`, so this cannot fail.
        let _ = self.ended.subscribe().wait_for(|ended| *ended).await;
    }

    /// Records the session's new bulk connection for the backlog estimate.
    pub(crate) fn use_bulk(&self, bulk: quinn::Connection) {
        let mut backlog = self.backlog.lock();
        if backlog.1.is_some() {
            backlog.0.reset(self.totals(Some(&bulk)));
        }
        backlog.1 = Some(bulk);
    }

    fn totals(&self, bulk: Option<&quinn::Connection>) -> ByteTotals {
        ByteTotals {
            queued: self.queued.load(Ordering::Relaxed),
            transmitted: transmitted(&self.connection).saturating_add(bulk.map_or(0, transmitted)),
        }
    }

    fn is_busy(&self, now: Instant) -> bool {
        let (backlog, bulk) = &mut *self.backlog.lock();
        backlog.sample(self.totals(bulk.as_ref()), self.connection.rtt(), now)
    }

    fn as_reachable(&self, now: Instant) -> Option<ReachablePeer> {
        let acknowledgements = self.connection.stats().frame_rx.acks;
        let mut link = self.link.lock();
        link.is_working(acknowledgements, now).then(|| ReachablePeer {
            slot: self.slot,
            session: self.id,
            report: self.has_v3.then(|| link.report(now)),
        })
    }

    fn stats(&self) -> SessionStats {
        let quic = self.connection.stats();
        let queued_bytes = [&self.control, &self.log, &self.bulk].map(SendQueue::queued_bytes).into_iter();
        let queued_bytes = queued_bytes.fold(0_usize, usize::saturating_add);
        SessionStats {
            slot: self.slot,
            round_trip: quic.path.rtt,
            sent_packets: quic.path.sent_packets,
            lost_packets: quic.path.lost_packets,
            sent_bytes: quic.udp_tx.bytes,
            received_bytes: quic.udp_rx.bytes,
            waiting_bytes: u64::try_from(queued_bytes).unwrap_or(u64::MAX),
        }
    }

    fn queue(&self, class: StreamClass) -> &SendQueue {
        match class {
            StreamClass::Control => &self.control,
            StreamClass::Log => &self.log,
            StreamClass::Bulk => &self.bulk,
        }
    }
}

/// A handle for sending frames to peers. Cheap to clone, and usable from any thread.
#[derive(Clone, Debug)]
pub struct Peers(Arc<Mutex<Sessions>>);

#[derive(Debug)]
struct Sessions {
    current: HashMap<Slot, Arc<PeerSession>>,
    last: SessionId,
    fence: Fence,
    released_loop: Option<Arc<QuotaSender>>,
}

impl Peers {
    /// Creates an empty table. Session ids start at the Unix time in microseconds, so that they differ between runs in
    /// the logs. Peers below the level `required` are refused.
    pub(crate) fn new(required: Level) -> Self {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Self(Arc::new(Mutex::new(Sessions {
            current: HashMap::new(),
            last: SessionId(u64::try_from(since.as_micros()).unwrap_or_default()),
            fence: Fence::new(required),
            released_loop: None,
        })))
    }

    /// Raises or lowers the level that peers must implement. Once this returns, the sessions below it are closed, and
    /// no frame can be queued on them.
    pub(crate) fn require_level(&self, required: Level) {
        let Sessions { current, fence, .. } = &mut *self.0.lock();
        if fence.required() == required {
            return;
        }
        *fence = Fence::new(required);
        current.retain(|slot, session| {
            if let Some(bulk) = &session.backlog.lock().1 {
                fence.admit(*slot, session.level, bulk);
            }
            fence.admit(*slot, session.level, &session.connection)
        });
    }

    /// Ends the sessions that were authenticated with one of `keys`. Once this returns, no frame is sent on them.
    pub(crate) fn disconnect(&self, keys: &[PublicKey]) {
        self.0.lock().current.retain(|_, session| {
            let is_ended = proven_key(&session.connection).is_some_and(|key| keys.contains(&key));
            if is_ended {
                close(&session.connection, CloseCode::Stranger);
            }
            !is_ended
        });
    }

    /// Whether a peer that implements `level` may connect. If not, closes `connection` with the reason.
    pub(super) fn admit(&self, slot: Slot, level: Level, connection: &quinn::Connection) -> bool {
        self.0.lock().fence.admit(slot, level, connection)
    }

    /// The level that the peer has reported on this session, unless the session has ended.
    pub(crate) fn level(&self, slot: Slot, session: SessionId) -> Option<Level> {
        let sessions = self.0.lock();
        let current = sessions.current.get(&slot)?;
        (current.id == session).then_some(current.level)
    }

    /// The level of every connected peer, ordered by slot.
    pub(crate) fn levels(&self) -> Vec<(Slot, Level)> {
        let sessions = self.0.lock();
        let levels = sessions.current.values().map(|session| (session.slot, session.level));
        let mut levels: Vec<_> = levels.collect();
        levels.sort_unstable();
        levels
    }

    /// Only for `compat`: sets the receiver of the frames that the queue of `Network::start` cannot carry. The
    /// released event loop knows the network only by this handle.
    pub(crate) fn set_released_loop(&self, receiver: QuotaSender) {
        self.0.lock().released_loop = Some(Arc::new(receiver));
    }

    pub(super) fn released_loop(&self) -> Option<Arc<QuotaSender>> {
        self.0.lock().released_loop.clone()
    }

    /// Queues an encoded frame ([`crate::protocol::peer::encode_frame`]) on a session. Never blocks.
    ///
    /// Returns false and drops the frame if the session has ended, the queue for `class` is full, the frame is too
    /// long, or it needs a later version of the protocol than the peer has. True does not guarantee delivery: the
    /// session may end, and frames of [`StreamClass::Bulk`] may also be lost within a session.
    #[must_use]
    pub fn send(&self, to: Slot, session: SessionId, class: StreamClass, frame: Bytes) -> bool {
        if frame.len() > MAX_PEER_FRAME_BYTES {
            return false;
        }
        let current = self.0.lock().current.get(&to).cloned();
        // An older peer would close the connection.
        let current = current.filter(|current| current.has_v3 || !PeerFrameV3::is_marked(&frame));
        let length = u64::try_from(frame.len()).unwrap_or(u64::MAX);
        let queued = current.filter(|current| current.id == session && current.queue(class).push(frame));
        queued.map(|current| current.queued.fetch_add(length, Ordering::Relaxed)).is_some()
    }

    /// The peers whose links are transmitting a backlog. Call it once every [`super::backlog::SAMPLE_INTERVAL`].
    pub(crate) fn busy(&self, now: Instant) -> Vec<Slot> {
        let sessions: Vec<_> = self.0.lock().current.values().cloned().collect();
        let busy = sessions.iter().filter(|session| session.is_busy(now));
        busy.map(|session| session.slot).collect()
    }

    /// The peers whose links work in both directions, ordered by slot. Call it several times a second.
    pub(super) fn reachable(&self, now: Instant) -> Vec<ReachablePeer> {
        let sessions: Vec<_> = self.0.lock().current.values().cloned().collect();
        let mut peers: Vec<_> = sessions.iter().filter_map(|session| session.as_reachable(now)).collect();
        peers.sort_unstable_by_key(|peer| peer.slot);
        peers
    }

    /// Registers a connection as the peer's session. Also returns the session that it replaces, which the caller must
    /// close and wait for. Returns `None` and closes the connection if `level` is too low.
    pub(crate) fn register(
        &self,
        slot: Slot,
        level: Level,
        tag: SessionTag,
        connection: quinn::Connection,
        bulk_connections: mpsc::Sender<BulkConnection>,
    ) -> Option<(SessionGuard, Option<Arc<PeerSession>>)> {
        let mut sessions = self.0.lock();
        if !sessions.fence.admit(slot, level, &connection) {
            return None;
        }
        sessions.last = SessionId(sessions.last.0.saturating_add(1));
        let session = Arc::new(PeerSession {
            slot,
            id: sessions.last,
            tag,
            level,
            has_v3: negotiated_protocol(&connection).as_deref() == Some(PEER_ALPN_3),
            connection,
            control: SendQueue::new(CONTROL_QUEUE),
            log: SendQueue::new(LOG_QUEUE),
            bulk: SendQueue::new(BULK_QUEUE),
            bulk_connections,
            link: Mutex::new(LinkState::new(Instant::now())),
            queued: AtomicU64::new(0),
            backlog: Mutex::default(),
            ended: watch::Sender::new(false),
        });
        let replaced = sessions.current.insert(slot, Arc::clone(&session));
        let guard = SessionGuard { peers: self.clone(), session };
        Some((guard, replaced))
    }

    /// The session to which a bulk connection belongs.
    pub(crate) fn find(&self, slot: Slot, tag: &SessionTag) -> Option<Arc<PeerSession>> {
        let session = self.0.lock().current.get(&slot).cloned()?;
        (session.tag == *tag).then_some(session)
    }

    fn unregister(&self, session: &PeerSession) {
        let mut sessions = self.0.lock();
        if sessions.current.get(&session.slot).is_some_and(|current| current.id == session.id) {
            sessions.current.remove(&session.slot);
        }
    }
}

/// Statistics of a session's main connection and send queues. The counters start at zero with each session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionStats {
    /// The peer's slot.
    pub slot: Slot,
    /// The estimated round-trip time.
    pub round_trip: Duration,
    /// The number of packets sent.
    pub sent_packets: u64,
    /// The number of sent packets that were lost.
    pub lost_packets: u64,
    /// Bytes sent, excluding UDP and IP headers.
    pub sent_bytes: u64,
    /// Bytes received, excluding UDP and IP headers.
    pub received_bytes: u64,
    /// Bytes in the send queues.
    pub waiting_bytes: u64,
}

impl Peers {
    /// The statistics of all sessions, ordered by slot.
    #[must_use]
    pub fn load(&self) -> Vec<SessionStats> {
        let sessions: Vec<_> = self.0.lock().current.values().cloned().collect();
        let mut all_stats: Vec<SessionStats> = sessions.iter().map(|session| session.stats()).collect();
        all_stats.sort_unstable_by_key(|session| session.slot);
        all_stats
    }
}

/// A guard for a registered session. Dropping it unregisters the session and marks it as ended.
pub(crate) struct SessionGuard {
    peers: Peers,
    pub(crate) session: Arc<PeerSession>,
}

impl SessionGuard {
    /// Unregisters the session, so that no more frames can be queued on it.
    pub(crate) fn unregister(&self) {
        self.peers.unregister(&self.session);
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        self.unregister();
        self.session.ended.send_replace(true);
    }
}
