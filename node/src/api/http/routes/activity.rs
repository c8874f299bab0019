//! The route that lists transactions, newest first, with filters.
//!
//! No index covers the filters, so the route scans the blocks of the period. Each request does a bounded part of the
//! scan, and its cursor says where it stopped, even if nothing matched.

use std::time::{Duration, Instant};

use quipu_client::protocol::Listed;
use quipu_crypto::id::Height;
use quipu_ledger::block::BlockKind;
use quipu_ledger::governance::SYSTEM_NAMESPACE;
use quipu_ledger::operation::Version;
use quipu_ledger::result::Outcome;
use quipu_ledger::store::{Store, StoreError};
use serde::Serialize;
use utoipa::ToSchema;

use crate::api::http::block_cache::{Item, Status};
use crate::api::http::cursor::{DescendingPage, start_of};
use crate::api::http::event_filter::{EventFilter, resolve_member};
use crate::api::http::params::Params;
use crate::api::http::policies::is_companion;
use crate::api::http::time::Period;
use crate::api::http::{Api, ApiResult, spec};
use crate::server::client_limits::MemoryReservation;
use crate::server::json::Number;
use crate::server::problem::{NOT_FOUND, Problem};

/// A page ends once it has read this many bytes of blocks, or has taken this long.
const MAX_BYTES_READ: usize = 8 * 1024 * 1024;
const MAX_SCAN_TIME: Duration = Duration::from_millis(500);
/// The most headers that are read between two checks of those limits.
const BATCH_HEADERS: usize = 256;

/// A page of transactions.
#[derive(Debug, Serialize, ToSchema)]
pub(in crate::api::http) struct ActivityPage {
    /// The matching transactions, newest first. A page may have none and still have a `next`.
    transactions: Vec<ActivityItem>,
    /// Pass this as `before` to get the next page; null on the last page.
    next: Option<String>,
    /// Why the page may not be what the caller has meant.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

/// A transaction as its block lists it, with its place in the chain.
#[derive(Debug, Serialize, ToSchema)]
struct ActivityItem {
    height: Number,
    /// The index of the transaction in its block.
    position: Number,
    #[serde(flatten)]
    item: Item,
}

/// List transactions
#[utoipa::path(
    get,
    path = "/v1/activity",
    operation_id = "list_transactions",
    tag = "transactions",
    params(
        ("status" = Option<String>, Query, pattern = "^(applied|failed)$", description = "Only this outcome"),
        ("namespace" = Option<String>, Query, pattern = "^[a-z0-9._-]{1,64}$",
            description = "Only transactions with an operation in this current or former namespace"),
        ("member" = Option<String>, Query,
            description = "Only this sender: a public key, or the name of a current or former member"),
        spec::Period, spec::Before, spec::Limit, spec::Consistency,
    ),
    responses(
        (status = 200, description = "Executed transactions, newest first", body = ActivityPage),
        (status = 404, description = "The member or the namespace has never existed, or this node lacks the blocks"),
    ),
)]
pub(in crate::api::http) async fn list(api: Api, memory: MemoryReservation, mut params: Params) -> ApiResult {
    let filter = EventFilter::of_namespace_and_status(&mut params)?;
    let member = params.take_parsed("member")?;
    let period = Period::from_params(&mut params)?;
    let mut page = DescendingPage::open(&api, params).await?;
    page.restrict_to(&api.blocks_in(period, page.executed)?);
    let mut scan = Scan { api: &api, filter, page, found: Vec::new(), bytes_read: 0 };
    scan.resolve_names(member).await?;
    let started = Instant::now();
    while let Some(height) = scan.page.first_height() {
        match scan.advance(height).await {
            Ok(()) if !scan.is_full() && started.elapsed() < MAX_SCAN_TIME => tokio::task::yield_now().await,
            // Fail only for an empty page. Otherwise the request for the next page gets the error.
            Err(problem) if scan.found.is_empty() => return Err(problem),
            Ok(()) | Err(_) => break,
        }
    }
    memory.json(&ActivityPage { next: scan.page.next(), transactions: scan.found, warning: period.warning() })
}

/// A page under construction.
struct Scan<'a> {
    api: &'a Api,
    filter: EventFilter,
    /// Its `before` moves down as transactions are examined.
    page: DescendingPage,
    found: Vec<ActivityItem>,
    bytes_read: usize,
}

impl Scan<'_> {
    /// Adds `member` to the filter. Fails if the chain has never had that member, or the filter's namespace.
    async fn resolve_names(&mut self, member: Option<String>) -> Result<(), Problem> {
        if let Some(member) = member {
            self.filter.member = Some(resolve_member(self.api, &member).await?);
        }
        let Some(namespace) = &self.filter.namespace else {
            return Ok(());
        };
        let names = self.api.service.names(self.page.executed).await?;
        if names.listed_at(&Listed::Namespace(namespace.clone()), Height(u64::MAX)).is_none()
            && namespace.as_str() != SYSTEM_NAMESPACE
            && !self.api.service.read_store(|| is_companion(&self.api.service.store, namespace))?
        {
            return Err(Problem::new(NOT_FOUND, format!("this ledger has never had a namespace '{namespace}'")));
        }
        Ok(())
    }

    const fn is_full(&self) -> bool {
        self.found.len() >= self.page.limit || self.bytes_read >= MAX_BYTES_READ
    }

    /// Moves the cursor down from the block at `first`, and reads at most one block's body.
    async fn advance(&mut self, first: Height) -> Result<(), Problem> {
        let api = self.api;
        let store = &self.api.service.store;
        let Some(height) = api.service.read_store(|| self.skip_blocks(store, first))? else {
            return Ok(());
        };
        let permits = if height < store.pruned() { &api.archive_scan_permit } else { &api.scan_permit };
        let _permit = permits.acquire().await;
        let cached = api.blocks.read_explained(height)?;
        let cached = cached.ok_or_else(|| Problem::new(NOT_FOUND, format!("this node lacks block {height}")))?;
        self.filter.prepare(api, &cached).await?;
        self.bytes_read = self.bytes_read.saturating_add(cached.block.size());
        let positions = 0..cached.block.header().item_count;
        for ((index, transaction), position) in cached.block.transactions().iter().enumerate().zip(positions).rev() {
            let version = Version { height, position };
            if version >= self.page.before || self.found.len() >= self.page.limit {
                continue;
            }
            self.page.before = version;
            if self.filter.matches(&cached, index) {
                self.found.push(ActivityItem {
                    height: height.into(),
                    position: position.into(),
                    item: cached.item(index, transaction),
                });
            }
        }
        Ok(())
    }

    /// Moves the cursor past a batch of blocks whose headers or outcomes rule out a match. Stops at the first block
    /// that may have one, and returns its height.
    fn skip_blocks(&mut self, store: &Store, first: Height) -> Result<Option<Height>, StoreError> {
        let view = store.view()?;
        for height in (self.page.lowest.get()..=first.get()).rev().take(BATCH_HEADERS).map(Height) {
            let header = store.header(height)?;
            let mut may_match =
                header.is_some_and(|header| header.kind == BlockKind::Transactions && header.item_count > 0);
            if may_match
                && self.filter.status == Some(Status::Failed)
                && let Some(results) = view.results(height)?
            {
                may_match = results.outcomes.iter().any(|outcome| *outcome != Outcome::Applied);
            }
            if may_match {
                return Ok(Some(height));
            }
            self.page.before = start_of(height);
        }
        Ok(None)
    }
}
