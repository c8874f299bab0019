//! The rule of a step that moves buckets between two ledgers.
//!
//! Invariants:
//! - The source sends a message only after the target has confirmed the previous one, so none is lost or reordered.
//! - A key is shipped with its current value, and only while no intent has locked it.
//! - The target serves a bucket only once the source has shown it frozen, without keys and without locks.

use super::{KeySet, TrialState, link_key};
use crate::applications::intent::{lock_key, lock_prefix};
use crate::applications::policy::{Detail, ensure};
use crate::applications::shard::{Batch, Bucket, DiscardStep, MoveKind, MoveStep, Ring, ShardRecord};
use crate::chain::operation::{Condition, Namespace};
use crate::chain::state::StateKey;
use crate::chain::system::system_key;
use crate::execution::execute::GovernedView;
use crate::execution::execute::policy::RuleContext;

pub(in crate::execution::execute) struct MoveRule {
    step: MoveStep,
    batch: Batch,
    /// For a step that declares buckets empty: whether they had a key or a lock before the block. They were frozen in
    /// an earlier block, because the target has confirmed that, so without locks they cannot gain a key.
    is_in_use: bool,
}

impl MoveRule {
    pub(super) fn new<V: GovernedView>(step: MoveStep, batch: Batch, view: &V) -> Result<Self, V::Error> {
        let is_emptying = step.kind == MoveKind::Ship && batch.0.is_empty();
        let outgoing = step.record.outgoing.as_ref().filter(|_| is_emptying);
        let is_in_use = has_keys_or_locks(&step.namespace, outgoing.map_or(&[], |outgoing| &outgoing.buckets), view)?;
        Ok(Self { step, batch, is_in_use })
    }

    pub(super) fn add_keys(&self, keys: &mut KeySet) {
        let namespace = &self.step.namespace;
        let records = [ShardRecord::key(namespace), Ring::key(namespace)];
        keys.records.extend(records.iter().map(|key| system_key(key)));
        keys.records.insert(link_key(self.step.peer));
        keys.probes.insert(system_key(&DiscardStep::key(namespace)));
        for (key, _) in self.shipped() {
            keys.probes.extend([system_key(&lock_key(&key)), key]);
        }
    }

    pub(super) fn check(&self, context: RuleContext<'_>, state: &mut dyn TrialState) -> Result<(), Detail> {
        let here = context.header.network;
        let MoveStep { namespace, peer, .. } = &self.step;
        let own_key = ShardRecord::key(namespace);
        let ring_key = Ring::key(namespace);
        let own = state.record(&system_key(&own_key)).ok_or(Detail::NotSharded)?;
        ensure(!state.exists(&system_key(&DiscardStep::key(namespace))), Detail::OutOfTurn)?;
        let own = ShardRecord::decode(&own).map_err(|_| Detail::Malformed)?;
        let ring = state.record(&system_key(&ring_key)).unwrap_or_default();
        let ring = Ring::decode(&ring).map_err(|_| Detail::Malformed)?;
        let next = if self.step.kind == MoveKind::Freeze {
            let their_ring = state.proven(context, *peer, &self.step.proof, &ring_key)?;
            ensure(Ring::decode(&their_ring).as_ref() == Ok(&ring), Detail::NotPlanned)?;
            let outgoing = self.step.record.outgoing.as_ref().ok_or(Detail::OutOfTurn)?;
            let planned = ring.buckets_of(*peer);
            ensure(outgoing.buckets.iter().all(|bucket| planned.contains(*bucket)), Detail::NotPlanned)?;
            own.after_freeze(*peer, &outgoing.buckets)
        } else {
            let theirs = state.proven(context, *peer, &self.step.proof, &own_key)?;
            let theirs = ShardRecord::decode(&theirs).map_err(|_| Detail::NotProven)?;
            let is_target = own.outgoing.as_ref().is_some_and(|outgoing| outgoing.target == *peer);
            // The target has confirmed once its proven record shows that it has received every message sent so far.
            let is_confirmed = is_target && theirs.received_from(here) == own.sent;
            match self.step.kind {
                MoveKind::Receive => {
                    ensure(ring.all_ledgers().any(|ledger| ledger == *peer), Detail::NotPlanned)?;
                    own.after_receive(here, *peer, &theirs, &self.batch)
                }
                MoveKind::Ship => own.after_ship(&self.batch).filter(|_| is_confirmed),
                // `Freeze` cannot reach this arm. It was handled above.
                MoveKind::Close | MoveKind::Freeze => own.after_close().filter(|_| is_confirmed),
            }
        };
        // The step's operations put the record that its sender supplied, so that must be the one derived here.
        ensure(next.as_ref() == Some(&self.step.record), Detail::OutOfTurn)?;
        for (key, value) in self.shipped() {
            ensure(!state.exists(&system_key(&lock_key(&key))), Detail::Locked)?;
            ensure(state.satisfies(&key, &Condition::Value(value.to_vec())), Detail::ConditionFailed)?;
        }
        ensure(!self.is_in_use, Detail::NotEmpty)
    }

    /// The keys that the step removes from this ledger, with their values.
    fn shipped(&self) -> impl Iterator<Item = (StateKey, &[u8])> {
        let entries = self.batch.0.iter().filter(|_| self.step.kind == MoveKind::Ship);
        entries.map(|(key, value)| (StateKey::new(&self.step.namespace, key), value.as_slice()))
    }
}

/// Whether one of `buckets` had a key or a lock before the block. It asks for every prefix, so that the audit knows
/// them.
pub(super) fn has_keys_or_locks<V: GovernedView>(
    namespace: &Namespace,
    buckets: &[Bucket],
    view: &V,
) -> Result<bool, V::Error> {
    let mut is_in_use = false;
    for bucket in buckets {
        let locks = [lock_prefix(namespace), hex::encode(bucket.prefix()).into_bytes()].concat();
        is_in_use |= view.has_prefix(&StateKey::new(namespace, &bucket.prefix()))?;
        is_in_use |= view.has_prefix(&system_key(&locks))?;
    }
    Ok(is_in_use)
}
