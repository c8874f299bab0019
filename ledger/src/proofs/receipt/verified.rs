//! The result of verifying a receipt, and its description for users.

use std::fmt;

use super::VerifiedCertification;
use crate::chain::operation::Version;
use crate::chain::result::Outcome;
use crate::chain::transaction::VerifiedTransaction;

/// The facts that a receipt proves, created only by [`super::Receipt::verify`]. They hold unless a majority of the
/// voters' keys was misused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedReceipt {
    /// The transaction, signed by its sender.
    pub transaction: VerifiedTransaction,
    /// Whether the transaction was applied, or why it failed.
    pub outcome: Outcome,
    /// The transaction's height and position.
    pub version: Version,
    /// The certified block and its signers.
    pub certified: VerifiedCertification,
}

impl fmt::Display for VerifiedReceipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Version { height, position } = self.version;
        let id = self.transaction.id();
        write!(f, "transaction {id} is in block {height}, position {position}, and ")?;
        match self.outcome {
            Outcome::Applied => f.write_str("was applied")?,
            Outcome::Failed(reason) => {
                write!(f, "had no effect there: {reason}")?;
                if !reason.is_definitive() {
                    f.write_str(". It may also appear earlier in the chain, with a different outcome")?;
                }
            }
        }
        write!(f, ". {}", self.certified)
    }
}
