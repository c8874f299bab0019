//! Block routes: the list of blocks, and one block by height or hash.
//!
//! Invariant: only executed blocks are served, so each has the outcomes of its transactions.

use quipu_client::protocol::Consistency;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::http::block_cache::{BlockSummary, Item};
use crate::api::http::certificate::CertifiedBy;
use crate::api::http::changes::GovernanceChange;
use crate::api::http::params::Params;
use crate::api::http::{Api, ApiResult, certificate, hash_index, spec};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::{Binary, Digest, Number};
use crate::server::problem::{NOT_FOUND, Problem};

/// A page ends once its blocks total this many bytes.
const MAX_PAGE_BLOCK_BYTES: usize = 8 * 1024 * 1024;

/// A page of blocks.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct BlockPage {
    /// The blocks, newest first.
    blocks: Vec<BlockSummary>,
    /// Pass this as `before` to get the next page; null on the last page.
    next: Option<Number>,
}

/// A block and its transactions.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct BlockView {
    #[serde(flatten)]
    summary: BlockSummary,
    /// The transactions, in execution order.
    transactions: Vec<Item>,
    /// The Merkle root of the block's items, which is part of the header.
    body_root: Digest,
    /// The height of the earlier block whose execution result this header commits to.
    executed: Number,
    /// The digest of the state after the block at height `executed`.
    state_digest: Digest,
    /// The encoded header in hex. The block's hash is computed from these bytes.
    header: String,
    /// The first certificate of this block or of a later one; null if this node has none yet.
    certified_by: Option<CertifiedBy>,
    /// What the block changes in governance, and who approved it; absent if it changes nothing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    governance: Vec<GovernanceChange>,
}

/// List blocks
#[utoipa::path(
    get,
    path = "/v1/blocks",
    operation_id = "list_blocks",
    tag = "blocks",
    params(
        ("before" = Option<Number>, Query, description = "Returns only blocks below this height"),
        spec::Limit,
    ),
    responses(
        (status = 200, description = "Blocks, newest first; a page of large blocks may be shorter than `limit`",
            body = BlockPage),
        (status = 404, description = "This node has pruned these blocks or has not fetched them yet"),
    ),
)]
pub(in crate::api::http) async fn list(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let before = params.take_parsed::<Height>("before")?;
    let limit = params.take_limit()?;
    params.reject_unknown()?;
    let mut newest = api.executed_height();
    if before > Some(newest.next()) {
        // The previous page may come from a node that is ahead. Catch up first, or the blocks between would be skipped.
        api.service.confirm_read(Consistency::Linearizable).await?;
        newest = api.service.read_store(|| Ok(api.service.store.view()?.height()))?;
    }
    let first = match before {
        Some(before) => before.previous().map(|below| below.min(newest)),
        None => Some(newest),
    };
    let mut blocks = Vec::new();
    let mut bytes = 0_usize;
    let mut next = first;
    let store = &api.service.store;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let deadline = store.page_deadline();
    while let Some(height) = next {
        let is_late = !blocks.is_empty() && height < store.pruned() && deadline.has_passed();
        if blocks.len() >= limit || bytes >= MAX_PAGE_BLOCK_BYTES || is_late {
            break;
        }
        let cached = match api.blocks.block(height) {
            Ok(Some(cached)) => cached,
            // Fail only for an empty page. Otherwise the request for the next page gets the error.
            Err(problem) if blocks.is_empty() => return Err(problem),
            Ok(None) | Err(_) => break,
        };
        bytes = bytes.saturating_add(cached.block.size());
        blocks.push(cached.summary());
        next = height.previous();
        // Let other requests run.
        tokio::task::yield_now().await;
    }
    // The next `before` is the lowest height on this page.
    let next = next.map(|next| next.next().into());
    memory.json(&BlockPage { blocks, next })
}

/// Get a block
#[utoipa::path(
    get,
    path = "/v1/blocks/{block}",
    operation_id = "get_block",
    tag = "blocks",
    params(("block" = String, Path, pattern = "^([0-9]+|[0-9a-f]{64}|latest)$",
        description = "A height, the hash of one of the newest 100,000 blocks, or `latest`")),
    responses(
        (status = 200, description = "The block; the binary form is specified in `ledger/FORMAT.md`", content(
            (BlockView = "application/json"),
            (inline(Binary) = "application/octet-stream"),
        )),
        (status = 404, description = "This node has not executed the block, or no longer has it"),
    ),
)]
pub(in crate::api::http) async fn get(api: Api, memory: MemoryReservation, params: Params) -> ApiResult {
    params.reject_unknown()?;
    let newest = api.executed_height();
    let height = match params.segment(2, "block")? {
        b"latest" => newest,
        hash if hash.len() == 64 => api.height_of(params.parse_segment(2, "hash")?, newest).await?,
        _ => params.parse_segment(2, "height, hash or latest")?,
    };
    let cached = api.blocks.block(height)?.ok_or_else(|| {
        let text = format!("this node has not executed block {height} yet; its last executed block is {newest}");
        Problem::new(NOT_FOUND, text)
    })?;
    if params.raw {
        return memory.raw(cached.block.encode(), [("quipu-height", height.to_string())]);
    }
    let header = cached.block.header();
    let changes = api.changes_in(&cached.block, &cached.outcomes)?;
    memory.json(&BlockView {
        summary: cached.summary(),
        transactions: cached.items(),
        body_root: header.body_root.into(),
        executed: header.executed.height.into(),
        state_digest: header.executed.state_digest.into(),
        header: hex::encode(cached.block.header_bytes()),
        certified_by: certificate::first_covering(&api, height)?,
        governance: changes.iter().map(GovernanceChange::new).collect(),
    })
}

impl Api {
    /// The height of the last block that this node has executed.
    pub(in crate::api::http) fn executed_height(&self) -> Height {
        *self.service.status.watch_executed().borrow()
    }

    async fn height_of(&self, hash: Hash, newest: Height) -> Result<Height, Problem> {
        let found = self.hashes.find(&self.service, hash, newest).await?;
        found.ok_or_else(|| {
            let text = format!("no block with the hash {hash} is among the newest {}", hash_index::INDEXED_BLOCKS);
            Problem::new(NOT_FOUND, text)
        })
    }
}
