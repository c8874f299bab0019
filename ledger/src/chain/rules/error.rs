//! Block validation errors and their stable codes.
//!
//! A published code never changes, but its message may. The variants are in the order of the checks.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, NetworkId, Slot, Term, TimeMs};

use super::reconfiguration::{MembershipChangeError, MembershipError};
use super::recovery::RecoveryBlockError;
use crate::chain::certificate::CertificateError;
use crate::chain::quorum::QuorumError;

/// The first rule that a block breaks.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BlockValidationError {
    /// The named part of the genesis block is invalid.
    #[error("block 0: invalid {0} for a genesis block")]
    WrongGenesis(&'static str),
    /// The block at this height was expected to be a complete membership block.
    #[error("block {0} contains no membership")]
    NoMembership(Height),
    /// The header's version differs from the chain's.
    #[error("header version {0} differs from the chain's version")]
    WrongVersion(u8),
    /// The block belongs to another network.
    #[error("the block belongs to another network, {0}")]
    WrongNetwork(NetworkId),
    /// The height is not one more than the parent's.
    #[error("the height is {found}, expected {expected}")]
    WrongHeight {
        /// The height in the header.
        found: Height,
        /// The parent's height plus one.
        expected: Height,
    },
    /// The header's `previous` is not the parent's hash.
    #[error("the previous hash is {found}, but the parent's hash is {expected}")]
    WrongPrevious {
        /// The hash in the header's `previous` field.
        found: Hash,
        /// The parent's hash.
        expected: Hash,
    },
    /// The block's time is earlier than its parent's.
    #[error("time {found} is before the parent's {parent}")]
    TimeFalls {
        /// The time in the header.
        found: TimeMs,
        /// The parent's time.
        parent: TimeMs,
    },
    /// The header's `chain_root` is not the Merkle root of the earlier blocks.
    #[error("chain_root does not match the preceding blocks")]
    WrongChainRoot,
    /// The block's term is less than its parent's.
    #[error("term {found} is before the parent's {parent}")]
    TermFalls {
        /// The term in the header.
        found: Term,
        /// The parent's term.
        parent: Term,
    },
    /// The block opens a term that has already started.
    #[error("term {0} was already opened")]
    TermOpenedTwice(Term),
    /// The block starts a new term but is not an opening block, or continues the term of the genesis block or of a
    /// forced recovery, which has no leader.
    #[error("term {0} has no opening block")]
    TermNotOpened(Term),
    /// The proposer is not the leader that opened the term.
    #[error("slot {found} proposed the block, but slot {leader} is the leader of the term")]
    NotTheLeader {
        /// The proposer in the header.
        found: Slot,
        /// The leader of the term.
        leader: Slot,
    },
    /// The execution commitment is for the block itself or a later one.
    #[error("executed height {0} is not below the block's own height")]
    ExecutedAhead(Height),
    /// The executed height is less than the parent's.
    #[error("executed height {found} is below the parent's {parent}")]
    ExecutedFalls {
        /// The executed height in the header.
        found: Height,
        /// The parent's executed height.
        parent: Height,
    },
    /// The execution commitment has the same height as the parent's, but a different result.
    #[error("executed height {0} equals the parent's, but the result differs")]
    ExecutedChanged(Height),
    /// The header refers to a membership block other than the one in force.
    #[error("the header refers to membership block {0}, which is not the one in force")]
    WrongMembershipHeight(Height),
    /// The block exceeds the size limit. Contains its size in bytes.
    #[error("the block is too large: {0} bytes")]
    TooLarge(usize),
    /// The block has more transactions than allowed.
    #[error("the block has too many transactions: {0}")]
    TooManyTransactions(usize),
    /// A transaction expires so late that it would stay in the replay-protection set for too long.
    #[error("a transaction expires at {0}, more than twice the maximum lifetime after the block's time")]
    ExpiryBeyondMemory(TimeMs),
    /// The block contains a certificate for a block that is not its ancestor.
    #[error("the certificate is for a block at height {0} that is not an ancestor")]
    CertificateOfStranger(Height),
    /// The block contains an invalid certificate.
    #[error("certificate: {0}")]
    Certificate(CertificateError),
    /// An opening block without the vote of its own proposer.
    #[error("the vote of slot {0} for itself is missing")]
    NoOwnVote(Slot),
    /// The votes in an opening block are not a valid quorum.
    #[error("votes: {0}")]
    Votes(QuorumError),
    /// The block contains an invalid membership.
    #[error("membership: {0}")]
    Membership(#[from] MembershipError),
    /// The block is not a valid step of a membership change.
    #[error("change of membership: {0}")]
    Change(#[from] MembershipChangeError),
    /// The block is not a valid forced recovery.
    #[error("recovery: {0}")]
    Recovery(#[from] RecoveryBlockError),
    /// The block is unsigned, which only the genesis block may be.
    #[error("the proposer's signature is missing")]
    NotSigned,
    /// The proposer is not a voter.
    #[error("slot {0} proposed the block, but is not a voter")]
    UnknownProposer(Slot),
    /// The signature does not verify under the proposer's key.
    #[error("invalid signature of the proposer, slot {0}")]
    WrongSignature(Slot),
    /// A membership of a BFT chain turns certificates off.
    #[error("membership: certificates must stay on, because the BFT engine commits blocks with them")]
    CertificatesRequired,
}

impl BlockValidationError {
    /// The stable, machine-readable code that appears in audit findings and evidence.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::WrongGenesis(_) => "wrong_genesis_block",
            Self::NoMembership(_) => "no_membership",
            Self::WrongVersion(_) => "wrong_version",
            Self::WrongNetwork(_) => "wrong_network",
            Self::WrongHeight { .. } => "wrong_height",
            Self::WrongPrevious { .. } => "wrong_previous",
            Self::TimeFalls { .. } => "time_falls",
            Self::WrongChainRoot => "wrong_chain_root",
            Self::TermFalls { .. } => "term_falls",
            Self::TermOpenedTwice(_) => "term_opened_twice",
            Self::TermNotOpened(_) => "term_not_opened",
            Self::NotTheLeader { .. } => "not_the_leader",
            Self::ExecutedAhead(_) => "executed_ahead",
            Self::ExecutedFalls { .. } => "executed_falls",
            Self::ExecutedChanged(_) => "executed_changed",
            Self::WrongMembershipHeight(_) => "wrong_membership_height",
            Self::TooLarge(_) => "block_too_large",
            Self::TooManyTransactions(_) => "too_many_transactions",
            Self::ExpiryBeyondMemory(_) => "expiry_beyond_memory",
            Self::CertificateOfStranger(_) => "certificate_of_stranger",
            Self::Certificate(_) => "wrong_certificate",
            Self::NoOwnVote(_) => "no_own_vote",
            Self::Votes(_) => "wrong_votes",
            Self::Membership(_) | Self::CertificatesRequired => "wrong_membership",
            Self::Change(_) => "wrong_change",
            Self::Recovery(_) => "wrong_recovery",
            Self::NotSigned => "not_signed",
            Self::UnknownProposer(_) => "unknown_proposer",
            Self::WrongSignature(_) => "wrong_signature",
        }
    }
}
