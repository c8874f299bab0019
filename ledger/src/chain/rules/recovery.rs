//! Validity rules for a forced recovery block, in which the organisations' approvals replace a lost quorum.
//!
//! The request identifies the block's parent, so it cannot be replayed elsewhere. The block's term has no leader and is
//! out of reach of the excluded nodes. The new membership is determined by the previous one and the request.

use quipu_crypto::id::{BlockId, Height, Slot, TimeMs};

use super::reconfiguration::{MembershipChangeError, check_approvals, check_membership};
use super::{BlockValidationError, ChainTip};
use crate::chain::block::Block;
use crate::chain::membership::{Membership, MembershipRecord};
use crate::chain::recovery::{RECOVERY_TERM_JUMP, SignedRecovery};

/// The reason why a forced recovery block is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryBlockError {
    /// The term is low enough that the excluded nodes might reach it.
    #[error("its term is less than {} above the parent's term", RECOVERY_TERM_JUMP)]
    TermTooNear,
    /// The request is for another network.
    #[error("the request is for another network")]
    Network,
    /// The request had expired by the block's time.
    #[error("the request expired at {0}")]
    Expired(TimeMs),
    /// The request's tip is not the block's parent.
    #[error("the request continues from block {0}, which is not the parent block")]
    Tip(BlockId),
    /// The request is based on a membership block other than the one in force.
    #[error("the request expects membership block {0}, which is not the one in force")]
    Expected(Height),
    /// The request's certified height does not match the certificate in the block.
    #[error("the request gives block {0} as the last certified one, which does not match the certificate in the block")]
    Certified(Height),
    /// The survivor or a learner is not a node of the network. Contains the survivor's slot.
    #[error("the survivor (slot {0}) or one of the learners is not a node of the network")]
    UnknownNode(Slot),
    /// The membership does not follow from the one before and the request.
    #[error("the membership does not match the request")]
    NotAsAsked,
    /// The organisations' approvals are invalid or too few.
    #[error(transparent)]
    Approvals(MembershipChangeError),
}

impl ChainTip {
    /// Builds the membership record for a recovery request. Returns `None` if the request refers to an unknown node.
    #[must_use]
    pub fn recover(&self, request: SignedRecovery) -> Option<MembershipRecord> {
        let recovery = &request.request;
        let membership = self.in_force.membership.recovered(recovery.survivor, &recovery.learners)?;
        Some(MembershipRecord::Recovery { membership, request })
    }

    pub(super) fn check_recovery(
        &self,
        block: &Block,
        membership: &Membership,
        signed: &SignedRecovery,
    ) -> Result<(), BlockValidationError> {
        let header = block.header();
        let current = &self.in_force;
        let request = &signed.request;
        let certificate = block.body().certificate.as_ref();
        let certified = certificate.map_or(Height::ZERO, |certificate| certificate.height);
        let checks = [
            (header.term < self.header.term.plus(RECOVERY_TERM_JUMP), RecoveryBlockError::TermTooNear),
            (request.network != self.header.network, RecoveryBlockError::Network),
            (header.time >= request.expires_at, RecoveryBlockError::Expired(request.expires_at)),
            (request.tip != self.id(), RecoveryBlockError::Tip(request.tip)),
            (
                (request.expected_height, request.expected_hash) != (current.height, current.hash),
                RecoveryBlockError::Expected(request.expected_height),
            ),
            (request.certified != certified, RecoveryBlockError::Certified(request.certified)),
        ];
        if let Some((_, error)) = checks.into_iter().find(|(failed, _)| *failed) {
            return Err(error.into());
        }
        let expected = current.membership.recovered(request.survivor, &request.learners);
        let expected = expected.ok_or(RecoveryBlockError::UnknownNode(request.survivor))?;
        if *membership != expected {
            return Err(RecoveryBlockError::NotAsAsked.into());
        }
        check_approvals(&current.membership, &request.hash(), &signed.approvals)
            .map_err(RecoveryBlockError::Approvals)?;
        Ok(check_membership(membership)?)
    }
}
