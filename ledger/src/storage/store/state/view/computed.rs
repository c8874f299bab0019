//! Reads of what only execution can derive: details, and the history of keys that policies write.
//!
//! Backfill does not execute, so a store that was restored from a snapshot of an upgraded chain lacks these records up
//! to the snapshot's height. An answer that depends on them is [`StoreError::NotHere`], never "absent".

use std::ops::Range;

use quipu_crypto::id::{Height, TransactionId};

use super::{FoundTransaction, ReadView, at};
use crate::applications::policy::{Detail, Policy};
use crate::applications::rule_list::DetailText;
use crate::chain::operation::{Namespace, Version};
use crate::chain::result::{Outcome, TransactionResult};
use crate::chain::state::StateKey;
use crate::execution::governance::{POLICY_PREFIX, SYSTEM_NAMESPACE, level_key, policy_key, system_namespace};
use crate::storage::store::level::decode_policy;
use crate::storage::store::schema::{Family, StoredWrite, meta};
use crate::storage::store::{StoreError, decoded, schema};

/// The heights at which a policy may have written a key without this store having a record of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct UnknownWrites(Range<Height>);

impl UnknownWrites {
    /// Fails if any of these heights is in `first..=last`.
    pub(crate) fn check(&self, first: Height, last: Height) -> Result<(), StoreError> {
        let height = first.max(self.0.start);
        let from = self.0.end;
        if height < from && height <= last {
            return Err(StoreError::NotHere { height, from });
        }
        Ok(())
    }
}

fn is_policy_key(key: &StateKey) -> bool {
    key.namespace() == SYSTEM_NAMESPACE && key.key().starts_with(POLICY_PREFIX.as_bytes())
}

impl ReadView<'_> {
    /// The first height from which this store has details and the history of computed keys.
    ///
    /// # Errors
    /// If the record is corrupt.
    pub fn computed_from(&self) -> Result<Height, StoreError> {
        let Some(bytes) = self.get_raw(Family::Meta, meta::COMPUTED_FROM)? else {
            return Ok(Height::ZERO);
        };
        decoded(Family::Meta, meta::COMPUTED_FROM, schema::decode_height_key(&bytes))
    }

    /// The precise cause if a policy or governance refused the executed transaction at `version`, and otherwise `None`.
    /// An applied step that refuses an intent because of an application rule has that cause too.
    ///
    /// # Errors
    /// [`StoreError::NotHere`] below [`Self::computed_from`], or another error if the record is corrupt.
    pub fn detail(&self, version: Version) -> Result<Option<Detail>, StoreError> {
        Ok(self.detail_text(version)?.map(|text| text.detail))
    }

    /// Like [`Self::detail`], with the name of the application rule if one was the cause.
    ///
    /// # Errors
    /// Like [`Self::detail`].
    pub fn detail_text(&self, version: Version) -> Result<Option<DetailText>, StoreError> {
        self.check_computed(version.height)?;
        let key = schema::detail_key(version);
        let bytes = self.get_raw(Family::Transactions, &key)?;
        bytes.map(|bytes| decoded(Family::Transactions, &key, schema::decode_detail_text(&bytes))).transpose()
    }

    fn check_computed(&self, height: Height) -> Result<(), StoreError> {
        UnknownWrites(Height::ZERO..self.computed_from()?).check(height, height)
    }

    /// Decodes a record of the key history. A computed one below [`Self::computed_from`] is left over from before a
    /// snapshot. The verifier does not compare it, so it is not served.
    pub(super) fn decode_write(&self, key: &[u8], value: &[u8]) -> Result<(Version, StoredWrite), StoreError> {
        let (state_key, version) = decoded(Family::History, key, schema::decode_history_key(key))?;
        let write = match schema::decode_history_record(value) {
            Ok(record) => Ok(StoredWrite { record, computed: None }),
            Err(_) if self.can_be_computed(&state_key, version.height)? => schema::decode_stored_write(value),
            Err(error) => Err(error),
        };
        let write = decoded(Family::History, key, write)?;
        if write.computed.is_some() {
            self.check_computed(version.height)?;
        }
        Ok((version, write))
    }

    /// Whether execution can have computed `key` in the block at `height`.
    fn can_be_computed(&self, key: &StateKey, height: Height) -> Result<bool, StoreError> {
        if self.store.required_level().is_none() {
            return Ok(false);
        }
        Ok(is_policy_key(key) || self.balances_from(key.namespace())?.is_some_and(|from| from <= height))
    }

    /// What the history of `key` may lack.
    pub(crate) fn unknown_writes(&self, key: &StateKey) -> Result<UnknownWrites, StoreError> {
        if !is_policy_key(key) {
            return self.unknown_balances(key.namespace());
        }
        // A policy record is written once.
        let written = self.get(&system_namespace(), key.key())?;
        let end = self.computed_from()?;
        Ok(UnknownWrites(written.map_or(end, |entry| entry.version.height)..end))
    }

    /// What the history of any key in `namespace` may lack, if that is the companion of an assets namespace.
    pub(super) fn unknown_balances(&self, namespace: &str) -> Result<UnknownWrites, StoreError> {
        Ok(match self.balances_from(namespace)? {
            Some(from) => UnknownWrites(from..self.computed_from()?),
            None => UnknownWrites::default(),
        })
    }

    /// The height from which `namespace` is the companion of an assets namespace, if it is one.
    pub(super) fn balances_from(&self, namespace: &str) -> Result<Option<Height>, StoreError> {
        let Some(Ok(assets)) = namespace.rsplit_once('.').map(|(name, _)| Namespace::new(name)) else {
            return Ok(None);
        };
        let companion = Policy::Assets.companion(&assets);
        if companion.is_none_or(|companion| companion.as_str() != namespace) {
            return Ok(None);
        }
        let record = self.get(&system_namespace(), policy_key(&assets).key())?;
        let record = record.filter(|entry| matches!(decode_policy(entry), Some((_, Policy::Assets))));
        Ok(record.map(|entry| entry.version.height.next()))
    }

    /// Finds the occurrence at which the transaction `id`, which failed at height `failed`, was later applied as an
    /// upgrade. Returns `None` if there is none, or if this store lacks that block's body.
    pub(super) fn applied_upgrade(
        &self,
        id: TransactionId,
        failed: Height,
    ) -> Result<Option<FoundTransaction>, StoreError> {
        let upgrades = self.store.upgrades().into_iter();
        for upgrade in upgrades.filter(|upgrade| upgrade.height > failed) {
            let Some(record) = self.get(&system_namespace(), &level_key(upgrade.level))? else {
                continue;
            };
            if self.cache_only {
                return Err(StoreError::NotAtHand);
            }
            let version = record.version;
            let block = match self.store.block(version.height) {
                Err(StoreError::NotHere { .. }) => None,
                block => block?,
            };
            if block.is_some_and(|block| at(block.transactions(), version.position).is_some_and(|tx| tx.id() == id)) {
                let outcome = Outcome::Applied;
                return Ok(Some(FoundTransaction {
                    version,
                    result: TransactionResult { id, outcome },
                    executed: self.height(),
                }));
            }
        }
        Ok(None)
    }
}
