//! The `asset` subcommands: define assets, open accounts, pay, and read balances and statements.
//!
//! A command line, an entry of `tx apply` and a row of an import all become a [`draft::Draft`], and then an
//! instruction. The commands do not check ownership or funds themselves: the ledger refuses, and they explain why.

mod balance;
pub(crate) mod context;
pub(super) mod draft;
mod explain;
mod import;
mod instruct;
mod list;
mod owners;
pub(crate) mod plan;
mod reader;
pub(super) mod repeat;
mod statement;

use clap::Subcommand;

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;

/// Define assets, make payments, and read balances and statements.
#[derive(Debug, Subcommand)]
pub(crate) enum AssetCommand {
    /// Define an asset, and open its issuer's account.
    ///
    /// The definition can never be changed. Repeating the same definition succeeds and changes nothing. Exits with code
    /// 6 if the asset exists with another definition.
    Define(instruct::Define),
    /// Open an account, so that it can receive payments.
    ///
    /// Only its owner can open an account. Opening it again succeeds and changes nothing.
    Open(instruct::Open),
    /// Issue an amount: pay it from the issuer's account, the only one that may be negative.
    ///
    /// Exits with code 6 if the sender is not the issuer, or if the asset's cap would be exceeded.
    Issue(instruct::Issue),
    /// Pay an amount from one account to another.
    ///
    /// An id pays at most once, so with --id the command is safe to repeat. Exits with code 6 if the ledger refuses the
    /// payment, and with code 5 on a timeout, after which it may still be made.
    Transfer(instruct::Transfer),
    /// Reserve an amount for a payee until a deadline.
    ///
    /// The payee then posts or voids the hold by its id. After the deadline it cannot be posted, and any writer of the
    /// namespace can void it. The amount stays held until someone does.
    Hold(instruct::Hold),
    /// Pay out a hold, or a part of it, and release the rest.
    ///
    /// Only the payee can post a hold, and only before its deadline.
    Post(instruct::Post),
    /// Release a hold without paying.
    ///
    /// Before the deadline only the payee can void a hold, and afterwards any writer of the namespace.
    Void(instruct::Void),
    /// Show the available and held amounts of an account.
    ///
    /// With --proof, the balance, the asset's definition and the namespace's policy are verified against the voters'
    /// signatures. Exits with code 4 if the asset or the account does not exist.
    Balance(balance::ShowBalance),
    /// List the postings of an account, oldest first, with the running balance.
    ///
    /// Amounts that the account paid are negative. The balance is the available and held amounts together. Exits with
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
            Self::Define(command) => command.run(global, output),
            Self::Open(command) => command.run(global, output),
            Self::Issue(command) => command.run(global, output),
            Self::Transfer(command) => command.run(global, output),
            Self::Hold(command) => command.run(global, output),
            Self::Post(command) => command.run(global, output),
            Self::Void(command) => command.run(global, output),
            Self::Balance(command) => command.run(global, output),
            Self::Statement(command) => command.run(global, output),
            Self::List(command) => command.run(global, output),
            Self::Import(command) => command.run(global, output),
        }
    }
}
