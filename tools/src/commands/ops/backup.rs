//! Keeps `backup`: a copy of a running node, its verification, and a new node made from it.
//!
//! Invariant: what is wrong with a backup is told with exit code 3, as with any other copy.

mod create;
mod restore;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quipu_ledger::verify as verification;

use crate::args::Global;
use crate::commands::audit::verify::Check;
use crate::error::Failure;
use crate::output::Output;

/// Back up running nodes, verify backups, and restore them as new nodes.
#[derive(Debug, Subcommand)]
pub(crate) enum Backup {
    /// Request a backup from a running node. The node's configuration determines where it is written.
    Create(create::Create),
    /// Check a backup: its files against its manifest, then the whole chain and state.
    Verify(Verify),
    /// Create a new node directory from a backup.
    Restore(restore::Restore),
}

#[derive(Args, Debug)]
pub(crate) struct Verify {
    /// The backup directory.
    backup: PathBuf,
    #[command(flatten)]
    check: Check,
}

impl Backup {
    pub(crate) fn run(&self, global: &Global, output: Output) -> Result<(), Failure> {
        match self {
            Self::Create(verb) => verb.run(global, output),
            Self::Verify(verb) => verb.check.run(&verb.backup, verification::run_backup, output),
            Self::Restore(verb) => verb.run(output),
        }
    }
}
