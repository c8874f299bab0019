//! The routes that read the world state: one key, a range of keys, and the proof of a key.
//!
//! Reads are linearizable unless the request has `consistency=local`.

use std::time::Duration;

use quipu_client::At;
use quipu_client::protocol::{Consistency, Entry, ExtendedRequestBody, RequestBody, ResponseBody};
use quipu_crypto::id::Height;
use quipu_ledger::governance::{Level, SYSTEM_NAMESPACE};
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::Policy;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::state::StateKey;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::http::cursor::PageCursor;
use crate::api::http::params::Params;
use crate::api::http::policies::{is_companion, is_upgraded};
use crate::api::http::{Api, ApiResult, available, freshness, spec};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::{Binary, Digest, Number, Text, TransactionPosition};
use crate::server::problem::{INTERNAL, NOT_CERTIFIED, NOT_FOUND, Problem};

/// How long a request for a proof of the latest state waits for its certificate. It is longer than the wait for a fixed
/// height, because a repeated request starts again at a later height.
const LATEST_PROOF_TIMEOUT: Duration = Duration::from_secs(5);

/// A key of the world state with its value.
#[derive(Debug, Serialize, ToSchema)]
pub struct EntryView {
    namespace: String,
    key: Text,
    value: Text,
    /// The position of the transaction that wrote the value.
    version: TransactionPosition,
}

/// A value, and the height at which it was read.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct ValueView {
    #[serde(flatten)]
    entry: EntryView,
    /// The state was read as it was after this block.
    height: Number,
    /// The intent that has locked the key, and may yet change it. Absent if there is none, and with `at`.
    #[serde(skip_serializing_if = "Option::is_none")]
    in_doubt: Option<Digest>,
}

/// A page of the world state.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct EntryPage {
    /// The entries in ascending key order, or descending with `reverse`.
    entries: Vec<EntryView>,
    /// Pass this as `after` to get the next page; null on the last page.
    next: Option<String>,
    /// The state was read as it was after this block.
    height: Number,
    /// Whether the current membership lists the namespace, or the one whose companion it is. The system namespace
    /// exists once the chain is upgraded. A removed namespace can still have entries.
    namespace_exists: bool,
    /// True if the namespace is sharded, and otherwise absent. Each key then begins with the two bytes of its bucket.
    #[serde(skip_serializing_if = "Option::is_none")]
    sharded: Option<bool>,
}

/// List the keys and values of a namespace
#[utoipa::path(
    get,
    path = "/v1/state/{namespace}",
    operation_id = "list_state",
    tag = "state",
    params(
        spec::Namespace,
        ("prefix" = Option<String>, Query, description = "The key prefix, as percent-encoded bytes"),
        ("end" = Option<String>, Query,
            description = "Only keys that sort before this one, in either direction; percent-encoded bytes"),
        ("reverse" = Option<bool>, Query, description = "Lists the keys in descending order; default false"),
        spec::After, spec::At, spec::Limit, spec::Consistency,
    ),
    responses(
        (status = 200, description = "The entries; a short or empty page may still have a `next`", body = EntryPage),
        (status = 404, description = "This node has pruned the required blocks or has not fetched them yet"),
    ),
)]
pub(in crate::api::http) async fn list(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let namespace = params.namespace(2)?;
    let range = params.take_range(&namespace)?;
    let limit = params.take_limit()?;
    let consistency = params.take_consistency()?;
    let cursor = PageCursor::from_params(&api, &mut params, consistency, |key| hex::decode(key).ok()).await?;
    params.reject_unknown()?;
    let request = ExtendedRequestBody::ScanRange {
        range,
        after: cursor.after.clone().map(Into::into),
        at: cursor.at,
        limit,
        consistency: cursor.consistency(&api, consistency),
    };
    let (entries, next, height) = match api.call_extended(request).await? {
        ResponseBody::Entries { entries, next, height } => (entries, next, height),
        ResponseBody::NotFound { height } => return Err(not_executed(height)),
        _ => return Err(unexpected_response()),
    };
    memory.json(&EntryPage {
        entries: entries.into_iter().map(|entry| EntryView::new(namespace.as_str(), &entry)).collect(),
        next: next.map(|key| cursor.next(hex::encode(key), height)),
        height: height.into(),
        namespace_exists: namespace_exists(&api, &namespace)?,
        sharded: is_sharded(&api, &namespace)?.then_some(true),
    })
}

/// Get the value of a key
///
/// In a sharded namespace, the key must be the stored one: its bucket as two bytes, and then the plain key.
#[utoipa::path(
    get,
    path = "/v1/state/{namespace}/{key}",
    operation_id = "get_state",
    tag = "state",
    params(spec::Namespace, spec::Key, spec::At, spec::Consistency),
    responses(
        (status = 200, description = "The value; raw bytes come with Quipu-Height, Quipu-Version and Quipu-In-Doubt",
            content(
                (ValueView = "application/json"),
                (inline(Binary) = "application/octet-stream"),
            )),
        (status = 404, description = "The key has no value, or this node does not have the required blocks"),
        (status = 409, description = "The namespace is sharded, and this ledger does not serve the key's bucket"),
    ),
)]
pub(in crate::api::http) async fn get(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let namespace = params.namespace(2)?;
    let key = params.segment(3, "key")?.to_vec();
    let at = params.take_parsed("at")?;
    let consistency = params.take_consistency()?;
    params.reject_unknown()?;
    let at = api.height_at(at, consistency).await?;
    let (response, holder) = if at.is_some() {
        let request = RequestBody::Get { namespace: namespace.clone(), key, at, consistency };
        (api.service.handle_request(request).await, None)
    } else {
        api.service.get_with_lock(&namespace, &key, consistency).await
    };
    let ResponseBody::Value { entry, height } = available(response)? else {
        return Err(unexpected_response());
    };
    let Some(entry) = entry else {
        let mut detail = format!("the key has no value after block {height}");
        if !namespace_exists(&api, &namespace)? {
            detail = format!("there is no namespace '{namespace}' in this network, and {detail}");
        }
        return Err(Problem::new(NOT_FOUND, detail).with_lock_holder(holder));
    };
    if params.raw {
        return memory.raw_value(entry, height, holder);
    }
    memory.json(&ValueView {
        entry: EntryView::new(namespace.as_str(), &entry),
        height: height.into(),
        in_doubt: holder.map(Digest::from),
    })
}

/// Get a proof of a key's value
///
/// The proof shows the key's value, or that the key had none. Anyone with the genesis file can verify it offline with
/// `quipu proof verify`. It proves the state at a height. If `at` is a time, only this node vouches for that height.
///
/// The proof also shows the next key, and unsalted hashes of other records, from which a short value can be
/// guessed. The receipt of a transaction that only requires the value, or its absence, shows nothing else.
#[utoipa::path(
    get,
    path = "/v1/proof/{namespace}/{key}",
    operation_id = "get_proof",
    tag = "state",
    params(
        spec::Namespace, spec::Key, spec::At,
        ("max_age" = Option<u32>, Query, minimum = 0, maximum = 31_536_000,
            description = "Maximum age of the certified block in seconds; a quiet network adds a block. Not with `at`"),
    ),
    responses(
        (status = 200, description = "The proof; with `at`, Quipu-Height has its height",
            body = inline(Binary), content_type = "application/octet-stream"),
        (status = 404, description = "This node has pruned the required blocks or has not fetched them yet"),
        (status = 409, description = "The state is not certified yet; retry"),
    ),
)]
pub(in crate::api::http) async fn proof(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let key = StateKey::new(&params.namespace(2)?, params.segment(3, "key")?);
    let at: Option<At> = params.take_parsed("at")?;
    let max_age = freshness::take_max_age(&mut params)?;
    params.reject_unknown()?;
    if let Some(max_age) = max_age {
        if at.is_some() {
            return Err(Problem::invalid("'max_age' applies to the latest state; omit it or 'at'"));
        }
        api.await_fresh_block(max_age).await?;
    }
    let at = api.height_at(at, Consistency::Linearizable).await?;
    let question = StateQuery::Key(key);
    let consistency = Consistency::Linearizable;
    let response = match at {
        Some(_) => api.prove(RequestBody::ProveState { question, at, since: None, limit: 1, consistency }).await?,
        None => available(api.service.prove_latest_state(question, None, 1, consistency, LATEST_PROOF_TIMEOUT).await)?,
    };
    match response {
        ResponseBody::StateProof { proof } => match at {
            Some(height) => memory.raw_proof(proof.into_vec(), [("quipu-height", height.to_string())]),
            None => memory.raw_proof(proof.into_vec(), []),
        },
        ResponseBody::NotCertified => {
            Err(Problem::new(NOT_CERTIFIED, "that state is not certified yet").with_retry_after(100))
        }
        ResponseBody::NotFound { height } => Err(not_executed(height)),
        _ => Err(unexpected_response()),
    }
}

fn namespace_exists(api: &Api, namespace: &Namespace) -> Result<bool, Problem> {
    let membership = api.service.members.now();
    let store = &api.service.store;
    let is_listed = |name: &Namespace| membership.namespaces.iter().any(|rights| rights.name == *name);
    if is_listed(namespace) || (namespace.as_str() == SYSTEM_NAMESPACE && is_upgraded(store)) {
        return Ok(true);
    }
    let has_listed_base = Policy::base_of(namespace).is_some_and(|base| is_listed(&base));
    Ok(has_listed_base && api.service.read_store(|| is_companion(store, namespace))?)
}

fn is_sharded(api: &Api, namespace: &Namespace) -> Result<bool, Problem> {
    let store = &api.service.store;
    if store.level_at(api.executed_height()) < Level::SHARDS {
        return Ok(false);
    }
    let record = api.service.read_store(|| store.view()?.shard_record(namespace, None))?;
    Ok(record.is_some())
}

impl EntryView {
    /// The view of an entry of `namespace`.
    pub fn new(namespace: &str, entry: &Entry) -> Self {
        Self {
            namespace: namespace.to_owned(),
            key: entry.key.as_slice().into(),
            value: entry.value.as_slice().into(),
            version: entry.version.into(),
        }
    }
}

pub(in crate::api::http) fn not_executed(last: Height) -> Problem {
    Problem::invalid(format!("'at' is above the last block that this node has executed, which is {last}"))
}

/// The problem for a response of the wrong type, which would be a bug in the client service.
pub(in crate::api::http) fn unexpected_response() -> Problem {
    Problem::new(INTERNAL, "the client service returned an unexpected response")
}
