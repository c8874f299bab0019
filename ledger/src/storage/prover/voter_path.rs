//! Search for the shortest sequence of voter set transitions from the voters that a verifier trusts to later ones.
//!
//! The cost grows with the number of steps and the logarithm of the chain's length, not with the number of membership
//! changes. Only executed blocks are read. A corrupt store may yield steps that verifiers reject.

use quipu_crypto::id::{Height, Term};

use super::receipt::missing_header_error;
use crate::chain::block::{Block, Header, Items};
use crate::chain::certificate::Certificate;
use crate::chain::membership::MembershipRecord;
use crate::chain::recovery::RECOVERY_TERM_JUMP;
use crate::chain::voter_set::VoterSet;
use crate::proofs::receipt::voter_transitions::check_voter_overlap;
use crate::proofs::receipt::{CertifiedHeader, MembershipBlockProof, VoterSetProof, VoterSetTransition};
use crate::storage::store::{Store, StoreError};

/// Builds a list of voter set transitions, tracking what the verifier will trust after them.
pub(crate) struct VoterPath<'s> {
    store: &'s Store,
    steps: Vec<VoterSetTransition>,
    in_force: Height,
    /// The last term that the verifier trusts. A jump of [`RECOVERY_TERM_JUMP`] from it indicates a forced recovery.
    term: Term,
    voter_set: VoterSet,
    /// Whether the verifier knows that the membership block in force is committed.
    committed: bool,
    /// Whether the verifier has the complete membership block in force.
    has_full_block: bool,
}

impl<'s> VoterPath<'s> {
    /// Starts at a membership block that the verifier trusts. The verifier has the complete block only if it is the
    /// genesis.
    pub(crate) fn starting_at(store: &'s Store, in_force: Height) -> Result<Self, StoreError> {
        let block = store.block_at(in_force)?;
        Ok(Self {
            store,
            steps: Vec::new(),
            in_force,
            term: block.header().term,
            voter_set: block.electorate(),
            committed: true,
            has_full_block: in_force == Height::ZERO,
        })
    }

    pub(crate) fn into_steps(self) -> Vec<VoterSetTransition> {
        self.steps
    }

    /// Adds transitions until the verifier trusts the voters of the membership block at `last`.
    pub(crate) fn advance_to(&mut self, last: Height) -> Result<(), StoreError> {
        if last <= self.in_force {
            return Ok(());
        }
        // A forced recovery cannot be skipped. After it, signed transitions work again.
        while let Some(recovery) = self.next_recovery(last)?.filter(|recovery| *recovery < last) {
            self.advance_to(recovery)?;
        }
        if self.next_recovery(last)?.is_none()
            && let Some(certificate) = self.certificate_under(last)?
        {
            let certified = self.certified_header(&certificate)?;
            return if self.in_force < last { self.push_signed(certified, last) } else { Ok(()) };
        }
        let before = self.store.header_at(last.previous().unwrap_or_default())?.membership;
        self.advance_to(before)?;
        self.push_membership_block(last)
    }

    /// Adds any transitions needed to verify `certificate`, and returns its certified header.
    pub(crate) fn certified_header(&mut self, certificate: &Certificate) -> Result<CertifiedHeader, StoreError> {
        let last = self.store.header_at(certificate.height)?.membership;
        let is_new = self.advance_towards(last, certificate)?;
        let certified = self.store.certified_header(certificate)?;
        let voter_proof = certified.roll.filter(|_| is_new);
        Ok(CertifiedHeader { roll: voter_proof, ..certified })
    }

    /// Adds transitions until `certificate` suffices to establish the voters of the membership block at `last`. Returns
    /// whether the verifier has yet to learn those voters.
    pub(crate) fn advance_towards(&mut self, last: Height, certificate: &Certificate) -> Result<bool, StoreError> {
        while let Some(recovery) = self.next_recovery(last)? {
            self.advance_to(recovery)?;
        }
        while self.in_force < last && !self.can_skip_to(&self.store.block_at(last)?, certificate) {
            let Some((joint, certificate)) = self.furthest_reachable_change(last)? else {
                break;
            };
            let certified = self.store.certified_header(&certificate)?;
            self.push_signed(certified, joint)?;
        }
        Ok(self.in_force < last)
    }

    /// Whether enough trusted voters signed `certificate` for the verifier to accept the voters of `later`.
    fn can_skip_to(&self, later: &Block, certificate: &Certificate) -> bool {
        check_voter_overlap(&self.voter_set, self.committed, &later.electorate(), certificate).is_ok()
    }

    fn push_signed(&mut self, certified: CertifiedHeader, last: Height) -> Result<(), StoreError> {
        let block = self.store.block_at(last)?;
        self.set_trusted(&block, block.header().term, true, false);
        self.steps.push(VoterSetTransition::Signed(Box::new(certified)));
        Ok(())
    }

    /// Adds the next membership block as a transition to be checked by the block validity rules.
    fn push_membership_block(&mut self, next: Height) -> Result<(), StoreError> {
        let block = self.store.block_at(next)?;
        let before = (!self.has_full_block).then_some(self.in_force);
        let change = self.store.membership_block_proof(&block, before)?;
        let term = match &block.body().items {
            Items::Membership(record) => match record.as_ref() {
                MembershipRecord::Joint { .. } => self.term,
                MembershipRecord::Final { certificate, .. } => self.store.header_at(certificate.height)?.term,
                _ => block.header().term,
            },
            _ => return Err(missing_header_error(next)),
        };
        self.set_trusted(&block, term, block.electorate().outgoing.is_empty(), true);
        self.steps.push(VoterSetTransition::Ruled(Box::new(change)));
        Ok(())
    }

    fn set_trusted(&mut self, block: &Block, term: Term, committed: bool, has_full_block: bool) {
        self.in_force = block.header().height;
        self.term = term;
        self.voter_set = block.electorate();
        self.committed = committed;
        self.has_full_block = has_full_block;
    }

    /// The next membership block up to `last` that signatures alone cannot reach, because it is a forced recovery.
    fn next_recovery(&self, last: Height) -> Result<Option<Height>, StoreError> {
        let recovery_term = self.term.plus(RECOVERY_TERM_JUMP);
        if last <= self.in_force || self.store.header_at(last)?.term < recovery_term {
            return Ok(None);
        }
        let first_in_term =
            self.store.first_header_where(self.in_force, last, |header| header.term >= recovery_term)?;
        let recovery =
            self.store.first_header_where(self.in_force, last, |header| header.membership >= first_in_term)?;
        Ok(Some(recovery))
    }

    /// A certificate made under the membership block at `height`, if the store has one.
    fn certificate_under(&self, height: Height) -> Result<Option<Certificate>, StoreError> {
        let end = self.store.view()?.height();
        let Some(certified) = self.store.certified_from(height)?.filter(|certified| *certified <= end) else {
            return Ok(None);
        };
        if self.store.header_at(certified)?.membership != height {
            return Ok(None);
        }
        self.store.certificate(certified)
    }

    /// Binary search for the furthest `Joint` block up to `last` that a verifier can skip to: the voters whom it trusts
    /// must have signed the certificate in that change's `Final` block. The next change always qualifies, because the
    /// trusted voters had to sign it.
    fn furthest_reachable_change(&self, last: Height) -> Result<Option<(Height, Certificate)>, StoreError> {
        let mut low = self.in_force;
        let mut high = last;
        let mut farthest = None;
        while low < high {
            let middle = high.previous().unwrap_or_default();
            let middle = low.plus(middle.since(low).div_euclid(2)).next();
            match self.last_completed_change(middle)? {
                Some((joint, certificate)) if !self.can_skip_to(&self.store.block_at(joint)?, &certificate) => {
                    high = middle.previous().unwrap_or_default();
                }
                found => {
                    farthest = found.or(farthest);
                    low = middle;
                }
            }
        }
        Ok(farthest)
    }

    /// The height of the `Joint` block of the last change completed by `height`, and the certificate in its `Final`
    /// block.
    fn last_completed_change(&self, height: Height) -> Result<Option<(Height, Certificate)>, StoreError> {
        let mut at = self.store.header_at(height)?.membership;
        while at > self.in_force {
            if let Items::Membership(record) = &self.store.block_at(at)?.body().items
                && let MembershipRecord::Final { joint, certificate, .. } = record.as_ref()
            {
                return Ok((*joint > self.in_force).then(|| (*joint, certificate.clone())));
            }
            at = self.store.header_at(at.previous().unwrap_or_default())?.membership;
        }
        Ok(None)
    }
}

impl Store {
    /// Builds the certified header for `certificate`, including its voter set.
    pub(crate) fn certified_header(&self, certificate: &Certificate) -> Result<CertifiedHeader, StoreError> {
        Ok(CertifiedHeader {
            footing: self.membership_anchor(certificate.height)?,
            certificate: certificate.clone(),
            roll: self.voter_set_proof_at(certificate.height)?,
        })
    }

    /// Builds the proof of the voter set at `height`. Returns `None` if the genesis membership is in force.
    pub(crate) fn voter_set_proof_at(&self, height: Height) -> Result<Option<VoterSetProof>, StoreError> {
        let in_force = self.header_at(height)?.membership;
        self.voter_set_proof(in_force, in_force == height)
    }

    /// Builds the proof of the voter set of the membership block at `in_force`, or `None` for the genesis. If
    /// `omit_header` is true, the header is omitted because the accompanying anchor contains it.
    pub(crate) fn voter_set_proof(
        &self,
        in_force: Height,
        omit_header: bool,
    ) -> Result<Option<VoterSetProof>, StoreError> {
        let block = self.block_at(in_force)?;
        let Items::Membership(record) = &block.body().items else {
            return Err(missing_header_error(in_force));
        };
        let voter_proof = || VoterSetProof {
            header: (!omit_header).then(|| block.header_bytes().to_vec().into()),
            electorate: record.membership().electorate(),
            record: record.leaf(),
        };
        Ok((in_force > Height::ZERO).then(voter_proof))
    }

    /// Builds the proof of a membership block. `before` is the height of the previous one, if the verifier lacks it.
    fn membership_block_proof(
        &self,
        block: &Block,
        before: Option<Height>,
    ) -> Result<MembershipBlockProof, StoreError> {
        let height = block.header().height;
        let certified = match &block.body().items {
            Items::Membership(record) => match record.as_ref() {
                MembershipRecord::Final { certificate, .. } => Some(self.membership_anchor(certificate.height)?),
                _ => None,
            },
            _ => return Err(missing_header_error(height)),
        };
        let before = before.map(|before| self.block_at(before)).transpose()?;
        Ok(MembershipBlockProof {
            before: before.map(|before| before.unsigned().encode().into()),
            parent: self.header_record(height.previous().unwrap_or_default())?.header,
            frontier: self.frontier_below(height)?,
            block: block.encode(),
            certified,
        })
    }

    /// Binary search for the first block above `before` whose header satisfies `predicate`. The predicate must
    /// be monotonic and true at `last`.
    pub(crate) fn first_header_where(
        &self,
        before: Height,
        last: Height,
        predicate: impl Fn(&Header) -> bool,
    ) -> Result<Height, StoreError> {
        let mut before = before;
        let mut first = last;
        while first.since(before) > 1 {
            let middle = before.plus(first.since(before).div_euclid(2));
            if predicate(&self.header_at(middle)?) {
                first = middle;
            } else {
                before = middle;
            }
        }
        Ok(first)
    }
}
