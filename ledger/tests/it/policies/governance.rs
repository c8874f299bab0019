//! Upgrades, and the requests that give a namespace its policy.

use proptest::prelude::*;
use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::NetworkId;
use quipu_ledger::block::{HEADER_VERSION, HEADER_VERSIONS};
use quipu_ledger::codec;
use quipu_ledger::execute::{ExecuteError, Sequential, execute, execute_governed};
use quipu_ledger::governance::{Governance, Level, SYSTEM_NAMESPACE, policy_key};
use quipu_ledger::membership::Grant;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::{Detail, Policy};
use quipu_ledger::result::Reason;

use super::chain::{ALICE, BOB, CAROL, Chain, STRANGER, Verdict, approvals, namespace, put_bytes, refused};
use crate::fixture::{self, delete, put, require};
use crate::generated::chain::UNKNOWN_LEVEL;
use crate::generated::maps::Maps;
use crate::model;

const NOT_PERMITTED: Verdict = Err((Reason::NotPermitted { operation: 0 }, None));

/// Transactions that resemble an upgrade but are none, each with its refusal from level 1 on.
fn false_upgrades(chain: &Chain) -> Vec<(Vec<Operation>, Detail)> {
    let valid = chain.upgrade(1);
    let bytes = codec::encode(&valid);
    let with_approvals = |approvals| vec![quipu_ledger::governance::Approved { approvals, ..valid.clone() }.to_put()];
    let one = approvals(&valid.request.hash(), 1);
    let expired = chain.upgrade_with(|upgrade| upgrade.expires_at = chain.next_time());
    let foreign = chain.upgrade_with(|upgrade| upgrade.network = NetworkId(Hash::ZERO));
    vec![
        (vec![put(SYSTEM_NAMESPACE, "level/1", "junk")], Detail::Malformed),
        (vec![put_bytes(SYSTEM_NAMESPACE, b"level/01", &bytes)], Detail::Malformed),
        (vec![put_bytes(SYSTEM_NAMESPACE, b"level/2", &bytes)], Detail::Malformed),
        (vec![chain.upgrade(0).to_put()], Detail::Malformed),
        (vec![valid.to_put(), put("default", "key", "value")], Detail::Malformed),
        (with_approvals(one.clone()), Detail::NotApproved),
        (with_approvals([one.clone(), one].concat()), Detail::NotApproved),
        (with_approvals(approvals(&Hash::ZERO, 2)), Detail::NotApproved),
        (vec![expired.to_put()], Detail::RequestExpired),
        (vec![foreign.to_put()], Detail::WrongNetwork),
        (vec![delete(SYSTEM_NAMESPACE, "level/1")], Detail::ReadOnly),
    ]
}

#[test]
fn an_approved_upgrade_raises_the_level_from_the_next_block_on() {
    for format in HEADER_VERSIONS {
        let mut chain = Chain::new(format);
        let upgrade = chain.upgrade(1);
        let policy = chain.set_policy(0, "notary", Policy::WriteOnce).to_put();
        let block =
            [upgrade.to_put(), policy.clone(), upgrade.to_put()].map(|operation| chain.sign(CAROL, [operation]));
        assert_eq!(chain.run(block.into()), [Ok(()), NOT_PERMITTED, refused(Detail::AlreadyUpgraded)]);
        assert_eq!(chain.governance.level(), Level::POLICIES);
        assert_eq!(chain.value(SYSTEM_NAMESPACE, b"level/1"), Some(&*codec::encode(&upgrade)));
        assert_eq!(chain.send(CAROL, [policy]), Ok(()));
        assert_eq!(chain.send(CAROL, [upgrade.to_put()]), refused(Detail::AlreadyUpgraded));
    }
}

#[test]
fn at_level_0_everything_but_a_valid_upgrade_has_the_released_effects() {
    let mut chain = Chain::new(HEADER_VERSION);
    let mut cases: Vec<_> = false_upgrades(&chain).into_iter().map(|(operations, _)| operations).collect();
    cases.push(vec![require(SYSTEM_NAMESPACE, "level/1", Condition::Absent)]);
    let mut transactions: Vec<_> = cases.into_iter().map(|operations| chain.sign(ALICE, operations)).collect();
    for (sender, lifetime_ms) in [(STRANGER, 30_000), (ALICE, 0), (ALICE, 60_001)] {
        transactions.push(chain.sign_expiring(sender, lifetime_ms, [chain.upgrade(1).to_put()]));
    }
    let block = chain.next_block(transactions);
    let governed = execute_governed(&Sequential, &chain.maps, &block, &chain.membership, &chain.governance).unwrap();
    assert_eq!(governed.effects, execute(&chain.maps, &block, &chain.membership).unwrap());
    assert_eq!((governed.governance, governed.details), (None, Vec::new()));
    assert_eq!(governed.effects.changes, []);
}

#[test]
fn from_level_1_on_a_false_upgrade_is_refused_with_its_cause_even_if_the_membership_grants_the_namespace() {
    let mut chain = Chain::upgraded(HEADER_VERSION);
    chain.grant(SYSTEM_NAMESPACE, &[Grant::Everyone]);
    chain.execute(&fixture::genesis(1, chain.membership.clone())).unwrap();
    assert!(chain.governance.is_upgradable());
    let (cases, details): (Vec<_>, Vec<_>) = false_upgrades(&chain).into_iter().unzip();
    let transactions = cases.into_iter().map(|operations| chain.sign(ALICE, operations)).collect();
    assert_eq!(chain.run(transactions), Vec::from_iter(details.into_iter().map(refused)));
    assert_eq!(chain.send(ALICE, [put(SYSTEM_NAMESPACE, "policy/default", "\0")]), refused(Detail::Malformed));
    assert_eq!(chain.send(CAROL, [require(SYSTEM_NAMESPACE, "level/1", Condition::Present)]), Ok(()));
}

#[test]
fn a_chain_whose_membership_has_listed_the_system_namespace_stays_at_level_0() {
    let mut chain = Chain::new(HEADER_VERSION);
    let unlisted = chain.membership.clone();
    chain.grant(SYSTEM_NAMESPACE, &[Grant::Everyone]);
    assert!(!Governance::genesis(&chain.membership).is_upgradable());
    // Execution takes note of any membership block.
    chain.execute(&fixture::genesis(1, chain.membership.clone())).unwrap();

    assert_eq!(chain.send(ALICE, [chain.upgrade(1).to_put()]), Ok(()), "an ordinary put");
    chain.membership = unlisted;
    chain.execute(&fixture::genesis(1, chain.membership.clone())).unwrap();
    assert_eq!(chain.send(ALICE, [chain.upgrade(1).to_put()]), NOT_PERMITTED);
    assert_eq!(chain.governance.level(), Level::INITIAL);
}

#[test]
fn upgrades_and_requests_are_signed_in_hash_contexts_of_their_own() {
    let contexts = Context::ALL.into_iter().chain([Context::UpgradeRequest, Context::GovernanceRequest]);
    let strings = std::collections::BTreeSet::from_iter(contexts.map(Context::string));
    assert_eq!(strings.len(), Context::ALL.len() + 2);
}

/// A node acts on an upgrade when it appends the block, and cannot know then that the id is a duplicate.
#[test]
fn an_upgrade_counts_although_its_transaction_has_failed_before() {
    let mut chain = Chain::new(HEADER_VERSION);
    let early = chain.sign_expiring(ALICE, 60_500, [chain.upgrade(1).to_put()]);
    assert_eq!(chain.run(vec![early.clone()]), [Err((Reason::ExpiryTooFar, None))]);

    let block = chain.next_block(vec![early.clone()]);
    let at_append = chain.governance.check_upgrade(early.body(), block.header(), &chain.membership);
    assert_eq!(at_append, Some(Ok(Level::POLICIES)));
    assert_eq!(chain.run(vec![early.clone(), early]), [Ok(()), Err((Reason::Duplicate, None))]);
    assert_eq!(chain.governance.level(), Level::POLICIES);
}

#[test]
fn only_a_valid_upgrade_to_an_unknown_level_stops_execution() {
    for mut chain in [Chain::new(HEADER_VERSION), Chain::upgraded(HEADER_VERSION)] {
        let mut upgrade = chain.upgrade(UNKNOWN_LEVEL);
        let valid = chain.sign(ALICE, [upgrade.to_put()]);
        let block = chain.next_block(vec![valid]);
        assert_eq!(chain.execute(&block), Err(ExecuteError::UpgradeNeeded(Level(UNKNOWN_LEVEL))));
        upgrade.approvals.pop();
        assert!(chain.send(ALICE, [upgrade.to_put()]).is_err());
    }
}

#[test]
fn requests_cannot_be_replayed_or_reordered_and_a_policy_never_changes() {
    let mut chain = Chain::upgraded(HEADER_VERSION);
    let first = chain.set_policy(0, "a", Policy::Owned).to_put();
    let second = chain.set_policy(1, "b", Policy::Assets).to_put();
    let change = chain.set_policy(2, "a", Policy::WriteOnce).to_put();
    let mut unapproved = chain.set_policy(2, "c", Policy::Owned);
    unapproved.approvals.pop();
    let block = [&second, &first, &first, &second, &change, &unapproved.to_put()];
    let block = block.map(|operation| chain.sign(BOB, [operation.clone()]));
    let out_of_order = refused(Detail::WrongSequence);
    assert_eq!(
        chain.run(block.into()),
        [out_of_order, Ok(()), out_of_order, Ok(()), refused(Detail::PolicyExists), refused(Detail::NotApproved)]
    );
    let policies = ["a", "b", "c", "a.owner"].map(|space| chain.governance.policy(&namespace(space)));
    assert_eq!(policies, [Some(Policy::Owned), Some(Policy::Assets), None, None]);
    assert_eq!(chain.maps.state[&policy_key(&namespace("a"))].value, codec::encode(&Policy::Owned));

    let next = chain.set_policy(2, "c", Policy::Owned);
    let misplaced = put_bytes(SYSTEM_NAMESPACE, b"policy/c", &codec::encode(&next));
    for operations in [vec![misplaced], vec![next.to_put(), next.to_put()]] {
        assert_eq!(chain.send(BOB, operations), refused(Detail::Malformed));
    }
    assert_eq!(chain.governance.policy(&namespace("c")), None);
}

#[test]
fn a_policy_needs_a_namespace_and_a_companion_without_writers_and_keys() {
    for used in ["cash", "cash.balance"] {
        let mut chain = Chain::upgraded(HEADER_VERSION);
        let request = chain.set_policy(0, "cash", Policy::Assets).to_put();
        chain.grant(used, &[Grant::Member("alice".to_owned())]);
        assert_eq!(chain.send(BOB, [request.clone()]), refused(Detail::NamespaceInUse));

        assert_eq!(chain.send(ALICE, [put(used, "forged", "1000000")]), Ok(()));
        let granted = chain.membership.clone();
        chain.membership.namespaces.retain(|rights| rights.name.as_str() != used);
        assert_eq!(chain.send(BOB, [request.clone()]), refused(Detail::NamespaceInUse));

        chain.membership = granted;
        assert_eq!(chain.send(ALICE, [delete(used, "forged")]), Ok(()));
        chain.grant(used, &[]);
        assert_eq!(chain.send(BOB, [request]), Ok(()));
    }
}

#[test]
fn a_namespace_whose_companion_could_not_exist_gets_no_policy() {
    let mut chain = Chain::upgraded(HEADER_VERSION);
    for space in [&"n".repeat(57), "a.owner", "a.balance", SYSTEM_NAMESPACE] {
        let request = chain.set_policy(0, space, Policy::WriteOnce).to_put();
        assert_eq!(chain.send(BOB, [request]), refused(Detail::ReservedName), "{space}");
    }
    assert_eq!(chain.send(BOB, [chain.set_policy(0, &"n".repeat(56), Policy::Assets).to_put()]), Ok(()));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quipu_testkit::by_tier(30, 300)))]

    #[test]
    fn a_chain_that_is_never_upgraded_has_the_released_effects(plans in model::plans(1..5)) {
        let (membership, blocks) = model::chain(&plans);
        let mut maps = Maps::default();
        let governance = Governance::genesis(&membership);
        for block in &blocks[1..] {
            let governed = execute_governed(&Sequential, &maps, block, &membership, &governance).unwrap();
            prop_assert_eq!(&governed.effects, &execute(&maps, block, &membership).unwrap());
            prop_assert!(governed.computed.is_empty() && governed.governance.is_none());
            maps.take(block, &governed.effects);
        }
    }

    #[test]
    fn a_request_with_a_changed_byte_changes_nothing(at: prop::sample::Index, flip in 1_u8..) {
        for mut chain in [Chain::new(HEADER_VERSION), Chain::upgraded(HEADER_VERSION)] {
            let before = chain.governance.clone();
            for mut operation in [chain.upgrade(1).to_put(), chain.set_policy(0, "a", Policy::Owned).to_put()] {
                let Operation::Put { value, .. } = &mut operation else { unreachable!() };
                *at.get_mut(value) ^= flip;
                prop_assert!(chain.send(ALICE, [operation]).is_err());
            }
            prop_assert_eq!(chain.governance, before);
        }
    }
}
