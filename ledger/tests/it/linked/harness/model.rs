//! What the simulated ledgers must hold, given which transactions they have applied.

use std::collections::BTreeMap;

use quipu_crypto::id::NetworkId;
use quipu_ledger::asset::{self, AssetAction, Instruction};
use quipu_ledger::intent::{Intent, IntentId};
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::shard::Bucket;

use super::{FUNDS, Ledger, SPREAD};
use crate::generated::names::namespace;

/// A key or an account: its ledger unless it is sharded, its namespace, and its key or its owner's name.
type Item = (Option<NetworkId>, String, Vec<u8>);

#[derive(Default)]
pub struct Model {
    values: BTreeMap<Item, Vec<u8>>,
    /// What each account has received, less what it has paid.
    received: BTreeMap<Item, i128>,
    locks: BTreeMap<Item, IntentId>,
}

/// The items that an operation uses, and the amount if it pays from the first to the second.
fn items(network: NetworkId, operation: &Operation) -> (Vec<Item>, Option<i128>) {
    let space = operation.namespace().as_str();
    let item = |key: &[u8]| ((space != SPREAD).then_some(network), space.to_owned(), key.to_vec());
    if let ("cash", Operation::Put { value, .. }) = (space, operation)
        && let AssetAction::Transfer(payment) = asset::decode::<Instruction>(value).unwrap().action
    {
        let accounts = [&payment.from, &payment.to].map(|account| item(account.owner.name().as_str().as_bytes()));
        return (accounts.into(), Some(payment.amount.units()));
    }
    (vec![item(operation.key())], None)
}

impl Model {
    pub fn is_locked(&self, network: NetworkId, operation: &Operation) -> bool {
        items(network, operation)
            .0
            .iter()
            .any(|item| self.locks.contains_key(item))
    }

    pub fn lock(&mut self, network: NetworkId, intent: &Intent) {
        for item in intent
            .operations_on(network)
            .flat_map(|operation| items(network, operation).0)
        {
            let holder = self.locks.entry(item).or_insert(intent.id());
            assert_eq!(*holder, intent.id(), "two intents have locked one key");
        }
    }

    pub fn unlock(&mut self, network: NetworkId, intent: &Intent) {
        for item in intent
            .operations_on(network)
            .flat_map(|operation| items(network, operation).0)
        {
            self.locks.remove(&item);
        }
    }

    /// Applies an operation. Its keys must be free, its condition must hold, and its payer must have the funds.
    pub fn apply(&mut self, network: NetworkId, operation: &Operation) {
        assert!(
            !self.is_locked(network, operation),
            "a locked key was used: {operation:?}"
        );
        let (mut items, amount) = items(network, operation);
        let item = items.remove(0);
        match (operation, amount) {
            (_, Some(amount)) => {
                *self.received.entry(items.remove(0)).or_default() += amount;
                let payer = self.received.entry(item).or_default();
                *payer -= amount;
                assert!(*payer >= -FUNDS, "an account is overdrawn");
            }
            (Operation::Put { value, .. }, _) => drop(self.values.insert(item, value.clone())),
            (Operation::Delete { .. }, _) => drop(self.values.remove(&item)),
            (Operation::Require { condition, .. }, _) => assert_eq!(*condition, self.condition_on(&item)),
        }
    }

    /// A require that holds now for the key of `operation`.
    pub fn require(&self, network: NetworkId, operation: &Operation) -> Operation {
        Operation::Require {
            namespace: operation.namespace().clone(),
            key: operation.key().to_vec(),
            condition: self.condition_on(&items(network, operation).0[0]),
        }
    }

    fn condition_on(&self, item: &Item) -> Condition {
        self.values
            .get(item)
            .cloned()
            .map_or(Condition::Absent, Condition::Value)
    }

    /// Compares the ledger's balances and keys with the model. Of the sharded keys, it must have exactly those of the
    /// buckets that it serves, and may have others only in frozen buckets or, if `is_target`, in those it receives.
    pub fn check(&self, ledger: &Ledger, is_target: impl Fn(Bucket) -> bool) {
        let here = Some(ledger.network());
        for owner in ["alice", "bob"] {
            let received = self.received.get(&(here, "cash".to_owned(), owner.into()));
            assert_eq!(
                ledger.balance(owner),
                FUNDS + received.unwrap_or(&0),
                "the balance of {owner}"
            );
        }
        let total: i128 = ["alice", "bob", "carol"]
            .map(|owner| ledger.balance(owner))
            .iter()
            .sum();
        assert_eq!(total, 0, "an asset was made or lost");

        let expected = |network, space: &'static str| {
            let values = self
                .values
                .iter()
                .filter(move |(item, _)| item.0 == network && item.1 == space);
            values.map(|(item, value)| (item.2.as_slice(), value.as_slice()))
        };
        for space in ["default", "deeds"] {
            assert_eq!(
                ledger.scan(space, b""),
                Vec::from_iter(expected(here, space)),
                "{space}"
            );
        }
        if !ledger.chain.governance.is_sharded(&namespace(SPREAD)) {
            return;
        }
        let (record, bucket) = (ledger.shard_record(SPREAD), |key| Bucket::of_stored(key).unwrap());
        let is_served = |(key, _): &(_, _)| record.serving.contains(bucket(*key));
        let (served, moving): (Vec<_>, Vec<_>) = ledger.scan(SPREAD, b"").into_iter().partition(is_served);
        assert_eq!(
            served,
            Vec::from_iter(expected(None, SPREAD).filter(is_served)),
            "a write was lost or revived"
        );
        for (key, _) in moving {
            let is_frozen = record
                .outgoing
                .iter()
                .any(|outgoing| outgoing.buckets.contains(&bucket(key)));
            assert!(
                is_frozen || is_target(bucket(key)),
                "a key is on a ledger that has no claim to it"
            );
        }
    }
}
