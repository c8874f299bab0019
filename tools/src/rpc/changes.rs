//! Reads changes of governance from a node: those of one block, or of the whole chain.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quipu_client::protocol::{Entry, Unavailable};
use quipu_client::{ReadError, ReadOptions, Reader};
use quipu_crypto::id::{Height, TransactionId};
use quipu_genesis::changes::{self, Change, ChangeKind, MissingBlock};
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::governance::{REQUEST_PREFIX, system_namespace};
use quipu_ledger::limits::MAX_HEADER_BYTES;
use quipu_ledger::members::MemberEdit;
use quipu_ledger::operation::Version;
use quipu_ledger::recorded::RecordedBlock;
use quipu_ledger::transaction::SignedTransaction;

use super::CONCURRENT_LARGE_READS;
use super::membership::system_records;
use crate::error::CliError;
use crate::output::Output;
use crate::session::Session;

/// How many consecutive membership blocks describe a change: its own block, and the two before it.
const BLOCKS_PER_CHANGE: usize = 3;

type IdsByBlock = BTreeMap<Height, BTreeSet<TransactionId>>;

/// Every change since the genesis, oldest first. A completed membership change is listed once. Except for edits of
/// members, this reads only what pruning keeps: membership blocks, headers, and the records of upgrades and requests.
pub(crate) async fn read_history(session: &Session, output: Output) -> Result<Vec<Change>, CliError> {
    let reader = session.reader();
    let mut records = Vec::new();
    for prefix in ["level/", REQUEST_PREFIX] {
        records.extend(system_records(&session.client, prefix, reader.timeout()).await?);
    }
    records.sort_by_key(|record| record.version);

    let (mut history, memberships) = read_membership_changes(&reader, &records).await?;
    // The encoded headers of the last batch, which often covers the next pruned block too.
    let mut headers = BTreeMap::<Height, Vec<u8>>::new();
    for records in records.chunks(CONCURRENT_LARGE_READS) {
        let blocks = join_all(records.iter().map(|record| reader.block_unless_pruned(record.version.height))).await;
        for (record, block) in records.iter().zip(blocks) {
            let height = record.version.height;
            let position = usize::try_from(record.version.position).unwrap_or(usize::MAX);
            let (header, id) = match block {
                Ok(kept) => (
                    kept.block().header().clone(),
                    kept.block().transactions().get(position).map(SignedTransaction::id),
                ),
                Err(pruned @ ReadError::Unavailable(_)) => {
                    if !headers.contains_key(&height) {
                        let links = reader.headers(height).await?.map(|batch| batch.links).unwrap_or_default();
                        let heights = (height.get()..=u64::MAX).map(Height);
                        headers = heights.zip(links.into_iter().map(|link| link.header)).collect();
                    }
                    let encoded = headers.get(&height).ok_or(pruned)?;
                    (codec::decode(encoded, MAX_HEADER_BYTES).map_err(|_| ReadError::Mismatch)?, None)
                }
                Err(error) => return Err(error.into()),
            };
            let in_force =
                memberships.get(&header.membership).and_then(Block::membership).ok_or(ReadError::Mismatch)?;
            history.extend(changes::of_record(&header, id, &record.key, &record.value, in_force));
        }
    }
    history.extend(read_edits(&reader, output).await?);
    history.sort_by_key(|change| change.height);
    Ok(history)
}

/// The edits of members, oldest first. Only their blocks describe them, so this warns if the nodes lack those.
async fn read_edits(reader: &Reader, output: Output) -> Result<Vec<Change>, CliError> {
    let (by_block, mut known_after) = find_edits(reader).await?;
    let by_block = Vec::from_iter(by_block);
    let mut edits = Vec::new();
    let mut earlier = BTreeMap::new();
    for batch in by_block.chunks(CONCURRENT_LARGE_READS) {
        let blocks = join_all(batch.iter().map(|(height, _)| reader.block_unless_pruned(*height))).await;
        for ((height, ids), block) in batch.iter().zip(blocks) {
            let recorded = match block {
                Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => {
                    known_after = known_after.max(Some(*height));
                    continue;
                }
                block => block?,
            };
            earlier.retain(|kept: &Height, _| *kept == recorded.block().header().membership);
            let all = describe(reader, &recorded, &mut earlier).await?;
            edits.extend(all.into_iter().filter(|change| change.transaction.is_some_and(|id| ids.contains(&id))));
        }
    }
    if let Some(height) = known_after {
        output.warn(format_args!(
            "edits of members up to block {height} may be missing, because the nodes have pruned their blocks; `quipu \
             verify --report` lists those of an archive, and `quipu member list` shows their result"
        ));
    }
    Ok(edits)
}

/// The transactions of the applied edits by their block, and the height up to which the nodes may not know them all.
async fn find_edits(reader: &Reader) -> Result<(IdsByBlock, Option<Height>), CliError> {
    let client = reader.client();
    let system = system_namespace();
    let mut by_block = IdsByBlock::new();
    let mut known_after = None;
    // Every applied edit writes its organisation's count.
    for count in system_records(client, MemberEdit::COUNT_PREFIX, reader.timeout()).await? {
        let mut options = ReadOptions::default();
        let mut writes = client.history(&system, &count.key, &options, reader.timeout()).await;
        if let Err(ReadError::Unavailable(Unavailable::NotKnownHere { from })) = writes {
            known_after = known_after.max(Some(from));
            options.after = Some(Version { height: from, position: 0 });
            writes = client.history(&system, &count.key, &options, reader.timeout()).await;
        }
        for write in writes?.items {
            by_block.entry(write.version.height).or_default().insert(write.id);
        }
    }
    Ok((by_block, known_after))
}

/// The changes in all membership blocks, oldest first, and those of the blocks that were in force for any of `records`.
async fn read_membership_changes(
    reader: &Reader,
    records: &[Entry],
) -> Result<(Vec<Change>, BTreeMap<Height, Block>), CliError> {
    let mut described = Vec::new();
    let mut in_force = BTreeMap::new();
    let mut window = BTreeMap::<Height, Block>::new();
    let mut replaced_at = Height(u64::MAX);
    // Only a membership block tells the height of the one before it, so these reads cannot overlap.
    let mut next = Some(reader.last_block().await?.block().header().membership);
    loop {
        while window.len() < BLOCKS_PER_CHANGE
            && let Some(height) = next
        {
            let block = reader.block(height).await?.block().clone();
            next = block.previous_membership();
            window.insert(height, block);
        }
        let Some((height, block)) = window.pop_last() else { break };
        described.push(changes::of_block(&block, &[], |earlier| window.get(&earlier).cloned()));
        if records.iter().any(|record| (height..replaced_at).contains(&record.version.height)) {
            in_force.insert(height, block);
        }
        replaced_at = height;
    }
    let mut history = Vec::<Change>::new();
    for of_block in described.into_iter().rev() {
        for change in of_block.map_err(inconsistent)? {
            history.pop_if(|last| last.kind == ChangeKind::Joint && change.kind == ChangeKind::Final);
            history.push(change);
        }
    }
    Ok((history, in_force))
}

fn inconsistent(missing: MissingBlock) -> CliError {
    CliError::general("protocol", missing).hint("check the node's chain with `quipu verify`")
}

/// Describes the block's changes of governance, and fetches the earlier membership blocks that this needs.
pub(crate) async fn read_changes(reader: &Reader, recorded: &RecordedBlock) -> Result<Vec<Change>, CliError> {
    describe(reader, recorded, &mut BTreeMap::new()).await
}

/// [`read_changes`] with the membership blocks that have been fetched so far.
async fn describe(
    reader: &Reader,
    recorded: &RecordedBlock,
    earlier: &mut BTreeMap<Height, Block>,
) -> Result<Vec<Change>, CliError> {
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
