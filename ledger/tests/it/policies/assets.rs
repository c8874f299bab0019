//! Assets: particular cases that are easy to get wrong. `model` covers the rules in general.

use std::convert::Infallible;

use proptest::prelude::*;
use quipu_crypto::id::TimeMs;
use quipu_fixtures::linked::pay;
use quipu_ledger::asset::{self, Account, Amount, AssetAction, Balance, Instruction, OpenHold, Payment, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::execute::{ExecuteError, GovernedView, ReplayKey, Sequential, StateView, execute_governed};
use quipu_ledger::membership::Grant;
use quipu_ledger::operation::{Condition, Operation};
use quipu_ledger::policy::{Detail, Owner};
use quipu_ledger::result::Reason;
use quipu_ledger::state::{DigestMode, PriorValue, StateKey};

use super::chain::{ALICE, BOB, CAROL, Chain, account, name, namespace, payment, put_bytes, refused};
use super::store_chain::instruct;
use crate::fixture::{delete, put};
use crate::generated::maps::Maps;
use crate::generated::names::{
    balance_key, hold_action, issued_by, member, post_action, require_bytes, void_action, with_label,
};

/// The available and held amounts of Alice, Bob and Carol.
fn balances(chain: &Chain) -> [(i128, i128); 3] {
    ["alice", "bob", "carol"].map(|owner| {
        let balance: Balance = asset::decode(chain.value("cash.balance", &balance_key(owner)).unwrap()).unwrap();
        (balance.available, balance.held)
    })
}

/// Carol issues EUR without a cap, and Alice has 100.
fn bank() -> Chain {
    let mut chain = Chain::default();
    let definition = issued_by(account("carol"));
    let block = vec![
        chain.sign(CAROL, [instruct("carol", "define", AssetAction::Define(definition))]),
        chain.sign(ALICE, [instruct("alice", "open", AssetAction::Open(account("alice")))]),
        chain.sign(BOB, [instruct("bob", "open", AssetAction::Open(account("bob")))]),
        chain.sign(CAROL, [pay("issue", "carol", "alice", 100)]),
    ];
    assert_eq!(chain.run(block), [Ok(()); 4]);
    chain
}

#[test]
fn overdrafts_thefts_and_payments_to_oneself_are_refused() {
    let mut chain = bank();
    let overdraft = chain.send(ALICE, [pay("1", "alice", "bob", 101)]);
    assert_eq!(overdraft, Err((Reason::RequirementFailed { operation: 0 }, Some(Detail::InsufficientFunds))));
    for id_owner in ["alice", "bob"] {
        let theft = instruct(id_owner, "1", AssetAction::Transfer(payment("alice", "bob", 1)));
        assert_eq!(chain.send(BOB, [theft]), Err((Reason::NotPermitted { operation: 0 }, Some(Detail::NotOwner))));
    }
    assert_eq!(chain.send(ALICE, [pay("1", "alice", "alice", 50)]), refused(Detail::SameAccount));
    assert_eq!(balances(&chain), [(100, 0), (0, 0), (-100, 0)]);
}

#[test]
fn an_id_pays_once_and_only_its_owner_can_use_it_up() {
    let mut chain = bank();
    assert_eq!(chain.send(ALICE, [pay("invoice", "alice", "bob", 500)]), refused(Detail::InsufficientFunds));
    assert_eq!(chain.send(CAROL, [pay("invoice", "carol", "bob", 1)]), Ok(()));
    assert_eq!(chain.send(ALICE, [pay("invoice", "alice", "bob", 100)]), Ok(()));
    // Not "insufficient funds": a client that retries must learn that it has paid.
    assert_eq!(chain.send(ALICE, [pay("invoice", "alice", "bob", 100)]), refused(Detail::IdUsed));
    assert_eq!(balances(&chain), [(0, 0), (101, 0), (-101, 0)]);
}

#[test]
fn instructions_succeed_or_fail_together_with_the_rest_of_their_transaction() {
    let mut chain = bank();
    let order =
        |units| [pay("1", "alice", "bob", 60), put("default", "order", "paid"), pay("2", "alice", "bob", units)];
    let too_much = Err((Reason::RequirementFailed { operation: 2 }, Some(Detail::InsufficientFunds)));
    assert_eq!(chain.send(ALICE, order(41)), too_much);
    assert_eq!((balances(&chain)[0], chain.value("default", b"order")), ((100, 0), None));

    let emptied =
        require_bytes("cash.balance", &balance_key("alice"), Condition::Value(codec::encode(&Balance::default())));
    assert_eq!(chain.send(ALICE, [&order(40)[..], &[emptied]].concat()), Ok(()));
    assert_eq!(balances(&chain), [(0, 0), (100, 0), (-100, 0)]);
}

#[test]
fn a_hold_is_posted_only_before_its_deadline_and_voided_by_others_only_from_then_on() {
    let mut chain = bank();
    let deadline = chain.next_time().plus(2_000);
    let hold = |id| instruct("alice", id, hold_action(payment("alice", "bob", 30), deadline));
    let post = |hold: &str, units| instruct("bob", hold, post_action(hold, payment("alice", "bob", units)));
    let void = instruct("alice", "void", void_action("b", account("alice"), account("bob")));
    assert_eq!(chain.send(ALICE, [hold("a"), hold("b")]), Ok(()));
    assert_eq!(balances(&chain)[0], (40, 60));

    let block =
        vec![chain.sign(BOB, [post("a", 31)]), chain.sign(BOB, [post("a", 10)]), chain.sign(ALICE, [void.clone()])];
    assert_eq!(chain.run(block), [refused(Detail::ExceedsHold), Ok(()), refused(Detail::NotOwner)]);
    assert_eq!(balances(&chain), [(60, 30), (10, 0), (-100, 0)]);

    assert_eq!(chain.next_time(), deadline);
    let block = vec![chain.sign(BOB, [post("b", 30)]), chain.sign(ALICE, [void]), chain.sign(BOB, [post("b", 30)])];
    assert_eq!(chain.run(block), [refused(Detail::DeadlinePassed), Ok(()), refused(Detail::UnknownHold)]);
    assert_eq!(balances(&chain), [(90, 0), (10, 0), (-100, 0)]);
}

/// A hold's key has only the payer's owner, so the owner's other accounts find it too.
#[test]
fn a_hold_cannot_be_posted_from_another_account_of_its_owner() {
    let mut chain = bank();
    let savings = with_label(member("alice"), "savings");
    let payment = Payment { to: savings.clone(), ..payment("alice", "alice", 30) };
    let hold = hold_action(payment.clone(), TimeMs(u64::MAX));
    let open = AssetAction::Open(savings.clone());
    assert_eq!(chain.send(ALICE, [instruct("alice", "savings", open), instruct("alice", "hold", hold)]), Ok(()));
    let post = post_action("hold", Payment { from: savings, ..payment });
    assert_eq!(chain.send(ALICE, [instruct("alice", "post", post)]), refused(Detail::HoldMismatch));
}

#[test]
fn the_greatest_amounts_fail_instead_of_overflowing() {
    let mut chain = bank();
    let most = Amount::MAX.units().cast_unsigned();
    assert_eq!(chain.send(CAROL, [pay("1", "carol", "alice", most - 100)]), Ok(()));
    // The issuer's balance minus this amount does not fit into 128 bits.
    assert_eq!(chain.send(CAROL, [pay("2", "carol", "alice", most)]), refused(Detail::CapExceeded));
    assert_eq!(chain.send(CAROL, [pay("2", "carol", "bob", 1)]), refused(Detail::CapExceeded));
    for units in [0, most + 1, u128::MAX] {
        assert!(asset::decode::<Amount>(&codec::encode(&units)).is_err());
    }
}

#[test]
fn no_transaction_writes_a_balance_or_removes_an_instruction() {
    let mut chain = bank();
    chain.grant("cash.balance", &[Grant::Everyone]);
    let rich = codec::encode(&Balance { available: 1_000, ..Balance::default() });
    for operation in
        [put_bytes("cash.balance", &balance_key("bob"), &rich), delete("cash.balance", "x"), delete("cash", "x")]
    {
        assert_eq!(chain.send(BOB, [operation]), refused(Detail::ReadOnly));
    }
    assert_eq!(chain.send(BOB, [put("cash", "bob", "1000")]), refused(Detail::Malformed));
}

#[test]
fn the_longest_instruction_and_records_can_be_decoded() {
    let long = name(&"x".repeat(64));
    let account = Account { owner: Owner::Organisation(long.clone()), label: Some(long.clone()) };
    let payment = Payment { from: account.clone(), to: account, amount: Amount::MAX };
    let hold = OpenHold { asset: long.clone(), payment: payment.clone(), deadline: TimeMs(u64::MAX) };
    let post = Instruction { asset: long.clone(), action: AssetAction::Post { hold: long, payment } };
    assert_eq!(asset::decode(&codec::encode(&post)), Ok(post));
    assert_eq!(asset::decode(&codec::encode(&hold)), Ok(hold));
    assert!(asset::decode::<RecordKey>(&codec::encode(&(0_u8, "x".repeat(65)))).is_err());
}

#[test]
fn the_history_of_a_balance_has_its_value_after_each_transaction() {
    let mut chain = bank();
    let transactions =
        [("1", 10), ("2", 500), ("3", 20)].map(|(id, units)| chain.sign(ALICE, [pay(id, "alice", "bob", units)]));
    let block = chain.next_block(transactions.into());
    let governed = execute_governed(&Sequential, &chain.maps, &block, &chain.membership, &chain.governance).unwrap();
    let alice = governed.computed.iter().find(|change| change.key.key() == balance_key("alice"));
    let history = alice.unwrap().values.iter().map(|(version, value)| {
        (version.position, asset::decode::<Balance>(value.as_ref().unwrap()).unwrap().available)
    });
    assert_eq!(Vec::from_iter(history), [(0, 90), (2, 70)]);
}

#[test]
fn a_balance_that_does_not_match_its_hash_stops_execution() {
    struct Corrupt<'m>(&'m Maps);
    impl StateView for Corrupt<'_> {
        type Error = Infallible;
        fn values(&self, keys: &[StateKey], mode: DigestMode) -> Result<Vec<Option<PriorValue>>, Infallible> {
            self.0.values(keys, mode)
        }
        fn seen(&self, ids: &[ReplayKey]) -> Result<Vec<bool>, Infallible> {
            self.0.seen(ids)
        }
    }
    impl GovernedView for Corrupt<'_> {
        fn whole_values(&self, keys: &[StateKey]) -> Result<Vec<Option<Vec<u8>>>, Infallible> {
            Ok(vec![Some(codec::encode(&Balance::default())); keys.len()])
        }
        fn has_prefix(&self, prefix: &StateKey) -> Result<bool, Infallible> {
            self.0.has_prefix(prefix)
        }
    }
    let mut chain = bank();
    let transaction = chain.sign(ALICE, [pay("1", "alice", "bob", 1)]);
    let block = chain.next_block(vec![transaction]);
    let error = execute_governed(&Sequential, &Corrupt(&chain.maps), &block, &chain.membership, &chain.governance);
    let alice = StateKey::new(&namespace("cash.balance"), &balance_key("alice"));
    assert_eq!(error, Err(ExecuteError::CorruptValue(alice)));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(quipu_testkit::by_tier(10, 200)))]

    #[test]
    fn no_changed_instruction_panics_or_creates_money(
        changes in prop::collection::vec((any::<bool>(), any::<prop::sample::Index>(), prop_oneof![0_u8..8, any::<u8>()], 0_u8..3), 40),
    ) {
        let mut chain = bank();
        let transactions = changes.into_iter().enumerate().map(|(number, (in_key, at, byte, how))| {
            let mut operation = pay(&number.to_string(), "alice", "bob", 1);
            let Operation::Put { key, value, .. } = &mut operation else { unreachable!() };
            let bytes = if in_key { key } else { value };
            let at = at.index(bytes.len());
            match how {
                0 => bytes[at] = byte,
                1 => bytes.insert(at, byte),
                _ => bytes.truncate(at.max(1)),
            }
            chain.sign(ALICE, [operation])
        });
        let transactions = transactions.collect();
        chain.run(transactions);
        let [alice, bob, carol] = balances(&chain);
        prop_assert!(alice.0 >= 0 && bob.0 >= 0 && carol == (-100, 0));
        prop_assert_eq!(alice.0 + alice.1 + bob.0 + bob.1, 100);
    }
}
