//! Verification of a whole copy of a segment against the chain.

use quipu_archive::{ArchiveError, Segment, SegmentReader};
use quipu_crypto::id::{BlockId, Height};

use crate::ledger::Ledger;

/// Why a copy is not known to be valid.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VerifyError {
    /// The copy is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The copy could not be read, or this program is too old for it.
    #[error(transparent)]
    Unreadable(ArchiveError),
    /// The peer has replaced the copy, or handed it over.
    #[error("it no longer has the copy")]
    Gone,
    /// The copy is consistent in itself, but the node that was asked has not reached this block. It may just lag.
    #[error("a node has not committed block {0} yet")]
    NotCommitted(Height),
    /// The copy is consistent in itself, but the ledger could not be asked.
    #[error("cannot compare the segment with the chain: {0}")]
    Unconfirmed(String),
}

impl From<ArchiveError> for VerifyError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Damaged(finding) => Self::Invalid(finding.to_string()),
            other => Self::Unreadable(other),
        }
    }
}

/// Reads the whole segment, and checks its checksums, hash links, outcomes, seal and chain rules. Then compares it with
/// the chain. The hash of the last block covers everything before it, except the proposers' signatures and the
/// membership under which they are checked, and the level and policies in the segment's context.
pub(crate) fn verify_segment(segment: Segment, ledger: &dyn Ledger) -> Result<(), VerifyError> {
    let mut reader = SegmentReader::new(segment)?;
    let mut before = reader.context().cloned();
    let membership = before.as_ref().map(|start| start.membership_block().id());
    while let Some(recorded) = reader.next_block()? {
        if let Some(Err(error)) = before.map(|before| before.tip().check_stored(recorded.block())) {
            return Err(VerifyError::Invalid(format!("block {}: {error}", recorded.height())));
        }
        before = reader.context().cloned();
    }
    let last = reader.context().map(|end| end.tip().id());
    for BlockId { height, hash, .. } in membership.into_iter().chain(last) {
        let committed = ledger.block_hash(height).map_err(VerifyError::Unconfirmed)?;
        if committed.ok_or(VerifyError::NotCommitted(height))? != hash {
            return Err(VerifyError::Invalid(format!("the chain has another block {height}")));
        }
    }
    Ok(())
}
