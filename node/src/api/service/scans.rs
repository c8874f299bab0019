//! Scans of the state. Those at an earlier height are answered from the key history, or from the state journal if this
//! node lacks that part of the history.

use quipu_client::protocol::{Entry, ResponseBody};
use quipu_crypto::id::Height;
use quipu_ledger::prover::HistoricalPage;
use quipu_ledger::range::KeyRange;
use quipu_ledger::state;
use quipu_ledger::store::{Page, StoreError};
use serde_bytes::ByteBuf;

use super::{ClientService, MAX_PAGE_BYTES, clamp_page_size, shards};

impl ClientService {
    pub(super) fn scan(
        &self,
        range: &KeyRange,
        after: Option<&ByteBuf>,
        at: Option<Height>,
        limit: u32,
    ) -> Result<ResponseBody, StoreError> {
        let store = &self.store;
        let limit = clamp_page_size(limit);
        let after = after.map(|key| key.as_slice());
        let view = store.view()?;
        let executed = view.height();
        let Some(at) = at else {
            let page = view.scan_range(range, after, limit, MAX_PAGE_BYTES)?;
            if page.items.is_empty()
                && !shards::can_be_stored(&range.prefix)
                && view.shard_record(&range.namespace, None)?.is_some()
            {
                return Ok(ResponseBody::Unavailable(shards::not_routed()));
            }
            return Ok(entries_response(page, executed));
        };
        // Before it was sharded, the namespace may have had plain keys.
        if !shards::can_be_stored(&range.prefix)
            && view.shard_record(&range.namespace, None)?.is_some()
            && view.shard_record(&range.namespace, Some(at))?.is_some()
        {
            return Ok(ResponseBody::Unavailable(shards::not_routed()));
        }
        let missing = match store.scan_range_history(range, after, at, limit, MAX_PAGE_BYTES) {
            Ok(Some(page)) => return Ok(entries_response(page, at)),
            Ok(None) => return Ok(ResponseBody::NotFound { height: executed }),
            Err(missing @ StoreError::NotHere { .. }) => missing,
            Err(missing) if missing.is_archive_failure() => missing,
            Err(error) => return Err(error),
        };
        // A node that joined from a snapshot has the whole journal, which can show that a range has not changed.
        match store.scan_range_at(range, after, at, limit, MAX_PAGE_BYTES)? {
            HistoricalPage::Page(page) => Ok(entries_response(page, at)),
            HistoricalPage::NoJournal | HistoricalPage::TooLongAgo => Err(missing),
        }
    }
}

fn entries_response(page: Page<state::StateEntry, Vec<u8>>, height: Height) -> ResponseBody {
    ResponseBody::Entries {
        entries: page.items.into_iter().map(Entry::from).collect(),
        next: page.next.map(ByteBuf::from),
        height,
    }
}
