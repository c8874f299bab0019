//! Sharded namespaces at rest: the ring, what a shard serves, and its scans and proofs.

use std::collections::BTreeSet;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::NetworkId;
use quipu_fixtures::linked::{Ledger, SPREAD, intent, leg, stored};
use quipu_ledger::governance::{GovernanceAction, SYSTEM_NAMESPACE};
use quipu_ledger::limits::MAX_SHARDED_VALUE_BYTES;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::Policy;
use quipu_ledger::proof::{StateProof, StateQuery};
use quipu_ledger::range::KeyRange;
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::shard::{
    BUCKETS, Bucket, BucketSet, Ring, SHARD_PROOF_VERSION, ShardProof, ShardProofError, ShardRecord, stored_key,
};
use quipu_ledger::state::StateKey;
use quipu_ledger::system::system_key;

use crate::fixture::put;
use crate::generated::names::prefix_query;
use crate::generated::names::*;

/// The request that shards `space` on `ledger`, which then serves the buckets of these keys.
fn sharding(ledger: &Ledger, space: &str, keys: &[&str]) -> GovernanceAction {
    let serving = keys.iter().map(|key| Bucket::of(key.as_bytes())).collect();
    GovernanceAction::Shard(namespace(space), Ring::new(vec![ledger.network()]), serving)
}

#[test]
fn a_fourth_ledger_gets_about_a_quarter_of_the_buckets_and_no_other_bucket_moves() {
    let network = |set: u8, number: u8| NetworkId(Hash::of(Context::Network, &[&[set, number]]));
    for set in 0..20 {
        let three = Ring::new((0..3).map(|number| network(set, number)).collect());
        let fourth = network(set, 3);
        let before = three.owners();
        let after = three.with(fourth).owners();
        let moved = Vec::from_iter(before.iter().zip(&after).filter(|(from, to)| from != to));
        assert!(moved.iter().all(|(_, to)| **to == fourth));
        let percent = moved.len() * 100 / usize::from(BUCKETS);
        assert!((20..30).contains(&percent), "{percent} % in set {set}");
        assert_eq!(three.with(fourth).without(fourth).owners(), before);
    }
}

#[test]
fn only_the_first_tag_of_a_key_counts_unless_it_is_empty() {
    let bucket = |key: &str| Bucket::of(key.as_bytes());
    assert_eq!(["a{tag}b", "{tag}{other}", "}{tag}}"].map(bucket), [bucket("tag"); 3]);
    assert_ne!(bucket("{}{tag}a"), bucket("{}{tag}b"));
    assert_ne!(bucket("a{tag"), bucket("b{tag"));
}

#[test]
fn each_ledgers_own_state_says_which_buckets_it_serves() {
    let [mut ledger, home] = Ledger::linked();
    // The ring plans every bucket for this ledger.
    assert_eq!(ledger.approve(sharding(&ledger, SPREAD, &["own"])), Ok(()));
    let own = stored_key(b"own");
    let foreign = stored_key(b"foreign");
    let misplaced = [&own[..2], b"foreign"].concat();
    for (key, expected) in [
        (&foreign[..], Err("wrong_shard")),
        (&misplaced, Err("not_routed")),
        (&own[..2], Err("not_routed")),
        (b"own", Err("not_routed")),
        (&own, Ok(())),
    ] {
        let namespace = namespace(SPREAD);
        let key = key.to_vec();
        let operations = [
            put_bytes(SPREAD, &key, b""),
            Operation::Delete { namespace: namespace.clone(), key: key.clone() },
            Operation::Require { namespace, key, condition: Condition::Absent },
        ];
        assert_eq!(ledger.run(operations.clone().map(|operation| (ALICE, vec![operation]))), [expected; 3]);
        for operation in operations.into_iter().filter(|_| expected.is_err()) {
            assert_eq!(ledger.prepare(&intent(&home, [leg(&ledger, ALICE, [operation])])), expected);
        }
    }
    let too_large = stored(SPREAD, "{own}large", &"v".repeat(MAX_SHARDED_VALUE_BYTES + 1));
    assert_eq!(ledger.send(ALICE, [too_large]), Err("not_routed"));
}

#[test]
fn only_an_empty_namespace_without_owners_can_be_sharded() {
    let mut ledger = Ledger::new(0);
    let block =
        [(CAROL, ledger.request(0, sharding(&ledger, "default", &[]))), (ALICE, vec![put("default", "key", "")])];
    assert_eq!(ledger.run(block), [Err("namespace_in_use"), Ok(())]);
    for (space, code) in [
        ("default", "namespace_in_use"),
        ("cash", "policy_exists"),
        ("deeds", "policy_exists"),
        ("cash.balance", "reserved_name"),
        (SYSTEM_NAMESPACE, "reserved_name"),
    ] {
        assert_eq!(ledger.approve(sharding(&ledger, space, &[])), Err(code), "{space}");
    }
    let owned = GovernanceAction::SetPolicy(namespace("new"), Policy::Owned);
    let block = [ledger.request(0, sharding(&ledger, "new", &[])), ledger.request(1, owned.clone())];
    assert_eq!(ledger.run(block.map(|request| (CAROL, request))), [Ok(()), Err("namespace_in_use")]);
    assert_eq!(ledger.approve(owned), Err("namespace_in_use"));
    assert_eq!(ledger.approve(sharding(&ledger, "new", &["key"])), Err("namespace_in_use"));

    let own = ledger.ring("new");
    let foreign = Ring::new(vec![Ledger::founded(1).network()]);
    assert_eq!(ledger.approve(GovernanceAction::SetRing(namespace("new"), foreign)), Err("malformed"));
    assert_eq!(ledger.approve(GovernanceAction::SetRing(namespace(SPREAD), own)), Err("not_sharded"));
}

#[test]
fn a_proof_of_absence_needs_a_proof_of_ownership_at_the_same_height() {
    let mut ledger = Ledger::new(0);
    assert_eq!(ledger.approve(sharding(&ledger, "default", &["foreign"])), Ok(()));
    let prove_key =
        |ledger: &mut Ledger, key: &[u8]| ledger.prove(StateQuery::Key(StateKey::new(&namespace(SPREAD), key)), None);
    let prove_record = |ledger: &mut Ledger, space| {
        ledger.prove(StateQuery::Key(system_key(&ShardRecord::key(&namespace(space)))), None)
    };
    let own = stored_key(b"{own}key");
    let foreign = stored_key(b"foreign");
    let before_sharding = prove_key(&mut ledger, &own);
    assert_eq!(ledger.approve(sharding(&ledger, SPREAD, &["own"])), Ok(()));
    let ownership = prove_record(&mut ledger, SPREAD);
    let genesis = ledger.chain.blocks[0].clone();
    let verify = |ownership: &StateProof, keys| {
        let proof = ShardProof { version: SHARD_PROOF_VERSION, ownership: ownership.clone(), keys };
        ShardProof::decode(&proof.encode()).unwrap().verify(&genesis, &VerifyPolicy::default())
    };
    let prefix = |prefix: &[u8]| prefix_query(SPREAD, prefix);
    assert_eq!(verify(&ownership, prove_key(&mut ledger, &own)).unwrap().entries, []);
    for (ownership, keys) in [
        (ownership.clone(), before_sharding),
        (ownership.clone(), prove_key(&mut ledger, &foreign)),
        (ownership.clone(), prove_key(&mut ledger, &[&own[..2], b"foreign"].concat())),
        (ownership.clone(), ledger.prove(prefix(&own[..4]), None)),
        (prove_record(&mut ledger, "default"), prove_key(&mut ledger, &foreign)),
    ] {
        assert!(matches!(verify(&ownership, keys), Err(ShardProofError::NotServed)));
    }
    assert_eq!(ledger.send(ALICE, [stored(SPREAD, "{own}key", "value")]), Ok(()));
    let ownership = prove_record(&mut ledger, SPREAD);
    let keys = ledger.prove(prefix(&stored_key(b"{own}")), None);
    assert_eq!(verify(&ownership, keys).unwrap().entries[0].key, b"{own}key");
}

#[test]
fn a_scan_of_buckets_merges_them_in_the_order_of_the_plain_keys() {
    let mut ledger = Ledger::new(0);
    let all = GovernanceAction::Shard(namespace(SPREAD), Ring::new(vec![ledger.network()]), Bucket::all().collect());
    assert_eq!(ledger.approve(all), Ok(()));
    let keys =
        BTreeSet::from_iter((0..60).map(|number| format!("{}{{{}}}{number}", ["a", "b", "c"][number % 3], number % 7)));
    assert_eq!(ledger.send(ALICE, Vec::from_iter(keys.iter().map(|key| stored(SPREAD, key, key)))), Ok(()));
    // The keys with the tag 0 are left out, as if their bucket were frozen.
    let buckets: BucketSet = (1..7).map(|tag| Bucket::of(tag.to_string().as_bytes())).collect();
    let view = ledger.store().view().unwrap();
    assert_eq!(view.count_keys(&namespace(SPREAD), None, 100).unwrap(), (60, None));
    for (prefix, end) in [("", None), ("b", None), ("", Some("b{3}")), ("d", None)] {
        for (reverse, limits) in [(false, (7, usize::MAX)), (true, (4, usize::MAX)), (false, (100, 1))] {
            let mut range = KeyRange::new(namespace(SPREAD), prefix);
            range.end = end.map(Vec::from);
            range.reverse = reverse;
            let is_wanted =
                |key: &&String| key.starts_with(prefix) && !key.contains("{0}") && range.is_before_end(key.as_bytes());
            let mut expected = Vec::from_iter(keys.iter().filter(is_wanted).map(|key| key.as_bytes().to_vec()));
            if reverse {
                expected.reverse();
            }
            let mut found = Vec::new();
            let mut after = None;
            loop {
                let page = view.scan_buckets(&range, &buckets, after.as_deref(), limits).unwrap();
                assert!(
                    page.items.len() <= limits.0.min(limits.1)
                        && page.items.iter().all(|entry| entry.key == entry.value)
                );
                found.extend(page.items.into_iter().map(|entry| entry.key));
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
            assert_eq!(found, expected, "{range:?}");
        }
    }
}
