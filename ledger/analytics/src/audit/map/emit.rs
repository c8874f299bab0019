//! The rows of a valid block.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::execute::{BlockAccesses, Change};
use quipu_ledger::recorded::{ChainContext, RecordedBlock};
use serde_bytes::ByteBuf;

use crate::audit::replay::KnownState;
use crate::audit::row::{BlockFacts, BlockInput, Events, KeyChange, KeyEvent, Subject};

/// Adds a row that `reduce` passes on to the replay of the block at `height`.
pub(super) fn input(events: &mut Events, height: Height, input: &BlockInput) {
    events.push(&Subject::Block(height), height, 0, input);
}

/// Emits a block's ids, reads, writes and facts. `digest` is that of the context `after`. Returns the key prefixes
/// whose use the block depends on.
pub(super) fn block(
    events: &mut Events,
    before: Option<&ChainContext>,
    recorded: &RecordedBlock,
    after: &ChainContext,
    digest: Hash,
    whole_values: bool,
) -> Vec<ByteBuf> {
    let height = recorded.height();
    let header = recorded.block().header();
    let governance = before.unwrap_or(after).governance();
    let membership = after.tip().membership();
    let accesses = BlockAccesses::of(recorded, membership, governance);
    let accesses = accesses.expect("there is no context after an upgrade that this program does not implement");
    let is_settled = accesses.reads.is_empty()
        && accesses.emptiness.is_empty()
        && KnownState::default().first_false_outcome(recorded, membership, governance).is_none();

    // An expired transaction neither is a duplicate nor makes a later one a duplicate.
    let transactions = recorded.transactions();
    for (position, transaction, _) in transactions.filter(|(_, found, _)| header.time < found.body().expires_at) {
        events.push(&Subject::Id(transaction.id()), height, position, &());
    }
    for key in accesses.reads {
        events.push(&Subject::Key(key), height, 0, &KeyEvent::Read);
    }
    for (write, number) in accesses.writes.into_iter().zip(1..) {
        let change = match write.change {
            Change::Put(value) if whole_values => KeyChange::PutRecord(value.to_vec().into()),
            Change::Put(value) => KeyChange::Put(header.digesting().stand_in(value).into_owned().into()),
            Change::PutRecord(value) => KeyChange::PutRecord(value.into_owned().into()),
            Change::Balance(change) => KeyChange::Balance(change),
            Change::Delete => KeyChange::Delete,
        };
        let event = KeyEvent::Write(write.version.position, change);
        events.push(&Subject::Key(write.key), height, number, &event);
    }
    let facts =
        BlockFacts { hash: recorded.block().hash(), context: digest, results_chain: after.results_chain(), is_settled };
    input(events, height, &BlockInput::Facts(facts));
    accesses.emptiness.iter().map(|prefix| prefix.as_bytes().to_vec().into()).collect()
}
