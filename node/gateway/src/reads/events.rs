//! Relays a node's event stream, and continues it on another node if it breaks.
//!
//! Only whole events are relayed, and the next node resumes after the last of them, so the subscriber sees no gap and no
//! duplicate. If no node continues, the stream ends, and the subscriber gets the cause when it reconnects.
//! The next node also checks the hash of the last block, because the subscriber does not see that the node has changed.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use super::nodes::{OpenStream, RETRY_PAUSE, UNCONFIRMED};
use super::reader::Reader;
use super::sender_filter::SenderFilter;
use crate::lockout::locked_out;

/// A node sends a keep-alive every 15 seconds.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(20);
/// Several times the JSON of the largest transaction.
const MAX_EVENT_BYTES: usize = 8 * 1024 * 1024;

/// The response ends when the caller's token expires or is revoked, when its member key is revoked, and when the
/// gateway stops.
pub(super) fn relay(reader: Reader, source: OpenStream, senders: Option<SenderFilter>) -> Response {
    let caller = reader.visibility.caller.clone();
    let name = reader.visibility.part.as_ref().map(|part| part.name().to_owned());
    let lockout = locked_out(reader.gateway.clone(), caller.clone(), Arc::clone(&reader.visibility.member), name);
    let mut stopping = reader.gateway.stopping.clone();
    let end = async move {
        tokio::select! {
            () = caller.revoked() => {}
            _ = lockout => {}
            _ = stopping.wait_for(|is_stopping| *is_stopping) => {}
        }
    };
    let partial = Vec::new();
    let chunks = stream::unfold(Relay { reader, source, senders, partial }, |mut relay| async move {
        Some((Ok::<_, Infallible>(relay.next().await?), relay))
    });
    let headers = [("content-type", "text/event-stream"), ("x-accel-buffering", "no")];
    (headers, Body::from_stream(chunks.take_until(end))).into_response()
}

struct Relay {
    reader: Reader,
    source: OpenStream,
    senders: Option<SenderFilter>,
    /// The beginning of an event whose end has not arrived.
    partial: Vec<u8>,
}

impl Relay {
    async fn next(&mut self) -> Option<Vec<u8>> {
        loop {
            let chunk = match timeout(SILENCE_TIMEOUT, self.source.response.chunk()).await {
                Ok(Ok(Some(chunk))) if self.partial.len() < MAX_EVENT_BYTES => chunk,
                _ => return self.reopen().await,
            };
            self.reader.memory.resize(self.partial.len().saturating_add(chunk.len())).ok()?;
            if let Some(events) = take_whole_events(&mut self.partial, &chunk) {
                return self.filter(&String::from_utf8_lossy(&events)).await;
            }
        }
    }

    /// Moves to the next node, and returns a keep-alive.
    async fn reopen(&mut self) -> Option<Vec<u8>> {
        self.partial.clear();
        sleep(RETRY_PAUSE).await;
        self.reader.nodes.leave(&self.source);
        if !self.reader.target.has_position() {
            return None;
        }
        let mut answer = self.reader.fetch().await.ok()?;
        if answer.status == StatusCode::BAD_REQUEST {
            // An older node takes only the id.
            self.reader.target.forget_block_hash()?;
            answer = self.reader.fetch().await.ok()?;
        }
        self.source = answer.stream?;
        // The headers have been sent, so the warning is a comment.
        Some(if answer.is_unconfirmed { format!(": {UNCONFIRMED}\n\n").into_bytes() } else { b":\n\n".to_vec() })
    }

    async fn filter(&mut self, events: &str) -> Option<Vec<u8>> {
        let mut output = Vec::new();
        let mut has_transaction = false;
        for event in events.split_terminator("\n\n") {
            let field = |prefix| event.lines().find_map(|line| line.strip_prefix(prefix));
            let Some(id) = field("id: ") else {
                output.extend_from_slice(b":\n\n");
                continue;
            };
            let name = field("event: ").unwrap_or_default();
            let data = field("data: ").unwrap_or_default();
            let block_hash = block_hash_in(data);
            let data = match name {
                "transaction" => self.reader.visibility.transaction(data.as_bytes()).await.ok()?,
                "block" => self.senders.as_mut().is_none_or(SenderFilter::selects_block).then(|| data.into()),
                _ => None,
            };
            let is_skipped = match (&mut self.senders, &data) {
                (Some(senders), Some(json)) if name == "transaction" => {
                    !Box::pin(senders.selects_transaction(&mut self.reader, id, json)).await?
                }
                (senders, _) => senders.is_some() && name == "transaction",
            };
            self.reader.target.advance_to(id, block_hash)?;
            if is_skipped {
                continue;
            }
            has_transaction |= name == "transaction" && data.is_some();
            match data {
                Some(data) => output.extend(format!("event: {name}\nid: {id}\ndata: ").bytes().chain(data)),
                // An id without data only advances the subscriber's position.
                None => output.extend(format!("id: {id}").bytes()),
            }
            output.extend_from_slice(b"\n\n");
        }
        // The periodic check alone would let through what was written just after a revocation.
        (!has_transaction || Box::pin(self.reader.visibility.caller.is_unchanged()).await).then_some(output)
    }
}

/// The hash of the block that the data of an event belongs to.
fn block_hash_in(data: &str) -> Option<&str> {
    #[derive(Deserialize)]
    struct Hashes<'a> {
        /// In a transaction.
        #[serde(borrow)]
        block: Option<&'a str>,
        /// In a block.
        #[serde(borrow)]
        hash: Option<&'a str>,
    }
    let hashes: Hashes<'_> = serde_json::from_str(data).ok()?;
    hashes.block.or(hashes.hash)
}

/// Appends `chunk` to `partial`, and removes the events that are complete now.
fn take_whole_events(partial: &mut Vec<u8>, chunk: &[u8]) -> Option<Vec<u8>> {
    partial.extend_from_slice(chunk);
    let mut new_pairs = partial.windows(2).rev().take(chunk.len());
    let rest = new_pairs.position(|pair| pair == b"\n\n")?;
    let rest = partial.split_off(partial.len().saturating_sub(rest));
    Some(std::mem::replace(partial, rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn only_whole_events_are_taken(whole in "((.{1,9}\n){1,3}\n){0,5}", rest in "(.{1,9}\n?)?", size in 1..20_usize) {
            let mut partial = Vec::new();
            let mut taken = Vec::new();
            for chunk in format!("{whole}{rest}").as_bytes().chunks(size) {
                taken.extend(take_whole_events(&mut partial, chunk));
            }
            prop_assert!(taken.iter().all(|events| events.ends_with(b"\n\n")));
            prop_assert_eq!((taken.concat(), partial), (whole.into_bytes(), rest.into_bytes()));
        }
    }
}
