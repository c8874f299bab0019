//! `block show`: prints a block and its transactions.

use clap::{Args, Subcommand};
use quipu_client::protocol::RequestBody;
use quipu_crypto::id::Height;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::format::with_fields;
use crate::rpc::block::decode_block_response;
use crate::rpc::origin::fetch::OriginFetcher;
use crate::rpc::recoveries;
use crate::session::{READ_TIMEOUT, Session};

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
        match self {
            Self::Show(show) => show.run(global, output),
        }
    }
}

impl Show {
    fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let session = Session::open(global, &self.identity)?;
        let request = RequestBody::Block { height: self.height };
        let timeout = global.timeout.unwrap_or(READ_TIMEOUT);
        let (executed, origins, recoveries) = session.run(async {
            let (executed, last) = decode_block_response(session.call(request, timeout).await?)?;
            let Some(executed) = executed else {
                let height = self.height.unwrap_or(last);
                let text = format!("block {height} is not executed yet; the last executed block is {last}");
                return Err(
                    CliError::new(ExitKind::NotFound, "not_found", text).hint("`quipu watch` waits for new blocks")
                );
            };
            let origins = OriginFetcher::new(&session, timeout).of_block(&executed).await?;
            let recoveries =
                recoveries::fetch_recoveries(&session.client, executed.block.header().membership, timeout).await?;
            Ok((executed, origins, recoveries))
        })?;
        let json = with_fields(
            executed.detailed_json(&origins),
            [("recoveries", recoveries::to_json(&recoveries))],
        );
        output.data(&json, executed.text(&origins) + &recoveries::lines(&recoveries))
    }
}
