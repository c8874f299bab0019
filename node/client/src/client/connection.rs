//! One multiplexed QUIC connection to a node. Requests share one stream, and responses arrive in any order.
//!
//! Invariants:
//! - Every pending request gets a response or learns that the connection is closed.
//! - At most [`MAX_IN_FLIGHT`] requests are in flight, apart from status requests. [`OverloadPolicy`] decides what
//!   happens to further ones.
//!
//! A connection has three tasks, however many requests it carries: a writer, a reader and a liveness monitor. The
//! monitor is needed because a dead machine does not close its connections; it only stops acknowledging packets.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quinn::{RecvStream, SendStream};
use quipu_crypto::id::{NetworkId, Term};
use quipu_ledger::codec;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::shared_attempt::SharedAttempt;
use crate::protocol::{CloseCode, MAX_PENDING_REQUESTS, MAX_RESPONSE_BYTES, RequestBody, Response, ResponseBody};
use crate::transport::close::close;
use crate::transport::frame::{FrameBatch, FrameError, FrameReader};

/// Maximum number of requests in flight. It is below the node's limit, because the node also counts requests that the
/// client has abandoned.
const MAX_IN_FLIGHT: usize = MAX_PENDING_REQUESTS / 4 * 3;
/// Capacity of the queue to the writer task, in frames.
const SEND_QUEUE_FRAMES: usize = 512;
/// Interval between liveness checks.
const TICK: Duration = Duration::from_millis(50);
/// A tick that takes this long shows that this process itself is delayed. Such a tick is not counted.
const LATE_TICK: Duration = Duration::from_millis(60);
/// After this many ticks without a packet while requests are pending, the client sends a probe.
const TICKS_BEFORE_PROBE: u32 = 2;
/// Safety factor for timeouts: a multiple of the node's recent acknowledgement delay, or a number of round trips.
const SAFETY_FACTOR: u32 = 4;
/// The request number of probes. No other request uses it.
const PROBE_NUMBER: u64 = u64::MAX;
/// Maximum number of unanswered probes. It bounds the probes to a node that acknowledges packets but never responds.
const MAX_PROBES: u32 = 16;
/// The least that a busy tunnel sends in one round trip as QUIC measures it, which includes the wait in the tunnel's queues.
const TUNNEL_WINDOW: u64 = 32 * 1024;

/// Why a request on a connection got no response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NodeConnectionError {
    /// The connection is closed.
    Closed,
    /// The node has not responded to any request for this long.
    TimedOut(Duration),
    /// Too many requests are in flight, and the policy is not to wait.
    Full,
}

/// What a request does if [`MAX_IN_FLIGHT`] requests are already in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OverloadPolicy {
    /// Wait until another request has completed.
    Wait,
    /// Fail immediately.
    Reject,
    /// Ignore the limit. Only for rare requests.
    Bypass,
}

/// A multiplexed connection to one node. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct NodeConnection {
    pub(crate) connection: quinn::Connection,
    /// The network in the node's status, once the client has asked. `None` if the node has sent another response.
    pub(super) network: OnceLock<Option<NetworkId>>,
    pub(super) asking_for_network: SharedAttempt<Option<NetworkId>>,
    /// The term in that status.
    pub(super) term: OnceLock<Term>,
    pub(super) is_tunnel: bool,
    outgoing: mpsc::Sender<Bytes>,
    in_flight: Arc<InFlightRequests>,
    permits: Semaphore,
    next_number: AtomicU64,
    tasks: [JoinHandle<()>; 3],
}

/// The requests that await a response, and the liveness counters that the connection's tasks share.
#[derive(Debug)]
struct InFlightRequests {
    /// Number of liveness ticks so far, one every [`TICK`].
    ticks: AtomicU32,
    /// The tick at which a response, or a part of one, last arrived.
    last_progress_tick: AtomicU32,
    /// Response channels by request number. `None` once the connection is closed.
    responders: Mutex<Option<HashMap<u64, oneshot::Sender<ResponseBody>>>>,
    /// The node's protocol violation, if there was one.
    protocol_error: Mutex<Option<String>>,
    /// Unanswered probes. Invariant: at most [`MAX_PROBES`].
    probes: AtomicU32,
}

impl NodeConnection {
    /// Wraps a connection on which the node has accepted the client's stream.
    ///
    /// The connection is closed if the node acknowledges nothing for about `silence_timeout` while requests are
    /// pending.
    pub(crate) fn new(
        connection: quinn::Connection,
        is_tunnel: bool,
        send_stream: SendStream,
        recv_stream: RecvStream,
        silence_timeout: Duration,
    ) -> Self {
        let in_flight = Arc::new(InFlightRequests {
            ticks: AtomicU32::new(0),
            last_progress_tick: AtomicU32::new(0),
            responders: Mutex::new(Some(HashMap::new())),
            protocol_error: Mutex::new(None),
            probes: AtomicU32::new(0),
        });
        let (outgoing, frames) = mpsc::channel(SEND_QUEUE_FRAMES);
        let writer = tokio::spawn(write_requests(send_stream, frames));
        let reader = tokio::spawn(read_responses(recv_stream, connection.clone(), Arc::clone(&in_flight)));
        let monitor = LivenessMonitor {
            connection: connection.clone(),
            in_flight: Arc::clone(&in_flight),
            outgoing: outgoing.clone(),
            silence_timeout,
        };
        let monitor = tokio::spawn(monitor.run());
        Self {
            connection,
            network: OnceLock::new(),
            asking_for_network: SharedAttempt::default(),
            term: OnceLock::new(),
            is_tunnel,
            outgoing,
            in_flight,
            permits: Semaphore::new(MAX_IN_FLIGHT),
            next_number: AtomicU64::new(0),
            tasks: [writer, reader, monitor],
        }
    }

    /// Whether the connection can no longer carry requests.
    pub(crate) fn is_closed(&self) -> bool {
        self.connection.close_reason().is_some() || self.in_flight.responders.lock().is_none()
    }

    /// Describes the node's protocol violation, if there was one.
    pub(crate) fn protocol_error(&self) -> Option<String> {
        self.in_flight.protocol_error.lock().clone()
    }

    /// Sends the encoded request `body` and waits for its response. Sets `sent` once the node may have received it.
    ///
    /// If `timeout` is given, the request fails after the node has responded to nothing for that long. A node that
    /// responds to other requests is alive and still working on this one, so the wait continues. The timeout counts
    /// ticks rather than elapsed time, because responses may be sitting unread while this process is stalled.
    pub(crate) async fn call(
        &self,
        body: &[u8],
        policy: OverloadPolicy,
        timeout: Option<Duration>,
        sent: &AtomicBool,
    ) -> Result<ResponseBody, NodeConnectionError> {
        let _permit = match policy {
            OverloadPolicy::Wait => Some(self.permits.acquire().await.map_err(|_| NodeConnectionError::Closed)?),
            OverloadPolicy::Reject => Some(self.permits.try_acquire().map_err(|_| NodeConnectionError::Full)?),
            OverloadPolicy::Bypass => None,
        };
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let (sender, mut response) = oneshot::channel();
        self.in_flight.responders.lock().as_mut().ok_or(NodeConnectionError::Closed)?.insert(number, sender);
        let _guard = InFlightGuard { in_flight: &self.in_flight, number };
        // The canonical encoding of a request is its number followed by its body.
        let mut frame = codec::encode(&number);
        frame.extend_from_slice(body);
        sent.store(true, Ordering::Relaxed);
        self.outgoing.send(frame.into()).await.map_err(|_| NodeConnectionError::Closed)?;
        let Some(mut timeout) = timeout else {
            return response.await.map_err(|_| NodeConnectionError::Closed);
        };
        let sent_tick = self.in_flight.ticks.load(Ordering::Relaxed);
        let mut stalled_for = Duration::ZERO;
        let base_timeout = timeout;
        loop {
            tokio::select! {
                response = &mut response => return response.map_err(|_| NodeConnectionError::Closed),
                () = sleep(timeout.saturating_sub(stalled_for).max(TICK)) => {}
            }
            stalled_for = self.in_flight.time_without_progress(sent_tick);
            timeout = base_timeout.saturating_add(self.transit_time(body.len()));
            if stalled_for >= timeout {
                return Err(NodeConnectionError::TimedOut(timeout));
            }
        }
    }

    /// How long the network alone may delay the first byte of a response: the time to send the request at the rate that
    /// congestion control allows, plus a few round trips for lost packets.
    fn transit_time(&self, request_bytes: usize) -> Duration {
        let path = self.connection.stats().path;
        // In a tunnel, QUIC's window only grows, and says nothing about the rate.
        let window = if self.is_tunnel { TUNNEL_WINDOW } else { path.cwnd };
        let windows = u64::try_from(request_bytes).unwrap_or(u64::MAX).checked_div(window);
        let windows = u32::try_from(windows.unwrap_or(0)).unwrap_or(u32::MAX);
        path.rtt.saturating_mul(windows.saturating_add(SAFETY_FACTOR))
    }
}

impl Drop for NodeConnection {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
        self.connection.close(quinn::VarInt::from_u32(0), b"");
    }
}

impl InFlightRequests {
    fn on_response(&self, response: Response) {
        if response.number == PROBE_NUMBER {
            // A probe response shows that the node is alive, but not that pending requests make progress.
            self.probes.store(0, Ordering::Relaxed);
            return;
        }
        self.on_progress();
        let caller = self.responders.lock().as_mut().and_then(|calls| calls.remove(&response.number));
        if let Some(caller) = caller {
            // The caller may have just given up.
            let _ = caller.send(response.answer);
        }
    }

    /// Records that a response, or a part of one, has arrived.
    fn on_progress(&self) {
        self.last_progress_tick.store(self.ticks.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// How long no response data has arrived, counted from tick `sent_tick` at the earliest.
    fn time_without_progress(&self, sent_tick: u32) -> Duration {
        let since = sent_tick.max(self.last_progress_tick.load(Ordering::Relaxed));
        TICK.saturating_mul(self.ticks.load(Ordering::Relaxed).saturating_sub(since))
    }
}

/// Removes a request from the pending set when it completes or is cancelled.
struct InFlightGuard<'a> {
    in_flight: &'a InFlightRequests,
    number: u64,
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        if let Some(calls) = self.in_flight.responders.lock().as_mut() {
            calls.remove(&self.number);
        }
    }
}

/// Writes queued requests to the stream in batches.
async fn write_requests(mut stream: SendStream, mut frames: mpsc::Receiver<Bytes>) {
    let mut batch = FrameBatch::default();
    let mut received = Vec::new();
    loop {
        let count = tokio::select! {
            count = frames.recv_many(&mut received, SEND_QUEUE_FRAMES) => count,
            _ = stream.stopped() => return,
        };
        for frame in &received {
            batch.push(frame);
        }
        received.clear();
        if count == 0 || batch.write(&mut stream).await.is_err() {
            return;
        }
    }
}

/// Closes the connection if requests are pending and the node does not even acknowledge packets.
///
/// A live node acknowledges at once, however long its response takes, so this timeout can be much shorter than the
/// request timeout. If all requests have been acknowledged, the monitor sends a status request as a probe, so that
/// there is something to acknowledge. It counts only ticks that fire on time: while this process is overloaded,
/// acknowledgements may be sitting unread.
struct LivenessMonitor {
    connection: quinn::Connection,
    in_flight: Arc<InFlightRequests>,
    outgoing: mpsc::Sender<Bytes>,
    silence_timeout: Duration,
}

impl LivenessMonitor {
    async fn run(self) {
        let mut datagrams_seen = 0;
        let mut frames_at_last_packet = 0;
        // Ticks since the last packet arrived, and those among them since the client sent something.
        let mut quiet_ticks = 0_u32;
        let mut unacked_ticks = 0_u32;
        // Minimum number of ticks to wait. It rises after a late acknowledgement and then decays, because an overloaded
        // node acknowledges late.
        let mut grace_ticks = 0_u32;
        loop {
            let tick_start = Instant::now();
            sleep(TICK).await;
            if tick_start.elapsed() >= LATE_TICK {
                continue;
            }
            self.in_flight.ticks.fetch_add(1, Ordering::Relaxed);
            let stats = self.connection.stats();
            // Frames that need an acknowledgement: requests, and QUIC's pings for loss detection and keep-alive.
            let frames_sent = stats.frame_tx.stream.saturating_add(stats.frame_tx.ping);
            let has_pending = self.in_flight.responders.lock().as_ref().is_some_and(|calls| !calls.is_empty());
            if stats.udp_rx.datagrams != datagrams_seen {
                grace_ticks = unacked_ticks.saturating_mul(SAFETY_FACTOR).max(grace_ticks.saturating_sub(1));
                datagrams_seen = stats.udp_rx.datagrams;
                frames_at_last_packet = frames_sent;
                quiet_ticks = 0;
                unacked_ticks = 0;
                continue;
            }
            quiet_ticks = quiet_ticks.saturating_add(1);
            if frames_sent != frames_at_last_packet {
                unacked_ticks = unacked_ticks.saturating_add(1);
            } else if has_pending && quiet_ticks >= TICKS_BEFORE_PROBE {
                self.send_probe();
            }
            let timeout = self.silence_timeout.max(stats.path.rtt.saturating_mul(4));
            if has_pending && TICK.saturating_mul(unacked_ticks) >= timeout.max(TICK.saturating_mul(grace_ticks)) {
                drop(self.in_flight.responders.lock().take());
                self.connection.close(quinn::VarInt::from_u32(0), b"");
                return;
            }
        }
    }

    fn send_probe(&self) {
        if self.in_flight.probes.load(Ordering::Relaxed) >= MAX_PROBES {
            return;
        }
        let mut frame = codec::encode(&PROBE_NUMBER);
        frame.extend_from_slice(&codec::encode(&RequestBody::Status));
        // If the queue is full, the node has enough to acknowledge without a probe.
        if self.outgoing.try_send(frame.into()).is_ok() {
            self.in_flight.probes.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Delivers responses to their callers until the stream ends, then fails all pending requests.
async fn read_responses(stream: RecvStream, connection: quinn::Connection, in_flight: Arc<InFlightRequests>) {
    let mut reader = FrameReader::new(stream, MAX_RESPONSE_BYTES);
    let failure = loop {
        match reader.next_with_progress(|| in_flight.on_progress()).await {
            Ok(Some(frame)) => match codec::decode(&frame, MAX_RESPONSE_BYTES) {
                Ok(response) => in_flight.on_response(response),
                Err(error) => break Some(error.into()),
            },
            Ok(None) => break None,
            Err(error) => break Some(error),
        }
    };
    if let Some(error) = failure.filter(FrameError::is_protocol_violation) {
        *in_flight.protocol_error.lock() = Some(error.to_string());
        close(&connection, CloseCode::Protocol);
    }
    // Dropping the senders tells every caller that the connection is closed.
    drop(in_flight.responders.lock().take());
}
