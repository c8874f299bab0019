//! The archive peers of a development network. They all run with its `client.key`, each with an index of its own.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use quipu_archive::Location;
use quipu_node::config::{self, CONFIG_FILE};

use super::companion::Companion;
use super::paths::{Devnet, DevnetNode};
use super::process::SpawnedNode;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::session::archive::RingAccess;
use crate::session::{CLIENT_KEY_FILE, GENESIS_FILE};

/// Small segments and short periods, so that a short chain is soon spread over the peers.
const PEER_OPTIONS: [&str; 6] = ["--segment-blocks", "64", "--interval-ms", "250", "--max-size", "10GiB"];
const ARCHIVE_INTERVAL_SECONDS: u32 = 2;

/// The peers `peer1`, `peer2` and so on in a network's directory.
pub(super) fn all_in(network: &Path) -> Vec<Companion> {
    let open = |index| Companion::open(network, &name(index));
    (0..quipu_ring::MAX_PEERS_PER_MEMBER).map_while(open).collect()
}

fn name(index: u8) -> String {
    format!("peer{}", index.saturating_add(1))
}

/// Starts a peer. The process outlives this program.
pub(super) fn start(devnet: &Devnet, peer: &Companion, program: &Path) -> Result<SpawnedNode, CliError> {
    let earlier = Vec::from_iter(devnet.peers.iter().take_while(|other| other.name != peer.name));
    let mut command = Command::new(program);
    command.arg("archive-peer").args(PEER_OPTIONS);
    command.arg("--dir").arg(&peer.dir);
    command.arg("--genesis").arg(devnet.dir.join(GENESIS_FILE));
    command.arg("--key").arg(devnet.dir.join(CLIENT_KEY_FILE));
    command.args(["--index", &earlier.len().to_string()]);
    for option in ["--address", "--listen", "--operations"] {
        command.args([option, &peer.address]);
    }
    for other in earlier {
        command.args(["--join", &other.address]);
    }
    SpawnedNode::spawn(&mut command, &peer.files())
}

/// The place of the archive that `peers` hold.
fn place(peers: &[Companion]) -> String {
    let peers = peers.iter().map(|peer| peer.address.clone()).collect();
    Location::Ring { peers }.to_string()
}

/// The line of a network's status about its peers. It is empty if there are none.
pub(super) fn status_line(peers: &[Companion]) -> String {
    if peers.is_empty() {
        return String::new();
    }
    let running = peers.iter().filter(|peer| peer.pid.is_some()).count();
    format!("\narchive {}; {running} of {} peers running", place(peers), peers.len())
}

/// Adds peers until there are `count`, and makes their ring the archive of each node that has none. Returns those
/// nodes.
pub(super) fn configure(devnet: &mut Devnet, count: u8) -> Result<Vec<DevnetNode>, CliError> {
    let existing = u8::try_from(devnet.peers.len()).unwrap_or(u8::MAX);
    if count < existing {
        let text = format!("the network in {} has {existing} archive peers, not {count}", devnet.dir.display());
        return Err(CliError::usage(text).hint("omit --archive-peers, or stop one with `quipu network stop`"));
    }
    let mut unconfigured = Vec::new();
    for node in devnet.nodes.iter().filter(|_| count > 0) {
        let (_, extra) = config::read_all(&node.dir).map_err(|error| CliError::general("config", error))?;
        match extra.archive.map(|archive| archive.place) {
            None => unconfigured.push(node.clone()),
            Some(place) if matches!(Location::parse(&place), Ok(Location::Ring { .. })) => {}
            Some(place) => {
                return Err(CliError::usage(format!("{} already archives to {place}", node.name))
                    .hint("remove the [archive] section from its node.toml, or omit --archive-peers"));
            }
        }
    }
    let ports = (existing..count).map(|index| Companion::create(&devnet.dir, &name(index)));
    let _reserved = ports.collect::<Result<Vec<_>, _>>()?;
    devnet.peers = all_in(&devnet.dir);
    let place = place(&devnet.peers);
    for node in &unconfigured {
        let path = node.dir.join(CONFIG_FILE);
        let old = fs::read_to_string(&path).map_err(|error| CliError::file(&path, "read", &error))?;
        let new = format!("{old}\n[archive]\nplace = \"{place}\"\ninterval_seconds = {ARCHIVE_INTERVAL_SECONDS}\n");
        node.replace_config(&new)?;
    }
    Ok(unconfigured)
}

/// Waits until all running peers are on one ring. Fails if one of `children` exits.
pub(super) fn wait_for_ring(
    devnet: &Devnet,
    children: &mut [SpawnedNode],
    global: &GlobalArgs,
    timeout: Duration,
    output: Output,
) -> Result<(), CliError> {
    if children.is_empty() {
        return Ok(());
    }
    let mut running = Vec::new();
    for peer in &devnet.peers {
        running.extend(peer.files().process()?.map(|_| peer.address.clone()));
    }
    let access = RingAccess {
        genesis: Some(&devnet.dir.join(GENESIS_FILE)),
        identity: &IdentityArgs { key: None },
        global,
        output,
    };
    let ring = access.connect(running.clone(), |_| {})?;
    let started = Instant::now();
    loop {
        children.iter_mut().find_map(SpawnedNode::exit_error).map_or(Ok(()), Err)?;
        let on_ring = ring.peers().unwrap_or_default();
        if running.iter().all(|address| on_ring.iter().any(|peer| peer.address() == address)) {
            return Ok(());
        }
        if started.elapsed() > timeout {
            let text = format!("the archive peers have not formed a ring after {timeout:?}");
            return Err(CliError::new(ExitKind::Unavailable, "not_ready", text)
                .hint("see each peer's peer.log, or increase --timeout"));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}
