//! Halt proofs. A node writes one when it stops because a majority certified a block other than the one it committed,
//! or an execution result other than the one it computed.
//!
//! The certified side is proven as in a receipt. The halted node's side is only its own claim, unless that has a
//! certificate too. A voter that signed both histories is guilty of [`Misbehaviour`] only if it signed both in the same
//! term.

use std::fmt;

use quipu_crypto::hash::Hash;
use quipu_crypto::merkle::MAX_PATH;
use serde::{Deserialize, Serialize};

use super::{Evidence, EvidenceError, Misbehaviour, VerifiedEvidence};
use crate::chain::block::{Block, ExecutionCommitment};
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::MAX_EVIDENCE_BYTES;
use crate::proofs::receipt::{Certification, DecodedHeader, ReceiptError, VerifiedCertification, VoterSetTransition};

/// The format version of halt proofs. It differs from those of evidence, receipts and state proofs, so the first byte
/// identifies the kind of file.
pub const HALT_PROOF_VERSION: u8 = 192;

/// Proof that a majority certified a block or execution result that conflicts with what a halted node had.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HaltProof {
    /// The format version, [`HALT_PROOF_VERSION`].
    pub version: u8,
    /// The block or result that the halted node had.
    pub held: LocalClaim,
    /// The conflicting header that a majority certified.
    pub certified: Certification,
}

/// The block or result that a halted node claims it had. It conflicts with the *result header*: the header in the
/// certification's `naming`, or else the certified header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalClaim {
    /// The node had committed a different block at the height of the result header.
    Block {
        /// The hash of the node's block.
        hash: Hash,
        /// Proof that a majority also certified the node's block, if the node had a certificate for it.
        certified: Option<Box<Certification>>,
    },
    /// The node computed a different result from the one in the result header.
    Result {
        /// The result that the node computed.
        found: ExecutionCommitment,
        /// The block at `found.height`, in wire format without its signature.
        #[serde(with = "serde_bytes")]
        block: Vec<u8>,
        /// The Merkle path from `block` to the result header's `chain_root`. It shows that both results are for the
        /// same blocks.
        #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
        path: Vec<Hash>,
    },
}

/// The result of verifying a halt proof. The certified parts hold unless a majority of the voters' keys was misused;
/// the rest is the halted node's own claim.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifiedHaltProof {
    /// The header that a majority certified.
    pub certified: VerifiedCertification,
    /// The block or result that the halted node had.
    pub held: VerifiedLocalClaim,
    /// The voters that signed both histories in the same term.
    pub guilty: Vec<VerifiedEvidence>,
}

/// The halted node's side of a verified halt proof.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum VerifiedLocalClaim {
    /// The hash of the node's block, and its certification if the proof has one.
    Block(Hash, Option<Box<VerifiedCertification>>),
    /// The execution result that the node computed.
    Result(ExecutionCommitment),
}

impl HaltProof {
    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a halt proof from its canonical encoding.
    ///
    /// # Errors
    /// If the encoding is invalid or its version is unsupported.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = "not a contradiction or divergence file of a supported version";
        codec::decode_version(bytes, MAX_EVIDENCE_BYTES, HALT_PROOF_VERSION, message)
    }

    /// Verifies the proof against a trusted genesis block.
    ///
    /// # Errors
    /// The first check that fails, or [`EvidenceError::NoLie`] if the two sides do not conflict.
    pub fn verify(&self, genesis: &Block) -> Result<VerifiedHaltProof, EvidenceError> {
        let certified = self.certified.verify(genesis, None)?;
        let mut guilty = Vec::new();
        let claim = match &self.held {
            LocalClaim::Block { hash, .. } if *hash == certified.naming.hash => {
                return Err(EvidenceError::NoLie("the certified block is the same as the node's block"));
            }
            LocalClaim::Block { hash, certified: local } => {
                let local = local.as_deref().map(|local| {
                    guilty = self.find_equivocators(local, genesis);
                    let verified = local.verify(genesis, None)?;
                    let is_stated_block =
                        (verified.naming.height, verified.naming.hash) == (certified.naming.height, *hash);
                    let error = EvidenceError::NoLie("the two histories do not diverge at the stated block");
                    if is_stated_block { Ok(Box::new(verified)) } else { Err(error) }
                });
                VerifiedLocalClaim::Block(*hash, local.transpose()?)
            }
            LocalClaim::Result { found, block, path } => {
                self.check_result(found, block, path, &certified)?;
                VerifiedLocalClaim::Result(*found)
            }
        };
        Ok(VerifiedHaltProof { certified, held: claim, guilty })
    }

    /// Checks that the certified result differs from `computed` and is for the same blocks.
    fn check_result(
        &self,
        computed: &ExecutionCommitment,
        block: &[u8],
        path: &[Hash],
        certified: &VerifiedCertification,
    ) -> Result<(), EvidenceError> {
        let block = Block::decode(block).map_err(ReceiptError::Block)?;
        if block.signature().is_some() {
            return Err(EvidenceError::NoLie("the included block has a signature, which no hash covers"));
        }
        let heights = [computed.height, certified.executed.height];
        if heights != [block.header().height; 2] || *computed == certified.executed {
            return Err(EvidenceError::NoLie("the certified result is the same, or is for another height"));
        }
        let naming = self.certified.naming.as_ref().map(|naming| &naming.header);
        let naming = DecodedHeader::decode(naming.unwrap_or(&self.certified.certified.footing.header))?;
        Ok(naming.check_ancestor(block.id(), path)?)
    }

    /// Finds the voters that signed both certificates, if these have the same height and term.
    fn find_equivocators(&self, local: &Certification, genesis: &Block) -> Vec<VerifiedEvidence> {
        let [one, other] = [local, &self.certified].map(|side| &side.certified.certificate);
        let equivocations = Misbehaviour::in_certificates(genesis.header().network, one, other).into_iter();
        let proven = |misbehaviour| {
            let mut evidence = Evidence::of_founder(misbehaviour);
            evidence.steps.clone_from(&self.certified.steps);
            evidence.steps.push(VoterSetTransition::Signed(Box::new(self.certified.certified.clone())));
            evidence.verify(genesis).ok()
        };
        equivocations.filter_map(proven).collect()
    }
}

impl fmt::Display for VerifiedHaltProof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let result_header = self.certified.naming;
        let executed = self.certified.executed;
        let height = result_header.height;
        match &self.held {
            VerifiedLocalClaim::Block(hash, local) => {
                write!(f, "block {height} is {}. {}. ", result_header.hash, self.certified)?;
                write!(f, "The halted node had {hash} at that height")?;
                match local {
                    Some(local) => write!(f, ", which is also certified. {local}")?,
                    None => f.write_str(", without a certificate")?,
                }
            }
            VerifiedLocalClaim::Result(computed) => write!(
                f,
                "executing the chain up to block {} gives the state {} and the results {}. {}. The halted \
                     node computed the state {} and the results {}: its data is corrupt, or it runs a different \
                     program",
                executed.height,
                executed.state_digest,
                executed.results_chain,
                self.certified,
                computed.state_digest,
                computed.results_chain,
            )?,
        }
        if self.guilty.is_empty() {
            return f.write_str(". This does not prove that any particular node misbehaved");
        }
        self.guilty.iter().try_for_each(|guilty| write!(f, ". {guilty}"))
    }
}
