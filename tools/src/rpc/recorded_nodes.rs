//! The membership and the nodes that a development network's directory records, for use while no node can be asked.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use quipu_genesis::{Genesis, NodeFile};
use quipu_ledger::block::Block;
use quipu_ledger::limits::MAX_BLOCK_BYTES;
use quipu_node::config::{CONFIG_FILE, PUBLIC_FILE};

use crate::error::CliError;
use crate::rpc::membership::FetchedMembership;
use crate::session::{GENESIS_FILE, read_genesis};

pub(crate) const MEMBERSHIP_FILE: &str = "membership.block";

/// The recorded membership of the network in `dir`, or else that of the genesis.
pub(crate) fn read_membership(dir: &Path, genesis: &Genesis) -> Result<FetchedMembership, CliError> {
    let path = dir.join(MEMBERSHIP_FILE);
    let mut bytes = Vec::new();
    match File::open(&path).and_then(|file| file.take(MAX_BLOCK_BYTES as u64).read_to_end(&mut bytes)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(CliError::file(&path, "read", &error)),
        _ => {}
    }
    // `network up` asks the nodes again if the file is damaged, or is that of a network which was here before.
    let recorded = Block::decode(&bytes).ok();
    let recorded =
        recorded.filter(|block| block.header().network == genesis.network_id() && block.membership().is_some());
    FetchedMembership::from_block(recorded.unwrap_or_else(|| genesis.block()))
}

/// The subdirectories of `dir` that belong to a node, in order, with their public files.
pub(crate) fn node_dirs(dir: &Path) -> Vec<(PathBuf, NodeFile)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut dirs = Vec::from_iter(entries.map(|entry| entry.path()));
    dirs.retain(|dir| dir.join(CONFIG_FILE).is_file());
    dirs.sort();
    let with_file = |dir: PathBuf| Some((dir.canonicalize().ok()?, NodeFile::read(&dir.join(PUBLIC_FILE)).ok()?));
    dirs.into_iter().filter_map(with_file).collect()
}

/// The directories of the nodes in the recorded membership of the network in `dir`.
pub(crate) fn current_node_dirs(dir: &Path) -> Result<Vec<PathBuf>, CliError> {
    let genesis = read_genesis(&dir.join(GENESIS_FILE))?;
    let current = read_membership(dir, &genesis)?;
    let found = node_dirs(dir);
    let founders = &genesis.membership().nodes;
    let dirs = current.membership.nodes.iter().filter_map(|node| {
        if founders.iter().any(|it| it.incarnation == node.incarnation) {
            return Some(dir.join(&node.name));
        }
        let own = found.iter().find(|(_, file)| file.incarnation == node.incarnation);
        own.map(|(dir, _)| dir.clone())
    });
    Ok(dirs.collect())
}
