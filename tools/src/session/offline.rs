//! Arguments for verifying a file against a genesis, without a network connection.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use clap::Args;
use quipu_ledger::block::Block;

use crate::error::CliError;
use crate::session::read_genesis;

/// The file to verify and the genesis to verify it against.
#[derive(Args, Debug)]
pub(crate) struct OfflineArgs {
    /// The file to verify.
    file: PathBuf,
    /// The genesis file, from a trusted source.
    #[arg(long, value_name = "FILE")]
    genesis: PathBuf,
}

impl OfflineArgs {
    /// Returns the file's bytes and the genesis block. Reads at most `max_bytes + 1` bytes, which is enough to detect
    /// an oversized file.
    pub(crate) fn read(&self, max_bytes: usize) -> Result<(Vec<u8>, Block), CliError> {
        let genesis = read_genesis(&self.genesis)?.block();
        let limit = u64::try_from(max_bytes).unwrap_or(u64::MAX).saturating_add(1);
        let mut bytes = Vec::new();
        let read = File::open(&self.file).and_then(|file| file.take(limit).read_to_end(&mut bytes));
        read.map_err(|error| CliError::file(&self.file, "read", &error))?;
        Ok((bytes, genesis))
    }

    /// The file's name for messages.
    pub(crate) fn name(&self) -> String {
        self.file.display().to_string()
    }
}
