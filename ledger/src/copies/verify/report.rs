//! The options and outputs of verification: the report, progress and errors.

use std::path::PathBuf;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs};

use crate::chain::block::{Block, Items};
use crate::chain::membership::MembershipRecord;
use crate::chain::recovery::RecoverySummary;
use crate::chain::rules::BlockValidationError;
use crate::copies::backup::BackupError;
pub use crate::copies::finding::{AuditFinding, FindingKind, FindingLocation};
use crate::storage::store::StoreError;

/// How thoroughly a chain is verified. Each level includes the checks of the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Checks the hash chain from the genesis, elections, membership changes and the newest certificate, which covers
    /// all earlier blocks. Checks the proposer's signature on blocks that no certificate covers. Reads no transactions.
    Headers,
    /// Also checks every certificate, and that every transaction matches its header and is signed by its sender.
    /// Executes nothing, so the results in the headers are not checked.
    Bodies,
    /// Also executes every transaction, and compares the outcome with the headers and with the stored results, state,
    /// key history and indexes.
    #[default]
    Replay,
}

impl Level {
    /// The level's name on the command line and in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Headers => "headers",
            Self::Bodies => "bodies",
            Self::Replay => "replay",
        }
    }

    /// Describes what this level does not check.
    pub(super) const fn unchecked_note(self) -> Option<&'static str> {
        match self {
            Self::Headers => {
                Some("transactions, results and state: only headers, elections and membership changes were read")
            }
            Self::Bodies => Some("results and state: no transaction was executed"),
            Self::Replay => None,
        }
    }
}

/// The options of a verification.
#[derive(Clone, Debug)]
pub struct VerifyOptions {
    /// How thoroughly to verify.
    pub level: Level,
    /// A directory for the replay and saved progress, so that an interrupted verification can resume. Its contents are
    /// trusted, so other users must have no access. If `None`, a temporary directory is used and removed afterwards.
    pub scratch: Option<PathBuf>,
    /// The height and hash of a block that the copy must contain.
    pub expect: Option<(Height, Hash)>,
    /// The maximum number of findings to report.
    pub max_findings: usize,
}

impl Default for VerifyOptions {
    fn default() -> Self {
        Self { level: Level::Replay, scratch: None, expect: None, max_findings: 100 }
    }
}

/// A progress update of a verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerifyProgress {
    /// The current phase, which determines the unit of `done` and `total`.
    pub step: VerifyPhase,
    /// The units completed.
    pub done: u64,
    /// The total number of units, as far as it is known.
    pub total: u64,
}

/// A phase of verification.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyPhase {
    /// Checking and replaying blocks. Progress counts blocks.
    Blocks,
    /// Comparing derived records with the replay. Progress counts column families.
    Records,
    /// Reading the files of a backup. Progress counts bytes.
    Files,
}

/// The result of verifying a chain or a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifyReport {
    /// The level of the verification.
    pub level: Level,
    /// The height of the last valid block.
    pub height: Height,
    /// The hash of the last valid block.
    pub tip: Hash,
    /// The number of transactions up to that block.
    pub transactions: u64,
    /// The height up to which the work of an earlier run was reused, or zero.
    pub resumed: Height,
    /// The height up to which the copy has executed the chain, or zero.
    pub executed: Height,
    /// Height that the copy knows to be committed.
    pub committed: Height,
    /// Height of the newest certificate, if there is one.
    pub certified: Option<Height>,
    /// The forced recoveries in the chain, in order. At each, the chain continues on the organisations' authority
    /// alone, and later certificates prove nothing about blocks that were lost there.
    pub recoveries: Vec<RecoverySummary>,
    /// The problems found. Those in the chain come before those in stored records, each group by height or key.
    pub findings: Vec<AuditFinding>,
    /// The number of blocks with transactions above the newest certificate, for which only their proposer's signature
    /// vouches. Zero if the network makes no certificates.
    pub on_trust: u64,
    /// Whether this level needs bodies that the copy has pruned or not backfilled yet, so that verification is
    /// incomplete.
    pub partial: bool,
    /// Descriptions of what was not checked, because of the level or because the copy lacks data.
    pub unchecked: Vec<String>,
}

/// A [`VerifyReport`] together with the chain's protocol level.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChainAudit {
    /// What was verified and found.
    pub report: VerifyReport,
    /// The level after the last valid block. `None` if the transactions that would show it were not read.
    pub protocol_level: Option<crate::execution::governance::Level>,
    /// The records of intents after the last replayed block. Empty if the chain was not replayed.
    pub intents: crate::applications::intent::IntentRecords,
    /// The records of shards after that block. Empty if the chain was not replayed.
    pub shards: super::shards::ShardRecords,
    /// Whether the ledger is known to have a sharded namespace. Without a replay, only a store shows that.
    pub is_shard: bool,
    /// The time of the last block, if the chain was verified up to its end.
    pub time: Option<TimeMs>,
}

impl From<VerifyReport> for ChainAudit {
    fn from(report: VerifyReport) -> Self {
        Self {
            report,
            protocol_level: None,
            intents: crate::applications::intent::IntentRecords::default(),
            shards: super::shards::ShardRecords::default(),
            is_shard: false,
            time: None,
        }
    }
}

impl VerifyReport {
    /// The report before any block is verified.
    pub(super) const fn empty(level: Level) -> Self {
        Self {
            level,
            height: Height::ZERO,
            tip: Hash::ZERO,
            transactions: 0,
            resumed: Height::ZERO,
            executed: Height::ZERO,
            committed: Height::ZERO,
            certified: None,
            recoveries: Vec::new(),
            findings: Vec::new(),
            on_trust: 0,
            partial: false,
            unchecked: Vec::new(),
        }
    }

    /// The report for a copy that was rejected before any block was verified.
    #[must_use]
    pub fn refused(level: Level, findings: Vec<AuditFinding>) -> Self {
        Self { findings, ..Self::empty(level) }
    }

    /// Adds validated blocks to the transaction count, the certified height and the list of recoveries.
    pub(super) fn add_blocks(&mut self, blocks: &[Block]) {
        for block in blocks {
            let count = u64::try_from(block.transactions().len()).unwrap_or(u64::MAX);
            self.transactions = self.transactions.saturating_add(count);
            self.certified = self.certified.max(certified_by(block));
            self.recoveries.extend(RecoverySummary::of(block));
        }
    }

    /// Whether there are no findings.
    #[must_use]
    pub fn ok(&self) -> bool {
        self.findings.is_empty()
    }

    /// The number of blocks above the newest certified one, or of all blocks if none is certified.
    #[must_use]
    pub fn not_certified(&self) -> u64 {
        match self.certified {
            Some(certified) => self.height.since(certified),
            None => self.height.next().get(),
        }
    }

    /// The number of blocks that the copy has not executed, and for which it has no state to compare.
    #[must_use]
    pub fn not_executed(&self) -> u64 {
        self.height.since(self.executed)
    }

    /// How many blocks the copy does not know to be committed; they may still be replaced.
    #[must_use]
    pub fn not_committed(&self) -> u64 {
        self.height.since(self.committed)
    }
}

/// The greatest height certified by a certificate inside this validated block.
fn certified_by(block: &Block) -> Option<Height> {
    let carried = block.body().certificate.as_ref().map(|certificate| certificate.height);
    let in_membership = match &block.body().items {
        Items::Membership(record) => match record.as_ref() {
            MembershipRecord::Final { certificate, .. } => Some(certificate.height),
            MembershipRecord::Genesis(_) | MembershipRecord::Joint { .. } | MembershipRecord::Recovery { .. } => None,
        },
        Items::Votes(_) | Items::Transactions(_) => None,
    };
    carried.max(in_membership)
}

impl AuditFinding {
    /// The finding for a block that breaks a chain rule.
    pub(super) fn from_rule_violation(height: Height, error: &BlockValidationError) -> Self {
        Self { place: FindingLocation::Height(height), kind: error.code(), detail: error.to_string() }
    }
}

impl FindingKind {
    pub(crate) fn at_height(self, height: Height, detail: impl Into<String>) -> AuditFinding {
        self.at(FindingLocation::Height(height), detail)
    }

    pub(crate) fn at_key(self, key: impl Into<String>, detail: impl Into<String>) -> AuditFinding {
        self.at(FindingLocation::Key(key.into()), detail)
    }

    pub(crate) fn at(self, location: FindingLocation, detail: impl Into<String>) -> AuditFinding {
        AuditFinding { place: location, kind: self.code(), detail: detail.into() }
    }
}

/// Why verification could not be carried out.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// There is no data in the directory.
    #[error("{} is neither a node's directory nor its data directory", dir.display())]
    NoStore {
        /// The directory that was to be verified.
        dir: PathBuf,
    },
    /// Reading the copy failed for an outside reason: no permission, too many open files, no memory, or an I/O error.
    /// This says nothing about the copy's validity.
    #[error("{} cannot be read: {reason}", path.display())]
    Forbidden {
        /// The file or directory.
        path: PathBuf,
        /// The error message from the system.
        reason: String,
    },
    /// A running node is using the directory.
    #[error("{} is in use: stop the node first, or verify a copy", dir.display())]
    InUse {
        /// The directory that was to be verified.
        dir: PathBuf,
    },
    /// The copy has a format version that this program does not support.
    #[error("{} has format {found}, this program verifies format {known}", dir.display())]
    Format {
        /// The directory that was to be verified.
        dir: PathBuf,
        /// The copy's format version.
        found: u32,
        /// The format version that this program supports.
        known: u32,
    },
    /// The given genesis block is invalid.
    #[error("the genesis file does not produce a valid block 0: {0}")]
    Genesis(BlockValidationError),
    /// The file is not an export, or could not be read.
    #[error(transparent)]
    Export(crate::copies::export::ExportError),
    /// A file of a backup could not be read, or this program is too old for the chain ([`Self::is_upgrade_needed`]).
    /// This says nothing about the backup's or the chain's validity.
    #[error(transparent)]
    Backup(BackupError),
    /// The scratch directory holds progress from a different or longer chain.
    #[error(
        "{} holds progress from verifying another chain, or a longer one, with block {hash} at height \
             {height}: use another directory, or remove it",
        dir.display()
    )]
    OtherScratch {
        /// The scratch directory.
        dir: PathBuf,
        /// The height of the last block verified there.
        height: Height,
        /// The hash of that block.
        hash: Hash,
    },
    /// A second read of the copy returned different data.
    #[error("the copy changed during verification, or its disk is failing: {0}")]
    Changed(String),
    /// The scratch directory or the replay in it failed. This says nothing about the copy's validity.
    #[error("the scratch directory cannot be used: {0}")]
    Scratch(String),
}

impl VerifyError {
    pub(super) fn upgrade_needed(error: StoreError) -> Self {
        Self::Backup(BackupError::Store(error.into()))
    }

    /// Whether verification stopped at a valid upgrade to a level that this program does not implement.
    #[must_use]
    pub fn is_upgrade_needed(&self) -> bool {
        matches!(self, Self::Backup(BackupError::Store(error)) if error.is_upgrade_needed())
    }
}
