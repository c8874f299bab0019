//! `archive`: writes the chain to an archive, and lists an archive's segments.

mod create;
mod list;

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
}

impl ArchiveCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Create(command) => command.run(global, output),
            Self::List(command) => command.run(output),
        }
    }
}
