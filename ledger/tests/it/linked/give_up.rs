//! The request with which a shard gives up buckets, and the steps that delete their keys.

use quipu_fixtures::linked::{
    Ledger, SPREAD, decide, discard, finish, giving_up, intent, leg, rule, set_rules, stored,
};
use quipu_ledger::governance::{GovernanceAction, Level, SYSTEM_NAMESPACE};
use quipu_ledger::intent::Decision;
use quipu_ledger::limits::MAX_DISCARD_BUCKETS;
use quipu_ledger::operation::Operation;
use quipu_ledger::shard::MoveKind::{Close, Freeze, Receive, Ship};
use quipu_ledger::shard::{Batch, Bucket, BucketSet, DiscardStep, GiveUp};

use super::moves::Move;
use crate::generated::names::*;
use crate::policies::spec::{assert_same_replay, has_python};

/// A source of level 6 with the keys `a`, `b` and `c` in the bucket that is to move.
fn with_keys(space: &'static str) -> Move {
    let mut moving = Move::new(space);
    moving.source.upgrade(Level::APPLICATIONS);
    let puts = ["a", "b", "c"].map(|key| moving.put(key, "stale"));
    assert_eq!(moving.source.send(ALICE, puts), Ok(()));
    moving
}

fn action(request: GiveUp) -> GovernanceAction {
    GovernanceAction::GiveUp(Box::new(request))
}

/// The delete of the key that `put` writes.
fn undo(put: &Operation) -> Operation {
    let namespace = put.namespace().clone();
    let key = put.key().to_vec();
    Operation::Delete { namespace, key }
}

fn assert_python_agrees(ledger: &Ledger) {
    if has_python() {
        assert_same_replay(&[&ledger.chain]);
    }
}

#[test]
fn level_5_refuses_the_request_and_the_step_as_it_does_unknown_bytes() {
    let mut ledger = Move::new(SPREAD).source;
    let buckets = [Bucket::of(b"key")];
    ledger.upgrade(Level(5));
    let request = ledger.request(0, action(giving_up(&ledger, SPREAD, &buckets)));
    for operations in [request, discard(&ledger, SPREAD, &buckets, &[])] {
        let mut unknown = operations.clone();
        unknown[0] = put_bytes(SYSTEM_NAMESPACE, operations[0].key(), b"\xff");
        let verdicts = ledger.run([(ALICE, operations), (ALICE, unknown)]);
        let outcomes = &ledger.chain.results.last().unwrap().1;
        assert!(verdicts[0].is_err());
        assert_eq!((verdicts[0], outcomes[0]), (verdicts[1], outcomes[1]));
    }
    assert_python_agrees(&ledger);
}

#[test]
fn a_request_names_the_record_ends_its_move_and_lowers_no_counter() {
    let mut moving = with_keys(SPREAD);
    moving.turns(&[Freeze, Receive, Ship]);
    let frozen = moving.bucket();
    let peer = moving.target.network();
    let last = undo(&moving.put("c", ""));
    let ledger = &mut moving.source;
    let served = Bucket::of(b"served");
    assert_eq!(ledger.approve(action(giving_up(ledger, SPREAD, &[served]))), Err("malformed"));
    let mut request = giving_up(ledger, SPREAD, &[frozen]);
    request.sent = 9;
    request.received = vec![(peer, 4)];
    assert_eq!(ledger.approve(action(request)), Ok(()));
    let after = ledger.shard_record(SPREAD);
    assert_eq!((after.sent, after.received_from(peer), after.outgoing), (9, 4, None));
    assert_eq!(ledger.record(&Batch::key(&namespace(SPREAD))), None);

    // The next request waits for the block after the last step.
    let next = giving_up(ledger, SPREAD, &[served]);
    let early = ledger.request(0, action(next.clone()));
    for step in
        [[discard(ledger, SPREAD, &[], &[frozen]), vec![last]].concat(), discard(ledger, SPREAD, &[frozen], &[])]
    {
        assert_eq!(ledger.run([(BOB, step), (CAROL, early.clone())]), [Ok(()), Err("out_of_turn")]);
    }
    let mut changed = |change: &dyn Fn(&mut GiveUp)| {
        let mut request = next.clone();
        change(&mut request);
        ledger.approve(action(request))
    };
    assert_eq!(changed(&|it| it.before.sent = 8), Err("out_of_turn"));
    assert_eq!(changed(&|it| it.namespace = namespace("default")), Err("out_of_turn"));
    assert_eq!(changed(&|it| it.buckets = BucketSet::default()), Err("malformed"));
    assert_eq!(changed(&|it| it.buckets.set(frozen, true)), Err("malformed"));
    assert_eq!(changed(&|it| it.sent = 8), Err("malformed"));
    assert_eq!(changed(&|it| it.received.clear()), Err("malformed"));
    assert_eq!(changed(&|it| it.received[0].1 = 3), Err("malformed"));
    assert_eq!(changed(&|it| it.received.push((peer, 5))), Err("malformed"));

    // A key that is written just before the request must not outlive a step just after it.
    let put = vec![stored(SPREAD, "served", "")];
    let mut second = giving_up(ledger, SPREAD, &[Bucket::of(b"other")]);
    second.before.serving.set(served, false);
    let block = [put.clone(), early, put, discard(ledger, SPREAD, &[served], &[]), ledger.request(1, action(second))];
    assert_eq!(
        ledger.run(block.map(|operations| (ALICE, operations))),
        [Ok(()), Ok(()), Err("wrong_shard"), Err("out_of_turn"), Err("out_of_turn")]
    );
    assert_python_agrees(ledger);
}

#[test]
fn a_step_deletes_only_keys_of_given_up_buckets_past_the_policy_and_the_rules_and_moves_wait_for_the_last() {
    const SPACE: &str = "notary";
    let mut moving = with_keys(SPACE);
    let live = moving.bucket();
    let live_key = undo(&moving.put("a", ""));
    let put = stored(SPACE, "stale", "");
    let [stale, empty] = [b"stale", b"empty"].map(|key| Bucket::of(key));
    let ledger = &mut moving.source;
    let delete = undo(&put);
    assert_eq!(ledger.send(ALICE, [put.clone()]), Ok(()));
    assert_eq!(ledger.approve(set_rules(SPACE, [rule("never", "false")])), Ok(()));
    let step = [discard(ledger, SPACE, &[], &[stale]), vec![delete.clone()]].concat();
    assert_eq!(ledger.send(BOB, step), Err("out_of_turn"));
    assert_eq!(ledger.approve(action(giving_up(ledger, SPACE, &[stale, empty]))), Ok(()));
    assert_eq!(moving.turn(), (Freeze, Err("out_of_turn")));

    let ledger = &mut moving.source;
    let both = [stale, empty];
    let mut send = |done: &[Bucket], rest: &[Bucket], then: Option<&Operation>| {
        let mut operations = discard(ledger, SPACE, done, rest);
        operations.extend(then.cloned());
        ledger.send(BOB, operations)
    };
    let misplaced = undo(&put_bytes(SPACE, &[&stale.prefix()[..], b"empty"].concat(), b""));
    for operation in [&live_key, &put, &misplaced, &undo(&stored(SPREAD, "stale", ""))] {
        assert_eq!(send(&[], &both, Some(operation)), Err("malformed"));
    }
    let too_many = Vec::from_iter(Bucket::all().take(MAX_DISCARD_BUCKETS + 1));
    assert_eq!(send(&too_many, &[], None), Err("malformed"));
    assert_eq!(send(&[empty, empty], &[stale], None), Err("malformed"));
    assert_eq!(send(&[stale], &[empty], Some(&delete)), Err("malformed"));
    assert_eq!(send(&[], &[stale, empty, live], Some(&live_key)), Err("out_of_turn"));
    assert_eq!(send(&[], &[empty], None), Err("out_of_turn"));
    assert_eq!(send(&[empty], &both, None), Err("out_of_turn"));
    assert_eq!(send(&[stale], &[empty], None), Err("not_empty"));
    assert_eq!(send(&[empty], &[stale], Some(&delete)), Ok(()));
    assert_eq!(send(&[stale], &[], None), Ok(()));
    assert_eq!(send(&[stale], &[], None), Err("out_of_turn"));
    assert_eq!(ledger.record(&DiscardStep::key(&namespace(SPACE))), None);
    moving.turns(&[Freeze, Receive, Ship, Receive, Ship, Receive, Ship, Receive, Close]);
    assert_eq!(moving.values().map(|values| values.len()), [0, 3]);
    assert_python_agrees(&moving.source);
}

#[test]
fn a_bucket_is_not_done_while_an_intent_can_still_put_a_key_there() {
    let Move { source, target, .. } = &mut with_keys(SPREAD);
    let put = stored(SPREAD, "key", "late");
    let buckets = [Bucket::of(b"key")];
    let signed = intent(target, [leg(source, ALICE, [put.clone()])]);
    assert_eq!(source.prepare(&signed), Ok(()));
    assert_eq!(source.approve(action(giving_up(source, SPREAD, &buckets))), Ok(()));
    assert_eq!(target.step(&decide(&signed.intent, Decision::Commit, [source])), Ok(()));
    let commit = source.operations(&finish(&signed.intent, Decision::Commit, Some(target)));
    let delete = [discard(source, SPREAD, &[], &buckets), vec![undo(&put)]].concat();
    let done = discard(source, SPREAD, &buckets, &[]);
    for first in [&delete, &commit, &delete] {
        assert_eq!(source.run([(BOB, first.clone()), (BOB, done.clone())]), [Ok(()), Err("not_empty")]);
    }
    assert_eq!(source.send(BOB, done), Ok(()));
    assert_eq!(source.value(SPREAD, put.key()), None);
    assert_python_agrees(source);
}
