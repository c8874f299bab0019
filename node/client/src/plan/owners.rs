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
use crate::error::CliError;
use crate::rpc::membership::FetchedMembership;

/// The kinds of owner that the text of an account can mean.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kinds {
    /// It has the prefix `member:` or `organisation:`.
    Stated,
    /// It is a bare name.
    Either,
}

impl Kinds {
    pub(super) fn of(account: &str) -> Self {
        let owner = account.split('/').next().unwrap_or_default();
        if owner.contains(':') {
            Self::Stated
        } else {
            Self::Either
        }
    }

    /// Whether a text that now resolves to `current` can have resolved to `other`.
    pub(super) fn admit(self, current: &Owner, other: &Owner) -> bool {
        current == other || self == Self::Either && current.name() == other.name()
    }
}

/// The member and the organisation with the name of `owner`.
pub(super) fn namesakes(owner: &Owner) -> [Owner; 2] {
    [Owner::Member, Owner::Organisation].map(|kind| kind(owner.name().clone()))
}

/// The members and the organisations.
pub(super) fn owners_in(membership: &Membership) -> impl Iterator<Item = Owner> {
    let (members, organisations) = (membership.members.iter(), membership.organisations.iter());
    let members = members.map(|it| Name::new(&it.name).map(Owner::Member));
    let organisations = organisations.map(|it| Name::new(&it.name).map(Owner::Organisation));
    members.chain(organisations).flatten()
}

/// The owners in earlier memberships, which are read backwards as far as necessary.
#[derive(Default)]
pub(super) struct PastOwners {
    owners: BTreeSet<Owner>,
    /// `None` if there is nothing more to read.
    pub(super) oldest_read: Option<FetchedMembership>,
}

impl AssetContext<'_> {
    /// Whether an earlier membership lists `owner`, but not the current one. This only improves messages, so the
    /// search ends at a membership that cannot be read.
    pub(super) async fn has_left(&mut self, owner: &Owner) -> bool {
        if owner.is_listed_in(&self.membership) {
            return false;
        }
        let past = &mut self.past_owners;
        while !past.owners.contains(owner)
            && let Some(later) = past.oldest_read.take()
            && let Ok(Some(earlier)) = later.previous(&self.session.client, self.timeout).await
        {
            past.owners.extend(owners_in(&earlier.membership));
            past.oldest_read = Some(earlier);
        }
        past.owners.contains(owner)
    }

    /// Says that a former owner has left.
    pub(super) fn departure(&self, owner: &Owner) -> String {
        let verb = match owner {
            Owner::Member(_) => "revoked",
            Owner::Organisation(_) => "removed",
        };
        format!("{} has been {verb}", self.show_owner(owner))
    }

    /// Fails if the draft's payer is a bare name, and only its namesake has used the id.
    pub(super) async fn check_namesake(&mut self, draft: &Draft, prepared: &Prepared) -> Result<(), CliError> {
        let (DraftAction::Transfer(payment) | DraftAction::Hold(payment, _)) = &draft.action else {
            return Ok(());
        };
        if self.is_offline() || draft.id.is_none() || payment.from.as_deref().map(Kinds::of) != Some(Kinds::Either) {
            return Ok(());
        }
        let (assets, own) = (self.assets(&draft.namespace).await?, &prepared.id);
        for owner in namesakes(&own.owner).into_iter().filter(|owner| *owner != own.owner) {
            let (shown, name, id) = (self.show_owner(&owner), own.owner.name(), own.id.clone());
            let is_used = assets.instruction(&InstructionId { owner, id }).await?.is_some();
            if is_used && assets.instruction(own).await?.is_none() {
                let text = format!(
                    "the payer {name} is ambiguous: {shown} has already used the id {}",
                    own.id
                );
                return Err(CliError::usage(text).hint(format!("write member:{name} or organisation:{name}")));
            }
        }
        Ok(())
    }
}
