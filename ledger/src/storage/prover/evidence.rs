//! Construction of evidence and halt proofs from the membership blocks and certificates in a store.
//!
//! Only executed blocks are read, so the result stays valid. Evidence starts from the genesis voters and includes only
//! the voter set transitions that it needs.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::signature;

use crate::chain::block::{ExecutionCommitment, Header};
use crate::chain::certificate::Certificate;
use crate::encoding::codec;
use crate::proofs::evidence::{
    Evidence, HALT_PROOF_VERSION, HaltProof, LocalClaim, Misbehaviour, MisbehaviourProof, SignedHeader,
    VerifiedEvidence, WrongResultProof,
};
use crate::proofs::receipt::{Certification, CertifiedHeader, MembershipAnchor, ResultHeaderProof};
use crate::storage::prover::voter_path::VoterPath;
use crate::storage::store::{Store, StoreError};

impl Store {
    /// Builds and verifies evidence for `misbehaviour`. Returns `None` if it does not verify under any current or
    /// former key of the accused node.
    ///
    /// # Errors
    /// If a membership block or a header is corrupt or missing.
    pub fn evidence(&self, misbehaviour: Misbehaviour) -> Result<Option<(Evidence, VerifiedEvidence)>, StoreError> {
        let Some(genesis) = self.block(Height::ZERO)? else {
            return Ok(None);
        };
        let mut evidence = Evidence::of_founder(misbehaviour);
        // Try the genesis voters first, then the membership blocks from newest to oldest.
        let mut key_height = Height::ZERO;
        let mut next = self.header_at(self.view()?.height())?.membership;
        loop {
            if self.is_signed_by_accused(&evidence.lie, genesis.header(), key_height)? {
                let mut voter_path = VoterPath::starting_at(self, Height::ZERO)?;
                voter_path.advance_to(key_height)?;
                if let MisbehaviourProof::Result(result) = &evidence.lie.proof {
                    voter_path.certified_header(&result.certified.certificate)?;
                }
                evidence.steps = voter_path.into_steps();
                if let Ok(verified) = evidence.verify(&genesis) {
                    return Ok(Some((evidence, verified)));
                }
            }
            let Some(below) = next.previous() else {
                return Ok(None);
            };
            key_height = next;
            next = self.header_at(below)?.membership;
        }
    }

    /// Whether the first signature verifies under a key that the accused node has in the membership block at `height`.
    fn is_signed_by_accused(
        &self,
        misbehaviour: &Misbehaviour,
        genesis: &Header,
        height: Height,
    ) -> Result<bool, StoreError> {
        let voter_set = self.block(height)?.map(|block| block.electorate()).unwrap_or_default();
        let mut possible = misbehaviour.possible_signatures(genesis).into_iter();
        Ok(possible.any(|((hash, signature), _)| {
            let mut voters = voter_set.in_slot(misbehaviour.by);
            voters.any(|voter| signature::verify(&voter.key, &hash, &signature))
        }))
    }

    /// Builds proof that the signed header `accused` commits to a wrong execution result. Returns `None` if the result
    /// is correct, or if no certified header of the local chain commits to a result for the same height.
    ///
    /// # Errors
    /// If a header is corrupt.
    pub fn false_result(&self, accused: SignedHeader) -> Result<Option<Misbehaviour>, StoreError> {
        let executed = accused.header.executed;
        let end = self.view()?.height();
        let is_in_range = executed.height < accused.header.height && accused.header.height <= end;
        let Some(result_height) = self.first_result_header(executed.height, end)?.filter(|_| is_in_range) else {
            return Ok(None);
        };
        let local_result = self.header_at(result_height)?.executed;
        if local_result.height != executed.height || local_result == executed {
            return Ok(None);
        }
        let certified = self.certified_from(result_height)?.filter(|certified| *certified <= end);
        let certificate = certified.map(|certified| self.certificate(certified)).transpose()?;
        let Some(certificate) = certificate.flatten() else {
            return Ok(None);
        };
        let certified = certificate.height;
        let result_header = ResultHeaderProof {
            header: self.header_record(result_height)?.header,
            path: self.chain_path(result_height, certified)?,
        };
        let offender: Slot = accused.header.proposer;
        let result = WrongResultProof {
            executed: self.header_at(executed.height)?.hash(),
            path: self.chain_path(executed.height, accused.header.height)?,
            naming_path: self.chain_path(executed.height, result_height)?,
            naming: (result_height < certified).then_some(result_header),
            certified: self.certified_header(&certificate)?,
            said: accused,
        };
        let proof = MisbehaviourProof::Result(Box::new(result));
        Ok(Some(Misbehaviour { by: offender, proof }))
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
        let follows = self.header(parent)?.is_some_and(|parent| parent.hash() == first.previous);
        if !follows || last.membership > parent {
            return Ok(None);
        }
        let mut ancestors: Vec<Hash> = branch.iter().map(Header::hash).collect();
        ancestors.pop();
        let path = |height| self.branch_path(height, first.height, &ancestors);
        let result_header = if ancestors.is_empty() {
            None
        } else {
            let header = codec::encode(first);
            let path = path(first.height)?;
            Some(ResultHeaderProof { header, path })
        };
        let anchor = MembershipAnchor {
            header: codec::encode(last),
            path: if last.membership > Height::ZERO { path(last.membership)? } else { Vec::new() },
        };
        let mut voter_path = VoterPath::starting_at(self, Height::ZERO)?;
        let is_new = voter_path.advance_towards(last.membership, certificate)?;
        let certified = CertifiedHeader {
            footing: anchor,
            certificate: certificate.clone(),
            roll: if is_new { self.voter_set_proof(last.membership, false)? } else { None },
        };
        Ok(Some(Certification { naming: result_header, certified, since: None, steps: voter_path.into_steps() }))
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
        let local = match self.certificate(certificate.height)? {
            Some(local) => Some(local.height),
            None => self.certified_from(height)?,
        };
        let end = self.view()?.height();
        let local = local.filter(|local| *local <= end);
        let local = local.map(|local| self.certification(height, local, None)).transpose()?;
        let claim = LocalClaim::Block { hash: self.header_at(height)?.hash(), certified: local.map(Box::new) };
        Ok(Some(HaltProof { version: HALT_PROOF_VERSION, held: claim, certified }))
    }

    /// Builds proof that the first header of the certified `branch` commits to a result other than the locally computed
    /// `computed`. Returns `None` if the branch does not extend a local block, or contains a membership block.
    ///
    /// # Errors
    /// If a block is corrupt or missing.
    pub fn overruled_result(
        &self,
        computed: ExecutionCommitment,
        branch: &[Header],
        certificate: &Certificate,
    ) -> Result<Option<HaltProof>, StoreError> {
        let certified = self.branch_certification(branch, certificate)?;
        let block = self.block(computed.height)?;
        let (Some(certified), Some(first), Some(block)) = (certified, branch.first(), block) else {
            return Ok(None);
        };
        let claim = LocalClaim::Result {
            found: computed,
            block: block.unsigned().encode(),
            path: self.branch_path(computed.height, first.height, &[])?,
        };
        Ok(Some(HaltProof { version: HALT_PROOF_VERSION, held: claim, certified }))
    }
}
