//! Reads of an account's statement.

use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::asset::{Account, Posting, StatementFilter, StatementLine};
use quipu_ledger::operation::Version;
use quipu_ledger::policy::Name;

use super::Assets;
use crate::protocol::{ExtendedRequestBody, ExtendedResponseBody, StatementLinesPage, StatementPage, Unavailable};
use crate::{Listing, ReadError, ReadOptions};

impl Assets {
    /// Lists an account's postings up to one height, oldest first. `None` if the account was never opened. Orders,
    /// refunds and take-overs are listed as transfers.
    ///
    /// The postings of one transaction are never split, so the list can be longer than `options.limit`.
    pub async fn statement(
        &self,
        account: &Account,
        asset: &Name,
        options: &ReadOptions<Version>,
    ) -> Result<Option<Listing<Posting, Version>>, ReadError> {
        let request = |after, _, limit| ExtendedRequestBody::Statement {
            namespace: self.namespace.clone(),
            account: account.clone(),
            asset: asset.clone(),
            after,
            limit,
            consistency: options.consistency,
        };
        let listing = self.read_pages(options, false, request).await?;
        Ok(listing.map(|Listing { items, next, height }| {
            let items = items.into_iter().map(|line| line.posting).collect();
            Listing { items, next, height }
        }))
    }

    /// Like [`Self::statement`], but with references, the true kinds and a filter.
    ///
    /// # Errors
    /// [`ClientError::Protocol`](crate::ClientError::Protocol) if only nodes without `quipu-client/3` can be reached.
    pub async fn statement_lines(
        &self,
        account: &Account,
        asset: &Name,
        filter: StatementFilter,
        options: &ReadOptions<Version>,
    ) -> Result<Option<Listing<StatementLine, Version>>, ReadError> {
        let request = |after, at, limit| ExtendedRequestBody::StatementLines {
            namespace: self.namespace.clone(),
            account: account.clone(),
            asset: asset.clone(),
            filter,
            after,
            at,
            limit,
            consistency: options.consistency,
        };
        self.read_pages(options, filter.reverse, request).await
    }

    /// Reads the sum of an account's available and held amounts just before `time`, in the chain up to the block `at`.
    /// It is zero before the account was opened. This works back from the next posting, so it needs no earlier block.
    ///
    /// # Errors
    /// With a `time`, like [`Self::statement_lines`].
    pub async fn total_before(
        &self,
        account: &Account,
        asset: &Name,
        time: Option<TimeMs>,
        at: Height,
    ) -> Result<i128, ReadError> {
        if time.is_some() {
            let filter = StatementFilter { since: time, ..StatementFilter::default() };
            let options = ReadOptions { at: Some(at), limit: 1, ..ReadOptions::default() };
            let later = self.statement_lines(account, asset, filter, &options).await?;
            if let Some(StatementLine { posting, .. }) = later.as_ref().and_then(|later| later.items.first()) {
                return Ok(posting.total_before());
            }
        }
        let found = self.balance(account, asset, Some(at)).await?;
        Ok(found.map_or(0, |found| found.value.available.saturating_add(found.value.held)))
    }

    /// `request` makes the request for a page from its `after`, `at` and `limit`.
    async fn read_pages(
        &self,
        options: &ReadOptions<Version>,
        reverse: bool,
        request: impl Fn(Option<Version>, Option<Height>, u32) -> ExtendedRequestBody,
    ) -> Result<Option<Listing<StatementLine, Version>>, ReadError> {
        let mut items = Vec::new();
        let mut after = options.after;
        let mut pinned = options.at;
        loop {
            let request = request(after, pinned, options.page_size(items.len()));
            let page = match self.client.read_extended(request, None, self.timeout).await? {
                ExtendedResponseBody::StatementLines(page) => page,
                ExtendedResponseBody::Statement(page) => page.map(|StatementPage { postings, next, height }| {
                    let lines = postings.into_iter().map(StatementLine::from).collect();
                    StatementLinesPage { lines, next, height }
                }),
                _ => return Err(ReadError::Mismatch),
            };
            let Some(page) = page else {
                // Even a closed account keeps its record, so only a node that lags can lack it on a later page.
                return if after == options.after { Ok(None) } else { Err(Unavailable::NoLeader.into()) };
            };
            let height = *pinned.get_or_insert(page.height);
            let executed = page.height;
            if executed < height {
                return Err(ReadError::NotExecuted { wanted: height, executed });
            }
            let is_stuck = |(next, after): (Version, Version)| if reverse { next >= after } else { next <= after };
            if page.next.zip(after).is_some_and(is_stuck) {
                return Err(ReadError::Mismatch);
            }
            items.extend(page.lines.into_iter().filter(|line| line.posting.version.height <= height));
            let next = page.next.filter(|next| next.height <= height);
            if next.is_none() || items.len() >= options.limit {
                return Ok(Some(Listing { items, next, height }));
            }
            after = next;
        }
    }
}
