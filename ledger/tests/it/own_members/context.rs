//! The delegations and the replaced keys in a chain context.

use std::collections::BTreeMap;

use quipu_crypto::key::PublicKey;
use quipu_fixtures::linked::{Ledger, NEW, delegate, key_of};
use quipu_ledger::codec::{self, DecodeError};
use quipu_ledger::governance::Level;
use quipu_ledger::limits::{MAX_BLOCK_BYTES, MAX_NAME_BYTES};
use quipu_ledger::members::MemberRecords;
use quipu_ledger::recorded::ChainContext;

use super::consortium::longest_delegations;
use super::context_of;
use crate::generated::chain::UNKNOWN_LEVEL;
use crate::generated::names::*;
use crate::rule_lists::PASS;

/// The default values of `is_linked`, `sharded` and `with_rules`.
const DEFAULTS: &[u8] = &[0; 3];

/// The encoded context of a ledger without delegations, followed by those defaults and `fields`.
fn ending_with(start: &[u8], fields: &[u8]) -> Vec<u8> {
    [start, DEFAULTS, fields].concat()
}

/// Asserts that the ledger's context has `ending` after its results chain, and survives its encoding.
#[track_caller]
fn assert_ends_with(ledger: &Ledger, ending: &[u8]) {
    let context = context_of(ledger);
    let encoded = context.encode();
    assert!(encoded.strip_suffix(ending).unwrap().ends_with(context.results_chain().as_bytes()));
    let decoded = ChainContext::decode(&encoded).unwrap();
    assert_eq!((decoded.governance(), decoded.digest()), (&ledger.chain.governance, context.digest()));
    assert_eq!([context.members(), decoded.members()], [&ledger.members(); 2]);
}

#[test]
fn the_context_ends_with_the_records_once_the_chain_has_had_a_delegation() {
    let mut ledger = Ledger::without_delegations(0);
    assert_eq!(ledger.revoke("alice"), Err("not_approved"));
    assert_ends_with(&ledger, &[]);
    assert_eq!(ledger.approve(delegate(&[])), PASS);
    assert_ends_with(&ledger, &[0; 5]);

    let delegations = [("org-0", true)];
    let ending = |key: Option<PublicKey>| {
        let replaced = vec![(key_of(ALICE), "alice", "org-0", key)];
        ending_with(&[], &codec::encode(&(&delegations[..], replaced)))
    };
    assert_eq!(ledger.approve(delegate(&delegations)), PASS);
    assert_eq!([ledger.rotate("alice", NEW), ledger.rotate("alice", BOB)], [PASS, Err("key_in_use")]);
    assert_ends_with(&ledger, &ending(Some(key_of(NEW))));
    ledger.list("erin", "org-1", NEW);
    assert_ends_with(&ledger, &ending(Some(key_of(NEW))));
    assert_eq!(ledger.revoke("alice"), PASS);
    assert_ends_with(&ledger, &ending(None));
}

#[test]
fn the_records_of_a_context_are_canonical_and_in_its_digest() {
    let start = context_of(&Ledger::without_delegations(0)).encode();
    let [low, high] = [1, 2].map(|byte| (PublicKey::from_bytes([byte; 32]), "alice", "org-0", None::<PublicKey>));
    let decode = |delegations: &[(&str, u8)], replaced: &[(PublicKey, &str, &str, Option<PublicKey>)]| {
        ChainContext::decode(&ending_with(&start, &codec::encode(&(delegations, replaced))))
    };
    let valid = [
        ChainContext::decode(&start),
        decode(&[], &[]),
        decode(&[("a", 0), ("b", 0)], &[]),
        decode(&[("a", 0), ("b", 1)], &[]),
        decode(&[], &[low]),
        decode(&[], &[low, high]),
    ];
    let digests = valid.map(|context| context.unwrap().digest());
    assert!((1..digests.len()).all(|index| !digests[..index].contains(&digests[index])));

    let level_7 = context_of(&Ledger::at_level(0, Level::BFT_LINKS)).encode();
    let invalid = [
        decode(&[("b", 0), ("a", 0)], &[]),
        decode(&[("a", 0), ("a", 1)], &[]),
        decode(&[("a", 2)], &[]),
        decode(&[("", 0)], &[]),
        decode(&[], &[high, low]),
        decode(&[], &[low, low]),
        ChainContext::decode(&ending_with(&start, &[])),
        ChainContext::decode(&ending_with(&start, &[0])),
        ChainContext::decode(&ending_with(&start, &[0; 3])),
        ChainContext::decode(&ending_with(&start, &codec::encode(&(longest_delegations(1), 0_u8)))),
        ChainContext::decode(&ending_with(&level_7, &[0; 2])),
    ];
    for (index, decoded) in invalid.iter().enumerate() {
        assert!(decoded.is_err(), "case {index}");
    }
}

#[test]
fn a_context_of_a_higher_level_needs_an_upgrade_whatever_follows_its_level() {
    let mut encoded = context_of(&Ledger::delegating(0)).encode();
    assert_eq!(ChainContext::unimplemented_level(&encoded), None);
    // The level, `is_upgradable`, the number of policies, and the first policy.
    let fields = b"\x08\x01\x03\x04cash\x02";
    let level_at = encoded.windows(fields.len()).rposition(|window| window == fields).unwrap();
    encoded[level_at] = UNKNOWN_LEVEL as u8;
    let further_field = [&encoded[..], &b"\xff\xff"[..]].concat();
    let mut further_policy = encoded.clone();
    further_policy[level_at + fields.len() - 1] = 3;
    for (what, bytes) in
        [("the same fields", encoded), ("a new field", further_field), ("a new policy", further_policy)]
    {
        assert!(matches!(ChainContext::decode(&bytes), Err(DecodeError::Version(_))), "{what}");
        assert_eq!(ChainContext::unimplemented_level(&bytes), Some(Level(UNKNOWN_LEVEL)), "{what}");
    }
}

#[test]
fn the_largest_records_of_160_000_replaced_keys_fit_beside_the_largest_membership() {
    const REPLACED: usize = 160_000;
    let padding = "r".repeat(MAX_BLOCK_BYTES - 2048);
    let mut ledger = Ledger::founded_with(0, |membership| membership.members[0].roles = vec![padding]);
    ledger.upgrade(Level::OWN_MEMBERS);
    let key = |number: usize| PublicKey::from_bytes(std::array::from_fn(|index| number.to_le_bytes()[index % 3]));
    let longest = "n".repeat(MAX_NAME_BYTES);
    let record = |number| (key(number), (&longest, &longest, Some(key(REPLACED + number))));
    let replaced = BTreeMap::from_iter((0..REPLACED).map(record));
    let fields = codec::encode(&(longest_delegations(0), &replaced));
    let encoded = ending_with(&context_of(&ledger).encode(), &fields);

    let context = ChainContext::decode(&encoded).unwrap();
    assert!(context.encode() == encoded);
    let records = context.members().records();
    assert!(replaced.keys().all(|listed| records.is_replaced(listed)));
    assert!(MemberRecords::decode(&records.encode()).unwrap() == **records);
}
