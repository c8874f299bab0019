//! Reads changes of governance from a node: those of one block, or of the whole chain.

use std::collections::BTreeMap;

use quipu_client::{ReadError, Reader};
use quipu_genesis::changes::{self, Change, ChangeKind, MissingBlock};
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::governance::REQUEST_PREFIX;
use quipu_ledger::limits::MAX_HEADER_BYTES;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::transaction::SignedTransaction;

use super::membership::{previous_height, system_records};
use crate::error::CliError;
use crate::session::Session;

/// Every change since the genesis, oldest first. A completed membership change is listed once. This reads only what
/// pruning keeps: membership blocks, headers, and the records of upgrades and requests.
pub(crate) async fn read_history(session: &Session) -> Result<Vec<Change>, CliError> {
    let reader = session.reader();
    let mut records = Vec::new();
    for prefix in ["level/", REQUEST_PREFIX] {
        records.extend(system_records(&session.client, prefix, reader.timeout()).await?);
    }
    records.sort_by_key(|record| record.version);

    let mut blocks = BTreeMap::new();
    let mut next = Some(reader.last_block().await?.block().header().membership);
    while let Some(height) = next {
        let block = reader.block(height).await?.block().clone();
        next = previous_height(&block);
        blocks.insert(height, block);
    }
    let mut history = Vec::<Change>::new();
    for block in blocks.values() {
        for change in changes::of_block(block, &[], |height| blocks.get(&height).cloned()).map_err(inconsistent)? {
            history.pop_if(|last| last.kind == ChangeKind::Joint && change.kind == ChangeKind::Final);
            history.push(change);
        }
    }
    for record in records {
        let height = record.version.height;
        let position = usize::try_from(record.version.position).unwrap_or(usize::MAX);
        let (header, id) = match reader.block(height).await {
            Ok(kept) => {
                (kept.block().header().clone(), kept.block().transactions().get(position).map(SignedTransaction::id))
            }
            Err(pruned @ ReadError::Unavailable(_)) => {
                let first = reader.headers(height).await?.and_then(|batch| batch.links.into_iter().next());
                (codec::decode(&first.ok_or(pruned)?.header, MAX_HEADER_BYTES).map_err(|_| ReadError::Mismatch)?, None)
            }
            Err(error) => return Err(error.into()),
        };
        let in_force = blocks.get(&header.membership).and_then(Block::membership).ok_or(ReadError::Mismatch)?;
        history.extend(changes::of_record(&header, id, &record.key, &record.value, in_force));
    }
    history.sort_by_key(|change| change.height);
    Ok(history)
}

fn inconsistent(missing: MissingBlock) -> CliError {
    CliError::general("protocol", missing).hint("check the node's chain with `quipu verify`")
}

/// Describes the block's changes of governance, and fetches the earlier membership blocks that this needs.
pub(crate) async fn read_changes(reader: &Reader, recorded: &RecordedBlock) -> Result<Vec<Change>, CliError> {
    let mut earlier = BTreeMap::new();
    loop {
        let known = |height| earlier.get(&height).cloned();
        let missing = match changes::of_block(recorded.block(), recorded.outcomes(), known) {
            Ok(changes) => return Ok(changes),
            Err(missing) => missing,
        };
        let block = reader.block(missing.height).await?.block().clone();
        if earlier.insert(missing.height, block).is_some() {
            return Err(inconsistent(missing));
        }
    }
}

/// The lines of a change. Each starts with a line break.
pub(crate) fn change_lines(change: &Change) -> String {
    let mut text = format!("\ngovernance   {}", change.kind.title());
    text.extend(change.transaction.map(|id| format!(" in transaction {id}")));
    text.extend(change.lines.iter().map(|line| format!("\n  {line}")));
    text.extend(change.request.map(|hash| format!("\nrequest      {hash}")));
    for approver in &change.approvers {
        let name = &approver.organisation;
        let key = approver.administrator;
        text += &format!("\napproved by  {name}, with the administrator's key {key}");
    }
    text
}
