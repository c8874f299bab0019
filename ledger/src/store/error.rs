//! Keeps what can go wrong with a store: when it is opened or made ([`OpenError`]), when it is used ([`StoreError`]).
//!
//! Invariant: an error names the height or the record that it is about, and both values where two should be equal.

use std::path::PathBuf;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height};

use crate::block::BlockError;
use crate::codec::DecodeError;

/// Why a store was not opened, or not made.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// Another process has it open.
    #[error("{} is in use by another process", dir.display())]
    InUse {
        /// The store's directory.
        dir: PathBuf,
    },
    /// There is no store, or one whose making was cut short.
    #[error("there is no store in {}", dir.display())]
    NoStore {
        /// The directory.
        dir: PathBuf,
    },
    /// There is one already.
    #[error("there is a store in {} already", dir.display())]
    Exists {
        /// The directory.
        dir: PathBuf,
    },
    /// It was written by another generation of this program.
    #[error(
        "the store in {} has format {found}, this program reads format {known}: {}",
        dir.display(),
        other_version(*found, *known)
    )]
    Format {
        /// The directory.
        dir: PathBuf,
        /// The version that it has.
        found: u32,
        /// The version that this program reads and writes.
        known: u32,
    },
    /// The database cannot read its own files.
    #[error(
        "the database in {} is damaged and cannot be opened: {text}. Nothing was changed. The other nodes have the \
         whole chain: put back a copy of this directory, or make a new node and have it added to the network",
        dir.display()
    )]
    Damaged {
        /// The store's directory.
        dir: PathBuf,
        /// What the database says.
        text: String,
    },
    /// It opened, but holds something that it cannot hold.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// What to do with a store of another format.
const fn other_version(found: u32, known: u32) -> &'static str {
    if found < known {
        "an earlier version wrote it. Nothing was changed. Go on with that version, or carry the ledger over as in \
         docs/operating.md, \"Upgrading\""
    } else {
        "a later version wrote it. Nothing was changed. Use that version"
    }
}

/// Why the store did not do what it was asked for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// A write failed before, and nobody knows what is on disk; or the store was closed. Nothing is written any more.
    #[error("the store takes no more writes: {0}")]
    Poisoned(String),
    /// The store was opened for reading only.
    #[error("the store was opened for reading only")]
    ReadOnly,
    /// What was to be read from memory alone is not there.
    #[error("the record is not in memory")]
    NotAtHand,
    /// An executor of this store exists already.
    #[error("the store has an executor already")]
    ExecutorExists,
    /// A block was to be appended that does not follow on the tip. The store is poisoned by it.
    #[error("block {block} does not follow on the tip {tip}")]
    NotNext {
        /// The block.
        block: BlockId,
        /// The tip.
        tip: BlockId,
    },
    /// A block was to be written back that is not the one that stands there. The store is poisoned by it.
    #[error("block {block} is not the one to write back: the chain has {expected:?} there")]
    NotRestorable {
        /// The block.
        block: BlockId,
        /// What the chain names at its height, where it names any.
        expected: Option<Hash>,
    },
    /// Blocks were to be cut off that are executed, or do not exist. The store is poisoned by it.
    #[error("cannot truncate from {from}: executed to {executed}, tip {tip}")]
    Truncation {
        /// First height to be cut off.
        from: Height,
        /// Last executed height.
        executed: Height,
        /// The tip.
        tip: BlockId,
    },
    /// A block was to be executed that is not the next one, or not in the log.
    #[error("block {block} is not the next to execute, or not in the log: executed to {executed}")]
    NotExecutable {
        /// The block.
        block: BlockId,
        /// The last executed block.
        executed: BlockId,
    },
    /// Of a block only the header is here: the node began above it, or has pruned it. It is not damaged.
    #[error("block {height} is not kept here: this node has what happened from block {from} on")]
    NotHere {
        /// Its height.
        height: Height,
        /// The first height above it of which everything is here.
        from: Height,
    },
    /// A block is damaged or missing.
    #[error("block {height} {}: {damage}", verdict(damage))]
    DamagedBlock {
        /// Its height.
        height: Height,
        /// How.
        damage: BlockDamage,
    },
    /// A record is damaged or missing.
    #[error("record {key} in {family} is damaged: {error}")]
    DamagedRecord {
        /// Name of the column family.
        family: &'static str,
        /// The key, escaped.
        key: String,
        /// How.
        error: RecordDamage,
    },
    /// The database answered with an error.
    #[error("the database failed: {0}")]
    Database(String),
    /// The disk did not answer: nothing is known of what lies there.
    #[error("the disk did not answer: {0}")]
    Disk(String),
    /// The operating system answered with an error.
    #[error("{what}: {error}")]
    System {
        /// What was tried.
        what: &'static str,
        /// The answer.
        error: String,
    },
}

impl StoreError {
    /// Whether the disk did not answer, as opposed to having answered with something damaged: it may do so later.
    #[must_use]
    pub const fn may_pass(&self) -> bool {
        matches!(
            self,
            Self::Disk(_)
                | Self::DamagedBlock {
                    damage: BlockDamage::NotRead(_),
                    ..
                }
        )
    }

    /// Whether the cause lies outside the stored data: too many open files, no memory, no permission, a full disk or an
    /// I/O error. Such an error is no evidence of corruption, and must not be reported as that.
    #[must_use]
    pub fn is_environmental(&self) -> bool {
        matches!(self, Self::System { .. }) || self.message().is_some_and(is_environmental)
    }

    /// Whether the device failed to read (`EIO`). If a sector is bad, only writing the data again helps.
    pub(super) fn is_device_error(&self) -> bool {
        self.message()
            .is_some_and(|message| message.contains("Input/output error"))
    }

    /// What RocksDB said, if the error comes from there.
    pub(super) fn message(&self) -> Option<&str> {
        match self {
            Self::Database(message)
            | Self::Disk(message)
            | Self::Poisoned(message)
            | Self::DamagedBlock {
                damage: BlockDamage::NotRead(message) | BlockDamage::Unreadable(message),
                ..
            } => Some(message),
            _ => None,
        }
    }
}

impl OpenError {
    /// Whether the cause lies outside the store. See [`StoreError::is_environmental`].
    #[must_use]
    pub fn is_environmental(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_environmental())
    }
}

/// Whether a message from RocksDB reports a failure of the operating system or the device.
///
/// The C API passes errors as text only, and RocksDB wraps some I/O errors in a "Corruption" status. A file that the
/// database needs and that is not there is damage, although it is reported as an I/O error.
pub(crate) fn is_environmental(message: &str) -> bool {
    let is_io = message.contains("IO error: ") && !is_missing_file(message);
    is_io || message.contains("Memory limit reached")
}

pub(super) fn is_missing_file(message: &str) -> bool {
    let causes = ["No such file or directory", "Is a directory"];
    causes.iter().any(|cause| message.contains(cause))
}

const fn verdict(damage: &BlockDamage) -> &'static str {
    match damage {
        BlockDamage::NotRead(_) => "cannot be read",
        _ => "is damaged",
    }
}

/// How a block is damaged.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BlockDamage {
    /// The database cannot read one of its records.
    #[error("the database cannot read it: {0}")]
    Unreadable(String),
    /// The disk did not answer.
    #[error("the disk did not answer: {0}")]
    NotRead(String),
    /// Its header's record cannot be read.
    #[error("the header's record is {0}")]
    Record(DecodeError),
    /// The stored hash is not that of the stored header.
    #[error("the header does not have the hash that is stored with it")]
    Hash,
    /// The header is of another height.
    #[error("the header is that of block {0}")]
    Height(Height),
    /// There is a header but no body.
    #[error("its body is missing")]
    NoBody,
    /// There is a body but no header, or a gap below the tip.
    #[error("its header is missing")]
    NoHeader,
    /// Header and body are not a block.
    #[error(transparent)]
    Block(#[from] BlockError),
    /// The chain names it for its membership, and it carries none.
    #[error("it carries no membership")]
    NoMembership,
    /// It does not follow on the block below it.
    #[error("it does not name the block below it")]
    Chain,
}

/// How a record is damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordDamage {
    /// Its bytes are not valid.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// There is none.
    #[error("it is missing")]
    Missing,
    /// It points to a transaction or an operation that is not there.
    #[error("it points to what is not there")]
    Dangling,
}

impl From<rocksdb::Error> for StoreError {
    fn from(error: rocksdb::Error) -> Self {
        Self::Database(error.into_string())
    }
}
