//! Scans at an earlier height. They are answered from the key history, or from the state journal if this node lacks
//! that part of the history.

use quipu_crypto::id::Height;
use quipu_ledger::operation::Namespace;
use quipu_ledger::proof::{PastPage, Question};
use quipu_ledger::store::StoreError;
use serde_bytes::ByteBuf;

use super::{ClientService, MAX_PAGE_BYTES, entries, page_entries};
use crate::client_protocol::Answer;

impl ClientService {
    pub(super) fn scan_at(
        &self,
        namespace: Namespace,
        prefix: Vec<u8>,
        after: Option<ByteBuf>,
        at: Height,
        limit: u32,
    ) -> Result<Answer, StoreError> {
        let executed = self.store.view()?.height();
        let (store, limit) = (&self.store, page_entries(limit));
        let after_key = after.as_ref().map(|key| key.as_slice());
        let missing = match store.scan_history(&namespace, &prefix, after_key, at, limit, MAX_PAGE_BYTES) {
            Ok(Some(page)) => return Ok(entries(page, at)),
            Ok(None) => return Ok(Answer::NotFound { height: executed }),
            Err(missing @ StoreError::NotHere { .. }) => missing,
            Err(error) => return Err(error),
        };
        // A node that joined from a snapshot has the whole journal, which can show that a range has not changed.
        let question = Question::Prefix {
            namespace,
            prefix,
            after,
        };
        match store.scan_at(&question, at, limit, MAX_PAGE_BYTES)? {
            PastPage::Page(page) => Ok(entries(page, at)),
            PastPage::NoJournal | PastPage::TooLongAgo => Err(missing),
        }
    }
}
