//! The `witness` subcommands, of which one is a daemon and one an audit command.

use clap::Subcommand;

use crate::args::GlobalArgs;
use crate::commands::audit::witness::Get;
use crate::commands::serve::feeder::Feed;
use crate::error::CliError;
use crate::output::Output;

/// Feed witnesses, and collect their cosignatures.
#[derive(Debug, Subcommand)]
pub(crate) enum WitnessCommand {
    /// Send the certified headers of one node to the witnesses, every second.
    ///
    /// Needs a member's key that the witnesses list with --feeder. Reads from a node of your own organisation, without
    /// failover, and sends only blocks that this node has executed. Prints a line whenever a witness's state changes,
    /// such as to `current`, `unreachable` or `fork`. Runs until it is interrupted. Several feeders can run at once.
    Feed(Feed),
    /// Save cosignatures of the highest block that enough witnesses hold, and list the head of each witness.
    ///
    /// Contacts only the witnesses, and needs no key. Pass the file to `quipu verify --cosignatures`. Warns of each
    /// witness that is ahead of that block, has a conflicting one, or does not respond. If too few witnesses sign,
    /// exits with code 3 if one has a conflicting block, and with code 5 otherwise.
    Get(Get),
}

impl WitnessCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Feed(command) => command.run(global, output),
            Self::Get(command) => command.run(global, output),
        }
    }
}
