//! The route that lists the versions of a key, with the time, sender and operations of each.
//!
//! Each version costs a read of its whole block. A page is therefore built in batches, and ends early once it has read
//! or listed too much, or has waited too long for the archive.

use std::slice;

use quipu_client::protocol::{Consistency, ResponseBody, Unavailable, VersionEntry};
use quipu_crypto::id::{Height, TimeMs};
use quipu_crypto::key::PublicKey;
use quipu_ledger::membership::Member;
use quipu_ledger::operation::{Namespace, Operation, Version};
use serde::Serialize;
use utoipa::ToSchema;

use super::state::{not_executed, unexpected_response};
use crate::api::http::block_cache::CachedBlock;
use crate::api::http::cursor::PageCursor;
use crate::api::http::operation::OperationOutline;
use crate::api::http::params::Params;
use crate::api::http::senders::SenderNames;
use crate::api::http::time::Period;
use crate::api::http::{Api, ApiResult, operation, spec};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::{Digest, Number, Text, TextOrNull, TransactionPosition, parse_version};
use crate::server::problem::Problem;

/// Versions that are read at a time. The two limits below are checked after each batch.
const BATCH_VERSIONS: u32 = 25;
/// A page ends once it has read this many bytes of blocks. That is more than 100 full blocks, the default page size.
const MAX_BYTES_READ: usize = 32 * 1024 * 1024;
/// A page ends once it lists this many bytes of keys and values.
const MAX_BYTES_LISTED: usize = 2 * 1024 * 1024;

/// One version of a key.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = WritingView)]
pub struct VersionView {
    namespace: String,
    key: Text,
    /// The value; null if the transaction deleted the key.
    #[schema(value_type = TextOrNull, required = false)]
    value: Option<Text>,
    deleted: bool,
    version: TransactionPosition,
    /// The id of the transaction.
    id: Digest,
    #[serde(flatten)]
    origin: OriginView,
}

/// The transaction that wrote a version. Every field is null if this node has pruned its block.
#[derive(Debug, Default, Serialize, ToSchema)]
#[schema(as = Origin)]
pub struct OriginView {
    /// The time of the block, in milliseconds since the Unix epoch.
    time: Option<Number>,
    sender: Option<Digest>,
    #[serde(flatten)]
    names: SenderNames,
    /// The first 20 operations of the transaction, without values.
    operations: Option<Vec<OperationOutline>>,
    /// The total number of operations in the transaction.
    operation_count: Option<Number>,
}

/// A page of a key's history.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct HistoryPage {
    /// The versions, oldest first unless `reverse` is set.
    entries: Vec<VersionView>,
    /// Pass this as `after` to get the next page; null on the last page.
    next: Option<String>,
    /// The history covers the blocks up to this height.
    height: Number,
    /// Why the page may not be what the caller has meant, or may lack versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// Get the history of a key
#[utoipa::path(
    get,
    path = "/v1/history/{namespace}/{key}",
    operation_id = "get_history",
    tag = "state",
    params(
        spec::Namespace, spec::Key,
        ("after" = Option<String>, Query, pattern = r"^[0-9]+\.[0-9]+(-[0-9]+)?$",
            description = "The `next` of the previous page, or a version as HEIGHT.POSITION"),
        ("at" = Option<String>, Query, description = "Only versions up to this height, time or date; default: all"),
        spec::Period,
        ("reverse" = Option<bool>, Query, description = "Newest first; repeat it with each `after`"),
        spec::Limit, spec::Consistency,
    ),
    responses(
        (status = 200, description = "The versions, with their transactions", body = HistoryPage),
        (status = 404, description = "This node has pruned the required blocks or has not fetched them yet"),
    ),
)]
pub(in crate::api::http) async fn history(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let namespace = params.namespace(2)?;
    let key = params.segment(3, "key")?.to_vec();
    let limit = params.take_limit()?;
    let consistency = params.take_consistency()?;
    let reverse = params.take_parsed("reverse")?.unwrap_or(false);
    let period = Period::from_params(&mut params)?;
    let cursor = PageCursor::from_params(&api, &mut params, consistency, parse_version).await?;
    params.reject_unknown()?;
    let executed = api.latest_records(cursor.consistency(&api, consistency)).await?.height;
    let height = cursor.at.unwrap_or(executed);
    if height > executed {
        return Err(not_executed(executed));
    }
    let blocks = api.blocks_in(period, height)?;
    let mut page = HistoryPageBuilder {
        api: &api,
        namespace,
        key,
        reverse,
        first_block: blocks.start,
        remaining: limit,
        entries: Vec::new(),
        block: None,
        bytes_read: 0,
        bytes_listed: 0,
    };
    let deadline = api.service.store.page_deadline();
    let end_of = |height| Version { height, position: u32::MAX };
    let start = if reverse {
        let end = end_of(blocks.end.previous().unwrap_or(Height::ZERO));
        cursor.after.into_iter().chain([end]).min()
    } else {
        cursor.after.max(blocks.start.previous().map(end_of))
    };
    let (mut versions, mut next) = page.read_batch(start).await?;
    if versions.is_empty() && start.is_some() && cursor.after.is_none() {
        page.check_key().await?;
    }
    loop {
        for entry in versions.iter().filter(|entry| blocks.contains(&entry.version.height)) {
            page.push(entry)?;
        }
        next = next.filter(|next| blocks.contains(&next.height));
        let is_late = |next: Version| next.height < api.service.store.pruned() && deadline.has_passed();
        if next.is_none_or(is_late) || page.is_full() {
            break;
        }
        tokio::task::yield_now().await;
        (versions, next) = match page.read_batch(next).await {
            // This node may lack older blocks. The next page then reports that.
            Err(_) if reverse => break,
            batch => batch?,
        };
    }
    memory.json(&HistoryPage {
        entries: page.entries,
        next: next.map(|next| cursor.next(next, height)),
        height: height.into(),
        warning: period.warning(),
    })
}

/// A page under construction, and the work that it has cost so far.
struct HistoryPageBuilder<'a> {
    api: &'a Api,
    namespace: Namespace,
    key: Vec<u8>,
    reverse: bool,
    /// The first block of the period.
    first_block: Height,
    /// How many more entries the caller wants.
    remaining: u32,
    entries: Vec<VersionView>,
    /// The block of the last entry. Consecutive versions are often in the same block.
    block: Option<CachedBlock>,
    bytes_read: usize,
    bytes_listed: usize,
}

impl HistoryPageBuilder<'_> {
    /// Returns the next versions, and the cursor after them if there are more. The route has confirmed the read.
    async fn read_batch(&self, after: Option<Version>) -> Result<(Vec<VersionEntry>, Option<Version>), Problem> {
        let service = &self.api.service;
        let limit = self.remaining.min(BATCH_VERSIONS);
        let local = Consistency::Local;
        match service.serve_history(&self.namespace, &self.key, after, self.reverse, limit, local).await {
            ResponseBody::Versions { versions, next, .. } => Ok((versions, next)),
            // The blocks that this node lacks precede the period.
            ResponseBody::Unavailable(Unavailable::NotKnownHere { from })
                if self.reverse && from <= self.first_block =>
            {
                Ok((Vec::new(), None))
            }
            ResponseBody::Unavailable(unavailable) => Err(unavailable.into()),
            _ => Err(unexpected_response()),
        }
    }

    /// Fails for a plain key in a sharded namespace, which the service checks only in a read without a cursor.
    async fn check_key(&self) -> Result<(), Unavailable> {
        match self.api.service.serve_history(&self.namespace, &self.key, None, true, 1, Consistency::Local).await {
            ResponseBody::Unavailable(invalid @ Unavailable::Invalid(_)) => Err(invalid),
            _ => Ok(()),
        }
    }

    const fn is_full(&self) -> bool {
        self.remaining == 0 || self.bytes_read >= MAX_BYTES_READ || self.bytes_listed >= MAX_BYTES_LISTED
    }

    fn push(&mut self, entry: &VersionEntry) -> Result<(), Problem> {
        self.load_block(entry.version.height)?;
        let origin = self.origin(entry.version)?;
        let outlines = origin.operations.iter().flatten().map(OperationOutline::size);
        let value = entry.value.as_ref().map(|value| value.as_slice());
        let sizes = outlines.chain(value.map(<[u8]>::len)).chain([self.key.len()]);
        self.bytes_listed = sizes.fold(self.bytes_listed, usize::saturating_add);
        self.remaining = self.remaining.saturating_sub(1);
        let view = VersionView::new(&self.namespace, &self.key, entry, origin);
        self.entries.push(view);
        Ok(())
    }

    fn origin(&mut self, version: Version) -> Result<OriginView, Unavailable> {
        let position = usize::try_from(version.position).unwrap_or(usize::MAX);
        let Some(cached) = &mut self.block else {
            return Ok(OriginView::default());
        };
        let Some(transaction) = cached.block.transactions().get(position) else {
            return Ok(OriginView::default());
        };
        cached.senders.look_up(&self.api.service, slice::from_ref(transaction))?;
        let body = transaction.body();
        let unnamed = OriginView::new(cached.block.header().time, body.sender, None, &body.operations);
        Ok(OriginView { names: cached.senders.names(body), ..unnamed })
    }

    fn load_block(&mut self, height: Height) -> Result<(), Problem> {
        if self.block.as_ref().is_some_and(|cached| cached.height() == height) {
            return Ok(());
        }
        self.block = match self.api.blocks.read_uncached(height) {
            // The block was pruned after its value was read.
            Err(Unavailable::NotKnownHere { .. }) => None,
            read => read?,
        };
        let size = self.block.as_ref().map_or(0, |cached| cached.block.size());
        self.bytes_read = self.bytes_read.saturating_add(size);
        Ok(())
    }
}

impl VersionView {
    /// The view of a version of `key`. If its block is not available, `origin` is the default.
    pub fn new(namespace: &Namespace, key: &[u8], entry: &VersionEntry, origin: OriginView) -> Self {
        Self {
            namespace: namespace.to_string(),
            key: key.into(),
            value: entry.value.as_ref().map(|value| value.as_slice().into()),
            deleted: entry.value.is_none(),
            version: entry.version.into(),
            id: entry.id.into(),
            origin,
        }
    }
}

impl OriginView {
    /// The view of a transaction in a block dated `time`. `member` is whom the sender's key stood for then.
    pub fn new(time: TimeMs, sender: PublicKey, member: Option<&Member>, operations: &[Operation]) -> Self {
        Self {
            time: Some(time.into()),
            sender: Some(sender.into()),
            names: SenderNames::new(member),
            operations: Some(operation::outlines(operations)),
            operation_count: Some(operations.len().into()),
        }
    }
}
