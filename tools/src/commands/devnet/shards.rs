//! A sharded development network: one development network for each shard, in the subdirectories `shard1`, `shard2`, ...
//!
//! The shards share their two keys. The directory itself has those keys and the genesis of `shard1`, so that commands
//! accept it as `--network`. That genesis is written last, once the shards are linked and have their ring.

use std::fs;
use std::path::{Path, PathBuf};

use quipu_client::linked::Ledger;
use quipu_crypto::key::SecretKey;
use quipu_crypto::key_file;
use quipu_ledger::operation::Namespace;
use quipu_ledger::quorum::QuorumRule;
use quipu_ledger::shard::Ring;
use quipu_node::config::ConfigFile;

use super::paths::Devnet;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::governance::linking::{Urls, plan_ring};
use crate::commands::governance::reconfigure::ActionArgs;
use crate::error::CliError;
use crate::output::Output;
use crate::session::ledgers::LedgerArgs;
pub(crate) use crate::session::ledgers::{shard_dir, shard_dirs};
use crate::session::{ADMINISTRATOR_KEY_FILE, CLIENT_KEY_FILE, GENESIS_FILE, SUBMIT_TIMEOUT};

/// Whether a quorum of the nodes of the development network in `dir` have a process.
pub(crate) fn is_running(dir: &Path) -> bool {
    Devnet::open(dir).is_ok_and(|devnet| {
        let running = devnet.nodes.iter().filter(|node| matches!(node.process(), Ok(Some(_))));
        running.count() >= QuorumRule::of(devnet.genesis.format()).size(devnet.nodes.len())
    })
}

/// The HTTP URLs of the nodes of those `dirs` that are development networks.
pub(crate) fn http_urls(dirs: &[PathBuf]) -> Urls {
    let urls = |devnet: Devnet| {
        let urls = devnet.nodes.iter().filter_map(|node| Some(ConfigFile::read(&node.dir).ok()?.http?.url()));
        Some((devnet.genesis.network_id(), Vec::from_iter(urls))).filter(|(_, urls)| !urls.is_empty())
    };
    dirs.iter().filter_map(|dir| urls(Devnet::open(dir).ok()?)).collect()
}

/// Creates the keys that the shards share, unless `root` has them from an interrupted attempt.
pub(super) fn create_keys(root: &Path) -> Result<(), CliError> {
    for file in [ADMINISTRATOR_KEY_FILE, CLIENT_KEY_FILE].map(|name| root.join(name)) {
        if !file.exists() {
            key_file::write(&file, &SecretKey::generate()?, None)?;
        }
    }
    Ok(())
}

/// Links the running shards, shards their `default` namespace, and completes `root`.
pub(super) fn found(root: &Path, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
    let dirs = shard_dirs(root);
    let first = shard_dir(root, 1);
    let key = Some(root.join(CLIENT_KEY_FILE));
    let global = &global.for_ledger(&first);
    let opened = LedgerArgs::from(IdentityArgs { key }).with_ledgers(&dirs);
    opened.run(global, SUBMIT_TIMEOUT, async |ledgers| {
        let ring = Ring::new(ledgers.known().iter().map(Ledger::network).collect());
        let namespace = Namespace::new("default")?;
        let urls = http_urls(&dirs);
        let plan = plan_ring(ledgers, &ring.ledgers, &namespace, &ring, urls, global, output).await?;
        ActionArgs::development().request(plan, &[root.to_owned()], global, output).await
    })?;
    let genesis = first.join(GENESIS_FILE);
    let copy = root.join(GENESIS_FILE);
    let text = fs::read_to_string(&genesis).map_err(|error| CliError::file(&genesis, "read", &error))?;
    Ok(quipu_genesis::file::create(&copy, &text)?)
}
