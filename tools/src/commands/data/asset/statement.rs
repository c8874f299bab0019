//! `asset statement`: the postings of an account as text, JSON or CSV. Each page is printed before the next is read.

use clap::Args;
use quipu_client::ReadOptions;
use quipu_ledger::asset::{Decimals, Posting};
use quipu_ledger::display::escape_inline;
use quipu_ledger::membership::Membership;
use quipu_ledger::operation::Version;
use quipu_ledger::policy::Name;
use quipu_node::api::http::view::PostingView;
use serde_json::Value;

use super::context::AssetContext;
use super::draft::read_name;
use super::reader::AssetReadArgs;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{read_version, time_text, to_json};

/// The number of postings that are read and printed at a time.
const PAGE_POSTINGS: usize = 1000;
const CSV_HEADER: &str = "time,kind,id,counterparty,amount,asset,balance,available,held,hold,height,transaction\n";

#[derive(Args, Debug)]
// A printed continuation can be appended to a command that already has these options.
#[command(args_override_self = true)]
pub(crate) struct Statement {
    /// The account: OWNER or OWNER/LABEL (default: the caller's own).
    account: Option<String>,
    /// The asset's name.
    #[arg(long, value_parser = read_name)]
    asset: Name,
    /// Write CSV, whatever --output says. Text that a spreadsheet would run as a formula gets a leading apostrophe.
    #[arg(long)]
    csv: bool,
    /// Stop after the transaction that reaches this many postings (default: no limit).
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// List only the postings after this transaction.
    #[arg(long, value_name = "HEIGHT.POSITION", value_parser = read_version)]
    after: Option<Version>,
    #[command(flatten)]
    reading: AssetReadArgs,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Text,
    Json,
    Csv,
}

impl Statement {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        self.reading
            .run(global, output, async |context| self.show(context, output).await)
    }

    async fn show(&self, context: &mut AssetContext<'_>, output: Output) -> Result<(), CliError> {
        let (namespace, asset) = (&self.reading.namespace, &self.asset);
        let account = context.account(self.account.as_deref())?;
        let (assets, decimals) = (
            context.assets(namespace).await?,
            context.definition(namespace, asset).await?.decimals,
        );
        let format = match (self.csv, output.is_json()) {
            (true, _) => Format::Csv,
            (false, true) => Format::Json,
            (false, false) => Format::Text,
        };
        let mut pending = match format {
            Format::Text => text_line(["time", "kind", "amount", "balance", "held", "counterparty", "id"]),
            Format::Csv => CSV_HEADER.to_owned(),
            Format::Json => {
                let [account, asset] = [account.to_text(&context.membership).as_str(), asset.as_str()].map(Value::from);
                format!(r#"{{"namespace":"{namespace}","asset":{asset},"account":{account},"postings":["#)
            }
        };
        let limit = self.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);
        let (mut options, mut count) = (ReadOptions::default(), 0_usize);
        (options.after, options.at) = (self.after, self.reading.at);
        let (next, height) = loop {
            options.limit = limit.saturating_sub(count).min(PAGE_POSTINGS);
            let page = assets.statement(&account, asset, &options).await?;
            let page = page.ok_or_else(|| self.reading.no_account(context, asset, &account))?;
            for posting in &page.items {
                if format == Format::Json && count > 0 {
                    pending.push(',');
                }
                pending += &self.render(posting, format, decimals, &context.membership);
                count = count.saturating_add(1);
            }
            output.bytes(std::mem::take(&mut pending).as_bytes())?;
            if page.next.is_none() || count >= limit {
                break (page.next, page.height);
            }
            (options.after, options.at) = (page.next, Some(page.height));
        };
        if let Some(next) = next {
            output.note(format_args!("there is more: --after {next} --at {height}"));
        }
        if format == Format::Json {
            let next = Value::from(next.map(|next| next.to_string()));
            output.line(format_args!(r#"],"next":{next},"height":"{height}"}}"#))?;
        }
        Ok(())
    }

    fn render(&self, posting: &Posting, format: Format, decimals: Decimals, membership: &Membership) -> String {
        let balance = posting.available.saturating_add(posting.held);
        let [amount, balance, available, held] =
            [posting.amount, balance, posting.available, posting.held].map(|units| decimals.format(units));
        let (time, kind, id) = (time_text(posting.time), posting.kind.name(), &posting.id.id);
        let (counterparty, hold) = (posting.counterparty.to_text(membership), posting.hold.as_ref());
        match format {
            Format::Text => {
                let id = hold.map_or_else(|| id.to_string(), |hold| format!("{id} (hold {hold})"));
                text_line([
                    &time,
                    kind,
                    &amount,
                    &balance,
                    &held,
                    &escape_inline(counterparty.as_bytes()),
                    &id,
                ])
            }
            Format::Csv => {
                let hold = hold.map(Name::as_str).unwrap_or_default();
                let [id, counterparty, asset, hold] =
                    [id.as_str(), &counterparty, self.asset.as_str(), hold].map(csv_text);
                let (height, transaction) = (posting.version.height, posting.transaction);
                format!(
                    "{time},{kind},{id},{counterparty},{amount},{asset},{balance},{available},{held},{hold},{height},\
                     {transaction}\n"
                )
            }
            Format::Json => to_json(PostingView::new(posting, decimals, membership)).to_string(),
        }
    }
}

fn text_line([time, kind, amount, balance, held, counterparty, id]: [&str; 7]) -> String {
    format!("{time:<24}  {kind:<8}  {amount:>12}  {balance:>12}  {held:>10}  {counterparty:<16}  {id}\n")
}

/// A user's text as a CSV cell that a spreadsheet does not run. Control characters are escaped, and a formula gets a
/// leading apostrophe. So does one after a semicolon, where spreadsheets in many countries start a new cell.
fn csv_text(text: &str) -> String {
    let escaped = escape_inline(text.as_bytes());
    let parts = escaped.split(';').map(|part| {
        let start = part.trim_start_matches(|it: char| it.is_whitespace() || it == '"');
        let is_formula = start.starts_with(['=', '+', '-', '@', '\u{ff1d}', '\u{ff0b}', '\u{ff0d}', '\u{ff20}']);
        format!("{}{part}", if is_formula { "'" } else { "" })
    });
    let cell = Vec::from_iter(parts).join(";");
    if cell.contains([',', ';', '"']) {
        return format!("\"{}\"", cell.replace('"', "\"\""));
    }
    cell
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::csv_text;

    proptest! {
        #[test]
        fn no_text_becomes_a_formula_or_another_column(text in "[-=+@\t\r\n;,\" a]{1,8}") {
            let line = format!("x,{},y\n", csv_text(&text));
            for delimiter in *b",;" {
                let mut reader = csv::ReaderBuilder::new();
                let mut reader = reader.has_headers(false).delimiter(delimiter).from_reader(line.as_bytes());
                let row = reader.records().next().unwrap().unwrap();
                prop_assert!(delimiter == b';' || row.len() == 3);
                prop_assert!(row.iter().all(|cell| !cell.starts_with(['=', '+', '-', '@', '\t', '\r'])), "{:?}", row);
            }
        }
    }
}
