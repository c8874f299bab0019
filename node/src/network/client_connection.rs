//! Keeps one client's connection: one bidirectional stream of its own, requests in, answers out as they come.
//!
//! Invariants: at most [`MAX_WAITING_REQUESTS`] requests and [`REQUEST_BUDGET`] of their bytes wait, further ones are
//! answered *busy*; a call begins only when its longest answer has room in [`ANSWER_BUDGET`], and keeps what its
//! answer takes until that is written. A transaction takes a place and no task: whoever learns its fate answers.
//! Several answers leave in one write. Knows no ledger: the handler does.

use std::sync::Arc;

use bytes::Bytes;
use quinn::{RecvStream, SendStream, VarInt};
use quipu_client::protocol::{
    Answer, AnyCall, Call, CloseCode, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES, MAX_WAITING_REQUESTS, RETRY_AFTER_MS,
    Rejection, Response, Unavailable,
};
use quipu_client::transport::close::close;
use quipu_client::transport::frame::{Batch, FrameReader};
use quipu_crypto::key::PublicKey;
use quipu_ledger::codec;
use quipu_ledger::limits::{MAX_PROOF_BYTES, MAX_RECEIPT_BYTES, MAX_TRANSACTION_BYTES};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::CallHandler;
use super::context::Shared;
use super::session::{End, end_of};
use crate::protocol::responder::Reply;

/// Most bytes of requests that wait on one connection.
const REQUEST_BUDGET: usize = 64 * 1024 * 1024;
/// Most bytes of answers that are made or wait to be written on one connection.
const ANSWER_BUDGET: usize = 32 * 1024 * 1024;
/// Most calls of one connection that wait for something to happen ([`Call::waits`]).
const MAX_AWAITS: usize = 64;
/// Longest answer that is neither a value nor a page nor a block.
const SMALL_ANSWER: usize = 4 * 1024;
/// Longest answer to [`Call::Measures`]: every bucket of every stage full, and every thread named.
const LONGEST_MEASURES: usize = 128 * 1024;
/// Answers that are written at a time, and most refusals that wait to be written.
const OUTGOING: usize = 512;

const _: () = assert!(MAX_WAITING_REQUESTS * SMALL_ANSWER <= ANSWER_BUDGET);

/// What one connection may hold at a time.
struct Budget {
    waiting: Arc<Semaphore>,
    requests: Arc<Semaphore>,
    answers: Arc<Semaphore>,
    awaits: Arc<Semaphore>,
    refusals: Arc<Semaphore>,
}

/// Given back when dropped.
struct Charge {
    _waiting: OwnedSemaphorePermit,
    _request: OwnedSemaphorePermit,
    _await: Option<OwnedSemaphorePermit>,
}

impl Budget {
    fn new() -> Self {
        Self {
            waiting: Arc::new(Semaphore::new(MAX_WAITING_REQUESTS)),
            requests: Arc::new(Semaphore::new(REQUEST_BUDGET)),
            answers: Arc::new(Semaphore::new(ANSWER_BUDGET)),
            awaits: Arc::new(Semaphore::new(MAX_AWAITS)),
            refusals: Arc::new(Semaphore::new(OUTGOING)),
        }
    }

    /// A place for a request, or none where the client must come back later.
    fn charge(&self, call: &AnyCall, bytes: usize) -> Option<Charge> {
        let bytes = u32::try_from(bytes).ok()?;
        let waits = call.waits();
        Some(Charge {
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

/// An answer on its way to the writer, with what it holds until it is written: so there are only so many.
struct Outgoing {
    frame: Bytes,
    _place: Option<Charge>,
    _room: Option<OwnedSemaphorePermit>,
}

/// Serves a client until it goes, is no longer allowed, or the node closes.
pub(crate) async fn run(shared: &Arc<Shared>, caller: PublicKey, connection: quinn::Connection) {
    let stream = tokio::select! {
        stream = connection.accept_bi() => stream,
        code = shared.closed() => {
            close(&connection, code);
            return;
        }
        () = shared.until_not(|directory| directory.members.contains(&caller)) => {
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
    let mut client = Service {
        caller,
        handler: Arc::clone(&shared.calls),
        budget: Budget::new(),
        outgoing,
    };
    let reader = FrameReader::new(receiving, MAX_REQUEST_BYTES);
    let (end, drain) = tokio::select! {
        end = client.read(reader, &mut calls) => (end, end.is_none()),
        _ = &mut writer => (None, false),
        code = shared.closed() => (Some(code), code == CloseCode::Stopping),
        () = shared.until_not(|directory| directory.members.contains(&caller)) => (Some(CloseCode::Stranger), false),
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
        // The client has ended its stream: it is done.
        None => connection.close(VarInt::from_u32(0), b""),
    }
}

/// The parts of a connection that its calls share.
struct Service {
    caller: PublicKey,
    handler: Arc<dyn CallHandler>,
    budget: Budget,
    outgoing: mpsc::UnboundedSender<Outgoing>,
}

impl Service {
    /// Begins a call for each request until the stream ends: none where it ended well.
    async fn read(&mut self, mut reader: FrameReader<RecvStream>, calls: &mut JoinSet<()>) -> End {
        loop {
            while calls.try_join_next().is_some() {}
            let bytes = match reader.next().await {
                Ok(Some(bytes)) => bytes,
                Ok(None) => return None,
                Err(error) => return end_of(&error),
            };
            let (number, call) = match AnyCall::decode_request(&bytes) {
                Ok(request) => request,
                Err(error) => {
                    tracing::warn!(client = %self.caller, %error, "a request that is none");
                    return Some(CloseCode::Protocol);
                }
            };
            match self.budget.charge(&call, bytes.len()) {
                Some(charge) => self.begin(number, call, charge, calls),
                None => self.busy(number, &call).await?,
            }
        }
    }

    fn begin(&self, number: u64, call: AnyCall, charge: Charge, calls: &mut JoinSet<()>) {
        let outgoing = self.outgoing.clone();
        let caller = self.caller;
        if let AnyCall::Base(Call::Submit { transaction }) = call {
            // What it is answered with is small: its place alone bounds it.
            let reply = Reply::new(move |answer| {
                let frame = encode(number, answer);
                let (_place, _room) = (Some(charge), None);
                let _gone = outgoing.send(Outgoing { frame, _place, _room });
            });
            return self.handler.submit(caller, transaction, reply);
        }
        let handler = Arc::clone(&self.handler);
        let answers = Arc::clone(&self.budget.answers);
        calls.spawn(async move {
            let Ok(mut room) = answers.acquire_many_owned(longest_answer(&call)).await else {
                return;
            };
            let answer = match call {
                AnyCall::Base(call) => handler.call(caller, call).await,
                AnyCall::Extended(call) => handler.call_extended(caller, call).await,
            };
            let frame = encode(number, answer);
            // What the answer does not take is free for others at once.
            let spare = room.num_permits().saturating_sub(frame.len());
            drop(room.split(spare));
            let (_place, _room) = (Some(charge), Some(room));
            let _gone = outgoing.send(Outgoing { frame, _place, _room });
        });
    }

    /// Tells the client to come back later. Waits where it does not take its answers: then it is read no further.
    async fn busy(&self, number: u64, call: &AnyCall) -> Option<()> {
        let answer = match call {
            AnyCall::Base(Call::Submit { .. }) => Answer::Rejected(Rejection::Busy {
                retry_after_ms: RETRY_AFTER_MS,
            }),
            _ => Answer::Unavailable(Unavailable::Busy),
        };
        let _room = Some(Arc::clone(&self.budget.refusals).acquire_owned().await.ok()?);
        let frame = encode(number, answer);
        let _place = None;
        self.outgoing.send(Outgoing { frame, _place, _room }).ok()
    }
}

/// Longest answer that a call can get, bytes.
fn longest_answer(call: &AnyCall) -> u32 {
    let bytes = match call {
        AnyCall::Base(call) => longest_base_answer(call),
        AnyCall::Extended(_) => MAX_RESPONSE_BYTES,
    };
    u32::try_from(bytes).unwrap_or(u32::MAX)
}

const fn longest_base_answer(call: &Call) -> usize {
    match call {
        Call::Submit { .. } | Call::Lookup { .. } | Call::Status | Call::Change { .. } | Call::Transfer { .. } => {
            SMALL_ANSWER
        }
        Call::Measures => LONGEST_MEASURES,
        Call::Get { .. } => MAX_TRANSACTION_BYTES.saturating_add(SMALL_ANSWER),
        Call::Prove { .. } => MAX_RECEIPT_BYTES.saturating_add(SMALL_ANSWER),
        Call::ProveState { .. } => MAX_PROOF_BYTES.saturating_add(SMALL_ANSWER),
        // It may wait long, so it does not hold what its answer may take; how many there are is bounded instead.
        Call::Await { .. } | Call::AwaitCertified { .. } | Call::Backup { .. } => SMALL_ANSWER,
        Call::Scan { .. } | Call::History { .. } | Call::Block { .. } | Call::Membership | Call::Supply(_) => {
            MAX_RESPONSE_BYTES
        }
    }
}

/// The bytes of a response; an answer that is too long becomes one that says so.
fn encode(number: u64, answer: Answer) -> Bytes {
    let bytes = codec::encode(&Response { number, answer });
    if bytes.len() <= MAX_RESPONSE_BYTES {
        return bytes.into();
    }
    let detail = format!("its answer has {} bytes; ask for less at a time", bytes.len());
    let answer = Answer::Unavailable(Unavailable::Invalid(detail));
    codec::encode(&Response { number, answer }).into()
}

/// Writes answers until no more can come or the stream is gone.
async fn write(mut stream: SendStream, mut answers: mpsc::UnboundedReceiver<Outgoing>) {
    let mut batch = Batch::default();
    let mut taken = Vec::new();
    loop {
        let count = tokio::select! {
            count = answers.recv_many(&mut taken, OUTGOING) => count,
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
    // All is written: wait until it has also arrived.
    if stream.finish().is_ok() {
        let _ = stream.stopped().await;
    }
}
