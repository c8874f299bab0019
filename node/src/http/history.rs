//! The route that lists the versions of a key.

use axum::extract::State;
use axum::response::Response;
use serde::Serialize;
use utoipa::ToSchema;

use super::Api;
use super::asked::Asked;
use super::forms::{Digest, Number, Place, Text, place_word, read_place};
use super::paging::Cursor;
use super::problem::Problem;
use super::state::{not_executed, unexpected};
use super::visitors::Room;
use crate::client_protocol::{Answer, Call, VersionEntry};

/// One writing of a key.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct WritingView {
    namespace: String,
    key: Text,
    /// Null where the key was deleted.
    value: Option<Text>,
    deleted: bool,
    version: Place,
    /// The transaction.
    id: Digest,
}

/// A page of what a key has held.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct HistoryPage {
    /// The oldest first.
    entries: Vec<WritingView>,
    /// What to give as `after` for the next page; null at the end.
    next: Option<String>,
    /// The block up to which this is all.
    height: Number,
}

/// What a key has held
#[utoipa::path(
    get,
    path = "/v1/history/{namespace}/{key}",
    operation_id = "get_history",
    tag = "state",
    params(
        ("namespace" = String, Path, pattern = "^[a-z0-9._-]{1,64}$", description = "Where"),
        ("key" = String, Path, description = "Percent-encoded, any byte; a slash as %2F"),
        ("after" = Option<String>, Query, pattern = r"^[0-9]+\.[0-9]+(-[0-9]+)?$",
            description = "The `next` of the previous page, or a version as HEIGHT.POSITION"),
        ("at" = Option<Number>, Query, description = "Only versions up to this block; all if not given"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "At most so many; 100 if not given"),
        ("consistency" = Option<String>, Query, pattern = "^(linearizable|local)$",
            description = "`linearizable` (default), or `local`: what this node has"),
    ),
    responses(
        (status = 200, description = "Who wrote it and what, the oldest first", body = HistoryPage),
        (status = 404, description = "This node does not have blocks so old"),
    ),
)]
pub(super) async fn history(State(api): State<Api>, room: Room, mut asked: Asked) -> Result<Response, Problem> {
    let (namespace, key) = (asked.namespace(2)?, asked.name(3, "key")?.to_vec());
    let cursor = Cursor::take(&mut asked, read_place)?;
    let (limit, consistency) = (asked.limit()?, asked.consistency()?);
    asked.end()?;
    let call = Call::History {
        namespace: namespace.clone(),
        key: key.clone(),
        after: cursor.after,
        limit,
        consistency: cursor.consistency(&api, consistency),
    };
    let (mut versions, next, executed) = match api.call(call).await? {
        Answer::Versions { versions, next, height } => (versions, next, height),
        _ => return Err(unexpected()),
    };
    let height = cursor.at.unwrap_or(executed);
    if height > executed {
        return Err(not_executed(executed));
    }
    versions.retain(|entry| entry.version.height <= height);
    let next = next.filter(|next| next.height <= height);
    let writing = |VersionEntry { version, id, value }| WritingView {
        namespace: namespace.to_string(),
        key: key.as_slice().into(),
        deleted: value.is_none(),
        value: value.map(|value| value.as_slice().into()),
        version: version.into(),
        id: id.into(),
    };
    room.json(&HistoryPage {
        entries: versions.into_iter().map(writing).collect(),
        next: next.map(|next| cursor.next(place_word(next), height)),
        height: height.into(),
    })
}
