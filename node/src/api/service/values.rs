//! Reads of many keys in one request, now or before a transaction, with which clients evaluate rules.

use quipu_client::protocol::{ExtendedResponseBody, ResponseBody};
use quipu_ledger::operation::{Namespace, Version};
use quipu_ledger::state::StateKey;
use quipu_ledger::store::{ReadView, StoreError};
use serde_bytes::ByteBuf;

use super::{ClientService, MAX_PAGE_BYTES, invalid};

/// The most past values in one response. Each can need a block, possibly from the archive.
const MAX_PAST_VALUES: usize = 4;

impl ClientService {
    pub(super) fn values(&self, keys: &[ByteBuf], before: Option<Version>) -> Result<ResponseBody, StoreError> {
        let view = self.store.view()?;
        let mut values = Vec::new();
        let mut bytes = 0_usize;
        for key in keys.iter().take(before.map_or(usize::MAX, |_| MAX_PAST_VALUES)) {
            let value = match StateKey::from_bytes(key) {
                Ok(key) => value_before(&view, &key, before)?,
                Err(error) => return Ok(invalid(error.to_string())),
            };
            bytes = bytes.saturating_add(value.as_ref().map_or(0, Vec::len));
            values.push(value.map(ByteBuf::from));
            if bytes >= MAX_PAGE_BYTES {
                break;
            }
        }
        Ok(ExtendedResponseBody::Values(values).to_response())
    }
}

/// The value of `key` before the transaction at `before`, or the current one. A value that has not changed since needs
/// no history, which may be pruned.
pub(crate) fn value_before(
    view: &ReadView<'_>,
    key: &StateKey,
    before: Option<Version>,
) -> Result<Option<Vec<u8>>, StoreError> {
    let Ok(namespace) = Namespace::new(key.namespace()) else {
        return Ok(None);
    };
    let current = view.get(&namespace, key.key())?;
    if before.is_none_or(|before| current.as_ref().is_some_and(|entry| entry.version < before)) {
        return Ok(current.map(|entry| entry.value));
    }
    let mut writes = view.reverse_history(&namespace, key.key(), before, 1, 1)?;
    Ok(writes.items.pop().and_then(|write| write.value))
}
