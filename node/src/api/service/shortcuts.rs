//! Handlers for the shortcuts of `quipu-client/5`, which save a client bytes or round trips.

use std::collections::BTreeSet;

use quipu_client::protocol::{
    Consistency, ExtendedResponseBody, Listed, MAX_RANGE_BLOCKS, MembershipSummary, ResponseBody, Unavailable,
};
use quipu_crypto::id::{Height, TimeMs};
use quipu_crypto::key::PublicKey;
use quipu_ledger::block::Block;
use quipu_ledger::governance::system_namespace;
use quipu_ledger::members::{DELEGATIONS_KEY, MemberRecords, REPLACED_PREFIX};
use quipu_ledger::store::{ReadView, StoreError};
use quipu_ledger::sync::BackfillBlock;
use tokio::sync::MutexGuard;

use super::{ClientService, MAX_PAGE_BYTES, invalid, outcomes};
use crate::membership::name_index::NameIndex;

/// A range ends before the block that would take it beyond this size, unless that is its first.
const MAX_RANGE_BYTES: usize = 1024 * 1024;
/// Member records up to this size are always sent whole, which can save the client a second request.
const FEW_RECORDS_BYTES: usize = 2 * 1024;

impl ClientService {
    /// The index of names, complete up to the executed block `newest`. The first requests may find the node busy with it.
    pub(crate) async fn names(&self, newest: Height) -> Result<MutexGuard<'_, NameIndex>, Unavailable> {
        let mut names = self.members.names.lock().await;
        let is_complete = self.read_store(|| names.update(&self.store, newest))?;
        is_complete.then_some(names).ok_or(Unavailable::Busy)
    }

    /// Catches up if this node lacks the block at `height`, which the client has from a node that may be ahead.
    pub(super) async fn catch_up_to(&self, height: Height) -> Result<(), Unavailable> {
        if height > *self.status.watch_executed().borrow() {
            self.confirm_read(Consistency::Linearizable).await?;
        }
        Ok(())
    }

    /// Like [`Self::names`], for a block that the client has from a node that may be ahead of this one.
    async fn names_covering(&self, height: Height) -> Result<MutexGuard<'_, NameIndex>, Unavailable> {
        self.catch_up_to(height).await?;
        let executed = self.read_store(|| Ok(self.store.view()?.height()))?;
        self.names(executed).await
    }

    pub(super) fn membership_summary(&self) -> Result<ResponseBody, StoreError> {
        let last = self.store.header(self.store.view()?.height())?;
        let (height, time) = last.map(|header| (header.membership, header.time)).unwrap_or_default();
        let block = self.store.block_id(height)?.unwrap_or_default();
        let summary = MembershipSummary::new(block, &self.members.now(), time);
        Ok(ExtendedResponseBody::MembershipSummary(summary).to_response())
    }

    pub(super) async fn ever_listed(&self, entries: &[Listed], up_to: Height) -> Result<ResponseBody, Unavailable> {
        let names = self.names_covering(up_to).await?;
        let heights = entries.iter().map(|entry| names.listed_at(entry, up_to));
        Ok(ExtendedResponseBody::EverListed(heights.collect()).to_response())
    }

    pub(super) async fn height_before(&self, time: TimeMs, up_to: Height) -> Result<ResponseBody, Unavailable> {
        self.catch_up_to(up_to).await?;
        self.read_store(|| {
            let view = self.store.view()?;
            if view.height() < up_to {
                return Ok(invalid("this node has not executed the block at which the search ends"));
            }
            Ok(ExtendedResponseBody::HeightBefore(view.last_before(time)?.min(up_to)).to_response())
        })
    }

    pub(super) async fn has_stayed(
        &self,
        organisation: &str,
        since: Height,
        up_to: Height,
    ) -> Result<ResponseBody, Unavailable> {
        let has_stayed = self.names_covering(up_to).await?.has_stayed(organisation, since, up_to);
        Ok(ExtendedResponseBody::HasStayed(has_stayed).to_response())
    }

    #[allow(deprecated, reason = "the request is about a membership block")]
    pub(super) fn members_at(&self, height: Height, keys: &[PublicKey]) -> Result<ResponseBody, StoreError> {
        // A block that is not executed may yet be replaced.
        let is_executed = height <= self.store.view()?.height();
        let block = if is_executed { self.store.without_archive().block(height)? } else { None };
        let Some(membership) = block.as_ref().and_then(Block::membership) else {
            return Ok(invalid("this node has executed no membership block at that height"));
        };
        let keys = BTreeSet::from_iter(keys);
        let members = keys.into_iter().filter_map(|key| membership.member(key).cloned());
        Ok(ExtendedResponseBody::Members(members.collect()).to_response())
    }

    pub(super) fn encoded_member_records(&self, keys: &[PublicKey]) -> Result<ResponseBody, StoreError> {
        let view = self.store.view()?;
        let membership = self.store.header(view.height())?.map_or(Height::ZERO, |header| header.membership);
        let mut records = view.member_records()?.encode();
        let mut is_complete = true;
        if records.len() > FEW_RECORDS_BYTES
            && !keys.is_empty()
            && let Some(selected) = self.records_about(&view, keys)?
        {
            records = selected.encode();
            is_complete = false;
        }
        if records.len() > MAX_PAGE_BYTES {
            return Ok(invalid("the member records exceed one response; scan the system namespace"));
        }
        Ok(ExtendedResponseBody::MemberRecords { membership, records: records.into(), is_complete }.to_response())
    }

    /// The delegations, and the records that have ended or given one of `keys`. `None` if one does not decode.
    fn records_about(&self, view: &ReadView<'_>, keys: &[PublicKey]) -> Result<Option<MemberRecords>, StoreError> {
        let keys = BTreeSet::from_iter(keys.iter().copied());
        // A record is stored under the listed key. The published members only tell where to look, so if they are of
        // another height than the view, no ended key can appear to be in force.
        let members = self.members.in_force();
        let owners = members.listed().filter(|(_, current)| current.is_some_and(|key| keys.contains(&key)));
        let listed = owners.map(|(member, _)| member.key).chain(keys.iter().copied());
        let mut wanted = vec![DELEGATIONS_KEY.to_owned()];
        wanted.extend(listed.map(|key| format!("{REPLACED_PREFIX}{key}")));
        let system = system_namespace();
        let mut records = MemberRecords::default();
        for key in wanted {
            if let Some(entry) = view.get(&system, key.as_bytes())?
                && records.insert(&entry.key, &entry.value).is_err()
            {
                return Ok(None);
            }
        }
        Ok(Some(records))
    }

    /// The response depends only on the chain, or is empty, so that a client can compare those of several nodes.
    pub(super) fn block_range(&self, first: Height, last: Height) -> Result<ResponseBody, StoreError> {
        let store = self.store.without_archive();
        let view = store.view()?;
        let mut blocks = Vec::new();
        let mut bytes = 0_usize;
        let count = if last <= view.height() { MAX_RANGE_BLOCKS } else { 0 };
        for height in (first.get()..=last.get()).take(count).map(Height) {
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
