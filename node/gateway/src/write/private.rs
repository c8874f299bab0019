//! Puts and erasures of private values.
//!
//! The store of idempotency keys outlives an erasure, so it must not allow a guessed value to be confirmed. A put's
//! fingerprint therefore leaves the value out. Its stored reply has the salted hash that the chain has too, and a
//! repeat is compared with the vault's file for that hash.

use std::io;

use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use parking_lot::Mutex;
use quipu_client::private::PrivateError;
use quipu_ledger::codec;
use quipu_ledger::display::quoted;
use quipu_ledger::operation::{Condition, Operation};
use quipu_node::server::{Problem, RequestIds, body_format};

use super::request::PrivatePutRequest;
use super::{Write, WriteRequest};
use crate::config::Access;
use crate::delivery::fingerprint;
use crate::private::{PrivateRequest, path_alias};
use crate::reply::{Reply, unavailable};

impl WriteRequest {
    async fn open_private(&self) -> Result<PrivateRequest<'_>, Problem> {
        self.params.reject_unknown()?;
        if self.prechecks {
            return Err(Problem::invalid("'precheck' does not apply here: a private value never reaches the chain"));
        }
        PrivateRequest::open(&self.gateway, &self.caller, Access::Write, &self.params, self.received_at).await
    }

    pub(super) async fn put_private(mut self) -> Result<Response, Problem> {
        let readers = self.params.take_parsed::<String>("readers")?;
        let body = std::mem::take(&mut self.body);
        let request = self.open_private().await?;
        let format = body_format(&self.parts.headers)?;
        let (value, readers) = PrivatePutRequest::decode(format, body, readers.as_deref())?;
        let values = &request.values;
        let vault = &request.vault;
        let identity = &request.identity;
        let key = &request.path.key;
        // A new plan follows a verified failure. That attempt's files may be for a replaced recipient, or of a key that
        // another organisation has taken, so that this one could never erase them.
        let last_hash = Mutex::new(None::<String>);
        let discard = || async {
            let Some(hash) = last_hash.lock().take() else {
                return Ok(());
            };
            request.call(values.discard_put(vault, key, &hash)).await
        };
        let plan = || async {
            discard().await?;
            let put = values.prepare_put(vault, identity, key, &value, &readers);
            let put = request.call(put).await?;
            *last_hash.lock() = Some(put.hash.clone());
            Ok(Write { hash: Some(put.hash), warnings: put.warnings, ..write(put.operations) })
        };
        let public = fingerprint(self.params.path(), true, &codec::encode(&readers));
        let (reply, is_replay) = self.deliver(&request.member, &[].into(), public, with_hash, plan).await?;
        let hash = reply.field("hash");
        // Another gateway has put its own ciphertext, or settled the key in another way.
        let has_lost = (is_replay || reply.is_key_reused()) && hash.as_str() != last_hash.lock().as_deref();
        if has_lost || reply.needs_new_plan() || reply.is_unsigned() {
            discard().await?;
        }
        if is_replay && let Some(hash) = hash.as_str() {
            let is_same = request.call(async {
                match values.finish_put(vault, key).await {
                    Err(PrivateError::Erased(_)) => return Ok(Some(true)),
                    checked => checked?,
                }
                match values.open_version(vault, identity, key, hash).await {
                    Err(PrivateError::NotInVault(_)) if request.member.markers().is_some() => Ok(None),
                    first => Ok(Some(first? == value)),
                }
            });
            let missing = "a put with this key was applied, but this gateway's vault lacks its file to compare the \
                           value with; give all gateways the same vault";
            if !is_same.await?.ok_or_else(|| unavailable(missing))? {
                let refusal = Reply::key_reused("the key was first used with another value", &reply);
                return Ok(refusal.into_response());
            }
        }
        self.respond(&request.member, reply, is_replay).await
    }

    pub(super) async fn erase_private(self) -> Result<Response, Problem> {
        let request = self.open_private().await?;
        let values = &request.values;
        let path = &request.path;
        let plan = || {
            request.call(async {
                if !self.params.has_exact_key()
                    && let Some(other) =
                        path_alias::find(request.member.ledgers.first(), path, values.organisation()).await?
                {
                    return Err(PrivateError::Invalid(format!(
                        "a proxy may have changed the key {} into this path, and an erasure is final; write '-' in the \
                         key's place, and send the key as 'exact_key' in the query",
                        quoted(&other)
                    )));
                }
                let mut operations = values.prepare_erase(&path.key).await?;
                // Another organisation's files may be in another vault, so a 200 would be false.
                values.check_identity(&request.identity).await?;
                values.check_erase(&request.vault, &path.key).await?;
                // A prefix in S3 vanishes with its last object, so an empty one is a mistake only in the first erasure.
                // The check precedes the transaction, because a repeat of the request must fail too.
                if !operations.is_empty() && !request.vault.exists().await? {
                    let cause = io::Error::new(io::ErrorKind::NotFound, "it does not exist; check --vault");
                    return Err(PrivateError::Vault(request.vault.to_string(), cause));
                }
                // This gives the reply a transaction even if the key is erased already.
                operations.push(Operation::Require {
                    namespace: path.namespace.clone(),
                    key: path.key.clone().into(),
                    condition: Condition::Absent,
                });
                Ok(write(operations))
            })
        };
        let public = fingerprint(self.params.path(), false, &[]);
        let (mut reply, is_replay) = self.deliver(&request.member, &[].into(), public, |reply, _| reply, plan).await?;
        // A replay does this too, because the first request may have ended before it.
        if reply.status == StatusCode::OK {
            let deleted = request.call(values.finish_erase(&request.vault, &path.key)).await?;
            let ids = RequestIds::current();
            tracing::info!(
                caller = self.caller.id(),
                path = self.params.path(),
                deleted,
                request_id = ids.request_id(),
                trace_id = ids.trace_id(),
                "private erasure"
            );
            reply = reply.with_field("key", path.key.as_str().into());
            reply = reply.with_field("deleted", deleted.to_string().into());
        }
        self.respond(&request.member, reply, is_replay).await
    }
}

/// No operation has an origin in the request, so a failed condition leads to a new plan.
fn write(operations: Vec<Operation>) -> Write {
    Write { operations, ..Write::default() }
}

/// Adds the hash that `operations` have put to the reply.
fn with_hash(reply: Reply, operations: &[Operation]) -> Reply {
    let hash = operations.iter().find_map(|operation| match operation {
        Operation::Put { key, value, .. } if !key.starts_with(b".") => str::from_utf8(value).ok(),
        _ => None,
    });
    reply.with_field("hash", hash.into())
}
