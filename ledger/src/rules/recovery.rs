//! Keeps the rules of a recovery: when the organisations' word stands in the place of a quorum that is lost.
//!
//! Invariants: it names the block on which it stands, so it serves once and nowhere else; its term is out of reach for
//! whoever was left behind, and nobody leads in it; its membership follows from the one before and the request alone.

use quipu_crypto::id::{BlockId, Height, Slot, TimeMs};

use super::reconfiguration::{ChangeFault, check_approvals, check_membership};
use super::{ChainTip, Fault};
use crate::block::Block;
use crate::membership::{Membership, MembershipRecord};
use crate::recovery::{RECOVERY_LEAP, SignedRecovery};

/// Why a block is no recovery.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecoveryFault {
    /// Its term is one that those left behind might reach.
    #[error("its term is less than {RECOVERY_LEAP} above that of the block before")]
    TermTooNear,
    /// The request is of another network.
    #[error("the request is of another network")]
    Network,
    /// The request had expired.
    #[error("the request expired at {0}")]
    Expired(TimeMs),
    /// The request is to go on from another block.
    #[error("the request is to go on from block {0}, which is not the one before")]
    Tip(BlockId),
    /// The request expects another membership block in force.
    #[error("the request expects membership block {0}, which is not the one in force")]
    Expected(Height),
    /// The request says something else of what was certified than the certificate in the block.
    #[error("the request says that block {0} was certified last, the certificate in the block is not of that one")]
    Certified(Height),
    /// It names a node that there is not.
    #[error("slot {0}, or another one that it keeps, is no node of the network")]
    UnknownNode(Slot),
    /// The membership does not follow from the one before and the request.
    #[error("the membership is not what the request makes of the one before")]
    NotAsAsked,
    /// The organisations have not decided it.
    #[error(transparent)]
    Approvals(ChangeFault),
}

impl ChainTip {
    /// The record with which the chain goes on as `request` asks; none where it names a node that there is not.
    #[must_use]
    pub fn recover(&self, request: SignedRecovery) -> Option<MembershipRecord> {
        let asked = &request.request;
        let membership = self.in_force.membership.recovered(asked.survivor, &asked.learners)?;
        Some(MembershipRecord::Recovery { membership, request })
    }

    pub(super) fn check_recovery(
        &self,
        block: &Block,
        membership: &Membership,
        signed: &SignedRecovery,
    ) -> Result<(), Fault> {
        let (header, before, request) = (block.header(), &self.in_force, &signed.request);
        let certificate = block.body().certificate.as_ref();
        let certified = certificate.map_or(Height::ZERO, |certificate| certificate.height);
        let faults = [
            (
                header.term < self.header.term.plus(RECOVERY_LEAP),
                RecoveryFault::TermTooNear,
            ),
            (request.network != self.header.network, RecoveryFault::Network),
            (
                header.time >= request.expires_at,
                RecoveryFault::Expired(request.expires_at),
            ),
            (request.tip != self.id(), RecoveryFault::Tip(request.tip)),
            (
                (request.expected_height, request.expected_hash) != (before.height, before.hash),
                RecoveryFault::Expected(request.expected_height),
            ),
            (
                request.certified != certified,
                RecoveryFault::Certified(request.certified),
            ),
        ];
        if let Some((_, fault)) = faults.into_iter().find(|(wrong, _)| *wrong) {
            return Err(fault.into());
        }
        let asked = before.membership.recovered(request.survivor, &request.learners);
        let asked = asked.ok_or(RecoveryFault::UnknownNode(request.survivor))?;
        if *membership != asked {
            return Err(RecoveryFault::NotAsAsked.into());
        }
        check_approvals(&before.membership, &request.hash(), &signed.approvals).map_err(RecoveryFault::Approvals)?;
        Ok(check_membership(membership)?)
    }
}
