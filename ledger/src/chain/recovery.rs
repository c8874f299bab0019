//! Forced recovery after a permanent loss of quorum: the request that organisations sign, and its record in the chain.
//!
//! A request identifies the one block that it can extend. It has its own hash context, so an approval of an ordinary
//! membership change cannot be reused for it. The recovery block stays visible in the chain. Its proposer was not
//! elected, so later certificates rest on the organisations' approvals.

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, NetworkId, Slot, TimeMs};
use quipu_crypto::signature::Signature;
use serde::{Deserialize, Serialize};

use crate::chain::block::{Block, Items};
use crate::chain::membership::{Membership, MembershipRecord};
#[doc(hidden)]
pub use crate::compat::in_recovery::*;
use crate::encoding::codec;

/// The minimum increase in term at a forced recovery. It exceeds the number of elections that the excluded nodes could
/// ever hold, so none of their blocks can be mistaken for one of the recovered chain.
pub const RECOVERY_TERM_JUMP: u64 = 1 << 24;

/// A request to make one surviving node the only voter, which the organisations' administrators sign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRequest {
    /// The network that the request is for.
    pub network: NetworkId,
    /// The recovery block's time must be earlier than this.
    pub expires_at: TimeMs,
    /// The survivor's last block. Any later blocks on other nodes are lost.
    pub tip: BlockId,
    /// The height of the survivor's newest certificate, or zero if it has none. A majority had the same chain up to
    /// here.
    pub certified: Height,
    /// The height of the membership block in force at `tip`.
    pub expected_height: Height,
    /// The hash of that membership block.
    pub expected_hash: Hash,
    /// The node that becomes the only voter.
    pub survivor: Slot,
    /// The nodes that remain as learners. All others are removed.
    pub learners: Vec<Slot>,
}

impl RecoveryRequest {
    /// The hash that administrators sign.
    #[must_use]
    pub fn hash(&self) -> Hash {
        Hash::of(Context::RecoveryRequest, &[&codec::encode(self)])
    }
}

/// A recovery request with the organisations' approvals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedRecovery {
    /// The requested recovery.
    pub request: RecoveryRequest,
    /// Each approving organisation's name and its administrator's signature, sorted by name and unique.
    pub approvals: Vec<(String, Signature)>,
}

impl Block {
    /// The new membership and the request, if this is a forced recovery block.
    #[must_use]
    pub fn recovery(&self) -> Option<(&Membership, &SignedRecovery)> {
        match &self.body().items {
            Items::Membership(record) => match record.as_ref() {
                MembershipRecord::Recovery { membership, request } => Some((membership, request)),
                _ => None,
            },
            Items::Votes(_) | Items::Transactions(_) => None,
        }
    }
}

/// A summary of a forced recovery in the chain, for reports to users.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoverySummary {
    /// The height of the recovery block. Its parent was the survivor's tip.
    pub height: Height,
    /// The time of the recovery block.
    pub time: TimeMs,
    /// The name of the node whose chain was continued.
    pub survivor: String,
    /// The organisations that approved the recovery.
    pub organisations: Vec<String>,
    /// A majority had the same chain up to this height. Blocks committed above it may have been lost.
    pub certified: Height,
}

impl RecoverySummary {
    /// Summarises `block`, if it is a forced recovery block.
    #[must_use]
    pub fn of(block: &Block) -> Option<Self> {
        let (membership, signed) = block.recovery()?;
        let survivor = membership.voters().map(|node| node.name.clone()).collect();
        Some(Self {
            height: block.header().height,
            time: block.header().time,
            survivor,
            organisations: signed.approvals.iter().map(|(name, _)| name.clone()).collect(),
            certified: signed.request.certified,
        })
    }
}
