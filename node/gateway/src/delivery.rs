//! Delivers each write to the ledger, and at most once for each `Idempotency-Key`.
//!
//! Invariants, for one key:
//! - Only the request that holds the key's [lock](locks) signs, sends or stores anything.
//! - Signed bytes are logged, then durable, and only then sent. The ledger executes the same bytes at most once.
//! - They are replaced by another attempt only after the client has established that they have had no effect.
//! - A refusal is durable before it is reported, because a repeat would otherwise try again and might succeed. A success
//!   needs no second fsync, because a repeat can derive it from the signed bytes.
//!
//! The store is one gateway's. Several gateways agree through [markers](marker).

mod database;
mod group_commit;
mod key;
mod locks;
pub(crate) mod marker;
mod record;
mod store;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use quipu_client::linked::{Ledgers, LinkedError, Written};
use quipu_client::rules::RulesError;
use quipu_client::{Applied, ClientError, Journal, ReadError, SendError, SignedWrite, WriteError, Writer};
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Operation;
use quipu_ledger::result::Reason;
use quipu_node::server::{Problem, ProblemType, RequestIds};

use self::key::Key;
pub(crate) use self::key::{fingerprint, payment_id};
use self::marker::{Markers, Slot};
pub(crate) use self::record::Fingerprint;
use self::record::{Record, State};
use self::store::Store;
pub(crate) use self::store::StoreError;
use crate::member::Member;
use crate::reply::{self, Reply};
use crate::write::Write;
use crate::{audit, log};

/// How long a repeat waits for a request with the same key.
const MAX_LOCK_WAIT: Duration = Duration::from_secs(10);
const RETRY_AFTER_MS: u64 = 1000;

const REPEAT_HINT: &str = "repeat the request with the same Idempotency-Key";
const KEY_IN_USE: ProblemType = (
    "idempotency_key_in_use",
    StatusCode::CONFLICT,
    "A request with this Idempotency-Key is still running",
    REPEAT_HINT,
);
const STORE_UNAVAILABLE: ProblemType = (
    "store_unavailable",
    StatusCode::SERVICE_UNAVAILABLE,
    "The gateway cannot use its store of idempotency keys",
    REPEAT_HINT,
);

/// Completes the reply to an applied transaction from its operations, before the reply is stored.
pub(crate) type Amend = fn(Reply, &[Operation]) -> Reply;

#[derive(Debug)]
pub(crate) struct Deliveries {
    store: Arc<Store>,
    /// Set before the first request, or never.
    pub(crate) markers: Arc<OnceLock<Markers>>,
}

impl Deliveries {
    /// Opens or creates the store in `dir`, and locks it against other processes.
    pub(crate) fn open(dir: &Path, network: NetworkId, retention: Duration) -> Result<Self, StoreError> {
        Ok(Self {
            store: Arc::new(Store::open(&dir.join("idempotency"), network, retention)?),
            markers: Arc::default(),
        })
    }

    /// Whether the store or the markers cannot be written now.
    pub(crate) fn is_failing(&self) -> bool {
        self.store.is_failing() || self.markers.get().is_some_and(|it| it.require_usable().is_err())
    }

    /// Returns the reply to a write, and whether it is the outcome of an earlier request. `plan` is run only if
    /// something has to be signed.
    pub(crate) async fn run(
        &self,
        caller: &str,
        headers: &HeaderMap,
        fingerprint: Fingerprint,
        amend: Amend,
        member: &Member,
        plan: impl Future<Output = Result<Write, Problem>>,
    ) -> Result<(Reply, bool), Problem> {
        let ledgers = &member.ledgers;
        let Some(key) = Key::of(caller, headers)? else {
            return Ok((deliver(caller, None, amend, ledgers, plan.await?).await?.0, false));
        };
        let slot = self.markers.get().map(|markers| Slot::new(markers, ledgers, key, fingerprint));
        let lock = self.store.locks.try_lock(key);
        // A different request is refused without waiting.
        if lock.is_err()
            && let Some(other) = self.read(key).await?.filter(|it| it.fingerprint != fingerprint)
        {
            return Box::pin(refuse_reuse(slot.as_ref(), other.state.into())).await;
        }
        let lock = match lock {
            Ok(lock) => lock,
            Err(_) => {
                let lock = tokio::time::timeout(MAX_LOCK_WAIT, self.store.locks.lock(key)).await;
                lock.map_err(|_| retryable(KEY_IN_USE, "the first request has no outcome yet"))?
            }
        };
        let earlier = match self.read(key).await? {
            // If the other request has had no effect and never will, this one gets the key.
            Some(other) if other.fingerprint != fingerprint => {
                let outcome = Box::pin(settle(&other.state, amend, ledgers)).await;
                if let Some(first) = outcome.unwrap_or_else(|_| Some(other.state.into())) {
                    return Box::pin(refuse_reuse(slot.as_ref(), first)).await;
                }
                None
            }
            Some(Record { state: State::Answered { status, body }, .. }) => {
                return Ok((Reply { status, body }.with_new_key_hint(), true));
            }
            Some(record) => Box::pin(settle(&record.state, amend, ledgers)).await?,
            None => None,
        };
        let (reply, end) = if let Some(reply) = earlier {
            (reply, End::Replayed)
        } else if let Some(slot) = &slot
            && let Some(first) = Box::pin(slot.find()).await?
        {
            // A transaction would fail on the marker too, but it would leave its values in the chain.
            first
        } else {
            let entry = Entry { store: Arc::clone(&self.store), key, fingerprint };
            let write = plan.await.and_then(|write| match &slot {
                Some(slot) => slot.mark(write),
                None => Ok(write),
            });
            let (reply, end) = match write {
                Ok(write) => deliver(caller, Some(entry), amend, ledgers, write).await?,
                Err(problem) => unsigned(problem.into()),
            };
            match &slot {
                _ if member.rotation.explains(&reply) => (reply, End::Open),
                Some(slot) => Box::pin(slot.agree(caller, reply, end)).await?,
                None => (reply, end),
            }
        };
        if end == End::Open {
            return Ok((reply, false));
        }
        let Reply { status, body } = reply.clone();
        let record = Record::new(fingerprint, State::Answered { status, body });
        if status == StatusCode::OK {
            self.store.put_later(key, &record, lock);
        } else {
            self.store.put(key, &record).await.map_err(store_failure)?;
        }
        Ok((reply.with_new_key_hint(), end == End::Replayed))
    }

    async fn read(&self, key: Key) -> Result<Option<Record>, Problem> {
        self.store.get(key).await.map_err(store_failure)
    }
}

/// What a reply means for the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// It is not the key's outcome.
    Open,
    /// Every repeat must get the same.
    Final,
    /// It is final, and the outcome of an earlier request.
    Replayed,
}

/// A request's place in the store.
#[derive(Clone, Debug)]
struct Entry {
    store: Arc<Store>,
    key: Key,
    fingerprint: Fingerprint,
}

/// What the store knows of a request's outcome.
impl From<State> for Reply {
    fn from(state: State) -> Self {
        match state {
            State::Answered { status, body } => Self { status, body },
            State::Signed { write, .. } => Self::unsettled(&write),
        }
    }
}

/// The outcome of a stored request. `None` if its latest attempt has had no effect, and never will.
async fn settle(state: &State, amend: Amend, ledgers: &Ledgers) -> Result<Option<Reply>, Problem> {
    let State::Signed { write, is_sharded } = state else {
        return Ok(Some(state.clone().into()));
    };
    let written = ledgers.settle(write).await.map_err(unknown)?;
    let reply = written.map(|written| Reply::of(&Ok(written), &[], *is_sharded));
    Ok(match write {
        SignedWrite::Transaction(signed) => reply.map(|reply| amend(reply, &signed.body().operations)),
        SignedWrite::Intent(_) => reply,
    })
}

/// Answers a request whose key the store has for another, with the outcome `first`. A marker takes precedence, because
/// that other request may have lost the key to this one at another gateway.
async fn refuse_reuse(slot: Option<&Slot<'_>>, first: Reply) -> Result<(Reply, bool), Problem> {
    if let Some(slot) = slot
        && let Some((reply, end)) = slot.find().await?
    {
        return Ok(match end {
            End::Open => (reply, false),
            End::Final | End::Replayed => (reply.with_new_key_hint(), true),
        });
    }
    Ok((reused(&first), false))
}

fn reused(first: &Reply) -> Reply {
    Reply::key_reused("the key was first used with another route or body", first)
}

/// The journal of one request. It logs each attempt, and stores it if the request has a key.
#[derive(Debug)]
struct Attempts {
    caller: String,
    ids: RequestIds,
    entry: Option<Entry>,
    is_sharded: bool,
    latest: Mutex<Option<SignedWrite>>,
}

impl Journal for Attempts {
    fn record(&self, write: SignedWrite) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send + '_>> {
        log::buffered(|| match &write {
            SignedWrite::Transaction(signed) => audit::transaction(&self.caller, &self.ids, signed),
            SignedWrite::Intent(signed) => audit::intent(&self.caller, &self.ids, signed),
        });
        *self.latest.lock() = Some(write.clone());
        Box::pin(async move {
            let Some(entry) = &self.entry else {
                log::flush();
                return Ok(());
            };
            let is_sharded = self.is_sharded;
            let record = Record::new(entry.fingerprint, State::Signed { write, is_sharded });
            entry.store.put(entry.key, &record).await
        })
    }
}

/// Signs and sends `write`.
async fn deliver(
    caller: &str,
    entry: Option<Entry>,
    amend: Amend,
    ledgers: &Ledgers,
    mut write: Write,
) -> Result<(Reply, End), Problem> {
    let is_sharded = write.shards.is_some();
    let attempts = Arc::new(Attempts {
        caller: caller.to_owned(),
        ids: RequestIds::current(),
        entry,
        is_sharded,
        latest: Mutex::default(),
    });
    let journal: Arc<dyn Journal> = attempts.clone();
    let memo = std::mem::take(&mut write.memo);
    let result = match write.shards.take() {
        Some(shards) => {
            let shards = shards.with_memo(memo).with_journal(journal);
            let shards = if write.prechecks { shards.with_precheck() } else { shards };
            Box::pin(shards.apply(&write.operations)).await
        }
        None => {
            let ledger = ledgers.first();
            let writer = ledger.writer().with_memo(memo).with_journal(journal);
            let writer = if write.prechecks { writer.with_precheck() } else { writer };
            let writer = if write.has_reads { writer.without_declaring_reads() } else { writer };
            // A repeat sends a stored transaction unchecked, so none is signed until the namespaces are known.
            let applied = match ledger.client.refuse_plain_values(&write.operations, ledger.timeout).await {
                Ok(()) => Box::pin(apply(&writer, &write.operations, write.is_marked)).await,
                Err(error) => Err(SendError::from(error).into()),
            };
            match applied {
                Ok(applied) => Ok(Written::Transaction(ledger.clone(), applied)),
                Err(error) => Err(LinkedError::Write(ledger.name.clone(), error)),
            }
        }
    };
    let reply = Reply::of(&result, &write.origins, is_sharded).with_grant_hint(&write).with_outdated_reads(&write);
    let latest = attempts.latest.lock().take();
    let Err(error) = &result else {
        return Ok((amend(reply, &write.operations).with_warnings(write.warnings), End::Final));
    };
    // A final reply would need a marker, and so a transaction. The key stays free, and guards the caller's next try.
    if reply::foreseen_reason(error).is_some() {
        return Ok((reply, End::Open));
    }
    let Some(latest) = latest else {
        return Ok(unsigned(reply));
    };
    match error {
        LinkedError::Write(_, WriteError::Unrecorded(cause)) => Err(store_failure(cause)),
        _ if reply.status >= 500 => Ok((reply, End::Open)),
        LinkedError::Write(_, WriteError::Failed { reason, .. }) if !reason.is_definitive() => Err(unknown(error)),
        // After a failure, the caller may try again with a new key. So the failure needs a proof.
        LinkedError::Write(_, WriteError::Failed { .. } | WriteError::RuleFailed { .. })
        | LinkedError::Aborted(..)
        | LinkedError::RuleFailed(..) => match Box::pin(ledgers.settle(&latest)).await.map_err(unknown)? {
            Some(written) => {
                let reply = Reply::of(&Ok(written), &[], is_sharded);
                Ok((amend(reply, &write.operations).with_warnings(write.warnings), End::Final))
            }
            // The caller is told to repeat the request, which must then be tried again.
            None if reply.status == StatusCode::CONFLICT => Ok((reply, End::Open)),
            None => Ok((reply, End::Final)),
        },
        // These have no proof, but nothing is signed after a final reply.
        LinkedError::Write(
            _,
            WriteError::Rejected(_) | WriteError::Request(ReadError::Client(ClientError::Refused { .. })),
        ) => Ok((reply, End::Final)),
        _ => Err(unknown(error)),
    }
}

/// [`Writer::apply`], which does not recognise a repeated payment if the first one had another marker.
async fn apply(writer: &Writer, operations: &[Operation], is_marked: bool) -> Result<Applied, WriteError> {
    let result = writer.apply(operations).await;
    if let Err(
        WriteError::Failed { reason, .. }
        | WriteError::RuleFailed { reason, .. }
        | WriteError::Rules(RulesError::WouldFail { reason, .. }),
    ) = &result
        && is_marked
        && matches!(reason, Reason::RequirementFailed { .. })
        && let Some((unmarked, _)) = operations.split_last_chunk::<{ marker::OPERATIONS }>()
        && let Some(earlier) = Box::pin(writer.find_earlier(unmarked)).await?
    {
        return Ok(earlier);
    }
    result
}

/// A reply for which nothing was signed. After a refusal the caller may use a new key, so a
/// delayed copy of the request must be refused too. An invalid request can be corrected under the same key.
fn unsigned(reply: Reply) -> (Reply, End) {
    let is_refusal = reply.status == StatusCode::UNPROCESSABLE_ENTITY;
    (reply, if is_refusal { End::Final } else { End::Open })
}

fn retryable(kind: ProblemType, detail: &str) -> Problem {
    Problem::new(kind, detail).with_retry_after(RETRY_AFTER_MS)
}

fn unknown(cause: impl Display) -> Problem {
    reply::unknown(cause.to_string())
}

/// The cause names local paths, so it goes only to the log.
fn store_failure(cause: impl Display) -> Problem {
    tracing::error!(%cause, "the store of idempotency keys has failed");
    retryable(STORE_UNAVAILABLE, "its disk may be full; the gateway's log has the cause")
}
