//! The store's schema: the column families, and the encoding of their keys and values. See also `FORMAT.md`.
//!
//! Numbers in keys are big-endian, so keys sort by height. Decoders are strict: they accept only the canonical
//! encoding, never panic, and allocate no more than the size of their input.

use quipu_crypto::hash::{HASH_LENGTH, Hash};
use quipu_crypto::id::{BlockId, Height, Incarnation, Slot, Term, TimeMs, TransactionId};
use quipu_crypto::merkle::{Frontier, MAX_PATH};
use quipu_crypto::signature::Signature;
use serde::{Deserialize, Serialize};
use serde_bytes::{ByteBuf, Bytes};

use crate::applications::policy::Detail;
use crate::applications::rule_list::DetailText;
use crate::chain::block::ExecutionCommitment;
use crate::chain::operation::Version;
use crate::chain::result::Outcome;
use crate::chain::state::{StateKey, StoredRef, StoredValue, split_namespace};
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{
    MAX_BLOCK_BYTES, MAX_BLOCK_TRANSACTIONS, MAX_ENTRY_BYTES, MAX_KEY_BYTES, MAX_TRANSACTION_BYTES,
};
use crate::execution::execute::ReplayKey;
use crate::execution::governance::Level;
use crate::proofs::journal::{ActiveEntry, KeyLink};

/// The oldest version of this schema that the program reads. New stores have [`RUNS_FORMAT_VERSION`]. A store's version
/// is in `meta` under `format`, as 4 big-endian bytes.
pub const FORMAT_VERSION: u32 = 3;
/// The version of a store whose log has, or once had, a valid upgrade. Only such a store can have [`meta::LEVEL`],
/// [`meta::COMPUTED_FROM`], details ([`detail_key`]) and computed history ([`encode_computed_write`]).
pub const UPGRADED_FORMAT_VERSION: u32 = 4;
/// [`FORMAT_VERSION`], except that a record of `journal` can hold a run of entries, and `places` and `pieces` are empty.
pub const RUNS_FORMAT_VERSION: u32 = 5;
/// [`UPGRADED_FORMAT_VERSION`] with the changes of [`RUNS_FORMAT_VERSION`].
pub const UPGRADED_RUNS_FORMAT_VERSION: u32 = 6;

/// A record of `journal` starts at each multiple of this index, which keeps a proof's reads small. A power of two.
pub(crate) const RUN_ENTRIES: u64 = 64;
/// Sorts after every key of the state, the state journal and the replay-protection set.
pub(crate) const ABOVE_ALL_KEYS: &[u8] = &[u8::MAX; 41];

/// Whether this program reads stores of this format version.
pub(crate) const fn is_known_format(version: u32) -> bool {
    matches!(version, FORMAT_VERSION..=UPGRADED_RUNS_FORMAT_VERSION)
}

pub(crate) const fn has_runs(version: u32) -> bool {
    version >= RUNS_FORMAT_VERSION
}

pub(crate) const fn is_upgraded(version: u32) -> bool {
    matches!(version, UPGRADED_FORMAT_VERSION | UPGRADED_RUNS_FORMAT_VERSION)
}

pub(crate) const fn format_version(has_runs: bool, is_upgraded: bool) -> u32 {
    match (has_runs, is_upgraded) {
        (false, false) => FORMAT_VERSION,
        (false, true) => UPGRADED_FORMAT_VERSION,
        (true, false) => RUNS_FORMAT_VERSION,
        (true, true) => UPGRADED_RUNS_FORMAT_VERSION,
    }
}

/// A column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// The store's identity, Raft's durable state, and the progress of execution.
    Meta,
    /// Headers and proposers' signatures, by height.
    Headers,
    /// Bodies, by height.
    Bodies,
    /// Commit certificates, by the height that they certify.
    Certificates,
    /// The world state, by namespace and key.
    State,
    /// The execution commitment and transaction outcomes, by height.
    Results,
    /// The key history: every write, by key and version.
    History,
    /// The first position of each transaction id, and the details of refusals ([`detail_key`]).
    Transactions,
    /// The replay-protection set: the ids of unexpired transactions, by expiry time.
    Recent,
    /// The entries of the state journal, by index.
    Journal,
    /// The current state journal entry of each key. Empty from format 5 on.
    Places,
    /// The fixed-size subtrees of the state journal, by number. Empty from format 5 on.
    Pieces,
}

impl Family {
    /// Every family, in the order of `FORMAT.md`.
    pub const ALL: [Self; 12] = [
        Self::Meta,
        Self::Headers,
        Self::Bodies,
        Self::Certificates,
        Self::State,
        Self::Results,
        Self::History,
        Self::Transactions,
        Self::Recent,
        Self::Journal,
        Self::Places,
        Self::Pieces,
    ];

    /// Its name in RocksDB.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
            Self::Headers => "headers",
            Self::Bodies => "bodies",
            Self::Certificates => "certificates",
            Self::State => "state",
            Self::Results => "results",
            Self::History => "history",
            Self::Transactions => "transactions",
            Self::Recent => "recent",
            Self::Journal => "journal",
            Self::Places => "places",
            Self::Pieces => "pieces",
        }
    }
}

/// The keys of the `meta` column family. `EXECUTED`, `LATTICE` and `FRONTIER` are derived data, written by the
/// executor.
pub mod meta {
    /// The version of the schema, from [`super::FORMAT_VERSION`] on: 4 bytes, big-endian.
    pub const FORMAT: &[u8] = b"format";
    /// The network id, 32 bytes.
    pub const NETWORK: &[u8] = b"network";
    /// The incarnation, 16 bytes.
    pub const INCARNATION: &[u8] = b"incarnation";
    /// Encoding of [`super::VoteRecord`].
    pub const VOTE: &[u8] = b"vote";
    /// A height known to be committed: 8 bytes, big-endian.
    pub const COMMIT: &[u8] = b"commit";
    /// The node's start counter: 8 bytes, big-endian.
    pub const START: &[u8] = b"start";
    /// The encoded id of the block that amnesia recovery must reach. Absent unless a recovery is in progress.
    pub const RECOVER: &[u8] = b"recover";
    /// Encoding of [`super::SignedRecord`]. Absent if the node has never signed.
    pub const SIGNED: &[u8] = b"signed";
    /// The BFT engine's lock, with its certificate. Absent if the node has never locked a block.
    pub(crate) const LOCK: &[u8] = b"lock";
    /// Encoding of [`crate::store::Gap`], the heights that await backfill. Absent if there are none.
    pub const GAP: &[u8] = b"gap";
    /// The first height whose body was not pruned: 8 bytes, big-endian. Absent if nothing was pruned.
    pub const PRUNED: &[u8] = b"pruned";
    /// A key prefix, followed by a peer's slot (4 bytes, big-endian). The value is a [`super::PeerWatermarkRecord`].
    pub const PROMISE: &[u8] = b"promise/";
    /// The encoded execution commitment of the last executed block.
    pub const EXECUTED: &[u8] = b"executed";
    /// The LtHash accumulator behind the state digest, 2048 bytes.
    pub const LATTICE: &[u8] = b"lattice";
    /// Encoding of the Merkle frontier over the hashes of blocks 0 up to the executed one.
    pub const FRONTIER: &[u8] = b"frontier";
    /// The valid upgrades in the log, committed or not, oldest first: their number, then the level and the height of
    /// each ([`super::RequiredLevel`]), all as varints. Absent if there are none. The encoding is the same at every
    /// level, so that a program can tell that it is too old.
    pub const LEVEL: &[u8] = b"level";
    /// The first height that this store executed itself: 8 bytes, big-endian. Details and computed history count only
    /// from there. Absent unless the store was restored from a snapshot that was taken at level 1 or higher.
    pub const COMPUTED_FROM: &[u8] = b"computed_from";
}

/// A valid upgrade in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequiredLevel {
    /// The level that a program must implement to execute the block.
    pub level: Level,
    /// The height of the block with the upgrade.
    pub height: Height,
}

/// Decodes the value of [`meta::LEVEL`].
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_required_levels(bytes: &[u8]) -> Result<Vec<RequiredLevel>, DecodeError> {
    codec::decode(bytes, 4096)
}

/// Raft's current term and vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRecord {
    /// The highest term that the node has entered.
    pub term: Term,
    /// The candidate that it voted for in that term, if any.
    pub voted_for: Option<Slot>,
}

/// The last block that the node signed for a certificate. In the same term it signs no other block at or below that
/// height. A record with the maximum height and no hash forbids any further signature in the term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRecord {
    /// The term in which the node accepted the block.
    pub view: Term,
    /// The signed block.
    pub block: BlockId,
}

/// A peer's watermark: the highest values that this node has seen from it. It lets the peer detect lost writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerWatermarkRecord {
    /// Highest start counter.
    pub start: u64,
    /// Highest term in which the peer voted.
    pub vote: Term,
    /// Highest block that the peer acknowledged.
    pub accepted: BlockId,
    /// The term in which the peer last acknowledged a block.
    pub accepted_in: Term,
}

/// A value in `headers`. The hash is stored with the header so that corruption can be detected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeaderRecord {
    /// The block's hash.
    pub hash: Hash,
    /// The proposer's signature over it; none at height 0.
    pub signature: Option<Signature>,
    /// Encoding of the header.
    #[serde(with = "serde_bytes")]
    pub header: Vec<u8>,
}

/// A value in `results`. There is one for every executed height outside the gap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultsRecord {
    /// The execution commitment after this height.
    pub executed: ExecutionCommitment,
    /// The outcome of each transaction, in block order.
    pub outcomes: Vec<Outcome>,
}

/// A value in `history`: the transaction's last operation that wrote the key. The written value is only in the block.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryRecord {
    /// Whether the operation is a delete.
    pub deleted: bool,
    /// The operation's index in the transaction.
    pub operation: u32,
}

/// A value in `history`, of either kind.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredWrite {
    /// The operation that wrote the key, or that made a policy write it. `deleted` says whether the key was removed.
    pub record: HistoryRecord,
    /// The value, if a policy computed it. It is empty if the policy removed the key.
    pub computed: Option<Vec<u8>>,
}

/// Key in `headers`, `bodies`, `certificates` and `results`: the height, 8 bytes.
#[must_use]
pub const fn height_key(height: Height) -> [u8; 8] {
    height.0.to_be_bytes()
}

/// Decodes a [`height_key`], or the value of `commit` or `start` in `meta`.
///
/// # Errors
/// If the input is not 8 bytes long.
pub fn decode_height_key(bytes: &[u8]) -> Result<Height, DecodeError> {
    let bytes: [u8; 8] = bytes.try_into().map_err(|_| DecodeError::Malformed)?;
    Ok(Height(u64::from_be_bytes(bytes)))
}

/// The key in `meta` of a peer's watermark.
#[must_use]
pub fn peer_watermark_key(slot: Slot) -> Vec<u8> {
    let mut key = meta::PROMISE.to_vec();
    key.extend_from_slice(&slot.0.to_be_bytes());
    key
}

/// Decodes a [`peer_watermark_key`].
///
/// # Errors
/// If the prefix or the length is wrong.
pub fn decode_peer_watermark_key(bytes: &[u8]) -> Result<Slot, DecodeError> {
    let slot = bytes.strip_prefix(meta::PROMISE).ok_or(DecodeError::Malformed)?;
    let slot: [u8; 4] = slot.try_into().map_err(|_| DecodeError::Malformed)?;
    Ok(Slot(u32::from_be_bytes(slot)))
}

/// Decodes a peer's watermark from `meta`.
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_peer_watermark(bytes: &[u8]) -> Result<PeerWatermarkRecord, DecodeError> {
    // Five varints of 64 bits and a hash.
    codec::decode(bytes, 5 * 10 + HASH_LENGTH)
}

/// Decodes a value in `headers`, without decoding or checking the header inside it.
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_header_record(bytes: &[u8]) -> Result<HeaderRecord, DecodeError> {
    codec::decode(bytes, MAX_BLOCK_BYTES)
}

/// Value in `state`: version, then the value. Its key is a [`StateKey`].
#[must_use]
pub fn encode_state_value(stored: StoredRef<'_>) -> Vec<u8> {
    codec::encode_sized(&stored, stored.value.len().saturating_add(20))
}

/// The inverse of [`encode_state_value`].
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_state_value(bytes: &[u8]) -> Result<StoredValue, DecodeError> {
    codec::decode(bytes, MAX_TRANSACTION_BYTES)
}

/// Decodes a value in `results`.
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_results_record(bytes: &[u8]) -> Result<ResultsRecord, DecodeError> {
    // An outcome takes at most 7 bytes (two enum tags and a 32-bit varint), and the fields before them at most 120.
    const CAP: usize = MAX_BLOCK_TRANSACTIONS * 7 + 120;
    codec::decode(bytes, CAP)
}

/// The prefix of all `history` keys of a state key: namespace length (1 byte), namespace, key length (2 bytes,
/// big-endian), key. The length keeps the histories of `a` and `ab` apart.
#[must_use]
pub fn history_prefix(key: &StateKey) -> Vec<u8> {
    let (name, _) = key.parts();
    let length = u16::try_from(key.key().len()).unwrap_or(u16::MAX);
    let mut bytes = Vec::with_capacity(key.as_bytes().len().saturating_add(14));
    bytes.push(u8::try_from(name.len()).unwrap_or(u8::MAX));
    bytes.extend_from_slice(name);
    bytes.extend_from_slice(&length.to_be_bytes());
    bytes.extend_from_slice(key.key());
    bytes
}

/// Key in `history`: [`history_prefix`], then the version: height (8 bytes) and position (4 bytes).
#[must_use]
pub fn history_key(key: &StateKey, version: Version) -> Vec<u8> {
    let mut bytes = history_prefix(key);
    push_version(&mut bytes, version);
    bytes
}

/// Decodes a [`history_key`].
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_history_key(bytes: &[u8]) -> Result<(StateKey, Version), DecodeError> {
    let (namespace, rest) = split_namespace(bytes)?;
    let (length, rest) = rest.split_first_chunk::<2>().ok_or(DecodeError::Malformed)?;
    let length = usize::from(u16::from_be_bytes(*length));
    if length > MAX_KEY_BYTES {
        return Err(DecodeError::OutOfBounds("a key has 1 to 1024 bytes"));
    }
    let (key, version) = rest.split_at_checked(length).ok_or(DecodeError::Malformed)?;
    let namespace = crate::chain::operation::Namespace::new(namespace)?;
    if key.is_empty() {
        return Err(DecodeError::OutOfBounds("a key has 1 to 1024 bytes"));
    }
    Ok((StateKey::new(&namespace, key), decode_version(version)?))
}

fn push_version(bytes: &mut Vec<u8>, version: Version) {
    bytes.extend_from_slice(&version.height.0.to_be_bytes());
    bytes.extend_from_slice(&version.position.to_be_bytes());
}

/// Decodes a [`detail_key`], or the end of a [`history_key`].
pub(crate) fn decode_version(bytes: &[u8]) -> Result<Version, DecodeError> {
    let bytes: &[u8; 12] = bytes.try_into().map_err(|_| DecodeError::Malformed)?;
    let (height, position) = bytes.split_first_chunk::<8>().ok_or(DecodeError::Malformed)?;
    let position: [u8; 4] = position.try_into().map_err(|_| DecodeError::Malformed)?;
    Ok(Version { height: Height(u64::from_be_bytes(*height)), position: u32::from_be_bytes(position) })
}

/// Decodes a value in `history` that an operation wrote. [`decode_stored_write`] also decodes computed ones.
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_history_record(bytes: &[u8]) -> Result<HistoryRecord, DecodeError> {
    codec::decode(bytes, 6)
}

/// Value in `history` for a key that a policy wrote, whose value is in no block: the [`HistoryRecord`] (`deleted` in
/// one byte, `operation` as a varint), then the value's length as a varint, then the value. The length is 0 if the key
/// was removed.
#[must_use]
pub fn encode_computed_write(record: HistoryRecord, value: &[u8]) -> Vec<u8> {
    codec::encode_sized(&(record, Bytes::new(value)), value.len().saturating_add(8))
}

/// Decodes any value in `history`.
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_stored_write(bytes: &[u8]) -> Result<StoredWrite, DecodeError> {
    if let Ok(record) = decode_history_record(bytes) {
        return Ok(StoredWrite { record, computed: None });
    }
    let (record, value): (HistoryRecord, ByteBuf) = codec::decode(bytes, MAX_TRANSACTION_BYTES)?;
    if record.deleted && !value.is_empty() {
        return Err(DecodeError::Malformed);
    }
    let computed = Some(value.into_vec());
    Ok(StoredWrite { record, computed })
}

/// Key in `transactions` of the detail of a refused transaction: its height (8 bytes) and position (4 bytes). The
/// length tells it from an id. The value is a [`DetailText`] in ASCII.
#[must_use]
pub fn detail_key(version: Version) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(12);
    push_version(&mut bytes, version);
    bytes
}

/// Decodes the value under a [`detail_key`], without the name of a rule.
///
/// # Errors
/// If it is not the code of a detail.
pub fn decode_detail(bytes: &[u8]) -> Result<Detail, DecodeError> {
    decode_detail_text(bytes).map(|text| text.detail)
}

pub(crate) fn decode_detail_text(bytes: &[u8]) -> Result<DetailText, DecodeError> {
    let text = str::from_utf8(bytes).ok().and_then(DetailText::parse);
    text.ok_or(DecodeError::Malformed)
}

/// Whether a record is a detail or computed history of a block below `height`.
pub(crate) fn is_computed_below(height: Height, family: Family, key: &[u8], value: &[u8]) -> bool {
    let is_below = |version: Version| version.height < height;
    match family {
        _ if height == Height::ZERO => false,
        Family::Transactions => decode_version(key).is_ok_and(is_below),
        Family::History => {
            decode_stored_write(value).is_ok_and(|write| write.computed.is_some())
                && decode_history_key(key).is_ok_and(|(_, version)| is_below(version))
        }
        _ => false,
    }
}

/// Value in `transactions`: the version, encoded. Its key is the id, 32 bytes.
#[must_use]
pub fn encode_position(version: Version) -> Vec<u8> {
    codec::encode(&version)
}

/// The inverse of [`encode_position`].
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_position(bytes: &[u8]) -> Result<Version, DecodeError> {
    codec::decode(bytes, 15)
}

/// Decodes a key in `transactions`.
///
/// # Errors
/// If the input is not 32 bytes long.
pub fn decode_id(bytes: &[u8]) -> Result<TransactionId, DecodeError> {
    decode_hash(bytes).map(TransactionId)
}

/// Key in `journal` and `pieces`: the number, 8 bytes.
#[must_use]
pub const fn index_key(index: u64) -> [u8; 8] {
    index.to_be_bytes()
}

/// Decodes an [`index_key`].
///
/// # Errors
/// If the input is not 8 bytes long.
pub fn decode_index(bytes: &[u8]) -> Result<u64, DecodeError> {
    bytes.try_into().map(u64::from_be_bytes).map_err(|_| DecodeError::Malformed)
}

/// Value in `places`: the index of a key's current journal entry, then the entry's contents. Its key is a [`StateKey`],
/// or empty for the sentinel that precedes all keys.
#[must_use]
pub fn encode_place(index: u64, link: &KeyLink) -> Vec<u8> {
    codec::encode_sized(&(index, link), 96)
}

/// The inverse of [`encode_place`].
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_place(bytes: &[u8]) -> Result<ActiveEntry, DecodeError> {
    codec::decode(bytes, MAX_ENTRY_BYTES)
}

/// Decodes a hash.
///
/// # Errors
/// If the input is not 32 bytes long.
pub fn decode_hash(bytes: &[u8]) -> Result<Hash, DecodeError> {
    let bytes: [u8; HASH_LENGTH] = bytes.try_into().map_err(|_| DecodeError::Malformed)?;
    Ok(Hash::from_bytes(bytes))
}

/// Decodes an incarnation.
///
/// # Errors
/// If the input is not 16 bytes long.
pub fn decode_incarnation(bytes: &[u8]) -> Result<Incarnation, DecodeError> {
    bytes.try_into().map(Incarnation).map_err(|_| DecodeError::Malformed)
}

/// Decodes the Merkle frontier in `meta`.
///
/// # Errors
/// If the bytes are malformed.
pub fn decode_frontier(bytes: &[u8]) -> Result<Frontier, DecodeError> {
    codec::decode(bytes, 11 + MAX_PATH * HASH_LENGTH)
}

/// Key in `recent`: `expires_at` (8 bytes), then the id. The value is empty. Keys sort by expiry, so eviction is one
/// range deletion. A transaction contains both parts, so checking it takes one point lookup.
#[must_use]
pub fn recent_key(entry: &ReplayKey) -> [u8; 40] {
    let mut key = [0; 40];
    let (expires_at, id) = key.split_at_mut(8);
    expires_at.copy_from_slice(&entry.expires_at.0.to_be_bytes());
    id.copy_from_slice(entry.id.0.as_bytes());
    key
}

/// Decodes a [`recent_key`].
///
/// # Errors
/// If the input is not 40 bytes long.
pub fn decode_recent_key(bytes: &[u8]) -> Result<ReplayKey, DecodeError> {
    let (expires_at, id) = bytes.split_first_chunk::<8>().ok_or(DecodeError::Malformed)?;
    Ok(ReplayKey { expires_at: TimeMs(u64::from_be_bytes(*expires_at)), id: decode_id(id)? })
}

/// The half-open key range of `recent` to delete when the eviction boundary moves from `before` to `boundary`: entries
/// with `before < expires_at <= boundary`. Earlier entries are gone already, and overlapping range tombstones would
/// cost readers quadratic memory.
#[must_use]
pub const fn eviction_range(before: TimeMs, boundary: TimeMs) -> ([u8; 8], [u8; 8]) {
    (before.next().0.to_be_bytes(), boundary.next().0.to_be_bytes())
}
