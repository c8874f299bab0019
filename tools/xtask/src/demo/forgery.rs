//! The demo's forgery: all operators replace the last transaction, and only the witnesses expose it.
//!
//! It needs no special program: every node goes back to an earlier copy of its directory, so none remembers what it has
//! signed. The witnesses then refuse that network for ever, so this step has a network of its own.

use super::payments::words;
use super::runner::Runner;
use super::{NODES, VERIFICATION_FAILED, text};

/// The exit code of `quipu` if too few witnesses have reached a block.
const UNAVAILABLE: i32 = 5;

pub(super) fn run(runner: &Runner) -> anyhow::Result<()> {
    runner.heading("All operators together rewrite the last transaction, and outside witnesses refuse the forgery");
    let runner = runner.with_network("witnessed");
    let [genesis, policy, honest, forged] =
        ["genesis.toml", "witnesses.toml", "alice.receipt", "mallory.receipt"].map(|name| runner.in_network(name));
    println!("(a new network of three nodes and four witnesses; each operator keeps a copy of its node)");
    runner.exports().iter().for_each(|line| println!("$ {line}"));
    runner.json(&words("network up --nodes 3 --witnesses 4 --detach"))?;
    while_stopped(&runner, |node, copy| runner.shell(&["cp", "-a", node, copy]))?;
    let id = register(&runner, "alice")?;
    runner.show(&["receipt", "get", &id, "--witnesses", &policy, "--out", &honest])?;

    println!("(all operators stop, go back to their copies, and start again)");
    while_stopped(&runner, |node, copy| {
        std::fs::remove_dir_all(node)?;
        Ok(std::fs::rename(copy, node)?)
    })?;
    let id = register(&runner, "mallory")?;
    runner.json(&["receipt", "get", &id, "--out", &forged])?;
    let verify = ["receipt", "verify", &forged, "--genesis", &genesis];
    runner.show(&verify)?;

    println!(
        "(that plain receipt verifies, but the witnesses do not cosign it, and their earlier signatures do not fit)"
    );
    // One more election makes the forged chain longer than the witnesses' own, and they then answer "behind".
    runner.show_failing_either(
        &["receipt", "get", &id, "--witnesses", &policy, "--out", &format!("{forged}.2")],
        VERIFICATION_FAILED,
        UNAVAILABLE,
    )?;
    let witnessed = ["--witnesses", &policy, "--cosignatures", &format!("{honest}.cosignatures")];
    runner.show_failing(&[&verify[..], &witnessed].concat(), VERIFICATION_FAILED)?;
    runner.json(&["receipt", "verify", &honest, "--genesis", &genesis, "--witnesses", &policy])?;
    runner.json(&words("network down")).map(drop)
}

/// Stops the network, calls `action` with the paths of each node's directory and of its copy, and starts it again.
fn while_stopped(runner: &Runner, action: impl Fn(&str, &str) -> anyhow::Result<()>) -> anyhow::Result<()> {
    runner.json(&words("network down"))?;
    for node in NODES {
        action(&runner.in_network(node), &runner.in_network(&format!("copy-of-{node}")))?;
    }
    runner.json(&words("network up --detach")).map(drop)
}

/// Registers the first owner of a parcel, which one history allows only once. Returns the transaction's id.
fn register(runner: &Runner, owner: &str) -> anyhow::Result<String> {
    runner.show(&["tx", "put", "parcel-17", owner, "--if-absent"])?;
    text(&runner.json(&["history", "parcel-17"])?, "/entries/0/id")
}
