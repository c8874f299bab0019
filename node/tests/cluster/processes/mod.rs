//! Fixture: real `quipu-node` processes on loopback, created by the genesis ceremony and stopped with the test.

mod background;
pub(crate) mod copies;
pub(crate) mod faketime;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use quipu_client::protocol::{NodeStatus, RequestBody, ResponseBody};
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_consensus::engine::EngineKind;
use quipu_crypto::id::{Height, NetworkId, Slot, TimeMs};
use quipu_crypto::key::SecretKey;
use quipu_crypto::key_file;
use quipu_fixtures::fixture;
use quipu_genesis::{Genesis, GenesisDocument, NodeFile, ceremony, development};
use quipu_ledger::block::{BFT_HEADER_VERSION, Block, HEADER_VERSION};
use quipu_ledger::limits::{MAX_LIFETIME_RANGE_MS, REPLAY_PURGE_STEP_MS};
use quipu_ledger::transaction::{SignedTransaction, TransactionBody};
use quipu_node::config::node_dir;
use quipu_node::config::node_dir::InitOptions;
use quipu_node::{clock, config};
use quipu_testkit::{BackgroundWriter, Process, reserve_address, wait_for_async, wait_until};
use rustix::process::Signal;

/// The shortest transaction lifetime that a network allows.
pub(crate) const SHORT_LIFETIME_MS: u64 = *MAX_LIFETIME_RANGE_MS.start();
/// With that lifetime, a block of this age is outside the replay window. It can be pruned, and a snapshot omits it.
const REPLAY_WINDOW_MS: u64 = 2 * SHORT_LIFETIME_MS + REPLAY_PURGE_STEP_MS + 2_000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The processes and what is needed to speak with them.
pub(crate) struct Processes {
    pub(crate) genesis: Genesis,
    pub(crate) client_key: SecretKey,
    nodes: Vec<Node>,
    root: tempfile::TempDir,
    /// How far the wall clocks of the nodes are ahead of this process's.
    ahead_ms: u64,
    /// Whether the test misbehaves with a node's key. If not, no node may be accused.
    pub(crate) lies: bool,
    /// Begins the command line of a node.
    command: Program,
    writer: RefCell<Option<BackgroundWriter>>,
}

#[derive(Default)]
struct Node {
    /// The latest process. It stays after its exit, so that a failed test prints its log.
    process: Option<Process>,
    /// Whether the test expects the process to run.
    is_running: bool,
    /// The length of the log when the process was started.
    log_start: usize,
}

/// Builds the command for a node, possibly behind wrappers that `exec` it.
type Program = Box<dyn Fn(usize) -> Command>;

impl Processes {
    /// Makes and starts a network of `count` nodes.
    pub(crate) fn start(count: usize) -> Self {
        Self::start_with(count, |_| {})
    }

    /// Like [`Self::start`]; `tune` edits each node's configuration.
    pub(crate) fn start_with(count: usize, tune: impl Fn(&mut config::ConfigFile)) -> Self {
        let mut network = Self::make(count, |_| {}, tune);
        (0..count).for_each(|node| network.launch(node));
        network
    }

    /// Makes a network of `count` nodes; `place` prepares each node's directory, `tune` its configuration.
    pub(crate) fn make(count: usize, place: impl Fn(&Path), tune: impl Fn(&mut config::ConfigFile)) -> Self {
        let homes = (0..count).map(|_| reserve_address()).map(|address| (address, address));
        let command = Box::new(|_| Command::new(quipu_testkit::node_program()));
        Self::make_tuned(homes.collect(), command, place, tune, None)
    }

    /// Creates a network in which the maximum transaction lifetime is [`SHORT_LIFETIME_MS`].
    pub(crate) fn make_forgetful(count: usize, tune: impl Fn(&mut config::ConfigFile)) -> Self {
        let homes = (0..count).map(|_| reserve_address()).map(|address| (address, address));
        let command = Box::new(|_| Command::new(quipu_testkit::node_program()));
        Self::make_tuned(homes.collect(), command, |_| {}, tune, Some(SHORT_LIFETIME_MS))
    }

    /// Makes the directory of one more node, which is yet to be added to the network.
    pub(crate) fn join(&mut self, tune: impl Fn(&mut config::ConfigFile)) -> NodeFile {
        let dir = self.dir(self.count());
        let address = reserve_address();
        let node = init(&dir, address, address, tune);
        std::fs::copy(self.dir(0).join(config::GENESIS_FILE), dir.join(config::GENESIS_FILE)).unwrap();
        self.nodes.push(Node::default());
        node
    }

    /// Makes a network of nodes: where each listens, and the address by which the others know it.
    pub(crate) fn make_at(
        homes: Vec<(SocketAddr, SocketAddr)>,
        command: Program,
        tune: impl Fn(&mut config::ConfigFile),
    ) -> Self {
        Self::make_tuned(homes, command, |_| {}, tune, None)
    }

    fn make_tuned(
        homes: Vec<(SocketAddr, SocketAddr)>,
        command: Program,
        place: impl Fn(&Path),
        tune: impl Fn(&mut config::ConfigFile),
        lifetime_ms: Option<u64>,
    ) -> Self {
        let count = homes.len();
        let root = tempfile::tempdir().unwrap();
        let client_key = SecretKey::from_seed([200; 32]);
        let nodes = Vec::from_iter((1..=count).zip(homes).map(|(n, (listen, address))| {
            let dir = root.path().join(format!("node{n}"));
            place(&dir);
            init(&dir, listen, address, &tune)
        }));
        let administrator = SecretKey::from_seed([201; 32]);
        let began = TimeMs(clock::wall().get() - 1_000);
        let mut document = development::genesis("chaos", began, &nodes, &administrator, client_key.public()).unwrap();
        if let Some(lifetime_ms) = lifetime_ms {
            document.membership.parameters.max_lifetime_ms = lifetime_ms;
        }
        document.format = if quipu_testkit::is_bft() { BFT_HEADER_VERSION } else { HEADER_VERSION };
        let genesis = found(root.path(), document);
        Self {
            genesis,
            client_key,
            root,
            nodes: (0..count).map(|_| Node::default()).collect(),
            ahead_ms: 0,
            lies: false,
            command,
            writer: RefCell::default(),
        }
    }

    /// Founds the network again with the BFT engine. No node may have run yet.
    pub(crate) fn found_with_bft(&mut self) {
        let mut document = GenesisDocument::read(&self.dir(0).join(config::GENESIS_FILE)).unwrap();
        document.format = BFT_HEADER_VERSION;
        self.genesis = found(self.root.path(), document);
    }

    pub(crate) fn count(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn dir(&self, node: usize) -> PathBuf {
        self.root.path().join(format!("node{}", node + 1))
    }

    pub(crate) fn node_key(&self, node: usize) -> SecretKey {
        key_file::read(&self.dir(node).join(config::KEY_FILE), None).unwrap()
    }

    /// Sets `engine` in a node's configuration, which takes effect at its next start.
    pub(crate) fn set_engine(&self, node: usize, engine: EngineKind) {
        self.set(node, "engine", engine.to_string().into());
    }

    /// The same for any top-level setting.
    pub(crate) fn set(&self, node: usize, name: &str, value: toml::Value) {
        let path = self.dir(node).join(config::CONFIG_FILE);
        let mut settings: toml::Table = toml::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
        settings.insert(name.to_owned(), value);
        std::fs::write(path, toml::to_string(&settings).unwrap()).unwrap();
    }

    /// Starts the process of a node.
    pub(crate) fn launch(&mut self, node: usize) {
        let command = (self.command)(node);
        self.spawn(node, command);
    }

    /// Starts it under `strace`, which lets calls to the system fail as `inject` says.
    pub(crate) fn launch_with_faults(&mut self, node: usize, inject: &str) {
        let mut command = Command::new("strace");
        let call = inject.split(':').next().unwrap();
        // With -D the tracer is a grandchild: the process that was started is the node.
        command.args(["-D", "-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={call}")]);
        command.args(["-e", &format!("inject={inject}")]).arg(quipu_testkit::node_program());
        self.spawn(node, command);
    }

    fn spawn(&mut self, node: usize, mut command: Command) {
        assert!(!self.runs(node), "node {node} is running already");
        if self.ahead_ms > 0 {
            command.envs(faketime::environment().unwrap());
            command.env("FAKETIME", format!("+{}", self.ahead_ms / 1000));
        }
        command.args(["run", "--dir"]).arg(self.dir(node));
        self.pid(node).into_iter().for_each(faketime::clean_up);
        // Outside the node's directory, which tests replace or fill up.
        let log = self.root.path().join(format!("node{}.log", node + 1));
        self.nodes[node] =
            Node { log_start: self.logged(node).len(), process: Some(Process::spawn(command, &log)), is_running: true };
        self.resume_writes();
    }

    /// The latest process of a node.
    pub(crate) fn process(&self, node: usize) -> &Process {
        self.nodes[node].process.as_ref().unwrap()
    }

    /// The process of a node if it is running. From now on, the test expects it to exit.
    fn release(&mut self, node: usize) -> Option<&Process> {
        std::mem::take(&mut self.nodes[node].is_running).then(|| self.process(node))
    }

    /// Sends SIGKILL to a node if it is running.
    pub(crate) fn kill(&mut self, node: usize) {
        self.release(node).into_iter().for_each(Process::kill);
    }

    /// Whether the test has started a node and not ended it since.
    pub(crate) fn runs(&self, node: usize) -> bool {
        self.nodes[node].is_running
    }

    fn pid(&self, node: usize) -> Option<u32> {
        self.nodes[node].process.as_ref().map(Process::id)
    }

    /// The wall clock of the nodes.
    pub(crate) fn now(&self) -> TimeMs {
        clock::wall().plus(self.ahead_ms)
    }

    /// Stops all nodes and advances their clocks, so that the next write puts all present blocks outside the replay
    /// window. Without libfaketime, this waits until that time has passed.
    pub(crate) fn stop_and_skip_replay_window(&mut self) {
        self.stop_all();
        match faketime::environment() {
            Some(_) => self.ahead_ms += REPLAY_WINDOW_MS,
            None => std::thread::sleep(Duration::from_millis(REPLAY_WINDOW_MS)),
        }
    }

    /// SIGTERM to all, and waits.
    pub(crate) fn stop_all(&mut self) {
        self.pause_writes();
        (0..self.count()).for_each(|node| self.stop(node));
    }

    /// Stops all nodes so that their chains end at the same block. The others are paused while each one stops, because
    /// a new leader's opening block would reach only some of them.
    pub(crate) fn stop_all_alike(&mut self) {
        let running: Vec<usize> = (0..self.count()).filter(|node| self.runs(*node)).collect();
        running.iter().for_each(|node| self.process(*node).pause());
        running.into_iter().for_each(|node| self.stop(node));
    }

    /// Stops all nodes in any state, gracefully if possible.
    pub(crate) fn end_all(&mut self) {
        for node in 0..self.count() {
            self.release(node).map(Process::terminate);
        }
    }

    /// Whether the process of a node has exited by itself.
    pub(crate) fn has_ended(&self, node: usize) -> bool {
        self.process(node).exit_status().is_some()
    }

    /// Waits until a node exits by itself, and returns whether its exit status was success.
    pub(crate) fn ends(&mut self, node: usize) -> bool {
        self.release(node).unwrap().wait_for_exit().success()
    }

    /// Runs a node that must refuse to start, and returns what it has logged.
    pub(crate) fn refused(&mut self, node: usize) -> String {
        self.launch(node);
        assert_eq!(self.release(node).unwrap().wait_for_exit().code(), Some(1));
        self.logged_since_launch(node)
    }

    fn assert_running(&self) {
        let running = (0..self.count()).filter(|node| self.runs(*node));
        running.for_each(|node| self.process(node).assert_running());
    }

    /// Waits for a condition, and fails at once if any node exits by itself.
    #[track_caller]
    pub(crate) fn wait_until(&self, what: &str, mut condition: impl FnMut() -> bool) {
        wait_until(what, || {
            self.assert_running();
            condition()
        });
    }

    /// Waits until the latest process of a node has logged `text`.
    #[track_caller]
    pub(crate) fn wait_for_log(&self, node: usize, text: &str) {
        let what = format!("node {node} logs {text:?}");
        self.wait_until(&what, || self.logged_since_launch(node).contains(text));
    }

    /// Waits until a node's status satisfies a condition, and returns it.
    pub(crate) async fn status_of(
        &self,
        client: &Client,
        node: usize,
        what: &str,
        wanted: impl Fn(&NodeStatus) -> bool,
    ) -> NodeStatus {
        wait_for_async(&format!("node {node} is {what}"), async || {
            self.assert_running();
            match client.call_node(slot(node), RequestBody::Status, REQUEST_TIMEOUT).await {
                Ok(ResponseBody::Status(status)) if wanted(&status) => Ok(*status),
                other => Err(other),
            }
        })
        .await
    }

    /// Waits until a node has this role.
    pub(crate) async fn in_role(&self, client: &Client, node: usize, role: &str) -> NodeStatus {
        self.status_of(client, node, role, |status| status.role == role).await
    }

    /// Stops a node gracefully if it is running.
    pub(crate) fn stop(&mut self, node: usize) {
        if let Some(status) = self.release(node).map(Process::terminate) {
            // A node that has only just been started does not handle signals yet.
            let is_too_early = status.signal() == Some(Signal::TERM.as_raw());
            assert!(status.success() || is_too_early, "node {node} ended with {status}");
        }
    }

    /// What a node has logged since the network was made.
    pub(crate) fn logged(&self, node: usize) -> String {
        self.nodes[node].process.as_ref().map(Process::log).unwrap_or_default()
    }

    /// What the latest process of a node has logged.
    pub(crate) fn logged_since_launch(&self, node: usize) -> String {
        self.logged(node).split_off(self.nodes[node].log_start)
    }

    /// The height below which a node has finished pruning.
    pub(crate) fn deleted_below(&self, node: usize) -> Height {
        Height(quipu_testkit::deleted_below(&self.logged(node)))
    }

    /// Asserts that no node has logged misbehaviour of a peer, with or without evidence.
    pub(crate) fn assert_no_peer_is_blamed(&self) {
        let blames = ["peer sent", "honest node", "execution result differs"];
        for node in 0..self.count() {
            let log = self.logged(node);
            let line = log.lines().find(|line| blames.iter().any(|blame| line.contains(blame)));
            assert_eq!(line, None, "node {node} blames a peer");
        }
    }

    /// Like [`put`], by the member `client`.
    pub(crate) fn put(&self, name: &str, value: &str) -> SignedTransaction {
        put(&self.client_key, self.genesis.network_id(), name, value)
    }

    pub(crate) fn client(&self) -> Client {
        self.client_to(ClientSettings::default(), |_, address| address.to_owned())
    }

    /// A client that reaches each node at `address(node, its address for the others)`.
    pub(crate) fn client_to(&self, settings: ClientSettings, address: impl Fn(usize, &str) -> String) -> Client {
        let nodes = self.genesis.membership().nodes.iter().enumerate();
        let endpoints = nodes.map(|(index, node)| Endpoint { address: address(index, &node.address), ..node.into() });
        let endpoints = endpoints.collect();
        Client::new(endpoints, &self.client_key, settings).unwrap()
    }

    /// The slots of the nodes in the genesis.
    pub(crate) fn founders(&self) -> Vec<Slot> {
        self.genesis.membership().nodes.iter().map(|node| node.slot).collect()
    }

    /// Like [`Self::converged_among`], for the nodes in the genesis.
    pub(crate) async fn converged(&self, client: &Client) -> Vec<NodeStatus> {
        self.converged_among(&self.founders(), client).await
    }

    /// Like [`converged`], but fails at once if a node exits. Only an idle ledger converges, so it pauses the
    /// background writes.
    pub(crate) async fn converged_among(&self, slots: &[Slot], client: &Client) -> Vec<NodeStatus> {
        self.pause_writes();
        wait_for_async("the nodes converge", async || {
            self.assert_running();
            final_statuses(slots, client).await
        })
        .await
    }
}

/// Signs `document`, and writes it to the directory of each of its nodes.
fn found(root: &Path, mut document: GenesisDocument) -> Genesis {
    document.approvals.clear();
    ceremony::sign(&mut document, development::ORGANISATION, &SecretKey::from_seed([201; 32])).unwrap();
    for node in &document.membership.nodes {
        std::fs::write(root.join(&node.name).join(config::GENESIS_FILE), document.to_toml()).unwrap();
    }
    ceremony::require_complete(&document).unwrap()
}

/// Creates the directory of a node, which is named after it.
pub(crate) fn init(
    dir: &Path,
    listen: SocketAddr,
    address: SocketAddr,
    tune: impl Fn(&mut config::ConfigFile),
) -> NodeFile {
    let options = InitOptions {
        dir: dir.to_owned(),
        name: dir.file_name().unwrap().to_str().unwrap().to_owned(),
        listen,
        address: address.to_string(),
        passphrase: None,
    };
    let node = node_dir::init(&options).unwrap();
    let mut config = config::ConfigFile::new(listen);
    tune(&mut config);
    std::fs::write(dir.join(config::CONFIG_FILE), config.to_toml()).unwrap();
    node
}

/// The slot of a node. Slots are given out in the order in which the nodes are made.
pub(crate) fn slot(node: usize) -> Slot {
    Slot(node as u32 + 1)
}

/// Waits until these nodes know one leader and have executed the same tip, after which an idle leader adds no block.
pub(crate) async fn converged(slots: &[Slot], client: &Client) -> Vec<NodeStatus> {
    wait_for_async("the nodes converge", || final_statuses(slots, client)).await
}

async fn final_statuses(slots: &[Slot], client: &Client) -> Result<Vec<NodeStatus>, String> {
    let mut all = Vec::new();
    for slot in slots {
        match client.call_node(*slot, RequestBody::Status, REQUEST_TIMEOUT).await {
            Ok(ResponseBody::Status(status)) => all.push(*status),
            other => return Err(format!("slot {slot}: {other:?}")),
        }
    }
    let leader = all[0].leader;
    let tip = all[0].tip;
    let agrees = |status: &NodeStatus| (status.leader, status.tip, status.executed.height) == (leader, tip, tip.height);
    if leader.is_none() || !all.iter().all(agrees) {
        return Err(format!("{all:?}"));
    }
    // A node publishes its status with a delay, so it may lack a block that the client already knows.
    let latest = block(client, None).await?;
    if latest.header().height != tip.height {
        return Err(format!("the statuses lack block {}", latest.header().height));
    }
    // The leader adds an empty block as long as no header commits to the results of the last transactions.
    let committed = latest.header().executed.height;
    for height in committed.get() + 1..=tip.height.get() {
        if block(client, Some(Height(height))).await?.header().has_transactions() {
            return Err(format!("no header commits to the results of block {height}"));
        }
    }
    Ok(all)
}

async fn block(client: &Client, height: Option<Height>) -> Result<Block, String> {
    fetch_block(client, RequestBody::Block { height }, REQUEST_TIMEOUT).await
}

/// Sends a request whose response is a block. The error describes any other response.
pub(crate) async fn fetch_block(client: &Client, request: RequestBody, timeout: Duration) -> Result<Block, String> {
    match client.call(request.clone(), timeout).await {
        Ok(ResponseBody::Block { block: Some(bytes), .. }) => Ok(Block::decode(&bytes).unwrap()),
        other => Err(format!("{request:?}: {other:?}")),
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        (0..self.count()).filter_map(|node| self.pid(node)).for_each(faketime::clean_up);
        if std::thread::panicking() {
            return;
        }
        // The panic of a task ends only its connection, so a test may not notice it.
        let is_alarming =
            |line: &&str| line.contains("panicked at") || (!self.lies && line.contains("No honest node does this"));
        for node in 0..self.count() {
            assert_eq!(self.logged(node).lines().find(is_alarming), None, "node {node}");
        }
    }
}

/// A put that expires in a minute, signed.
pub(crate) fn put(key: &SecretKey, network: NetworkId, name: &str, value: &str) -> SignedTransaction {
    SignedTransaction::sign(body(key, network, name, value), key).unwrap()
}

/// A put that expires in a minute.
pub(crate) fn body(key: &SecretKey, network: NetworkId, name: &str, value: &str) -> TransactionBody {
    let operations = vec![fixture::put("default", name, value)];
    TransactionBody {
        nonce: quipu_crypto::random::bytes().unwrap(),
        ..fixture::body_of(key, network, TimeMs(clock::wall().get() + 60_000), operations)
    }
}
