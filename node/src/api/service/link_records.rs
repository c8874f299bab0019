//! Reads of the records that links, intents and shards keep in the system namespace.
//!
//! Below protocol level 2 none of them exists, so nothing here reads the store then. That also keeps the ordinary keys
//! of a chain that lists the system namespace from being taken for records.

use quipu_client::protocol::{Consistency, ResponseBody, Unavailable};
use quipu_ledger::governance::Level;
use quipu_ledger::intent::{IntentId, decode_lock, lock_key};
use quipu_ledger::operation::Namespace;
use quipu_ledger::range::KeyRange;
use quipu_ledger::shard::{SHARD_PREFIX, ShardRecord};
use quipu_ledger::state::{StateEntry, StateKey};
use quipu_ledger::store::{Page, ReadView, Store, StoreError};
use quipu_ledger::system::system_namespace;

use super::{ClientService, read_value};

/// The records in one view of the state.
pub(crate) struct LinkRecords<'v, 's> {
    /// `None` below level 2.
    view: Option<&'v ReadView<'s>>,
}

impl<'v, 's> LinkRecords<'v, 's> {
    pub(crate) fn new(store: &Store, view: &'v ReadView<'s>) -> Self {
        let view = (store.level_at(view.height()) >= Level::LINKS).then_some(view);
        Self { view }
    }

    /// Whether the chain's level has these records.
    pub(crate) const fn can_exist(&self) -> bool {
        self.view.is_some()
    }

    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<StateEntry>, StoreError> {
        self.view.map_or(Ok(None), |view| view.get(&system_namespace(), key))
    }

    /// A page of the records whose keys begin with `prefix`; see [`ReadView::scan_range`].
    pub(crate) fn scan(
        &self,
        prefix: &str,
        after: Option<&[u8]>,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Page<StateEntry, Vec<u8>>, StoreError> {
        let Some(view) = self.view else {
            let items = Vec::new();
            return Ok(Page { items, next: None });
        };
        view.scan_range(&KeyRange::new(system_namespace(), prefix), after, limit, max_bytes)
    }

    /// The intent that has locked a key.
    pub(crate) fn lock_holder(&self, namespace: &Namespace, key: &[u8]) -> Result<Option<IntentId>, StoreError> {
        if !self.view.is_some_and(ReadView::may_have_locks) {
            return Ok(None);
        }
        let lock = self.get(&lock_key(&StateKey::new(namespace, key)))?;
        Ok(lock.and_then(|lock| decode_lock(&lock.value).ok()))
    }

    /// The sharded namespaces by name, with this ledger's part of each. Only administrators can add one.
    pub(crate) fn shards(&self) -> Result<Vec<(String, ShardRecord)>, StoreError> {
        let decode = |entry: &StateEntry| {
            let namespace = ShardRecord::namespace_of(&entry.key)?;
            Some((namespace.into(), ShardRecord::decode(&entry.value).ok()?))
        };
        let page = self.scan(SHARD_PREFIX, None, usize::MAX, usize::MAX)?;
        Ok(page.items.iter().filter_map(decode).collect())
    }
}

impl ClientService {
    /// Waits until reads of the local store have this consistency. Fails if the node is no longer a member.
    pub(crate) async fn prepare_read(&self, consistency: Consistency) -> Result<(), Unavailable> {
        self.not_a_member_error().map_or(Ok(()), Err)?;
        self.confirm_read(consistency).await
    }

    /// Answers a read of a key's current value, and names the intent that has locked the key. Both come from one view:
    /// otherwise a commit between the two reads would make the old value look settled.
    pub(crate) async fn get_with_lock(
        &self,
        namespace: &Namespace,
        key: &[u8],
        consistency: Consistency,
    ) -> (ResponseBody, Option<IntentId>) {
        if let Some(unavailable) = self.not_a_member_error() {
            return (ResponseBody::Unavailable(unavailable), None);
        }
        let mut holder = None;
        let read = |view: &ReadView<'_>| {
            holder = LinkRecords::new(&self.store, view).lock_holder(namespace, key)?;
            read_value(view, namespace, key, None)
        };
        let response = self.confirm_and_serve(consistency, || self.serve_current(read)).await;
        (response, holder)
    }
}
