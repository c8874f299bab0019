//! The rows of the two shuffles, and the keys by which they are sorted.
//!
//! | Shuffle | Key | Sorted so that |
//! | --- | --- | --- |
//! | First | The CRC-32 of a [`Subject`], the subject, a height, and a number within the block | The events of a key or an id are in chain order |
//! | Second | A height | Everything about a block is together |

use quipu_archive::SegmentLength;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TransactionId};
use quipu_ledger::asset::BalanceChange;
use quipu_ledger::codec;
use quipu_ledger::operation::Version;
use quipu_ledger::state::{DigestMode, PriorValue, StateKey};
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use super::AuditError;
use super::packet::{MALFORMED, Output};
use super::sorter;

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
    /// The value itself if `is_whole`, and otherwise its stand-in in the state digest.
    pub(super) bytes: ByteBuf,
    /// Whether policies or application rules can read the value.
    pub(super) is_whole: bool,
}

impl Value {
    /// A whole value is hashed only here, because many balances are replaced before anything needs their stand-in.
    pub(super) fn to_prior(&self, mode: DigestMode) -> PriorValue {
        let version = self.version;
        let bytes = self.bytes.as_slice();
        let stand_in = if self.is_whole { mode.stand_in(bytes).into_owned() } else { bytes.to_vec() };
        PriorValue { version, stand_in }
    }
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

/// Encoded rows of the first shuffle that have not been sent yet.
#[derive(Default)]
pub(super) struct Events(Vec<u8>);

impl Events {
    /// Adds a row. `number` orders the rows of a block, and is 0 for a read.
    pub(super) fn push(&mut self, subject: &Subject, height: Height, number: u32, value: &impl Serialize) {
        // No encoding is a prefix of another, so the rows of a subject stay together.
        let subject = codec::encode_sized(subject, 128);
        // The checksum selects the partition. It comes first, so that sorting rarely compares long common prefixes.
        let checksum = crc32fast::hash(&subject).to_be_bytes();
        let key = [&checksum[..], &subject, &height.get().to_be_bytes(), &number.to_be_bytes()].concat();
        sorter::encode_row(&mut self.0, &key, &codec::encode_sized(value, 64));
    }

    pub(super) fn send(self, output: &mut Output<'_>) -> Result<(), AuditError> {
        let mut rest = self.0.as_slice();
        while let Some((key, value, next)) = sorter::split_row(rest) {
            let checksum = key.first_chunk().expect("each key starts with a checksum");
            output.send_row(u32::from_be_bytes(*checksum).into(), key, value)?;
            rest = next;
        }
        Ok(())
    }
}

/// Splits a key of the first shuffle into the encoded subject and the height.
pub(super) fn split_event_key(key: &[u8]) -> Result<(&[u8], Height), AuditError> {
    let (_, rest) = key.split_first_chunk::<4>().ok_or(MALFORMED)?;
    let (rest, _) = rest.split_last_chunk::<4>().ok_or(MALFORMED)?;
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
    output.send_row(height.get().div_euclid(length.get()), &height.get().to_be_bytes(), input)
}

/// The height in a key of the second shuffle.
pub(super) fn input_height(key: &[u8]) -> Result<Height, AuditError> {
    Ok(Height(u64::from_be_bytes(key.try_into().map_err(|_| MALFORMED)?)))
}
