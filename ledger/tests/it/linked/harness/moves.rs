//! Sharded namespaces on test ledgers, and the steps of an honest mover.

use quipu_ledger::governance::GovernanceAction;
use quipu_ledger::operation::Operation;
use quipu_ledger::shard::{Batch, Bucket, MoveKind, MoveStep, Ring, ShardRecord, Stage};
use quipu_ledger::step::Step;

use super::{Ledger, Verdict};
use crate::generated::names::{CAROL, namespace};

/// Shards `space` on all ledgers with the ring `next`, and gives each the buckets that `first` plans for it.
pub fn shard(ledgers: &mut [Ledger], space: &str, first: &Ring, next: &Ring) {
    for ledger in ledgers {
        let serving = first.buckets_of(ledger.network());
        assert_eq!(
            ledger.approve(GovernanceAction::Shard(namespace(space), next.clone(), serving)),
            Ok(())
        );
    }
}

/// The operations of a move's transaction.
pub fn carrying(ledger: &Ledger, step: &MoveStep, batch: &Batch) -> Vec<Operation> {
    [
        ledger.operations(&Step::Move(Box::new(step.clone()))),
        step.batch_operations(batch),
    ]
    .concat()
}

/// The next step of the move from `source` to `target`, which freezes `buckets` if none is under way. Only a receive
/// is for the target. A batch has at most `limit` keys, and does not leave out those that are locked.
pub fn next_move(
    [source, target]: [&mut Ledger; 2],
    space: &str,
    buckets: &[Bucket],
    limit: usize,
) -> (MoveStep, Batch) {
    let (ours, theirs, namespace) = (source.shard_record(space), target.shard_record(space), namespace(space));
    let (from, to, key) = (source.network(), target.network(), ShardRecord::key(&namespace));
    let mut batch = Batch::default();
    let (kind, peer, proof, record) = match &ours.outgoing {
        None => (
            MoveKind::Freeze,
            to,
            target.proof(&Ring::key(&namespace)),
            ours.after_freeze(to, buckets),
        ),
        Some(_) if theirs.received_from(from) < ours.sent => {
            let in_transit = source.record(&Batch::key(&namespace));
            batch = in_transit.map_or(batch, |bytes| Batch::decode(bytes).unwrap());
            (
                MoveKind::Receive,
                from,
                source.proof(&key),
                theirs.after_receive(to, from, &ours, &batch),
            )
        }
        Some(outgoing) if outgoing.stage == Stage::Emptied => {
            (MoveKind::Close, to, target.proof(&key), ours.after_close())
        }
        Some(outgoing) => {
            let entries = outgoing
                .buckets
                .iter()
                .flat_map(|bucket| source.scan(space, &bucket.prefix()));
            batch.0.extend(
                entries
                    .take(limit)
                    .map(|(key, value)| (key.to_vec().into(), value.to_vec().into())),
            );
            (MoveKind::Ship, to, target.proof(&key), ours.after_ship(&batch))
        }
    };
    let record = record.unwrap();
    (
        MoveStep {
            namespace,
            kind,
            peer,
            proof,
            record,
        },
        batch,
    )
}

/// Sends the next step of a move, with batches of at most two keys.
pub fn take_turn([source, target]: [&mut Ledger; 2], space: &str, buckets: &[Bucket]) -> (MoveKind, Verdict) {
    let (step, batch) = next_move([source, target], space, buckets, 2);
    let ledger = if step.kind == MoveKind::Receive { target } else { source };
    (step.kind, ledger.send(CAROL, carrying(ledger, &step, &batch)))
}

impl Ledger {
    pub fn shard_record(&self, space: &str) -> ShardRecord {
        ShardRecord::decode(self.record(&ShardRecord::key(&namespace(space))).unwrap()).unwrap()
    }

    pub fn ring(&self, space: &str) -> Ring {
        Ring::decode(self.record(&Ring::key(&namespace(space))).unwrap()).unwrap()
    }
}
