//! Receipts: proof that a transaction is in the chain, and of its outcome. They can be verified offline, with only the
//! genesis.
//!
//! Every byte of a receipt is covered by a signature, directly or through a hash (see [`Certification`]). Verification
//! applies the same certificate and block validity rules as the nodes do, and uses neither a clock nor I/O.

mod certified_header;
mod error;
mod verified;
pub(crate) mod voter_transitions;

pub(crate) use certified_header::DecodedHeader;
pub use certified_header::{
    Certification, CertifiedHeader, MembershipAnchor, MembershipBlockProof, ResultHeaderProof, Signer,
    TrustedCheckpoint, VerifiedCertification, VoterSetProof, VoterSetTransition,
};
pub use error::ReceiptError;
use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, TimeMs, TransactionId};
use quipu_crypto::merkle::InclusionProof;
use serde::{Deserialize, Serialize};
pub use verified::VerifiedReceipt;
pub(crate) use voter_transitions::{RuleSource, TrustedVoters};

use crate::chain::block::{Block, ExecutionCommitment};
use crate::chain::operation::Version;
use crate::chain::result::{BlockResults, Outcome, TransactionResult};
use crate::chain::transaction::SignedTransaction;
#[doc(hidden)]
pub use crate::compat::in_receipt::*;
use crate::encoding::codec::{self, DecodeError};
use crate::encoding::limits::{MAX_RECEIPT_BYTES, MAX_RECEIPT_RESULTS};

/// The format version of receipts. Version 1 contained every membership block and is no longer supported.
pub const RECEIPT_VERSION: u8 = 2;

/// A transaction and its outcome, with a proof of both.
///
/// The results chain commits to the id, outcome, height and position, so the proof needs neither the transaction's
/// block nor its header. A Merkle path and a few links of the results chain lead from the result to the execution
/// commitment in a later header. Another Merkle path leads from there to a certified header, whose certificate is
/// checked against the voters.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receipt {
    /// The format version, [`RECEIPT_VERSION`].
    pub version: u8,
    /// The encoded transaction, including its signature.
    #[serde(with = "serde_bytes")]
    pub transaction: Vec<u8>,
    /// Whether the transaction was applied, or why it failed.
    pub outcome: Outcome,
    /// The Merkle proof of the transaction's result among the results of its block.
    pub place: InclusionProof,
    /// The head of the results chain after the previous block.
    pub before: Hash,
    /// The results of the following blocks, up to the executed height in the certification's result header.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_RECEIPT_RESULTS>")]
    pub after: Vec<BlockResults>,
    /// Proof that a majority certified the header with that execution commitment.
    pub certification: Certification,
}

/// A verifier's additional requirements for a valid receipt or state proof.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VerifyPolicy {
    /// The height and hash of a block that the verifier knows to be in the chain. The proof must include it, which
    /// protects against the keys of voters that were removed earlier.
    pub trust: Option<(Height, Hash)>,
    /// The earliest acceptable time of the certified header.
    pub not_before: Option<TimeMs>,
}

impl Receipt {
    /// Returns the canonical encoding.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        codec::encode(self)
    }

    /// Decodes a receipt from its canonical encoding.
    ///
    /// # Errors
    /// If the encoding is invalid or its version is unsupported.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message = "unsupported receipt version";
        codec::decode_version(bytes, MAX_RECEIPT_BYTES, RECEIPT_VERSION, message)
    }

    /// Verifies the receipt against a trusted genesis block.
    ///
    /// # Errors
    /// The first check that fails, or the first requirement of `policy` that is not met.
    pub fn verify(&self, genesis: &Block, policy: &VerifyPolicy) -> Result<VerifiedReceipt, ReceiptError> {
        let transaction = SignedTransaction::decode(self.transaction.as_slice()).map_err(ReceiptError::Transaction)?;
        if transaction.body().network != genesis.header().network {
            return Err(ReceiptError::WrongNetwork);
        }
        let transaction = transaction.verify().map_err(|_| ReceiptError::SenderSignature)?;
        let certified = self.certification.verify(genesis, policy.trust)?;
        let version = self.verify_result(transaction.id(), &certified.executed)?;
        certified.check_policy(policy)?;
        Ok(VerifiedReceipt { transaction, outcome: self.outcome, version, certified })
    }

    /// Checks that the result leads to `executed.results_chain`, and derives the transaction's height and position.
    fn verify_result(&self, id: TransactionId, executed: &ExecutionCommitment) -> Result<Version, ReceiptError> {
        let result = TransactionResult { id, outcome: self.outcome };
        let root = self.place.root(result.leaf()).ok_or(ReceiptError::Result)?;
        let block_results = BlockResults { count: self.place.count, root };
        let chain = self.after.iter().fold(block_results.link(&self.before), |chain, results| results.link(&chain));
        if chain != executed.results_chain {
            return Err(ReceiptError::Result);
        }
        let after = u64::try_from(self.after.len()).unwrap_or(u64::MAX);
        let height = executed.height.get().checked_sub(after).map(Height);
        let position = u32::try_from(self.place.index).ok();
        let version = height.zip(position).map(|(height, position)| Version { height, position });
        version.ok_or(ReceiptError::Result)
    }
}
