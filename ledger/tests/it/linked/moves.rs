//! Moving a bucket from one ledger to another.

use quipu_fixtures::linked::{
    Ledger, SPREAD, Verdict, carrying, decide, finish, intent, leg, next_move, shard, stored, take_turn,
};
use quipu_ledger::codec;
use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::intent::Decision;
use quipu_ledger::limits::{MAX_SHARDED_KEY_BYTES, MAX_SHARDED_VALUE_BYTES};
use quipu_ledger::operation::Operation;
use quipu_ledger::shard::MoveKind::{Close, Freeze, Receive, Ship};
use quipu_ledger::shard::{Batch, Bucket, MoveKind, MoveStep, Ring, stored_key};

use crate::fixture::put;
use crate::generated::names::*;
use crate::policies::spec::{assert_same_replay, has_python};

/// A source that serves every bucket, and a target for which the ring plans the bucket of `tag`.
pub struct Move {
    pub source: Ledger,
    pub target: Ledger,
    space: &'static str,
    tag: String,
}

impl Move {
    pub fn new(space: &'static str) -> Self {
        Self::between(Ledger::linked(), space)
    }

    pub fn between(mut ledgers: [Ledger; 2], space: &'static str) -> Self {
        let first = Ring::new(vec![ledgers[0].network()]);
        let next = first.with(ledgers[1].network());
        shard(&mut ledgers, space, &first, &next);
        let [source, target] = ledgers;
        let planned = next.buckets_of(target.network());
        let mut tags = (0..100).map(|number| format!("{{{number}}}"));
        let tag = tags.find(|tag| planned.contains(Bucket::of(tag.as_bytes()))).unwrap();
        Self { source, target, space, tag }
    }

    pub fn bucket(&self) -> Bucket {
        Bucket::of(self.tag.as_bytes())
    }

    /// A put into the bucket.
    pub fn put(&self, key: &str, value: &str) -> Operation {
        stored(self.space, &format!("{}{key}", self.tag), value)
    }

    fn write(&mut self, key: &str, value: &str) -> [Verdict; 2] {
        let put = self.put(key, value);
        [&mut self.source, &mut self.target].map(|ledger| ledger.send(ALICE, [put.clone()]))
    }

    fn next(&mut self, limit: usize) -> (MoveStep, Batch) {
        let buckets = [self.bucket()];
        next_move([&mut self.source, &mut self.target], self.space, &buckets, limit)
    }

    pub fn turn(&mut self) -> (MoveKind, Verdict) {
        let buckets = [self.bucket()];
        take_turn([&mut self.source, &mut self.target], self.space, &buckets)
    }

    #[track_caller]
    pub fn turns(&mut self, kinds: &[MoveKind]) {
        for kind in kinds {
            assert_eq!(self.turn(), (*kind, Ok(())));
        }
    }

    fn send(&mut self, step: &MoveStep, batch: &Batch) -> Verdict {
        let ledger = if step.kind == Receive { &mut self.target } else { &mut self.source };
        ledger.send(CAROL, carrying(ledger, step, batch))
    }

    fn ship(&mut self, step: &MoveStep, batch: &Batch) -> Verdict {
        let record = self.source.shard_record(self.space).after_ship(batch).unwrap();
        self.send(&MoveStep { record, ..step.clone() }, batch)
    }

    /// The values on the source and on the target.
    pub fn values(&self) -> [Vec<&[u8]>; 2] {
        [&self.source, &self.target]
            .map(|ledger| ledger.scan(self.space, b"").iter().map(|(_, value)| *value).collect())
    }
}

const NOT_SERVED: Verdict = Err("wrong_shard");

#[test]
fn a_bucket_is_served_by_at_most_one_ledger_and_no_step_can_be_replayed() {
    let mut moving = Move::new(SPREAD);
    for key in ["a", "b", "c"] {
        assert_eq!(moving.write(key, key), [Ok(()), NOT_SERVED]);
    }
    let mut steps = Vec::new();
    for kind in [Freeze, Receive, Ship, Receive, Ship, Receive, Ship, Receive, Close] {
        let (step, batch) = moving.next(2);
        assert_eq!((step.kind, moving.send(&step, &batch)), (kind, Ok(())));
        steps.push((step, batch));
        let on_target = if steps.len() >= 8 { Ok(()) } else { NOT_SERVED };
        assert_eq!(moving.write("a", "new"), [NOT_SERVED, on_target]);
        for (step, batch) in &steps {
            assert_eq!(moving.send(step, batch), Err("out_of_turn"), "{:?} after {kind:?}", step.kind);
        }
    }
    assert_eq!(moving.values(), [vec![], vec![&b"new"[..], b"b", b"c"]]);
    assert_eq!(moving.source.record(&Batch::key(&namespace(SPREAD))), None);

    // The bucket returns, and the old batches still cannot bring their values back.
    let ring = moving.source.ring(SPREAD).without(moving.target.network());
    for ledger in [&mut moving.source, &mut moving.target] {
        assert_eq!(ledger.approve(GovernanceAction::SetRing(namespace(SPREAD), ring.clone())), Ok(()));
    }
    std::mem::swap(&mut moving.source, &mut moving.target);
    moving.turns(&[Freeze, Receive, Ship, Receive, Ship, Receive, Ship, Receive, Close]);
    std::mem::swap(&mut moving.source, &mut moving.target);
    for (step, batch) in &steps {
        assert!(moving.send(step, batch).is_err(), "{:?}", step.kind);
    }
    assert_eq!(moving.values(), [vec![&b"new"[..], b"b", b"c"], vec![]]);
}

#[test]
fn a_move_needs_the_same_ring_on_both_ledgers_and_follows_it() {
    let mut moving = Move::new(SPREAD);
    let ring = moving.source.ring(SPREAD);
    let (mut step, batch) = moving.next(0);
    let staying = ring.buckets_of(moving.source.network()).iter().next().unwrap();
    step.record = moving.source.shard_record(SPREAD).after_freeze(step.peer, &[staying]).unwrap();
    assert_eq!(moving.send(&step, &batch), Err("not_planned"));
    let set_ring = GovernanceAction::SetRing(namespace(SPREAD), ring.without(moving.source.network()));
    assert_eq!(moving.source.approve(set_ring.clone()), Ok(()));
    assert_eq!(moving.turn(), (Freeze, Err("not_planned")));
    assert_eq!(moving.target.approve(set_ring), Ok(()));
    moving.turns(&[Freeze]);
}

#[test]
fn a_batch_has_the_current_values_and_waits_for_the_confirmation_of_the_last_one() {
    let mut moving = Move::new(SPREAD);
    assert_eq!([moving.write("a", "1")[0], moving.write("b", "2")[0]], [Ok(()); 2]);
    moving.turns(&[Freeze, Receive]);
    let (step, Batch(entries)) = moving.next(2);
    let [first, second] = [0, 1].map(|index| Batch(vec![entries[index].clone()]));
    let changed = Batch(vec![(entries[0].0.clone(), entries[1].1.clone())]);
    let invented = Batch(vec![(moving.put("c", "").key().to_vec().into(), entries[0].1.clone())]);
    assert_eq!(moving.ship(&step, &changed), Err("condition_failed"));
    assert_eq!(moving.ship(&step, &invented), Err("condition_failed"));
    assert_eq!(moving.ship(&step, &Batch::default()), Err("not_empty"));
    assert_eq!(moving.ship(&step, &first), Ok(()));
    assert_eq!(moving.ship(&step, &second), Err("out_of_turn"));

    let (step, _) = moving.next(2);
    for batch in [changed, second, Batch::default(), Batch(entries)] {
        assert_eq!(moving.send(&step, &batch), Err("out_of_turn"));
    }
    assert_eq!(moving.send(&step, &first), Ok(()));
}

#[test]
fn a_bucket_with_a_lock_is_not_emptied_even_if_the_key_is_absent() {
    for is_present in [false, true] {
        let mut moving = Move::new(SPREAD);
        if is_present {
            assert_eq!(moving.write("key", "old")[0], Ok(()));
        }
        let signed = intent(&moving.target, [leg(&moving.source, ALICE, [moving.put("key", "committed")])]);
        assert_eq!(moving.source.prepare(&signed), Ok(()));
        moving.turns(&[Freeze, Receive]);
        assert_eq!(moving.turn(), (Ship, Err(if is_present { "locked" } else { "not_empty" })));

        let early = moving.next(0);
        let Move { source, target, .. } = &mut moving;
        assert_eq!(target.step(&decide(&signed.intent, Decision::Commit, [source])), Ok(()));
        let commit = source.operations(&finish(&signed.intent, Decision::Commit, Some(target)));
        let block = [(CAROL, commit), (CAROL, carrying(source, &early.0, &early.1))];
        assert_eq!(source.run(block), [Ok(()), Err("not_empty")]);
        moving.turns(&[Ship, Receive, Ship, Receive, Close]);
        assert_eq!(moving.values(), [vec![], vec![b"committed"]]);
    }
}

#[test]
fn a_write_once_key_moves_and_stays_write_once() {
    let mut moving = Move::new("notary");
    assert_eq!(moving.write("deed", "first"), [Ok(()), NOT_SERVED]);
    assert_eq!(moving.write("deed", "second"), [Err("already_written"), NOT_SERVED]);
    moving.turns(&[Freeze, Receive, Ship, Receive, Ship, Receive, Close]);
    assert_eq!(moving.write("deed", "second"), [NOT_SERVED, Err("already_written")]);
    let namespace = namespace("notary");
    let key = stored_key(format!("{}deed", moving.tag).as_bytes());
    assert_eq!(moving.target.send(ALICE, [Operation::Delete { namespace, key }]), Err("read_only"));
    assert_eq!(moving.values(), [vec![], vec![b"first"]]);
}

#[test]
fn the_largest_key_with_the_largest_value_can_be_moved() {
    let mut moving = Move::new(SPREAD);
    let key = "k".repeat(MAX_SHARDED_KEY_BYTES - moving.tag.len());
    let value = "v".repeat(MAX_SHARDED_VALUE_BYTES);
    assert_eq!(moving.write(&key, &value)[0], Ok(()));
    moving.turns(&[Freeze, Receive, Ship, Receive, Ship, Receive, Close]);
    assert!(moving.values() == [vec![], vec![value.as_bytes()]]);
}

/// The target's transaction can be larger than the source's, because it has another proof. Without a limit below that
/// of a transaction, a member could ship a batch that can never be received, and its buckets would stay frozen.
#[test]
fn a_batch_leaves_room_for_the_transaction_that_receives_it() {
    let mut moving = Move::new(SPREAD);
    let others = (0..500).map(|number| put("default", &number.to_string(), ""));
    assert_eq!(moving.source.send(ALICE, Vec::from_iter(others)), Ok(()));
    for (key, bytes) in [("a", MAX_SHARDED_VALUE_BYTES), ("b", 120 * 1024)] {
        assert_eq!(moving.write(key, &"v".repeat(bytes))[0], Ok(()));
    }
    moving.turns(&[Freeze, Receive]);
    assert_eq!(moving.turn(), (Ship, Err("malformed")));
    let sizes = [Ship, Receive].map(|kind| {
        let (step, batch) = moving.next(1);
        assert_eq!((step.kind, moving.send(&step, &batch)), (kind, Ok(())));
        codec::encode(&carrying(&moving.source, &step, &batch)).len()
    });
    assert!(sizes[0] < sizes[1], "{sizes:?}");
    if has_python() {
        assert_same_replay(&[&moving.source.chain, &moving.target.chain]);
    }
}
