//! Keeps the ids of executed transactions: all of them in the index, and in the replay memory those yet to expire.
//!
//! Invariant: a transaction that was executed, and expires after the time of the last executed block, is in the replay
//! memory. So a new one is known as new without the index, which grows for ever and in time outgrows any cache.

use quipu_crypto::id::TimeMs;

use super::batch::Derived;
use crate::block::Block;
use crate::execute::{Effects, Remembered, replay_boundary};
use crate::operation::Version;
use crate::store::error::StoreError;
use crate::store::schema::Family;
use crate::store::{Store, schema};

impl Store {
    /// Whether each of `transactions` is known to stand in an executed block, in their order. For one that has not
    /// expired the cost does not grow with the chain, as that of [`crate::store::ReadView::transaction`] does.
    ///
    /// # Errors
    /// Where the database fails for any of them.
    pub fn were_executed(&self, transactions: &[Remembered]) -> Result<Vec<bool>, StoreError> {
        let database = &self.0.database;
        let keys: Vec<_> = transactions.iter().map(schema::recent_key).collect();
        let remembered = database.get_many(Family::Recent, &keys, |_, found| Ok(found.is_some()))?;
        // Read after the look, and set before a block is written: it covers whatever was forgotten meanwhile.
        let remembers_after = self.position().remembers_after;
        let was_executed = |(transaction, remembered): (&Remembered, bool)| {
            if remembered || remembers_after.is_some_and(|time| transaction.expires_at > time) {
                return Ok(remembered);
            }
            database.contains(Family::Transactions, transaction.id.0.as_bytes())
        };
        transactions.iter().zip(remembered).map(was_executed).collect()
    }
}

/// Puts the ids of a block; `before` is the time of the one below it.
pub(crate) fn put(
    derived: &mut Derived,
    block: &Block,
    effects: &Effects<'_>,
    before: TimeMs,
) -> Result<(), StoreError> {
    let height = block.header().height;
    let at = |position: u32| {
        let transaction = usize::try_from(position)
            .ok()
            .and_then(|at| block.transactions().get(at));
        transaction.map(|transaction| (Remembered::of(transaction), Version { height, position }))
    };
    let (last, boundary) = (replay_boundary(before), replay_boundary(block.header().time));
    if boundary > last {
        let (from, to) = schema::forgotten_range(last, boundary);
        derived.remove(Family::Recent, &from, &to)?;
    }
    // In order of keys, as the changes are: neighbours find their place in memory at half the cost.
    let mut first: Vec<(Remembered, Version)> = effects.first.iter().copied().filter_map(at).collect();
    first.sort_unstable_by_key(|(entry, _)| entry.id);
    let positions = first
        .iter()
        .map(|(entry, version)| (entry.id.0.as_bytes(), schema::encode_position(*version)));
    derived.put_unread(Family::Transactions, positions)?;
    first.sort_unstable_by_key(|(entry, _)| *entry);
    derived.put(
        Family::Recent,
        first.iter().map(|(entry, _)| (schema::recent_key(entry), Some([]))),
    )?;
    // These are read again: the first position of an id stays.
    for (entry, version) in effects.expired.iter().copied().filter_map(at) {
        let id = entry.id.0.as_bytes();
        if !derived.known().contains(Family::Transactions, id)? {
            derived.put(Family::Transactions, [(id, Some(schema::encode_position(version)))])?;
        }
    }
    Ok(())
}
