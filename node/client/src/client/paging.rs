//! Scans and key histories of any length, read page by page from the state at one height.
//!
//! The first page fixes the height. Each later page is of that height, whichever node serves it, or the read fails.

use std::time::Duration;

use quipu_crypto::id::{Height, Slot};
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::range::KeyRange;
use serde_bytes::ByteBuf;

use super::RoutedRequest;
use crate::protocol::{
    AnyRequestBody, Consistency, Entry, ExtendedRequestBody, MAX_PAGE_ENTRIES, RequestBody, ResponseBody, Unavailable,
    VersionEntry,
};
use crate::{Client, ClientError};

/// Options of scans and of [`Client::history`]. The default is a linearizable read of everything.
///
/// `C` is the type of the cursor: a key for a scan, and a [`Version`] for a history.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct ReadOptions<C> {
    /// Returns only the items after this one. To continue a read, pass its `next` here and its `height` as `at`.
    pub after: Option<C>,
    /// Reads the state as it was after this block, instead of the latest state.
    pub at: Option<Height>,
    /// The maximum number of items to return. Zero is treated as one.
    pub limit: usize,
    /// The consistency level.
    pub consistency: Consistency,
}

impl<C> Default for ReadOptions<C> {
    fn default() -> Self {
        Self { after: None, at: None, limit: usize::MAX, consistency: Consistency::Linearizable }
    }
}

impl<C> ReadOptions<C> {
    /// How many items to request when `received` have arrived.
    pub(super) fn page_size(&self, received: usize) -> u32 {
        let remaining = u32::try_from(self.limit.saturating_sub(received)).unwrap_or(u32::MAX);
        remaining.clamp(1, MAX_PAGE_ENTRIES)
    }
}

/// The versions of a key in the blocks that are not pruned, oldest first.
pub(crate) struct KeptHistory {
    pub(crate) versions: Vec<VersionEntry>,
    /// Whether the nodes lack blocks that may have earlier versions.
    pub(crate) is_pruned: bool,
}

impl Client {
    /// Like [`Self::history`], but begins at the first block that a node has.
    pub(crate) async fn kept_history(
        &self,
        namespace: &Namespace,
        key: &[u8],
        timeout: Duration,
    ) -> Result<KeptHistory, ReadError> {
        let mut options = ReadOptions::default();
        loop {
            let error = match self.history(namespace, key, &options, timeout).await {
                Ok(history) => return Ok(KeptHistory { versions: history.items, is_pruned: options.after.is_some() }),
                Err(error) => error,
            };
            let last_pruned = match error {
                ReadError::Unavailable(Unavailable::NotKnownHere { from }) => from.previous(),
                _ => None,
            };
            let after = last_pruned.map(|height| Version { height, position: u32::MAX });
            options.after = Some(after.filter(|_| after > options.after).ok_or(error)?);
        }
    }
}

/// The result of a scan or a history read.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Listing<T, C> {
    /// The items, in order.
    pub items: Vec<T>,
    /// The cursor to continue from, if the limit ended the read.
    pub next: Option<C>,
    /// All items are from the state after this block.
    pub height: Height,
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadError {
    /// No node answered.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// No node could serve a page.
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    /// The state changed during a scan, and no node could serve the next page at the height of the first.
    #[error(
        "the state changed during the scan, which began at height {height}, and the rest cannot be read as of that \
         height: {cause}"
    )]
    HeightUnavailable {
        /// The height of the first page.
        height: Height,
        /// The last response of a node.
        cause: Unavailable,
    },
    /// The responding node has not executed the requested block.
    #[error("block {wanted} is not executed yet, the last one is {executed}")]
    NotExecuted {
        /// The requested height.
        wanted: Height,
        /// The last block that the node has executed.
        executed: Height,
    },
    /// The response has the wrong type or height, or its cursor does not advance.
    #[error("the node sent a response that does not match the request; try another node")]
    Mismatch,
    /// The node sent a block that cannot be decoded, has another height, or has the wrong number of outcomes.
    #[error("the node sent an invalid block {height}: {reason}")]
    InvalidBlock {
        /// The requested height.
        height: Height,
        /// What is wrong with the block.
        reason: String,
    },
}

impl Client {
    /// Lists the keys that start with `prefix` and their values, in key order, from the state at one height.
    ///
    /// `timeout` applies to each request, not to the whole scan.
    ///
    /// # Errors
    /// [`ReadError`]. A scan never returns a part of its result, or entries of different heights.
    pub async fn scan(
        &self,
        namespace: &Namespace,
        prefix: &[u8],
        options: &ReadOptions<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Listing<Entry, Vec<u8>>, ReadError> {
        let range = KeyRange::new(namespace.clone(), prefix);
        self.scan_range(&range, options, timeout).await
    }

    /// Like [`Self::scan`], with an optional end key and in either direction. In a reverse scan, `options.after`
    /// selects the keys that sort before it.
    ///
    /// # Errors
    /// [`ReadError`]. Nodes that speak only `quipu-client/1` cannot serve an end key or reverse order. They are
    /// skipped, and the error is [`ClientError::Protocol`] if no other node can be reached.
    pub async fn scan_range(
        &self,
        range: &KeyRange,
        options: &ReadOptions<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Listing<Entry, Vec<u8>>, ReadError> {
        self.scan_on(None, range, options, timeout).await
    }

    /// Like [`Self::scan_range`], from the node in `only` if that is given.
    pub(super) async fn scan_on(
        &self,
        only: Option<Slot>,
        range: &KeyRange,
        options: &ReadOptions<Vec<u8>>,
        timeout: Duration,
    ) -> Result<Listing<Entry, Vec<u8>>, ReadError> {
        let mut items = Vec::new();
        let mut after = options.after.clone();
        let mut pinned = options.at;
        // `at` is sent only once the state has moved on: older nodes without a state journal refuse it.
        let mut at = options.at;
        loop {
            let limit = options.page_size(items.len());
            let build_request = |consistency| scan_request(range, after.as_deref(), at, limit, consistency);
            let resumed_at = at.filter(|_| after.is_some());
            let response = self.read_page(only, build_request, options.consistency, resumed_at, timeout).await?;
            let (entries, next, height) = match (response, at) {
                (ResponseBody::Entries { entries, next, height }, _) => (entries, next.map(ByteBuf::into_vec), height),
                (ResponseBody::NotFound { height: executed }, Some(wanted)) => {
                    return Err(ReadError::NotExecuted { wanted, executed });
                }
                (ResponseBody::Unavailable(cause), Some(height)) if options.at.is_none() => {
                    return Err(ReadError::HeightUnavailable { height, cause });
                }
                (ResponseBody::Unavailable(cause), _) => return Err(cause.into()),
                _ => return Err(ReadError::Mismatch),
            };
            let cursors = next.as_ref().zip(after.as_ref());
            if at.is_some_and(|at| at != height) || cursors.is_some_and(|(next, after)| !range.follows(next, after)) {
                return Err(ReadError::Mismatch);
            }
            if *pinned.get_or_insert(height) != height {
                at = pinned;
                continue;
            }
            items.extend(entries);
            if next.is_none() || items.len() >= options.limit {
                return Ok(Listing { items, next, height });
            }
            after = next;
            self.on_page();
        }
    }

    /// Lists the versions of a key up to one height, oldest first, including deletions.
    ///
    /// `timeout` applies to each request, not to the whole read.
    ///
    /// # Errors
    /// [`ReadError`]. A node that lags behind the first page never ends the history early.
    pub async fn history(
        &self,
        namespace: &Namespace,
        key: &[u8],
        options: &ReadOptions<Version>,
        timeout: Duration,
    ) -> Result<Listing<VersionEntry, Version>, ReadError> {
        let mut items = Vec::new();
        let mut after = options.after;
        let mut pinned = options.at;
        loop {
            let limit = options.page_size(items.len());
            let build_request = |consistency| {
                AnyRequestBody::Base(RequestBody::History {
                    namespace: namespace.clone(),
                    key: key.to_vec(),
                    after,
                    limit,
                    consistency,
                })
            };
            let resumed_at = pinned.filter(|_| after.is_some());
            let response = self.read_page(None, build_request, options.consistency, resumed_at, timeout).await?;
            let (mut versions, next, executed) = match response {
                ResponseBody::Versions { versions, next, height } => (versions, next, height),
                ResponseBody::Unavailable(cause) => return Err(cause.into()),
                _ => return Err(ReadError::Mismatch),
            };
            let height = *pinned.get_or_insert(executed);
            if executed < height {
                let wanted = height;
                return Err(ReadError::NotExecuted { wanted, executed });
            }
            if next.is_some() && next <= after {
                return Err(ReadError::Mismatch);
            }
            // A history only grows at its end, so dropping the newer versions gives the history at `height`.
            versions.retain(|entry| entry.version.height <= height);
            items.extend(versions);
            let next = next.filter(|next| next.height <= height);
            if next.is_none() || items.len() >= options.limit {
                return Ok(Listing { items, next, height });
            }
            after = next;
            self.on_page();
        }
    }

    /// Requests one page. If a local read reaches a node that lags behind `resumed_at`, it is repeated as a
    /// linearizable read, for which that node catches up or another one responds.
    async fn read_page(
        &self,
        only: Option<Slot>,
        build_request: impl Fn(Consistency) -> AnyRequestBody,
        consistency: Consistency,
        resumed_at: Option<Height>,
        timeout: Duration,
    ) -> Result<ResponseBody, ClientError> {
        match self.run_request(RoutedRequest::new(&build_request(consistency), only), timeout).await? {
            ResponseBody::NotFound { height } | ResponseBody::Versions { height, .. }
                if consistency == Consistency::Local && Some(height) < resumed_at =>
            {
                self.run_request(RoutedRequest::new(&build_request(Consistency::Linearizable), only), timeout).await
            }
            response => Ok(response),
        }
    }
}

/// The request for one page. A plain prefix scan uses [`RequestBody::Scan`], which every node understands.
fn scan_request(
    range: &KeyRange,
    after: Option<&[u8]>,
    at: Option<Height>,
    limit: u32,
    consistency: Consistency,
) -> AnyRequestBody {
    let range = range.clone();
    let after = after.map(ByteBuf::from);
    if range.reverse || range.end.is_some() {
        return AnyRequestBody::Extended(ExtendedRequestBody::ScanRange { range, after, at, limit, consistency });
    }
    AnyRequestBody::Base(RequestBody::Scan {
        namespace: range.namespace,
        prefix: range.prefix,
        after,
        at,
        limit,
        consistency,
    })
}
