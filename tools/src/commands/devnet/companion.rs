//! The processes of a development network other than its nodes: archive peers, witnesses and the feeder.

use std::fs;
use std::path::{Path, PathBuf};

use quipu_ledger::atomic_file::{self, WriteOptions};
use serde::Serialize;

use super::ports::ReservedPort;
use super::process::DaemonFiles;
use crate::error::CliError;

/// The file in a companion's directory with its address.
const ADDRESS_FILE: &str = "address";

/// An archive peer, a witness or the feeder.
#[derive(Serialize)]
pub(super) struct Companion {
    pub(super) name: String,
    /// Serves the metrics over TCP, and the protocol of a peer or a witness over UDP.
    pub(super) address: String,
    /// The process at the time when the directory was read.
    pub(super) pid: Option<u32>,
    #[serde(skip)]
    pub(super) dir: PathBuf,
}

impl Companion {
    /// `None` if the network's directory has no companion of this name.
    pub(super) fn open(network: &Path, name: &str) -> Option<Self> {
        let dir = network.join(name);
        let name = name.to_owned();
        let address = fs::read_to_string(dir.join(ADDRESS_FILE)).ok()?.trim().to_owned();
        let mut companion = Self { name, address, pid: None, dir };
        companion.pid = companion.files().process().ok().flatten().map(|process| process.pid());
        Some(companion)
    }

    /// Creates a companion's directory with a free address, which stays reserved until the result is dropped.
    pub(super) fn create(network: &Path, name: &str) -> Result<ReservedPort, CliError> {
        let dir = network.join(name);
        let port = ReservedPort::reserve()?;
        fs::create_dir_all(&dir).map_err(|error| CliError::file(&dir, "create", &error))?;
        let file = dir.join(ADDRESS_FILE);
        let line = format!("{}\n", port.address());
        atomic_file::write(&file, line.as_bytes(), WriteOptions::default())
            .map_err(|error| CliError::file(&file, "write", &error))?;
        Ok(port)
    }

    pub(super) fn files(&self) -> DaemonFiles {
        DaemonFiles::new(&self.name, &self.dir, self.name.trim_end_matches(char::is_numeric))
    }
}
