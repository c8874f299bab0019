//! `asset balance`: the balance of an account, now or earlier, optionally with a proof.

use std::path::{Path, PathBuf};

use clap::Args;
use quipu_client::plan::AssetContext;
use quipu_client::plan::text::read_name;
use quipu_client::protocol::{Consistency, Unavailable};
use quipu_client::{ReadError, ReadOptions};
use quipu_crypto::id::{Height, TimeMs};
use quipu_ledger::asset::{self, Account, AccountStatus, Allowance, AssetDefinition, Balance, Decimals, RecordKey};
use quipu_ledger::codec;
use quipu_ledger::governance::Level;
use quipu_ledger::membership::Membership;
use quipu_ledger::policy::{Name, Owner, Policy};
use quipu_ledger::state::StateKey;
use quipu_node::api::http::view::{AccountView, AllowanceView};
use serde_json::Value;

use super::reader::AssetReadArgs;
use crate::args::GlobalArgs;
use crate::commands::audit::proof::ProofArgs;
use crate::commands::audit::receipt::attest::{Attest, Attested};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{read_time, time_text, to_json, with_fields, without};
use crate::rpc::at::{At, resolve_at};
use crate::rpc::locks::LockHolder;
use crate::session::Session;

#[derive(Args, Debug)]
pub(crate) struct ShowBalance {
    /// The account: OWNER or OWNER/LABEL (default: the caller's own).
    account: Option<String>,
    /// The asset's name.
    #[arg(long, value_parser = read_name)]
    asset: Name,
    /// Read the state after the last block before this time, such as 2030-01-31T17:00:00+01:00. A date means its start,
    /// at midnight UTC.
    #[arg(long, value_name = "TIME", value_parser = read_time, conflicts_with = "at")]
    at_time: Option<TimeMs>,
    /// Save a receipt that proves the present balance to an outsider, and shows nothing else. This sends a
    /// transaction that only requires it. Check the file with `quipu receipt verify --applied`.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["proof", "at", "at_time"])]
    receipt: Option<PathBuf>,
    #[command(flatten)]
    proving: ProofArgs,
    #[command(flatten)]
    reading: AssetReadArgs,
}

impl ShowBalance {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        self.reading.run(global, async |session, context| self.show(session, context, global, output).await)
    }

    async fn show(
        &self,
        session: &Session,
        context: &mut AssetContext,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<(), CliError> {
        let namespace = &self.reading.namespace;
        let asset = &self.asset;
        let when = self.at_time.map(At::Before).or(self.reading.at);
        let at = resolve_at(when, &session.reader(), Consistency::Linearizable, output).await?;
        let account = context.account(self.account.as_deref())?;
        let record = RecordKey::Account(account.clone(), asset.clone());
        let timeout = context.timeout;
        let holder = async {
            let Some(balances) = Policy::Assets.companion(namespace) else {
                return Ok(LockHolder::default());
            };
            let key = StateKey::new(&balances, &codec::encode(&record));
            Ok(LockHolder::read(&session.client, &key, at, Consistency::Linearizable, timeout).await)
        };
        let (definition, holder) = tokio::try_join!(context.definition(namespace, asset), holder)?;
        let decimals = definition.decimals;
        holder.warn(output, "the account");
        let (found, proof) = if self.proving.proof {
            let (proven, mut read) =
                self.proving.at(when).fetch_balance(session, namespace, asset, &account, at).await?;
            read.save(output)?;
            output.note(proven.text() + &read.further_lines());
            let found = |balance| (balance, proven.definition.decimals, read.state.height);
            (proven.balance.map(found), Some(("proof", read.json())))
        } else if let Some(file) = &self.receipt {
            let attested = Box::pin(self.attest(session, &record, &definition, file, global, output)).await?;
            output.note(attested.note());
            let balance = attested.entry.as_ref().map(|entry| asset::decode::<Balance>(&entry.value)).transpose()?;
            (balance.map(|balance| (balance, decimals, attested.height())), Some(("receipt", to_json(attested.view()))))
        } else {
            let found = context.assets(namespace).await?.balance(&account, asset, at).await?;
            (found.map(|found| (found.value, decimals, found.height)), None)
        };
        let (balance, decimals, height) = found.ok_or_else(|| self.reading.no_account(context, asset, &account, at))?;
        let [available, held] = [balance.available, balance.held].map(|units| decimals.format(units));
        let view = AccountView::new(namespace, &account, asset, decimals, balance, &context.membership);
        let status = context.assets(namespace).await?.status(&account, asset, Some(height)).await?;
        let caveat = if proof.is_some() { " (not proven)" } else { "" };
        let json = without(view.with_status(status), &["owner", "label", "record_key", "version"]);
        let allowances = self.allowances(session, context, &account, height).await?;
        if allowances.is_none() {
            output.warn("the nodes no longer know the allowances at this height");
        }
        // The membership is the current one, so it says nothing about an earlier height.
        let has_left = at.is_none() && !context.members.includes(&account.owner);
        let unusable = has_left.then_some("unusable: the account's owner is no longer in the network");
        let mark = unusable.map(|text| format!(" ({text})")).unwrap_or_default();
        let warning = unusable.filter(|_| allowances.as_ref().is_some_and(|all| !all.is_empty()));
        let json = match warning {
            Some(text) => with_fields(json, [("warnings", [format!("the allowances are {text}")].into())]),
            None => json,
        };
        let lines = allowances.iter().flatten().map(|(spender, allowance)| {
            let text = allowance_text(&context.show_owner(spender), *allowance, asset, decimals);
            format!("\nallowance     {text}{mark}{caveat}")
        });
        let lines = String::from_iter(lines);
        let view = |(spender, allowance)| allowance_json(&account, &spender, allowance, decimals, &context.membership);
        let allowances = allowances.map(|all| Value::from_iter(all.into_iter().map(view)));
        let json = with_fields(json, [("height", height.to_string().into()), ("allowances", allowances.into())]);
        let json = match proof {
            Some(proof) => with_fields(json, [proof]),
            None => json,
        };
        output.data(
            &holder.add_to(json),
            format!(
                "available     {available} {asset}\nheld          {held} {asset}\nstatus        {}{caveat}{lines}",
                AccountStatus::name(status)
            ),
        )
    }

    /// Saves the receipt of a transaction that requires the balance under `record`, with the guards of its asset.
    async fn attest(
        &self,
        session: &Session,
        record: &RecordKey,
        definition: &AssetDefinition,
        file: &Path,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<Attested, CliError> {
        let namespace = &self.reading.namespace;
        let parts = Policy::Assets.companion(namespace).zip(asset::guards(namespace, &self.asset, definition));
        let (balances, guards) =
            parts.ok_or_else(|| CliError::usage(format!("'{namespace}' cannot be an assets namespace")))?;
        let key = codec::encode(record);
        Attest { session, shards: None, namespace: &balances, key: &key, guards: &guards }
            .save(file, global, output)
            .await
    }

    /// `None` if the nodes lack that history. They may still know the balance, if it has not changed since.
    async fn allowances(
        &self,
        session: &Session,
        context: &mut AssetContext,
        account: &Account,
        height: Height,
    ) -> Result<Option<Vec<(Owner, Allowance)>>, CliError> {
        if session.client.governance(context.timeout).await?.level < Level::APPLICATIONS {
            return Ok(Some(Vec::new()));
        }
        let assets = context.assets(&self.reading.namespace).await?;
        let mut options = ReadOptions::default();
        options.at = Some(height);
        match assets.allowances(account, &self.asset, &options).await {
            Err(ReadError::Unavailable(Unavailable::NotKnownHere { .. })) => Ok(None),
            listing => Ok(Some(listing?.items)),
        }
    }
}

pub(super) fn allowance_text(spender: &str, allowance: Allowance, asset: &Name, decimals: Decimals) -> String {
    let left = decimals.format(allowance.left.try_into().unwrap_or(i128::MAX));
    format!("{left} {asset} for {spender}, until {}", time_text(allowance.deadline))
}

pub(super) fn allowance_json(
    account: &Account,
    spender: &Owner,
    allowance: Allowance,
    decimals: Decimals,
    membership: &Membership,
) -> Value {
    let view = AllowanceView::new(account, spender, allowance, decimals, membership);
    without(view, &["version"])
}
