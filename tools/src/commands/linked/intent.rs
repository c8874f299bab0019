//! `intent`: atomic transactions of several signers, on one ledger or across linked ones.

mod end;
mod file;
mod new;
mod send;
mod show;

use clap::Subcommand;

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;

/// The subcommands of `intent`.
#[derive(Debug, Subcommand)]
pub(crate) enum IntentCommand {
    /// Write an intent to a file, for its signers to sign.
    ///
    /// Each --leg names a ledger, the member for whom the operations run, and a file of operations as for `quipu tx
    /// apply`. A payee must sign too, and is added as a leg without operations if it has none. Nothing is signed or
    /// sent. An intent has at most 8 legs, 128 operations and 32 KiB.
    New(new::New),
    /// Show what an intent does, and add your signature to its file.
    ///
    /// Works offline. Once every signer has signed, anyone can send the intent until its deadline, so a signature
    /// cannot be taken back.
    Sign(show::Sign),
    /// Send a signed intent, and save the receipt of its decision.
    ///
    /// Prepares the intent on each ledger, records the decision on its home ledger, and commits it or rolls it back
    /// everywhere. Any member of the ledgers can do this, and repeat it after any failure. Exits with code 6 if the
    /// intent was aborted, and with code 5 if it has not ended everywhere before the timeout.
    Send(send::Send),
    /// Show an intent: its legs, who has signed, and how far each ledger has come.
    ///
    /// Takes a file or an id. Without --network, it shows only what the file says.
    Show(show::Show),
    /// List the intents that are in doubt on this ledger, with their locks.
    ///
    /// An intent is in doubt from when a ledger prepares it until someone relays the decision. `quipu relay` does that.
    /// On a sharded development network, lists those of every shard, and exits with code 5 if one does not respond.
    List(show::List),
    /// End an intent whose home ledger is permanently lost.
    ///
    /// This ledger's administrators decide in place of the home ledger. If another ledger ends the intent differently,
    /// it is not atomic, so agree on the outcome first. With --sign, repeat the command once the request has been sent.
    End(end::End),
}

impl IntentCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::New(command) => command.run(global, output),
            Self::Sign(command) => command.run(global, output),
            Self::Send(command) => command.run(global, output),
            Self::Show(command) => command.run(global, output),
            Self::List(command) => command.run(global, output),
            Self::End(command) => command.run(global, output),
        }
    }
}
