//! Handlers for the requests of state sync and backfill.

use std::time::{Duration, Instant};

use quipu_client::protocol::{ResponseBody, SyncRequest, SyncResponse, Unavailable};
use quipu_crypto::id::Height;
use quipu_crypto::key::PublicKey;
use quipu_ledger::governance::Level;
use quipu_ledger::limits::BLOCK_BATCH_BYTES;
use quipu_ledger::store::StoreError;
use quipu_ledger::sync::BackfillBlock;

use super::{ClientService, invalid};

/// The time after which a batch of blocks from the archive ends.
const ARCHIVE_BATCH_TIME: Duration = Duration::from_millis(500);

impl ClientService {
    /// Serves state-sync data. That is expensive, so only nodes may request it, and only if their `level` lets them
    /// execute it. Any client may request headers, with which it can check what the network has committed.
    pub(super) async fn on_sync_request(&self, caller: PublicKey, level: Level, request: SyncRequest) -> ResponseBody {
        if matches!(request, SyncRequest::Headers { .. }) {
            return self.sync_data(request).await;
        }
        let membership = self.members.now();
        let mut nodes = membership.nodes.iter().chain(&membership.outgoing);
        if !nodes.any(|node| node.key == caller) {
            return ResponseBody::Unavailable(Unavailable::NotANode);
        }
        if let Some(refusal) = self.refusal_below_level(level) {
            return refusal;
        }
        let response = self.sync_data(request).await;
        // An upgrade may have been appended while the data was read.
        self.refusal_below_level(level).unwrap_or(response)
    }

    /// The response to a caller that does not implement the level of the log. A released node reacts to it by asking
    /// the next peer, and blames none.
    fn refusal_below_level(&self, level: Level) -> Option<ResponseBody> {
        let required = self.store.level_at(Height::MAX);
        (level < required).then(|| {
            invalid(format!(
                "upgrade needed: the chain is at protocol level {required}, and the requesting node implements only \
                 level {level}"
            ))
        })
    }

    async fn sync_data(&self, request: SyncRequest) -> ResponseBody {
        match request {
            SyncRequest::Image => self.images.answer(None).await,
            SyncRequest::Chunk { hash } => self.images.answer(Some(hash)).await,
            SyncRequest::Headers { first } => self.serve_from_store(|| {
                let headers = self.store.header_run(first)?;
                Ok(ResponseBody::Supply(SyncResponse::Headers(headers.map(Box::new))))
            }),
            SyncRequest::Blocks { first, last } => self.serve_from_store(|| {
                let blocks = self.backfill_blocks(first, last)?;
                Ok(ResponseBody::Supply(SyncResponse::Blocks(blocks)))
            }),
        }
    }

    /// Reads blocks from `last` downwards. A peer asks for a single block to learn whether replication can supply it,
    /// so only longer ranges are served from the archive.
    fn backfill_blocks(&self, first: Height, last: Height) -> Result<Vec<BackfillBlock>, StoreError> {
        match self.store.without_archive().backfill_blocks(first, last, BLOCK_BATCH_BYTES) {
            Err(StoreError::NotHere { .. }) if first < last && self.store.has_archive() => {}
            local => return local,
        }
        let mut blocks = Vec::new();
        let mut bytes = 0_usize;
        let started = Instant::now();
        for height in (first.get()..=last.get()).rev().map(Height) {
            let block = match self.store.backfill_blocks(height, height, BLOCK_BATCH_BYTES) {
                Err(error) if blocks.is_empty() => return Err(error),
                read => read.ok().and_then(|mut read| read.pop()),
            };
            let Some(block) = block else { break };
            bytes = bytes.saturating_add(block.block.len()).saturating_add(block.outcomes.len());
            blocks.push(block);
            if bytes >= BLOCK_BATCH_BYTES || started.elapsed() >= ARCHIVE_BATCH_TIME {
                break;
            }
        }
        Ok(blocks)
    }
}
