//! Commit certificates: signatures by a quorum of the voters that they durably stored a block in the same term.
//!
//! The encoding can never change, because headers commit to a certificate's digest. Nodes and auditors both check
//! certificates with [`verify`].

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{Height, NetworkId, Term};
use serde::{Deserialize, Serialize};

use crate::chain::block::Header;
use crate::chain::membership::Membership;
use crate::chain::quorum::{QuorumError, QuorumRule};
use crate::chain::vote::{EngineId, SignatureEntry};
use crate::chain::voter_set::VoterSet;
#[doc(hidden)]
pub use crate::compat::in_certificate::*;
use crate::encoding::codec;

/// The statement that a voter signs after it has stored a block durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommitStatement {
    /// The network that the block belongs to.
    pub network: NetworkId,
    /// The consensus engine that ordered the block.
    pub engine: EngineId,
    /// The term in which the signer accepted the block.
    pub view: Term,
    /// The block's height.
    pub height: Height,
    /// The block's hash.
    pub hash: Hash,
    /// Height of the membership block in force.
    pub membership: Height,
}

impl CommitStatement {
    /// The hash that voters sign under Raft and Paxos.
    #[must_use]
    pub fn digest(&self) -> Hash {
        Hash::of(Context::Commit, &[&codec::encode(self)])
    }

    /// The hash that voters of a BFT chain sign for a commit certificate. It differs from [`Self::digest`], so that a
    /// verifier that counts only a majority accepts none of their signatures.
    #[must_use]
    pub fn bft_commit_digest(&self) -> Hash {
        Hash::of(Context::BftCommit, &[&codec::encode(self)])
    }

    /// The hash that voters of a BFT chain sign in the first voting phase. Such signatures never enter the chain.
    #[must_use]
    pub fn bft_prepare_digest(&self) -> Hash {
        Hash::of(Context::BftPrepare, &[&codec::encode(self)])
    }

    /// The hash that the signers of a commit certificate sign on a chain with this rule.
    #[must_use]
    pub fn digest_under(&self, rule: QuorumRule) -> Hash {
        match rule {
            QuorumRule::Majority => self.digest(),
            QuorumRule::Byzantine => self.bft_commit_digest(),
        }
    }

    /// Builds a certificate from signatures over this statement, which must be unique and sorted by (slot, outgoing).
    #[must_use]
    pub const fn certified_by(self, signatures: Vec<SignatureEntry>) -> Certificate {
        Certificate {
            engine: self.engine,
            view: self.view,
            height: self.height,
            hash: self.hash,
            membership: self.membership,
            signatures,
        }
    }
}

/// Proof that a block is committed: a quorum's signatures over one [`CommitStatement`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    /// The consensus engine that ordered the block.
    pub engine: EngineId,
    /// The term in which all signers accepted the block.
    pub view: Term,
    /// The certified block's height.
    pub height: Height,
    /// The certified block's hash.
    pub hash: Hash,
    /// Height of the membership block in force at `height`.
    pub membership: Height,
    /// The voters' signatures, unique and sorted by (slot, outgoing).
    pub signatures: Vec<SignatureEntry>,
}

impl Certificate {
    /// The statement that each voter signed, given the network id.
    #[must_use]
    pub const fn statement(&self, network: NetworkId) -> CommitStatement {
        CommitStatement {
            network,
            engine: self.engine,
            view: self.view,
            height: self.height,
            hash: self.hash,
            membership: self.membership,
        }
    }

    /// The hash that goes into the header of the block that includes this certificate.
    #[must_use]
    pub fn digest(&self) -> Hash {
        Hash::of(Context::Certificate, &[&codec::encode(self)])
    }
}

/// The reason why a commit certificate is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CertificateError {
    /// The certificate's height or hash differs from the block's.
    #[error("it is for a different block")]
    WrongBlock,
    /// The certificate refers to a membership block other than the one in force at its block.
    #[error("it refers to membership block {0}, which is not the one in force")]
    WrongMembership(Height),
    /// The signers accepted the block in a term other than the block's own, which does not prove a commit (Raft paper,
    /// figure 8).
    #[error("it was signed in term {0}, which is not the term of its block")]
    WrongView(Term),
    /// The signatures are not a valid quorum.
    #[error(transparent)]
    Quorum(#[from] QuorumError),
}

/// Checks that `certificate` proves that the block with `header` is committed. `membership` must be the one in force at
/// that height. The header's version selects the [`QuorumRule`].
///
/// The signers must have accepted the block in the block's own term. In Raft, a block from an earlier term can still be
/// replaced even if a majority stores it, so a certificate from any other term proves nothing.
///
/// # Errors
/// The first check that fails.
pub fn verify(certificate: &Certificate, header: &Header, membership: &Membership) -> Result<(), CertificateError> {
    verify_with_voter_set(certificate, header, &membership.electorate(), false)
}

/// Like [`verify`], but takes a voter set. Pass `verified = true` to skip signature verification if each signature has
/// already been verified over this exact statement.
///
/// # Errors
/// The first check that fails.
pub fn verify_with_voter_set(
    certificate: &Certificate,
    header: &Header,
    voter_set: &VoterSet,
    verified: bool,
) -> Result<(), CertificateError> {
    verify_under(QuorumRule::of(header.version), certificate, header, voter_set, verified)
}

/// Like [`verify_with_voter_set`], but ignores the header's version.
pub(crate) fn verify_under(
    rule: QuorumRule,
    certificate: &Certificate,
    header: &Header,
    voter_set: &VoterSet,
    verified: bool,
) -> Result<(), CertificateError> {
    if (certificate.height, certificate.hash) != (header.height, header.hash()) {
        return Err(CertificateError::WrongBlock);
    }
    if certificate.membership != header.membership {
        return Err(CertificateError::WrongMembership(certificate.membership));
    }
    match certificate.engine {
        EngineId::Raft => {
            if certificate.view != header.term {
                return Err(CertificateError::WrongView(certificate.view));
            }
        }
    }
    let digest = certificate.statement(header.network).digest_under(rule);
    Ok(rule.check(voter_set, &certificate.signatures, &|_| digest, verified)?)
}
