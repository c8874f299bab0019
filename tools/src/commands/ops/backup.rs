//! The `backup` subcommands: back up a running node, verify a backup, and restore one as a new node.
//!
//! An invalid backup is reported with exit code 3, like any other failed verification.

mod create;
mod restore;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_ledger::verify as verification;

use crate::args::GlobalArgs;
use crate::commands::audit::verify::VerifyOptionArgs;
use crate::error::CliError;
use crate::output::Output;

/// Back up running nodes, verify backups, and restore them as new nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Back up a running node.
    ///
    /// The node writes the backup on its own machine, in the directory set in its configuration. Needs the
    /// administrator key of the organisation that runs the node. Waits until the backup is complete, then prints its
    /// path, last block and size.
    Create(create::Create),
    /// Verify a backup offline.
    ///
    /// Checks the files against the backup's manifest, then verifies the chain and the state as `quipu verify` does.
    /// Exits with code 3 if the backup is invalid.
    Verify(Verify),
    /// Create a new node directory from a backup.
    ///
    /// The restored node has a new key. The other nodes reject it until the administrators admit it with `quipu node
    /// replace`. Prints the new key and the path of the public file that they need.
    Restore(restore::Restore),
}

#[derive(Args, Debug)]
pub(crate) struct Verify {
    /// The backup directory.
    backup: PathBuf,
    #[command(flatten)]
    check: VerifyOptionArgs,
}

impl BackupCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            Self::Create(args) => args.run(global, output),
            Self::Verify(args) => {
                require_exists(&args.backup)?;
                args.check.run(&args.backup, verification::audit_backup, output)
            }
            Self::Restore(args) => args.run(output),
        }
    }
}

/// Fails if nothing is at `path`. A mistyped path must not get the exit code of a damaged backup.
fn require_exists(path: &std::path::Path) -> Result<(), CliError> {
    path.metadata().map(drop).map_err(|error| CliError::file(path, "read", &error))
}
