//! Creation of a development network: node directories and keys from `quipu-node init`, and a signed genesis.
//!
//! The network is built in a staging directory and moved into place when complete, so a directory never has a partial
//! network.

use std::ffi::OsStr;
use std::fs;
use std::path::Path;
use std::process::Command;

use quipu_crypto::key::SecretKey;
use quipu_crypto::key_file;
use quipu_genesis::{NodeFile, development};
use quipu_node::clock;
use quipu_node::config::PUBLIC_FILE;
use quipu_node::config::staging::Staging;

use super::ports::ReservedPort;
use super::process;
use crate::error::CliError;
use crate::session::ledgers::DEVELOPMENT_NAME;
use crate::session::{ADMINISTRATOR_KEY_FILE, CLIENT_KEY_FILE, GENESIS_FILE, passphrase};

/// Creates a network of `nodes` nodes in `dir`. Their ports stay reserved until the returned values are dropped.
/// If it is a shard, `root` is the directory whose keys it shares, and it is named like `dir`.
pub(super) fn create(
    dir: &Path,
    root: Option<&Path>,
    nodes: u32,
    format: u8,
    program: &Path,
) -> Result<Vec<ReservedPort>, CliError> {
    let failed = |error: std::io::Error| CliError::file(dir, "write into", &error);
    let staging = Staging::create(dir).map_err(failed)?;
    let names = (1..=nodes).map(node_name).chain([ADMINISTRATOR_KEY_FILE.to_owned(), CLIENT_KEY_FILE.to_owned()]);
    if let Some(taken) = names.map(|name| dir.join(name)).find(|path| path.exists()) {
        let text = format!("{}: already exists, but the directory has no {GENESIS_FILE}", taken.display());
        return Err(
            CliError::general("exists", text).hint("choose another directory; existing files are never overwritten")
        );
    }
    let mut ports = Vec::new();
    let mut files = Vec::new();
    for number in 1..=nodes {
        let port = ReservedPort::reserve()?;
        let operations = ReservedPort::reserve()?;
        files.push(init_node(staging.path(), number, &port, &operations, program)?);
        ports.extend([port, operations]);
    }
    let key = |file| match root {
        Some(root) => passphrase::load_secret_key(&root.join(file)),
        None => Ok(SecretKey::generate()?),
    };
    let administrator = key(ADMINISTRATOR_KEY_FILE)?;
    let client = key(CLIENT_KEY_FILE)?;
    let name = root.and(dir.file_name()).and_then(OsStr::to_str).unwrap_or(DEVELOPMENT_NAME);
    key_file::write(&staging.path().join(ADMINISTRATOR_KEY_FILE), &administrator, None)?;
    key_file::write(&staging.path().join(CLIENT_KEY_FILE), &client, None)?;
    let document =
        development::genesis_in_format(format, name, clock::wall(), &files, &administrator, client.public())?;
    for file in &files {
        document.write(&staging.path().join(&file.name).join(GENESIS_FILE))?;
    }
    document.write(&staging.path().join(GENESIS_FILE))?;
    // The genesis is moved last, so its presence means that the network is complete.
    staging.publish(GENESIS_FILE).map_err(failed)?;
    Ok(ports)
}

/// Removes a network that never started, so that it can be created again with other ports.
pub(super) fn remove_unstarted(dir: &Path, nodes: u32) -> Result<(), CliError> {
    let failed = |error: std::io::Error| CliError::file(dir, "clear", &error);
    for name in [GENESIS_FILE, CLIENT_KEY_FILE, ADMINISTRATOR_KEY_FILE] {
        fs::remove_file(dir.join(name)).map_err(failed)?;
    }
    (1..=nodes).try_for_each(|number| fs::remove_dir_all(dir.join(node_name(number))).map_err(failed))
}

fn node_name(number: u32) -> String {
    format!("node{number}")
}

fn init_node(
    dir: &Path,
    number: u32,
    port: &ReservedPort,
    operations: &ReservedPort,
    program: &Path,
) -> Result<NodeFile, CliError> {
    let name = node_name(number);
    let node_dir = dir.join(&name);
    let address = port.address().to_string();
    let mut init = Command::new(program);
    init.args(["init", "--name", &name, "--dir"]).arg(&node_dir);
    init.args(["--address", &address, "--listen", &address]);
    init.args(["--operations", &operations.address().to_string()]);
    let output = process::without_input(&mut init).output();
    let output = output.map_err(|error| CliError::file(program, "run", &error))?;
    if !output.status.success() {
        let text = format!("`quipu-node init` failed: {}", String::from_utf8_lossy(&output.stderr).trim());
        return Err(CliError::general("node", text));
    }
    Ok(NodeFile::read(&node_dir.join(PUBLIC_FILE))?)
}
