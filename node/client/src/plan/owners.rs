//! Owners whose names have changed their meaning: those that have left the network, and namesakes.
//!
//! A bare name is a member or an organisation, depending on the current membership. The two have separate ids, so the
//! ledger does not recognise a payment that is repeated after the name has passed from one to the other.

use std::collections::BTreeSet;

use quipu_ledger::asset::InstructionId;
use quipu_ledger::membership::Membership;
use quipu_ledger::policy::{Name, Owner};

use super::context::AssetContext;
use super::draft::{Draft, DraftAction};
use super::prepared::Prepared;
use super::{IdScope, PlanError};
use crate::protocol::Listed;

/// The kinds of owner that the text of an account can mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kinds {
    /// It has the prefix `member:` or `organisation:`.
    Stated,
    /// It is a bare name.
    Either,
}

impl Kinds {
    /// What the text `OWNER[/LABEL]` can mean.
    pub fn of(account: &str) -> Self {
        let owner = account.split('/').next().unwrap_or_default();
        if owner.contains(':') { Self::Stated } else { Self::Either }
    }

    /// Whether a text that now resolves to `current` can have resolved to `other`.
    pub fn admit(self, current: &Owner, other: &Owner) -> bool {
        current == other || self == Self::Either && current.name() == other.name()
    }
}

/// Everyone in `membership` who can own something: the members, even revoked ones, and the organisations.
#[allow(deprecated, reason = "a revoked member keeps its accounts and its ids")]
pub fn owners_in(membership: &Membership) -> impl Iterator<Item = Owner> {
    let members = membership.members.iter().map(|it| Name::new(&it.name).map(Owner::Member));
    let organisations = membership.organisations.iter().map(|it| Name::new(&it.name).map(Owner::Organisation));
    members.chain(organisations).flatten()
}

/// The member and the organisation with the name of `owner`.
pub fn namesakes(owner: &Owner) -> [Owner; 2] {
    [Owner::Member, Owner::Organisation].map(|kind| kind(owner.name().clone()))
}

impl AssetContext {
    /// Whether the membership lists `owner`, even if its organisation has revoked it.
    #[allow(deprecated, reason = "this tells a revoked member from an unknown name")]
    pub(super) fn is_listed(&self, owner: &Owner) -> bool {
        owner.is_listed_in(&self.membership)
    }

    /// Whether `owner` has been in the network, but is revoked or removed now. This only improves messages, so the
    /// answer is no if the nodes give none.
    pub async fn has_left(&mut self, owner: &Owner) -> bool {
        if self.is_listed(owner) {
            return !self.members.includes(owner);
        }
        let Some(client) = &self.client else {
            return false;
        };
        if let Some(known) = self.former_owners.get(owner) {
            return *known;
        }
        let found = client.ever_listed(&[Listed::from(owner)], self.membership_height, self.timeout).await;
        let has_left = found.is_ok_and(|found| !found.is_empty());
        self.former_owners.insert(owner.clone(), has_left);
        has_left
    }

    /// Says that a former owner has left.
    pub fn departure(&self, owner: &Owner) -> String {
        let verb = match owner {
            Owner::Member(_) => "revoked",
            Owner::Organisation(_) => "removed",
        };
        format!("{} has been {verb}", self.show_owner(owner))
    }

    /// Fails if the draft's payer is a bare name, and only its namesake has used the id.
    pub(super) async fn check_namesake(&mut self, draft: &Draft, prepared: &Prepared) -> Result<(), PlanError> {
        let (DraftAction::Transfer(payment) | DraftAction::Hold(payment, _)) = &draft.action else {
            return Ok(());
        };
        if self.is_offline() || draft.id.is_none() || payment.from.as_deref().map(Kinds::of) != Some(Kinds::Either) {
            return Ok(());
        }
        let assets = self.assets(&draft.namespace).await?;
        let own = &prepared.id;
        let scoped = |scope: IdScope| scope.apply(draft.id.as_ref()?, &prepared.instruction).ok();
        let forms = BTreeSet::from_iter([IdScope::Owner, IdScope::Account].into_iter().filter_map(scoped));
        for owner in namesakes(&own.owner).into_iter().filter(|owner| *owner != own.owner) {
            let shown = self.show_owner(&owner);
            let name = own.owner.name();
            let mut is_used = false;
            for id in &forms {
                let theirs = InstructionId { owner: owner.clone(), id: id.clone() };
                is_used |= assets.instruction(&theirs).await?.is_some();
            }
            if is_used && assets.instruction(own).await?.is_none() {
                let text = format!("the payer {name} is ambiguous: {shown} has already used the id {}", own.id);
                return Err(PlanError::invalid(text, format!("write member:{name} or organisation:{name}")));
            }
        }
        Ok(())
    }
}
