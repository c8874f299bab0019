//! The server side of a client connection: one bidirectional stream, with responses sent in order of completion.
//!
//! At most [`MAX_PENDING_REQUESTS`] requests, totalling [`REQUEST_BUDGET`] bytes, may be pending. Further requests get
//! the response *busy*. A request starts only after it has reserved its largest possible response in
//! [`RESPONSE_BUDGET`], and holds the actual size until the response is written. A submitted transaction counts as
//! pending but needs no task, because the thread that learns its outcome sends the response. Responses are written in
//! batches.

use std::sync::Arc;

use bytes::Bytes;
use quinn::{RecvStream, SendStream, VarInt};
use quipu_client::protocol::{
    AnyRequestBody, CloseCode, MAX_PENDING_REQUESTS, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES, RETRY_AFTER_MS, Rejection,
    RequestBody, Response, ResponseBody, Unavailable,
};
use quipu_client::transport::close::close;
use quipu_client::transport::frame::{FrameBatch, FrameReader};
use quipu_crypto::key::PublicKey;
use quipu_ledger::codec;
use quipu_ledger::limits::{MAX_PROOF_BYTES, MAX_RECEIPT_BYTES, MAX_TRANSACTION_BYTES};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::RequestHandler;
use super::context::NetworkContext;
use super::session::{CloseWith, close_code_for};
use crate::protocol::responder::Responder;

/// Maximum total size of a connection's pending requests, in bytes.
const REQUEST_BUDGET: usize = 64 * 1024 * 1024;
/// Maximum total size of a connection's reserved and unwritten responses, in bytes.
const RESPONSE_BUDGET: usize = 32 * 1024 * 1024;
/// Maximum number of long-polling requests ([`RequestBody::waits`]) per connection.
const MAX_AWAITS: usize = 64;
/// Maximum size of a response that carries no value, page, proof or block, in bytes.
const SMALL_RESPONSE_BYTES: usize = 4 * 1024;
/// Maximum size of the response to [`RequestBody::Measures`], with all histogram buckets and threads present.
const MAX_METRICS_RESPONSE_BYTES: usize = 128 * 1024;
/// Maximum number of responses per write, and of *busy* responses waiting to be written.
const RESPONSE_BATCH: usize = 512;

const _: () = assert!(MAX_PENDING_REQUESTS * SMALL_RESPONSE_BYTES <= RESPONSE_BUDGET);

/// The resource limits of one connection.
struct ConnectionBudget {
    waiting: Arc<Semaphore>,
    requests: Arc<Semaphore>,
    answers: Arc<Semaphore>,
    awaits: Arc<Semaphore>,
    refusals: Arc<Semaphore>,
}

/// A pending request's share of the connection's limits, released on drop.
struct RequestPermit {
    _waiting: OwnedSemaphorePermit,
    _request: OwnedSemaphorePermit,
    _await: Option<OwnedSemaphorePermit>,
}

impl ConnectionBudget {
    fn new() -> Self {
        Self {
            waiting: Arc::new(Semaphore::new(MAX_PENDING_REQUESTS)),
            requests: Arc::new(Semaphore::new(REQUEST_BUDGET)),
            answers: Arc::new(Semaphore::new(RESPONSE_BUDGET)),
            awaits: Arc::new(Semaphore::new(MAX_AWAITS)),
            refusals: Arc::new(Semaphore::new(RESPONSE_BATCH)),
        }
    }

    /// Reserves capacity for a request of `bytes` bytes. Returns `None` if the client must retry later.
    fn try_reserve(&self, call: &AnyRequestBody, bytes: usize) -> Option<RequestPermit> {
        let bytes = u32::try_from(bytes).ok()?;
        let waits = call.is_long_poll();
        Some(RequestPermit {
            _waiting: Arc::clone(&self.waiting).try_acquire_owned().ok()?,
            _request: Arc::clone(&self.requests).try_acquire_many_owned(bytes).ok()?,
            _await: if waits {
                Some(Arc::clone(&self.awaits).try_acquire_owned().ok()?)
            } else {
                None
            },
        })
    }
}

/// A response queued for the writer. It holds its permits until it is written, which bounds the queue.
struct QueuedResponse {
    frame: Bytes,
    _place: Option<RequestPermit>,
    _room: Option<OwnedSemaphorePermit>,
}

/// Serves a client until it disconnects, its key is revoked or the network is closed.
pub(crate) async fn run(shared: &Arc<NetworkContext>, caller: PublicKey, connection: quinn::Connection) {
    let stream = tokio::select! {
        stream = connection.accept_bi() => stream,
        code = shared.closed() => {
            close(&connection, code);
            return;
        }
        () = shared.wait_while(|directory| directory.members.contains(&caller)) => {
            close(&connection, CloseCode::Stranger);
            return;
        }
    };
    let Ok((sending, receiving)) = stream else {
        return;
    };
    let (outgoing, answers) = mpsc::unbounded_channel();
    let mut writer = tokio::spawn(write(sending, answers));
    let mut calls = JoinSet::new();
    let mut client = ClientConnection {
        caller,
        handler: Arc::clone(&shared.calls),
        budget: ConnectionBudget::new(),
        outgoing,
    };
    let reader = FrameReader::new(receiving, MAX_REQUEST_BYTES);
    let (end, drain) = tokio::select! {
        end = client.read(reader, &mut calls) => (end, end.is_none()),
        _ = &mut writer => (None, false),
        code = shared.closed() => (Some(code), code == CloseCode::Stopping),
        () = shared.wait_while(|directory| directory.members.contains(&caller)) => (Some(CloseCode::Stranger), false),
    };
    if drain && connection.close_reason().is_none() {
        let drained = async {
            while calls.join_next().await.is_some() {}
            drop(client);
            let _ = (&mut writer).await;
        };
        let _ = timeout(shared.settings.drain_timeout, drained).await;
    }
    calls.shutdown().await;
    writer.abort();
    match end {
        Some(code) => close(&connection, code),
        // The client finished its stream, so close without an error.
        None => connection.close(VarInt::from_u32(0), b""),
    }
}

/// The state that a connection's requests share.
struct ClientConnection {
    caller: PublicKey,
    handler: Arc<dyn RequestHandler>,
    budget: ConnectionBudget,
    outgoing: mpsc::UnboundedSender<QueuedResponse>,
}

impl ClientConnection {
    /// Dispatches requests until the stream ends. Returns a close code if the client violated the protocol.
    async fn read(&mut self, mut reader: FrameReader<RecvStream>, calls: &mut JoinSet<()>) -> CloseWith {
        loop {
            while calls.try_join_next().is_some() {}
            let bytes = match reader.next().await {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return None,
                Err(error) => return close_code_for(&error),
            };
            let (number, call) = match AnyRequestBody::decode_request(&bytes) {
                Ok(request) => request,
                Err(error) => {
                    tracing::warn!(client = %self.caller, %error, "client sent a malformed request");
                    return Some(CloseCode::Protocol);
                }
            };
            match self.budget.try_reserve(&call, bytes.len()) {
                Some(charge) => self.dispatch(number, call, charge, calls),
                None => self.respond_busy(number, &call).await?,
            }
        }
    }

    fn dispatch(&self, number: u64, call: AnyRequestBody, charge: RequestPermit, calls: &mut JoinSet<()>) {
        let outgoing = self.outgoing.clone();
        let caller = self.caller;
        if let AnyRequestBody::Base(RequestBody::Submit { transaction }) = call {
            // The response is small, so the limit on pending requests is enough to bound its memory.
            let reply = Responder::new(move |answer| {
                let frame = encode(number, answer);
                let (_place, _room) = (Some(charge), None);
                let _gone = outgoing.send(QueuedResponse { frame, _place, _room });
            });
            return self.handler.submit(caller, transaction, reply);
        }
        let handler = Arc::clone(&self.handler);
        let answers = Arc::clone(&self.budget.answers);
        calls.spawn(async move {
            let Ok(mut room) = answers.acquire_many_owned(max_response_bytes(&call)).await else {
                return;
            };
            let answer = match call {
                AnyRequestBody::Base(call) => handler.call(caller, call).await,
                AnyRequestBody::Extended(call) => handler.call_extended(caller, call).await,
            };
            let frame = encode(number, answer);
            // Release the unused part of the reservation now.
            let spare = room.num_permits().saturating_sub(frame.len());
            drop(room.split(spare));
            let (_place, _room) = (Some(charge), Some(room));
            let _gone = outgoing.send(QueuedResponse { frame, _place, _room });
        });
    }

    /// Responds with *busy*. If the client is not reading its responses, this waits, which stops reading its requests.
    async fn respond_busy(&self, number: u64, call: &AnyRequestBody) -> Option<()> {
        let answer = match call {
            AnyRequestBody::Base(RequestBody::Submit { .. }) => ResponseBody::Rejected(Rejection::Busy {
                retry_after_ms: RETRY_AFTER_MS,
            }),
            _ => ResponseBody::Unavailable(Unavailable::Busy),
        };
        let _room = Some(Arc::clone(&self.budget.refusals).acquire_owned().await.ok()?);
        let frame = encode(number, answer);
        let _place = None;
        self.outgoing.send(QueuedResponse { frame, _place, _room }).ok()
    }
}

/// The bytes to reserve for the response to `call`.
fn max_response_bytes(call: &AnyRequestBody) -> u32 {
    let bytes = match call {
        AnyRequestBody::Base(call) => max_base_response_bytes(call),
        AnyRequestBody::Extended(_) => MAX_RESPONSE_BYTES,
    };
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

const fn max_base_response_bytes(call: &RequestBody) -> usize {
    match call {
        RequestBody::Submit { .. }
        | RequestBody::Lookup { .. }
        | RequestBody::Status
        | RequestBody::Change { .. }
        | RequestBody::Transfer { .. } => SMALL_RESPONSE_BYTES,
        RequestBody::Measures => MAX_METRICS_RESPONSE_BYTES,
        RequestBody::Get { .. } => MAX_TRANSACTION_BYTES.saturating_add(SMALL_RESPONSE_BYTES),
        RequestBody::Prove { .. } => MAX_RECEIPT_BYTES.saturating_add(SMALL_RESPONSE_BYTES),
        RequestBody::ProveState { .. } => MAX_PROOF_BYTES.saturating_add(SMALL_RESPONSE_BYTES),
        // These may wait a long time, so they reserve little. `MAX_AWAITS` bounds their number instead.
        RequestBody::Await { .. } | RequestBody::AwaitCertified { .. } | RequestBody::Backup { .. } => {
            SMALL_RESPONSE_BYTES
        }
        RequestBody::Scan { .. }
        | RequestBody::History { .. }
        | RequestBody::Block { .. }
        | RequestBody::Membership
        | RequestBody::Supply(_) => MAX_RESPONSE_BYTES,
    }
}

/// Encodes a response, or an error response if it would exceed the size limit.
fn encode(number: u64, answer: ResponseBody) -> Bytes {
    let bytes = codec::encode(&Response { number, answer });
    if bytes.len() <= MAX_RESPONSE_BYTES {
        return bytes.into();
    }
    let detail = format!(
        "the response would have {} bytes, which exceeds the limit; request less at a time",
        bytes.len()
    );
    let answer = ResponseBody::Unavailable(Unavailable::Invalid(detail));
    codec::encode(&Response { number, answer }).into()
}

/// Writes responses until the channel closes or the stream fails.
async fn write(mut stream: SendStream, mut answers: mpsc::UnboundedReceiver<QueuedResponse>) {
    let mut batch = FrameBatch::default();
    let mut taken = Vec::new();
    loop {
        let count = tokio::select! {
            count = answers.recv_many(&mut taken, RESPONSE_BATCH) => count,
            _ = stream.stopped() => return,
        };
        if count == 0 {
            break;
        }
        for outgoing in &taken {
            batch.push(&outgoing.frame);
        }
        if batch.write(&mut stream).await.is_err() {
            return;
        }
        taken.clear();
    }
    // Wait until the client has acknowledged everything.
    if stream.finish().is_ok() {
        let _ = stream.stopped().await;
    }
}
