//! Finds the intent that has locked a key. Until that intent ends, the key is in doubt and refuses other writes.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use quipu_crypto::id::Height;
use quipu_ledger::asset::{AssetAction, FoundInstruction, RecordKey, instructions_in};
use quipu_ledger::codec;
use quipu_ledger::intent::{IntentId, decode_lock, keys_to_lock, lock_key};
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::Policy;
use quipu_ledger::state::StateKey;
use quipu_ledger::system::system_namespace;

use super::concurrent_reads::CONCURRENT_READS;
use crate::Reader;
use crate::protocol::Consistency;

impl Reader {
    /// The intent that has locked `key`, now or after the block `at`. `None` also if the lock cannot be read.
    pub async fn lock(&self, key: &StateKey, at: Option<Height>, consistency: Consistency) -> Option<IntentId> {
        let (lock, _) = (self.get_at(&system_namespace(), &lock_key(key), at, consistency).await).ok()?;
        decode_lock(&lock?.value).ok()
    }

    /// Like [`Self::lock`], for any current lock on the keys of `operations` or on the balances that they change.
    pub async fn blocking_intent(&self, operations: &[Operation]) -> Option<IntentId> {
        self.first_lock(&self.lockable_keys(operations).await).await
    }

    pub(super) async fn first_lock(&self, keys: &[StateKey]) -> Option<IntentId> {
        for batch in keys.chunks(CONCURRENT_READS) {
            let reads = Vec::from_iter(batch.iter().map(|key| self.lock(key, None, Consistency::Linearizable)));
            let locks = join_all(reads).await;
            if let Some(intent) = locks.into_iter().flatten().next() {
                return Some(intent);
            }
        }
        None
    }

    /// The keys whose locks can stop `operations`.
    pub(super) async fn lockable_keys(&self, operations: &[Operation]) -> Vec<StateKey> {
        let governance = self.client().governance(self.timeout()).await.ok();
        let policy_of = |namespace: &Namespace| governance.as_ref()?.policy(namespace);
        let keys = operations.iter().flat_map(|operation| keys_to_lock(operation, &policy_of));
        let balances = instructions_in(operations).into_iter().filter_map(level_4_balances).flatten();
        Vec::from_iter(BTreeSet::from_iter(keys.chain(balances)))
    }
}

/// The balances whose locks stop an instruction that no intent can have. [`keys_to_lock`] omits them.
fn level_4_balances(found: FoundInstruction) -> Option<Vec<StateKey>> {
    let accounts = match found.instruction.action {
        AssetAction::Order(payment) | AssetAction::Draw(payment) | AssetAction::Refund { payment, .. } => {
            vec![payment.from, payment.to]
        }
        AssetAction::TakeOver { from, to, .. } => vec![from, to],
        AssetAction::Close(account) => vec![account],
        _ => return None,
    };
    let balances = Policy::Assets.companion(&found.namespace)?;
    let asset = found.instruction.asset;
    let key = |account| StateKey::new(&balances, &codec::encode(&RecordKey::Account(account, asset.clone())));
    Some(accounts.into_iter().map(key).collect())
}
