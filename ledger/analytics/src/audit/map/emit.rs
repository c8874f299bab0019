//! The rows of a valid block.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_ledger::execute::{BlockAccesses, Change};
use quipu_ledger::recorded::{ChainContext, RecordedBlock};
use serde_bytes::ByteBuf;

use crate::audit::AuditError;
use crate::audit::packet::Output;
use crate::audit::replay::KnownState;
use crate::audit::row::{BlockFacts, BlockInput, KeyChange, KeyEvent, Subject, send_event};

/// Sends something to the replay of the block at `height`, by way of `reduce`.
pub(super) fn input(output: &mut Output<'_>, height: Height, input: &BlockInput) -> Result<(), AuditError> {
    send_event(output, &Subject::Block(height), (height, 0), input)
}

/// Emits a block's ids, reads, writes and facts. `digest` is that of the context `after`. Returns the key prefixes
/// whose use the block depends on.
pub(super) fn block(
    output: &mut Output<'_>,
    before: Option<&ChainContext>,
    recorded: &RecordedBlock,
    (after, digest): (&ChainContext, Hash),
) -> Result<Vec<ByteBuf>, AuditError> {
    let (height, header) = (recorded.height(), recorded.block().header());
    let governance = before.unwrap_or(after).governance();
    let membership = after.tip().membership();
    let accesses = BlockAccesses::of(recorded, membership, governance);
    let accesses = accesses.expect("there is no context after an upgrade that this program does not implement");
    let is_settled = accesses.reads.is_empty()
        && accesses.emptiness.is_empty()
        && KnownState::default()
            .first_false_outcome(recorded, membership, governance)
            .is_none();

    // An expired transaction neither is a duplicate nor makes a later one a duplicate.
    let transactions = recorded.transactions();
    for (position, transaction, _) in transactions.filter(|(_, found, _)| header.time < found.body().expires_at) {
        send_event(output, &Subject::Id(transaction.id()), (height, position), &())?;
    }
    for key in accesses.reads {
        send_event(output, &Subject::Key(key), (height, 0), &KeyEvent::Read)?;
    }
    for (write, number) in accesses.writes.into_iter().zip(1..) {
        let change = match write.change {
            Change::Put(value) => KeyChange::Put(header.digesting().stand_in(value).into_owned().into()),
            Change::PutRecord(value) => KeyChange::PutRecord(value.into_owned().into()),
            Change::Balance(change) => KeyChange::Balance(change),
            Change::Delete => KeyChange::Delete,
        };
        let event = KeyEvent::Write(write.version.position, change);
        send_event(output, &Subject::Key(write.key), (height, number), &event)?;
    }
    let facts = BlockFacts {
        hash: recorded.block().hash(),
        context: digest,
        results_chain: after.results_chain(),
        is_settled,
    };
    input(output, height, &BlockInput::Facts(facts))?;
    Ok(accesses
        .emptiness
        .iter()
        .map(|prefix| prefix.as_bytes().to_vec().into())
        .collect())
}
