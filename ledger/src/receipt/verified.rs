//! Keeps what a receipt has proven, and the words for it.
//!
//! Invariant: only [`super::Receipt::verify`] makes a [`Proven`]. Leaves dates and the contents of the transaction to
//! whoever shows it.

use std::fmt;

use super::Certified;
use crate::operation::Version;
use crate::result::Outcome;
use crate::transaction::VerifiedTransaction;

/// What is certain if no majority of the voters' keys was used to lie.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Proven {
    /// The transaction, signed by its sender.
    pub transaction: VerifiedTransaction,
    /// What came of it.
    pub outcome: Outcome,
    /// Where it stands.
    pub version: Version,
    /// Who has signed that.
    pub certified: Certified,
}

impl fmt::Display for Proven {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Version { height, position } = self.version;
        let id = self.transaction.id();
        write!(
            f,
            "transaction {id} stands in block {height}, position {position}, and "
        )?;
        match self.outcome {
            Outcome::Applied => f.write_str("was applied")?,
            Outcome::Failed(reason) => {
                write!(f, "had no effect there: {reason}")?;
                if !reason.is_last_word() {
                    f.write_str(". It may stand earlier in the chain, with another outcome")?;
                }
            }
        }
        write!(f, ". {}", self.certified)
    }
}
