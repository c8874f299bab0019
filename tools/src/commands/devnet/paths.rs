//! The directory layout of a development network.
//!
//! The list of nodes comes from the membership, not from the subdirectories that exist; see [`super::roster`].

use std::fs::{File, OpenOptions};
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::process::Command;

use quipu_crypto::id::Slot;
use quipu_crypto::key_file::{self, KeyFileError};
use quipu_genesis::Genesis;
use quipu_node::config::{CONFIG_FILE, ConfigFile, KEY_FILE, owner};

use super::companion::Companion;
use super::peers;
use super::process::{DaemonFiles, NodeProcess, SpawnedNode};
use super::roster;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::CliError;
use crate::rpc::membership::FetchedMembership;
use crate::rpc::recorded_nodes::read_membership;
use crate::session::{self, CLIENT_KEY_FILE, Session};

/// Held while processes are started or stopped.
pub(super) const LOCK_FILE: &str = "network.lock";

/// A development network on disk.
pub(super) struct Devnet {
    pub(super) dir: PathBuf,
    pub(super) genesis: Genesis,
    /// The latest membership that is recorded in the directory.
    pub(super) current: FetchedMembership,
    /// Its nodes that have a directory here.
    pub(super) nodes: Vec<DevnetNode>,
    /// Nodes that have a directory here, but have been removed or not added yet.
    pub(super) unlisted: Vec<DevnetNode>,
    pub(super) peers: Vec<Companion>,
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
    /// Whether the genesis lists the node.
    pub(super) is_founder: bool,
}

impl Devnet {
    /// Opens the network in `dir`.
    pub(super) fn open(dir: &Path) -> Result<Self, CliError> {
        let file = session::genesis_file_in(dir)?;
        let dir = dir.canonicalize().map_err(|error| CliError::file(dir, "open", &error))?;
        let genesis = session::read_genesis(&file)?;
        let current = read_membership(&dir, &genesis)?;
        let (nodes, unlisted) = roster::find_nodes(&dir, &genesis, &current);
        Ok(Self { peers: peers::all_in(&dir), dir, genesis, current, nodes, unlisted })
    }

    pub(super) fn node(&self, name: &str) -> Result<&DevnetNode, CliError> {
        self.nodes.iter().find(|node| node.name == name).ok_or_else(|| {
            let names: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
            let peers = self.peers.last().map(|last| format!(", and its last archive peer is {}", last.name));
            CliError::usage(format!("there is no node '{name}' in {}", self.dir.display())).hint(format!(
                "its nodes are {}{}",
                names.join(", "),
                peers.unwrap_or_default()
            ))
        })
    }

    /// Like [`Self::node`], but prefers a removed node that still runs. Its replacement may have the same name.
    pub(super) fn node_to_stop(&self, name: &str) -> Result<&DevnetNode, CliError> {
        let removed = self.running_unlisted().find(|node| node.name == name);
        removed.map_or_else(|| self.node(name), Ok)
    }

    pub(super) fn running_unlisted(&self) -> impl Iterator<Item = &DevnetNode> {
        self.unlisted.iter().filter(|node| matches!(node.process(), Ok(Some(_))))
    }

    /// Prevents other `quipu network` commands from starting or stopping nodes until the returned file is dropped.
    pub(super) fn lock(&self) -> Result<File, CliError> {
        lock(&self.dir)
    }

    /// Opens a session with the network's `client.key`.
    pub(super) fn session(&self) -> Result<Session, CliError> {
        let global = GlobalArgs {
            tcp_routes: Vec::new(),
            output: crate::output::OutputFormat::Text,
            network: Some(self.dir.clone()),
            contacts: Vec::new(),
            timeout: None,
            read_budget: None,
            connect_key: None,
        };
        self.session_with(&global)
    }

    /// Like [`Self::session`], with the user's options.
    pub(super) fn session_with(&self, global: &GlobalArgs) -> Result<Session, CliError> {
        let key = Some(self.dir.join(CLIENT_KEY_FILE));
        let mut session = Session::open(&global.without_connect_key(), &IdentityArgs { key })?;
        if self.current.membership.nodes != self.genesis.membership().nodes {
            session.client = session.client_for(&self.current.membership)?;
        }
        Ok(session)
    }
}

/// Takes the exclusive lock on `dir`, waiting if necessary. It is held until the returned file is dropped.
pub(super) fn lock(dir: &Path) -> Result<File, CliError> {
    let path = dir.join(LOCK_FILE);
    if path.exists() {
        owner::check(dir, LOCK_FILE)?;
    }
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path);
    let file = file.map_err(|error| CliError::file(&path, "open", &error))?;
    file.lock().map_err(|error| CliError::file(&path, "lock", &error))?;
    Ok(file)
}

impl DevnetNode {
    pub(super) fn files(&self) -> DaemonFiles {
        DaemonFiles::new(&self.name, &self.dir, "node")
    }

    /// Replaces `node.toml` atomically. It keeps its owner and mode, because it may hold tokens.
    pub(super) fn replace_config(&self, text: &str) -> Result<(), CliError> {
        let path = self.dir.join(CONFIG_FILE);
        quipu_ledger::atomic_file::replace(&path, text.as_bytes())
            .map_err(|error| CliError::file(&path, "write", &error))
    }

    pub(super) fn data_dir(&self) -> PathBuf {
        self.dir.join("data")
    }

    /// The node's process, if it is running.
    pub(super) fn process(&self) -> Result<Option<NodeProcess>, CliError> {
        self.files().process()
    }

    /// Whether this is an added node that its operator runs: its key needs a passphrase, or it is listening without a
    /// known process.
    pub(super) fn is_run_by_hand(&self) -> bool {
        let is_encrypted =
            || matches!(key_file::read(&self.dir.join(KEY_FILE), None), Err(KeyFileError::PassphraseNeeded { .. }));
        let is_listening = || ConfigFile::read(&self.dir).is_ok_and(|config| UdpSocket::bind(config.listen).is_err());
        !self.is_founder && matches!(self.process(), Ok(None)) && (is_encrypted() || is_listening())
    }

    /// Starts the node. The process outlives this program.
    pub(super) fn start(&self, program: &Path) -> Result<SpawnedNode, CliError> {
        SpawnedNode::spawn(Command::new(program).args(["run", "--dir"]).arg(&self.dir), &self.files())
    }
}
