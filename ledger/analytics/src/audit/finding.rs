//! Findings as stages pass them on, and the bounded list that keeps the earliest.

use quipu_crypto::id::Height;
use quipu_ledger::governance::Level;
use quipu_ledger::verify::{AuditFinding, FindingKind, FindingLocation};
use serde::{Deserialize, Serialize};

/// The most findings that are kept, whatever the user asks for, so that they fit into a packet.
const MAX_FINDINGS: usize = 1000;

/// An [`AuditFinding`] that can be encoded.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Finding {
    place: Place,
    /// The block with a false outcome, which orders the findings about one header. `Height::MAX` for other findings.
    cause: Height,
    kind: String,
    detail: String,
}

/// The order of the variants is that of the report.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Place {
    Block(Height),
    File(String),
    Archive,
}

/// What ends the valid part of a chain.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Stop {
    Finding(Finding),
    UpgradeNeeded(Level),
}

impl Finding {
    pub(super) fn at(height: Height, kind: &str, detail: String) -> Self {
        Self { place: Place::Block(height), cause: Height::MAX, kind: kind.to_owned(), detail }
    }

    /// The finding that the header at `height` commits to a false outcome in the block at `cause`.
    pub(super) fn false_outcome(height: Height, cause: Height, detail: String) -> Self {
        Self { cause, ..Self::wrong_executed(height, detail) }
    }

    /// The finding that the header at `height` commits to something that execution does not give.
    pub(super) fn wrong_executed(height: Height, detail: String) -> Self {
        Self::at(height, FindingKind::WrongExecuted.code(), detail)
    }
}

impl From<AuditFinding> for Finding {
    fn from(finding: AuditFinding) -> Self {
        let place = match finding.place {
            FindingLocation::Height(height) => Place::Block(height),
            FindingLocation::File(name) => Place::File(name),
            FindingLocation::Key(_) | FindingLocation::Copy => Place::Archive,
        };
        Self { place, cause: Height::MAX, kind: finding.kind.to_owned(), detail: finding.detail }
    }
}

impl From<Finding> for AuditFinding {
    fn from(finding: Finding) -> Self {
        let place = match finding.place {
            Place::Block(height) => FindingLocation::Height(height),
            Place::File(name) => FindingLocation::File(name),
            Place::Archive => FindingLocation::Copy,
        };
        // The released type needs a static string. A report has a bounded number of these short codes.
        let kind = finding.kind.leak();
        let detail = finding.detail;
        Self { place, kind, detail }
    }
}

/// The earliest findings, sorted.
pub(super) struct Findings {
    list: Vec<Finding>,
    limit: usize,
}

impl Findings {
    pub(super) fn new(limit: usize) -> Self {
        let list = Vec::new();
        let limit = limit.clamp(1, MAX_FINDINGS);
        Self { list, limit }
    }

    pub(super) const fn is_full(&self) -> bool {
        self.list.len() >= self.limit
    }

    pub(super) fn extend(&mut self, findings: impl IntoIterator<Item = Finding>) {
        for finding in findings {
            self.list.insert(self.list.partition_point(|other| *other < finding), finding);
            self.list.truncate(self.limit);
        }
    }

    pub(super) fn into_list(self) -> Vec<Finding> {
        self.list
    }
}
