//! `asset balance`: the balance of an account, now or earlier, optionally with a proof.

use clap::Args;
use quipu_client::plan::AssetContext;
use quipu_client::plan::text::read_name;
use quipu_client::protocol::Consistency;
use quipu_ledger::asset::{AccountStatus, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::policy::{Name, Policy};
use quipu_ledger::state::StateKey;
use quipu_node::api::http::view::AccountView;

use super::reader::AssetReadArgs;
use crate::args::GlobalArgs;
use crate::commands::audit::proof::ProofArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{with_fields, without};
use crate::rpc::locks::LockHolder;
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct ShowBalance {
    /// The account: OWNER or OWNER/LABEL (default: the caller's own).
    account: Option<String>,
    /// The asset's name.
    #[arg(long, value_parser = read_name)]
    asset: Name,
    #[command(flatten)]
    proving: ProofArgs,
    #[command(flatten)]
    reading: AssetReadArgs,
}

impl ShowBalance {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        self.reading.run(global, async |session, context| {
            self.show(session, context, output).await
        })
    }

    async fn show(&self, session: &Session, context: &mut AssetContext, output: Output) -> Result<(), CliError> {
        let (namespace, asset, at) = (&self.reading.namespace, &self.asset, self.reading.at);
        let account = context.account(self.account.as_deref())?;
        let (record, timeout) = (RecordKey::Account(account.clone(), asset.clone()), context.timeout);
        let holder = async {
            let Some(balances) = Policy::Assets.companion(namespace) else {
                return Ok(LockHolder::default());
            };
            let key = StateKey::new(&balances, &codec::encode(&record));
            Ok(LockHolder::read(&session.client, &key, (at, Consistency::Linearizable), timeout).await)
        };
        let (definition, holder) = tokio::try_join!(context.definition(namespace, asset), holder)?;
        let decimals = definition.decimals;
        holder.warn(output, "the account");
        let (found, proof) = if self.proving.proof {
            let fetched = self.proving.fetch_balance(session, namespace, asset, &account, at);
            let (proven, read) = fetched.await?;
            output.note(proven.text() + &read.file_line());
            let found = |balance| (balance, proven.definition.decimals, read.state.height);
            (proven.balance.map(found), Some(read.json()))
        } else {
            let found = context.assets(namespace).await?.balance(&account, asset, at).await?;
            (found.map(|found| (found.value, decimals, found.height)), None)
        };
        let (balance, decimals, height) = found.ok_or_else(|| self.reading.no_account(context, asset, &account))?;
        let [available, held] = [balance.available, balance.held].map(|units| decimals.format(units));
        let view = AccountView::new(namespace, &account, asset, decimals, balance, &context.membership);
        let status = context.assets(namespace).await?.status(&account, asset, at).await?;
        let caveat = if proof.is_some() { " (not proven)" } else { "" };
        let json = without(view.with_status(status), &["owner", "label", "record_key", "version"]);
        let json = with_fields(json, [("height", height.to_string().into())]);
        let json = match proof {
            Some(proof) => with_fields(json, [("proof", proof)]),
            None => json,
        };
        output.data(
            &holder.add_to(json),
            format!(
                "available     {available} {asset}\nheld          {held} {asset}\nstatus        {}{caveat}",
                AccountStatus::name(status)
            ),
        )
    }
}
