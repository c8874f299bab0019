//! Findings: what is wrong with a chain or a copy. They need no store, so that an archive can report them without one.
//!
//! Finding codes are stable, but their messages may change. A finding identifies a height or a key whenever possible.

use std::fmt;

use quipu_crypto::id::Height;

/// A problem that verification found in the chain or the copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditFinding {
    /// The block, record or file that is affected.
    pub place: FindingLocation,
    /// A stable code: that of a broken chain rule, or a [`FindingKind::code`].
    pub kind: &'static str,
    /// A human-readable description.
    pub detail: String,
}

impl AuditFinding {
    /// The height, if the finding is about a block.
    #[must_use]
    pub const fn height(&self) -> Option<Height> {
        match &self.place {
            FindingLocation::Height(height) => Some(*height),
            FindingLocation::Key(_) | FindingLocation::File(_) | FindingLocation::Copy => None,
        }
    }

    /// The key, if the finding is about a record.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        match &self.place {
            FindingLocation::Key(key) => Some(key),
            FindingLocation::Height(_) | FindingLocation::File(_) | FindingLocation::Copy => None,
        }
    }
}

impl fmt::Display for AuditFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            FindingLocation::Height(height) => write!(f, "block {height}: {}", self.detail),
            FindingLocation::Key(key) => write!(f, "{key}: {}", self.detail),
            FindingLocation::File(name) => write!(f, "file {name}: {}", self.detail),
            FindingLocation::Copy => f.write_str(&self.detail),
        }
    }
}

/// What a finding is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FindingLocation {
    /// A block, or its results.
    Height(Height),
    /// A record: `namespace/key` in the state, a transaction id, or a column family and key such as `meta/format`.
    Key(String),
    /// A file of a backup.
    File(String),
    /// The copy as a whole.
    Copy,
}

/// The kinds of findings other than broken chain rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FindingKind {
    /// The copy belongs to a different network than the genesis file.
    WrongNetwork,
    /// The genesis file shares node keys with the copy's network, but is not the file that founded it.
    WrongGenesis,
    /// Blocks are missing, or the copy's records disagree about where the chain ends.
    Truncated,
    /// The copy ends before the expected block.
    Cut,
    /// The copy has a different block at the expected block's height.
    UnexpectedBlock,
    /// Two chains have different blocks at this height, and both claim to be final.
    Fork,
    /// A header or body is corrupt, or they do not match each other.
    DamagedBlock,
    /// A header's execution commitment differs from the replay or from the stored data.
    WrongExecuted,
    /// A record that the copy should have is missing.
    MissingRecord,
    /// The copy has a record that it should not have.
    ExtraRecord,
    /// A record does not have the expected value.
    ChangedRecord,
    /// A separately stored certificate is invalid.
    WrongCertificate,
    /// A block's body is absent, and no certificate proves its header final.
    NotCertified,
    /// The database cannot read its own files.
    DamagedDatabase,
    /// A backup's manifest is missing or incomplete, or does not match its store.
    WrongManifest,
    /// A file listed in a backup's manifest is missing.
    MissingFile,
    /// A backup has a file that its manifest does not list.
    ExtraFile,
    /// A file of a backup has a different size or hash than its manifest says.
    ChangedFile,
}

impl FindingKind {
    /// The stable code that reports use for this kind.
    #[must_use]
    pub const fn code(self) -> &'static str {
        match self {
            Self::WrongNetwork => "other_network",
            Self::WrongGenesis => "wrong_genesis",
            Self::Truncated => "truncated",
            Self::Cut => "cut",
            Self::UnexpectedBlock => "unexpected_block",
            Self::Fork => "fork",
            Self::DamagedBlock => "damaged_block",
            Self::WrongExecuted => "wrong_executed",
            Self::MissingRecord => "missing_record",
            Self::ExtraRecord => "extra_record",
            Self::ChangedRecord => "changed_record",
            Self::WrongCertificate => "wrong_stored_certificate",
            Self::NotCertified => "not_certified",
            Self::DamagedDatabase => "damaged_database",
            Self::WrongManifest => "wrong_manifest",
            Self::MissingFile => "missing_file",
            Self::ExtraFile => "extra_file",
            Self::ChangedFile => "changed_file",
        }
    }
}
