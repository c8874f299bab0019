//! Handlers for the requests of `quipu-client/2` and later.

use quipu_client::protocol::{
    ChainGovernance, Consistency, ExtendedRequestBody, ExtendedResponseBody, NodeLevels, ResponseBody,
    StatementLinesPage, StatementPage,
};
use quipu_crypto::id::Height;
use quipu_ledger::operation::Version;
use quipu_ledger::store::StoreError;

use super::{ClientService, clamp_page_size, invalid};

impl ClientService {
    /// Like [`Self::handle_request`], for a request of `quipu-client/2`.
    pub(crate) async fn handle_extended_request(&self, request: ExtendedRequestBody) -> ResponseBody {
        if !matches!(request, ExtendedRequestBody::Levels | ExtendedRequestBody::Links | ExtendedRequestBody::HttpUrl)
            && let Some(unavailable) = self.not_a_member_error()
        {
            return ResponseBody::Unavailable(unavailable);
        }
        match request {
            ExtendedRequestBody::ScanRange { range, after, at, limit, consistency } => {
                self.serve_read(consistency, || self.scan(&range, after.as_ref(), at, limit)).await
            }
            ExtendedRequestBody::Governance { consistency } => self.serve_read(consistency, || self.governance()).await,
            ExtendedRequestBody::Levels => self.serve_from_store(|| self.levels()),
            ExtendedRequestBody::Links => ExtendedResponseBody::Links(self.status.links()).to_response(),
            ExtendedRequestBody::Detail { version } => {
                // The client may have the outcome from a node that is ahead of this one.
                let is_executed = version.height <= *self.status.watch_executed().borrow();
                let consistency = if is_executed { Consistency::Local } else { Consistency::Linearizable };
                self.serve_read(consistency, || self.detail(version)).await
            }
            ExtendedRequestBody::Statement { namespace, account, asset, after, limit, consistency } => {
                let read = || {
                    let view = self.store.view()?;
                    let page = view.statement(&namespace, &account, &asset, after, clamp_page_size(limit))?;
                    let page =
                        page.map(|page| StatementPage { postings: page.items, next: page.next, height: view.height() });
                    Ok(ExtendedResponseBody::Statement(page).to_response())
                };
                self.serve_read(consistency, read).await
            }
            ExtendedRequestBody::StatementLines {
                namespace,
                account,
                asset,
                filter,
                after,
                at,
                limit,
                consistency,
            } => {
                let read = || {
                    let view = self.store.view()?;
                    let limit = clamp_page_size(limit);
                    let cursor = (after, at.unwrap_or_else(|| view.height()));
                    let page = view.statement_lines(&namespace, (&account, &asset), filter, cursor, limit)?;
                    let page = page.map(|page| StatementLinesPage {
                        lines: page.items,
                        next: page.next,
                        height: view.height(),
                    });
                    Ok(ExtendedResponseBody::StatementLines(page).to_response())
                };
                self.serve_read(consistency, read).await
            }
            ExtendedRequestBody::ScanShard { range, buckets, after, limit, consistency } => {
                self.serve_read(consistency, || self.scan_shard(&range, &buckets, after.as_ref(), limit)).await
            }
            ExtendedRequestBody::CountKeys { namespace, after } => {
                self.serve_read(Consistency::Linearizable, || self.count_keys(&namespace, after.as_ref())).await
            }
            ExtendedRequestBody::Values { keys, before } => {
                self.serve_read(Consistency::Linearizable, || self.values(&keys, before)).await
            }
            ExtendedRequestBody::TransactionIds(prefix) => {
                let read = || {
                    // A block that awaits backfill could make the prefix ambiguous.
                    self.store.check_known(Height::ZERO, Height(u64::MAX))?;
                    let ids = self.store.view()?.transactions_with_prefix(&prefix, 2)?;
                    Ok(ExtendedResponseBody::TransactionIds(ids).to_response())
                };
                self.serve_read(Consistency::Linearizable, read).await
            }
            ExtendedRequestBody::NextKey => ExtendedResponseBody::NextKey(self.next_key()).to_response(),
            ExtendedRequestBody::HttpUrl => {
                ExtendedResponseBody::HttpUrl(self.status.http_url.get().cloned()).to_response()
            }
            ExtendedRequestBody::MembershipSummary { consistency } => {
                self.serve_read(consistency, || self.membership_summary()).await
            }
            ExtendedRequestBody::EverListed { entries, up_to } => {
                self.ever_listed(&entries, up_to).await.unwrap_or_else(ResponseBody::Unavailable)
            }
            ExtendedRequestBody::Blocks { first, last } => self.serve_from_store(|| self.block_range(first, last)),
            ExtendedRequestBody::Members { membership, keys } => {
                self.serve_from_store(|| self.members_at(membership, &keys))
            }
            ExtendedRequestBody::HasStayed { organisation, since, up_to } => {
                self.has_stayed(&organisation, since, up_to).await.unwrap_or_else(ResponseBody::Unavailable)
            }
            ExtendedRequestBody::HeightBefore { time, up_to } => {
                self.height_before(time, up_to).await.unwrap_or_else(ResponseBody::Unavailable)
            }
            ExtendedRequestBody::ProveTime { height, certified } => {
                self.prove_time(height, certified).await.unwrap_or_else(ResponseBody::Unavailable)
            }
            ExtendedRequestBody::MemberRecords { keys } => {
                self.serve_read(Consistency::Linearizable, || self.encoded_member_records(&keys)).await
            }
            _ => invalid("this node does not support the request"),
        }
    }

    fn governance(&self) -> Result<ResponseBody, StoreError> {
        let view = self.store.view()?;
        let governance = view.governance()?;
        let governance = ChainGovernance::new(&governance, view.next_request_sequence()?, view.height());
        Ok(ExtendedResponseBody::Governance(governance).to_response())
    }

    fn levels(&self) -> Result<ResponseBody, StoreError> {
        let chain = self.store.level_at(self.store.view()?.height());
        Ok(ExtendedResponseBody::Levels(NodeLevels::new(chain, self.status.peer_levels())).to_response())
    }

    fn detail(&self, version: Version) -> Result<ResponseBody, StoreError> {
        let detail = self.store.view()?.detail_text(version)?;
        Ok(ExtendedResponseBody::Detail(detail.map(|detail| detail.to_string())).to_response())
    }
}
