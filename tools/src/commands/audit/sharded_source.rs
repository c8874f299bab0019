//! What the commands that read one chain do with a sharded network: they refuse its directory, and say of a shard's
//! copy that it is only a part.

use std::path::{Path, PathBuf};

use quipu_ledger::governance::{GovernanceAction, GovernanceRequest};
use quipu_ledger::transaction::SignedTransaction;

use crate::error::CliError;
use crate::session::GENESIS_FILE;
use crate::session::ledgers::shard_dirs;

/// The line for a report on a shard's chain.
const SHARD_LINE: &str =
    "\nshard         this ledger is one shard of several; the others have the rest of its sharded namespaces";

/// That line, with a line feed before it, or nothing.
pub(crate) const fn shard_line(is_shard: bool) -> &'static str {
    if is_shard { SHARD_LINE } else { "" }
}

/// Fails if `source` is a sharded development network. `hint` gets the directories of its shards.
pub(crate) fn require_one_ledger(source: &Path, hint: impl FnOnce(&[PathBuf]) -> String) -> Result<(), CliError> {
    let dirs = shard_dirs(source);
    if dirs.is_empty() || quipu_ledger::verify::has_store(source) {
        return Ok(());
    }
    let text = format!(
        "{} is a sharded network, and each of its {} shards has a chain of its own",
        source.display(),
        dirs.len()
    );
    Err(CliError::usage(text).hint(hint(&dirs)))
}

/// The hint of a command that reads a node's data.
pub(crate) fn each_node_hint(dirs: &[PathBuf]) -> String {
    let nodes = Vec::from_iter(dirs.iter().map(|dir| dir.join("node1").display().to_string()));
    format!("run the command once for each shard, with the sources {}", nodes.join(", "))
}

/// The hint of a command that reads an archive.
pub(crate) fn each_archive_hint(_: &[PathBuf]) -> String {
    "archive each shard with `quipu archive create`, and run the command on each archive with its shard's genesis"
        .to_owned()
}

/// The hint of `verify`.
pub(super) fn linked_hint(dirs: &[PathBuf]) -> String {
    let sources = dirs.iter().enumerate().map(|(index, dir)| {
        let copy = dir.join("node1");
        let genesis = dir.join(GENESIS_FILE);
        match index {
            0 => format!("{} --genesis {}", copy.display(), genesis.display()),
            _ => format!(" --linked {} {}", copy.display(), genesis.display()),
        }
    });
    format!("stop the network, and verify all shards together: quipu verify {}", String::from_iter(sources))
}

/// Whether `transaction`, if it is applied, makes its ledger a shard.
pub(crate) fn is_shard_request(transaction: &SignedTransaction) -> bool {
    let request = GovernanceRequest::of(&transaction.body().operations);
    request.is_some_and(|request| matches!(request.action, GovernanceAction::Shard(..)))
}
