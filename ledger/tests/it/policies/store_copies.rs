//! Copies of an upgraded chain: snapshots, backups, exports and imports, and their verification.

use std::os::unix::fs::PermissionsExt;

use quipu_crypto::id::{Height, Term};
use quipu_crypto::lthash::LtHash;
use quipu_ledger::backup::STORE_DIR;
use quipu_ledger::governance::{Level, system_namespace};
use quipu_ledger::operation::{Operation, Version};
use quipu_ledger::policy::{Detail, Policy};
use quipu_ledger::proof::StateQuery;
use quipu_ledger::result::{self, Outcome, TransactionResult};
use quipu_ledger::snapshot::{InvalidSyncData, RestoreOutcome, SnapshotDownload, StateSnapshot};
use quipu_ledger::state::{StateKey, StoredRef};
use quipu_ledger::store::schema::{self, Family, ResultsRecord, height_key};
use quipu_ledger::store::{ExecutionPool, Executor, LogChange, Store, StoreError};
use quipu_ledger::verify::Level::{Bodies, Headers, Replay};
use quipu_ledger::verify::{self, VerifyOptions};
use quipu_ledger::{codec, transfer};
use tempfile::TempDir;

use super::chain::{ALICE, CAROL, namespace};
use super::store_chain::*;
use crate::fixture::raw::{Raw, verify_export};
use crate::fixture::{self, by, delete, put, small_store};
use crate::generated::chain::UNKNOWN_LEVEL;
use crate::generated::names::{balance_key, version_at};

/// A copy of `store` with changed records.
fn changed(store: &Store, change: impl FnOnce(&Raw) -> &Raw) -> TempDir {
    let raw = Raw::of(copy_of(store).path());
    change(&raw);
    raw.into_dir()
}

/// Writes the state record that `upgrade` would leave if it were applied at `height`.
fn put_upgrade<'r>(raw: &'r Raw, upgrade: &Operation, height: Height) -> &'r Raw {
    let Operation::Put { key, value, .. } = upgrade else {
        panic!("an upgrade is a put");
    };
    let version = Version { height, position: 0 };
    let stored = schema::encode_state_value(StoredRef { version, value });
    raw.put(Family::State, StateKey::new(&system_namespace(), key).as_bytes(), &stored)
}

/// A bank whose last transactions are a payment of 10 and an overdraft. Also returns the overdraft's version.
fn bank_with_overdraft(kind: Kind) -> (StoredChain, Version) {
    let mut chain = StoredChain::bank(kind);
    let block = vec![chain.pay(10), chain.pay(91)];
    chain.run(block);
    let height = chain.height();
    (chain, Version { height, position: 1 })
}

#[test]
fn an_import_has_the_same_records_and_verifies() {
    for_every_kind(|kind| {
        let (mut chain, _) = bank_with_overdraft(kind);
        chain.settle();
        let dir = tempfile::tempdir().unwrap();
        let genesis = &chain.blocks[0];
        let export = chain.export();
        let options = VerifyOptions::default;
        let report = transfer::import((export.as_slice(), 0), genesis, dir.path(), options(), &mut |_| ());
        assert_eq!(report.unwrap().findings, []);
        let report = verify::run_backup(dir.path(), genesis, options(), &mut |_| ()).unwrap();
        assert_eq!((report.findings, report.unchecked), (vec![], vec![]));

        let data = dir.path().join(STORE_DIR);
        for level in [Headers, Bodies] {
            assert_eq!(chain.verify(&data, level).unwrap().findings, []);
        }
        let imported = open(&data);
        assert_eq!((meta_record(&imported, "level"), format_of(&imported)), (Some(vec![1, 1, 2]), 6));
        for family in [Family::State, Family::History, Family::Transactions] {
            assert_eq!(records(&imported, family), records(&chain.store, family));
        }
    });
}

#[test]
fn a_replay_sees_its_unflushed_keys_when_it_sets_a_policy() {
    for_every_kind(|kind| {
        let scratch = tempfile::tempdir().unwrap();
        std::fs::set_permissions(scratch.path(), PermissionsExt::from_mode(0o700)).unwrap();
        let verify_resuming = |chain: &StoredChain| {
            let options = VerifyOptions { scratch: Some(scratch.path().to_owned()), ..VerifyOptions::default() };
            let report = verify::run(copy_of(&chain.store).path(), &chain.blocks[0], options, &mut |_| ()).unwrap();
            assert_eq!(report.findings, []);
            report.resumed
        };
        let mut chain = StoredChain::new(kind);
        chain.apply(CAROL, chain.upgrade(1, 2));
        chain.list(&["emptied", "filled", "kept"]);
        chain.apply(ALICE, put("kept", "key", "value"));
        let flushed = chain.apply(ALICE, put("emptied", "key", "value"));
        verify_resuming(&chain);

        chain.apply(ALICE, delete("emptied", "key"));
        chain.apply(ALICE, put("filled", "key", "value"));
        chain.list(&["default"]);
        for space in ["filled", "kept"] {
            chain.send(CAROL, chain.set_policy(0, space, Policy::WriteOnce));
            assert_eq!(chain.executor().details(), [(0, Detail::NamespaceInUse)]);
        }
        chain.apply(CAROL, chain.set_policy(0, "emptied", Policy::WriteOnce));
        chain.settle();
        assert_eq!(verify_resuming(&chain), flushed);
    });
}

#[test]
fn a_wrong_detail_computed_value_or_level_is_found() {
    for_every_kind(|kind| {
        let (mut chain, overdraft) = bank_with_overdraft(kind);
        chain.settle();
        let balance = StateKey::new(&namespace("cash.balance"), &balance_key("bob"));
        let history_key = schema::history_key(&balance, version_at(overdraft.height.get(), 0));
        let copy = changed(&chain.store, |raw| {
            raw.put(Family::History, &history_key, &[0, 0, 3, 22, 0, 0])
                .put(Family::Transactions, &schema::detail_key(overdraft), b"not_owner")
                .delete(Family::Meta, b"level")
                .put(Family::Meta, b"format", &5_u32.to_be_bytes())
                .put(Family::Meta, b"computed_from", &height_key(Height(1)))
        });
        let findings = Vec::from_iter(chain.findings(copy.path()).iter().map(ToString::to_string));
        let expected = [
            format!("{balance}: its history entry"),
            format!("block {}: the detail of its transaction 1 differs", overdraft.height),
            "meta/level: the record is missing".to_owned(),
            "meta/format: ".to_owned(),
            "meta/computed_from: ".to_owned(),
        ];
        assert_eq!(findings.len(), expected.len(), "{findings:#?}");
        for (finding, start) in findings.iter().zip(expected) {
            assert!(finding.starts_with(&start), "{finding}");
        }
    });
}

#[test]
fn verification_stops_at_a_valid_upgrade_that_it_does_not_implement() {
    for_every_kind(|kind| {
        let mut chain = StoredChain::new(kind);
        chain.send(CAROL, chain.upgrade(UNKNOWN_LEVEL, 1));
        let claimed = changed(&chain.store, |raw| raw.put(Family::Meta, b"level", &[1, UNKNOWN_LEVEL as u8, 2]));
        let findings = chain.verify(claimed.path(), Headers).unwrap().findings;
        assert_eq!(findings[0].key(), Some("meta/level"), "the copy's word does not count");

        let transaction = chain.sign(CAROL, chain.upgrade(UNKNOWN_LEVEL, 2));
        chain.append(chain.next_block(vec![transaction]));
        let copy = copy_of(&chain.store);
        let results = [
            chain.verify(copy.path(), Headers),
            chain.verify(copy.path(), Bodies),
            chain.verify(copy.path(), Replay),
            verify_export(&chain.export(), &chain.blocks[0]),
        ];
        for error in results.map(Result::unwrap_err) {
            assert!(error.is_upgrade_needed() && error.to_string().starts_with("upgrade needed: block 3 "), "{error}");
        }
    });
}

#[test]
fn a_store_from_a_snapshot_does_not_know_earlier_computed_records() {
    for_every_kind(|kind| {
        let (mut chain, overdraft) = bank_with_overdraft(kind);
        let source = chain.store.clone();
        let from = overdraft.height.next();
        let snapshot = StateSnapshot::take(&source).unwrap().unwrap();
        let block = vec![chain.pay(1), chain.pay(91)];
        chain.run(block);
        let block = vec![chain.pay(2)];
        chain.run(block);
        chain.settle();
        let dir = tempfile::tempdir().unwrap();
        let store = chain.join(dir.path(), &snapshot);
        assert_eq!((store.gap(), store.required_level(), format_of(&store)), (None, source.required_level(), 6));
        assert_eq!(meta_record(&store, "computed_from"), Some(height_key(from).to_vec()));

        let view = store.view().unwrap();
        let balances = namespace("cash.balance");
        let alice = balance_key("alice");
        assert_eq!(view.governance(), source.view().unwrap().governance());
        let is_unknown = |error: StoreError| matches!(error, StoreError::NotHere { from: known, .. } if known == from);
        let scan = |height| store.scan_history(&balances, &[], None, height, 100, usize::MAX);
        assert!(is_unknown(view.detail(overdraft).unwrap_err()));
        assert!(is_unknown(view.get_at(&balances, &alice, overdraft.height).unwrap_err()));
        let system = system_namespace();
        let history = |space, key: &[u8], after| view.history(space, key, after, 100, usize::MAX);
        assert!(is_unknown(history(&balances, &alice, None).unwrap_err()));
        assert!(is_unknown(history(&system, b"policy/cash", None).unwrap_err()));
        assert!(is_unknown(scan(overdraft.height).unwrap_err()));
        if kind.1 {
            let query = StateQuery::Key(StateKey::new(&balances, &alice));
            assert!(is_unknown(store.prove_state(query, overdraft.height.previous(), None, 1).unwrap_err()));
        }

        let detail = view.detail(version_at(from.get(), 1));
        assert_eq!(detail, Ok(Some(Detail::InsufficientFunds)));
        let amount = |key: &[u8], height| available(&view.get_at(&balances, key, height).unwrap().unwrap().value);
        assert_eq!((amount(&alice, from), amount(&balance_key("carol"), overdraft.height)), (89, -100));
        assert_eq!(view.get_at(&balances, &alice, Height(2)), Ok(None), "before the policy");
        assert_eq!(scan(from), source.scan_history(&balances, &[], None, from, 100, usize::MAX));
        let after = Some(version_at(overdraft.height.get(), u32::MAX));
        assert_eq!(history(&balances, &alice, after).unwrap().items.len(), 2);

        // A node that catches up by snapshot keeps the computed records that it had before.
        let marked = changed(&source, |raw| raw.put(Family::Meta, b"computed_from", &height_key(from)));
        for copy in [copy_of(&store), marked] {
            let report = chain.verify(copy.path(), Replay).unwrap();
            assert_eq!((report.findings, report.unchecked.len()), (vec![], 1));
        }
    });
}

#[test]
fn a_store_from_a_snapshot_before_the_upgrade_records_it_and_knows_everything() {
    for_every_kind(|kind| {
        let mut chain = StoredChain::new(kind);
        chain.apply(ALICE, put("default", "key", "value"));
        let source = chain.store.clone();
        let snapshot = StateSnapshot::take(&source).unwrap().unwrap();
        chain.apply(CAROL, chain.upgrade(1, 2));
        chain.settle();
        let dir = tempfile::tempdir().unwrap();
        let store = chain.join(dir.path(), &snapshot);
        assert_eq!(store.required_level().map(|required| required.level), Some(Level::POLICIES));
        assert_eq!((format_of(&store), meta_record(&store, "computed_from")), (6, None));
    });
}

/// Restores the snapshot of `copy`. Returns what its sender is blamed for, or `None` for "upgrade needed".
fn blame(chain: &StoredChain, copy: &TempDir) -> Option<InvalidSyncData> {
    let peer = open(copy.path());
    let dir = tempfile::tempdir().unwrap();
    let snapshot = StateSnapshot::take(&peer).unwrap().unwrap();
    match chain.restore(dir.path(), &snapshot).1 {
        Ok(RestoreOutcome::Deceived(_, _, data)) => Some(data),
        Ok(RestoreOutcome::Whole(_)) => panic!("the snapshot was accepted"),
        Err(error) => {
            assert!(error.is_upgrade_needed(), "{error}");
            None
        }
    }
}

/// A copy whose records claim that `upgrade`, to an unknown level, was in the block at `height`, which it has pruned.
fn pruned_with_claim(chain: &StoredChain, upgrade: &Operation, height: Height) -> TempDir {
    changed(&chain.store, |raw| {
        put_upgrade(raw, upgrade, height)
            .delete(Family::Bodies, &height_key(height))
            .put(Family::Meta, b"pruned", &height_key(height.next()))
            .put(Family::Meta, b"level", &[1, UNKNOWN_LEVEL as u8, height.get().try_into().unwrap()])
            .put(Family::Meta, b"format", &6_u32.to_be_bytes())
    })
}

#[test]
fn a_planted_upgrade_does_not_give_upgrade_needed() {
    for_every_kind(|kind| {
        let mut chain = StoredChain::new(kind);
        let old = chain.apply(ALICE, put("default", "key", "old"));
        // This takes the block out of the replay window, so it is not downloaded.
        (0..150).for_each(|_| chain.settle());
        let height = chain.apply(ALICE, put("default", "key", "value"));
        // No header commits to the snapshot's own height, so only execution can check its state.
        chain.run(Vec::new());
        chain.settle();
        for (approvers, at, expected) in [
            (1, height, InvalidSyncData::State(height)),
            (2, height, InvalidSyncData::State(height)),
            (2, old, InvalidSyncData::Block { height: old }),
        ] {
            let copy = changed(&chain.store, |raw| put_upgrade(raw, &chain.upgrade(UNKNOWN_LEVEL, approvers), at));
            assert_eq!(blame(&chain, &copy), Some(expected));
        }

        // A genuine copy of the old block disproves the claim, and another block does not.
        let copy = changed(&chain.store, |raw| put_upgrade(raw, &chain.upgrade(UNKNOWN_LEVEL, 2), old));
        let peer = open(copy.path());
        for (offered, expected) in [
            (vec![height], InvalidSyncData::Block { height: old }),
            (vec![height, old], InvalidSyncData::State(height)),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let (own, download) = chain.download(dir.path(), &StateSnapshot::take(&peer).unwrap().unwrap());
            let fetch_block = &mut |wanted| {
                assert_eq!(wanted, old);
                let copies = offered.iter().map(|at| chain.store.backfill_blocks(*at, *at, 1).unwrap());
                copies.flatten().collect()
            };
            let outcome = download.assemble_with(&own, &small_store(), ExecutionPool::none(), fetch_block);
            assert!(matches!(outcome, Ok(RestoreOutcome::Deceived(_, _, data)) if data == expected));
        }
    });
}

#[test]
fn a_planted_upgrade_in_a_pruned_copy_is_a_finding() {
    for_every_kind(|kind| {
        let mut chain = StoredChain::new(kind);
        let height = chain.apply(ALICE, put("default", "key", "value"));
        chain.settle();
        let pruned = pruned_with_claim(&chain, &chain.upgrade(UNKNOWN_LEVEL, 2), height);
        assert_ne!(chain.findings(pruned.path()), []);
        let report = chain.verify(pruned.path(), Headers).unwrap();
        let claim = format!("protocol level {UNKNOWN_LEVEL}");
        assert!(report.unchecked.iter().any(|note| note.contains(&claim)));
    });
}

#[test]
fn an_upgrade_in_a_certified_state_gives_upgrade_needed() {
    let mut chain = StoredChain::new((2, false));
    let height = chain.apply(ALICE, put("default", "key", "value"));
    chain.run(Vec::new());
    let upgrade = chain.upgrade(UNKNOWN_LEVEL, 2);
    let Operation::Put { namespace, key, value } = &upgrade else {
        panic!("an upgrade is a put");
    };
    let lthash = meta_record(&chain.store, "lattice").unwrap();
    let mut lthash = LtHash::from_bytes(&lthash.try_into().unwrap());
    let version = Version { height, position: 0 };
    let digesting = chain.tip.header().digesting();
    lthash.add_element(&digesting.element(&StateKey::new(namespace, key), StoredRef { version, value }));
    let mut executed = chain.executor().executed();
    executed.state_digest = lthash.digest();
    chain.settle_on(executed);

    let copy = changed(&chain.store, |raw| put_upgrade(raw, &upgrade, height));
    assert_eq!(blame(&chain, &copy), None);
    let pruned = pruned_with_claim(&chain, &upgrade, height);
    for level in [Headers, Bodies] {
        assert!(chain.verify(pruned.path(), level).unwrap_err().is_upgrade_needed());
    }
}

#[test]
fn an_upgrade_in_a_downloaded_block_gives_upgrade_needed() {
    let mut chain = StoredChain::new((2, false));
    let upgrade = chain.upgrade(UNKNOWN_LEVEL, 2);
    let transaction = chain.sign(CAROL, upgrade.clone());
    let id = transaction.id();
    let outcome = Outcome::Applied;
    let mut executed = chain.executor().executed();
    chain.append(chain.next_block(vec![transaction]));
    // What a later program would store and certify. No execution by this one gives the certified state.
    let height = chain.height();
    let raw = Raw::of(copy_of(&chain.store).path());
    let mut record = |results: &[TransactionResult]| {
        executed.height = executed.height.next();
        executed.results_chain = result::results_chain(&executed.results_chain, results);
        let outcomes = results.iter().map(|result| result.outcome).collect();
        let key = height_key(executed.height);
        let record = ResultsRecord { executed, outcomes };
        raw.put(Family::Results, &key, &codec::encode(&record));
        executed
    };
    record(&[TransactionResult { id, outcome }]);
    let executed = record(&[]);
    record(&[]);
    put_upgrade(&raw, &upgrade, height).delete(Family::Meta, b"level");
    let dir = raw.into_dir();
    chain.store = open(dir.path());
    chain.append(chain.next_block(Vec::new()));
    let block = fixture::next_executed(&chain.tip, executed, fixture::transactions_of(Vec::new()));
    chain.append(block);
    let certificate = fixture::certificate(chain.tip.header(), Term(1), &by(&[0, 1]));
    chain.store.write_log(&[LogChange::Certify(certificate)], false).unwrap();
    let copy = changed(&chain.store, |raw| raw.put(Family::Meta, b"executed", &codec::encode(&executed)));
    assert_eq!(blame(&chain, &copy), None);
}

#[test]
fn the_level_outlasts_the_pruning_of_its_block_but_not_a_corrupt_tail() {
    for_every_kind(|kind| {
        let mut chain = StoredChain::new(kind);
        let upgrade = chain.sign(CAROL, chain.upgrade(1, 2));
        chain.append(chain.next_block(vec![upgrade]));
        let block = chain.blocks[2].clone();
        let key = height_key(Height(2));
        let torn = changed(&chain.store, |raw| raw.put(Family::Headers, &key, b"torn"));
        let store = open(torn.path());
        assert_eq!((store.required_level(), meta_record(&store, "level")), (None, None));

        chain.executor().execute(&block).unwrap();
        chain.settle();
        let pruned = changed(&chain.store, |raw| {
            raw.delete(Family::Bodies, &key).put(Family::Meta, b"pruned", &height_key(Height(3)))
        });
        let report = chain.verify(pruned.path(), Replay).unwrap();
        assert_eq!((report.findings, report.partial), (vec![], true));
    });
}

/// Changes the membership. Returns the height of a membership block that is no longer in force.
fn outdated_membership(chain: &mut StoredChain) -> Height {
    let joint = chain.height().next();
    chain.list(&["default"]);
    joint
}

#[test]
fn an_unapproved_upgrade_reads_no_old_membership_block() {
    let mut chain = StoredChain::new((2, false));
    let old = outdated_membership(&mut chain);
    let copy = changed(&chain.store, |raw| raw.put(Family::Bodies, &height_key(old), b"damaged"));
    let store = open(copy.path());
    let transaction = chain.sign(CAROL, chain.upgrade(1, 1));
    let block = chain.next_block(vec![transaction]);
    store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
    Executor::open(&store).unwrap().execute(&block).unwrap();
}

#[test]
fn an_interrupted_restore_does_not_keep_the_level_of_an_unverified_state() {
    let mut chain = StoredChain::new((2, false));
    let height = chain.apply(ALICE, put("default", "key", "value"));
    chain.run(Vec::new());
    chain.settle();
    let copy = changed(&chain.store, |raw| put_upgrade(raw, &chain.upgrade(1, 2), height));
    let peer = open(copy.path());
    let dir = tempfile::tempdir().unwrap();
    let (own, download) = chain.download(dir.path(), &StateSnapshot::take(&peer).unwrap().unwrap());
    drop(download);

    // A damaged block stops the restore after the state is loaded, and before it is verified.
    let staging = dir.path().join("staging");
    let staged = dir.path().join("staging/store");
    let raw = Raw::of(&staged);
    raw.put(Family::Bodies, &height_key(height.next()), b"damaged");
    let damaged = raw.into_dir();
    std::fs::remove_dir_all(&staged).unwrap();
    std::fs::rename(damaged.path(), &staged).unwrap();
    let download = SnapshotDownload::open(&staging, &own, &small_store()).unwrap();
    assert!(download.assemble(&own, &small_store(), ExecutionPool::none()).is_err());
    let store = open(&staged);
    assert_eq!(store.view().unwrap().height(), height);
    assert_eq!((store.required_level(), format_of(&store)), (None, 5));
}

#[test]
fn only_a_computed_key_of_an_upgraded_store_has_a_value_in_its_history() {
    for mut chain in [StoredChain::new((2, false)), StoredChain::bank((2, false))] {
        chain.list(&["default", "other.balance"]);
        for space in ["default", "other.balance"] {
            let height = chain.apply(ALICE, put(space, "key", "value"));
            let space = namespace(space);
            let key = schema::history_key(&StateKey::new(&space, b"key"), Version { height, position: 0 });
            let copy = changed(&chain.store, |raw| raw.put(Family::History, &key, &[0, 0, 0]));
            let store = open(copy.path());
            let read = store.view().unwrap().history(&space, b"key", None, 10, usize::MAX);
            assert!(matches!(read, Err(StoreError::DamagedRecord { .. })), "{read:?}");
        }
    }
}

#[test]
fn a_false_commitment_is_found_although_an_unimplemented_upgrade_follows() {
    for is_in_upgrade_block in [false, true] {
        let mut chain = StoredChain::new((2, false));
        let before = chain.executor().executed();
        chain.apply(ALICE, put("default", "key", "value"));
        let mut executed = chain.executor().executed();
        executed.state_digest = before.state_digest;
        let false_at = chain.height().next();
        if !is_in_upgrade_block {
            chain.settle_on(executed);
        }
        let body = fixture::transactions_of(vec![chain.sign(CAROL, chain.upgrade(UNKNOWN_LEVEL, 2))]);
        chain.append(fixture::next_executed(&chain.tip, executed, body));

        let of_export = verify_export(&chain.export(), &chain.blocks[0]);
        for findings in [chain.findings(copy_of(&chain.store).path()), of_export.unwrap().findings] {
            let heights = Vec::from_iter(findings.iter().map(verify::AuditFinding::height));
            assert_eq!(heights, [Some(false_at)], "{findings:?}");
        }
    }
}

#[test]
fn an_upgraded_store_starts_with_a_damaged_old_membership_block() {
    let mut chain = StoredChain::new((2, false));
    let old = outdated_membership(&mut chain);
    chain.apply(CAROL, chain.upgrade(1, 2));
    let copy = changed(&chain.store, |raw| raw.put(Family::Bodies, &height_key(old), b"damaged"));
    let store = open(copy.path());
    let mut executor = Executor::open(&store).unwrap();
    chain.apply(CAROL, chain.set_policy(0, "cash", Policy::Assets));
    let block = chain.blocks.last().unwrap();
    store.write_log(&[LogChange::Append(block.clone())], false).unwrap();
    assert_eq!(executor.execute(block).unwrap().executed, chain.executor().executed());
    // Any member can ask for this, so it must not read every membership block either.
    let governance = store.view().unwrap().governance().unwrap();
    assert_eq!(governance.policy(&namespace("cash")), Some(Policy::Assets));
}
