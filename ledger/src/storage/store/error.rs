//! Errors of opening or creating a store ([`OpenError`]) and of using it ([`StoreError`]).
//!
//! An error identifies the affected height or record, and includes both values of a mismatch.

use std::path::PathBuf;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};

use super::schema::RequiredLevel;
use crate::chain::block::BlockError;
use crate::encoding::codec::DecodeError;
use crate::execution::governance::Level;

/// The `what` of the [`StoreError::System`] that reports a level above [`Level::HIGHEST`].
const UPGRADE_NEEDED: &str = "upgrade needed";
/// The `what` of the [`StoreError::System`] that reports a failed read of an archive.
const ARCHIVE_FAILED: &str = "archive read failed";

/// Why a store could not be opened or created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// Another process has the store open.
    #[error("{} is in use by another process", dir.display())]
    InUse {
        /// The store's directory.
        dir: PathBuf,
    },
    /// The directory has no store, or its creation was interrupted.
    #[error("there is no store in {}", dir.display())]
    NoStore {
        /// The store's directory.
        dir: PathBuf,
    },
    /// The directory already has a store.
    #[error("there is a store in {} already", dir.display())]
    Exists {
        /// The store's directory.
        dir: PathBuf,
    },
    /// The store has a format version that this program does not support.
    #[error(
        "the store in {} has format {found}, this program reads format {known}: {}",
        dir.display(),
        format_advice(*found, *known)
    )]
    Format {
        /// The store's directory.
        dir: PathBuf,
        /// The store's format version.
        found: u32,
        /// The version that this program reads and writes.
        known: u32,
    },
    /// The database cannot read its own files.
    #[error(
        "the database in {} is damaged and cannot be opened: {text}. Nothing was changed. The other nodes \
             have the whole chain: restore this directory from a backup, or create a new node and add it to the \
             network",
        dir.display()
    )]
    Damaged {
        /// The store's directory.
        dir: PathBuf,
        /// RocksDB's error message.
        text: String,
    },
    /// Another database error, or a missing or invalid record that is needed at startup.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Advice for a store with another format version.
const fn format_advice(found: u32, supported: u32) -> &'static str {
    if found < supported {
        "an earlier version wrote it. Nothing was changed. Keep using that version, or migrate the ledger \
             as described in docs/upgrading.md, \"Store formats\""
    } else {
        "a later version wrote it. Nothing was changed. Use that version"
    }
}

/// An error of a store operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store rejects writes, because it was closed or because an earlier write failed and left the disk in an
    /// unknown state.
    #[error("the store no longer accepts writes: {0}")]
    Poisoned(String),
    /// The store was opened for reading only.
    #[error("the store was opened for reading only")]
    ReadOnly,
    /// A cache-only read needed a record that is not in memory.
    #[error("a cache-only read missed the cache; repeat it as a normal read, which may wait for the disk")]
    NotAtHand,
    /// An executor of this store exists already.
    #[error("the store has an executor already")]
    ExecutorExists,
    /// The block to append does not extend the tip. This poisons the store.
    #[error("block {block} does not extend the tip {tip}")]
    NotNext {
        /// The rejected block.
        block: BlockId,
        /// The tip of the log.
        tip: BlockId,
    },
    /// The block offered as a repair is not the one that the chain has at its height. This poisons the store.
    #[error(
        "cannot repair the log with block {block}: {}",
        match expected {
            Some(hash) => format!("the chain expects the hash {hash} at that height"),
            None => "the hash that the chain expects at that height is not known".to_owned(),
        }
    )]
    NotRestorable {
        /// The rejected block.
        block: BlockId,
        /// The hash that the chain has at that height, if it is known.
        expected: Option<Hash>,
    },
    /// A truncation would remove executed blocks, or leave no tip. This poisons the store.
    #[error("cannot truncate from {from}: executed to {executed}, tip {tip}")]
    Truncation {
        /// The first height to remove.
        from: Height,
        /// Last executed height.
        executed: Height,
        /// The tip of the log.
        tip: BlockId,
    },
    /// The block to execute does not follow the last executed one, or is not in the log.
    #[error("block {block} is not the next to execute, or not in the log: executed to {executed}")]
    NotExecutable {
        /// The rejected block.
        block: BlockId,
        /// The last executed block.
        executed: BlockId,
    },
    /// Only the block's header is stored, because the block was pruned or has not been backfilled yet. This is not
    /// corruption.
    #[error("block {height} is not kept here: this node has the blocks from {from} on")]
    NotHere {
        /// The height of the requested block.
        height: Height,
        /// The first height above it that is stored in full.
        from: Height,
    },
    /// A block is corrupt, unreadable or missing.
    #[error("block {height} {}: {damage}", describe_failure(damage))]
    DamagedBlock {
        /// The height of the block.
        height: Height,
        /// What is wrong with it.
        damage: BlockCorruption,
    },
    /// A record is corrupt or missing.
    #[error("record {key} in {family} is damaged: {error}")]
    DamagedRecord {
        /// Name of the column family.
        family: &'static str,
        /// The key, escaped.
        key: String,
        /// What is wrong with it.
        error: RecordCorruption,
    },
    /// RocksDB returned an error.
    #[error("the database failed: {0}")]
    Database(String),
    /// A read failed with an I/O error. The stored data may be intact.
    #[error("disk read failed: {0}")]
    Disk(String),
    /// An operating system call failed, this program is too old for the chain ([`Self::is_upgrade_needed`]), or the
    /// archive failed ([`Self::is_archive_failure`]).
    #[error("{what}: {error}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// The error message.
        error: String,
    },
}

impl StoreError {
    pub(crate) fn upgrade_needed(RequiredLevel { level, height }: RequiredLevel) -> Self {
        Self::System {
            what: UPGRADE_NEEDED,
            error: format!(
                "block {height} raises the chain to protocol level {level}, and this version implements only up to \
                 level {}",
                Level::HIGHEST
            ),
        }
    }

    /// Whether the chain has a valid upgrade to a level that this program does not implement. Nothing is corrupt.
    #[must_use]
    pub fn is_upgrade_needed(&self) -> bool {
        matches!(self, Self::System { what, .. } if *what == UPGRADE_NEEDED)
    }

    pub(super) fn archive_failed(height: Height, reason: &str) -> Self {
        Self::System { what: ARCHIVE_FAILED, error: format!("block {height} is pruned on this node, and {reason}") }
    }

    /// Whether the archive could not supply a pruned block. The store itself is intact.
    #[must_use]
    pub fn is_archive_failure(&self) -> bool {
        matches!(self, Self::System { what, .. } if *what == ARCHIVE_FAILED)
    }

    /// Whether a read failed with an I/O error instead of returning corrupt data, so that a retry may succeed.
    #[must_use]
    pub const fn is_transient(&self) -> bool {
        matches!(self, Self::Disk(_) | Self::DamagedBlock { damage: BlockCorruption::NotRead(_), .. })
    }

    /// Whether the cause lies outside the stored data: too many open files, no memory, no permission, a full disk or an
    /// I/O error. Such an error is no evidence of corruption, and must not be reported as that.
    #[must_use]
    pub fn is_environmental(&self) -> bool {
        matches!(self, Self::System { .. }) || self.message().is_some_and(is_environmental)
    }

    /// Whether the device failed to read (`EIO`). If a sector is bad, only writing the data again helps.
    pub(super) fn is_device_error(&self) -> bool {
        self.message().is_some_and(|message| message.contains("Input/output error"))
    }

    /// RocksDB's message, if the error came from RocksDB.
    pub(super) fn message(&self) -> Option<&str> {
        match self {
            Self::Database(message)
            | Self::Disk(message)
            | Self::Poisoned(message)
            | Self::DamagedBlock {
                damage: BlockCorruption::NotRead(message) | BlockCorruption::Unreadable(message),
                ..
            } => Some(message),
            _ => None,
        }
    }
}

impl OpenError {
    /// Whether the store requires a later version of the program. See [`StoreError::is_upgrade_needed`].
    #[must_use]
    pub fn is_upgrade_needed(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_upgrade_needed())
    }

    /// Whether the cause lies outside the store. See [`StoreError::is_environmental`].
    #[must_use]
    pub fn is_environmental(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_environmental())
    }
}

/// Whether a message from RocksDB reports a failure of the operating system or the device.
///
/// The C API passes errors as text only, and RocksDB wraps some I/O errors in a "Corruption" status. A missing database
/// file counts as corruption, although RocksDB reports it as an I/O error.
pub(crate) fn is_environmental(message: &str) -> bool {
    let is_io = message.contains("IO error: ") && !is_missing_file(message);
    is_io || message.contains("Memory limit reached")
}

pub(super) fn is_missing_file(message: &str) -> bool {
    let causes = ["No such file or directory", "Is a directory"];
    causes.iter().any(|cause| message.contains(cause))
}

const fn describe_failure(corruption: &BlockCorruption) -> &'static str {
    match corruption {
        BlockCorruption::NotRead(_) => "cannot be read",
        _ => "is damaged",
    }
}

/// What is wrong with a stored block.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlockCorruption {
    /// RocksDB reports corruption when reading the header or the body.
    #[error("the database cannot read it: {0}")]
    Unreadable(String),
    /// The read failed with an I/O error. The block may be intact.
    #[error("disk read failed: {0}")]
    NotRead(String),
    /// The header record cannot be decoded.
    #[error("the header's record is {0}")]
    Record(DecodeError),
    /// The stored header does not match the hash stored with it.
    #[error("the header does not have the hash that is stored with it")]
    Hash,
    /// The stored header belongs to this other height.
    #[error("the header is that of block {0}")]
    Height(Height),
    /// There is a header but no body.
    #[error("its body is missing")]
    NoBody,
    /// There is a body but no header, or a gap below the tip.
    #[error("its header is missing")]
    NoHeader,
    /// The header and the body do not form a valid block.
    #[error(transparent)]
    Block(#[from] BlockError),
    /// A header refers to this block as its membership block, but it contains no membership.
    #[error("it carries no membership")]
    NoMembership,
    /// The block's `previous` hash does not match the block stored below it.
    #[error("it does not link to the previous block")]
    Chain,
}

/// What is wrong with a stored record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordCorruption {
    /// The record cannot be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The record is missing.
    #[error("it is missing")]
    Missing,
    /// The record refers to a block, transaction or operation that does not exist, or disagrees with a related record.
    #[error("it refers to data that is missing or does not match")]
    Dangling,
}

impl From<rocksdb::Error> for StoreError {
    fn from(error: rocksdb::Error) -> Self {
        Self::Database(error.into_string())
    }
}
