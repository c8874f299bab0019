//! The names of assets, instructions, owners and accounts in requests.

use quipu_ledger::asset::Account;
use quipu_ledger::membership::Membership;
use quipu_ledger::policy::{Name, Owner};

use crate::server::problem::Problem;

/// Parses the name of an asset, or the id of an instruction. `label` names it in error messages.
pub(super) fn name(bytes: &[u8], label: &str) -> Result<Name, Problem> {
    Name::new(text(bytes, label)?).map_err(|_| Problem::invalid(format!("'{label}' must have 1 to 64 bytes")))
}

pub(super) fn owner(bytes: &[u8], membership: &Membership) -> Result<Owner, Problem> {
    Owner::parse(text(bytes, "owner")?, membership).map_err(|error| Problem::invalid(format!("'owner': {error}")))
}

pub(super) fn account(bytes: &[u8], membership: &Membership) -> Result<Account, Problem> {
    Account::parse(text(bytes, "account")?, membership).map_err(|error| Problem::invalid(format!("'account': {error}")))
}

fn text<'a>(bytes: &'a [u8], label: &str) -> Result<&'a str, Problem> {
    str::from_utf8(bytes).map_err(|_| Problem::invalid(format!("'{label}' is not UTF-8")))
}
