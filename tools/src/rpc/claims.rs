//! The option `--owner`, which chooses who gets the new keys of an owned namespace.

use std::time::Duration;

use clap::Args;
use quipu_client::protocol::Rejection;
use quipu_client::{ClaimError, Claimed, Claims};
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::{Namespace, Operation};
use quipu_ledger::policy::{Owner, Policy};

use crate::error::CliError;
use crate::session::Session;

/// Chooses the owner of the keys that a command claims.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct ClaimArgs {
    /// In an owned namespace, who gets a key that has no owner yet: the sender (the default) or its organisation, as
    /// NAME, member:NAME or organisation:NAME. Offline signing cannot read owners, so it claims keys only if this is
    /// given.
    #[arg(long, value_name = "OWNER")]
    pub(crate) owner: Option<String>,
}

impl ClaimArgs {
    /// Whether the user named an owner.
    pub(crate) const fn is_given(&self) -> bool {
        self.owner.is_some()
    }

    /// Claims by the session's key for the chosen owner.
    pub(crate) fn online<'a>(&'a self, session: &'a Session, timeout: Duration) -> Claims<'a> {
        (session.client).claims(session.key.public(), self.owner.as_deref(), timeout)
    }

    /// If an owner was named, claims every key that is put into `namespace`.
    pub(crate) fn add_claims_offline(
        &self,
        session: &Session,
        namespace: &Namespace,
        operations: &[Operation],
    ) -> Result<Claimed, CliError> {
        let Some(text) = &self.owner else {
            return Ok(Claimed::none(operations));
        };
        let owner = parse_owner("--owner", text, session.genesis.membership())?;
        Ok(Claimed::all(&owner, namespace, operations)?)
    }

    /// Fails if an owner was named, for a command that puts nothing into an owned namespace.
    pub(crate) fn require_absent(&self) -> Result<(), CliError> {
        if self.is_given() {
            return Err(ClaimError::NoOwnedNamespace.into());
        }
        Ok(())
    }
}

/// Reads the owner that was given for `option`.
pub(crate) fn parse_owner(option: &str, text: &str, membership: &Membership) -> Result<Owner, CliError> {
    Owner::parse(text, membership)
        .map_err(|error| CliError::usage(ClaimError::InvalidOwner(text.to_owned(), error).message(option)))
}

/// The namespace that holds the owners of the keys of `namespace`.
pub(crate) fn owners_of(namespace: &Namespace) -> Result<Namespace, CliError> {
    let owners = Policy::Owned.companion(namespace);
    Ok(owners.ok_or_else(|| ClaimError::NameTooLong(namespace.clone()))?)
}

impl From<ClaimError> for CliError {
    fn from(error: ClaimError) -> Self {
        match error {
            ClaimError::Read(error) => error.into(),
            ClaimError::NotAMember => Rejection::UnknownMember.into(),
            error => Self::usage(error.message("--owner")).hint(error.hint()),
        }
    }
}
