//! `asset list`: the assets, accounts or open holds of a namespace, at one height.

use std::collections::BTreeMap;

use clap::Args;
use quipu_client::ReadOptions;
use quipu_client::plan::AssetContext;
use quipu_client::plan::text::read_name;
use quipu_crypto::id::Height;
use quipu_ledger::asset::{Account, OpenHold};
use quipu_ledger::display::escape_inline;
use quipu_ledger::operation::Namespace;
use quipu_ledger::policy::{Name, Owner};
use quipu_node::api::http::view::AccountView;
use serde_json::{Value, json};

use super::reader::AssetReadArgs;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{pick, time_text};
use crate::output::table::table;
use crate::rpc::claims::parse_owner;

pub(super) const HOLD_COLUMNS: &[&str] = &["id", "from", "to", "amount", "asset", "deadline"];

#[derive(Args, Debug)]
pub(crate) struct List {
    /// List the accounts with their balances and statuses.
    #[arg(long)]
    accounts: bool,
    /// List the open holds.
    #[arg(long, conflicts_with = "accounts")]
    holds: bool,
    /// List only what is in this asset.
    #[arg(long, value_parser = read_name)]
    asset: Option<Name>,
    /// List only the assets that this owner issues, its accounts, or the holds that it pays or receives.
    #[arg(long)]
    owner: Option<String>,
    #[command(flatten)]
    reading: AssetReadArgs,
}

/// JSON objects, and the height at which they were read.
type Rows = (Vec<Value>, Height);

impl List {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        self.reading.run(global, async |_, context| self.show(context, output).await)
    }

    async fn show(&self, context: &mut AssetContext, output: Output) -> Result<(), CliError> {
        let namespace = &self.reading.namespace;
        if let Some(asset) = &self.asset {
            context.definition(namespace, asset).await?;
        }
        let owner = self.owner.as_ref().map(|text| parse_owner("--owner", text, &context.membership));
        let owner = owner.transpose()?;
        let (name, columns, (rows, height)): (_, &[&str], _) = if self.accounts {
            let rows = self.account_rows(context, owner.as_ref()).await?;
            ("accounts", &["account", "asset", "available", "held", "status"], rows)
        } else if self.holds {
            let rows = self.hold_rows(context, owner.as_ref()).await?;
            ("holds", HOLD_COLUMNS, rows)
        } else {
            let rows = self.asset_rows(context, owner.as_ref()).await?;
            ("assets", &["asset", "issuer", "decimals", "cap", "issued"], rows)
        };
        let is_used = |column: &&str| rows.iter().any(|row| row.get(column).is_some_and(Value::is_string));
        let optional = ["first_issuer", "nominee"].into_iter().filter(is_used);
        let text = table_of(&Vec::from_iter(columns.iter().copied().chain(optional)), &rows);
        let json = json!({"namespace": namespace.as_str(), name: rows, "height": height.to_string()});
        output.data(&json, text)
    }

    fn options(&self) -> ReadOptions<Vec<u8>> {
        let mut options = ReadOptions::default();
        options.at = self.reading.at;
        options
    }

    fn selects(&self, asset: &Name, owner: Option<&Owner>, accounts: &[&Account]) -> bool {
        self.asset.as_ref().is_none_or(|wanted| wanted == asset)
            && owner.is_none_or(|owner| accounts.iter().any(|account| account.owner == *owner))
    }

    async fn asset_rows(&self, context: &mut AssetContext, owner: Option<&Owner>) -> Result<Rows, CliError> {
        let assets = context.assets(&self.reading.namespace).await?;
        let listing = assets.definitions(&self.options()).await?;
        let mut rows = Vec::new();
        for (asset, definition) in &listing.items {
            let later = assets.later_issuer(asset, Some(listing.height)).await?;
            let current = later.as_ref().unwrap_or(&definition.issuer);
            if !self.selects(asset, owner, &[current]) {
                continue;
            }
            let nominee = assets.nominee(asset).await?.filter(|_| self.reading.at.is_none());
            let issuer = assets.balance(current, asset, Some(listing.height)).await?;
            let issued = issuer.map(|it| it.value.available.saturating_add(it.value.held).saturating_neg());
            rows.push(json!({
                "asset": asset.as_str(),
                "issuer": current.to_text(&context.membership),
                "first_issuer": later.is_some().then(|| definition.issuer.to_text(&context.membership)),
                "nominee": nominee.map(|nominee| nominee.to_text(&context.membership)),
                "decimals": definition.decimals.places().to_string(),
                "cap": definition.cap.map(|cap| definition.decimals.format(cap.units())),
                "issued": issued.map(|units| definition.decimals.format(units)),
            }));
        }
        Ok((rows, listing.height))
    }

    async fn account_rows(&self, context: &mut AssetContext, owner: Option<&Owner>) -> Result<Rows, CliError> {
        let namespace = &self.reading.namespace;
        let assets = context.assets(namespace).await?;
        let listing = assets.accounts(&self.options()).await?;
        let mut rows = Vec::new();
        let mut options = self.options();
        options.at = Some(listing.height);
        let statuses = assets.statuses(&options).await?.items;
        let statuses = BTreeMap::from_iter(statuses.iter().map(|(account, asset, it)| ((account, asset), *it)));
        for (account, asset, balance) in &listing.items {
            if !self.selects(asset, owner, &[account]) {
                continue;
            }
            let decimals = context.definition(namespace, asset).await?.decimals;
            let view = AccountView::new(namespace, account, asset, decimals, *balance, &context.membership)
                .with_status(statuses.get(&(account, asset)).copied());
            rows.push(Value::from_iter(pick(view, ["account", "asset", "available", "held", "status"])));
        }
        Ok((rows, listing.height))
    }

    async fn hold_rows(&self, context: &mut AssetContext, owner: Option<&Owner>) -> Result<Rows, CliError> {
        let assets = context.assets(&self.reading.namespace).await?;
        let listing = assets.holds(&self.options()).await?;
        let mut rows = Vec::new();
        for (id, hold) in &listing.items {
            if self.selects(&hold.asset, owner, &[&hold.payment.from, &hold.payment.to]) {
                rows.push(hold_row(context, assets.namespace(), &id.id, hold).await?);
            }
        }
        Ok((rows, listing.height))
    }
}

pub(super) async fn hold_row(
    context: &mut AssetContext,
    namespace: &Namespace,
    id: &Name,
    hold: &OpenHold,
) -> Result<Value, CliError> {
    let decimals = context.definition(namespace, &hold.asset).await?.decimals;
    Ok(json!({
        "id": id.as_str(),
        "from": hold.payment.from.to_text(&context.membership),
        "to": hold.payment.to.to_text(&context.membership),
        "amount": decimals.format(hold.payment.amount.units()),
        "asset": hold.asset.as_str(),
        "deadline": hold.deadline.to_string(),
    }))
}

pub(super) fn table_of(columns: &[&str], rows: &[Value]) -> String {
    let mut text = table(columns);
    for row in rows {
        text.add_row(columns.iter().map(|column| cell(row, column)));
    }
    text.trim_fmt()
}

/// A field of a row as the table shows it.
fn cell(row: &Value, column: &str) -> String {
    let text = row.get(column).and_then(Value::as_str).unwrap_or("-");
    match text.parse() {
        Ok(time) if column == "deadline" => time_text(time),
        _ => escape_inline(text.as_bytes()),
    }
}
