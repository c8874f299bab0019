//! Keeps how a lie becomes evidence: the store has the membership blocks that say whose key it was, and what a majority
//! has certified.
//!
//! Invariants: only executed blocks are read, so the evidence stays true; it begins with the genesis and goes no
//! further than it must.

use quipu_crypto::hash::Hash;
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::signature;

use crate::block::{Executed, Header};
use crate::certificate::Certificate;
use crate::codec;
use crate::evidence::{Evidence, FalseResult, Guilty, Held, Lie, OVERRULED_VERSION, Overruled, Proof, SignedHeader};
use crate::prover::voter_path::Way;
use crate::receipt::{Attested, Certification, Footing, Naming};
use crate::store::{Store, StoreError};

impl Store {
    /// Evidence of `lie`, and whose it is; none where no key that the node has or had here has signed it.
    ///
    /// # Errors
    /// Where a membership block or a header is damaged, or not here.
    pub fn evidence(&self, lie: Lie) -> Result<Option<(Evidence, Guilty)>, StoreError> {
        let Some(genesis) = self.block(Height::ZERO)? else {
            return Ok(None);
        };
        let mut evidence = Evidence::of_founder(lie);
        // Among the founders first, and then from the newest voters on.
        let mut with_key = Height::ZERO;
        let mut next = self.header_at(self.view()?.height())?.membership;
        loop {
            if self.has_signed(&evidence.lie, with_key)? {
                let mut way = Way::from(self, Height::ZERO)?;
                way.lead(with_key)?;
                if let Proof::Result(result) = &evidence.lie.proof {
                    way.attest(&result.certified.certificate)?;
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

    /// Whether a key that the node has by the membership block at `height` has made the first signature.
    fn has_signed(&self, lie: &Lie, height: Height) -> Result<bool, StoreError> {
        let electorate = self.block(height)?.map(|block| block.electorate()).unwrap_or_default();
        let ((hash, signature), _) = lie.signed();
        let mut voters = electorate.in_slot(lie.by);
        Ok(voters.any(|voter| signature::verify(&voter.key, &hash, &signature)))
    }

    /// What shows that the header of a leader names a false result of execution. None where it does not, or where the
    /// chain here does not show it: no header names that very height, or none that is certified yet.
    ///
    /// # Errors
    /// Where a header is damaged.
    pub fn false_result(&self, said: SignedHeader) -> Result<Option<Lie>, StoreError> {
        let (executed, end) = (said.header.executed, self.view()?.height());
        let is_here = executed.height < said.header.height && said.header.height <= end;
        let Some(naming) = self.first_naming(executed.height, end)?.filter(|_| is_here) else {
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
        let below = Naming {
            header: self.header_record(naming)?.header,
            path: self.chain_path(naming, certified)?,
        };
        let by: Slot = said.header.proposer;
        let result = FalseResult {
            executed: self.header_at(executed.height)?.hash(),
            path: self.chain_path(executed.height, said.header.height)?,
            naming_path: self.chain_path(executed.height, naming)?,
            naming: (naming < certified).then_some(below),
            certified: self.attested(&certificate)?,
            said,
        };
        let proof = Proof::Result(Box::new(result));
        Ok(Some(Lie { by, proof }))
    }

    /// What shows that a majority has signed `branch`: headers that follow on a block of this chain, the last of them
    /// the certified one. None where they do not, or bring voters of their own.
    fn certified_branch(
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
            Some(Naming { header, path })
        };
        let footing = Footing {
            header: codec::encode(last),
            path: if last.membership > Height::ZERO {
                path(last.membership)?
            } else {
                Vec::new()
            },
        };
        let mut way = Way::from(self, Height::ZERO)?;
        let is_new = way.approach(last.membership, certificate)?;
        let certified = Attested {
            footing,
            certificate: certificate.clone(),
            roll: if is_new {
                self.roll_of(last.membership, false)?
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

    /// What shows that a majority has signed `branch`, which follows on a block of this chain, in the place of what is
    /// here. None where it does not follow.
    ///
    /// # Errors
    /// Where a block is damaged, or not here.
    pub fn overruled_block(
        &self,
        branch: &[Header],
        certificate: &Certificate,
    ) -> Result<Option<Overruled>, StoreError> {
        let certified = self.certified_branch(branch, certificate)?;
        let Some((certified, height)) = certified.zip(branch.first().map(|first| first.height)) else {
            return Ok(None);
        };
        // Of one height, two certificates show who has signed both.
        let own = match self.certificate(certificate.height)? {
            Some(own) => Some(own.height),
            None => self.certified_from(height)?,
        };
        let end = self.view()?.height();
        let own = own.filter(|own| *own <= end);
        let own = own.map(|own| self.certification(height, own, None)).transpose()?;
        let held = Held::Block {
            hash: self.header_at(height)?.hash(),
            certified: own.map(Box::new),
        };
        Ok(Some(Overruled {
            version: OVERRULED_VERSION,
            held,
            certified,
        }))
    }

    /// What shows that the first header of `branch`, which a majority has signed, names another result than was `found`
    /// here. None where it does not follow on a block of this chain.
    ///
    /// # Errors
    /// Where a block is damaged, or not here.
    pub fn overruled_result(
        &self,
        found: Executed,
        branch: &[Header],
        certificate: &Certificate,
    ) -> Result<Option<Overruled>, StoreError> {
        let certified = self.certified_branch(branch, certificate)?;
        let block = self.block(found.height)?;
        let (Some(certified), Some(first), Some(block)) = (certified, branch.first(), block) else {
            return Ok(None);
        };
        let held = Held::Result {
            found,
            block: block.unsigned().encode(),
            path: self.branch_path(found.height, first.height, &[])?,
        };
        Ok(Some(Overruled {
            version: OVERRULED_VERSION,
            held,
            certified,
        }))
    }
}
