//! `asset list`: the assets, accounts or open holds of a namespace, at one height.

use clap::Args;
use quipu_client::ReadOptions;
use quipu_crypto::id::Height;
use quipu_ledger::asset::{Account, OpenHold, Payment};
use quipu_ledger::display::escape_inline;
use quipu_ledger::policy::{Name, Owner};
use quipu_node::api::http::view::AccountView;
use serde_json::{Value, json};

use super::context::AssetContext;
use super::draft::read_name;
use super::reader::AssetReadArgs;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{pick, time_text};
use crate::output::table::table;
use crate::rpc::claims::parse_owner;

#[derive(Args, Debug)]
pub(crate) struct List {
    /// List the accounts with their balances.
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
        self.reading
            .run(global, output, async |context| self.show(context, output).await)
    }

    async fn show(&self, context: &mut AssetContext<'_>, output: Output) -> Result<(), CliError> {
        let namespace = &self.reading.namespace;
        if let Some(asset) = &self.asset {
            context.definition(namespace, asset).await?;
        }
        let owner = self
            .owner
            .as_ref()
            .map(|text| parse_owner("--owner", text, &context.membership));
        let owner = owner.transpose()?;
        let (name, columns, (rows, height)): (_, &[&str], _) = if self.accounts {
            let rows = self.account_rows(context, owner.as_ref()).await?;
            ("accounts", &["account", "asset", "available", "held"], rows)
        } else if self.holds {
            let rows = self.hold_rows(context, owner.as_ref()).await?;
            ("holds", &["id", "from", "to", "amount", "asset", "deadline"], rows)
        } else {
            let rows = self.asset_rows(context, owner.as_ref()).await?;
            ("assets", &["asset", "issuer", "decimals", "cap", "issued"], rows)
        };
        let mut text = table(columns);
        for row in &rows {
            text.add_row(columns.iter().map(|column| cell(row, column)));
        }
        let json = json!({"namespace": namespace.as_str(), name: rows, "height": height.to_string()});
        output.data(&json, text.trim_fmt())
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

    async fn asset_rows(&self, context: &mut AssetContext<'_>, owner: Option<&Owner>) -> Result<Rows, CliError> {
        let assets = context.assets(&self.reading.namespace).await?;
        let (listing, mut rows) = (assets.definitions(&self.options()).await?, Vec::new());
        for (asset, definition) in &listing.items {
            if !self.selects(asset, owner, &[&definition.issuer]) {
                continue;
            }
            let issuer = assets.balance(&definition.issuer, asset, Some(listing.height)).await?;
            let issued = issuer.map(|it| it.value.available.saturating_add(it.value.held).saturating_neg());
            rows.push(json!({
                "asset": asset.as_str(),
                "issuer": definition.issuer.to_text(&context.membership),
                "decimals": definition.decimals.places().to_string(),
                "cap": definition.cap.map(|cap| definition.decimals.format(cap.units())),
                "issued": issued.map(|units| definition.decimals.format(units)),
            }));
        }
        Ok((rows, listing.height))
    }

    async fn account_rows(&self, context: &mut AssetContext<'_>, owner: Option<&Owner>) -> Result<Rows, CliError> {
        let namespace = &self.reading.namespace;
        let assets = context.assets(namespace).await?;
        let (listing, mut rows) = (assets.accounts(&self.options()).await?, Vec::new());
        for (account, asset, balance) in &listing.items {
            if !self.selects(asset, owner, &[account]) {
                continue;
            }
            let decimals = context.definition(namespace, asset).await?.decimals;
            let view = AccountView::new(namespace, account, asset, decimals, *balance, &context.membership);
            rows.push(Value::from_iter(pick(view, ["account", "asset", "available", "held"])));
        }
        Ok((rows, listing.height))
    }

    async fn hold_rows(&self, context: &mut AssetContext<'_>, owner: Option<&Owner>) -> Result<Rows, CliError> {
        let assets = context.assets(&self.reading.namespace).await?;
        let (listing, mut rows) = (assets.holds(&self.options()).await?, Vec::new());
        for (
            id,
            OpenHold {
                asset,
                payment,
                deadline,
            },
        ) in &listing.items
        {
            let Payment { from, to, amount } = payment;
            if !self.selects(asset, owner, &[from, to]) {
                continue;
            }
            let decimals = context.definition(assets.namespace(), asset).await?.decimals;
            rows.push(json!({
                "id": id.id.as_str(),
                "from": from.to_text(&context.membership),
                "to": to.to_text(&context.membership),
                "amount": decimals.format(amount.units()),
                "asset": asset.as_str(),
                "deadline": deadline.to_string(),
            }));
        }
        Ok((rows, listing.height))
    }
}

/// A field of a row as the table shows it.
fn cell(row: &Value, column: &str) -> String {
    let text = row.get(column).and_then(Value::as_str).unwrap_or("-");
    match text.parse() {
        Ok(time) if column == "deadline" => time_text(time),
        _ => escape_inline(text.as_bytes()),
    }
}
