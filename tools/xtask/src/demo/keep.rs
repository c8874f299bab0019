//! `cargo xtask demo --keep`: starts the demo's network again, and says how to use and stop it.

use anyhow::Context as _;

use super::payments::ASSET;
use super::runner::Runner;
use super::{KEY, nodes, text};

/// The instructions that are printed for the user.
pub(super) struct Instructions {
    /// The address of the explorer.
    pub(super) explorer: String,
    /// Shell lines that set the environment, then commands to try.
    pub(super) commands: Vec<String>,
    /// The shell line that stops the network.
    pub(super) stop: String,
}

/// Starts the network and leaves it running.
pub(super) fn restart(runner: &Runner) -> anyhow::Result<Instructions> {
    runner.heading("The network starts again, and keeps running");
    runner.show(&["network", "up", "--dir", runner.network(), "--detach"])?;
    let status = runner.json(&["network", "status"])?;
    let explorer = nodes(&status).find_map(|node| text(node, "/http").ok());
    let mut commands = runner.exports();
    commands.extend([
        "quipu tx put greeting hello".to_owned(),
        "quipu get greeting --proof".to_owned(),
        format!("quipu history {KEY}"),
        format!("quipu asset list --accounts {ASSET}"),
    ]);
    Ok(Instructions {
        explorer: explorer.context("no node serves the explorer")?,
        commands,
        stop: "quipu network down".to_owned(),
    })
}

impl Instructions {
    pub(super) fn print(&self) {
        println!("\nThe network is running. Its explorer is at {}\n\nTry:\n", self.explorer);
        self.commands.iter().for_each(|command| println!("    {command}"));
        println!("\nTo stop it (its folder stays):\n\n    {}", self.stop);
    }
}
