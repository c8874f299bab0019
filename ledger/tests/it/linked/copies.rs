//! Copies of a linked ledger: reopened stores, snapshots, exports and chain contexts.

use quipu_fixtures::linked::{Ledger, SPREAD, pay, swap};
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::recorded::ChainContext;
use quipu_ledger::shard::MoveKind::{Freeze, Receive};
use quipu_ledger::shard::{BucketSet, Ring};
use quipu_ledger::snapshot::StateSnapshot;
use quipu_ledger::store::Store;
use quipu_ledger::verify::{self, VerifyOptions};

use super::moves::Move;
use crate::fixture::put;
use crate::fixture::raw::verify_export;
use crate::generated::names::*;
use crate::policies::store_chain::{catch_up, copy_of, join_from, open};

/// Verifies the ledger's store and export, and copies the store as files and as a snapshot. Both copies must then execute
/// the blocks that `extend` appends to the ledger's results. `inspect` sees each copy after that.
pub fn assert_copies_continue(
    ledger: &mut Ledger,
    extend: impl FnOnce(&mut Ledger),
    inspect: impl Fn(&Ledger, &Store),
) {
    let source = ledger.store().clone();
    let genesis = ledger.chain.blocks[0].clone();
    let snapshot = StateSnapshot::take(&source).unwrap().unwrap();
    ledger.chain.finish();
    let copy = copy_of(ledger.store());
    let dir = tempfile::tempdir().unwrap();
    let audit = verify::audit_store(copy.path(), &genesis, VerifyOptions::default(), &mut |_| ()).unwrap();
    assert_eq!((audit.report.findings, audit.intents), (vec![], ledger.intent_records()));
    let report = verify_export(&ledger.chain.export(), &genesis);
    assert_eq!(report.unwrap().findings, []);

    let restored = join_from(&source, &genesis, dir.path(), &snapshot);

    extend(ledger);
    for store in [open(copy.path()), restored] {
        let executor = catch_up(&store, &ledger.chain.blocks);
        assert_eq!(executor.executed(), ledger.chain.results.last().unwrap().0);
        inspect(ledger, &store);
    }
}

#[test]
fn a_reopened_or_restored_store_keeps_enforcing_locks_and_shards() {
    let mut moving = Move::new(SPREAD);
    assert_eq!(moving.source.prepare(&swap(&moving.source, &moving.target)), Ok(()));
    moving.turns(&[Freeze, Receive]);
    let frozen = moving.put("key", "");
    let mut ledger = moving.source;
    let writes = [pay("late", "alice", "carol", 1), frozen, put(SPREAD, "plain", ""), put("default", "key", "")];
    let extend = |ledger: &mut Ledger| {
        let verdicts = ledger.run(writes.map(|write| (ALICE, vec![write])));
        assert_eq!(verdicts, [Err("locked"), Err("wrong_shard"), Err("not_routed"), Ok(())]);
    };
    assert_copies_continue(&mut ledger, extend, |ledger, store| {
        let record = store.view().unwrap().shard_record(&namespace(SPREAD), None).unwrap();
        assert_eq!(record, Some(ledger.shard_record(SPREAD)));
    });
}

#[test]
fn the_chain_context_has_links_and_shards_and_survives_its_encoding() {
    let mut ledger = Ledger::new(0);
    let shard =
        |space| GovernanceAction::Shard(namespace(space), Ring::new(vec![ledger.network()]), BucketSet::default());
    let actions = [
        (shard("cash"), false),
        (ledger.link_action(), false),
        (shard(SPREAD), true),
        (Ledger::founded(1).link_action(), true),
        (shard("notary"), true),
    ];
    let next = |before: Option<ChainContext>, block: &_| Some(ChainContext::after(before.as_ref(), block).unwrap());
    for (action, is_applied) in actions {
        assert_eq!(ledger.approve(action).is_ok(), is_applied);
        let context = ledger.chain.recorded().iter().fold(None, next).unwrap();
        let decoded = ChainContext::decode(&context.encode()).unwrap();
        assert_eq!((decoded.governance(), decoded.digest()), (&ledger.chain.governance, context.digest()));
        // The default state of links has no encoding of its own.
        assert!(ChainContext::decode(&[context.encode(), vec![0, 0]].concat()).is_err());
    }
}
