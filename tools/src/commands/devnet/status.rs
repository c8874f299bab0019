//! `network status`: the status that each node reports about itself.
//!
//! Nodes are queried concurrently, so unresponsive ones delay that step by one timeout (2 seconds by default). They are
//! still listed.

use std::net::SocketAddr;
use std::time::Duration;

use comfy_table::Table;
use futures_util::future::try_join_all;
use quipu_client::Client;
use quipu_client::protocol::{
    ClockStatus, DiskStatus, LinkTable, MisbehavingNode, NodeStatus, OrderingEngine, SyncPhase, SyncProgress,
};
use quipu_client::transport::tunnel::Route;
use quipu_crypto::id::{Height, Slot};
use quipu_ledger::governance::Level;
use quipu_ledger::membership::Node;
use quipu_ledger::recovery::RecoverySummary;
use quipu_node::api::http::view::StatusView;
use quipu_node::config::ConfigFile;
use serde_json::{Value, json};

use super::companion::Companion;
use super::paths::{Devnet, DevnetNode};
use super::peers;
use super::witnesses::DevnetWitnesses;
use crate::args::{GlobalArgs, IdentityArgs};
use crate::error::{BLOCKED_UDP_HINT, CliError};
use crate::output::Output;
use crate::output::format::{pick, with_fields};
use crate::output::table::{or_dash, table};
use crate::rpc::connectivity::{Connectivity, Probe, probe};
use crate::rpc::node_list::NodeList;
use crate::rpc::recoveries;
use crate::session::Session;

/// Default timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for a local node without a known process, which has most likely stopped.
const STOPPED_NODE_TIMEOUT: Duration = Duration::from_millis(500);

/// The status of all nodes of a network.
#[derive(Default)]
pub(super) struct NetworkOverview {
    network: String,
    nodes: Vec<NodeOverview>,
    /// The archive peers of a development network.
    peers: Vec<Companion>,
    witnesses: DevnetWitnesses,
    /// The forced recoveries in the chain, as reported by a node.
    recoveries: Vec<RecoverySummary>,
}

/// One node's row in the status.
pub(super) struct NodeOverview {
    slot: Slot,
    name: String,
    address: String,
    /// The node's directory on this machine. `None` for a remote node.
    local: Option<DevnetNode>,
    pid: Option<u32>,
    status: Option<NodeStatus>,
    levels: Option<Levels>,
    links: Option<LinkTable>,
    /// The URL of the HTTP API and the explorer, as the node reports it.
    reported_url: Option<String>,
}

/// The protocol levels that a node reports. A node of a release without levels has level 0 for both.
#[derive(Clone, Copy)]
struct Levels {
    /// The highest level that its program implements.
    highest: Level,
    /// The level of the chain, as far as the node has executed it.
    chain: Level,
}

/// `network status` for a directory or a genesis file.
pub(super) fn run(global: &GlobalArgs, identity: &IdentityArgs, output: Output) -> Result<(), CliError> {
    match &global.network {
        Some(dir) if dir.is_dir() => {
            let devnet = Devnet::open(dir)?;
            NetworkOverview::from_devnet(&devnet)?
                .query_membership(&devnet.session_with(global)?, output)?
                .write_in_full(output)
        }
        _ => {
            let session = Session::open(global, identity)?;
            let overview =
                NetworkOverview { network: session.genesis.network_id().to_string(), ..NetworkOverview::default() };
            overview.query_membership(&session, output)?.write_in_full(output)
        }
    }
}

/// Shows a development network.
pub(super) fn show(devnet: &Devnet, output: Output) -> Result<(), CliError> {
    let session = devnet.session()?;
    NetworkOverview::from_devnet(devnet)?.query_membership(&session, output)?.write("", output)
}

/// Prints the status of each shard of a development network.
pub(super) fn show_shards(dirs: &[std::path::PathBuf], output: Output) -> Result<(), CliError> {
    let mut shards = Vec::new();
    let mut texts = Vec::new();
    for dir in dirs {
        let devnet = Devnet::open(dir)?;
        let name = devnet.genesis.name();
        let mut overview = NetworkOverview::from_devnet(&devnet)?;
        if overview.nodes.iter().any(|node| node.pid.is_some()) {
            overview = overview.query_membership(&devnet.session()?, output)?;
        }
        let (json, text) = overview.describe("");
        shards.push(with_fields(json, [("name", json!(name))]));
        texts.push(format!("{name}\n{text}"));
    }
    output.data(&json!({"shards": shards}), texts.join("\n\n"))
}

/// Shows a development network after stopping nodes. If none is left running, skips the requests that would only time
/// out.
pub(super) fn show_after_stop(devnet: &Devnet, output: Output) -> Result<(), CliError> {
    let mut overview = NetworkOverview::from_devnet(devnet)?;
    if overview.nodes.iter().all(|node| node.pid.is_none()) {
        let session = devnet.session()?;
        session.run(overview.query_nodes(&session.client, None))?;
        if overview.nodes.iter().all(|node| node.status.is_none()) {
            return overview.write("", output);
        }
    }
    show(devnet, output)
}

impl NetworkOverview {
    /// Builds the status from the recorded membership and the pid files, without contacting any node.
    pub(super) fn from_devnet(devnet: &Devnet) -> Result<Self, CliError> {
        let mut nodes = Vec::new();
        for node in &devnet.nodes {
            nodes.push(NodeOverview {
                local: Some(node.clone()),
                pid: node.process()?.map(|process| process.pid()),
                ..NodeOverview::new(node.slot, &node.name, &node.address)
            });
        }
        Ok(Self {
            network: devnet.genesis.network_id().to_string(),
            nodes,
            peers: peers::all_in(&devnet.dir),
            witnesses: DevnetWitnesses::open(&devnet.dir),
            recoveries: Vec::new(),
        })
    }

    /// Adds those of `nodes` that have no directory in the network's.
    pub(super) fn add_remote(&mut self, nodes: &[Node]) {
        for node in nodes {
            if !self.nodes.iter().any(|known| known.slot == node.slot) {
                self.nodes.push(NodeOverview::new(node.slot, &node.name, &node.address));
            }
        }
    }

    /// The greatest executed height, and a node that has reported it.
    pub(super) fn most_advanced(&self) -> Option<(Height, Slot)> {
        self.nodes.iter().filter_map(|node| Some((node.status.as_ref()?.executed.height, node.slot))).max()
    }

    /// Queries all nodes of the active membership, including those that joined after the genesis.
    fn query_membership(mut self, session: &Session, output: Output) -> Result<Self, CliError> {
        session.run(async {
            let timeout = session.timeout.unwrap_or(STATUS_TIMEOUT);
            let list = NodeList::read(session, timeout).await?;
            let client = &list.client;
            for failure in client.resolve_names().await {
                output.warn(failure);
            }
            self.add_remote(&list.membership.nodes);
            let result = self.query_nodes(client, session.timeout).await;
            if self.nodes.iter().any(|node| node.status.is_some()) {
                list.warn_if_assumed(output);
            }
            // Forced recoveries qualify the certified heights. They are omitted if no node responds.
            let reader = client.reader(timeout);
            match reader.last_block().await {
                Ok(last) => {
                    let header = last.block().header();
                    let genesis = session.genesis.block();
                    self.recoveries =
                        recoveries::up_to(&reader, &genesis, header.membership, header.term).await.unwrap_or_default();
                }
                Err(error) if self.may_be_cut_off() => output.warn(format!("{error}; {BLOCKED_UDP_HINT}")),
                Err(_) => {}
            }
            client.close().await;
            result.map(|()| self)
        })
    }

    /// Whether no node responds, and that may be for another reason than a stopped network on this machine.
    fn may_be_cut_off(&self) -> bool {
        let is_local = |node: &NodeOverview| node.local.is_some() && node.address.starts_with("127.");
        let is_direct = |node: &NodeOverview| Route::of(&node.address).is_none();
        self.nodes.iter().all(|node| node.status.is_none())
            && !self.nodes.iter().all(|it| is_local(it) && is_direct(it))
    }

    /// Queries all nodes concurrently, also those without a known process: a service manager or a container may be
    /// running them. `timeout` replaces the default of each request.
    pub(super) async fn query_nodes(&mut self, client: &Client, timeout: Option<Duration>) -> Result<(), CliError> {
        let probes = self.nodes.iter_mut().map(async |node| {
            let default = match (&node.local, node.pid) {
                (Some(_), None) => STOPPED_NODE_TIMEOUT,
                _ => STATUS_TIMEOUT,
            };
            let wait = timeout.unwrap_or(default);
            let details = async {
                let (levels, url) =
                    tokio::join!(client.node_levels(node.slot, wait), client.node_http_url(node.slot, wait));
                node.reported_url = url.ok().flatten();
                levels
            };
            let Probe { status, links, extra } = probe(client, node.slot, wait, details).await?;
            node.levels = extra.filter(|_| status.is_some()).map(|levels| Levels {
                highest: levels.as_ref().map_or(Level::INITIAL, |levels| levels.highest),
                chain: levels.map_or(Level::INITIAL, |levels| levels.chain),
            });
            node.links = links.filter(|_| status.is_some());
            node.status = status;
            Ok(())
        });
        try_join_all(probes).await.map(drop)
    }

    /// Whether all running nodes agree on a leader, and that node reports itself as the leader.
    pub(super) fn has_leader(&self) -> bool {
        let running = self.nodes.iter().filter(|node| node.pid.is_some());
        let leaders = running.map(|node| node.status.as_ref().and_then(|status| status.leader));
        let leads = |slot: Slot| self.nodes.iter().any(|node| node.slot == slot && node.role() == "leader");
        let mut leaders: Vec<Option<Slot>> = leaders.collect();
        leaders.dedup();
        matches!(leaders.as_slice(), [Some(leader)] if leads(*leader))
    }

    pub(super) fn connectivity(&self) -> Connectivity {
        let reports = self.nodes.iter().map(|it| (it.slot, it.name.as_str(), it.links.as_ref()));
        let mut connectivity = Connectivity::new(&Vec::from_iter(reports));
        for node in self.nodes.iter().filter(|node| node.role() == "stopped") {
            connectivity.set_stopped(node.slot);
        }
        connectivity
    }

    pub(super) fn is_responding(&self, slot: Slot) -> bool {
        self.nodes.iter().any(|node| node.slot == slot && node.status.is_some())
    }

    /// Whether the node has executed up to `target_height`, which the first call sets to the leader's commit height.
    /// Always true if there is no leader, because the node cannot catch up then.
    pub(super) fn has_caught_up(&self, slot: Slot, target_height: &mut Option<Height>) -> bool {
        let status = |predicate: &dyn Fn(&NodeOverview) -> bool| {
            let node = self.nodes.iter().find(|node| predicate(node));
            node.and_then(|node| node.status.as_ref())
        };
        let Some(leader) = status(&|node| node.role() == "leader") else {
            return true;
        };
        let target_height = *target_height.get_or_insert(leader.commit);
        status(&|node| node.slot == slot)
            .is_some_and(|status| status.leader.is_some() && status.executed.height >= target_height)
    }

    /// Prints the status. In the text, `details` follows the table.
    fn write(&self, details: &str, output: Output) -> Result<(), CliError> {
        let (json, text) = self.describe(details);
        output.data(&json, text)
    }

    /// Like [`Self::write`], with the explorer, the links and the protocol levels in the text too.
    fn write_in_full(&self, output: Output) -> Result<(), CliError> {
        let text = |level: Option<Level>| level.map_or_else(|| "unknown".to_owned(), |level| level.to_string());
        let nodes = self.nodes.iter();
        let nodes = nodes.map(|node| format!("{} {}", node.name, text(node.levels.map(|levels| levels.highest))));
        let chain = text(self.level());
        let nodes = Vec::from_iter(nodes).join(", ");
        let links = self.connectivity().text();
        let explorer = self.explorer().map(|url| format!("\nexplorer {url}")).unwrap_or_default();
        let details = format!("{explorer}{links}\nprotocol level {chain}; highest level of each node: {nodes}");
        self.write(&details, output)
    }

    /// The explorer of the first responding node whose listener is open to this machine.
    fn explorer(&self) -> Option<String> {
        let mut responding = self.nodes.iter().filter(|node| node.status.is_some());
        responding.find_map(|node| reachable_url(&node.http_url()?, &node.address))
    }

    /// The chain's level. It only rises, so the node that is furthest ahead knows it best.
    fn level(&self) -> Option<Level> {
        self.nodes.iter().filter_map(|node| Some(node.levels?.chain)).max()
    }

    fn describe(&self, details: &str) -> (Value, String) {
        let connectivity = self.connectivity();
        let nodes = self.nodes.iter();
        let nodes: Vec<Value> = nodes.map(|node| connectivity.extend_json(node.slot, node.json())).collect();
        let recoveries = recoveries::to_json(&self.recoveries);
        let level = self.level().map(|level| level.to_string());
        let json = json!({
            "network": self.network,
            "level": level,
            "explorer": self.explorer(),
            "nodes": nodes,
            "cut_links": connectivity.cut_links(),
            "recoveries": recoveries,
            "archive_peers": self.peers,
            "witnesses": self.witnesses.witnesses,
            "feeder": self.witnesses.feeder,
        });
        (
            json,
            self.text(&connectivity)
                + details
                + &peers::status_line(&self.peers)
                + &self.witnesses.status_line()
                + &recoveries::lines(&self.recoveries)
                + &self.misbehaviour_lines(),
        )
    }

    /// One line per reported misbehaviour, with the node that has the evidence.
    fn misbehaviour_lines(&self) -> String {
        let of = |node: &NodeOverview| {
            let accused = node.status.iter().flat_map(|status| &status.accused);
            let lines =
                accused.map(|accused| format!("\n{}: {} has evidence, {}", accused.lie, node.name, accused.file));
            lines.collect::<String>()
        };
        self.nodes.iter().map(of).collect()
    }

    fn text(&self, connectivity: &Connectivity) -> String {
        let mut rows: Table =
            table(&["node", "role", "engine", "term", "height", "executed", "certified", "tip", "pid", "quic", "http"]);
        for node in &self.nodes {
            let of = |field: fn(&NodeStatus) -> String| or_dash(node.status.as_ref().map(field));
            rows.add_row([
                node.name.clone(),
                node.role_with_notes(),
                or_dash(connectivity.engine(node.slot).map(OrderingEngine::name)),
                of(|status| status.term.to_string()),
                of(|status| status.tip.height.to_string()),
                of(|status| status.executed.height.to_string()),
                of(|status| status.certified.to_string()),
                of(|status| status.tip.hash.to_string().chars().take(16).collect()),
                or_dash(node.pid),
                node.address.clone(),
                or_dash(node.http_url()),
            ]);
        }
        format!("network {}\n{}", self.network, rows.trim_fmt())
    }
}

impl NodeOverview {
    /// A node that is not known to run on this machine.
    fn new(slot: Slot, name: &str, address: &str) -> Self {
        Self {
            slot,
            name: name.to_owned(),
            address: address.to_owned(),
            local: None,
            pid: None,
            status: None,
            levels: None,
            links: None,
            reported_url: None,
        }
    }

    /// The URL of the node's HTTP API and explorer, as it reports it or else from its configuration.
    fn http_url(&self) -> Option<String> {
        let configured = || Some(ConfigFile::read(&self.local.as_ref()?.dir).ok()?.http?.url());
        self.reported_url.clone().or_else(configured)
    }

    fn role(&self) -> &str {
        match (&self.status, &self.local, self.pid) {
            (Some(status), _, _) => &status.role,
            (None, Some(_), None) => "stopped",
            (None, _, _) => "unreachable",
        }
    }

    fn sync_progress(&self) -> Option<SyncProgress> {
        self.status.as_ref()?.arriving
    }

    /// The node's role, followed by any problems and its sync progress.
    fn role_with_notes(&self) -> String {
        let mut notes = self.status.as_ref().map(not_ready_reasons).unwrap_or_default();
        notes.extend(self.sync_progress().map(sync_progress_text));
        if notes.is_empty() {
            return self.role().to_owned();
        }
        format!("{} ({})", self.role(), notes.join(", "))
    }

    fn json(&self) -> Value {
        let of = |field: fn(&NodeStatus) -> String| self.status.as_ref().map(field);
        let json = json!({
            "name": self.name,
            "slot": self.slot.to_string(),
            "role": self.role(),
            "level": self.levels.map(|levels| levels.highest.to_string()),
            "pid": self.pid,
            "committed": of(|status| status.commit.to_string()),
            "state_digest": of(|status| status.executed.state_digest.to_string()),
            "not_ready": self.status.as_ref().map(not_ready_reasons),
            "disk": self.status.as_ref().map(|status| disk_json(&status.disk)),
            "arriving": self.sync_progress().map(sync_progress_json),
            "accused": self.status.as_ref().map(|status| Vec::from_iter(status.accused.iter().map(misbehaviour_json))),
            "http": self.http_url(),
            "quic": self.address,
            "data": self.local.as_ref().map(DevnetNode::data_dir),
        });
        let view = self.status.as_ref().map(|status| StatusView::new(status, None));
        let shared = pick(view, ["term", "height", "executed", "certified", "tip", "clock"]);
        with_fields(json, shared)
    }
}

/// How this machine reaches the listener at `url`, if the node's QUIC address is `address`. A listener accepts any IP
/// address as its host, but no name that it has not reported.
fn reachable_url(url: &str, address: &str) -> Option<String> {
    let (scheme, listener) = url.split_once("://")?;
    let ip = address.replace("localhost:", "127.0.0.1:").parse().map(|socket: SocketAddr| socket.ip()).ok();
    match listener.parse::<SocketAddr>() {
        Ok(socket) if socket.ip().is_unspecified() => {
            Some(format!("{scheme}://{}", SocketAddr::new(ip?, socket.port())))
        }
        Ok(socket) if socket.ip().is_loopback() && !ip?.is_loopback() => None,
        _ => Some(url.to_owned()),
    }
}

/// The reasons why a responding node cannot fully perform its role.
fn not_ready_reasons(status: &NodeStatus) -> Vec<String> {
    let mut reasons = Vec::new();
    if status.disk.full {
        reasons.push("disk full".to_owned());
    }
    let ClockStatus { ahead_ms, wrong } = status.clock;
    if wrong {
        let side = if ahead_ms < 0 { "behind" } else { "ahead of" };
        let skew_seconds = Duration::from_millis(ahead_ms.unsigned_abs()).as_secs_f64();
        reasons.push(format!("clock {skew_seconds:.1} s {side} the others', does not stand for election"));
    }
    reasons
}

/// The progress of state sync or backfill, as text.
fn sync_progress_text(SyncProgress { step, done, total }: SyncProgress) -> String {
    let activity = match step {
        SyncPhase::State => "downloading a snapshot",
        SyncPhase::Headers => "downloading block headers",
        SyncPhase::Blocks => "downloading recent blocks",
        SyncPhase::Execution => "executing recent blocks",
        SyncPhase::History => "downloading older blocks",
    };
    match done.saturating_mul(100).checked_div(total) {
        Some(percent) => format!("{activity}: {percent} % done"),
        None => activity.to_owned(),
    }
}

fn sync_progress_json(SyncProgress { step, done, total }: SyncProgress) -> Value {
    json!({ "step": step.name(), "done": done.to_string(), "total": total.to_string() })
}

fn misbehaviour_json(MisbehavingNode { slot, lie, file }: &MisbehavingNode) -> Value {
    json!({ "slot": slot.to_string(), "lie": lie, "file": file })
}

fn disk_json(disk: &DiskStatus) -> Value {
    json!({
        "free": disk.free.to_string(),
        "floor": disk.floor.to_string(),
        "full": disk.full,
        "lost": disk.lost.map(|lost| lost.height.to_string()),
        "damaged": disk.damaged.to_string(),
        "repaired": disk.repaired.to_string(),
        "scrubbed": disk.scrubbed.to_string(),
        "scrubbed_all_at": disk.passed.map(|at| at.to_string()),
    })
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::rpc::connectivity::tests::node_status;

    fn state(disk: DiskStatus, clock: ClockStatus) -> NodeOverview {
        let mut status = node_status(2, "follower", 7);
        status.disk = disk;
        status.clock = clock;
        NodeOverview { status: Some(status), ..NodeOverview::new(Slot(2), "node2", "127.0.0.1:7000") }
    }

    #[test]
    fn only_a_reachable_explorer_is_offered() {
        for (url, address, expected) in [
            ("http://127.0.0.1:81", "localhost:80", Some("http://127.0.0.1:81")),
            ("http://127.0.0.1:81", "192.0.2.1:80", None),
            ("https://[::]:81", "192.0.2.1:80", Some("https://192.0.2.1:81")),
            ("https://0.0.0.0:81", "a.example:80", None),
            ("https://b.example:81", "a.example:80", Some("https://b.example:81")),
        ] {
            assert_eq!(reachable_url(url, address).as_deref(), expected);
        }
    }

    #[test]
    fn problems_of_a_node_appear_with_its_role_and_in_json() {
        let sound = state(DiskStatus::default(), ClockStatus::default());
        assert_eq!(sound.role_with_notes(), "follower");
        let mut new = state(DiskStatus::default(), ClockStatus::default());
        new.status.as_mut().unwrap().arriving = Some(SyncProgress { step: SyncPhase::History, done: 1, total: 3 });
        assert_eq!(new.role_with_notes(), "follower (downloading older blocks: 33 % done)");
        assert_eq!(new.json()["arriving"]["step"], "history");
        assert_eq!(sound.json()["not_ready"], json!([]));
        let full = DiskStatus { full: true, ..DiskStatus::default() };
        let behind = ClockStatus { ahead_ms: -3_540, wrong: true };
        let both = state(full, behind);
        let clock = "clock 3.5 s behind the others', does not stand for election";
        assert_eq!(both.role_with_notes(), format!("follower (disk full, {clock})"));
        assert_eq!(both.json()["not_ready"], json!(["disk full", clock]));
        assert_eq!(both.json()["clock"], json!({"ahead_ms": "-3540", "wrong": true}));
        let ahead = ClockStatus { ahead_ms: 8_000, wrong: true };
        let ahead = state(DiskStatus::default(), ahead);
        assert!(ahead.role_with_notes().contains("8.0 s ahead of the others'"), "{}", ahead.role_with_notes());
    }
}
