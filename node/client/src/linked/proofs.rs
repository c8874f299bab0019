//! Fetches the proofs that one ledger needs of another, and keeps its link up to date.

use quipu_crypto::id::Height;
use quipu_ledger::codec;
use quipu_ledger::governance::Level;
use quipu_ledger::limits::MAX_RECEIPT_BYTES;
use quipu_ledger::link::Link;
use quipu_ledger::proof::{StateProof, StateQuery};
use quipu_ledger::receipt::{Certification, VoterSetTransition};
use quipu_ledger::step::Step;
use quipu_ledger::system::system_key;
use serde_bytes::ByteBuf;

use super::{Backoff, Ledger, LinkedError};
use crate::ReadError;
use crate::protocol::{Consistency, MEMBERSHIP_PROOF, RequestBody, ResponseBody, Unavailable};

impl Ledger {
    /// A state proof of `query` after the block at `height`, once a certificate covers that. It is not verified.
    /// `since` is the height of a block that the verifier trusts.
    ///
    /// # Errors
    /// [`LinkedError::Read`] or [`LinkedError::NotCertified`].
    pub async fn prove(
        &self,
        query: &StateQuery,
        (height, since): (Height, Option<Height>),
        limit: u32,
    ) -> Result<StateProof, LinkedError> {
        let mut backoff = Backoff::new(self.timeout);
        let mut awaited = height.next();
        loop {
            // The leadership check of a linearizable read also makes the followers report what they have executed,
            // which the leader needs before it can commit to that state.
            let request = RequestBody::ProveState {
                question: query.clone(),
                at: Some(height),
                since,
                limit,
                consistency: Consistency::Linearizable,
            };
            match self.call(request).await? {
                ResponseBody::StateProof { proof } => {
                    return StateProof::decode(&proof).map_err(|_| self.error(ReadError::Mismatch));
                }
                ResponseBody::NotCertified | ResponseBody::NotFound { .. } if !backoff.remaining().is_zero() => {
                    let certified = self.call(RequestBody::AwaitCertified { height: awaited });
                    tokio::select! {
                        Ok(ResponseBody::Certified { height }) = certified => awaited = awaited.max(height.next()),
                        _ = backoff.wait() => {}
                    }
                }
                ResponseBody::NotCertified | ResponseBody::NotFound { .. } => {
                    return Err(LinkedError::NotCertified(self.name.clone()));
                }
                _ => return Err(self.error(ReadError::Mismatch)),
            }
        }
    }

    /// A proof that this ledger's `link` accepts, of the record that `source` wrote under `key` at `height`. Advances
    /// the link first if `source` has changed its membership.
    pub(super) async fn proof_from(
        &self,
        source: &Self,
        link: Link,
        key: &[u8],
        height: Height,
    ) -> Result<ByteBuf, LinkedError> {
        let record = system_key(key);
        let since = trusted_height(&link);
        let query = StateQuery::Key(record.clone());
        let mut proof = match source.prove(&query, (height, since), 1).await {
            // The nodes have joined from a later snapshot.
            Err(LinkedError::Read(_, ReadError::Unavailable(Unavailable::NotKnownHere { .. }))) => {
                let latest = source.reader().height(Consistency::Linearizable).await;
                let latest = latest.map_err(|error| source.error(error))?;
                source.prove(&query, (latest, since), 1).await?
            }
            proof => proof?,
        };
        let link = self.advance(source, link, &proof.certification).await?;
        let certification = &mut proof.certification;
        certification.since = None;
        certification.steps = Vec::new();
        certification.certified.roll = None;
        let proof = proof.encode();
        let value = link.proven_value(&proof, &record);
        value.map(|_| proof.into()).ok_or_else(|| self.link_stopped(source))
    }

    /// Advances this ledger's link to the current voters of `source`. Returns whether they had changed. Until then,
    /// this ledger trusts the keys of voters that have left.
    ///
    /// # Errors
    /// [`LinkedError::LinkStopped`] after a forced recovery of `source`, or if a request fails.
    pub async fn advance_link(&self, source: &Self) -> Result<bool, LinkedError> {
        let link = self.require_link(source).await?;
        let request = RequestBody::Prove { id: MEMBERSHIP_PROOF, newest: true, since: trusted_height(&link) };
        let certification = match source.call(request).await? {
            ResponseBody::Proof { receipt } => codec::decode(&receipt, MAX_RECEIPT_BYTES).ok(),
            ResponseBody::NotCertified => return Ok(false),
            _ => None,
        };
        let certification = certification.ok_or_else(|| source.error(ReadError::Mismatch))?;
        Ok(self.advance(source, link.clone(), &certification).await? != link)
    }

    pub(super) async fn require_link(&self, other: &Self) -> Result<Link, LinkedError> {
        let link = self.link(other.network()).await?;
        let link = link.ok_or_else(|| LinkedError::NotLinked(self.name.clone(), other.name.clone()))?;
        if other.genesis.is_bft() {
            self.require_bft_links(self.governance().await?.level)?;
        }
        Ok(link)
    }

    /// Fails if this ledger, which is at `level`, would refuse every proof of a BFT ledger.
    pub(super) fn require_bft_links(&self, level: Level) -> Result<(), LinkedError> {
        if level < Level::BFT_LINKS {
            return Err(LinkedError::NotUpgraded(self.name.clone(), Level::BFT_LINKS));
        }
        Ok(())
    }

    /// Sends one transaction for each change of voters in `certification`, and returns the link after them.
    async fn advance(&self, source: &Self, mut link: Link, certification: &Certification) -> Result<Link, LinkedError> {
        let mut headers = Vec::new();
        for step in &certification.steps {
            match step {
                VoterSetTransition::Signed(header) => headers.push(header.as_ref()),
                VoterSetTransition::Ruled(_) => return Err(self.link_stopped(source)),
            }
        }
        headers.push(&certification.certified);
        for header in headers {
            if header.certificate.membership != link.membership.height {
                link = link.advanced_by(header).ok_or_else(|| self.link_stopped(source))?;
                let step = Step::Advance(link.clone(), Box::new(header.clone()));
                self.submit(&step.operations(self.network(), &|_| None)).await?;
            }
        }
        Ok(link)
    }

    fn link_stopped(&self, source: &Self) -> LinkedError {
        LinkedError::LinkStopped(self.name.clone(), source.name.clone())
    }
}

/// The height from which a proof for `link` starts. `None` for the genesis.
fn trusted_height(link: &Link) -> Option<Height> {
    Some(link.membership.height).filter(|height| *height > Height::ZERO)
}
