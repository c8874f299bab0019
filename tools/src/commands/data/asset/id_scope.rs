//! The values of `--id-scope`.

use clap::ValueEnum;
use quipu_client::plan::IdScope;

/// An [`IdScope`] with its help text.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub(super) enum IdScopeArg {
    /// All accounts of an owner share their ids.
    #[default]
    Owner,
    /// Each account has its own ids. The ledger stores LABEL:ID, which must fit 64 bytes.
    Account,
}

impl From<IdScopeArg> for IdScope {
    fn from(scope: IdScopeArg) -> Self {
        match scope {
            IdScopeArg::Owner => Self::Owner,
            IdScopeArg::Account => Self::Account,
        }
    }
}
