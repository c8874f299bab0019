//! The rows of the two shuffles, and the keys by which they are sorted.
//!
//! | Shuffle | Key | Sorted so that |
//! | --- | --- | --- |
//! | First | A [`Subject`], a height, and a number within the block | The events of a key or an id are in chain order |
//! | Second | A height | Everything about a block is together |

use quipu_archive::SegmentLength;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::asset::BalanceChange;
use quipu_ledger::codec;
use quipu_ledger::operation::Version;
use quipu_ledger::state::StateKey;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::AuditError;
use super::packet::{MALFORMED, Output, stable_hash};

/// What the rows of one group of the first shuffle are about.
#[derive(Serialize, Deserialize)]
pub(super) enum Subject {
    Key(StateKey),
    Id(TransactionId),
    /// The rows are [`BlockInput`]s, which `reduce` passes on.
    Block(Height),
}

/// Something that a block does with a key.
#[derive(Serialize, Deserialize)]
pub(super) enum KeyEvent {
    /// The block needs the value from before it.
    Read,
    /// The transaction at this position writes the key.
    Write(u32, KeyChange),
}

/// The owned form of [`quipu_ledger::execute::Change`].
#[derive(Serialize, Deserialize)]
pub(super) enum KeyChange {
    /// Has only the value's stand-in in the state digest.
    Put(ByteBuf),
    PutRecord(ByteBuf),
    Balance(BalanceChange),
    Delete,
}

/// The value of a key.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Value {
    pub(super) version: Version,
    pub(super) stand_in: ByteBuf,
    /// The value itself, if policies read it.
    pub(super) whole: Option<ByteBuf>,
}

/// Something that `replay` needs for a block.
#[derive(Serialize, Deserialize)]
pub(super) enum BlockInput {
    /// What `map` found in the block.
    Facts(BlockFacts),
    /// The map of a later segment took the block from the archive, and got this hash.
    Fetched(Hash),
    /// The header at this height, in a later segment, commits to this results chain after the block.
    Committed(Height, Hash),
    /// A key that the block reads has this value. An absent key has no row.
    Value(StateKey, Value),
    /// A transaction of the block is also in an earlier one.
    Seen(TransactionId),
    /// A state key has this prefix before the block.
    InUse(ByteBuf),
}

#[derive(Serialize, Deserialize)]
pub(super) struct BlockFacts {
    pub(super) hash: Hash,
    /// The digest of the context after the block, which covers its outcomes too.
    pub(super) context: Hash,
    pub(super) results_chain: Hash,
    /// Whether the block reads no key, and gives its recorded outcomes if none of its transactions is a duplicate.
    pub(super) is_settled: bool,
}

/// Sends a row of the first shuffle. `number` orders the rows of a block, and is 0 for a read.
pub(super) fn send_event(
    output: &mut Output<'_>,
    subject: &Subject,
    (height, number): (Height, u32),
    value: &impl Serialize,
) -> Result<(), AuditError> {
    // No encoding is a prefix of another, so the rows of a subject stay together.
    let mut key = codec::encode_sized(subject, 96);
    let group = stable_hash(&key);
    key.extend(height.get().to_be_bytes());
    key.extend(number.to_be_bytes());
    output.send_row(group, &key, &codec::encode(value))
}

/// Splits a key of the first shuffle into the encoded subject and the height.
pub(super) fn split_event_key(key: &[u8]) -> Result<(&[u8], Height), AuditError> {
    let (rest, _) = key.split_last_chunk::<4>().ok_or(MALFORMED)?;
    let (subject, height) = rest.split_last_chunk().ok_or(MALFORMED)?;
    Ok((subject, Height(u64::from_be_bytes(*height))))
}

/// Sends an encoded [`BlockInput`] to the partition that replays the block's segment.
pub(super) fn send_input(
    output: &mut Output<'_>,
    length: SegmentLength,
    height: Height,
    input: &[u8],
) -> Result<(), AuditError> {
    output.send_row(
        height.get().div_euclid(length.get()),
        &height.get().to_be_bytes(),
        input,
    )
}

/// The height in a key of the second shuffle.
pub(super) fn input_height(key: &[u8]) -> Result<Height, AuditError> {
    Ok(Height(u64::from_be_bytes(key.try_into().map_err(|_| MALFORMED)?)))
}
