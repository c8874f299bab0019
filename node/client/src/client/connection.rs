//! Keeps one connection to a node: calls go out on one stream and their answers come back in any order.
//!
//! Invariants: every call that waits is answered or learns that the link is gone; at most [`MAX_CALLS`] wait at the
//! node, but for the few that ask who leads; what the others do says [`Turn`]. No task a call: one writes, one reads,
//! and one watches: nobody says that a machine has died, only its acknowledgements stay away.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quinn::{RecvStream, SendStream};
use quipu_ledger::codec;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::protocol::{Answer, Call, CloseCode, MAX_RESPONSE_BYTES, MAX_WAITING_REQUESTS, Response};
use crate::transport::close::close;
use crate::transport::frame::{Batch, FrameError, FrameReader};

/// Most calls that wait at the node. Below its own limit, which also counts calls that were given up here.
const MAX_CALLS: usize = MAX_WAITING_REQUESTS / 4 * 3;
/// Frames between the calls and the writer.
const OUTGOING: usize = 512;
/// How often it is looked whether the node still acknowledges.
const LOOK: Duration = Duration::from_millis(50);
/// A look that comes so long after the one before shows that this process is late itself.
const LATE: Duration = Duration::from_millis(60);
/// After so many looks at which a call waited and nothing came, the node is asked for a sign of life.
const LOOKS_BEFORE_PROBE: u32 = 2;
/// A node is waited for so many times as long as it has lately been silent.
const SLACK: u32 = 4;
/// The number of that question; no call has it.
const PROBE: u64 = u64::MAX;
/// So many may be without an answer: a node that acknowledges and answers nothing is asked no more.
const MOST_PROBES: u32 = 16;

/// Why a call on a link has no answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LinkError {
    /// The connection is gone.
    Gone,
    /// The node has answered nothing for so long.
    Quiet(Duration),
    /// Too many wait already, and this one does not.
    Full,
}

/// What a call does where [`MAX_CALLS`] wait at the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// It waits here for its turn.
    Waits,
    /// It gives up at once.
    Leaves,
    /// It goes to the node all the same: there are few such calls.
    Passes,
}

/// See the module. Dropping it closes the connection.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) connection: quinn::Connection,
    outgoing: mpsc::Sender<Bytes>,
    waiting: Arc<Waiting>,
    places: Semaphore,
    next: AtomicU64,
    tasks: [JoinHandle<()>; 3],
}

/// The calls that wait for their answers.
#[derive(Debug)]
struct Waiting {
    /// How often it was looked whether the node is still there, once every [`LOOK`].
    looks: AtomicU32,
    /// How many there were when an answer, or a part of one, last arrived.
    heard: AtomicU32,
    /// None once the link is gone.
    calls: Mutex<Option<HashMap<u64, oneshot::Sender<Answer>>>>,
    /// What came that was not the protocol.
    broken: Mutex<Option<String>>,
    /// Probes that were not answered yet. Invariant: at most [`MOST_PROBES`].
    probes: AtomicU32,
}

impl Link {
    /// Takes a connection on which the node has let us open our stream.
    ///
    /// While calls wait, a node that acknowledges nothing for about `silence` is gone.
    pub(crate) fn new(
        connection: quinn::Connection,
        sending: SendStream,
        receiving: RecvStream,
        silence: Duration,
    ) -> Self {
        let waiting = Arc::new(Waiting {
            looks: AtomicU32::new(0),
            heard: AtomicU32::new(0),
            calls: Mutex::new(Some(HashMap::new())),
            broken: Mutex::new(None),
            probes: AtomicU32::new(0),
        });
        let (outgoing, frames) = mpsc::channel(OUTGOING);
        let writer = tokio::spawn(write(sending, frames));
        let reader = tokio::spawn(read(receiving, connection.clone(), Arc::clone(&waiting)));
        let watcher = Watcher {
            connection: connection.clone(),
            waiting: Arc::clone(&waiting),
            outgoing: outgoing.clone(),
            silence,
        };
        let watcher = tokio::spawn(watcher.watch());
        Self {
            connection,
            outgoing,
            waiting,
            places: Semaphore::new(MAX_CALLS),
            next: AtomicU64::new(0),
            tasks: [writer, reader, watcher],
        }
    }

    /// Whether nothing can be called on it any more.
    pub(crate) fn is_gone(&self) -> bool {
        self.connection.close_reason().is_some() || self.waiting.lock().is_none()
    }

    /// What the node said that is not the protocol.
    pub(crate) fn broken(&self) -> Option<String> {
        self.waiting
            .broken
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Calls with the encoded `call`; gives up after the node has answered nothing for `quiet`, if that is given.
    ///
    /// A node that answers others is busy with this call, not gone, so it is waited for. Looks are counted, not time:
    /// where this process stands still, the answers lie here unread.
    /// `sent` becomes true when the node may have taken it.
    pub(crate) async fn call(
        &self,
        call: &[u8],
        turn: Turn,
        quiet: Option<Duration>,
        sent: &AtomicBool,
    ) -> Result<Answer, LinkError> {
        let _place = match turn {
            Turn::Waits => Some(self.places.acquire().await.map_err(|_| LinkError::Gone)?),
            Turn::Leaves => Some(self.places.try_acquire().map_err(|_| LinkError::Full)?),
            Turn::Passes => None,
        };
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, mut answer) = oneshot::channel();
        self.waiting
            .lock()
            .as_mut()
            .ok_or(LinkError::Gone)?
            .insert(number, sender);
        let _forget = Forget {
            waiting: &self.waiting,
            number,
        };
        // A request in canonical form is its number, then its call.
        let mut frame = codec::encode(&number);
        frame.extend_from_slice(call);
        sent.store(true, Ordering::Relaxed);
        self.outgoing.send(frame.into()).await.map_err(|_| LinkError::Gone)?;
        let Some(mut quiet) = quiet else {
            return answer.await.map_err(|_| LinkError::Gone);
        };
        let asked = self.waiting.looks.load(Ordering::Relaxed);
        let (mut since, least) = (Duration::ZERO, quiet);
        loop {
            tokio::select! {
                answer = &mut answer => return answer.map_err(|_| LinkError::Gone),
                () = sleep(quiet.saturating_sub(since).max(LOOK)) => {}
            }
            since = self.waiting.silence(asked);
            quiet = least.saturating_add(self.transit_time(call.len()));
            if since >= quiet {
                return Err(LinkError::Quiet(quiet));
            }
        }
    }

    /// How long the link alone may delay the first byte of an answer: sending the request at the rate that congestion
    /// control allows, and a few round trips for lost packets.
    fn transit_time(&self, request_bytes: usize) -> Duration {
        let path = self.connection.stats().path;
        let windows = u64::try_from(request_bytes).unwrap_or(u64::MAX).checked_div(path.cwnd);
        let windows = u32::try_from(windows.unwrap_or(0)).unwrap_or(u32::MAX);
        path.rtt.saturating_mul(windows.saturating_add(SLACK))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
        self.connection.close(quinn::VarInt::from_u32(0), b"");
    }
}

impl Waiting {
    fn lock(&self) -> std::sync::MutexGuard<'_, Option<HashMap<u64, oneshot::Sender<Answer>>>> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn answer(&self, response: Response) {
        if response.number == PROBE {
            // It lives, which says nothing of the calls that wait.
            self.probes.store(0, Ordering::Relaxed);
            return;
        }
        self.progressed();
        let caller = self.lock().as_mut().and_then(|calls| calls.remove(&response.number));
        if let Some(caller) = caller {
            // It may have given up in this moment.
            let _ = caller.send(response.answer);
        }
    }

    /// An answer, or a part of one, has arrived.
    fn progressed(&self) {
        self.heard.store(self.looks.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    /// How long nothing was heard by who asked at that look.
    fn silence(&self, asked: u32) -> Duration {
        let since = asked.max(self.heard.load(Ordering::Relaxed));
        LOOK.saturating_mul(self.looks.load(Ordering::Relaxed).saturating_sub(since))
    }
}

/// Forgets a call that is answered or given up.
struct Forget<'a> {
    waiting: &'a Waiting,
    number: u64,
}

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        if let Some(calls) = self.waiting.lock().as_mut() {
            calls.remove(&self.number);
        }
    }
}

/// Writes requests as they come, several at a time.
async fn write(mut stream: SendStream, mut frames: mpsc::Receiver<Bytes>) {
    let mut batch = Batch::default();
    let mut taken = Vec::new();
    loop {
        let count = tokio::select! {
            count = frames.recv_many(&mut taken, OUTGOING) => count,
            _ = stream.stopped() => return,
        };
        for frame in &taken {
            batch.push(frame);
        }
        taken.clear();
        if count == 0 || batch.write(&mut stream).await.is_err() {
            return;
        }
    }
}

/// Ends the link when calls wait and nothing comes back for what was sent, not even an acknowledgement.
///
/// A node that is alive acknowledges at once, however long its answer takes, so this may be much shorter than the wait
/// for an answer. Where a call was acknowledged there is nothing to acknowledge any more, so a quiet node is asked for
/// its status. Looks are counted, not time, and only those that come when they should: where this process has more to
/// do than it can, acknowledgements lie here unread.
struct Watcher {
    connection: quinn::Connection,
    waiting: Arc<Waiting>,
    outgoing: mpsc::Sender<Bytes>,
    silence: Duration,
}

impl Watcher {
    async fn watch(self) {
        let (mut heard, mut asked_then) = (0, 0);
        // Looks since something was heard, and since something was asked after that.
        let (mut quiet, mut unanswered) = (0_u32, 0_u32);
        // Looks that it is waited for at least, after a silence that was none; fewer by and by. A node that has too
        // much to do acknowledges late.
        let mut waited = 0_u32;
        loop {
            let since = Instant::now();
            sleep(LOOK).await;
            if since.elapsed() >= LATE {
                continue;
            }
            self.waiting.looks.fetch_add(1, Ordering::Relaxed);
            let stats = self.connection.stats();
            // What must be acknowledged: calls, and the probes that ask for a lost acknowledgement or keep alive.
            let asked = stats.frame_tx.stream.saturating_add(stats.frame_tx.ping);
            let waits = self.waiting.lock().as_ref().is_some_and(|calls| !calls.is_empty());
            if stats.udp_rx.datagrams != heard {
                waited = unanswered.saturating_mul(SLACK).max(waited.saturating_sub(1));
                (heard, asked_then) = (stats.udp_rx.datagrams, asked);
                (quiet, unanswered) = (0, 0);
                continue;
            }
            quiet = quiet.saturating_add(1);
            if asked != asked_then {
                unanswered = unanswered.saturating_add(1);
            } else if waits && quiet >= LOOKS_BEFORE_PROBE {
                self.probe();
            }
            let patience = self.silence.max(stats.path.rtt.saturating_mul(4));
            if waits && LOOK.saturating_mul(unanswered) >= patience.max(LOOK.saturating_mul(waited)) {
                drop(self.waiting.lock().take());
                self.connection.close(quinn::VarInt::from_u32(0), b"");
                return;
            }
        }
    }

    fn probe(&self) {
        if self.waiting.probes.load(Ordering::Relaxed) >= MOST_PROBES {
            return;
        }
        let mut frame = codec::encode(&PROBE);
        frame.extend_from_slice(&codec::encode(&Call::Status));
        // Where there is no room, there is enough to acknowledge.
        if self.outgoing.try_send(frame.into()).is_ok() {
            self.waiting.probes.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Hands answers to their calls until the stream ends; then nobody waits any more.
async fn read(stream: RecvStream, connection: quinn::Connection, waiting: Arc<Waiting>) {
    let mut reader = FrameReader::new(stream, MAX_RESPONSE_BYTES);
    let ended = loop {
        match reader.next_with_progress(|| waiting.progressed()).await {
            Ok(Some(frame)) => match codec::decode(&frame, MAX_RESPONSE_BYTES) {
                Ok(response) => waiting.answer(response),
                Err(error) => break Some(error.into()),
            },
            Ok(None) => break None,
            Err(error) => break Some(error),
        }
    };
    if let Some(error) = ended.filter(FrameError::is_protocol) {
        *waiting.broken.lock().unwrap_or_else(PoisonError::into_inner) = Some(error.to_string());
        close(&connection, CloseCode::Protocol);
    }
    // Their senders are dropped: each learns that the link is gone.
    drop(waiting.lock().take());
}
