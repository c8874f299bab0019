//! The `--save` file of a single transaction.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;

use parking_lot::Mutex;
use quipu_client::{Journal, SignedWrite};
use quipu_ledger::transaction::SignedTransaction;

use super::signed_file::SignedFileWriter;
use crate::error::CliError;

/// A new file with the latest transaction of a write. Each earlier one has provably failed, so it is replaced.
#[derive(Debug)]
pub(super) struct SaveFile {
    path: PathBuf,
    /// The result of the last attempt to save.
    saved: Mutex<Option<Result<(), CliError>>>,
}

impl SaveFile {
    pub(super) fn new(path: PathBuf) -> Self {
        let saved = Mutex::default();
        Self { path, saved }
    }

    pub(super) fn save(&self, transaction: &SignedTransaction) -> Result<(), CliError> {
        let path = &self.path;
        let mut saved = self.saved.lock();
        let save = || {
            if *saved == Some(Ok(())) {
                std::fs::remove_file(path).map_err(|error| CliError::file(path, "replace", &error))?;
            }
            SignedFileWriter::create(path, transaction.body().network)?.append(std::slice::from_ref(transaction))
        };
        let result = save();
        saved.insert(result).clone()
    }

    /// Fails if the last transaction could not be saved. A writer reports only the text of that error.
    pub(super) fn check(&self) -> Result<(), CliError> {
        self.saved.lock().clone().unwrap_or(Ok(()))
    }
}

impl Journal for SaveFile {
    fn record(&self, write: SignedWrite) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send + '_>> {
        Box::pin(std::future::ready(match write {
            SignedWrite::Transaction(signed) => self.save(&signed).map_err(|failure| io::Error::other(failure.message)),
            SignedWrite::Intent(_) => Err(io::Error::other("the file cannot hold an intent")),
        }))
    }
}
