//! The `asset` subcommands: define assets, open accounts, pay, and read balances and statements.
//!
//! A command line, an entry of `tx apply` and a row of an import all become a [`draft::Draft`], and then an
//! instruction. The commands do not check ownership or funds themselves: the ledger refuses, and they explain why.

mod balance;
pub(crate) mod context;
pub(crate) mod draft;
mod expired;
mod explain;
pub(super) mod id_scope;
mod import;
mod instruct;
mod list;
mod owners;
pub(crate) mod plan;
mod prepared;
mod reader;
pub(super) mod refund;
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
    /// Before the deadline only the payee can void a hold, or the issuer if the payer is frozen. Afterwards any writer
    /// of the namespace can.
    Void(instruct::Void),
    /// Pay back a transfer or a posted hold, or a part of it.
    ///
    /// Only its payee can, and the ledger keeps all refunds together from exceeding the payment. With --id the command
    /// is safe to repeat. Needs protocol level 4.
    Refund(instruct::Refund),
    /// Stop payments from and to an account.
    ///
    /// Only the issuer can, in a namespace that allows controls; see `quipu namespace allow-controls`.
    Freeze(instruct::Freeze),
    /// Make a frozen account active again.
    Unfreeze(instruct::Unfreeze),
    /// Pay from a frozen account without its owner's consent, for example on a court order.
    ///
    /// Only the issuer can, and --memo must give the reason. Statements and receipts say "ordered by the issuer". To
    /// reach amounts that are held, void the holds first.
    ForceTransfer(instruct::ForceTransfer),
    /// Close an empty account for ever.
    ///
    /// Only its owner can. Its statement stays readable. Closing it again succeeds and changes nothing. Needs protocol
    /// level 4.
    Close(instruct::Close),
    /// Nominate the account that may take over as the issuer, or withdraw the nomination.
    ///
    /// Only the issuer can. Nothing else changes until the nominee runs `quipu asset accept-issuer`. Needs protocol
    /// level 4.
    SetIssuer(instruct::SetIssuer),
    /// Become an asset's issuer, after being nominated.
    ///
    /// The nominated account is debited by the amount issued, and the old issuer's balance becomes zero. The old issuer
    /// must have no open holds. Accepting again succeeds and changes nothing.
    AcceptIssuer(instruct::AcceptIssuer),
    /// Show the available and held amounts of an account, and its status.
    ///
    /// With --proof, the balance, the asset's definition and the namespace's policy are verified against the voters'
    /// signatures. Exits with code 4 if the asset or the account does not exist.
    Balance(balance::ShowBalance),
    /// List the postings of an account, oldest first, with the running balance and the memos.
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
            Self::Refund(command) => command.run(global, output),
            Self::Freeze(command) => command.run(global, output),
            Self::Unfreeze(command) => command.run(global, output),
            Self::ForceTransfer(command) => command.run(global, output),
            Self::Close(command) => command.run(global, output),
            Self::SetIssuer(command) => command.run(global, output),
            Self::AcceptIssuer(command) => command.run(global, output),
            Self::Balance(command) => command.run(global, output),
            Self::Statement(command) => command.run(global, output),
            Self::List(command) => command.run(global, output),
            Self::Import(command) => command.run(global, output),
        }
    }
}
