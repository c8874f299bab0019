//! Keeps how the fewest steps are found that lead a reader from the voters whom it knows to later ones.
//!
//! Invariants: the cost grows with the steps and a logarithm of the chain, not with the changes of membership; only
//! executed blocks are read. Whoever founds the steps on a damaged store gets some that no reader takes.

use quipu_crypto::id::{Height, Term};

use super::receipt::missing;
use crate::block::{Block, Header, Items};
use crate::certificate::Certificate;
use crate::membership::MembershipRecord;
use crate::receipt::voter_transitions::consent;
use crate::receipt::{Attested, Change, Roll, Step};
use crate::recovery::RECOVERY_LEAP;
use crate::store::{Store, StoreError};
use crate::voter_set::Electorate;

/// Steps, and whom the reader knows after them.
pub(crate) struct Way<'s> {
    store: &'s Store,
    steps: Vec<Step>,
    in_force: Height,
    /// From which the reader measures whether a recovery lies between.
    term: Term,
    electorate: Electorate,
    /// Whether the membership block in force is certain to stay.
    settled: bool,
    /// Whether the reader has it whole.
    whole: bool,
}

impl<'s> Way<'s> {
    /// Begins with the voters of a membership block that the reader knows: whole, if it is block 0.
    pub(crate) fn from(store: &'s Store, in_force: Height) -> Result<Self, StoreError> {
        let block = store.block_at(in_force)?;
        Ok(Self {
            store,
            steps: Vec::new(),
            in_force,
            term: block.header().term,
            electorate: block.electorate(),
            settled: true,
            whole: in_force == Height::ZERO,
        })
    }

    /// The steps.
    pub(crate) fn into_steps(self) -> Vec<Step> {
        self.steps
    }

    /// Goes on until the reader knows who votes by the membership block at `last`.
    pub(crate) fn lead(&mut self, last: Height) -> Result<(), StoreError> {
        if last <= self.in_force {
            return Ok(());
        }
        // Over a recovery nothing leads but that itself; what follows on it can be signed again.
        while let Some(leap) = self.leap(last)?.filter(|leap| *leap < last) {
            self.lead(leap)?;
        }
        if self.leap(last)?.is_none()
            && let Some(certificate) = self.certificate_under(last)?
        {
            let attested = self.attest(&certificate)?;
            return if self.in_force < last {
                self.sign(attested, last)
            } else {
                Ok(())
            };
        }
        let before = self.store.header_at(last.previous().unwrap_or_default())?.membership;
        self.lead(before)?;
        self.rule(last)
    }

    /// What shows the certified header to a reader who has gone the steps before, of which there may now be more.
    pub(crate) fn attest(&mut self, certificate: &Certificate) -> Result<Attested, StoreError> {
        let last = self.store.header_at(certificate.height)?.membership;
        let is_new = self.approach(last, certificate)?;
        let attested = self.store.attested(certificate)?;
        let roll = attested.roll.filter(|_| is_new);
        Ok(Attested { roll, ..attested })
    }

    /// Goes on until the reader takes the voters of the membership block at `last` from this certificate; whether they
    /// are new to it.
    pub(crate) fn approach(&mut self, last: Height, certificate: &Certificate) -> Result<bool, StoreError> {
        while let Some(leap) = self.leap(last)? {
            self.lead(leap)?;
        }
        while self.in_force < last && !self.is_known_to(&self.store.block_at(last)?, certificate) {
            let Some((joint, certificate)) = self.farthest(last)? else {
                break;
            };
            let attested = self.store.attested(&certificate)?;
            self.sign(attested, joint)?;
        }
        Ok(self.in_force < last)
    }

    /// Whether the reader takes the voters of `later` from this certificate.
    fn is_known_to(&self, later: &Block, certificate: &Certificate) -> bool {
        consent(&self.electorate, self.settled, &later.electorate(), certificate).is_ok()
    }

    fn sign(&mut self, attested: Attested, last: Height) -> Result<(), StoreError> {
        let block = self.store.block_at(last)?;
        self.know(&block, block.header().term, true, false);
        self.steps.push(Step::Signed(Box::new(attested)));
        Ok(())
    }

    /// Adds the next membership block, to be judged by the rules of the chain.
    fn rule(&mut self, next: Height) -> Result<(), StoreError> {
        let block = self.store.block_at(next)?;
        let before = (!self.whole).then_some(self.in_force);
        let change = self.store.change(&block, before)?;
        let term = match &block.body().items {
            Items::Membership(record) => match record.as_ref() {
                MembershipRecord::Joint { .. } => self.term,
                MembershipRecord::Final { certificate, .. } => self.store.header_at(certificate.height)?.term,
                _ => block.header().term,
            },
            _ => return Err(missing(next)),
        };
        self.know(&block, term, block.electorate().outgoing.is_empty(), true);
        self.steps.push(Step::Ruled(Box::new(change)));
        Ok(())
    }

    fn know(&mut self, block: &Block, term: Term, settled: bool, whole: bool) {
        (self.in_force, self.term) = (block.header().height, term);
        self.electorate = block.electorate();
        (self.settled, self.whole) = (settled, whole);
    }

    /// The next membership block up to `last` that cannot be reached by signatures alone, for it is a recovery.
    fn leap(&self, last: Height) -> Result<Option<Height>, StoreError> {
        let far = self.term.plus(RECOVERY_LEAP);
        if last <= self.in_force || self.store.header_at(last)?.term < far {
            return Ok(None);
        }
        let lifted = self
            .store
            .first_header(self.in_force, last, |header| header.term >= far)?;
        let leap = self
            .store
            .first_header(self.in_force, last, |header| header.membership >= lifted)?;
        Ok(Some(leap))
    }

    /// A certificate under the membership block at `height`, if one is kept.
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

    /// The last change up to `last` of which the reader takes the first half from its certificate, which the second
    /// half carries. That of the next one always is: those who are known had to sign it.
    fn farthest(&self, last: Height) -> Result<Option<(Height, Certificate)>, StoreError> {
        let (mut low, mut high, mut farthest) = (self.in_force, last, None);
        while low < high {
            let middle = high.previous().unwrap_or_default();
            let middle = low.plus(middle.since(low).div_euclid(2)).next();
            match self.change_to(middle)? {
                Some((joint, certificate)) if !self.is_known_to(&self.store.block_at(joint)?, &certificate) => {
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

    /// The first half of the last change that was completed up to `height`, and its certificate.
    fn change_to(&self, height: Height) -> Result<Option<(Height, Certificate)>, StoreError> {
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
    /// The header of a certificate with what makes it count, for a reader who does not know its voters.
    pub(crate) fn attested(&self, certificate: &Certificate) -> Result<Attested, StoreError> {
        Ok(Attested {
            footing: self.footing(certificate.height)?,
            certificate: certificate.clone(),
            roll: self.roll(certificate.height)?,
        })
    }

    /// Who votes at `height`; none where it is those of block 0.
    pub(crate) fn roll(&self, height: Height) -> Result<Option<Roll>, StoreError> {
        let in_force = self.header_at(height)?.membership;
        self.roll_of(in_force, in_force == height)
    }

    /// Who votes by the membership block at `in_force`, whose own header may stand `beside` this.
    pub(crate) fn roll_of(&self, in_force: Height, beside: bool) -> Result<Option<Roll>, StoreError> {
        let block = self.block_at(in_force)?;
        let Items::Membership(record) = &block.body().items else {
            return Err(missing(in_force));
        };
        let roll = || Roll {
            header: (!beside).then(|| block.header_bytes().to_vec().into()),
            electorate: record.membership().electorate(),
            record: record.leaf(),
        };
        Ok((in_force > Height::ZERO).then(roll))
    }

    /// A membership block, with the one at `before` where the reader does not have that.
    fn change(&self, block: &Block, before: Option<Height>) -> Result<Change, StoreError> {
        let height = block.header().height;
        let certified = match &block.body().items {
            Items::Membership(record) => match record.as_ref() {
                MembershipRecord::Final { certificate, .. } => Some(self.footing(certificate.height)?),
                _ => None,
            },
            _ => return Err(missing(height)),
        };
        let before = before.map(|before| self.block_at(before)).transpose()?;
        Ok(Change {
            before: before.map(|before| before.unsigned().encode().into()),
            parent: self.header_record(height.previous().unwrap_or_default())?.header,
            frontier: self.frontier_below(height)?,
            block: block.encode(),
            certified,
        })
    }

    /// The first block above `before` whose header is `so`. Those above it must be so, too, and the one at `last` is.
    pub(crate) fn first_header(
        &self,
        before: Height,
        last: Height,
        so: impl Fn(&Header) -> bool,
    ) -> Result<Height, StoreError> {
        let (mut before, mut first) = (before, last);
        while first.since(before) > 1 {
            let middle = before.plus(first.since(before).div_euclid(2));
            if so(&self.header_at(middle)?) {
                first = middle;
            } else {
                before = middle;
            }
        }
        Ok(first)
    }
}
