//! `archive`: writes the chain to an archive, lists an archive's segments, and shows the state of a ring.

mod create;
mod list;
mod status;

use clap::Subcommand;

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;

/// The subcommands of `archive`.
#[derive(Debug, Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Create an archive, or add the blocks that it lacks.
    ///
    /// Stores every block that a certificate covers, and reads each new segment back. Run it again to add newer blocks
    /// or to restore a missing segment. It is safe to interrupt. Exits with code 3 if the source has another chain than
    /// the archive, or if the archive still has a gap.
    Create(create::Create),
    /// List the segments of an archive.
    ///
    /// Prints each segment's blocks, transactions, size, time and identity. Exits with code 3 if a segment is missing,
    /// its index is damaged, or a file does not belong there. It reads no blocks; `quipu verify` checks those.
    List(list::List),
    /// Show the peers of a ring, and the segments that lack copies.
    ///
    /// Visits every archive peer and spot-checks every copy. Prints the peers with their room, the segments with fewer
    /// than three sound copies in different organisations, and the peers that have served damaged data. Exits with code
    /// 3 if a segment has no sound copy.
    Status(status::Status),
}

impl ArchiveCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Create(command) => command.run(global, output),
            Self::List(command) => command.run(global, output),
            Self::Status(command) => command.run(global, output),
        }
    }
}
