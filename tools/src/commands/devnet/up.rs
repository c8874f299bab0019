//! `network up`: creates a development network if necessary, starts it, and prints its status once it has a leader.
//!
//! Without `--detach`, the nodes stop when this program does.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use clap::Args;
use quipu_client::protocol::OrderingEngine;
use quipu_crypto::id::Slot;
use quipu_ledger::block::{BFT_HEADER_VERSION, HEADER_VERSION};
use quipu_node::config;
use quipu_node::server::Shutdown;
use quipu_ring::MAX_PEERS_PER_MEMBER;
use tokio::signal::unix::{SignalKind, signal};

use super::engine::{self, EngineArg};
use super::paths::{Devnet, lock};
use super::process::{self, SpawnedNode};
use super::status::NetworkOverview;
use super::witnesses::{self, DevnetWitnesses};
use super::{DevnetArgs, START_WAIT, create, down, peers, roster, shards};
use crate::args::GlobalArgs;
use crate::error::{CliError, ExitKind};
use crate::output::Output;
use crate::output::progress::Progress;
use crate::output::tolerance::MIN_BFT_VOTERS;
use crate::rpc::membership::FetchedMembership;
use crate::session::{GENESIS_FILE, block_on};

/// Number of attempts to create a network, in case another program takes a port just before a node binds it.
const CREATE_ATTEMPTS: usize = 4;
/// How long to keep restarting a node whose directory is locked. A killed process takes a moment to release it.
const RESTART_WINDOW: Duration = Duration::from_secs(3);
/// Delay before each such restart.
const RESTART_DELAY: Duration = Duration::from_millis(100);
/// How often a network in the foreground checks whether a node has exited.
const EXIT_CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Maximum number of nodes in a development network.
const MAX_NODES: i64 = 16;

/// A running node whose configuration has changed, and what is new in it.
type Restart = (Slot, String);

/// Create a network in a directory, or start the existing one, and wait until it has a leader.
#[derive(Args, Debug)]
pub(crate) struct Up {
    #[command(flatten)]
    dir: DevnetArgs,
    /// Number of nodes in a new network, from 1 to 16 (default: 3, or 4 with --engine bft).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=MAX_NODES))]
    nodes: Option<u32>,
    /// Engine of all nodes (default: raft for a new network; an existing one keeps its engines). Running nodes with
    /// another engine are restarted one at a time. Only a new network, of at least 4 nodes, can choose bft, and keeps it.
    #[arg(long, value_enum)]
    engine: Option<EngineArg>,
    /// Number of archive peers, up to 16, whose ring becomes the nodes' archive (default: none for a new network; an
    /// existing one keeps its peers). Running nodes without an archive are restarted one at a time.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..=i64::from(MAX_PEERS_PER_MEMBER)))]
    archive_peers: Option<u8>,
    /// Number of witnesses, up to 16, to start with a feeder (default: none for a new network; an existing one keeps
    /// its witnesses). Their policy is written to witnesses.toml, and needs two thirds of them. Each shard has its own.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(..=16))]
    witnesses: Option<u8>,
    /// Start this many linked ledgers, from 1 to 16, each with --nodes nodes in a subdirectory, and shard their
    /// `default` namespace (default: one ledger that is not sharded).
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    shards: Option<u8>,
    /// Leave the nodes running in the background; otherwise they stop when you end this command with Ctrl-C.
    #[arg(long)]
    detach: bool,
}

impl Up {
    pub(super) fn run(&self, global: &GlobalArgs, output: Output) -> Result<(), CliError> {
        let dir = self.dir.path(global)?;
        let is_new = !dir.join(GENESIS_FILE).exists() && shards::shard_dirs(&dir).is_empty();
        if is_new && self.is_bft() && self.node_count() < MIN_BFT_VOTERS {
            let text = format!("the BFT engine needs at least {MIN_BFT_VOTERS} nodes, not {}", self.node_count());
            return Err(CliError::usage(text).hint("raise or omit --nodes"));
        }
        let mut devnets = Vec::new();
        let mut children = Vec::new();
        let mut keep = |(devnet, started): (Devnet, Vec<SpawnedNode>)| {
            devnets.push(devnet);
            children.extend(started);
        };
        let started = if self.shards.is_some() || !shards::shard_dirs(&dir).is_empty() {
            self.bring_up_shards(&dir, keep, global, output)
        } else {
            self.bring_up(&dir, None, global, output).and_then(|started| {
                let shown = super::status::show(&started.0, output);
                keep(started);
                shown
            })
        };
        if self.detach {
            return started;
        }
        let result = started.and_then(|()| {
            output.warn_at_once();
            output.note("the nodes are running; press Ctrl-C to stop them");
            block_on(wait_for_signal(children, output))
        });
        // Shards may have been added meanwhile.
        let added = shards::shard_dirs(&dir).into_iter().skip(devnets.len()).filter(|_| result.is_ok());
        devnets.extend(added.filter_map(|dir| Devnet::open(&dir).ok()));
        // So may nodes.
        let reopen = |devnet: Devnet| Devnet::open(&devnet.dir).unwrap_or(devnet);
        devnets.into_iter().try_for_each(|devnet| down(&reopen(devnet), output))?;
        if result.is_ok() {
            output.note("all nodes have stopped; their data is kept");
        }
        result
    }

    /// Creates or starts every shard in `root`, and passes each to `keep`.
    fn bring_up_shards(
        &self,
        root: &Path,
        mut keep: impl FnMut((Devnet, Vec<SpawnedNode>)),
        global: &GlobalArgs,
        output: Output,
    ) -> Result<(), CliError> {
        let existing = shards::shard_dirs(root).len();
        let is_new = !root.join(GENESIS_FILE).exists();
        let count = self.shards.map_or(existing, usize::from);
        if count < existing || !is_new && count != existing {
            let text = match existing {
                0 => format!("the network in {} is not sharded", root.display()),
                _ => format!("the network in {} has {existing} shards, not {count}", root.display()),
            };
            return Err(CliError::usage(text)
                .hint("omit --shards, or choose another directory; `quipu shard add` adds a shard"));
        }
        if is_new && self.shards.is_none() {
            let text = format!("the creation of the shards in {} was interrupted", root.display());
            return Err(CliError::usage(text).hint("repeat the command with --shards"));
        }
        if is_new {
            fs::create_dir_all(root).map_err(|error| CliError::file(root, "create", &error))?;
            shards::create_keys(root)?;
        }
        for number in 1..=count {
            keep(self.bring_up(&shards::shard_dir(root, number), Some(root), global, output)?);
        }
        if is_new {
            shards::found(root, global, output)?;
        }
        super::status::show_shards(&shards::shard_dirs(root), output)
    }

    /// Creates or starts the network in `dir`, which is a shard of `root` if that is given.
    fn bring_up(
        &self,
        dir: &Path,
        root: Option<&Path>,
        global: &GlobalArgs,
        output: Output,
    ) -> Result<(Devnet, Vec<SpawnedNode>), CliError> {
        fs::create_dir_all(dir).map_err(|error| CliError::file(dir, "create", &error))?;
        let program = process::find_node_program()?;
        let timeout = global.timeout.unwrap_or(START_WAIT);
        let mut attempts = 0_usize;
        let mut children = Vec::new();
        let mut outdated = Vec::new();
        let devnet = loop {
            attempts = attempts.saturating_add(1);
            let is_new = !dir.join(GENESIS_FILE).exists();
            if !is_new {
                stop_removed(&Devnet::open(dir)?, output)?;
                children.retain_mut(|child: &mut SpawnedNode| child.exit_error().is_none());
            }
            let (devnet, started, reconfigured) = self.start(dir, root, &program)?;
            children.extend(started);
            outdated.extend(reconfigured);
            let spinner = Progress::spinner(output, "starting");
            let failure = match poll(&devnet, timeout, &program, &mut children, !is_new, NetworkOverview::has_leader) {
                Ok(None) => break devnet,
                Ok(Some(changed)) => {
                    roster::record(&devnet, &changed)?;
                    continue;
                }
                Err(failure) => failure,
            };
            drop(spinner);
            if !self.detach || is_new {
                down(&devnet, output)?;
            }
            let is_port_taken = failure.message.contains("in use");
            if !(is_new && is_port_taken && attempts < CREATE_ATTEMPTS) {
                return Err(failure);
            }
            children.clear();
            create::remove_unstarted(&devnet.dir, self.node_count())?;
        };
        let mut complete = || {
            children.extend(start_peers(&devnet, &program, global, timeout, output)?);
            if let Some(engine) = self.engine.filter(|_| !self.is_bft()) {
                outdated.extend(with_other_engine(&devnet, engine.into())?);
            }
            restart(&devnet, &outdated, &program, timeout, global, output)?;
            if let Some(count) = self.witnesses {
                witnesses::configure(&devnet, count)?;
            }
            for daemon in DevnetWitnesses::open(&devnet.dir).all() {
                // The ledger does not depend on its witnesses, nor they on each other.
                match daemon.start_witness(&devnet, timeout) {
                    Ok(child) => children.extend(child),
                    Err(error) => output.warn(&error.message),
                }
            }
            Ok(())
        };
        let completed: Result<(), CliError> = complete();
        if completed.is_err() && !self.detach {
            down(&devnet, output)?;
        }
        completed?;
        Ok((devnet, children))
    }

    fn node_count(&self) -> u32 {
        self.nodes.unwrap_or(if self.is_bft() { MIN_BFT_VOTERS } else { 3 })
    }

    fn is_bft(&self) -> bool {
        self.engine == Some(EngineArg::Bft)
    }

    /// Creates the network if it does not exist, and starts the nodes that are not running. Also returns the running
    /// nodes that have just been given an archive.
    fn start(
        &self,
        dir: &Path,
        root: Option<&Path>,
        program: &Path,
    ) -> Result<(Devnet, Vec<SpawnedNode>, Vec<Restart>), CliError> {
        let _lock = lock(dir)?;
        let genesis = dir.join(GENESIS_FILE);
        let ports = if genesis.exists() {
            Vec::new()
        } else {
            let format = if self.is_bft() { BFT_HEADER_VERSION } else { HEADER_VERSION };
            create::create(dir, root, self.node_count(), format, program)?
        };
        let mut devnet = Devnet::open(dir)?;
        let existing = devnet.nodes.len();
        let founders = devnet.genesis.membership().nodes.len();
        if let Some(requested) = self.nodes.filter(|requested| ![existing, founders].contains(&(*requested as usize))) {
            let text = format!("the network in {} has {existing} nodes, not {requested}", dir.display());
            return Err(CliError::usage(text).hint("omit --nodes, or choose another directory"));
        }
        self.witnesses.map_or(Ok(()), |count| witnesses::check_count(&devnet, count))?;
        if let Some(engine) = self.engine {
            engine::configure(&devnet, engine.into())?;
        }
        let configured = self.archive_peers.map(|count| peers::configure(&mut devnet, count));
        let configured = configured.transpose()?.unwrap_or_default();
        drop(ports);
        let mut children = Vec::new();
        let mut outdated = Vec::new();
        for node in devnet.nodes.iter().filter(|node| !node.is_run_by_hand()) {
            if node.process()?.is_none() {
                children.push(node.start(program)?);
            } else if configured.iter().any(|other| other.slot == node.slot) {
                outdated.push((node.slot, "an archive".to_owned()));
            }
        }
        Ok((devnet, children, outdated))
    }
}

/// Creates or starts the shard in `dir`, and leaves it running. It gets the engine of the shard in `model`, and as many
/// nodes, archive peers and witnesses.
pub(crate) fn start_shard(
    root: &Path,
    dir: &Path,
    model: &Path,
    global: &GlobalArgs,
    output: Output,
) -> Result<(), CliError> {
    let model = Devnet::open(model)?;
    let mut configs = model.nodes.iter().filter_map(|node| config::read_all(&node.dir).ok());
    let has_paxos = configs.any(|(_, extra)| extra.engine != config::ExtraSections::default().engine);
    let up = Up {
        dir: DevnetArgs { dir: None },
        nodes: u32::try_from(model.nodes.len()).ok(),
        engine: if model.genesis.is_bft() { Some(EngineArg::Bft) } else { has_paxos.then_some(EngineArg::Paxos) },
        archive_peers: u8::try_from(model.peers.len()).ok().filter(|count| *count > 0),
        witnesses: u8::try_from(DevnetWitnesses::open(&model.dir).witnesses.len()).ok(),
        shards: None,
        detach: true,
    };
    up.bring_up(dir, Some(root), global, output).map(drop)
}

/// Stops the nodes that the network has removed. A replacement may need the address of one.
fn stop_removed(devnet: &Devnet, output: Output) -> Result<(), CliError> {
    for node in devnet.running_unlisted() {
        output.note(format_args!("stopping the removed node in {}", node.dir.display()));
        match super::stop(devnet, &node.files(), false) {
            Err(failure) if failure.code == "not_running" => {}
            stopped => stopped?,
        }
    }
    Ok(())
}

/// Starts the archive peers that are not running, and waits for their ring.
fn start_peers(
    devnet: &Devnet,
    program: &Path,
    global: &GlobalArgs,
    timeout: Duration,
    output: Output,
) -> Result<Vec<SpawnedNode>, CliError> {
    let lock = devnet.lock()?;
    let mut children = Vec::new();
    for peer in &devnet.peers {
        if peer.files().process()?.is_none() {
            children.push(peers::start(devnet, peer, program)?);
        }
    }
    drop(lock);
    peers::wait_for_ring(devnet, &mut children, global, timeout, output)?;
    Ok(children)
}

/// The nodes that do not run `engine`.
fn with_other_engine(devnet: &Devnet, engine: OrderingEngine) -> Result<Vec<Restart>, CliError> {
    let session = devnet.session()?;
    let mut overview = NetworkOverview::from_devnet(devnet)?;
    session.run(overview.query_nodes(&session.client, None))?;
    let running = overview.connectivity();
    let slots = devnet.nodes.iter().map(|node| node.slot);
    let others = slots.filter(|slot| running.engine(*slot) != Some(engine));
    Ok(others.map(|slot| (slot, engine.to_string())).collect())
}

/// Restarts the `outdated` nodes one at a time, and waits for a leader after each.
fn restart(
    devnet: &Devnet,
    outdated: &[Restart],
    program: &Path,
    timeout: Duration,
    global: &GlobalArgs,
    output: Output,
) -> Result<(), CliError> {
    for node in &devnet.nodes {
        let changes = outdated.iter().filter(|(slot, _)| *slot == node.slot);
        let changes = Vec::from_iter(changes.map(|(_, change)| change.as_str()));
        if changes.is_empty() || node.is_run_by_hand() {
            continue;
        }
        output.note(format_args!("restarting {} with {}", node.name, changes.join(" and ")));
        super::stop(devnet, &node.files(), false)?;
        super::start(devnet, node, global)?;
        poll(devnet, timeout, program, &mut [], false, NetworkOverview::has_leader)?;
    }
    Ok(())
}

/// Polls the nodes until `condition` is true. Fails if a child exits or `timeout` elapses. With `follows_changes`, it
/// returns a membership as soon as a node reports one with other nodes.
pub(super) fn poll(
    devnet: &Devnet,
    timeout: Duration,
    program: &Path,
    children: &mut [SpawnedNode],
    follows_changes: bool,
    mut condition: impl FnMut(&NetworkOverview) -> bool,
) -> Result<Option<FetchedMembership>, CliError> {
    let session = devnet.session()?;
    let started = Instant::now();
    session.run(async {
        loop {
            for child in children.iter_mut() {
                let Some(error) = child.exit_error() else { continue };
                if follows_changes && child.found_itself_removed() {
                    continue;
                }
                if started.elapsed() > RESTART_WINDOW || !child.found_directory_in_use() {
                    return Err(error);
                }
                tokio::time::sleep(RESTART_DELAY).await;
                let _lock = devnet.lock()?;
                let node = devnet.node(&child.name)?;
                if node.process()?.is_some() {
                    // Another program has started it meanwhile.
                    return Err(error);
                }
                *child = node.start(program)?;
            }
            let mut overview = NetworkOverview::from_devnet(devnet)?;
            overview.add_remote(&devnet.current.membership.nodes);
            overview.query_nodes(&session.client, None).await?;
            if let Some((executed, slot)) = overview.most_advanced().filter(|_| follows_changes)
                && let Some(changed) = roster::fetch_changed(devnet, &session.client, executed, slot).await
            {
                return Ok(Some(changed));
            }
            if condition(&overview) {
                return Ok(None);
            }
            if started.elapsed() > timeout {
                let text = format!("the network in {} is not ready after {timeout:?}", devnet.dir.display());
                return Err(CliError::new(ExitKind::Unavailable, "not_ready", text).hint(
                    "a quorum of the nodes must be running and have free disk space; see `quipu doctor` and \
                           each node's node.log, or increase --timeout",
                ));
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    })
}

/// Waits for SIGINT, SIGTERM or SIGHUP, and reports nodes that exit in the meantime.
async fn wait_for_signal(mut children: Vec<SpawnedNode>, output: Output) -> Result<(), CliError> {
    let shutdown = Shutdown::listen()?;
    let mut hangup = signal(SignalKind::hangup())?;
    let report_exits = async {
        while tokio::time::timeout(EXIT_CHECK_INTERVAL, hangup.recv()).await.is_err() {
            let report = |error: &CliError| output.warn(&error.message);
            children.retain_mut(|child| child.exit_error().inspect(report).is_none());
        }
    };
    shutdown.run_until(report_exits).await;
    Ok(())
}
