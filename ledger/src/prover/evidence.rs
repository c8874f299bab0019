//! Construction of evidence and halt proofs from the membership blocks and certificates in a store.
//!
//! Only executed blocks are read, so the result stays valid. Evidence starts from the genesis voters and includes only
//! the voter set transitions that it needs.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::signature;

use crate::block::{ExecutionCommitment, Header};
use crate::certificate::Certificate;
use crate::codec;
use crate::evidence::{
    Evidence, HALT_PROOF_VERSION, HaltProof, LocalClaim, Misbehaviour, MisbehaviourProof, SignedHeader,
    VerifiedEvidence, WrongResultProof,
};
use crate::prover::voter_path::VoterPath;
use crate::receipt::{Certification, CertifiedHeader, MembershipAnchor, ResultHeaderProof};
use crate::store::{Store, StoreError};

impl Store {
    /// Builds and verifies evidence for `lie`. Returns `None` if it does not verify under any current or former key of
    /// the accused node.
    ///
    /// # Errors
    /// If a membership block or a header is corrupt or missing.
    pub fn evidence(&self, lie: Misbehaviour) -> Result<Option<(Evidence, VerifiedEvidence)>, StoreError> {
        let Some(genesis) = self.block(Height::ZERO)? else {
            return Ok(None);
        };
        let mut evidence = Evidence::of_founder(lie);
        // Try the genesis voters first, then the membership blocks from newest to oldest.
        let mut with_key = Height::ZERO;
        let mut next = self.header_at(self.view()?.height())?.membership;
        loop {
            if self.is_signed_by_accused(&evidence.lie, with_key)? {
                let mut way = VoterPath::starting_at(self, Height::ZERO)?;
                way.advance_to(with_key)?;
                if let MisbehaviourProof::Result(result) = &evidence.lie.proof {
                    way.certified_header(&result.certified.certificate)?;
                }
                evidence.steps = way.into_steps();
                if let Ok(guilty) = evidence.verify(&genesis) {
                    return Ok(Some((evidence, guilty)));
                }
            }
            let Some(below) = next.previous() else {
                return Ok(None);
            };
            (with_key, next) = (next, self.header_at(below)?.membership);
        }
    }

    /// Whether the first signature verifies under a key that the accused node has in the membership block at `height`.
    fn is_signed_by_accused(&self, lie: &Misbehaviour, height: Height) -> Result<bool, StoreError> {
        let electorate = self.block(height)?.map(|block| block.electorate()).unwrap_or_default();
        let ((hash, signature), _) = lie.signatures();
        let mut voters = electorate.in_slot(lie.by);
        Ok(voters.any(|voter| signature::verify(&voter.key, &hash, &signature)))
    }

    /// Builds proof that the signed header `said` commits to a wrong execution result. Returns `None` if the result is
    /// correct, or if no certified header of the local chain commits to a result for the same height.
    ///
    /// # Errors
    /// If a header is corrupt.
    pub fn false_result(&self, said: SignedHeader) -> Result<Option<Misbehaviour>, StoreError> {
        let (executed, end) = (said.header.executed, self.view()?.height());
        let is_here = executed.height < said.header.height && said.header.height <= end;
        let Some(naming) = self.first_result_header(executed.height, end)?.filter(|_| is_here) else {
            return Ok(None);
        };
        let named = self.header_at(naming)?.executed;
        if named.height != executed.height || named == executed {
            return Ok(None);
        }
        let certified = self.certified_from(naming)?.filter(|certified| *certified <= end);
        let certificate = certified.map(|certified| self.certificate(certified)).transpose()?;
        let Some(certificate) = certificate.flatten() else {
            return Ok(None);
        };
        let certified = certificate.height;
        let below = ResultHeaderProof {
            header: self.header_record(naming)?.header,
            path: self.chain_path(naming, certified)?,
        };
        let by: Slot = said.header.proposer;
        let result = WrongResultProof {
            executed: self.header_at(executed.height)?.hash(),
            path: self.chain_path(executed.height, said.header.height)?,
            naming_path: self.chain_path(executed.height, naming)?,
            naming: (naming < certified).then_some(below),
            certified: self.certified_header(&certificate)?,
            said,
        };
        let proof = MisbehaviourProof::Result(Box::new(result));
        Ok(Some(Misbehaviour { by, proof }))
    }

    /// Builds the certification of `branch`, a sequence of headers whose last one `certificate` certifies. Returns
    /// `None` if the branch does not fork from the local chain, or contains a membership block.
    fn branch_certification(
        &self,
        branch: &[Header],
        certificate: &Certificate,
    ) -> Result<Option<Certification>, StoreError> {
        let (Some(first), Some(last)) = (branch.first(), branch.last()) else {
            return Ok(None);
        };
        let parent = first.height.previous().unwrap_or_default();
        let follows = self
            .header(parent)?
            .is_some_and(|parent| parent.hash() == first.previous);
        if !follows || last.membership > parent {
            return Ok(None);
        }
        let mut below: Vec<Hash> = branch.iter().map(Header::hash).collect();
        below.pop();
        let path = |height| self.branch_path(height, first.height, &below);
        let naming = if below.is_empty() {
            None
        } else {
            let (header, path) = (codec::encode(first), path(first.height)?);
            Some(ResultHeaderProof { header, path })
        };
        let footing = MembershipAnchor {
            header: codec::encode(last),
            path: if last.membership > Height::ZERO {
                path(last.membership)?
            } else {
                Vec::new()
            },
        };
        let mut way = VoterPath::starting_at(self, Height::ZERO)?;
        let is_new = way.advance_towards(last.membership, certificate)?;
        let certified = CertifiedHeader {
            footing,
            certificate: certificate.clone(),
            roll: if is_new {
                self.voter_set_proof(last.membership, false)?
            } else {
                None
            },
        };
        Ok(Some(Certification {
            naming,
            certified,
            since: None,
            steps: way.into_steps(),
        }))
    }

    /// Builds proof that a majority certified `branch` instead of the local blocks at those heights. Returns `None` if
    /// the branch does not fork from the local chain, or contains a membership block.
    ///
    /// # Errors
    /// If a block is corrupt or missing.
    pub fn overruled_block(
        &self,
        branch: &[Header],
        certificate: &Certificate,
    ) -> Result<Option<HaltProof>, StoreError> {
        let certified = self.branch_certification(branch, certificate)?;
        let Some((certified, height)) = certified.zip(branch.first().map(|first| first.height)) else {
            return Ok(None);
        };
        // Prefer a certificate for the same height: the two then show which voters signed both blocks.
        let own = match self.certificate(certificate.height)? {
            Some(own) => Some(own.height),
            None => self.certified_from(height)?,
        };
        let end = self.view()?.height();
        let own = own.filter(|own| *own <= end);
        let own = own.map(|own| self.certification(height, own, None)).transpose()?;
        let held = LocalClaim::Block {
            hash: self.header_at(height)?.hash(),
            certified: own.map(Box::new),
        };
        Ok(Some(HaltProof {
            version: HALT_PROOF_VERSION,
            held,
            certified,
        }))
    }

    /// Builds proof that the first header of the certified `branch` commits to a result other than the locally computed
    /// `found`. Returns `None` if the branch does not extend a local block, or contains a membership block.
    ///
    /// # Errors
    /// If a block is corrupt or missing.
    pub fn overruled_result(
        &self,
        found: ExecutionCommitment,
        branch: &[Header],
        certificate: &Certificate,
    ) -> Result<Option<HaltProof>, StoreError> {
        let certified = self.branch_certification(branch, certificate)?;
        let block = self.block(found.height)?;
        let (Some(certified), Some(first), Some(block)) = (certified, branch.first(), block) else {
            return Ok(None);
        };
        let held = LocalClaim::Result {
            found,
            block: block.unsigned().encode(),
            path: self.branch_path(found.height, first.height, &[])?,
        };
        Ok(Some(HaltProof {
            version: HALT_PROOF_VERSION,
            held,
            certified,
        }))
    }
}
