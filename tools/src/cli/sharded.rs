//! What each command does if `--network` is the directory of a sharded development network.
//!
//! That directory has the genesis of the first shard, so a command that knows nothing of shards would act on that one
//! and seem to have covered them all.

use std::path::PathBuf;

use clap::ArgMatches;
use quipu_ledger::operation::Namespace;

use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::data::tx::apply::namespaces_in;
use crate::commands::devnet::shards::{is_running, shard_dirs};
use crate::commands::governance::agreement;
use crate::error::CliError;
use crate::output::Output;
use crate::rpc::at::At;
use crate::rpc::shard_set::ShardSet;
use crate::rpc::shards::Rings;
use crate::session::Session;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scope {
    /// Reaches all shards through any of them.
    AllShards,
    /// Routes the keys of a sharded namespace through any shard. Other namespaces are those of the first shard.
    Keys,
    /// Shows settings that should be the same on all shards.
    Settings,
    /// Concerns the nodes, the chain or the links of one ledger.
    OneShard,
    /// Needs no network, finds the shards' directories itself, or uses only namespaces that cannot be sharded.
    Unaffected,
}

fn scope(command: &[&str]) -> Option<Scope> {
    Some(match command {
        ["member" | "organisation" | "namespace" | "parameter", "list" | "show"] => Scope::Settings,
        ["member" | "organisation" | "namespace" | "parameter", _]
        | ["network", "upgrade"]
        | ["rules", "set" | "show" | "explain"]
        | ["request", "send"]
        | ["tx", "show" | "submit"]
        | ["receipt", "get"]
        | ["shard", "list" | "move" | "remove" | "repair"]
        | ["relay" | "mirror"] => Scope::AllShards,
        ["get" | "scan" | "history"] | ["tx", "put" | "delete" | "apply" | "import"] | ["rules", "try" | "check"] => {
            Scope::Keys
        }
        ["node" | "block" | "link", _]
        | ["watch" | "top" | "bench"]
        | ["backup", "create"]
        | ["request", "list"]
        | ["archive", "status"]
        | ["witness", "feed"] => Scope::OneShard,
        ["network" | "request" | "key" | "genesis" | "asset" | "owner" | "intent" | "shard", _]
        | ["receipt" | "evidence" | "proof" | "archive" | "backup", _]
        | ["rules", "eval" | "test"]
        | ["witness", "get"]
        | ["gateway" | "private", ..]
        | ["doctor" | "verify" | "audit" | "export" | "import" | "completions" | "man"] => Scope::Unaffected,
        _ => return None,
    })
}

/// Refuses a command that needs one shard. While the first shard is stopped, directs the others to a running one.
pub(super) fn resolve(global: &mut GlobalArgs, matches: &ArgMatches, output: Output) -> Result<(), CliError> {
    let dirs = global.network.as_deref().map(shard_dirs).unwrap_or_default();
    let Some(first) = dirs.first().filter(|_| dirs.len() > 1) else {
        return Ok(());
    };
    let (command, matches) = super::subcommand(matches);
    let is_at_height = command == ["rules", "show"] && option::<At>(matches, "at").is_some();
    let is_for_one = is_at_height || option(matches, "this_shard") == Some(true);
    let scope = match scope(&command) {
        Some(Scope::Unaffected) => return Ok(()),
        Some(scope) if scope != Scope::OneShard && !is_for_one => scope,
        _ => {
            let text = format!(
                "this `quipu {}` works on one ledger, but the network has {} shards",
                command.join(" "),
                dirs.len()
            );
            return Err(CliError::usage(text)
                .hint(format!("run it for each shard, such as with --network {}", first.display())));
        }
    };
    let identity = IdentityArgs { key: option(matches, "identity") };
    if let Some(other) = dirs.iter().find(|dir| is_running(dir)).filter(|dir| *dir != first) {
        let other = global.for_ledger(other);
        let is_apply = matches!(*command, ["tx", "apply"] | ["rules", "try"]);
        if scope != Scope::Keys || uses_only_sharded(&other, &identity, matches, is_apply)? {
            *global = other;
        }
    }
    if scope == Scope::Settings {
        let session = Session::open(global, &identity)?;
        match session.run(ShardSet::read(&session, &[], global.read_timeout())) {
            Ok(shards) => output.warn_all(shards.iter().flat_map(agreement::warnings)),
            Err(error) if output.is_json() => output.warn(format_args!("shards not compared: {}", error.message)),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// The value of an argument, if the command has it.
fn option<T: Clone + Send + Sync + 'static>(matches: &ArgMatches, id: &str) -> Option<T> {
    matches.try_get_one(id).ok().flatten().cloned()
}

/// Whether all namespaces of a data command are sharded, so that it does not need the first shard.
fn uses_only_sharded(
    global: &GlobalArgs,
    identity: &IdentityArgs,
    matches: &ArgMatches,
    is_apply: bool,
) -> Result<bool, CliError> {
    let used = match option::<Namespace>(matches, "namespace") {
        Some(default) if is_apply => option::<PathBuf>(matches, "file").and_then(|file| namespaces_in(&file, &default)),
        namespace => namespace.map(|namespace| vec![namespace]),
    };
    let Some(used) = used.filter(|_| option(matches, "offline") != Some(true)) else {
        return Ok(false);
    };
    let session = Session::open(global, identity)?;
    let timeout = global.read_timeout();
    let sharded = session.run(Rings::read(&session.ledger(global, timeout), timeout))?.namespaces();
    Ok(used.iter().all(|namespace| sharded.contains(namespace)))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    #[test]
    fn every_command_has_a_scope() {
        for command in crate::cli::Cli::command().get_subcommands() {
            let name = command.get_name();
            assert!(command.has_subcommands() || super::scope(&[name]).is_some(), "{name}");
            for inner in command.get_subcommands() {
                assert!(super::scope(&[name, inner.get_name()]).is_some(), "{name} {inner}");
            }
        }
    }
}
