//! Local `quipu-node` processes, each in a folder named after the node.

use std::fs;
use std::path::Path;
use std::process::Command;

use quipu_testkit::Process;

use super::{CommandOutput, node_program, said};

/// Builds a `quipu-node` command that runs in `dir`.
pub(crate) fn node_command(dir: &Path, words: &[&str]) -> Command {
    let mut command = Command::new(node_program());
    command.args(words).current_dir(dir);
    command
}

/// Runs `quipu-node` with `words`, in `dir`.
pub(crate) fn daemon(dir: &Path, words: &[&str]) -> CommandOutput {
    said(&mut node_command(dir, words))
}

/// [`quipu_testkit::reserve_address`] as an argument of a command.
pub(crate) fn free_address() -> String {
    quipu_testkit::reserve_address().to_string()
}

/// Creates the folder of a node in `dir`.
pub(crate) fn init(dir: &Path, name: &str) {
    let address = free_address();
    let operations = free_address();
    let line = format!("init --dir {name} --name {name} --address {address} --operations {operations}");
    daemon(dir, &super::words(&line)).expect(0);
}

/// Starts the node in the folder `name` of `dir`, for the network whose genesis is in `dir`.
pub(crate) fn start(dir: &Path, name: &str) -> Process {
    start_with(node_command(dir, &[]), dir, name)
}

/// Like [`start`], with another build of `quipu-node` or with further environment variables.
pub(crate) fn start_with(program: Command, dir: &Path, name: &str) -> Process {
    fs::copy(dir.join("genesis.toml"), dir.join(name).join("genesis.toml")).unwrap();
    Process::node(program, &dir.join(name))
}
