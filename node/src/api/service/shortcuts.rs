//! Handlers for the shortcuts of `quipu-client/5`, which save a client bytes or round trips.

use quipu_client::protocol::{Consistency, ExtendedResponseBody, Listed, MAX_RANGE_BLOCKS, ResponseBody, Unavailable};
use quipu_crypto::id::Height;
use quipu_ledger::store::StoreError;
use quipu_ledger::sync::BackfillBlock;
use tokio::sync::MutexGuard;

use super::{ClientService, outcomes};
use crate::membership::name_index::NameIndex;

/// A range ends before the block that would take it beyond this size, unless that is its first.
const MAX_RANGE_BYTES: usize = 1024 * 1024;

impl ClientService {
    /// The index of names, complete up to the executed block `newest`. The first requests may find the node busy with it.
    pub(crate) async fn names(&self, newest: Height) -> Result<MutexGuard<'_, NameIndex>, Unavailable> {
        let mut names = self.members.names.lock().await;
        let is_complete = self.read_store(|| names.update(&self.store, newest))?;
        is_complete.then_some(names).ok_or(Unavailable::Busy)
    }

    pub(super) fn membership_summary(&self) -> Result<ResponseBody, StoreError> {
        let last = self.store.header(self.store.view()?.height())?;
        let height = last.map_or(Height::ZERO, |header| header.membership);
        let max_lifetime_ms = self.members.now().parameters.max_lifetime_ms;
        Ok(ExtendedResponseBody::MembershipSummary { height, max_lifetime_ms }.to_response())
    }

    pub(super) async fn ever_listed(&self, entries: &[Listed], up_to: Height) -> Result<ResponseBody, Unavailable> {
        if up_to > *self.status.watch_executed().borrow() {
            self.confirm_read(Consistency::Linearizable).await?;
        }
        let executed = self.read_store(|| Ok(self.store.view()?.height()))?;
        let names = self.names(executed).await?;
        let is_listed = |entry| names.first_listed.get(entry).is_some_and(|first| *first <= up_to);
        Ok(ExtendedResponseBody::EverListed(entries.iter().map(is_listed).collect()).to_response())
    }

    /// The response depends only on the chain, or is empty, so that a client can compare those of several nodes.
    pub(super) fn block_range(&self, first: Height, last: Height) -> Result<ResponseBody, StoreError> {
        let store = self.store.without_archive();
        let view = store.view()?;
        let mut blocks = Vec::new();
        let mut bytes = 0_usize;
        for height in
            (first.get()..=last.get()).take(MAX_RANGE_BLOCKS).take_while(|_| last <= view.height()).map(Height)
        {
            // A request for the block alone reads the archive, or reports the error.
            let Ok(Some(block)) = store.block(height) else { break };
            let Ok(outcomes) = outcomes(&view, height) else { break };
            let block = block.encode();
            bytes = bytes.saturating_add(block.len());
            if bytes > MAX_RANGE_BYTES && height > first {
                break;
            }
            blocks.push(BackfillBlock { block, outcomes });
        }
        Ok(ExtendedResponseBody::Blocks(blocks).to_response())
    }
}
