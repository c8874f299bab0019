//! Keeps the route that follows the chain: server-sent events, which browsers resume by themselves.
//!
//! Invariants: whoever resumes from the last id that it has seen misses nothing and sees nothing twice; what is sent is
//! made when the subscriber has taken what came before, so one that is slow, or never reads, holds one piece of it.
//! An event without data moves the id alone: so a subscriber whose filter seldom fits need not search far again.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::StreamExt as _;
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use serde::Serialize;
use tokio::sync::broadcast::error::RecvError;
use tokio::time::{Interval, MissedTickBehavior, interval};

use crate::api::http::Api;
use crate::api::http::block_cache::Seen;
use crate::api::http::credentials::Grant;
use crate::api::http::json::{Number, read_place};
use crate::api::http::params::{Asked, namespace};
use crate::api::http::problem::{NOT_FOUND, Problem};
use crate::api::http::rate_limit::{SMALL, Visitor};
use crate::api::http::subscriptions::{Filter, Subscription};

/// Interval of the heartbeat on a quiet stream. It is well below the read timeouts of proxies (nginx: 60 s).
const BEAT: Duration = Duration::from_secs(15);
/// Bytes of events that are made at a time, but for an event that is longer.
const PIECE: usize = SMALL / 2;
/// Blocks that are searched before the subscriber hears how far that is.
const SEARCHED: u32 = 1000;
/// More blocks than this are read by one subscriber at a time: the others wait for their turn.
const FAR: u64 = 16;

/// What a subscriber is told of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kinds {
    Both,
    Blocks,
    Transactions,
}

/// Follow the chain
///
/// Server-sent events: `event: transaction` with the transaction as `GET /v1/transactions/{id}` shows it, without
/// `merkle`, and `certified` as it is when the event is sent; `event: block` with the block as `GET /v1/blocks` lists
/// it, after its transactions. With a filter, blocks without a transaction that fits are left out. `id` is
/// `HEIGHT.POSITION`, or `HEIGHT` once the block is complete; an event without data has a new `id` alone.
#[utoipa::path(
    get,
    path = "/v1/events",
    operation_id = "follow_events",
    tag = "events",
    params(
        ("from" = Option<Number>, Query, description = "The first block that is wanted; the next one if not given"),
        ("namespace" = Option<String>, Query, description = "Only transactions with an operation there"),
        ("member" = Option<String>, Query, description = "Only transactions of this member: its name or its key"),
        ("only" = Option<String>, Query, pattern = "^(blocks|transactions)$",
            description = "`blocks` or `transactions`; both if not given"),
        ("Last-Event-ID" = Option<String>, Header, description = "The last id that was seen: goes on after it"),
    ),
    responses(
        (status = 200, description = "Events, until the caller has enough", body = String,
            content_type = "text/event-stream"),
        (status = 404, description = "There is no such member, or this node does not have blocks so old"),
    ),
)]
pub(in crate::api::http) async fn follow(
    State(api): State<Api>,
    visitor: Visitor,
    Extension(grant): Extension<Grant>,
    mut asked: Asked,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let from = asked.parameter::<Height>("from")?.map(Cursor::from);
    let member = asked.bytes("member")?;
    let filter = Filter {
        member: member.map(|member| api.member(&member)).transpose()?,
        namespace: asked.bytes("namespace")?.map(|name| namespace(&name)).transpose()?,
    };
    let words = [("blocks", Kinds::Blocks), ("transactions", Kinds::Transactions)];
    let kinds = asked.choice("only", &words)?.unwrap_or(Kinds::Both);
    asked.end()?;
    let last = headers.get("last-event-id").filter(|last| !last.is_empty());
    let last = last.map(|last| Cursor::after(last.as_bytes())).transpose()?;
    let (subscription, told_from) = api.feed.enter(&filter);
    let cursor = last.or(from).unwrap_or_else(|| told_from.into());
    if cursor.height < told_from {
        // What this node does not have is said now, where there is a status for it.
        api.chain.block(cursor.height)?;
    }
    let mut beat = interval(BEAT);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let follower = Follower {
        api,
        visitor,
        filter,
        kinds,
        cursor,
        known: told_from,
        subscription,
        beat,
    };
    let events = futures_util::stream::unfold(follower, |mut follower| async move {
        let piece = follower.next().await?;
        Some((Ok::<_, std::convert::Infallible>(piece), follower))
    });
    let events = Body::from_stream(events.take_until(grant.revoked()));
    // Without the second header, nginx holds events back until they fill its buffer.
    let headers = [
        (header::CONTENT_TYPE.as_str(), "text/event-stream"),
        ("x-accel-buffering", "no"),
    ];
    Ok((headers, events).into_response())
}

/// What a subscriber is told next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cursor {
    height: Height,
    /// The first transaction of that block.
    position: usize,
    /// Whether one of that block was told already.
    begun: bool,
}

/// A subscriber and where it is.
struct Follower {
    api: Api,
    visitor: Visitor,
    filter: Filter,
    kinds: Kinds,
    cursor: Cursor,
    /// Below this height, whatever comes next is to be looked for; from there on it is told.
    known: Height,
    subscription: Subscription,
    beat: Interval,
}

impl From<Height> for Cursor {
    fn from(height: Height) -> Self {
        Self {
            height,
            position: 0,
            begun: false,
        }
    }
}

impl Cursor {
    /// Behind the event with this id.
    fn after(id: &[u8]) -> Result<Self, Problem> {
        let height = str::from_utf8(id).ok().and_then(|id| id.parse::<Height>().ok());
        if let Some(height) = height {
            return Ok(height.next().into());
        }
        let place = read_place(id).ok_or_else(|| Problem::invalid("'Last-Event-ID' is no id of an event"))?;
        Ok(Self {
            height: place.height,
            position: usize::try_from(place.position).unwrap_or(usize::MAX).saturating_add(1),
            begun: true,
        })
    }

    /// The next piece of a block; goes on to the block above once this one is complete.
    fn take(&mut self, seen: &Seen, (filter, kinds): (&Filter, Kinds), certified: bool) -> Vec<u8> {
        let mut piece = Vec::new();
        let height = self.height;
        for (position, transaction) in seen.block.transactions().iter().enumerate().skip(self.position) {
            if !filter.fits(transaction) {
                continue;
            }
            self.begun = true;
            if kinds == Kinds::Blocks {
                break;
            }
            write(
                &mut piece,
                "transaction",
                &format!("{height}.{position}"),
                seen.told(position, certified),
            );
            if piece.len() >= PIECE {
                self.position = position.saturating_add(1);
                return piece;
            }
        }
        if kinds != Kinds::Transactions && (self.begun || filter.is_all()) {
            write(&mut piece, "block", &height.to_string(), &json(&seen.summary()));
        }
        *self = height.next().into();
        piece
    }
}

fn write(piece: &mut Vec<u8>, event: &str, id: &str, data: &[u8]) {
    // JSON has no line breaks but escaped ones.
    piece.extend_from_slice(format!("event: {event}\nid: {id}\ndata: ").as_bytes());
    piece.extend_from_slice(data);
    piece.extend_from_slice(b"\n\n");
}

fn json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).unwrap_or_default()
}

impl Follower {
    /// What is sent next; none at the end.
    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if self.cursor.height < self.known {
                match self.look().await {
                    ControlFlow::Continue(()) => {}
                    ControlFlow::Break(piece) => return piece,
                }
            }
            tokio::select! {
                told = self.subscription.next() => match told {
                    Ok(height) if height >= self.cursor.height => {
                        if height > self.cursor.height {
                            self.cursor = height.into();
                        }
                        self.known = height.next();
                    }
                    Ok(_) => {}
                    Err(RecvError::Lagged(_)) => self.known = self.api.feed.next(),
                    Err(RecvError::Closed) => return None,
                },
                _ = self.beat.tick() => return Some(self.beat()),
            }
        }
    }

    /// Looks through known blocks for what is wanted, until there is something to send or all are through.
    async fn look(&mut self) -> ControlFlow<Option<Bytes>> {
        let api = Arc::clone(&self.api.0);
        let far = self.known.since(self.cursor.height) > FAR;
        let _turn = if far { api.searches.acquire().await.ok() } else { None };
        for searched in 0..SEARCHED {
            if self.cursor.height >= self.known {
                return ControlFlow::Continue(());
            }
            let Ok(Some(seen)) = api.chain.block(self.cursor.height) else {
                // It cannot be read now, or is not kept: who comes again hears why.
                // The id of the last skipped block makes the subscriber resume here, not before it.
                return ControlFlow::Break(self.cursor.height.previous().filter(|_| searched > 0).map(id_alone));
            };
            let certified = api.chain.is_certified(seen.height()) == Ok(true);
            let piece = self.cursor.take(&seen, (&self.filter, self.kinds), certified);
            if !piece.is_empty() {
                // Where there is no room, the stream ends: who comes again gets it then.
                return ControlFlow::Break(api.visitors.part(self.visitor, piece));
            }
            tokio::task::yield_now().await;
        }
        ControlFlow::Break(self.cursor.height.previous().map(id_alone))
    }

    /// Shows that the stream lives, and how far it is.
    fn beat(&mut self) -> Bytes {
        // The first one says where the stream has begun: who loses it before the first event goes on from there.
        let begins = |height: Height| height.next() == self.cursor.height && !self.cursor.begun;
        match self.subscription.through() {
            Some(height) if height >= self.cursor.height || begins(height) => {
                self.cursor = height.next().into();
                id_alone(height)
            }
            _ => Bytes::from_static(b":\n\n"),
        }
    }
}

fn id_alone(height: Height) -> Bytes {
    format!("id: {height}\n\n").into()
}

impl Api {
    /// The key of a member, by its name or as it is.
    fn member(&self, member: &[u8]) -> Result<PublicKey, Problem> {
        let text = String::from_utf8_lossy(member);
        let members = self.service.members.now();
        let named = members.members.iter().find(|known| known.name == text);
        named
            .map(|member| member.key)
            .or_else(|| text.parse().ok())
            .ok_or_else(|| Problem::new(NOT_FOUND, format!("there is no member '{text}'")))
    }
}
