//! The server side of a client connection: one bidirectional stream, with responses sent in order of completion.
//!
//! At most [`MAX_PENDING_REQUESTS`] requests, totalling [`REQUEST_BUDGET`] bytes, may be pending. Further requests get
//! the response *busy*. A request starts only after it has reserved its largest possible response in
//! [`RESPONSE_BUDGET`], and holds the actual size until the response is written. A submitted transaction counts as
//! pending but needs no task, because the thread that learns its outcome sends the response. Responses are written in
//! batches.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quinn::{RecvStream, SendStream, VarInt};
use quipu_client::protocol::{
    AnyRequestBody, CloseCode, ExtendedRequestBody, MAX_PENDING_REQUESTS, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES,
    RETRY_AFTER_MS, Rejection, RequestBody, Response, ResponseBody, Unavailable,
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
use super::read_log::{self, LoggedRead, ReadLog};
use super::session::{CloseWith, close_code_for};
use crate::protocol::responder::Responder;

/// Maximum total size of a connection's pending requests, in bytes.
const REQUEST_BUDGET: usize = 64 * 1024 * 1024;
/// Maximum total size of a connection's reserved and unwritten responses, in bytes.
const RESPONSE_BUDGET: usize = 32 * 1024 * 1024;
/// Maximum number of long-polling requests ([`RequestBody::waits`]) per connection.
const MAX_LONG_POLLS: usize = 64;
/// Maximum number of proofs of the latest state that a connection has in progress. Each holds its reservation while it
/// waits for a certificate, and other reads must not queue behind them.
const MAX_LATEST_PROOFS: usize = 4;
/// Maximum size of a response that carries no value, page, proof or block, in bytes.
const SMALL_RESPONSE_BYTES: usize = 4 * 1024;
/// Maximum size of the response to [`RequestBody::Measures`], with all histogram buckets and threads present.
const MAX_METRICS_RESPONSE_BYTES: usize = 128 * 1024;
/// Maximum number of responses per write, and of *busy* responses waiting to be written.
const RESPONSE_BATCH: usize = 512;

const _: () = assert!(MAX_PENDING_REQUESTS * SMALL_RESPONSE_BYTES <= RESPONSE_BUDGET);
const _: () = assert!(MAX_LATEST_PROOFS * MAX_PROOF_BYTES <= RESPONSE_BUDGET / 2);

/// The resource limits of one connection.
struct ConnectionBudget {
    pending: Arc<Semaphore>,
    request_bytes: Arc<Semaphore>,
    response_bytes: Arc<Semaphore>,
    long_polls: Arc<Semaphore>,
    latest_proofs: Arc<Semaphore>,
    busy_responses: Arc<Semaphore>,
}

/// A pending request's share of the connection's limits, released on drop.
struct RequestPermit {
    _pending: OwnedSemaphorePermit,
    _request_bytes: OwnedSemaphorePermit,
    _long_poll: Option<OwnedSemaphorePermit>,
}

impl ConnectionBudget {
    fn new() -> Self {
        Self {
            pending: Arc::new(Semaphore::new(MAX_PENDING_REQUESTS)),
            request_bytes: Arc::new(Semaphore::new(REQUEST_BUDGET)),
            response_bytes: Arc::new(Semaphore::new(RESPONSE_BUDGET)),
            long_polls: Arc::new(Semaphore::new(MAX_LONG_POLLS)),
            latest_proofs: Arc::new(Semaphore::new(MAX_LATEST_PROOFS)),
            busy_responses: Arc::new(Semaphore::new(RESPONSE_BATCH)),
        }
    }

    /// Reserves capacity for a request of `bytes` bytes. Returns `None` if the client must retry later.
    fn try_reserve(&self, body: &AnyRequestBody, bytes: usize) -> Option<RequestPermit> {
        let bytes = u32::try_from(bytes).ok()?;
        let is_long_poll = body.is_long_poll();
        Some(RequestPermit {
            _pending: Arc::clone(&self.pending).try_acquire_owned().ok()?,
            _request_bytes: Arc::clone(&self.request_bytes).try_acquire_many_owned(bytes).ok()?,
            _long_poll: if is_long_poll { Some(Arc::clone(&self.long_polls).try_acquire_owned().ok()?) } else { None },
        })
    }
}

/// A response queued for the writer. It holds its permits until it is written, which bounds the queue.
struct QueuedResponse {
    frame: Bytes,
    _request_permit: Option<RequestPermit>,
    _response_permit: Option<OwnedSemaphorePermit>,
}

/// Serves a client until it disconnects, its key is revoked or the network is closed. `address` is that of its handshake.
pub(crate) async fn run(
    context: &Arc<NetworkContext>,
    caller: PublicKey,
    address: SocketAddr,
    connection: quinn::Connection,
) {
    let stream = tokio::select! {
        stream = connection.accept_bi() => stream,
        code = context.closed() => {
            close(&connection, code);
            return;
        }
        () = context.wait_while(|directory| directory.members.contains(&caller)) => {
            close(&connection, CloseCode::Stranger);
            return;
        }
    };
    let Ok((send_stream, recv_stream)) = stream else {
        return;
    };
    let (outgoing, responses) = mpsc::unbounded_channel();
    let mut writer = tokio::spawn(write(send_stream, responses));
    let mut tasks = JoinSet::new();
    let mut client = ClientConnection {
        caller,
        address,
        connection: connection.clone(),
        handler: Arc::clone(&context.handler),
        read_log: context.read_log.clone(),
        budget: ConnectionBudget::new(),
        outgoing,
    };
    let reader = FrameReader::new(recv_stream, MAX_REQUEST_BYTES);
    let (close_with, drain) = tokio::select! {
        // Reading comes last, so that a key gets no further request through once it is revoked.
        biased;
        () = context.wait_while(|directory| directory.members.contains(&caller)) => (Some(CloseCode::Stranger), false),
        code = context.closed() => (Some(code), code == CloseCode::Stopping),
        _ = &mut writer => (None, false),
        close_with = client.read(reader, &mut tasks) => (close_with, close_with.is_none()),
    };
    if drain && connection.close_reason().is_none() {
        let drained = async {
            while tasks.join_next().await.is_some() {}
            drop(client);
            let _ = (&mut writer).await;
        };
        let _ = timeout(context.settings.drain_timeout, drained).await;
    }
    tasks.shutdown().await;
    writer.abort();
    match close_with {
        Some(code) => close(&connection, code),
        // The client finished its stream, so close without an error.
        None => connection.close(VarInt::from_u32(0), b""),
    }
}

/// The state that a connection's requests share.
struct ClientConnection {
    caller: PublicKey,
    address: SocketAddr,
    connection: quinn::Connection,
    handler: Arc<dyn RequestHandler>,
    read_log: Option<ReadLog>,
    budget: ConnectionBudget,
    outgoing: mpsc::UnboundedSender<QueuedResponse>,
}

impl ClientConnection {
    /// Dispatches requests until the stream ends. Returns a close code if the client violated the protocol.
    async fn read(&mut self, mut reader: FrameReader<RecvStream>, tasks: &mut JoinSet<()>) -> CloseWith {
        loop {
            while tasks.try_join_next().is_some() {}
            let bytes = match reader.next().await {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return None,
                Err(error) => return close_code_for(&error),
            };
            let (number, body) = match AnyRequestBody::decode_request(&bytes) {
                Ok(request) => request,
                Err(error) => {
                    tracing::warn!(client = %self.caller, %error, "client sent a malformed request");
                    return Some(CloseCode::Protocol);
                }
            };
            match self.budget.try_reserve(&body, bytes.len()) {
                Some(permit) => self.dispatch(number, body, permit, tasks),
                None => self.respond_busy(number, &body).await?,
            }
        }
    }

    /// Starts the request's line in the access log, if there is a log and the request is a read.
    fn begin_access(&self, body: &AnyRequestBody) -> Option<LoggedRead> {
        let read = self.read_log.as_ref()?.begin(self.caller, self.address, body)?;
        let current = self.connection.remote_address();
        if current != self.address {
            let current = SocketAddr::new(current.ip().to_canonical(), current.port());
            read.access.line().set("unverified_address", current);
        }
        Some(read)
    }

    fn dispatch(&self, number: u64, body: AnyRequestBody, permit: RequestPermit, tasks: &mut JoinSet<()>) {
        let outgoing = self.outgoing.clone();
        let caller = self.caller;
        if let AnyRequestBody::Base(RequestBody::Submit { transaction }) = body {
            // The response is small, so the limit on pending requests is enough to bound its memory.
            let reply = Responder::new(move |response| {
                let frame = encode(number, response);
                let _request_permit = Some(permit);
                let _response_permit = None;
                let _gone = outgoing.send(QueuedResponse { frame, _request_permit, _response_permit });
            });
            return self.handler.submit(caller, transaction, reply);
        }
        let handler = Arc::clone(&self.handler);
        let response_budget = Arc::clone(&self.budget.response_bytes);
        let access = self.begin_access(&body);
        let is_latest_proof = matches!(body, AnyRequestBody::Base(RequestBody::ProveState { at: None, .. }));
        let latest_proofs = is_latest_proof.then(|| Arc::clone(&self.budget.latest_proofs));
        tasks.spawn(async move {
            let _turn = match latest_proofs {
                Some(turns) => turns.acquire_owned().await.ok(),
                None => None,
            };
            let Ok(mut reservation) = response_budget.acquire_many_owned(max_response_bytes(&body)).await else {
                return;
            };
            let respond = async move {
                match body {
                    AnyRequestBody::Base(body) => handler.call(caller, body).await,
                    AnyRequestBody::Extended(body) => handler.call_extended(caller, body).await,
                }
            };
            let response = match access {
                // Boxed, so that a node without a log does not pay for this future's size.
                Some(read) => Box::pin(read_log::serve(read, respond)).await,
                None => respond.await,
            };
            let frame = encode(number, response);
            // Release the unused part of the reservation now.
            let spare = reservation.num_permits().saturating_sub(frame.len());
            drop(reservation.split(spare));
            let _request_permit = Some(permit);
            let _response_permit = Some(reservation);
            let _gone = outgoing.send(QueuedResponse { frame, _request_permit, _response_permit });
        });
    }

    /// Responds with *busy*. If the client is not reading its responses, this waits, which stops reading its requests.
    async fn respond_busy(&self, number: u64, body: &AnyRequestBody) -> Option<()> {
        if let Some(read) = self.begin_access(body) {
            read.access.finish("refused");
        }
        let response = match body {
            AnyRequestBody::Base(RequestBody::Submit { .. }) => {
                ResponseBody::Rejected(Rejection::Busy { retry_after_ms: RETRY_AFTER_MS })
            }
            _ => ResponseBody::Unavailable(Unavailable::Busy),
        };
        let _response_permit = Some(Arc::clone(&self.budget.busy_responses).acquire_owned().await.ok()?);
        let frame = encode(number, response);
        let _request_permit = None;
        self.outgoing.send(QueuedResponse { frame, _request_permit, _response_permit }).ok()
    }
}

/// The bytes to reserve for the response to `body`.
fn max_response_bytes(body: &AnyRequestBody) -> u32 {
    let bytes = match body {
        AnyRequestBody::Base(body) => max_base_response_bytes(body),
        AnyRequestBody::Extended(
            ExtendedRequestBody::Levels
            | ExtendedRequestBody::Detail { .. }
            | ExtendedRequestBody::MembershipSummary { .. }
            | ExtendedRequestBody::HeightBefore { .. }
            | ExtendedRequestBody::HasStayed { .. },
        ) => SMALL_RESPONSE_BYTES,
        AnyRequestBody::Extended(_) => MAX_RESPONSE_BYTES,
    };
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

const fn max_base_response_bytes(body: &RequestBody) -> usize {
    match body {
        RequestBody::Submit { .. }
        | RequestBody::Lookup { .. }
        | RequestBody::Status
        | RequestBody::Change { .. }
        | RequestBody::Transfer { .. } => SMALL_RESPONSE_BYTES,
        RequestBody::Measures => MAX_METRICS_RESPONSE_BYTES,
        RequestBody::Get { .. } => MAX_TRANSACTION_BYTES.saturating_add(SMALL_RESPONSE_BYTES),
        RequestBody::Prove { .. } => MAX_RECEIPT_BYTES.saturating_add(SMALL_RESPONSE_BYTES),
        RequestBody::ProveState { .. } => MAX_PROOF_BYTES.saturating_add(SMALL_RESPONSE_BYTES),
        // Long polls can wait for seconds, so they reserve little. `MAX_LONG_POLLS` bounds their number instead.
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
pub(super) fn encode(number: u64, response: ResponseBody) -> Bytes {
    // The replica's thread encodes each transaction's result, which fits in this without growing.
    let bytes = codec::encode_sized(&Response { number, answer: response }, 128);
    if bytes.len() <= MAX_RESPONSE_BYTES {
        return bytes.into();
    }
    let detail =
        format!("the response would have {} bytes, which exceeds the limit; request less at a time", bytes.len());
    let response = ResponseBody::Unavailable(Unavailable::Invalid(detail));
    codec::encode(&Response { number, answer: response }).into()
}

/// Writes responses until the channel closes or the stream fails.
async fn write(mut stream: SendStream, mut responses: mpsc::UnboundedReceiver<QueuedResponse>) {
    let mut batch = FrameBatch::default();
    let mut received = Vec::new();
    loop {
        let count = tokio::select! {
            count = responses.recv_many(&mut received, RESPONSE_BATCH) => count,
            _ = stream.stopped() => return,
        };
        if count == 0 {
            break;
        }
        for response in &received {
            batch.push(&response.frame);
        }
        if batch.write(&mut stream).await.is_err() {
            return;
        }
        received.clear();
    }
    // Wait until the client has acknowledged everything.
    if stream.finish().is_ok() {
        let _ = stream.stopped().await;
    }
}
