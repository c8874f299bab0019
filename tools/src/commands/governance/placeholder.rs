//! The key with which a new shard lists a revoked member.
//!
//! The shard must not list the revoked key, because it has no record of the edit and would accept that key. But it must
//! list the member, or a later edit could not bring the member back there. So it lists a key that nobody holds.

use quipu_crypto::key::PublicKey;
use quipu_ledger::members::{Members, PLACEHOLDER_ZERO_BYTES, is_placeholder};
use quipu_ledger::membership::Member;
use quipu_ledger::state::value_hash;

/// The placeholder of the member with this name. It is the same on every shard, and whenever a command is repeated.
pub(super) fn key_for(name: &str) -> PublicKey {
    let candidate = |attempt: u32| {
        let mut bytes = *value_hash(format!("{attempt} {name}").as_bytes()).as_bytes();
        bytes[..PLACEHOLDER_ZERO_BYTES].fill(0);
        PublicKey::from_bytes(bytes)
    };
    let mut candidates = (0..u32::MAX).map(candidate);
    candidates.find(|key| key.check_enrolment().is_ok()).expect("about one candidate in 16 is a valid key")
}

/// Each listed member, and the key with which it can sign. That is `None` if it is revoked or has a placeholder.
pub(super) fn usable_keys(members: &Members) -> impl Iterator<Item = (&Member, Option<PublicKey>)> {
    members.listed().map(|(member, key)| (member, key.filter(|key| !is_placeholder(key))))
}
