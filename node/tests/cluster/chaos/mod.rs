//! Fault-injection cluster: real nodes, each in its own network namespace.
//!
//! The nodes' datagrams pass through a [`switch::Switch`] in this process. If namespaces are not permitted (or
//! `QUIPU_LAB_LOOPBACK` is set), the nodes share the loopback interface, with the same faults. Without libfaketime,
//! clock faults are omitted and the test counts as skipped. `nemesis` schedules the faults, and `load` runs the
//! clients.

pub(crate) mod load;
pub(crate) mod loopback;
mod members;
pub(crate) mod nemesis;
pub(crate) mod netns;
mod reachability;
pub(crate) mod switch;
pub(crate) mod topology;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use loopback::Loopback;
use netns::Spaces;
use quipu_client::protocol::{NodeStatus, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings};
use quipu_consensus::engine::EngineKind;
use quipu_node::config::ConfigFile;
use quipu_testkit::{first_seed, number, reserve_address, wait_for};
use switch::{Ground, Switch};
use tokio::runtime::Runtime;

use crate::processes::{Processes, converged, faketime};

/// The number of client sites that can be partitioned.
pub(crate) const CLIENT_SITES: usize = 2;

/// The seed of the fault schedule and of the load.
pub(crate) fn seed() -> u64 {
    let seed = number("QUIPU_CHAOS_SEED", first_seed());
    println!("QUIPU_CHAOS_SEED={seed} {}={}", quipu_testkit::DEPTH, quipu_testkit::by_tier("quick", "full"));
    seed
}

/// The cluster under test. Dropped in this order: clients, nodes, switch, namespaces.
pub(crate) struct Lab {
    /// A runtime in the namespace of each client site; the last one is never cut off.
    runtimes: Vec<Runtime>,
    pub(crate) processes: Processes,
    pub(crate) switch: Switch,
    pub(crate) clocks: Option<Clocks>,
    pub(crate) paused: Vec<bool>,
    ground: Ground,
    /// Where each node serves its metrics, at its own site.
    admin_addresses: Vec<SocketAddr>,
}

/// Files that tell libfaketime in each node what to add to the wall clock.
pub(crate) struct Clocks {
    files: Vec<PathBuf>,
    _folder: tempfile::TempDir,
}

impl Clocks {
    /// `None` if libfaketime is not installed.
    fn find(nodes: usize) -> Option<Self> {
        faketime::environment()?;
        let folder = tempfile::tempdir().unwrap();
        let clocks = Self {
            files: (1..=nodes).map(|node| folder.path().join(format!("clock{node}"))).collect(),
            _folder: folder,
        };
        (0..nodes).for_each(|node| clocks.set(node, 0));
        Some(clocks)
    }

    /// From within a second on, the node's wall clock is so far ahead of ours.
    pub(crate) fn set(&self, node: usize, ahead_ms: i64) {
        let sign = if ahead_ms < 0 { '-' } else { '+' };
        let text = format!("{sign}{}.{:03}\n", ahead_ms.abs() / 1000, ahead_ms.abs() % 1000);
        let draft = self.files[node].with_extension("new");
        std::fs::write(&draft, text).unwrap();
        std::fs::rename(&draft, &self.files[node]).unwrap();
    }
}

impl Lab {
    /// Starts nodes with the default engine.
    pub(crate) fn start(nodes: usize, seed: u64) -> Self {
        let mut lab = Self::make(nodes, seed, true);
        (0..nodes).for_each(|node| lab.launch(node));
        lab
    }

    /// Starts one node for each entry of `engines`. Clock faults need `has_clocks`.
    pub(crate) fn start_with(engines: &[EngineKind], seed: u64, has_clocks: bool) -> Self {
        let mut lab = Self::make(engines.len(), seed, has_clocks);
        if engines.contains(&EngineKind::Bft) {
            lab.processes.found_with_bft();
        }
        for (node, engine) in engines.iter().enumerate() {
            lab.processes.set_engine(node, *engine);
            lab.launch(node);
        }
        for (node, engine) in engines.iter().enumerate() {
            lab.wait_for_engine(node, *engine);
        }
        lab
    }

    fn make(nodes: usize, seed: u64, has_clocks: bool) -> Self {
        let sites = nodes + CLIENT_SITES + 1;
        let ground = ground(nodes, sites);
        let clocks = has_clocks.then(|| Clocks::find(nodes)).flatten();
        if has_clocks && clocks.is_none() {
            quipu_testkit::skip("libfaketime is not installed, so no clock is set wrong");
        }
        let switch = Switch::start(ground.clone(), nodes, seed);
        let homes = (0..nodes).map(|node| match &ground {
            Ground::Spaces(_) => (switch::address(node).into(), switch::address(node).into()),
            Ground::Loopback(loopback) => (loopback.own(node), loopback.public(node)),
        });
        let homes = homes.collect();
        let files = clocks.as_ref().map(|clocks: &Clocks| clocks.files.clone());
        let below = ground.clone();
        let command = move |node: usize| {
            let mut words: Vec<String> = match &below {
                Ground::Spaces(spaces) => ["ip", "netns", "exec", spaces.name(node)].map(str::to_owned).into(),
                Ground::Loopback(_) => Vec::new(),
            };
            if let Some(files) = &files {
                let own_mounts = matches!(below, Ground::Spaces(_));
                words.extend(wrong_clock(&files[node], own_mounts));
            }
            words.push(quipu_testkit::node_program().to_owned());
            let mut command = Command::new(&words[0]);
            command.args(&words[1..]);
            command
        };
        let admin_addresses = RefCell::new(Vec::new());
        let serve_metrics = |config: &mut ConfigFile| {
            config.operations.listen = Some(reserve_address());
            admin_addresses.borrow_mut().extend(config.operations.listen);
        };
        let processes = Processes::make_at(homes, Box::new(command), serve_metrics);
        for (node, cores) in (0..nodes).zip([16, 2].into_iter().cycle()) {
            processes.set(node, "cores", cores.into());
        }
        let runtimes = (nodes..sites).map(|site| runtime(ground.clone(), site)).collect();
        Self {
            runtimes,
            paused: vec![false; processes.count()],
            processes,
            switch,
            clocks,
            ground,
            admin_addresses: admin_addresses.into_inner(),
        }
    }

    pub(crate) fn nodes(&self) -> usize {
        self.processes.count()
    }

    /// The runtime on which everything of a client site must run.
    pub(crate) fn site(&self, site: usize) -> &Runtime {
        &self.runtimes[site]
    }

    /// Runs a task to completion at the site that is never partitioned.
    pub(crate) fn aside<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> T {
        let runtime = &self.runtimes[CLIENT_SITES];
        runtime.block_on(runtime.spawn(task)).unwrap()
    }

    /// A client at a site of clients.
    pub(crate) fn client(&self, site: usize, settings: ClientSettings) -> Client {
        self.processes.client_to(settings, |node, address| match &self.ground {
            Ground::Spaces(_) => address.to_owned(),
            Ground::Loopback(loopback) => loopback.door(site, node).to_string(),
        })
    }

    /// Returns an observer: a client with short timeouts, at the site that is never partitioned.
    pub(crate) fn looker(&self) -> Client {
        let settings = ClientSettings {
            connect_timeout: Duration::from_millis(400),
            request_timeout: Duration::from_millis(400),
            ..ClientSettings::default()
        };
        self.client(CLIENT_SITES, settings)
    }

    /// Returns the status of each node that responds in time.
    pub(crate) fn statuses(&self, looker: &Client) -> Vec<Option<NodeStatus>> {
        let asked: Vec<_> =
            self.processes.genesis.membership().nodes.iter().map(|node| (looker.clone(), node.slot)).collect();
        self.aside(async move {
            let mut calls = tokio::task::JoinSet::new();
            for (index, (looker, slot)) in asked.iter().cloned().enumerate() {
                calls.spawn(async move {
                    let answer = looker.call_node(slot, RequestBody::Status, Duration::from_millis(400)).await;
                    (index, answer)
                });
            }
            let mut statuses = vec![None; asked.len()];
            for (index, answer) in calls.join_all().await {
                if let Ok(ResponseBody::Status(status)) = answer {
                    statuses[index] = Some(*status);
                }
            }
            statuses
        })
    }

    /// Waits until a node's status satisfies a condition.
    pub(crate) fn wait_for_status(
        &self,
        looker: &Client,
        node: usize,
        what: &str,
        wanted: impl Fn(&NodeStatus) -> bool,
    ) {
        self.processes.wait_until(&format!("node {node} is {what}"), || {
            self.statuses(looker)[node].as_ref().is_some_and(&wanted)
        });
    }

    /// The node that leads in the highest term, if one says so.
    pub(crate) fn leader(&self, looker: &Client) -> Option<usize> {
        let statuses = self.statuses(looker);
        (0..self.nodes())
            .filter(|node| statuses[*node].as_ref().is_some_and(|status| status.role == "leader"))
            .max_by_key(|node| statuses[*node].as_ref().map(|status| status.term))
    }

    /// Waits for a node that leads.
    pub(crate) fn wait_for_leader(&self, looker: &Client) -> usize {
        wait_for("a node leads", || self.leader(looker).ok_or("none does"))
    }

    /// Waits until all nodes are connected to each other and follow one leader, and returns that leader.
    pub(crate) fn wait_until_settled(&self, looker: &Client) -> usize {
        let mut leader = None;
        self.processes.wait_until("all nodes are connected and follow one leader", || {
            let statuses: Vec<NodeStatus> = self.statuses(looker).into_iter().flatten().collect();
            leader = statuses.iter().position(|status| status.role == "leader");
            let is_settled = |status: &NodeStatus| {
                matches!(status.role.as_str(), "leader" | "follower") && status.leader == statuses[0].leader
            };
            leader.is_some()
                && statuses.len() == self.nodes()
                && statuses.iter().all(is_settled)
                && (0..self.nodes()).all(|node| self.sessions(node) >= self.nodes() - 1)
        });
        leader.unwrap()
    }

    /// The number of a node's open sessions with peers, by its log. It is too high for a node that was ever killed.
    pub(crate) fn sessions(&self, node: usize) -> usize {
        let log = self.processes.logged(node);
        log.matches("peer is up").count() - log.matches("peer is down").count()
    }

    pub(crate) fn pause(&mut self, node: usize) {
        if self.processes.runs(node) && !self.paused[node] {
            self.processes.process(node).pause();
            self.paused[node] = true;
        }
    }

    pub(crate) fn resume(&mut self, node: usize) {
        if self.paused[node] {
            self.processes.process(node).resume();
            self.paused[node] = false;
        }
    }

    pub(crate) fn kill(&mut self, node: usize) {
        self.paused[node] = false;
        self.processes.kill(node);
    }

    /// SIGTERM, if it runs and is not paused.
    pub(crate) fn stop(&mut self, node: usize) {
        if !self.paused[node] {
            self.processes.stop(node);
        }
    }

    pub(crate) fn launch(&mut self, node: usize) {
        if !self.processes.runs(node) {
            self.processes.launch(node);
        }
    }

    /// Restarts a node with another engine.
    pub(crate) fn change_engine(&mut self, node: usize, engine: EngineKind) {
        self.stop(node);
        self.processes.set_engine(node, engine);
        self.launch(node);
        self.wait_for_engine(node, engine);
    }

    /// Waits until a node has logged that its latest start was with `engine`.
    fn wait_for_engine(&self, node: usize, engine: EngineKind) {
        self.processes.wait_until(&format!("node {node} runs {engine}"), || {
            let log = self.processes.logged(node);
            let start = log.lines().rfind(|line| line.contains("node started"));
            start.is_some_and(|line| line.contains(&format!("engine={engine}")))
        });
    }

    /// Restarts or resumes all nodes, and removes all network and clock faults.
    pub(crate) fn heal(&mut self) {
        for node in 0..self.nodes() {
            self.resume(node);
            self.launch(node);
            if let Some(clocks) = &self.clocks {
                clocks.set(node, 0);
            }
        }
        self.switch.heal();
    }

    /// Stops the clients and the nodes, so that the stores can be read.
    pub(crate) fn finish(&mut self, looker: &Client) {
        let client = looker.clone();
        let slots = self.processes.founders();
        self.processes.pause_writes();
        self.aside(async move { converged(&slots, &client).await });
        self.processes.stop_all_alike();
    }
}

/// Network namespaces, or the loopback where they are not permitted.
fn ground(nodes: usize, sites: usize) -> Ground {
    let wished = std::env::var_os("QUIPU_LAB_LOOPBACK").is_some();
    match Spaces::make(sites).filter(|_| !wished) {
        Some(spaces) => Ground::Spaces(Arc::new(spaces)),
        None => {
            println!("no network namespaces: the nodes share the loopback, the switch is between them all the same");
            Ground::Loopback(Arc::new(Loopback::new(nodes)))
        }
    }
}

/// Returns a command prefix that runs a program under libfaketime, with an offset file that is reread every second.
/// Only the wall clock is affected, not timers.
///
/// libfaketime leaks shared memory when its process is killed. With `own_mounts`, that memory is freed with the
/// process's mounts.
fn wrong_clock(file: &Path, own_mounts: bool) -> Vec<String> {
    let mounts = "mount -t tmpfs tmpfs /dev/shm && exec env \"$@\"";
    let begin: &[&str] = if own_mounts { &["sh", "-c", mounts, "sh"] } else { &["env"] };
    let set = |name: &str, value: &str| format!("{name}={value}");
    let mut words: Vec<String> = begin.iter().map(|word| (*word).to_owned()).collect();
    words.extend(faketime::environment().unwrap().map(|(name, value)| set(name, &value)));
    words.push(set("FAKETIME_TIMESTAMP_FILE", file.to_str().unwrap()));
    words.push(set("FAKETIME_CACHE_DURATION", "1"));
    words
}

/// A runtime whose sockets are all at `site`.
fn runtime(ground: Ground, site: usize) -> Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .on_thread_start(move || {
            if let Ground::Spaces(spaces) = &ground {
                spaces.enter(site);
            }
        })
        .enable_all()
        .build()
        .unwrap()
}
