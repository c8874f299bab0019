//! Checking of a signed snapshot manifest against a replay of the chain, to prove that a node served a false snapshot.
//!
//! The true state comes from replaying validated blocks, and the signer's identity from their membership blocks. A
//! snapshot of another chain, such as one discarded by a forced recovery, proves nothing against its signer.

use super::Audit;
use super::report::VerifyError;
use crate::chain::membership::Membership;
use crate::copies::snapshot::StateSnapshot;
use crate::proofs::evidence::VerifiedEvidence;
use crate::storage::sync::SignedManifest;

/// The result of checking a signed snapshot against a chain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotVerdict {
    /// The snapshot is not the state after its block, and this node signed it.
    False(Box<VerifiedEvidence>),
    /// The snapshot matches the replayed state.
    True,
    /// Undecided: the chain does not contain the snapshot's block, or no node has the signer's key.
    Open,
}

/// A signed snapshot that is checked while the chain is verified.
pub(super) struct SnapshotCheck {
    signed: SignedManifest,
    signer: Option<VerifiedEvidence>,
    matches_replay: Option<bool>,
}

impl SnapshotCheck {
    pub(super) const fn new(signed: SignedManifest) -> Self {
        Self { signed, signer: None, matches_replay: None }
    }

    fn identify_signer(&mut self, membership: &Membership) {
        if self.signer.is_none() {
            self.signer = self.signed.accuse(membership);
        }
    }

    pub(super) fn verdict(self) -> SnapshotVerdict {
        match (self.signer, self.matches_replay) {
            (Some(signer), Some(false)) => SnapshotVerdict::False(Box::new(signer)),
            (Some(_), Some(true)) => SnapshotVerdict::True,
            _ => SnapshotVerdict::Open,
        }
    }
}

impl Audit<'_> {
    /// Compares the snapshot with the replayed state, if the tip is the snapshot's block.
    pub(super) fn check_snapshot(&mut self) -> Result<(), VerifyError> {
        let Some(check) = &mut self.snapshot_check else {
            return Ok(());
        };
        check.identify_signer(self.tip.membership());
        let tip = self.tip.id();
        let manifest = &check.signed.manifest;
        if (tip.height, tip.hash) != (manifest.height, manifest.block) {
            return Ok(());
        }
        self.execute_batch()?;
        if let (Some(replay), Some(check)) = (&self.replay, &mut self.snapshot_check) {
            let snapshot =
                StateSnapshot::take(&replay.store).map_err(|error| VerifyError::Scratch(error.to_string()))?;
            check.matches_replay = Some(snapshot.is_some_and(|snapshot| *snapshot.manifest() == check.signed.manifest));
        }
        Ok(())
    }
}
