//! Proof that a leader signed a header whose execution result differs from the certified one.
//!
//! Both headers must have the last executed block as an ancestor, so both results are for the same blocks. Execution is
//! deterministic, so this cannot incriminate an honest leader, even one whose branch was later abandoned.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{BlockId, Height, Term};
use quipu_crypto::merkle::MAX_PATH;
use serde::{Deserialize, Serialize};

use super::misbehaviour::header_id;
use super::{EvidenceError, Offence, SignedHeader};
use crate::encoding::codec;
use crate::proofs::receipt::{CertifiedHeader, DecodedHeader, ResultHeaderProof, TrustedVoters};

/// A signed header, and proof that its execution result is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrongResultProof {
    /// The header that the accused leader signed.
    pub said: SignedHeader,
    /// The hash of the last executed block: the ancestor of `said` at the height of its execution result.
    pub executed: Hash,
    /// The Merkle path from that block to the `chain_root` of `said`.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
    pub path: Vec<Hash>,
    /// The Merkle path from that block to the `chain_root` of the header that contains the certified result.
    #[serde(deserialize_with = "codec::at_most::<_, _, MAX_PATH>")]
    pub naming_path: Vec<Hash>,
    /// The header that contains the certified result, unless that is `certified` itself.
    pub naming: Option<ResultHeaderProof>,
    /// The header that a majority certified.
    pub certified: CertifiedHeader,
}

impl WrongResultProof {
    pub(super) fn to_offence(&self) -> Offence {
        Offence::Result { block: header_id(&self.said.header), executed: self.executed_height() }
    }

    fn executed_height(&self) -> Height {
        self.said.header.executed.height
    }

    /// Checks that a majority, verified starting from `voters`, certified a different result for the same blocks.
    pub(super) fn check_certified(&self, voters: TrustedVoters) -> Result<(), EvidenceError> {
        let (_, certified) = voters.verify_certified_header(&self.certified)?;
        let result_header = certified.result_header(self.naming.as_ref())?;
        let last_executed = BlockId { height: self.executed_height(), term: Term::ZERO, hash: self.executed };
        let accused = DecodedHeader { id: header_id(&self.said.header), header: self.said.header.clone() };
        accused.check_ancestor(last_executed, &self.path)?;
        result_header.check_ancestor(last_executed, &self.naming_path)?;
        if result_header.header.executed.height != self.executed_height() {
            return Err(EvidenceError::NoLie("the certified result is for another height"));
        }
        if result_header.header.executed == self.said.header.executed {
            return Err(EvidenceError::NoLie("the certified result is the same"));
        }
        Ok(())
    }
}
