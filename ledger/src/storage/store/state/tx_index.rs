//! The transaction index, which has all executed ids, and the replay-protection set, which has the unexpired ones.
//!
//! Every executed transaction that expires after the last executed block's time is in the replay-protection set. A new
//! transaction can therefore be recognised without reading the index, which grows without bound and outgrows any cache.

use quipu_crypto::id::TimeMs;

use super::batch::DerivedWriter;
use crate::chain::block::Block;
use crate::chain::operation::Version;
use crate::execution::execute::{Effects, ReplayKey, replay_boundary};
use crate::storage::store::error::StoreError;
use crate::storage::store::schema::Family;
use crate::storage::store::{Store, schema};

impl Store {
    /// Returns, for each of `transactions`, whether it is known to be in an executed block. Unlike with
    /// [`crate::store::ReadView::transaction`], the cost for an unexpired transaction does not grow with the chain.
    ///
    /// # Errors
    /// If any lookup fails.
    pub fn were_executed(&self, transactions: &[ReplayKey]) -> Result<Vec<bool>, StoreError> {
        let database = &self.0.database;
        let keys: Vec<_> = transactions.iter().map(schema::recent_key).collect();
        let in_replay_set = database.get_many(Family::Recent, &keys, |_, found| Ok(found.is_some()))?;
        // The executor sets this time before writing a block, and it is read after the lookup, so it accounts for any
        // entries that were evicted concurrently.
        let complete_after = self.0.position.lock().replay_set_complete_after;
        let was_executed = |(transaction, in_replay_set): (&ReplayKey, bool)| {
            if in_replay_set || complete_after.is_some_and(|time| transaction.expires_at > time) {
                return Ok(in_replay_set);
            }
            database.contains(Family::Transactions, transaction.id.0.as_bytes())
        };
        transactions.iter().zip(in_replay_set).map(was_executed).collect()
    }
}

/// Records a block's transaction ids and evicts expired ones. `previous_time` is the previous block's time.
pub(crate) fn put(
    store: &Store,
    derived: &mut DerivedWriter,
    block: &Block,
    effects: &Effects<'_>,
    previous_time: TimeMs,
) -> Result<(), StoreError> {
    let height = block.header().height;
    let at = |position: u32| {
        let transaction = usize::try_from(position).ok().and_then(|at| block.transactions().get(at));
        transaction.map(|transaction| (ReplayKey::of(transaction), Version { height, position }))
    };
    let previous_boundary = replay_boundary(previous_time);
    let boundary = replay_boundary(block.header().time);
    if boundary > previous_boundary {
        let (from, to) = schema::eviction_range(previous_boundary, boundary);
        derived.block.delete_range(Family::Recent, &from, &to);
    }
    let mut new_entries: Vec<(ReplayKey, Version)> = effects.first.iter().copied().filter_map(at).collect();
    // Neighbouring keys are indexed faster.
    new_entries.sort_unstable_by_key(|(entry, _)| *entry);
    for (entry, version) in &new_entries {
        derived.put_write_only(Family::Transactions, entry.id.0.as_bytes(), &schema::encode_position(*version));
        derived.block.put(Family::Recent, &schema::recent_key(entry), Some(&[]));
    }
    // An expired transaction may have been executed before, so check the index: an id keeps its first position.
    for (entry, version) in effects.expired.iter().copied().filter_map(at) {
        let id = entry.id.0.as_bytes();
        if !store.0.database.contains(Family::Transactions, id)? {
            derived.block.put(Family::Transactions, id, Some(&schema::encode_position(version)));
        }
    }
    Ok(())
}
