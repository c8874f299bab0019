//! Markers, which let the ledger decide between gateways that get the same request.
//!
//! A marker is a record in the ledger that holds the outcome for one idempotency key. Invariants:
//! - Every transaction that puts a marker requires it to be absent, so a key has one outcome.
//! - A write and its marker are in one transaction. Any other final reply is put into a marker before it is reported,
//!   because another gateway could otherwise still apply the request.
//! - A marker decides a reply only with a state proof, if the network has those.
//! - A marker decides a reply only if a node shows that one of the gateway's members has put it.

mod author;
pub(crate) mod upkeep;

use std::time::Duration;

use axum::http::StatusCode;
use parking_lot::Mutex;
use quipu_client::linked::{Ledgers, LinkedError};
use quipu_client::protocol::Entry;
use quipu_client::{ProofError, ReadError};
use quipu_ledger::limits::MAX_OPERATIONS;
use quipu_ledger::operation::{Condition, Namespace, Operation};
use quipu_ledger::state::StateKey;
use quipu_node::server::{Problem, ProblemType};
use serde::{Deserialize, Serialize};

use self::author::{Author, OwnMembers, READ_TIMEOUT};
use super::key::Key;
use super::record::{Fingerprint, now};
use super::{End, REPEAT_HINT, deliver, retryable, reused, unknown};
use crate::auth::FORBIDDEN;
use crate::reply::{self, PLAIN_VALUE, Reply};
use crate::write::Write;

/// The start of every marker's key. The namespace's other keys remain free for callers.
const PREFIX: &str = ".idempotency/";
/// How many operations a marker adds to the end of a transaction, where they shift no index of the caller's.
pub(super) const OPERATIONS: usize = 2;

const MARKERS_UNAVAILABLE: ProblemType = (
    "markers_unavailable",
    StatusCode::SERVICE_UNAVAILABLE,
    "The gateway cannot use its idempotency namespace",
    REPEAT_HINT,
);

/// The value of a marker, in JSON. This is a stored format.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Marker {
    /// The request's fingerprint, hashed with the idempotency key: a refused request may be in no block.
    #[serde(with = "hex")]
    request: [u8; 32],
    /// The end of the retention, in seconds since the Unix epoch.
    expires: u64,
    outcome: Outcome,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Outcome {
    /// The marker's transaction has applied the request. `hash` is that of a private value.
    Applied {
        #[serde(skip_serializing_if = "Option::is_none")]
        hash: Option<String>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        warnings: Vec<String>,
    },
    /// The request has changed nothing, and got this reply.
    Answered { status: u16, body: String },
}

/// The namespace in which a gateway keeps markers.
#[derive(Debug)]
pub(crate) struct Markers {
    namespace: Namespace,
    retention: Duration,
    /// Why the namespace must not be used, according to the latest check.
    fault: Mutex<Option<String>>,
    own: Mutex<OwnMembers>,
}

impl Markers {
    /// Whether this key is reserved for a marker.
    pub(crate) fn reserves(&self, namespace: &str, key: &[u8]) -> bool {
        namespace == self.namespace.as_str() && key.starts_with(PREFIX.as_bytes())
    }

    pub(crate) const fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Fails with 403 if a caller's operation names a marker, with which it could block or forge another's request.
    pub(crate) fn protect(&self, operations: &[Operation]) -> Result<(), Problem> {
        let is_reserved = |operation: &Operation| self.reserves(operation.namespace().as_str(), operation.key());
        if operations.iter().any(is_reserved) {
            let text = format!("the keys '{PREFIX}...' of '{}' belong to the gateway", self.namespace);
            return Err(Problem::new(FORBIDDEN, text));
        }
        Ok(())
    }

    /// The cause names members, so only the log has it.
    pub(super) fn require_usable(&self) -> Result<(), Problem> {
        if self.fault.lock().is_some() {
            return Err(retryable(MARKERS_UNAVAILABLE, "the gateway's log has the cause"));
        }
        Ok(())
    }
}

/// A request's place among the markers.
pub(super) struct Slot<'a> {
    markers: &'a Markers,
    ledgers: &'a Ledgers,
    key: Vec<u8>,
    request: [u8; 32],
}

impl<'a> Slot<'a> {
    pub(super) fn new(markers: &'a Markers, ledgers: &'a Ledgers, key: Key, fingerprint: Fingerprint) -> Self {
        let (name, request) = key.marker_hashes(fingerprint);
        Self { markers, ledgers, key: format!("{PREFIX}{}", hex::encode(name)).into_bytes(), request }
    }

    fn put(&self, value: Vec<u8>) -> Operation {
        Operation::Put { namespace: self.markers.namespace.clone(), key: self.key.clone(), value }
    }

    fn operations(&self, outcome: Outcome) -> [Operation; OPERATIONS] {
        let marker =
            Marker { request: self.request, expires: now().saturating_add(self.markers.retention).as_secs(), outcome };
        let absent = Operation::Require {
            namespace: self.markers.namespace.clone(),
            key: self.key.clone(),
            condition: Condition::Absent,
        };
        [absent, self.put(serde_json::to_vec(&marker).unwrap_or_default())]
    }

    /// Adds the marker to the transaction.
    pub(super) fn mark(&self, mut write: Write) -> Result<Write, Problem> {
        if let Some(shards) = &write.shards {
            return Err(Problem::invalid(format!(
                "'{}' is sharded, so its writes cannot share a transaction with the marker of an Idempotency-Key; \
                 send them to a single gateway that runs without --idempotency-namespace",
                shards.namespace()
            )));
        }
        if write.operations.len().saturating_add(OPERATIONS) > MAX_OPERATIONS {
            return Err(Problem::invalid(format!(
                "a transaction has at most {MAX_OPERATIONS} operations, and the gateway needs {OPERATIONS} of them \
                 for the Idempotency-Key; split the request"
            )));
        }
        let hash = write.hash.take();
        let warnings = write.warnings.clone();
        write.operations.extend(self.operations(Outcome::Applied { hash, warnings }));
        write.is_marked = true;
        Ok(write)
    }

    /// Turns the result of this gateway's own attempt into the reply that every gateway gives.
    pub(super) async fn agree(&self, caller: &str, reply: Reply, end: End) -> Result<(Reply, End), Problem> {
        if reply.status >= 500 || (reply.status == StatusCode::OK && reply.field("already") != true) {
            return Ok((reply, end));
        }
        if let Some(first) = self.find().await? {
            return Ok(first);
        }
        // Every gateway refuses a plain value, and the fingerprint would let members confirm a guess at it.
        if end == End::Open || reply.field("code") == PLAIN_VALUE {
            return Ok((reply, end));
        }
        let status = reply.status;
        let body = String::from_utf8_lossy(&reply.body).into_owned();
        let write =
            Write { operations: self.operations(Outcome::Answered { status, body }).into(), ..Write::default() };
        let (recorded, _) = deliver(caller, None, |reply, _| reply, self.ledgers, write).await?;
        match self.find().await? {
            Some((first, End::Replayed)) if recorded.status == StatusCode::OK => Ok((first, End::Final)),
            Some(first) => Ok(first),
            None if recorded.status >= 500 => Ok((recorded, End::Open)),
            None => {
                let namespace = self.markers.namespace.as_str();
                let cause = recorded.field("detail");
                tracing::error!(caller, namespace, %cause, "cannot write a marker");
                let text = format!("no marker could be written; the caller's member must be a writer of '{namespace}'");
                Err(retryable(MARKERS_UNAVAILABLE, &text))
            }
        }
    }

    /// The reply that follows from the marker, if there is one.
    pub(super) async fn find(&self) -> Result<Option<(Reply, End)>, Problem> {
        self.markers.require_usable()?;
        let ledger = self.ledgers.first();
        let unreadable = |error: ReadError| reply::problem(&LinkedError::Read(ledger.name.clone(), error));
        let entry = ledger.reader().get(&self.markers.namespace, &self.key).await;
        let Some(Entry { value, version, .. }) = entry.map_err(unreadable)? else {
            return Ok(None);
        };
        self.prove(&value).await?;
        let marker: Marker = serde_json::from_slice(&value).map_err(|_| {
            let text = format!("'{}' is not a marker; delete it", String::from_utf8_lossy(&self.key));
            retryable(MARKERS_UNAVAILABLE, &text)
        })?;
        let reader = ledger.client.reader(ledger.timeout.min(READ_TIMEOUT));
        let put = self.put(value);
        let id = match self.markers.author(&reader, &put, version).await.map_err(unknown)? {
            Author::Own(id) => id,
            // The member may once have been the gateway's, so applying the request again is no safer than the marker.
            Author::Other(member) => {
                let marker = String::from_utf8_lossy(&self.key);
                tracing::error!(%marker, member, "a member that is not the gateway's may have put this marker");
                let text = format!("another member may have put the marker '{marker}'; ask the operator to check it");
                return Err(retryable(MARKERS_UNAVAILABLE, &text));
            }
        };
        let first = match marker.outcome {
            Outcome::Answered { status, body } => Reply { status, body: body.into_bytes() },
            Outcome::Applied { hash, warnings } => Reply::applied(id, version, hash).with_warnings(warnings),
        };
        Ok(Some(if marker.request == self.request { (first, End::Replayed) } else { (reused(&first), End::Open) }))
    }

    /// A false marker could make the caller try again with a new key, or the gateway delete a private value.
    async fn prove(&self, value: &[u8]) -> Result<(), Problem> {
        let ledger = self.ledgers.first();
        let parameters = &ledger.genesis.membership().parameters;
        if !parameters.certificates || !parameters.state_proofs {
            return Ok(());
        }
        let key = StateKey::new(&self.markers.namespace, &self.key);
        match ledger.client.proven_record(key, None, ledger.timeout).await {
            Ok(proven) if proven == value => Ok(()),
            Err(ProofError::Unsupported) => Ok(()),
            Ok(_) => Err(unknown("the nodes report different markers for this key")),
            Err(error) => Err(unknown(format_args!("the key's marker is not proven: {error}"))),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn stored_markers_keep_their_format() {
        let markers = include_str!("../../tests/fixtures/markers-1.jsonl").lines();
        for line in markers {
            let marker: Marker = serde_json::from_str(line).unwrap();
            assert_eq!(serde_json::to_string(&marker).unwrap(), line);
        }
    }

    proptest! {
        #[test]
        fn a_damaged_marker_causes_no_panic(at in 0..100_usize, junk in "(?s).{0,4}") {
            for line in include_str!("../../tests/fixtures/markers-1.jsonl").lines() {
                let mut text = line.to_owned();
                text.insert_str(at, &junk);
                let _any = serde_json::from_str::<Marker>(&text);
            }
        }
    }
}
