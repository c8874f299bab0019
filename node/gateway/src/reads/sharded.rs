//! Reads of a sharded namespace by plain keys. A node knows only its own stored keys, so the Rust client routes these.

use axum::response::Response;
use quipu_client::linked::{Ledger, LinkedError, PastShard, Shards};
use quipu_client::protocol::{Consistency, Entry};
use quipu_client::{At, ReadError};
use quipu_crypto::id::Height;
use quipu_ledger::limits::MAX_KEY_BYTES;
use quipu_ledger::proof::StateQuery;
use quipu_ledger::shard::{Bucket, SHARD_PROOF_VERSION, ShardProof, ShardRecord, stored_key};
use quipu_ledger::state::StateKey;
use quipu_ledger::system::system_key;
use quipu_node::api::http::Params;
use quipu_node::api::http::view::EntryView;
use quipu_node::server::{Digest, MemoryReservation, NOT_FOUND, Number, Problem};
use serde::Serialize;
use serde_json::json;
use tokio::time::timeout;

use super::past::{read_problem, shard_before};
use super::reader::Reader;
use crate::reply;

/// Limits of a page. The first bounds the memory for merging, because a value can have 128 KiB.
const MAX_PAGE_ENTRIES: usize = 100;
const MAX_PAGE_BYTES: usize = 2 * 1024 * 1024;

const UNSUPPORTED_PAST_SCAN: &str = "in a scan of a sharded namespace, 'at' must be a time, and the prefix must have a \
                                     {tag}; for any other prefix, use `quipu scan --at TIME`";

/// The node's view of a value, with the shard to which its heights refer.
#[derive(Serialize)]
struct ValueView {
    #[serde(flatten)]
    entry: EntryView,
    height: Number,
    #[serde(skip_serializing_if = "Option::is_none")]
    in_doubt: Option<Digest>,
    shard: String,
}

pub(super) async fn value(shards: &Shards, mut params: Params, memory: MemoryReservation) -> Result<Response, Problem> {
    let at: Option<At> = params.take_parsed("at")?;
    let consistency = params.take_consistency()?;
    params.reject_unknown()?;
    let namespace = shards.namespace();
    let key = params.segment(3, "key")?;
    let (entry, ledger, height) = match at {
        None => shards.get(key, None, consistency).await.map_err(problem)?,
        Some(At::Height(height)) => shards.get(key, Some(height), consistency).await.map_err(problem)?,
        Some(At::Before(end)) => {
            let PastShard { ledger, height, .. } = Box::pin(shard_before(shards, key, end, consistency)).await?;
            let reader = ledger.reader();
            let read = reader.get_at(namespace, &stored_key(key), Some(height), consistency).await;
            let (entry, _) = read.map_err(|error| read_problem(&ledger, error))?;
            (entry.map(|entry| Entry { key: key.to_vec(), ..entry }), ledger, height)
        }
    };
    let holder = match at {
        Some(_) => None,
        None => ledger.lock_holder(namespace, &stored_key(key)).await.map_err(problem)?,
    };
    let Some(entry) = entry else {
        let detail = format!("the key has no value after block {height} of shard '{}'", ledger.name);
        return Err(Problem::new(NOT_FOUND, detail).with_lock_holder(holder));
    };
    if params.raw {
        return memory.raw_value(entry, height, holder);
    }
    memory.json(&ValueView {
        entry: EntryView::new(namespace.as_str(), &entry),
        height: height.into(),
        in_doubt: holder.map(Digest::from),
        shard: ledger.name,
    })
}

pub(super) async fn scan(shards: &Shards, mut params: Params, reader: Reader) -> Result<Response, Problem> {
    let range = params.take_range(shards.namespace())?;
    let after = params.take_bytes("after")?.map(hex::decode).transpose();
    let after = after.map_err(|_| Problem::invalid("'after' must be the `next` of the previous page"))?;
    let limit = usize::try_from(params.take_limit()?).unwrap_or(1).min(MAX_PAGE_ENTRIES);
    let consistency = params.take_consistency()?;
    let at: Option<At> = params.take_parsed("at")?;
    params.reject_unknown()?;
    let past = match at {
        None => None,
        Some(At::Before(end)) if Bucket::of_prefix(&range.prefix).is_some() => {
            Some(Box::pin(shard_before(shards, &range.prefix, end, consistency)).await?)
        }
        // A height has no meaning across shards, and a page at a time would cost a request for each bucket.
        Some(_) => return Err(Problem::invalid(UNSUPPORTED_PAST_SCAN)),
    };
    let turn = timeout(shards.ledgers().first().timeout, reader.gateway.upstreams.scans.acquire()).await;
    let _turn = turn.map_err(|_| reply::unavailable("too many scans of sharded namespaces are waiting"))?;
    let listing = match past {
        Some(shard) => Box::pin(PastShard::scan(&[shard], &range, after.as_deref(), limit, consistency)).await,
        None => shards.scan(&range, after.as_deref(), limit, consistency).await,
    };
    let listing = listing.map_err(problem)?;
    let mut entries = Vec::new();
    let mut next = listing.next;
    let mut bytes = 0_usize;
    for (_, entry) in listing.items {
        entries.push(EntryView::new(shards.namespace().as_str(), &entry));
        bytes = bytes.saturating_add(entry.value.len());
        if bytes >= MAX_PAGE_BYTES {
            next = Some(entry.key);
            break;
        }
    }
    // Shards have no common height.
    let page = json!({"entries": entries, "next": next.map(hex::encode), "height": "0", "namespace_exists": true});
    reader.memory.json(&page)
}

pub(super) async fn proof(shards: &Shards, mut params: Params, memory: MemoryReservation) -> Result<Response, Problem> {
    let at: Option<At> = params.take_parsed("at")?;
    reject_rest(&mut params, "max_age")?;
    let key = params.segment(3, "key")?;
    // For a longer key, the node would close the connection that all callers of this member share.
    if stored_key(key).len() > MAX_KEY_BYTES {
        return Err(Problem::invalid(format!("a key and its bucket have at most {MAX_KEY_BYTES} bytes")));
    }
    let at = match at {
        None => None,
        Some(At::Height(height)) => Some(height),
        Some(At::Before(end)) => {
            let PastShard { ledger, height, .. } =
                Box::pin(shard_before(shards, key, end, Consistency::Linearizable)).await?;
            let proof = Box::pin(prove_on(&ledger, shards, key, height)).await.map_err(problem)?;
            return memory
                .raw_proof(proof.encode(), [("quipu-shard", ledger.name), ("quipu-height", height.to_string())]);
        }
    };
    let query = StateQuery::Key(StateKey::new(shards.namespace(), key));
    let proven = match shards.prove(&query, at, 1).await {
        Err(LinkedError::NotServed) if at.is_some() => None,
        proven => proven.map_err(problem)?,
    };
    let (proof, ledger) = proven.ok_or_else(|| Problem::invalid("the key's shard did not serve it at that height"))?;
    memory.raw_proof(proof.encode(), [("quipu-shard", ledger.name)])
}

/// The proof of `key` on a shard that served it at `height`. [`Shards::prove`] asks only the shard that serves it now.
async fn prove_on(ledger: &Ledger, shards: &Shards, key: &[u8], height: Height) -> Result<ShardProof, LinkedError> {
    let record = StateQuery::Key(system_key(&ShardRecord::key(shards.namespace())));
    let stored = StateQuery::Key(StateKey::new(shards.namespace(), &stored_key(key)));
    let ownership = ledger.prove(&record, (height, None), 1).await?;
    let keys = ledger.prove(&stored, (height, None), 1).await?;
    Ok(ShardProof { version: SHARD_PROOF_VERSION, ownership, keys })
}

/// Refuses unknown parameters, and `unsupported`, which the route takes for other namespaces.
fn reject_rest(params: &mut Params, unsupported: &str) -> Result<(), Problem> {
    match params.take_bytes(unsupported)? {
        Some(_) => Err(Problem::invalid(format!("this route takes no '{unsupported}' for a sharded namespace"))),
        None => params.reject_unknown(),
    }
}

pub(super) fn problem(error: LinkedError) -> Problem {
    match error {
        LinkedError::Read(_, ReadError::Unavailable(cause)) => cause.into(),
        error => reply::problem(&error),
    }
}
