//! What `asset balance`, `statement` and `list` share: their options, and exit code 4 for what does not exist.

use clap::Args;
use quipu_client::plan::AssetContext;
use quipu_client::protocol::Consistency;
use quipu_crypto::id::Height;
use quipu_ledger::asset::Account;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Detail, Name};

use super::plan::online_context;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::data::get::future_height_error;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::read_namespace;
use crate::rpc::at::{At, resolve_at};
use crate::session::Session;

#[derive(Args, Debug)]
pub(super) struct AssetReadArgs {
    /// The namespace, which has the policy `assets`.
    #[arg(long, default_value = "default", value_parser = read_namespace)]
    pub(super) namespace: Namespace,
    /// Read an earlier state: after the block at a height, at a time such as 2030-01-31T17:00:00+01:00, or at the start
    /// of a date in UTC (default: the latest state).
    #[arg(long, value_name = "WHEN")]
    pub(super) at: Option<At>,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl AssetReadArgs {
    /// Connects and runs `read`.
    pub(super) fn run(
        &self,
        global: &GlobalArgs,
        read: impl AsyncFnOnce(&Session, &mut AssetContext) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        let result = session.run(async { read(&session, &mut online_context(&session).await?).await });
        result.map_err(|failure| match failure.code.as_ref() {
            "invalid" if self.at.is_some() => future_height_error(&failure),
            code if code == "wrong_policy" || failure.detail == Some(Detail::UnknownAsset) => {
                CliError::not_found(failure.message).hint(failure.hint)
            }
            _ => failure,
        })
    }

    /// The height that --at selects.
    pub(super) async fn height(&self, session: &Session, output: Output) -> Result<Option<Height>, CliError> {
        Ok(resolve_at(self.at, &session.reader(), Consistency::Linearizable, output).await?)
    }

    pub(super) fn no_account(
        &self,
        context: &AssetContext,
        asset: &Name,
        account: &Account,
        at: Option<Height>,
    ) -> CliError {
        let (text, hint) = context.no_account(&self.namespace, asset, account);
        match at {
            Some(height) => CliError::not_found(format!("{text} at height {height}")),
            None => CliError::not_found(text).hint(hint),
        }
    }
}
