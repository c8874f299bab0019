//! `block show`: prints a block, its transactions and its changes of governance.

use clap::{Args, Subcommand};
use quipu_client::ReadError;
use quipu_client::protocol::Consistency;
use quipu_node::api::http::view::GovernanceChange;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::{with_fields, without};
use crate::rpc::at::{At, resolve_at};
use crate::rpc::block::{detailed_json, header_text, transaction_lines};
use crate::rpc::changes::{change_lines, read_changes};
use crate::rpc::origin::fetch::OriginFetcher;
use crate::rpc::recoveries;
use crate::session::Session;

/// Inspect blocks.
#[derive(Debug, Subcommand)]
pub(crate) enum BlockCommand {
    /// Show a block and its transactions.
    ///
    /// Prints the header, then one line per transaction with its position, id, outcome, sender and operations. For a
    /// change of governance, says what changed and who approved it. Exits with code 4 if the block has not been
    /// executed yet.
    Show(Show),
}

#[derive(Args, Debug)]
pub(crate) struct Show {
    /// The block's height, or a time or a date as for `quipu get --at` (default: the last executed block).
    #[arg(value_name = "WHEN")]
    at: Option<At>,
    #[command(flatten)]
    identity: IdentityArgs,
}

impl BlockCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let Self::Show(show) = self;
        show.run(global, output)
    }
}

impl Show {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        let reader = session.reader();
        session.run(async {
            let recorded = match resolve_at(self.at, &reader, Consistency::Linearizable, output).await? {
                Some(height) => reader.block(height).await,
                None => reader.last_block().await,
            };
            let recorded = recorded.map_err(|error| match error {
                ReadError::NotExecuted { .. } => CliError::from(error).hint("`quipu watch` waits for new blocks"),
                error => error.into(),
            })?;
            let origins = OriginFetcher::new(&session, reader.timeout()).of_block(recorded.block()).await?;
            let header = recorded.block().header();
            let recoveries =
                recoveries::up_to(&reader, &session.genesis.block(), header.membership, header.term).await?;
            let json = detailed_json(&recorded, &origins);
            let text = header_text(recorded.block()) + &transaction_lines(&recorded, &origins);
            let changes = read_changes(&reader, &recorded).await?;
            let view = |change| without(GovernanceChange::new(change), &["height", "time"]);
            let fields =
                [("recoveries", recoveries::to_json(&recoveries)), ("governance", changes.iter().map(view).collect())];
            let text = text + &String::from_iter(changes.iter().map(change_lines)) + &recoveries::lines(&recoveries);
            output.data(&with_fields(json, fields), text)
        })
    }
}
