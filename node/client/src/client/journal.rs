//! A write-ahead hook, with which an application can apply its operations exactly once across its own crashes.

use std::fmt::Debug;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use quipu_ledger::intent::SignedIntent;
use quipu_ledger::transaction::SignedTransaction;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;

use crate::WriteError;

/// One signed attempt to apply operations. It takes effect at most once, however often it is sent.
///
/// Its [encoding](quipu_ledger::codec) is stable, so a journal can store it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SignedWrite {
    /// The operations are on one ledger.
    Transaction(#[serde(serialize_with = "to_bytes", deserialize_with = "from_bytes")] SignedTransaction),
    /// The operations span shards.
    Intent(SignedIntent),
}

fn to_bytes<S: Serializer>(signed: &SignedTransaction, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(signed.bytes())
}

fn from_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SignedTransaction, D::Error> {
    SignedTransaction::decode(ByteBuf::deserialize(deserializer)?.into_vec()).map_err(serde::de::Error::custom)
}

/// Stores what a [`Writer`](crate::Writer) or [`Shards`](crate::linked::Shards) has signed, before it is sent.
///
/// One call of `apply` can sign several attempts, but each only after the previous one has failed, so it is enough to
/// keep the latest. After a crash, pass that to [`Ledgers::settle`](crate::linked::Ledgers::settle).
pub trait Journal: Debug + Send + Sync {
    /// Completes once `write` is durable. After an error it is not sent, and `apply` returns
    /// [`WriteError::Unrecorded`].
    fn record(&self, write: SignedWrite) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send + '_>>;
}

/// Records `write`, if there is a journal.
pub(crate) async fn record_in(journal: Option<&Arc<dyn Journal>>, write: SignedWrite) -> Result<(), WriteError> {
    let Some(journal) = journal else { return Ok(()) };
    let recorded = journal.record(write).await;
    recorded.map_err(|error| WriteError::Unrecorded(error.to_string()))
}
