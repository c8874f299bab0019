//! The event stream route: executed blocks and transactions as server-sent events.
//!
//! Invariants:
//! - A subscriber that resumes from its last event id sees no gaps and no duplicates. An id that this chain cannot
//!   have sent is refused.
//! - The next chunk is built only after the previous one has been consumed, so a slow subscriber holds one chunk.
//!
//! An event without data only advances the id. A subscriber whose filter rarely matches then does not have to scan the
//! same blocks again after it reconnects.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, header};
use axum::response::IntoResponse as _;
use futures_util::StreamExt as _;
use quipu_client::protocol::Unavailable;
use quipu_crypto::id::Height;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::api::http::block_cache::CachedBlock;
use crate::api::http::event_filter::EventFilter;
use crate::api::http::last_event::LastEvent;
use crate::api::http::params::Params;
use crate::api::http::subscriptions::Subscription;
use crate::api::http::{Api, ApiResult};
use crate::server::client_limits::{ClientAddr, SMALL_BODY_BYTES};
use crate::server::credentials::AccessGrant;
use crate::server::json::Number;
use crate::server::problem::Problem;

/// Interval of the heartbeat on a quiet stream. It is well below the read timeouts of proxies (nginx: 60 s).
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);
/// Target size of a chunk of events, in bytes. The last event of a chunk may exceed it.
const CHUNK_BYTES: usize = SMALL_BODY_BYTES / 2;
/// Number of blocks scanned without a match before the subscriber is sent its position.
const MAX_BLOCKS_PER_SCAN: u32 = 1000;
/// Subscribers that lag by more than this many blocks take turns to scan, so that catching up cannot overload the node.
const CATCH_UP_THRESHOLD: u64 = 16;

/// The event types that a subscriber wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EventKinds {
    Both,
    Blocks,
    Transactions,
}

/// Stream transactions and blocks
///
/// The response is a stream of server-sent events. A `transaction` event has the same data as `GET
/// /v1/transactions/{id}`, without `merkle`; its `certified` is as of the moment of sending. A `block` event has the
/// summary from `GET /v1/blocks` and follows the block's transactions. With a filter, blocks without a matching
/// transaction are skipped. The event `id` is `HEIGHT.POSITION`, or `HEIGHT` once the block is complete. An event
/// without data only advances the `id`.
#[utoipa::path(
    get,
    path = "/v1/events",
    operation_id = "follow_events",
    tag = "events",
    params(
        ("from" = Option<Number>, Query, description = "Height to start at; default: the next block"),
        ("namespace" = Option<String>, Query, description = "Only transactions that use this namespace"),
        ("member" = Option<String>, Query, description = "Only transactions from this member (name or key)"),
        ("status" = Option<String>, Query, pattern = "^(applied|failed)$",
            description = "Only `applied` or only `failed` transactions; default: both"),
        ("asset" = Option<String>, Query, description = "Only instructions on this asset; needs `namespace`"),
        ("account" = Option<String>, Query, description = "Only instructions naming this account; needs `namespace`"),
        ("owner" = Option<String>, Query,
            description = "Only instructions that name an account of this owner; needs `namespace`"),
        ("only" = Option<String>, Query, pattern = "^(blocks|transactions)$",
            description = "`blocks` or `transactions`; default: both"),
        ("Last-Event-ID" = Option<String>, Header,
            description = "Resumes after this event id; overrides `from`. Append `@` and the hash of the event's block \
                to have that checked too"),
    ),
    responses(
        (status = 200, description = "An open-ended stream of events", body = String,
            content_type = "text/event-stream"),
        (status = 404, description = "There is no such member or assets namespace, this node lacks the first block, or \
            the event id is not of this chain"),
    ),
)]
pub(in crate::api::http) async fn follow(
    api: Api,
    client: ClientAddr,
    Extension(grant): Extension<AccessGrant>,
    mut params: Params,
    headers: HeaderMap,
) -> ApiResult {
    let from = params.take_parsed::<Height>("from")?;
    if let Some(from) = from {
        let executed = *api.service.status.watch_executed().borrow();
        quipu_client::At::check_start(from, executed).map_err(Problem::invalid)?;
    }
    let from = from.map(EventCursor::from);
    let filter = EventFilter::from_params(&api, &mut params).await?;
    let choices = [("blocks", EventKinds::Blocks), ("transactions", EventKinds::Transactions)];
    let kinds = params.take_choice("only", &choices)?.unwrap_or(EventKinds::Both);
    params.reject_unknown()?;
    let last = headers.get("last-event-id").filter(|last| !last.is_empty());
    let invalid = || Problem::invalid("'Last-Event-ID' is not a valid event id");
    let last = last.map(|last| LastEvent::parse(last.as_bytes()).ok_or_else(invalid)).transpose()?;
    // If this node cannot tell, the stream ends at once. After an error status, `EventSource` would not try again.
    let is_stalled = match last {
        Some(last) => !last.check(&api).await?,
        None => false,
    };
    let executed = *api.service.status.watch_executed().borrow();
    let (subscription, announced_from) = api.subscriptions.subscribe(&filter, executed);
    let cursor = last.map(EventCursor::after).or(from).unwrap_or_else(|| announced_from.into());
    if cursor.height < announced_from {
        // Fail now if the block is missing, while the response can still have an error status.
        api.blocks.block(cursor.height)?;
    }
    let mut heartbeat = interval(HEARTBEAT_INTERVAL);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let event_stream = EventStream {
        stalls: api.stalls.subscribe(),
        is_stalled,
        api,
        client,
        filter,
        kinds,
        cursor,
        scan_end: announced_from,
        subscription,
        heartbeat,
    };
    let events = futures_util::stream::unfold(event_stream, |mut event_stream| async move {
        let chunk = event_stream.next().await?;
        Some((Ok::<_, std::convert::Infallible>(chunk), event_stream))
    });
    let events = Body::from_stream(events.take_until(grant.revoked()));
    // Without the second header, nginx holds events back until they fill its buffer.
    let headers = [(header::CONTENT_TYPE.as_str(), "text/event-stream"), ("x-accel-buffering", "no")];
    Ok((headers, events).into_response())
}

/// The position of the next event to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct EventCursor {
    height: Height,
    /// The index of the next transaction to examine in that block.
    position: usize,
    /// Whether a transaction of that block has already matched the filter.
    has_match: bool,
}

/// The state of one subscriber's stream.
struct EventStream {
    api: Api,
    client: ClientAddr,
    filter: EventFilter,
    kinds: EventKinds,
    cursor: EventCursor,
    /// Blocks below this height must be scanned. The subscription announces matching blocks from this height on.
    scan_end: Height,
    subscription: Subscription,
    heartbeat: Interval,
    stalls: watch::Receiver<()>,
    /// Whether the stream has sent its last position, and ends so that the subscriber can try another node.
    is_stalled: bool,
}

impl From<Height> for EventCursor {
    fn from(height: Height) -> Self {
        Self { height, position: 0, has_match: false }
    }
}

impl EventCursor {
    /// The cursor just after this event.
    fn after(last: LastEvent) -> Self {
        match last.position {
            Some(position) => Self { height: last.height, position: position.saturating_add(1), has_match: true },
            None => last.height.next().into(),
        }
    }

    /// Builds the next chunk of events from a block, and advances to the next block when this one is complete.
    fn next_chunk(
        &mut self,
        cached: &CachedBlock,
        filter: &EventFilter,
        kinds: EventKinds,
        certified: bool,
    ) -> Vec<u8> {
        let mut chunk = Vec::new();
        let height = self.height;
        for position in self.position..cached.block.transactions().len() {
            if !filter.matches(cached, position) {
                continue;
            }
            self.has_match = true;
            if kinds == EventKinds::Blocks {
                break;
            }
            let data = cached.event_json(position, certified);
            write_event(&mut chunk, "transaction", &format!("{height}.{position}"), data);
            if chunk.len() >= CHUNK_BYTES {
                self.position = position.saturating_add(1);
                return chunk;
            }
        }
        if kinds != EventKinds::Transactions && (self.has_match || filter.matches_all()) {
            let data = serde_json::to_vec(&cached.summary()).unwrap_or_default();
            write_event(&mut chunk, "block", &height.to_string(), &data);
        }
        *self = height.next().into();
        chunk
    }
}

fn write_event(chunk: &mut Vec<u8>, event: &str, id: &str, data: &[u8]) {
    // Compact JSON contains no raw line breaks, so it fits on one `data` line.
    chunk.extend_from_slice(format!("event: {event}\nid: {id}\ndata: ").as_bytes());
    chunk.extend_from_slice(data);
    chunk.extend_from_slice(b"\n\n");
}

impl EventStream {
    /// Returns the next chunk to send, or `None` at the end of the stream.
    async fn next(&mut self) -> Option<Bytes> {
        if self.is_stalled {
            return None;
        }
        loop {
            if self.cursor.height < self.scan_end {
                match self.scan_blocks().await {
                    ControlFlow::Continue(()) => {}
                    ControlFlow::Break(chunk) => return chunk,
                }
            }
            tokio::select! {
                announced = self.subscription.next() => match announced {
                    Ok(height) if height >= self.cursor.height => {
                        if height > self.cursor.height {
                            self.cursor = height.into();
                        }
                        self.scan_end = height.next();
                    }
                    Ok(_) => {}
                    Err(RecvError::Lagged(_)) => self.scan_end = self.api.subscriptions.next_height(),
                    Err(RecvError::Closed) => return None,
                },
                _ = self.heartbeat.tick() => return Some(self.heartbeat()),
                _ = self.stalls.changed() => {
                    self.is_stalled = true;
                    return Some(self.heartbeat());
                }
            }
        }
    }

    /// Scans the blocks below `scan_end` until there is something to send or the cursor has caught up.
    async fn scan_blocks(&mut self) -> ControlFlow<Option<Bytes>> {
        let api = Arc::clone(&self.api.0);
        let is_far_behind = self.scan_end.since(self.cursor.height) > CATCH_UP_THRESHOLD;
        let _permit = if self.cursor.height < api.service.store.pruned() {
            api.archive_scan_permit.acquire().await.ok()
        } else if is_far_behind {
            api.scan_permit.acquire().await.ok()
        } else {
            None
        };
        for scanned in 0..MAX_BLOCKS_PER_SCAN {
            if self.cursor.height >= self.scan_end {
                return ControlFlow::Continue(());
            }
            let Ok(Some(cached)) = api.blocks.block(self.cursor.height) else {
                // The block is unreadable or pruned. End the stream: the subscriber gets the error when it reconnects.
                // The id of the last skipped block makes it resume here, not earlier.
                return ControlFlow::Break(self.cursor.height.previous().filter(|_| scanned > 0).map(id_only_event));
            };
            match self.filter.prepare(&self.api, &cached).await {
                Ok(()) => {}
                // The lookup goes on where it stopped.
                Err(Unavailable::Busy) => continue,
                Err(_) => return ControlFlow::Break(None),
            }
            let certified = api.blocks.is_certified(cached.height()) == Ok(true);
            let chunk = self.cursor.next_chunk(&cached, &self.filter, self.kinds, certified);
            if !chunk.is_empty() {
                // If the memory quota is exhausted, the stream ends, and the subscriber gets these events when it
                // reconnects.
                return ControlFlow::Break(api.limits.new_reservation(self.client).hold(chunk).ok());
            }
            tokio::task::yield_now().await;
        }
        ControlFlow::Break(self.cursor.height.previous().map(id_only_event))
    }

    /// Builds a keep-alive, which also carries the stream's position if possible.
    fn heartbeat(&mut self) -> Bytes {
        // The first keep-alive carries the start position, so a subscriber that disconnects before any event resumes
        // there.
        let precedes_cursor = |height: Height| height.next() == self.cursor.height && !self.cursor.has_match;
        match self.subscription.received_through() {
            Some(height) if height >= self.cursor.height || precedes_cursor(height) => {
                self.cursor = height.next().into();
                id_only_event(height)
            }
            _ => Bytes::from_static(b":\n\n"),
        }
    }
}

fn id_only_event(height: Height) -> Bytes {
    format!("id: {height}\n\n").into()
}
