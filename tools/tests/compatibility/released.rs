//! Full tier: the released programs and clients, run against today's nodes.
//!
//! `cargo xtask test --full` builds each release from git history, and runs these tests with three variables:
//! - `QUIPU_RELEASED_PROGRAMS`: the folder with its `quipu` and `quipu-node`.
//! - `QUIPU_RELEASED_SOURCE`: its source tree, after `npm ci` in `tools/clients/typescript`.
//! - `QUIPU_RELEASED_STORE_FORMAT`: the format of its stores at level 0. The default is 3.
//!
//! `tools/xtask/src/released.rs` lists the releases, and the modules that do not apply to each.

mod agent;
mod archive;
mod bft;
mod bft_upgrade;
mod busy;
mod cli;
mod clients;
mod differential;
mod hosted;
mod level_6;
mod level_8;
mod levels;
mod linked;
mod load;
mod network;
mod paxos;
mod private;
mod rollback;
mod system;
mod tunnels;
mod upgrade;

use std::path::PathBuf;
use std::process::Command;

use crate::run::network::Network;

/// Returns the canonical path of the released `quipu` or `quipu-node`.
fn program(name: &str) -> PathBuf {
    path_below("QUIPU_RELEASED_PROGRAMS", name)
}

/// Returns the canonical path of a file or folder in the released source tree.
fn source(path: &str) -> PathBuf {
    path_below("QUIPU_RELEASED_SOURCE", path)
}

fn path_below(variable: &str, relative: &str) -> PathBuf {
    let Some(folder) = std::env::var_os(variable) else {
        panic!("{variable} is not set; run this test with `cargo xtask test --full`");
    };
    let path = PathBuf::from(folder).join(relative);
    path.canonicalize().unwrap_or_else(|error| panic!("{variable}: {}: {error}", path.display()))
}

/// Returns the same command as [`Network::command`], but for the released `quipu`.
fn released_cli(network: &Network, arguments: &[&str]) -> Command {
    let template = network.command(arguments);
    let mut command = Command::new(program("quipu"));
    command.args(template.get_args()).current_dir(network.dir());
    for (name, value) in template.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    command
}
