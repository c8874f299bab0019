//! A store on an upgraded chain: execution, reads of computed values and details, and the record of the level.

use quipu_crypto::id::Height;
use quipu_ledger::asset::{AssetAction, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::governance::{Level, SYSTEM_NAMESPACE};
use quipu_ledger::operation::Version;
use quipu_ledger::policy::{Detail, Policy};
use quipu_ledger::proof::StateQuery;
use quipu_ledger::prover::{AssembledProof, AssembledReceipt, ReceiptOptions};
use quipu_ledger::receipt::VerifyPolicy;
use quipu_ledger::result::{Outcome, Reason};
use quipu_ledger::state::StateKey;
use quipu_ledger::store::schema::{self, Family, RequiredLevel};
use quipu_ledger::store::{LogChange, Store};

use super::chain::{ALICE, BOB, CAROL, name, namespace, payment};
use super::store_chain::*;
use crate::fixture::{self, put, small_store};
use crate::generated::chain::UNKNOWN_LEVEL;
use crate::generated::names::{balance_key, hold_action, version_at};

const NOT_PERMITTED: Outcome = Outcome::Failed(Reason::NotPermitted { operation: 0 });

fn required(level: u32, height: Height) -> Option<RequiredLevel> {
    let level = Level(level);
    Some(RequiredLevel { level, height })
}

#[test]
fn computed_values_and_details_can_be_read_at_every_height() {
    for_every_kind(|kind| {
        let mut chain = StoredChain::bank(kind);
        let issued = chain.height();
        chain.reopen_executor();
        let block = vec![chain.pay(10), chain.pay(91), chain.pay(20)];
        let second_payment = block[2].id();
        chain.run(block);
        let paid = chain.height();
        let payment = payment("alice", "bob", 5);
        let deadline = chain.tip.header().time.plus(60_000);
        let hold = hold_action(payment.clone(), deadline);
        let held = chain.apply(ALICE, instruct("alice", "hold", hold));
        let hold = name("hold");
        let posted = chain.apply(BOB, instruct("bob", "post", AssetAction::Post { hold, payment }));
        chain.settle();

        let view = chain.store.view().unwrap();
        let balances = namespace("cash.balance");
        let alice = balance_key("alice");
        let governance = view.governance().unwrap();
        assert_eq!(governance.level(), Level::POLICIES);
        assert_eq!(Vec::from_iter(governance.policies()), [(&namespace("cash"), Policy::Assets)]);
        let details = [0, 1, 2].map(|position| view.detail(Version { height: paid, position }).unwrap());
        assert_eq!(details, [None, Some(Detail::InsufficientFunds), None]);

        let history = view.history(&balances, &alice, None, 100, usize::MAX).unwrap().items;
        let amounts = history.iter().map(|item| available(item.value.as_ref().unwrap()));
        assert_eq!(Vec::from_iter(amounts), [0, 100, 90, 70, 65, 65]);
        assert_eq!(history[3].id, second_payment);
        let hold = codec::encode(&RecordKey::Hold(instruction_id("alice", "hold")));
        let history = view.history(&balances, &hold, None, 100, usize::MAX).unwrap().items;
        let removals = history.iter().map(|item| (item.deleted, item.value.is_none()));
        assert_eq!(Vec::from_iter(removals), [(false, false), (true, true)]);

        let before = issued.previous().unwrap();
        let expected = [
            (before, None, 0),
            (issued, Some(100), 4),
            (paid, Some(70), 4),
            (held, Some(65), 5),
            (posted, Some(65), 4),
        ];
        for (height, amount, keys) in expected {
            let entry = view.get_at(&balances, &alice, height).unwrap();
            assert_eq!(entry.as_ref().map(|entry| available(&entry.value)), amount);
            assert_eq!(view.get_at(&balances, &hold, height).unwrap().is_some(), height == held);
            let scanned = chain.store.scan_history(&balances, &[], None, height, 100, usize::MAX);
            let scanned = scanned.unwrap().unwrap().items;
            assert_eq!(scanned.len(), keys);
            assert_eq!(scanned.iter().find(|found| found.key == alice), entry.as_ref());
            if kind.1 {
                let query = StateQuery::Prefix { namespace: balances.clone(), prefix: Vec::new(), after: None };
                let Ok(AssembledProof::Proof(proof)) = chain.store.prove_state(query, Some(height), None, 100) else {
                    panic!("no proof at {height}");
                };
                let proven = proof.verify(&chain.blocks[0], &VerifyPolicy::default()).unwrap();
                assert_eq!(proven.entries, scanned);
            }
        }

        // The stored bytes: not deleted, operation 0, one byte of value, which is the policy's tag.
        let key = StateKey::new(&namespace(SYSTEM_NAMESPACE), b"policy/cash");
        let position = 0;
        let key = schema::history_key(&key, version_at(3, position));
        assert!(records(&chain.store, Family::History).contains(&(key, vec![0, 0, 1, 2])));
        let key = [paid.get().to_be_bytes().as_slice(), &[0, 0, 0, 1]].concat();
        assert!(records(&chain.store, Family::Transactions).contains(&(key, b"insufficient_funds".to_vec())));
    });
}

#[test]
fn a_chain_whose_membership_listed_the_system_namespace_stays_at_level_0() {
    for_every_kind(|kind| {
        let mut chain = StoredChain::new(kind);
        chain.list(&[SYSTEM_NAMESPACE]);
        chain.apply(ALICE, chain.upgrade(1, 2));
        chain.apply(ALICE, put(SYSTEM_NAMESPACE, "policy/default", "\0"));
        chain.list(&["default"]);
        chain.reopen_executor();
        assert_eq!(chain.send(ALICE, chain.upgrade(1, 2)), NOT_PERMITTED);
        assert_eq!(chain.send(ALICE, chain.upgrade(UNKNOWN_LEVEL, 2)), NOT_PERMITTED);
        chain.settle();

        let governance = chain.store.view().unwrap().governance().unwrap();
        assert_eq!((governance.level(), governance.is_upgradable()), (Level::INITIAL, false));
        assert_eq!(governance.policies().count(), 0);
        // The same when the membership blocks are in the batch of the upgrade.
        let dir = tempfile::tempdir().unwrap();
        let follower = create(dir.path(), &chain.blocks[0]);
        let batch = Vec::from_iter(chain.blocks[1..].iter().cloned().map(LogChange::Append));
        follower.write_log(&batch, false).unwrap();
        for store in [&chain.store, &follower] {
            assert_eq!((store.required_level(), format_of(store)), (None, 5));
        }
        let keys = records(&chain.store, Family::Meta).into_iter().map(|(key, _)| String::from_utf8(key).unwrap());
        assert_eq!(Vec::from_iter(keys), ["executed", "format", "frontier", "incarnation", "lattice", "network"]);
        assert_eq!(chain.findings(copy_of(&chain.store).path()), []);
    });
}

#[test]
fn the_required_level_follows_the_log() {
    for_every_kind(|kind| {
        let mut chain = StoredChain::new(kind);
        assert_eq!(chain.send(CAROL, chain.upgrade(1, 1)), NOT_PERMITTED);
        let store = chain.store.clone();
        assert_eq!((store.required_level(), format_of(&store)), (None, 5));

        let upgrade = chain.sign(CAROL, chain.upgrade(1, 2));
        let block = chain.next_block(vec![upgrade]);
        let from = Height(3);
        let append = LogChange::Append(block.clone());
        store.write_log(&[append.clone(), LogChange::Truncate { from }], false).unwrap();
        assert_eq!((store.required_level(), format_of(&store)), (None, 5));
        store.write_log(&[append], false).unwrap();
        assert_eq!((store.required_level(), format_of(&store)), (required(1, from), 6));
        assert_eq!(meta_record(&store, "level"), Some(vec![1, 1, 3]));
        store.write_log(&[LogChange::Truncate { from }], false).unwrap();
        assert_eq!((store.required_level(), format_of(&store)), (None, 6));
        assert_eq!(meta_record(&store, "level"), None);

        chain.write(block);
        let beyond = chain.sign(CAROL, chain.upgrade(UNKNOWN_LEVEL, 2));
        let block = chain.next_block(vec![beyond]);
        chain.append(block.clone());
        assert_eq!(store.required_level(), required(UNKNOWN_LEVEL, Height(4)));
        assert!(chain.executor().execute(&block).unwrap_err().is_upgrade_needed());
        assert_eq!((store.view().unwrap().height(), store.poisoned()), (from, None));
        let copy = copy_of(&store);
        let scratch = tempfile::tempdir().unwrap();
        for opened in
            [Store::open_with(copy.path(), &small_store()), Store::open_read_only(copy.path(), scratch.path())]
        {
            let error = opened.unwrap_err();
            assert!(error.is_upgrade_needed() && error.to_string().starts_with("upgrade needed: block 4 "), "{error}");
        }

        store.write_log(&[LogChange::Truncate { from: Height(4) }], false).unwrap();
        let copy = copy_of(&store);
        assert_eq!(Store::open_with(copy.path(), &small_store()).unwrap().required_level(), required(1, from));
    });
}

#[test]
fn an_upgrade_that_failed_at_first_is_reported_where_it_was_applied() {
    for_every_kind(|kind| {
        let mut chain = StoredChain::new(kind);
        let too_far = chain.tip.header().time.plus(61_500);
        let upgrade = fixture::transaction(chain.tip.network(), CAROL, 0, too_far, vec![chain.upgrade(1, 2)]);
        let other = chain.sign(CAROL, put("default", "key", "value"));
        let outcomes = chain.run(vec![upgrade.clone(), other.clone()]);
        assert_eq!(outcomes, [Outcome::Failed(Reason::ExpiryTooFar), NOT_PERMITTED]);
        assert_eq!(chain.run(vec![other.clone(), upgrade.clone()])[1], Outcome::Applied);
        chain.settle();

        let view = chain.store.view().unwrap();
        let found = [&upgrade, &other].map(|transaction| view.transaction(transaction.id()).unwrap().unwrap());
        let found = found.map(|found| (found.version.height.get(), found.version.position, found.result.outcome));
        assert_eq!(found, [(3, 1, Outcome::Applied), (2, 1, NOT_PERMITTED)]);
        let Ok(AssembledReceipt::Receipt(receipt)) = chain.store.receipt(upgrade.id(), ReceiptOptions::default())
        else {
            panic!("no receipt");
        };
        receipt.verify(&chain.blocks[0], &VerifyPolicy::default()).unwrap();
        assert_eq!(receipt.outcome, Outcome::Applied);
    });
}
