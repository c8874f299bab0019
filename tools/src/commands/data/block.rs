//! `block show`: prints a block and its transactions.

use clap::{Args, Subcommand};
use quipu_client::ReadError;
use quipu_crypto::id::Height;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::output::Output;
use crate::output::format::with_fields;
use crate::rpc::block::{detailed_json, header_text, transaction_lines};
use crate::rpc::origin::fetch::OriginFetcher;
use crate::rpc::recoveries;
use crate::session::Session;

/// Inspect blocks.
#[derive(Debug, Subcommand)]
pub(crate) enum BlockCommand {
    /// Show a block and its transactions.
    ///
    /// Prints the header, then one line per transaction with its position, id, outcome, sender and operations. Exits
    /// with code 4 if the block has not been executed yet.
    Show(Show),
}

#[derive(Args, Debug)]
pub(crate) struct Show {
    /// Height of the block (default: the last executed block).
    height: Option<Height>,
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
            let recorded = match self.height {
                Some(height) => reader.block(height).await,
                None => reader.last_block().await,
            };
            let recorded = recorded.map_err(|error| match error {
                ReadError::NotExecuted { .. } => CliError::from(error).hint("`quipu watch` waits for new blocks"),
                error => error.into(),
            })?;
            let origins = OriginFetcher::new(&session, reader.timeout())
                .of_block(recorded.block())
                .await?;
            let recoveries = recoveries::up_to(&reader, &recorded).await?;
            let json = detailed_json(&recorded, &origins);
            let text = header_text(recorded.block()) + &transaction_lines(&recorded, &origins);
            let json = with_fields(json, [("recoveries", recoveries::to_json(&recoveries))]);
            output.data(&json, text + &recoveries::lines(&recoveries))
        })
    }
}
