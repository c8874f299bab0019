//! The name of a receipt's sender, as far as it can be proven offline (`FORMAT.md`, section 18).
//!
//! A receipt has only the sender's key. The genesis names the founding members, and any other key needs a
//! [`SenderProof`]. That is a file of its own, so that the receipt stays small and does not disclose the other members.

use std::fmt;

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::applications::members::Signer;
use crate::applications::policy::Name;
use crate::applications::step::Step;
use crate::chain::block::{Block, BlockError};
use crate::chain::result::Outcome;
use crate::chain::system::system_key;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::display::quote_word;
use crate::encoding::limits::MAX_SENDER_PROOF_BYTES;
use crate::proofs::proof::{StateProof, StateProofError, StateQuery, VerifiedState};
use crate::proofs::receipt::{Receipt, ReceiptError, VerifiedCertification, VerifiedReceipt, VerifyPolicy};

/// The format version of sender proofs. No other kind of file begins with this byte.
const SENDER_PROOF_VERSION: u8 = 160;

/// Proof of the name of a receipt's sender.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SenderProof {
    version: u8,
    content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Content {
    /// A membership block, in wire format without its signature.
    Listed(ByteBuf),
    /// The encoded receipt of an edit.
    Edit(ByteBuf),
    /// The encoded state proof of the [`Signer`] record that an edit has left. Release 0.5 cannot read this variant.
    Record(ByteBuf),
}

/// The member that one block of the chain has associated with a sender's key.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SenderName {
    /// The member's name. It is arbitrary text, which `Display` escapes.
    pub name: String,
    /// The name of the member's organisation.
    pub organisation: String,
    /// The kind of block that gives the name.
    pub source: NameSource,
    /// The height of that block.
    pub height: Height,
    /// Whether the key is proven to have had this name at the transaction. If not, a membership change between
    /// `height` and the transaction may have renamed the key, or moved it to another member.
    pub at_transaction: bool,
}

/// The kind of block that gives a [`SenderName`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum NameSource {
    /// The genesis lists the key.
    Genesis,
    /// A later membership block lists the key.
    Membership,
    /// An edit by the organisation's administrator gave the key to the member.
    Edit,
}

/// The reason why a sender proof does not name the sender of a receipt.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SenderProofError {
    /// The membership block is malformed.
    #[error("it contains an invalid block: {0}")]
    Block(BlockError),
    /// The block is not the receipt's membership block, which has this height.
    #[error("its block is not the receipt's membership block {0}")]
    AnotherBlock(Height),
    /// The membership block does not list the sender.
    #[error("its membership block does not list the sender's key")]
    NotListed,
    /// The edit's receipt, or the proof of its record, cannot be decoded.
    #[error("it contains a malformed receipt or state proof: {0}")]
    Malformed(DecodeError),
    /// The edit's receipt is invalid, or lacks the trusted block.
    #[error("the receipt in it is not accepted: {0}")]
    Receipt(Box<ReceiptError>),
    /// The receipt is valid, but is not that of an earlier edit of this chain that gave the key.
    #[error("it does not show an earlier edit that gave the sender's key to a member")]
    NotGiven,
    /// The proof of the edit's record is invalid, or lacks the trusted block.
    #[error("the state proof in it is not accepted: {0}")]
    Record(Box<StateProofError>),
}

impl SenderName {
    /// The name that the genesis gives to the sender. `genesis` must be the block that `receipt` was verified with.
    #[must_use]
    pub fn from_genesis(receipt: &VerifiedReceipt, genesis: &Block) -> Option<Self> {
        Self::listed_in(genesis, receipt)
    }

    /// `block` must be known to be in the receipt's chain.
    #[allow(deprecated, reason = "a name does not say that the key was in force")]
    fn listed_in(block: &Block, receipt: &VerifiedReceipt) -> Option<Self> {
        let member = block.membership()?.member(&receipt.transaction.body().sender)?;
        let height = block.header().height;
        Some(Self {
            name: member.name.clone(),
            organisation: member.organisation.clone(),
            source: if height == Height::ZERO { NameSource::Genesis } else { NameSource::Membership },
            height,
            // The certified block is above the transaction, and its membership block is the last one up to there.
            at_transaction: height == receipt.certified.in_force.height && height <= receipt.version.height,
        })
    }
}

impl fmt::Display for SenderName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}, ", quote_word(&self.name), quote_word(&self.organisation))?;
        match self.source {
            NameSource::Genesis => f.write_str("as listed in the genesis")?,
            NameSource::Membership => write!(f, "as listed in block {}", self.height)?,
            NameSource::Edit => write!(f, "who was given this key in block {}", self.height)?,
        }
        if self.at_transaction {
            f.write_str(", which was in force at the transaction")
        } else {
            f.write_str("; the name at the transaction is not proven")
        }
    }
}

impl SenderProof {
    /// A proof from the membership block of the receipt's certified header. It discloses the whole membership.
    #[must_use]
    pub fn listed(block: &Block) -> Self {
        Self { version: SENDER_PROOF_VERSION, content: Content::Listed(ByteBuf::from(block.unsigned().encode())) }
    }

    /// A proof from the encoded receipt of the edit that gave the sender its key.
    #[must_use]
    pub fn edit(receipt: Vec<u8>) -> Self {
        Self { version: SENDER_PROOF_VERSION, content: Content::Edit(ByteBuf::from(receipt)) }
    }

    /// A proof from the encoded state proof of the sender's [`Signer`] record, for an edit whose block is pruned. Like
    /// any state proof, it discloses the next key, which may be in another namespace.
    #[must_use]
    pub fn record(proof: Vec<u8>) -> Self {
        Self { version: SENDER_PROOF_VERSION, content: Content::Record(ByteBuf::from(proof)) }
    }

    /// The state proof of a [`Self::record`]. `None` for any other sender proof, or if that is malformed.
    #[must_use]
    pub fn state_proof(&self) -> Option<StateProof> {
        let Content::Record(bytes) = &self.content else { return None };
        StateProof::decode(bytes).ok()
    }

    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a sender proof from its canonical encoding.
    ///
    /// # Errors
    /// If the encoding is invalid or its version is unsupported.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = "not a sender proof of a supported version";
        codec::decode_version(bytes, MAX_SENDER_PROOF_BYTES, SENDER_PROOF_VERSION, message)
    }

    /// Names the sender of `receipt`. `genesis` and `trust` must be those that the receipt was verified with.
    ///
    /// # Errors
    /// The first check that fails.
    pub fn verify(
        &self,
        receipt: &VerifiedReceipt,
        genesis: &Block,
        trust: Option<(Height, Hash)>,
    ) -> Result<SenderName, SenderProofError> {
        match &self.content {
            Content::Listed(bytes) => {
                let block = Block::decode(bytes).map_err(SenderProofError::Block)?;
                let in_force = receipt.certified.in_force;
                // No hash covers the proposer's signature, so anyone could change it.
                if block.id() != in_force || block.signature().is_some() {
                    return Err(SenderProofError::AnotherBlock(in_force.height));
                }
                SenderName::listed_in(&block, receipt).ok_or(SenderProofError::NotListed)
            }
            Content::Edit(bytes) => {
                let edit = Receipt::decode(bytes).map_err(SenderProofError::Malformed)?;
                let edit = edit.verify(genesis, &VerifyPolicy { trust, not_before: None });
                let edit = edit.map_err(|error| SenderProofError::Receipt(Box::new(error)))?;
                given_by(&edit, receipt).ok_or(SenderProofError::NotGiven)
            }
            Content::Record(bytes) => {
                let proof = StateProof::decode(bytes).map_err(SenderProofError::Malformed)?;
                let state = proof.verify(genesis, &VerifyPolicy { trust, not_before: None });
                let state = state.map_err(|error| SenderProofError::Record(Box::new(error)))?;
                recorded_in(&state, receipt).ok_or(SenderProofError::NotGiven)
            }
        }
    }
}

/// The name under which the transaction of `edit` gave the sender of `receipt` its key, if it did.
fn given_by(edit: &VerifiedReceipt, receipt: &VerifiedReceipt) -> Option<SenderName> {
    let Some(Step::EditMember(step)) = Step::of(&edit.transaction.body().operations) else {
        return None;
    };
    let gave_key = edit.outcome == Outcome::Applied && step.new?.key == receipt.transaction.body().sender;
    let height = edit.version.height;
    (gave_key && precedes(height, &edit.certified, receipt)).then(|| edited(&step.name, &step.organisation, height))
}

/// The name in the record of the sender of `receipt`, if `state` shows that record.
fn recorded_in(state: &VerifiedState, receipt: &VerifiedReceipt) -> Option<SenderName> {
    let key = system_key(&Signer::key(&receipt.transaction.body().sender));
    let record = state.entries.first().filter(|_| state.question == StateQuery::Key(key))?;
    let signer = Signer::decode(&record.value).ok()?;
    let height = record.version.height;
    precedes(height, &state.certified, receipt).then(|| edited(&signer.name, &signer.organisation, height))
}

/// Whether an edit at `height`, which `certified` proves, may name the sender of `receipt`.
fn precedes(height: Height, certified: &VerifiedCertification, receipt: &VerifiedReceipt) -> bool {
    // A verifier reports only the recoveries of the sender's receipt, so the name must not rest on any other.
    let reported = &receipt.certified.recoveries;
    height < receipt.version.height && certified.recoveries.iter().all(|recovery| reported.contains(recovery))
}

fn edited(name: &Name, organisation: &Name, height: Height) -> SenderName {
    SenderName {
        name: name.as_str().to_owned(),
        organisation: organisation.as_str().to_owned(),
        source: NameSource::Edit,
        height,
        at_transaction: false,
    }
}
