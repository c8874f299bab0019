//! Keeps what verification says: findings, the report, its progress, and why it could not begin.
//!
//! Invariant: codes never change once published; the sentences may. A finding names a height or a key wherever the
//! copy lets it.

use std::fmt;
use std::path::PathBuf;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;

use crate::backup::BackupError;
use crate::block::{Block, Items};
use crate::membership::MembershipRecord;
use crate::recovery::Recovered;
use crate::rules::Fault;

/// How much of a chain is looked at; each level proves what the ones before it prove, and more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Which blocks there are: that the headers follow on each other from the genesis on, who was elected, every change
    /// of members, and that a majority signed for the newest certified header, whose hash binds all below it. Above it,
    /// and where a network makes no certificates, each proposer's signature. No transaction is read.
    Headers,
    /// What was written: every transaction is the one that its header names, signed by its sender, and every
    /// certificate is valid. None is executed: what came of them is only what the certified headers say.
    Bodies,
    /// What is true: all transactions are executed again, and headers, results, state, histories and indexes must be
    /// what that gives.
    #[default]
    Replay,
}

impl Level {
    /// As it is written.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Headers => "headers",
            Self::Bodies => "bodies",
            Self::Replay => "replay",
        }
    }

    /// What it leaves open, in a sentence.
    pub(super) const fn leaves_open(self) -> Option<&'static str> {
        match self {
            Self::Headers => Some(
                "transactions, results and state: the headers were read, and of the blocks only elections and changes \
                 of members",
            ),
            Self::Bodies => Some("results and state: no transaction was executed"),
            Self::Replay => None,
        }
    }
}

/// What is asked of a verification.
#[derive(Clone, Debug)]
pub struct VerifyOptions {
    /// How much is looked at.
    pub level: Level,
    /// Where the replay lies, and how far the verification came: one that was interrupted goes on from there. What it
    /// says is believed, so it must be a directory that is closed to others. Without one, a new one is made
    /// where the system has room for such, and removed at the end.
    pub scratch: Option<PathBuf>,
    /// A block that the copy must contain.
    pub expect: Option<(Height, Hash)>,
    /// Verification ends when it has found so much.
    pub max_findings: usize,
}

impl Default for VerifyOptions {
    fn default() -> Self {
        Self {
            level: Level::Replay,
            scratch: None,
            expect: None,
            max_findings: 100,
        }
    }
}

/// How far verification is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// What it does.
    pub step: Step,
    /// How many are done.
    pub done: u64,
    /// How many there are, as far as is known.
    pub total: u64,
}

/// What verification does at the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Checks and replays blocks.
    Blocks,
    /// Compares what follows from the chain with what is stored: counted in column families.
    Records,
    /// Reads the files of a backup: counted in bytes.
    Files,
}

/// What was found out about a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    /// How much was looked at.
    pub level: Level,
    /// Height of the last block that was found good.
    pub height: Height,
    /// Its hash.
    pub tip: Hash,
    /// Transactions up to there.
    pub transactions: u64,
    /// Up to here an earlier verification had checked signatures and executed transactions; zero where there was none.
    pub resumed: Height,
    /// Height that the copy has executed; zero where it has executed nothing.
    pub executed: Height,
    /// Height that the copy knows to be committed.
    pub committed: Height,
    /// Height of the newest certificate, if there is one.
    pub certified: Option<Height>,
    /// Where the chain goes on by the organisations' decision alone, in order: a certificate above one of them proves
    /// nothing of what was lost there.
    pub recoveries: Vec<Recovered>,
    /// All that is wrong; chain before state, and by height or key within.
    pub findings: Vec<Finding>,
    /// Blocks with transactions above the newest certified one: the word of those who proposed them is all that stands
    /// for them. None are counted where the network makes no certificates.
    pub on_trust: u64,
    /// Whether the copy lacks blocks that this level looks at, and says so itself: then it proves less.
    pub partial: bool,
    /// What could not be checked, in sentences: of a copy that has everything, nothing.
    pub unchecked: Vec<String>,
}

impl Report {
    /// Before anything was looked at.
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

    /// Of a copy of which nothing can be checked.
    pub(crate) fn refused(level: Level, findings: Vec<Finding>) -> Self {
        Self {
            findings,
            ..Self::empty(level)
        }
    }

    /// Takes note of blocks that were found good.
    pub(super) fn count(&mut self, blocks: &[Block]) {
        for block in blocks {
            let count = u64::try_from(block.transactions().len()).unwrap_or(u64::MAX);
            self.transactions = self.transactions.saturating_add(count);
            self.certified = self.certified.max(certified_by(block));
            self.recoveries.extend(Recovered::of(block));
        }
    }

    /// Whether nothing is wrong.
    #[must_use]
    pub fn ok(&self) -> bool {
        self.findings.is_empty()
    }

    /// How many blocks follow on the newest certified one.
    #[must_use]
    pub fn not_certified(&self) -> u64 {
        match self.certified {
            Some(certified) => self.height.since(certified),
            None => self.height.next().get(),
        }
    }

    /// How many blocks were checked as chain only: the copy has not executed them, so it has no state to compare.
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

/// The height of the newest certificate in a block that was found good.
fn certified_by(block: &Block) -> Option<Height> {
    let carried = block.body().certificate.as_ref().map(|certificate| certificate.height);
    let of_final = match &block.body().items {
        Items::Membership(record) => match record.as_ref() {
            MembershipRecord::Final { certificate, .. } => Some(certificate.height),
            MembershipRecord::Genesis(_) | MembershipRecord::Joint { .. } | MembershipRecord::Recovery { .. } => None,
        },
        Items::Votes(_) | Items::Transactions(_) => None,
    };
    carried.max(of_final)
}

/// One thing that is wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// Where.
    pub place: Place,
    /// Stable code: those of [`crate::rules::Fault::code`] and of [`Kind`].
    pub kind: &'static str,
    /// What is wrong, in a sentence.
    pub detail: String,
}

impl Finding {
    /// Of a rule that a block breaks.
    pub(super) fn broken(height: Height, fault: &Fault) -> Self {
        Self {
            place: Place::Height(height),
            kind: fault.code(),
            detail: fault.to_string(),
        }
    }

    /// The height, where the finding is about a block.
    #[must_use]
    pub const fn height(&self) -> Option<Height> {
        match &self.place {
            Place::Height(height) => Some(*height),
            Place::Key(_) | Place::File(_) | Place::Copy => None,
        }
    }

    /// The key, where the finding is about a record.
    #[must_use]
    pub fn key(&self) -> Option<&str> {
        match &self.place {
            Place::Key(key) => Some(key),
            Place::Height(_) | Place::File(_) | Place::Copy => None,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.place {
            Place::Height(height) => write!(f, "block {height}: {}", self.detail),
            Place::Key(key) => write!(f, "{key}: {}", self.detail),
            Place::File(name) => write!(f, "file {name}: {}", self.detail),
            Place::Copy => f.write_str(&self.detail),
        }
    }
}

/// What a finding is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A block, or the results of one.
    Height(Height),
    /// A record: `namespace/key` of the state, the id of a transaction, or `meta/` and a name.
    Key(String),
    /// A file of a backup.
    File(String),
    /// The copy as a whole.
    Copy,
}

/// Kinds of findings that are not a broken rule of the chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The copy is of another network than the genesis file.
    WrongNetwork,
    /// The genesis file is not the one that this network was made from.
    WrongGenesis,
    /// The copy's parts disagree about its end, or blocks are missing.
    Truncated,
    /// The copy ends before the expected block.
    Cut,
    /// The copy has another block in the place of the expected one.
    UnexpectedBlock,
    /// Another chain has another block there, and both shall be final.
    Fork,
    /// A header, a body or their bond is damaged.
    DamagedBlock,
    /// A header names another result than replaying gives.
    WrongExecuted,
    /// A record that follows from the chain is not there.
    MissingRecord,
    /// A record that does not follow from the chain.
    ExtraRecord,
    /// A record differs from what follows from the chain.
    ChangedRecord,
    /// A certificate beside the chain is not valid.
    WrongCertificate,
    /// A header stands there without its body, and no certificate shows it to be final.
    NotCertified,
    /// The database cannot read its own files.
    DamagedDatabase,
    /// A backup has no manifest, not a whole one, or one that says something else than its store.
    WrongManifest,
    /// A file of a backup is not there.
    MissingFile,
    /// A file in a backup that its manifest does not name.
    ExtraFile,
    /// A file of a backup is not as it was.
    ChangedFile,
}

impl Kind {
    /// Stable code.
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

    pub(crate) fn at_height(self, height: Height, detail: impl Into<String>) -> Finding {
        self.at(Place::Height(height), detail)
    }

    pub(crate) fn at_key(self, key: impl Into<String>, detail: impl Into<String>) -> Finding {
        self.at(Place::Key(key.into()), detail)
    }

    pub(crate) fn at(self, place: Place, detail: impl Into<String>) -> Finding {
        Finding {
            place,
            kind: self.code(),
            detail: detail.into(),
        }
    }
}

/// Why a copy was not verified at all.
#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    /// There is no data in the directory.
    #[error("{} is neither a node's directory nor its data directory", dir.display())]
    NoStore {
        /// The directory.
        dir: PathBuf,
    },
    /// The system did not let the copy be read: no permission, too many open files, no memory, or an I/O error. This
    /// says nothing about the copy.
    #[error("{} cannot be read: {reason}", path.display())]
    Forbidden {
        /// The file or directory.
        path: PathBuf,
        /// What the system said.
        reason: String,
    },
    /// A node is running on it.
    #[error("{} is in use: stop the node first, or verify a copy", dir.display())]
    InUse {
        /// The directory.
        dir: PathBuf,
    },
    /// The data are of another generation of this program.
    #[error("{} has format {found}, this program verifies format {known}", dir.display())]
    Format {
        /// The directory.
        dir: PathBuf,
        /// The version that it has.
        found: u32,
        /// The version that this program knows.
        known: u32,
    },
    /// The block given as block 0 is none.
    #[error("the genesis file makes no valid block 0: {0}")]
    Genesis(Fault),
    /// A file is no export, or could not be read.
    #[error(transparent)]
    Export(crate::export::ExportError),
    /// A file of a backup could not be read: says nothing about the backup.
    #[error(transparent)]
    Backup(BackupError),
    /// What lies in the scratch directory is about another chain.
    #[error(
        "{} holds what is left of verifying another chain, or a longer one, with block {hash} at height {height}: name \
         another directory, or remove it",
        dir.display()
    )]
    OtherScratch {
        /// The directory.
        dir: PathBuf,
        /// The last block that was verified there.
        height: Height,
        /// Its hash.
        hash: Hash,
    },
    /// What was read once reads otherwise now.
    #[error("the copy changed while it was verified, or its disk fails: {0}")]
    Changed(String),
    /// The scratch state could not be written: says nothing about the copy.
    #[error("the scratch directory cannot be used: {0}")]
    Scratch(String),
}
