//! Light-client proof that a majority of the voters certified a header. Receipts, state proofs and evidence build on
//! it.
//!
//! A [`Certification`] contains the header, its certificate, and the transitions from the genesis voters to the
//! signers. A certificate counts only under the membership block that the certified header itself commits to (see
//! [`MembershipAnchor`]), so a forger cannot substitute another one. Every byte is covered by a signature, directly or
//! through a hash.
//!
//! The *result header* is the header whose execution commitment is being proven. It is either the certified header or
//! one of its ancestors.

use std::fmt;

use quipu_crypto::hash::{Context, Hash};
use quipu_crypto::id::{BlockId, Height, TimeMs};
use quipu_crypto::merkle::{self, Frontier, InclusionProof, MAX_PATH};
use serde::{Deserialize, Serialize};

use super::voter_transitions::TrustedVoters;
use super::{ReceiptError, VerifyPolicy};
use crate::chain::block::{Block, ExecutionCommitment, Header};
use crate::chain::certificate::Certificate;
use crate::chain::quorum::QuorumRule;
use crate::chain::recovery::RecoverySummary;
use crate::chain::rules;
use crate::chain::voter_set::{Voter, VoterSet};
use crate::encoding::codec;
use crate::encoding::display::escape_inline;
use crate::encoding::limits::{MAX_HEADER_BYTES, MAX_RECEIPT_STEPS};

/// A certified header, with proof that its signers were the voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certification {
    /// The result header, if it is an ancestor of the certified header. `None` if they are the same.
    pub naming: Option<ResultHeaderProof>,
    /// The header that a majority signed.
    pub certified: CertifiedHeader,
    /// The trusted block at which `steps` start, or `None` for the genesis.
    pub since: Option<TrustedCheckpoint>,
    /// The voter set transitions that lead to the signers. Few are needed, because a majority of the trusted voters can
    /// vouch for a much later voter set.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_RECEIPT_STEPS>")]
    pub steps: Vec<VoterSetTransition>,
}

/// A step from a voter set that the verifier trusts to a later one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VoterSetTransition {
    /// A majority of the trusted voters signed a header under the later voter set. This skips any changes in between.
    Signed(Box<CertifiedHeader>),
    /// The next membership block, to be checked by the block validity rules. This is needed for a forced recovery,
    /// which the previous voters did not sign, and for a change that was unfinished before it.
    Ruled(Box<MembershipBlockProof>),
}

/// A header with its commit certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertifiedHeader {
    /// The header, linked to its membership block.
    pub footing: MembershipAnchor,
    /// The voters' signatures for the header.
    pub certificate: Certificate,
    /// The voter set at this header. May be omitted if it is the one that the verifier already trusts.
    pub roll: Option<VoterSetProof>,
}

/// The voter set of a membership block, proven without the rest of the block's body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterSetProof {
    /// The membership block's encoded header, or `None` if it is the header of the accompanying [`MembershipAnchor`].
    pub header: Option<serde_bytes::ByteBuf>,
    /// The voter set that the block commits to.
    pub electorate: VoterSet,
    /// The leaf hash of the membership record, which is the sibling of the voter set's leaf.
    pub record: Hash,
}

/// A result header with proof that it is an ancestor of the certified header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResultHeaderProof {
    /// The encoded header.
    #[serde(with = "serde_bytes")]
    pub header: Vec<u8>,
    /// The Merkle path from this block to the `chain_root` of the certified header.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
    pub path: Vec<Hash>,
}

/// A header with a Merkle path to the membership block in force at its height.
///
/// Without this path, signatures that honest nodes made under one membership could be counted under another, such as
/// one that was approved but never committed, or one that had been replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipAnchor {
    /// The encoded header.
    #[serde(with = "serde_bytes")]
    pub header: Vec<u8>,
    /// The Merkle path from the membership block to the header's `chain_root`. Empty if the membership block is this
    /// block itself, or is the genesis block, which the network id already identifies.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
    pub path: Vec<Hash>,
}

/// A block that the verifier must already trust. The proof omits all earlier membership changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustedCheckpoint {
    /// The trusted block's header, linked to its membership block.
    pub footing: MembershipAnchor,
    /// The voter set at that block, or `None` if the genesis membership is still in force.
    pub roll: Option<VoterSetProof>,
}

/// A membership block, with the context needed to check it by the block validity rules.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipBlockProof {
    /// The previous membership block, in wire format without its signature. `None` if the verifier already has it.
    pub before: Option<serde_bytes::ByteBuf>,
    /// The encoded header of the block's parent.
    #[serde(with = "serde_bytes")]
    pub parent: Vec<u8>,
    /// The Merkle frontier over the hashes of all earlier blocks.
    pub frontier: Frontier,
    /// The membership block in wire format.
    #[serde(with = "serde_bytes")]
    pub block: Vec<u8>,
    /// The block that ends joint consensus (a `Final` record) carries a certificate; this is the header that it
    /// certifies. `None` for any other block.
    pub certified: Option<MembershipAnchor>,
}

/// The result of verifying a [`Certification`]. It holds unless a majority of the voters' keys was misused.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedCertification {
    /// The execution commitment in the result header.
    pub executed: ExecutionCommitment,
    /// The greatest height at which the state is known to equal that in `executed`.
    pub same_state_to: Height,
    /// The time of the result header. By the leader's clock, `executed` had been computed by then.
    pub executed_by: TimeMs,
    /// The result header's block: the certified block or one of its ancestors.
    pub naming: BlockId,
    /// The certified block.
    pub block: BlockId,
    /// The time of the certified block.
    pub time: TimeMs,
    /// The signers: a quorum of the voters, or of both voter sets during joint consensus.
    pub signers: Vec<Signer>,
    /// The membership block in force at the certified block.
    pub in_force: BlockId,
    /// The forced recoveries that the proof passes through. Across each one, the voters' authority rests only on the
    /// organisations' approvals.
    pub recoveries: Vec<RecoverySummary>,
    /// Every block that the proof shows to be in the chain, for comparison with a trusted block.
    proven_blocks: Vec<BlockId>,
    /// The rule of the certified header's format.
    rule: QuorumRule,
    /// The certified header's commitment to all earlier blocks.
    chain_root: Hash,
}

/// The names of a signing node and its organisation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signer {
    /// The node's name.
    pub node: String,
    /// The name of the organisation that runs the node.
    pub organisation: String,
}

impl Signer {
    pub(crate) fn from_voter(voter: &Voter) -> Self {
        Self { node: voter.name.clone(), organisation: voter.organisation.clone() }
    }
}

impl Certification {
    /// Verifies the certification against a trusted genesis block. `trust` is the height and hash of a later block that
    /// the verifier trusts.
    ///
    /// # Errors
    /// The first check that fails. [`ReceiptError::NeedsTrust`] if the certification starts at a checkpoint other than
    /// `trust`.
    pub fn verify(
        &self,
        genesis: &Block,
        trust: Option<(Height, Hash)>,
    ) -> Result<VerifiedCertification, ReceiptError> {
        let voters = match &self.since {
            Some(since) => TrustedVoters::from_checkpoint(since, genesis, trust)?,
            None => TrustedVoters::from_genesis(genesis.clone()),
        };
        self.verify_from(voters)
    }

    /// Verifies the steps and the certified header, starting from `voters`.
    pub(crate) fn verify_from(&self, mut voters: TrustedVoters) -> Result<VerifiedCertification, ReceiptError> {
        for step in &self.steps {
            voters = voters.apply_transition(step)?;
        }
        let (voters, certified) = voters.verify_certified_header(&self.certified)?;
        let result = certified.result_header(self.naming.as_ref())?;
        Ok(VerifiedCertification {
            executed: result.header.executed,
            same_state_to: result.header.same_state_to(),
            executed_by: result.header.time,
            naming: result.id,
            block: certified.id,
            time: certified.header.time,
            signers: voters.signers(&self.certified.certificate),
            in_force: voters.in_force(),
            proven_blocks: [voters.proven_blocks(), &[result.id, certified.id]].concat(),
            rule: QuorumRule::of(certified.header.version),
            chain_root: certified.header.chain_root,
            recoveries: voters.into_recoveries(),
        })
    }
}

impl VerifiedCertification {
    /// Like [`DecodedHeader::check_ancestor`], for the certified header.
    pub(crate) fn check_ancestor(&self, block: BlockId, path: &[Hash]) -> Result<(), ReceiptError> {
        check_path(block, path, self.block, self.chain_root)
    }

    /// Checks the verifier's additional requirements.
    ///
    /// # Errors
    /// The first requirement that is not met.
    pub fn check_policy(&self, policy: &VerifyPolicy) -> Result<(), ReceiptError> {
        if let Some((height, hash)) = policy.trust {
            let found = self.proven_blocks.iter().find(|id| id.height == height);
            let found = found.ok_or(ReceiptError::NotShown { height, certified: self.block.height })?;
            if found.hash != hash {
                return Err(ReceiptError::AnotherChain(*found));
            }
        }
        match policy.not_before {
            Some(not_before) if self.time < not_before => Err(ReceiptError::TooOld { time: self.time, not_before }),
            _ => Ok(()),
        }
    }
}

impl fmt::Display for VerifiedCertification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let signers: Vec<String> = self.signers.iter().map(ToString::to_string).collect();
        let certified = self.block.height;
        let in_force = self.in_force.height;
        let quorum = match self.rule {
            QuorumRule::Majority => "majority",
            QuorumRule::Byzantine => "quorum",
        };
        write!(
            f,
            "A {quorum} of the voters of membership block {in_force} certified this in block {certified}: {}",
            signers.join(", ")
        )
    }
}

impl fmt::Display for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Names are arbitrary text chosen by administrators, so escape them.
        let [node, organisation] = [&self.node, &self.organisation].map(|name| escape_inline(name.as_bytes()));
        write!(f, "{node} of {organisation}")
    }
}

/// A decoded header with its block id.
#[derive(Clone, Debug)]
pub(crate) struct DecodedHeader {
    pub(crate) id: BlockId,
    pub(crate) header: Header,
}

impl DecodedHeader {
    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, ReceiptError> {
        let header: Header = codec::decode(bytes, MAX_HEADER_BYTES).map_err(ReceiptError::Header)?;
        let id = BlockId { height: header.height, term: header.term, hash: Hash::of(Context::Header, &[bytes]) };
        Ok(Self { id, header })
    }

    /// Returns the result header: the one in `proof`, which must be an ancestor, or this header if `proof` is `None`.
    pub(crate) fn result_header(&self, proof: Option<&ResultHeaderProof>) -> Result<Self, ReceiptError> {
        let Some(proof) = proof else { return Ok(self.clone()) };
        let ancestor = Self::decode(&proof.header)?;
        self.check_ancestor(ancestor.id, &proof.path)?;
        Ok(ancestor)
    }

    /// Checks that `path` leads from `block` to this header's `chain_root`. If `block` is this header's own block, the
    /// path must be empty.
    pub(crate) fn check_ancestor(&self, block: BlockId, path: &[Hash]) -> Result<(), ReceiptError> {
        check_path(block, path, self.id, self.header.chain_root)
    }
}

/// Checks that `path` leads from `block` to `chain_root`, which is that of the block `above`.
fn check_path(block: BlockId, path: &[Hash], above: BlockId, chain_root: Hash) -> Result<(), ReceiptError> {
    let is_ancestor = if block.height == above.height {
        path.is_empty() && block.hash == above.hash
    } else {
        let proof = InclusionProof { index: block.height.get(), count: above.height.get(), path: path.to_vec() };
        let root = proof.root(rules::chain_leaf(&block.hash));
        root.is_some_and(|root| merkle::bind(Context::ChainRoot, proof.count, root) == chain_root)
    };
    if is_ancestor { Ok(()) } else { Err(ReceiptError::NotBelow { height: block.height, above: above.height }) }
}
