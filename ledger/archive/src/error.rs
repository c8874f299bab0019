//! The error type of the crate, and the findings that describe damage.

use std::fmt::Display;
use std::io;

use quipu_crypto::id::{Height, NetworkId};
use quipu_ledger::governance::Level;
use quipu_ledger::recorded::ContextError;
use quipu_ledger::verify::{AuditFinding, FindingKind, FindingLocation};

use crate::name::SegmentLength;

/// Why an archive could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The name of the place or its settings are not usable.
    #[error("{0}")]
    Settings(String),
    /// The storage failed or did not answer in time. This says nothing about the archive's validity.
    #[error("the archive {place} cannot be reached: {error}")]
    Unavailable {
        /// The directory or the URL.
        place: String,
        /// What the storage reported.
        error: io::Error,
    },
    /// The place has neither a manifest nor segments.
    #[error("there is no archive in {0}")]
    NoArchive(String),
    /// The archive's contents are wrong or incomplete.
    #[error("the archive is damaged: {0}")]
    Damaged(AuditFinding),
    /// The archive has a format that this program does not know.
    #[error("upgrade needed: the archive has format {0}, which this version cannot read")]
    NewerFormat(u32),
    /// The chain moves to a protocol level that this program does not implement.
    #[error("upgrade needed: the chain moves to protocol level {0}, which this version does not implement")]
    UpgradeNeeded(Level),
    /// The blocks to add belong to another network than the archive.
    #[error("the archive belongs to network {archive}, but the blocks belong to network {blocks}")]
    OtherNetwork {
        /// The network in the archive's manifest.
        archive: NetworkId,
        /// The network of the blocks.
        blocks: NetworkId,
    },
    /// The archive was created with another segment length than the one requested.
    #[error("the archive has segments of {0} blocks, and that cannot be changed")]
    OtherLength(SegmentLength),
    /// The blocks to add are damaged, or are not the chain that the archive holds. They were not stored.
    #[error("the blocks cannot be added to the archive: {0}")]
    Refused(AuditFinding),
    /// The temporary file of a segment failed.
    #[error("cannot use a temporary file for a segment: {0}")]
    Scratch(io::Error),
}

impl ArchiveError {
    /// The error for a block after which there is no context.
    pub(crate) fn of_context(height: Height, error: ContextError) -> Self {
        let (kind, detail) = match error {
            ContextError::UpgradeNeeded(level) => return Self::UpgradeNeeded(level),
            ContextError::Invalid(error) => (error.code(), error.to_string()),
            other => (FindingKind::DamagedBlock.code(), other.to_string()),
        };
        let place = FindingLocation::Height(height);
        Self::Damaged(AuditFinding { place, kind, detail })
    }
}

/// Runs `read` again if it finds damage. Damage counts only if it persists, because bytes can change on their way from
/// the storage, and a writer can replace a file between two requests.
pub(crate) fn confirm_damage<T>(mut read: impl FnMut() -> Result<T, ArchiveError>) -> Result<T, ArchiveError> {
    match read() {
        Err(ArchiveError::Damaged(_)) => read(),
        result => result,
    }
}

/// A finding about the block at `height`.
pub(crate) fn at_block(kind: FindingKind, height: Height, detail: impl Display) -> AuditFinding {
    AuditFinding { place: FindingLocation::Height(height), kind: kind.code(), detail: detail.to_string() }
}

/// A finding about a file of the archive.
pub(crate) fn at_file(kind: FindingKind, name: impl Display, detail: impl Display) -> AuditFinding {
    AuditFinding { place: FindingLocation::File(name.to_string()), kind: kind.code(), detail: detail.to_string() }
}

impl From<AuditFinding> for ArchiveError {
    fn from(finding: AuditFinding) -> Self {
        Self::Damaged(finding)
    }
}
