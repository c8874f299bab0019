//! The nodes of a development network after its membership has changed.
//!
//! The network's directory keeps the latest membership block that a command has seen, so that `network up` knows which
//! nodes to start before any of them runs. A node's directory is the subdirectory with its incarnation. A node that was
//! created elsewhere gets a symbolic link.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quipu_client::Client;
use quipu_crypto::id::{Height, Incarnation, Slot};
use quipu_genesis::{Genesis, NodeFile};
use quipu_ledger::atomic_file::{self, WriteOptions};
use quipu_node::config::{self, ExtraSections, NodeSettings, PUBLIC_FILE, node_dir, owner};

use super::paths::{Devnet, DevnetNode, LOCK_FILE};
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::membership::FetchedMembership;
use crate::rpc::recorded_nodes::{MEMBERSHIP_FILE, node_dirs};
use crate::session::{GENESIS_FILE, READ_TIMEOUT};

/// Timeout of a request to a node that has just responded.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The nodes of `current` that have a directory in `dir`, and the other nodes that have one.
pub(super) fn find_nodes(
    dir: &Path,
    genesis: &Genesis,
    current: &FetchedMembership,
) -> (Vec<DevnetNode>, Vec<DevnetNode>) {
    let mut found = node_dirs(dir);
    let mut nodes = Vec::<DevnetNode>::new();
    let founders = &genesis.membership().nodes;
    let founder = |incarnation: Incarnation| founders.iter().find(|it| it.incarnation == incarnation);
    for node in current.membership.nodes.iter().chain(&current.membership.outgoing) {
        let is_founder = founder(node.incarnation).is_some();
        let own = found.iter().find(|(_, file)| file.incarnation == node.incarnation).map(|(dir, _)| dir.clone());
        let own = if is_founder { Some(dir.join(&node.name)) } else { own };
        if let Some(own) = own.filter(|_| nodes.iter().all(|known| known.slot != node.slot)) {
            // A copy of the directory has the same pid file, and must not be taken for a node to stop.
            found.retain(|(dir, file)| *dir != own && file.incarnation != node.incarnation);
            nodes.push(DevnetNode {
                slot: node.slot,
                name: node.name.clone(),
                address: node.address.clone(),
                dir: own,
                is_founder,
            });
        }
    }
    let other = |(dir, file): (PathBuf, NodeFile)| DevnetNode {
        slot: founder(file.incarnation).map_or(Slot(0), |node| node.slot),
        is_founder: founder(file.incarnation).is_some(),
        name: file.name,
        address: file.address,
        dir,
    };
    (nodes, found.into_iter().map(other).collect())
}

/// The membership that the node in `slot` had after the block at `executed`, if it is later than the network's and has
/// other nodes. This needs no leader.
pub(super) async fn fetch_changed(
    devnet: &Devnet,
    client: &Client,
    executed: Height,
    slot: Slot,
) -> Option<FetchedMembership> {
    let reader = client.reader(BLOCK_TIMEOUT).node(slot);
    let height = reader.block(executed).await.ok()?.block().header().membership;
    if height <= devnet.current.height() {
        return None;
    }
    let later = FetchedMembership::from_block(reader.block(height).await.ok()?.block().clone()).ok()?;
    let old = &devnet.current.membership;
    let new = &later.membership;
    (old.nodes != new.nodes || old.outgoing != new.outgoing).then_some(later)
}

pub(super) fn record(devnet: &Devnet, membership: &FetchedMembership) -> Result<(), CliError> {
    let _lock = devnet.lock()?;
    let path = devnet.dir.join(MEMBERSHIP_FILE);
    atomic_file::write(&path, &membership.block.encode(), WriteOptions::default())
        .map_err(|error| CliError::file(&path, "write", &error))
}

/// Updates a development network's directory after a `node` command. `files` are the public files of the new nodes, and
/// `replaced` names the node whose place they take. The change itself has succeeded, so a failure is only a warning.
pub(crate) fn follow_change(files: &[PathBuf], replaced: Option<&str>, global: &GlobalArgs, output: Output) {
    let Some(dir) = global.network.as_ref().filter(|dir| dir.join(LOCK_FILE).is_file()) else {
        return;
    };
    let follow = || {
        owner::check(dir, LOCK_FILE)?;
        let devnet = Devnet::open(dir)?;
        let replaced = devnet.nodes.iter().find(|node| Some(node.name.as_str()) == replaced);
        files.iter().try_for_each(|file| adopt(&devnet, file, replaced, output))?;
        let session = devnet.session()?;
        record(&devnet, &session.run(FetchedMembership::read(&session.client, READ_TIMEOUT))?)?;
        super::restart_feeder(&devnet)
    };
    if let Err(CliError { message, .. }) = follow() {
        output.warn(format_args!("the change is not recorded in {}: {message}", dir.display()));
    }
}

/// Makes the node with this public file a part of the network's directory, if the file is in that node's directory.
fn adopt(devnet: &Devnet, file: &Path, replaced: Option<&DevnetNode>, output: Output) -> Result<(), CliError> {
    let file = file.canonicalize().unwrap_or_default();
    let Some((dir, (config, extra))) = file.parent().and_then(|dir| Some((dir, config::read_all(dir).ok()?))) else {
        return Ok(());
    };
    let public = NodeFile::read(&file)?;
    if NodeFile::read(&dir.join(PUBLIC_FILE)).ok().is_none_or(|own| own.incarnation != public.incarnation) {
        return Ok(());
    }
    if node_dirs(&devnet.dir).iter().all(|(known, _)| known != dir) {
        let link = devnet.dir.join(format!("node-{}", public.incarnation));
        std::os::unix::fs::symlink(dir, &link).map_err(|error| CliError::file(&link, "create", &error))?;
    }
    let genesis = dir.join(GENESIS_FILE);
    if !genesis.exists() {
        let copied = fs::read(devnet.dir.join(GENESIS_FILE)).and_then(|bytes| atomic_file::replace(&genesis, &bytes));
        copied.map_err(|error| CliError::file(&genesis, "write", &error))?;
    }
    let listen = config.listen;
    let operations = config.operations.listen;
    let Some(old) = replaced.filter(|_| is_default((config, extra))) else {
        return Ok(());
    };
    // If the old directory is lost, another node shows how this network is configured.
    let mut sources = [old].into_iter().chain(&devnet.nodes).filter(|node| node.dir != dir);
    let Some((source, false)) = sources.find_map(|node| Some((node, is_default(config::read_all(&node.dir).ok()?))))
    else {
        return Ok(());
    };
    let new = NodeSettings::read(&source.dir).and_then(|settings| settings.for_node(dir, listen, operations));
    let new = new.map_err(|error| CliError::general("config", error))?;
    DevnetNode { dir: dir.to_owned(), ..old.clone() }.replace_config(&new.text)?;
    output.note(format_args!("note: from its next start, the new node has the settings of {}", source.dir.display()));
    output.warn_all(new.notes);
    Ok(())
}

/// Whether a configuration is as `quipu-node init` writes it.
fn is_default((config, extra): (config::ConfigFile, ExtraSections)) -> bool {
    let mut default = node_dir::default_config(config.listen);
    default.operations.listen = config.operations.listen;
    config == default && extra == ExtraSections::default()
}
