//! Delivers each write to the ledger, and at most once for each `Idempotency-Key`.
//!
//! Invariants, for one key:
//! - Only the request that holds the key's [lock](locks) signs, sends or stores anything.
//! - Signed bytes are logged, then durable, and only then sent. The ledger executes the same bytes at most once.
//! - They are replaced by another attempt only after the client has established that they have had no effect.
//! - A refusal is durable before it is reported, because a repeat would otherwise try again and might succeed. A success
//!   needs no second fsync, because a repeat can derive it from the signed bytes.

mod group_commit;
mod key;
mod locks;
mod record;
mod store;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use quipu_client::linked::{Ledgers, LinkedError, Written};
use quipu_client::{ClientError, Journal, ReadError, SendError, SignedWrite, WriteError};
use quipu_crypto::id::NetworkId;
use quipu_ledger::operation::Operation;
use quipu_node::server::{Problem, ProblemType};

use self::key::Key;
pub(crate) use self::key::{fingerprint, payment_id};
pub(crate) use self::record::Fingerprint;
use self::record::{Record, State};
use self::store::Store;
pub(crate) use self::store::StoreError;
use crate::reply::{self, Reply};
use crate::write::Write;
use crate::{audit, log};

/// How long a repeat waits for a request with the same key.
const MAX_LOCK_WAIT: Duration = Duration::from_secs(10);
const RETRY_AFTER_MS: u64 = 1000;

const REPEAT_HINT: &str = "repeat the request with the same Idempotency-Key";
pub(crate) const KEY_REUSED: ProblemType = (
    "idempotency_key_reused",
    StatusCode::UNPROCESSABLE_ENTITY,
    "The Idempotency-Key belongs to another request",
    "repeat the first request unchanged, or use a new key for a new request",
);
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
}

impl Deliveries {
    /// Opens or creates the store in `dir`, and locks it against other processes.
    pub(crate) fn open(dir: &Path, network: NetworkId, retention: Duration) -> Result<Self, StoreError> {
        Ok(Self {
            store: Arc::new(Store::open(&dir.join("idempotency"), network, retention)?),
        })
    }

    /// Whether the store cannot be written now.
    pub(crate) fn is_failing(&self) -> bool {
        self.store.is_failing()
    }

    /// Returns the reply to a write, and whether it is the outcome of an earlier request. `plan` is run only if
    /// something has to be signed.
    pub(crate) async fn run(
        &self,
        caller: &str,
        headers: &HeaderMap,
        fingerprint: Fingerprint,
        amend: Amend,
        ledgers: &Ledgers,
        plan: impl Future<Output = Result<Write, Problem>>,
    ) -> Result<(Reply, bool), Problem> {
        let Some(key) = Key::of(caller, headers)? else {
            return Ok((deliver(caller, None, amend, ledgers, plan.await?).await?.0, false));
        };
        let store = Arc::clone(&self.store);
        let entry = Entry {
            store,
            key,
            fingerprint,
        };
        let lock = match self.store.locks.try_lock(key) {
            Ok(lock) => lock,
            Err(_) => {
                // A different request is refused without waiting.
                entry.read().await?;
                let lock = tokio::time::timeout(MAX_LOCK_WAIT, self.store.locks.lock(key)).await;
                lock.map_err(|_| retryable(KEY_IN_USE, "the first request has no outcome yet"))?
            }
        };
        let earlier = match entry.read().await? {
            Some(State::Answered { status, body }) => return Ok((Reply { status, body }, true)),
            Some(State::Signed { write, is_sharded }) => {
                let written = Box::pin(ledgers.settle(&write)).await.map_err(unknown)?;
                let reply = written.map(|written| Reply::of(&Ok(written), &[], is_sharded));
                match &write {
                    SignedWrite::Transaction(signed) => reply.map(|reply| amend(reply, &signed.body().operations)),
                    SignedWrite::Intent(_) => reply,
                }
            }
            None => None,
        };
        let is_replay = earlier.is_some();
        let (reply, is_final) = match earlier {
            Some(reply) => (reply, true),
            None => match plan.await {
                Ok(write) => deliver(caller, Some(entry), amend, ledgers, write).await?,
                Err(problem) => unsigned(problem.into()),
            },
        };
        if is_final {
            let Reply { status, body } = reply.clone();
            let record = Record::new(fingerprint, State::Answered { status, body });
            if status == StatusCode::OK {
                self.store.put_later(key, &record, lock);
            } else {
                self.store.put(key, &record).await.map_err(store_failure)?;
            }
        }
        Ok((reply, is_replay))
    }
}

/// A request's place in the store.
#[derive(Clone, Debug)]
struct Entry {
    store: Arc<Store>,
    key: Key,
    fingerprint: Fingerprint,
}

impl Entry {
    async fn read(&self) -> Result<Option<State>, Problem> {
        match self.store.get(self.key).await.map_err(store_failure)? {
            Some(record) if record.fingerprint != self.fingerprint => Err(Problem::new(
                KEY_REUSED,
                "the key was first used with another route or body",
            )),
            record => Ok(record.map(|record| record.state)),
        }
    }
}

/// The journal of one request. It logs each attempt, and stores it if the request has a key.
#[derive(Debug)]
struct Attempts {
    caller: String,
    entry: Option<Entry>,
    is_sharded: bool,
    latest: Mutex<Option<SignedWrite>>,
}

impl Journal for Attempts {
    fn record(&self, write: SignedWrite) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send + '_>> {
        log::buffered(|| match &write {
            SignedWrite::Transaction(signed) => audit::transaction(&self.caller, signed),
            SignedWrite::Intent(signed) => audit::intent(&self.caller, signed),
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

/// Signs and sends `write`. Returns the reply, and whether every repeat must get the same.
async fn deliver(
    caller: &str,
    entry: Option<Entry>,
    amend: Amend,
    ledgers: &Ledgers,
    write: Write,
) -> Result<(Reply, bool), Problem> {
    let is_sharded = write.shards.is_some();
    let attempts = Arc::new(Attempts {
        caller: caller.to_owned(),
        entry,
        is_sharded,
        latest: Mutex::default(),
    });
    let journal: Arc<dyn Journal> = attempts.clone();
    let result = match write.shards {
        Some(shards) => {
            let shards = shards.with_memo(write.memo).with_journal(journal);
            Box::pin(shards.apply(&write.operations)).await
        }
        None => {
            let ledger = ledgers.first();
            let writer = ledger.writer().with_memo(write.memo).with_journal(journal);
            // A repeat sends a stored transaction unchecked, so none is signed until the namespaces are known.
            let applied = match ledger
                .client
                .refuse_plain_values(&write.operations, ledger.timeout)
                .await
            {
                Ok(()) => Box::pin(writer.apply(&write.operations)).await,
                Err(error) => Err(SendError::from(error).into()),
            };
            match applied {
                Ok(applied) => Ok(Written::Transaction(ledger.clone(), applied)),
                Err(error) => Err(LinkedError::Write(ledger.name.clone(), error)),
            }
        }
    };
    let (reply, latest) = (
        Reply::of(&result, &write.origins, is_sharded),
        attempts.latest.lock().take(),
    );
    let Err(error) = &result else {
        return Ok((amend(reply, &write.operations), true));
    };
    let Some(latest) = latest else {
        return Ok(unsigned(reply));
    };
    match error {
        LinkedError::Write(_, WriteError::Unrecorded(cause)) => Err(store_failure(cause)),
        _ if reply.status >= 500 => Ok((reply, false)),
        LinkedError::Write(_, WriteError::Failed { reason, .. }) if !reason.is_definitive() => Err(unknown(error)),
        // After a failure, the caller may try again with a new key. So the node's word is not enough.
        LinkedError::Write(_, WriteError::Failed { .. } | WriteError::RuleFailed { .. })
        | LinkedError::Aborted(..)
        | LinkedError::RuleFailed(..) => match Box::pin(ledgers.settle(&latest)).await.map_err(unknown)? {
            Some(written) => Ok((amend(Reply::of(&Ok(written), &[], is_sharded), &write.operations), true)),
            // The caller is told to repeat the request, which must then be tried again.
            None if reply.status == StatusCode::CONFLICT => Ok((reply, false)),
            None => Ok((reply, true)),
        },
        // These have no proof, but nothing is signed after a final reply.
        LinkedError::Write(
            _,
            WriteError::Rejected(_) | WriteError::Request(ReadError::Client(ClientError::Refused { .. })),
        ) => Ok((reply, true)),
        _ => Err(unknown(error)),
    }
}

/// A reply for which nothing was signed, and whether it is final. After a refusal the caller may use a new key, so a
/// delayed copy of the request must be refused too. An invalid request can be corrected under the same key.
fn unsigned(reply: Reply) -> (Reply, bool) {
    let is_refusal = reply.status == StatusCode::UNPROCESSABLE_ENTITY;
    (reply, is_refusal)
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
    retryable(
        STORE_UNAVAILABLE,
        "its disk may be full; the gateway's log has the cause",
    )
}
