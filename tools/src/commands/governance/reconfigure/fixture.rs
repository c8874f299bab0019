//! A membership for unit tests.

use quipu_crypto::id::{Incarnation, TimeMs};
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_genesis::{NodeFile, ceremony, development};
use quipu_ledger::membership::Membership;

pub(crate) fn key(number: u8) -> PublicKey {
    SecretKey::from_seed([number; 32]).public()
}

/// The organisation `development` (key 2) with `node1` (key 1) and the member `client` (key 3). The member has the
/// role `writer`, which may write to `default`.
pub(crate) fn membership() -> Membership {
    let node = NodeFile {
        name: "node1".to_owned(),
        key: key(1),
        incarnation: Incarnation([1; 16]),
        address: "127.0.0.1:7001".to_owned(),
    };
    let document = development::genesis("test", TimeMs(1), &[node], &SecretKey::from_seed([2; 32]), key(3)).unwrap();
    ceremony::require_complete(&document).unwrap().membership().clone()
}
