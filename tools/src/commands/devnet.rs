//! `network`: development networks of `quipu-node` processes on this machine.
//!
//! Keys and genesis are created with the same steps as in the genesis ceremony. A process is signalled only after
//! verifying that it is the one that was started. These subcommands never delete the data of a network that has run.

mod companion;
mod create;
mod engine;
mod paths;
mod peers;
mod ports;
mod process;
mod roster;
pub(crate) mod shards;
mod status;
mod up;
mod witnesses;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use companion::Companion;
use paths::{Devnet, DevnetNode};
use process::DaemonFiles;
use witnesses::DevnetWitnesses;

pub(crate) use self::roster::follow_change;
pub(crate) use self::up::start_shard;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::commands::governance::upgrade::Upgrade;
use crate::error::{CliError, ExitKind};
use crate::output::Output;

/// How long a node may take to stop before `down` kills it or `stop` reports an error.
const STOP_WAIT: Duration = Duration::from_secs(15);
/// Default timeout for a node to respond, or for a network to elect a leader.
const START_WAIT: Duration = Duration::from_secs(60);

/// Run development networks of real nodes on this machine.
#[derive(Debug, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Create or restart a development network, and wait until it has a leader.
    ///
    /// If the directory has no network yet, creates a genesis, a directory per node, and the keys client.key and
    /// administrator.key. Then starts the nodes that are not running and prints their status. Runs until Ctrl-C unless
    /// --detach is given. Needs the quipu-node program: at QUIPU_NODE_BIN, next to quipu, or on the PATH.
    Up(up::Up),
    /// Show the status of each node.
    ///
    /// Prints each node's role, engine, term, addresses, and its stored, executed and certified heights. Then prints
    /// the address of an explorer (proxies are not known), which links between nodes are cut, the protocol level
    /// of the chain and the highest level of each node.
    /// Also works for any other network: pass its genesis file with --network and a member's key with --key.
    Status(Status),
    /// Raise the chain's protocol level to the highest that this program knows.
    ///
    /// Works for any network. Every node must be running a program that implements the level; `quipu network status`
    /// shows which do. An upgrade cannot be rolled back. Needs the administrators' approval, and a member's key to send
    /// it. `quipu namespace add --policy` and `quipu rules set` include the upgrade that they need. Update every `quipu
    /// relay` too.
    Upgrade(Upgrade),
    /// Stop one node of a development network.
    ///
    /// Waits for the process to exit, then prints the network's status. The node's data is kept.
    Stop(Stop),
    /// Start a stopped node of a development network.
    ///
    /// Waits until the node responds and, if there is a leader, has caught up. Then prints the network's status.
    Start(Start),
    /// Stop all nodes, archive peers and witnesses of a development network.
    ///
    /// A node that has not stopped after 15 seconds is killed. The data is kept, and `quipu network up` starts the
    /// nodes again.
    Down(DevnetArgs),
}

/// Selects a development network.
#[derive(Args, Clone, Debug)]
pub(crate) struct DevnetArgs {
    /// The network's directory (default: --network or QUIPU_NETWORK).
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct Status {
    #[command(flatten)]
    dir: DevnetArgs,
    #[command(flatten)]
    identity: IdentityArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Stop {
    /// The name of the node or another process, like node1, peer1, witness1 or feeder.
    node: String,
    /// Kill the node with SIGKILL instead of shutting it down gracefully.
    #[arg(long)]
    kill: bool,
    #[command(flatten)]
    dir: DevnetArgs,
}

#[derive(Args, Debug)]
pub(crate) struct Start {
    /// The name of the node or another process, like node1, peer1, witness1 or feeder.
    node: String,
    #[command(flatten)]
    dir: DevnetArgs,
}

impl NetworkCommand {
    pub(crate) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        match self {
            // A development network is managed with its own keys.
            Self::Up(up) => up.run(&global.without_connect_key(), output),
            Self::Status(args) => {
                let global = args.dir.apply_to(global);
                match global.network.as_deref().map(shards::shard_dirs) {
                    Some(dirs) if !dirs.is_empty() => status::show_shards(&dirs, output),
                    _ => status::run(&global, &args.identity, output),
                }
            }
            Self::Upgrade(upgrade) => upgrade.run(global, output),
            Self::Stop(args) => {
                let devnet = args.dir.open_devnet(global)?;
                if let Some(companion) = companions(&devnet).find(|it| it.name == args.node) {
                    stop(&devnet, &companion.files(), args.kill)?;
                } else {
                    stop(&devnet, &devnet.node_to_stop(&args.node)?.files(), args.kill)?;
                    restart_feeder(&devnet)?;
                }
                status::show_after_stop(&devnet, output)
            }
            Self::Start(args) => {
                let devnet = args.dir.open_devnet(global)?;
                match companions(&devnet).find(|it| it.name == args.node) {
                    Some(peer) if devnet.peers.iter().any(|it| it.name == peer.name) => {
                        start_peer(&devnet, &peer, &global.without_connect_key(), output)?;
                    }
                    Some(daemon) => {
                        require_stopped(&daemon.files())?;
                        daemon.start_witness(&devnet, global.timeout.unwrap_or(START_WAIT))?;
                    }
                    None => start(&devnet, devnet.node(&args.node)?, global)?,
                }
                status::show(&devnet, output)
            }
            Self::Down(args) => {
                let dirs = shards::shard_dirs(&args.path(global)?);
                if !dirs.is_empty() {
                    dirs.iter().try_for_each(|dir| down(&Devnet::open(dir)?, output))?;
                    return status::show_shards(&dirs, output);
                }
                let devnet = args.open_devnet(global)?;
                down(&devnet, output)?;
                status::show_after_stop(&devnet, output)
            }
        }
    }
}

impl DevnetArgs {
    /// Returns the global options with `--dir`, if given, as the network.
    fn apply_to(&self, global: &GlobalArgs) -> GlobalArgs {
        GlobalArgs { network: self.dir.clone().or_else(|| global.network.clone()), ..global.clone() }
    }

    fn path(&self, global: &GlobalArgs) -> Result<PathBuf, CliError> {
        self.apply_to(global).network.ok_or_else(|| {
            CliError::usage("no network directory was given").hint("give --dir, --network or QUIPU_NETWORK")
        })
    }

    fn open_devnet(&self, global: &GlobalArgs) -> Result<Devnet, CliError> {
        let dir = self.path(global)?;
        if let Some(first) = shards::shard_dirs(&dir).first() {
            return Err(CliError::usage(format!("{} has several ledgers, one for each shard", dir.display()))
                .hint(format!("name the node's shard, such as --dir {}", first.display())));
        }
        Devnet::open(&dir)
    }
}

/// The archive peers, the witnesses and the feeder.
fn companions(devnet: &Devnet) -> impl Iterator<Item = Companion> {
    let DevnetWitnesses { witnesses, feeder } = DevnetWitnesses::open(&devnet.dir);
    peers::all_in(&devnet.dir).into_iter().chain(witnesses).chain(feeder)
}

/// Stops one node or companion, and waits for its process to exit.
fn stop(devnet: &Devnet, node: &DaemonFiles, kill: bool) -> Result<(), CliError> {
    let _lock = devnet.lock()?;
    let Some(process) = node.process()? else {
        let text = format!("{} is not running", node.name);
        return Err(CliError::general("not_running", text).hint("`quipu network status` shows which nodes are running"));
    };
    process.signal(kill)?;
    if process.wait_for_exit(STOP_WAIT) {
        return Ok(());
    }
    let text = format!("{} (process {}) has not stopped after {STOP_WAIT:?}", node.name, process.pid());
    Err(CliError::new(ExitKind::Unavailable, "still_running", text)
        .hint(format!("see {}, or add --kill", node.log.display())))
}

/// Starts one node and waits until it responds. If there is a leader, also waits until the node has executed everything
/// that was committed when it first responded.
fn start(devnet: &Devnet, node: &DevnetNode, global: &GlobalArgs) -> Result<(), CliError> {
    let lock = devnet.lock()?;
    require_stopped(&node.files())?;
    let program = process::find_node_program()?;
    let child = node.start(&program)?;
    drop(lock);
    let timeout = global.timeout.unwrap_or(START_WAIT);
    let mut target_height = None;
    let is_ready = |overview: &status::NetworkOverview| {
        overview.is_responding(node.slot) && overview.has_caught_up(node.slot, &mut target_height)
    };
    up::poll(devnet, timeout, &program, &mut [child], false, is_ready).map(drop)
}

/// Starts one archive peer, and waits until it is on the ring.
fn start_peer(devnet: &Devnet, peer: &Companion, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
    let lock = devnet.lock()?;
    require_stopped(&peer.files())?;
    let child = peers::start(devnet, peer, &process::find_node_program()?)?;
    drop(lock);
    let timeout = global.timeout.unwrap_or(START_WAIT);
    peers::wait_for_ring(devnet, &mut [child], global, timeout, output)
}

/// Restarts the feeder if it runs, so that it chooses a node again. A feeder does not fail over by itself.
fn restart_feeder(devnet: &Devnet) -> Result<(), CliError> {
    if let Some(feeder) = DevnetWitnesses::open(&devnet.dir).feeder.filter(|feeder| feeder.pid.is_some()) {
        stop(devnet, &feeder.files(), false)?;
        feeder.start_witness(devnet, START_WAIT)?;
    }
    Ok(())
}

fn require_stopped(daemon: &DaemonFiles) -> Result<(), CliError> {
    daemon.process()?.map_or(Ok(()), |process| {
        let text = format!("{} is already running as process {}", daemon.name, process.pid());
        Err(CliError::general("running", text).hint("`quipu network status` shows which nodes are running"))
    })
}

/// Stops all processes concurrently, and kills those that do not stop in time.
fn down(devnet: &Devnet, output: Output) -> Result<(), CliError> {
    let _lock = devnet.lock()?;
    let mut running = Vec::new();
    let nodes = devnet.nodes.iter().chain(&devnet.unlisted).map(DevnetNode::files);
    for node in nodes.chain(companions(devnet).map(|companion| companion.files())) {
        if let Some(process) = node.process()? {
            process.signal(false)?;
            running.push((node, process));
        }
    }
    for (node, process) in running {
        if process.wait_for_exit(STOP_WAIT) {
            continue;
        }
        output.warn(format_args!("{} has not stopped after {STOP_WAIT:?}; killing it", node.name));
        process.signal(true)?;
        if !process.wait_for_exit(STOP_WAIT) {
            let text = format!("{} (process {}) is still running after SIGKILL", node.name, process.pid());
            return Err(CliError::general("still_running", text)
                .hint("check the state of the process with `ps`, and the kernel log"));
        }
    }
    Ok(())
}
