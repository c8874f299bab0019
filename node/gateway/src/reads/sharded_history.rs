//! The history of a key in a sharded namespace.
//!
//! Each version stays on the shard where it was written. So the history of a key that has moved is merged from several
//! shards by the times of their blocks, as in `quipu history`. If that fails, the page says what it lacks.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::Response;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use quipu_client::At;
use quipu_client::linked::Shards;
use quipu_client::protocol::{Consistency, MAX_PAGE_ENTRIES};
use quipu_crypto::id::NetworkId;
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::shard::{DiscardStep, ShardRecord, stored_key};
use quipu_node::api::http::Params;
use quipu_node::api::http::view::Text;
use quipu_node::server::Problem;
use serde_json::{Value, json};

use super::nodes::{Answer, warn_of_unconfirmed};
use super::reader::Reader;
use super::sharded::problem;
use super::visibility::parse;

/// The most JSON that is read for one merge.
const MAX_MERGED_BYTES: usize = 8 * 1024 * 1024;
/// A merged page ends once it has this much JSON.
const MAX_PAGE_BYTES: usize = 2 * 1024 * 1024;

/// One read of a key's history.
struct History<'a> {
    shards: &'a Shards,
    key: &'a [u8],
    reader: Reader,
    /// Why versions may be missing.
    warnings: Vec<String>,
    is_unconfirmed: bool,
}

/// A version of the key on one shard.
struct Listed {
    /// What the caller may see of it.
    json: Value,
    is_move: bool,
    /// Whether a restored shard has deleted the key as stale.
    is_discard: bool,
}

/// The part of a merged history that the caller has asked for.
struct Paging {
    after: Option<String>,
    limit: usize,
    reverse: bool,
}

/// If `has_shard`, lists only the versions of the shard to which `reader` is directed.
pub(super) async fn serve(
    shards: &Shards,
    mut params: Params,
    mut reader: Reader,
    has_shard: bool,
) -> Result<Response, Problem> {
    let consistency = params.take_consistency()?;
    let has_height = params.take_parsed::<At>("at")?.is_some_and(|at| !at.is_time());
    let paging = Paging {
        after: params.take_parsed("after")?,
        limit: usize::try_from(params.take_limit()?).unwrap_or(1),
        reverse: params.take_parsed("reverse")?.unwrap_or(false),
    };
    let key = params.segment(3, "key")?;
    let stored = percent_encode(&stored_key(key), NON_ALPHANUMERIC).to_string();
    if reader.target.has_parameter("exact_key") {
        reader.target.set_parameter("exact_key", &stored);
    } else {
        reader.target.path = format!("/v1/history/{}/{stored}", shards.namespace());
    }
    let mut history = History { shards, key, reader, warnings: Vec::new(), is_unconfirmed: false };
    if !has_shard {
        let (serving, others) = history.holders(consistency).await?;
        if !others.is_empty() {
            if !has_height && let Some(page) = Box::pin(history.merge(serving, &others, &paging)).await {
                return history.respond(page, serving);
            }
            let names = Vec::from_iter(others.iter().map(|other| shards.ledgers().name(*other))).join(", ");
            history.warnings.push(format!(
                "the key has moved, and this page has only its present shard's versions; read the others with 'shard': {names}"
            ));
        }
        history.enter(serving).await?;
    }
    let answer = history.fetch().await?;
    if answer.status != StatusCode::OK {
        return answer.into_response(history.reader.memory);
    }
    let network = history.reader.nodes.network;
    let page = parse(&history.reader.visibility.history(&answer.body).await?)?;
    history.note_warning(&page);
    history.respond(page, network)
}

impl History<'_> {
    /// The shard that serves the key, and the others that may have versions of it.
    async fn holders(&self, consistency: Consistency) -> Result<(NetworkId, Vec<NetworkId>), Problem> {
        let shards = self.shards;
        let (_, ledger, _) = shards.get(self.key, None, consistency).await.map_err(problem)?;
        let serving = ledger.network();
        let has_first_ring = match consistency {
            // This read must work without a leader.
            Consistency::Local => shards.ring().epoch == 1,
            _ => ledger.ring(shards.namespace()).await.map_err(problem)?.is_none_or(|ring| ring.epoch == 1),
        };
        if has_first_ring {
            return Ok((serving, Vec::new()));
        }
        let firsts = shards.first_versions(self.key, consistency).await.into_iter();
        let others = firsts.filter(|(network, first)| *network != serving && !first.as_ref().is_ok_and(Vec::is_empty));
        Ok((serving, others.map(|(network, _)| network).collect()))
    }

    async fn enter(&mut self, shard: NetworkId) -> Result<(), Problem> {
        self.reader.nodes = Arc::clone(&self.reader.gateway.upstreams.own);
        self.reader.visibility.confine_to(None);
        self.reader.select_shard(&shard.to_string()).await
    }

    async fn fetch(&mut self) -> Result<Answer, Problem> {
        let answer = self.reader.fetch().await?;
        self.is_unconfirmed |= answer.is_unconfirmed;
        Ok(answer)
    }

    /// A page of the versions of all shards. `None` if they are too large, if `serving` does not list its own, or if the
    /// cursor is not one of theirs.
    async fn merge(&mut self, serving: NetworkId, others: &[NetworkId], paging: &Paging) -> Option<Value> {
        let target = self.reader.target.clone();
        let mut room = MAX_MERGED_BYTES;
        let mut versions = Vec::new();
        let mut warnings = Vec::new();
        let mut height = 0;
        for shard in others.iter().copied().chain([serving]) {
            let read = self.read_all(shard, &mut room).await;
            self.reader.target = target.clone();
            let name = self.shards.ledgers().name(shard);
            match read {
                Some((listed, last)) => {
                    versions.extend(listed);
                    height = height.max(last);
                }
                None if shard == serving || room == 0 => return None,
                None => warnings.push(format!(
                    "shard '{name}' does not respond or has pruned blocks, so any versions that the key has there are missing"
                )),
            }
        }
        if versions.iter().any(|it| it.is_discard) {
            warnings.push("a restored shard has discarded the key, and has forgotten its later versions".to_owned());
        }
        // The sort is stable, and the times on one shard never decrease.
        versions.sort_by_key(|it| it.json.get("time").and_then(Value::as_str).and_then(|ms| ms.parse::<u64>().ok()));
        if paging.reverse {
            versions.reverse();
        }
        // If versions are missing, the put with which the key arrived may be all that is known of a value.
        let is_put = |it: &Listed| it.json.get("deleted") == Some(&Value::Bool(false));
        versions.retain(|it| !it.is_discard && (!it.is_move || is_put(it) && !warnings.is_empty()));
        let versions = Vec::from_iter(versions.into_iter().map(|it| it.json));
        let (entries, next) = page_of(versions, paging)?;
        self.warnings.extend(warnings);
        // Clients stop at an entry above the page's height, so it is that of the longest chain.
        Some(json!({"entries": entries, "next": next, "height": height.to_string()}))
    }

    /// The versions that one shard has in the caller's period, oldest first, and its height. They use up `room`.
    async fn read_all(&mut self, shard: NetworkId, room: &mut usize) -> Option<(Vec<Listed>, u64)> {
        self.enter(shard).await.ok()?;
        self.reader.target.remove_parameter("after");
        self.reader.target.remove_parameter("reverse");
        self.reader.target.set_parameter("limit", &MAX_PAGE_ENTRIES.to_string());
        let mut versions = Vec::new();
        loop {
            let answer = self.fetch().await.ok().filter(|answer| answer.status == StatusCode::OK)?;
            *room = room.saturating_sub(answer.body.len());
            let page = parse(&answer.body).ok().filter(|_| *room > 0)?;
            // What the caller may see depends on the shard, and does not include the records that show a move.
            let mut visible = parse(&self.reader.visibility.history(&answer.body).await.ok()?).ok()?;
            let visible = std::mem::take(visible.get_mut("entries")?.as_array_mut()?);
            self.note_warning(&page);
            let namespace = self.shards.namespace();
            versions.extend(page.get("entries")?.as_array()?.iter().zip(visible).map(|(whole, json)| Listed {
                json: with_field(json, "shard", self.shards.ledgers().name(shard).into()),
                is_move: writes_record(whole, &ShardRecord::key(namespace)),
                is_discard: writes_record(whole, &DiscardStep::key(namespace)),
            }));
            let Some(next) = page.get("next")?.as_str() else {
                return Some((versions, page.get("height")?.as_str()?.parse().ok()?));
            };
            self.reader.target.set_parameter("after", &percent_encode(next.as_bytes(), NON_ALPHANUMERIC).to_string());
        }
    }

    /// Keeps the warning of a node's page.
    fn note_warning(&mut self, page: &Value) {
        let warning = page.get("warning").and_then(Value::as_str).map(str::to_owned);
        self.warnings.extend(warning.filter(|warning| !self.warnings.contains(warning)));
    }

    /// Sends `page`, which has only what the caller may see, with the plain key.
    fn respond(self, mut page: Value, shard: NetworkId) -> Result<Response, Problem> {
        let entries = page.get_mut("entries").and_then(Value::as_array_mut).into_iter().flatten();
        for stored in entries.filter_map(|entry| entry.get_mut("key")) {
            *stored = json!(Text::from(self.key));
        }
        page = with_field(page, "shard", self.shards.ledgers().name(shard).into());
        if !self.warnings.is_empty() {
            page = with_field(page, "warning", self.warnings.join("; ").into());
        }
        let mut response = self.reader.memory.json(&page)?;
        if self.is_unconfirmed {
            warn_of_unconfirmed(&mut response);
        }
        Ok(response)
    }
}

fn with_field(mut object: Value, name: &str, value: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.insert(name.to_owned(), value);
    }
    object
}

/// Whether the transaction of a version has written this record of the system namespace, as only a step of a move can.
fn writes_record(entry: &Value, record: &[u8]) -> bool {
    entry.get("operations").and_then(Value::as_array).into_iter().flatten().any(|operation| {
        let text = |name| operation.get(name).and_then(Value::as_str).unwrap_or_default();
        text("namespace") == SYSTEM_NAMESPACE && text("kind") != "require" && text("key").as_bytes() == record
    })
}

/// The entries of a page, and its cursor if more follow. `None` if the caller's cursor is not among `versions`.
///
/// Two shards can have equal versions. A cursor stands for the last of them, so a page grows until it ends with one.
fn page_of(mut versions: Vec<Value>, paging: &Paging) -> Option<(Vec<Value>, Option<String>)> {
    let cursor_of = |entry: &Value| {
        let part = |name| entry.get("version")?.get(name)?.as_str();
        Some(format!("{}.{}", part("height")?, part("position")?))
    };
    let end_of = |cursor: &String| {
        let last = versions.iter().rposition(|entry| cursor_of(entry).as_ref() == Some(cursor))?;
        Some(last.saturating_add(1))
    };
    let start = paging.after.as_ref().map_or(Some(0), end_of)?;
    let mut bytes = 0_usize;
    let fitting = versions.iter().skip(start).take(paging.limit).take_while(|entry| {
        let has_room = bytes < MAX_PAGE_BYTES;
        bytes = bytes.saturating_add(entry.to_string().len());
        has_room
    });
    let last = fitting.last().and_then(cursor_of);
    let end = last.as_ref().and_then(end_of).unwrap_or(start);
    let next = last.filter(|_| end < versions.len());
    Some((versions.drain(start..end).collect(), next))
}
