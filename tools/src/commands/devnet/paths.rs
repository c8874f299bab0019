//! The directory layout of a development network.
//!
//! The list of nodes comes from the genesis, not from the subdirectories that exist.

use std::fs::{File, OpenOptions};
use std::path::{Path, PathBuf};

use quipu_crypto::id::Slot;
use quipu_genesis::Genesis;

use super::process::{NodeProcess, SpawnedNode};
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::session::{self, CLIENT_KEY_FILE, GENESIS_FILE, Session};

/// Held while processes are started or stopped.
const LOCK_FILE: &str = "network.lock";

/// A development network on disk.
pub(super) struct Devnet {
    pub(super) dir: PathBuf,
    pub(super) genesis: Genesis,
    pub(super) nodes: Vec<DevnetNode>,
}

/// A node of a development network.
#[derive(Clone, Debug)]
pub(super) struct DevnetNode {
    pub(super) slot: Slot,
    pub(super) name: String,
    /// The node's QUIC address.
    pub(super) address: String,
    /// The node's directory.
    pub(super) dir: PathBuf,
}

impl Devnet {
    /// Opens the network in `dir`.
    pub(super) fn open(dir: &Path) -> Result<Self, CliError> {
        let file = dir.join(GENESIS_FILE);
        if !file.is_file() {
            return Err(CliError::general(
                "no_network",
                format!("{}: the directory has no {GENESIS_FILE}", dir.display()),
            )
            .hint(format!(
                "create a network there with `quipu network up --dir {}`",
                dir.display()
            )));
        }
        let dir = dir
            .canonicalize()
            .map_err(|error| CliError::file(dir, "open", &error))?;
        let genesis = session::read_genesis(&file)?;
        let nodes = genesis.membership().nodes.iter();
        let members = nodes
            .map(|node| DevnetNode {
                slot: node.slot,
                name: node.name.clone(),
                address: node.address.clone(),
                dir: dir.join(&node.name),
            })
            .collect();
        Ok(Self {
            dir,
            genesis,
            nodes: members,
        })
    }

    pub(super) fn node(&self, name: &str) -> Result<&DevnetNode, CliError> {
        self.nodes.iter().find(|node| node.name == name).ok_or_else(|| {
            let names: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
            CliError::usage(format!("there is no node '{name}' in {}", self.dir.display()))
                .hint(format!("its nodes are {}", names.join(", ")))
        })
    }

    /// Prevents other `quipu network` commands from starting or stopping nodes until the returned file is dropped.
    pub(super) fn lock(&self) -> Result<File, CliError> {
        lock(&self.dir)
    }

    /// Opens a session with the network's `client.key`.
    pub(super) fn session(&self) -> Result<Session, CliError> {
        let global = GlobalArgs {
            output: crate::output::OutputFormat::Text,
            network: Some(self.dir.clone()),
            contacts: Vec::new(),
            timeout: None,
        };
        Session::open(
            &global,
            &IdentityArgs {
                key: Some(self.dir.join(CLIENT_KEY_FILE)),
            },
        )
    }
}

/// Takes the exclusive lock on `dir`, waiting if necessary. It is held until the returned file is dropped.
pub(super) fn lock(dir: &Path) -> Result<File, CliError> {
    let path = dir.join(LOCK_FILE);
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(|error| CliError::file(&path, "open", &error))?;
    file.lock().map_err(|error| CliError::file(&path, "lock", &error))?;
    Ok(file)
}

impl DevnetNode {
    /// The file that receives the node's standard output and standard error.
    pub(super) fn log_file(&self) -> PathBuf {
        self.dir.join("node.log")
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    fn pid_file(&self) -> PathBuf {
        self.dir.join("node.pid")
    }

    /// The node's process, if it is running.
    pub(super) fn process(&self) -> Result<Option<NodeProcess>, CliError> {
        NodeProcess::find(&self.pid_file())
    }

    /// Starts the node. The process outlives this program.
    pub(super) fn start(&self, program: &Path) -> Result<SpawnedNode, CliError> {
        SpawnedNode::start(program, &self.name, &self.dir, &self.log_file(), &self.pid_file())
    }
}
