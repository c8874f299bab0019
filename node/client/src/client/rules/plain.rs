//! Keeps plain values out of transactions for a private namespace. Its rules would refuse such a transaction, but a
//! refused transaction stays in the chain, where every member reads it and no erasure reaches it.

use std::collections::BTreeSet;
use std::time::Duration;

use quipu_ledger::governance::{SYSTEM_NAMESPACE, system_namespace};
use quipu_ledger::operation::{Condition, Namespace, Operation};
use quipu_ledger::policy::Policy;
use quipu_ledger::rule_list::RuleList;
use tokio::time::Instant;

use super::RulesError;
use crate::protocol::Consistency;
use crate::{Client, ReadError};

/// Whether `operation` puts or compares a value that is none of the public records of a private namespace.
fn has_plain_value(operation: &Operation) -> bool {
    let (Operation::Put { key, value, .. } | Operation::Require { key, condition: Condition::Value(value), .. }) =
        operation
    else {
        return false;
    };
    if key.starts_with(b".access/") {
        return !str::from_utf8(value).is_ok_and(|record| record.contains("\"owner\""));
    }
    let is_hash = |hex: &[u8]| hex.len() == 64 && hex.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    !key.starts_with(b".reader/") && !value.strip_prefix(b"sha256:").is_some_and(is_hash)
}

impl Client {
    /// Fails if `operations` would show a plain value of a private namespace to every member. [`Writer`](crate::Writer)
    /// and [`Self::declare_reads`] call this. Once the client knows that a namespace is not private, it sends no request.
    ///
    /// # Errors
    /// [`RulesError::PlainValue`], or [`RulesError::Read`] if no node tells whether a namespace is private.
    pub async fn refuse_plain_values(&self, operations: &[Operation], timeout: Duration) -> Result<(), RulesError> {
        let cache = &self.0.rules;
        let may_be_private = |namespace: &&Namespace| {
            namespace.as_str() != SYSTEM_NAMESPACE && Policy::is_allowed_for(namespace) && !cache.is_ordinary(namespace)
        };
        let plain = operations.iter().filter(|operation| has_plain_value(operation));
        let namespaces = BTreeSet::from_iter(plain.map(Operation::namespace).filter(may_be_private));
        for namespace in namespaces {
            let started = Instant::now();
            let _loading = cache.wait_for_turn(timeout).await;
            if !cache.is_ordinary(namespace)
                && Box::pin(self.is_private(namespace, timeout.saturating_sub(started.elapsed()))).await?
            {
                return Err(RulesError::PlainValue(namespace.clone()));
            }
        }
        Ok(())
    }

    /// The read is local, because a write can wait for a leader.
    async fn is_private(&self, namespace: &Namespace, timeout: Duration) -> Result<bool, ReadError> {
        let reader = self.reader(timeout);
        let system = system_namespace();
        let key = RuleList::key(namespace);
        let (record, _) = reader.get_at(&system, &key, None, Consistency::Local).await?;
        let list = record.and_then(|record| RuleList::decode(&record.value).ok());
        Ok(self.0.rules.note_privacy(namespace, &list.unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Checks a put and a compare-and-swap.
    fn is_plain(key: &str, value: &[u8]) -> bool {
        let namespace = Namespace::new("a").unwrap();
        let key = key.as_bytes().to_vec();
        let value = value.to_vec();
        let require = has_plain_value(&Operation::Require {
            namespace: namespace.clone(),
            key: key.clone(),
            condition: Condition::Value(value.clone()),
        });
        assert_eq!(require, has_plain_value(&Operation::Put { namespace, key, value }));
        require
    }

    #[test]
    fn only_the_public_records_of_a_private_namespace_are_not_plain() {
        let hash = format!("sha256:{}", "a".repeat(64));
        assert!(!is_plain("price", hash.as_bytes()) && !is_plain(".reader/farm", b"age1"));
        assert!(!is_plain(".access/price", br#"{"owner":"farm"}"#));
        assert!(is_plain(".access/price", b"212") && is_plain(".price", b"212"));
        assert!(is_plain("price", format!("{hash} 212").as_bytes()));
    }

    proptest! {
        #[test]
        fn any_short_value_is_plain(key in "[a-z]{1,9}", value in prop::collection::vec(any::<u8>(), 0..71)) {
            prop_assert!(is_plain(&key, &value));
        }
    }
}
