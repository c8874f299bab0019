//! The `asset` subcommands: define assets, open accounts, pay, and read balances and statements.
//!
//! A command line, an entry of `tx apply` and a row of an import all become a [`quipu_client::plan::Draft`], and then an
//! instruction. The commands do not check ownership or funds themselves: the ledger refuses, and they explain why.

mod balance;
mod expired;
mod explain;
mod id_scope;
mod import;
mod instruct;
mod list;
pub(crate) mod plan;
mod reader;
pub(super) mod repeat;
mod review;
mod statement;

use clap::Subcommand;

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;

/// Define assets, make payments, and read balances and statements.
#[derive(Debug, Subcommand)]
pub(crate) enum AssetCommand {
    #[command(flatten)]
    Instruction(instruct::InstructionCommand),
    /// Show the available and held amounts of an account, its status and its allowances.
    ///
    /// With --proof, the balance, the asset's definition and the namespace's policy are verified against the voters'
    /// signatures. Exits with code 4 if the asset or the account does not exist.
    Balance(balance::ShowBalance),
    /// List the postings of an account, oldest first, with the running balance and the memos.
    ///
    /// Amounts that the account paid are negative. The balance is the available and held amounts together. The
    /// opening and closing balances are those at --since and --until, also if nothing was posted between them. Exits with
    /// code 4 if the asset or the account does not exist.
    Statement(statement::Statement),
    /// List the assets of a namespace, their accounts, or the open holds.
    ///
    /// Any writer of a namespace can define an asset with a free name, so check the issuer before you accept one.
    List(list::List),
    /// Make the payments in a CSV, NDJSON or JSON file.
    ///
    /// The file has the columns id, from, to and amount, and optionally asset. It is checked in full before anything is
    /// paid. Each payment is a transaction of its own, and can spend what earlier rows paid in. An id pays once, so the
    /// command is safe to repeat. Exits with code 6 if the ledger refuses any row.
    Import(import::Import),
}

impl AssetCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Instruction(command) => command.run(global, output),
            Self::Balance(command) => command.run(global, output),
            Self::Statement(command) => command.run(global, output),
            Self::List(command) => command.run(global, output),
            Self::Import(command) => command.run(global, output),
        }
    }
}
