//! One of three nodes sends only true blocks, but lies about its height or holds its blocks back.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_client::protocol::{Consistency, RequestBody, ResponseBody, Unavailable};
use quipu_crypto::id::Height;
use quipu_testkit::{Process, wait_until};
use rusqlite::{Connection, OpenFlags};

use crate::lying_node::gateway::{self, Script};
use crate::mirror::put;
use crate::run::network::Network;
use crate::run::number;

/// Longer than a survey waits for further nodes.
const FAR: Duration = Duration::from_millis(300);

type Reply = (Duration, Option<ResponseBody>);

const HONEST: Reply = (Duration::ZERO, None);
const NO_LEADER: Reply = (Duration::ZERO, Some(ResponseBody::Unavailable(Unavailable::NoLeader)));

/// Three nodes behind gateways. They cannot reach each other, so the gateways answer the reads that need a leader.
struct Cluster {
    _nodes: Vec<(Process, quipu_node::network::Network)>,
    scripts: [Arc<Mutex<Script>>; 3],
    network: Network,
    /// A block that every node has, with the certified header that commits to its outcomes.
    height: u64,
    /// The file of the latest mirror.
    database: Arc<Mutex<PathBuf>>,
}

/// The height of the mirror in `file`, or 0 if it has none yet.
fn mirrored_height(file: &Path) -> u64 {
    let connection = Connection::open_with_flags(file, OpenFlags::SQLITE_OPEN_READ_ONLY);
    let height =
        connection.and_then(|it| it.query_row("SELECT height FROM quipu_mirror", [], |row| row.get::<_, i64>(0)));
    height.unwrap_or_default().try_into().unwrap()
}

impl Cluster {
    fn start(blocks: u64) -> Self {
        let network = Network::up(3);
        while put(&network, "early") < blocks {}
        let height = number(&network.ok("tx put last value --wait certified")["height"]);
        put(&network, "carries-the-certificate");
        let names = ["node1", "node2", "node3"];
        for name in names {
            // The export waits until this node has executed the last write.
            network.ok(&format!("export {name} --format parquet --out tables"));
        }
        network.down();
        let scripts: [Arc<Mutex<Script>>; 3] = Default::default();
        let nodes = names.iter().zip(&scripts).map(|(name, script)| gateway::start(&network.path(name), script));
        let cluster = Self { _nodes: nodes.collect(), scripts, network, height, database: Arc::default() };
        // Wait until each node serves, by making it the only source.
        for (index, name) in names.iter().enumerate() {
            for node in 0..3 {
                let block = move |_| if node == index { HONEST } else { NO_LEADER };
                cluster.set(node, Duration::ZERO, Some(height), block);
            }
            cluster.mirror(name);
        }
        cluster
    }

    /// Makes a node report `height` as current after `delay`, or else no leader, and lets `block` handle blocks.
    fn set(&self, node: usize, delay: Duration, height: Option<u64>, block: impl Fn(u64) -> Reply + Send + 'static) {
        let common = self.height;
        let database = Arc::clone(&self.database);
        let value = move |height: u64| {
            // A slow mirror asks again, perhaps with later blocks than `common`. No true report is below those.
            let mirrored = if height >= common { mirrored_height(&database.lock().unwrap()) } else { 0 };
            ResponseBody::Value { entry: None, height: Height(height.max(mirrored)) }
        };
        self.scripts[node].lock().unwrap().intercept = Some(Box::new(move |request| match request {
            RequestBody::Get { consistency: Consistency::Linearizable, .. } => {
                (delay, height.map(&value).or(NO_LEADER.1))
            }
            RequestBody::Membership => NO_LEADER,
            RequestBody::Block { height: Some(height) } => block(height.get()),
            _ => HONEST,
        }));
    }

    #[track_caller]
    fn mirror(&self, name: &str) -> u64 {
        *self.database.lock().unwrap() = self.network.path(&format!("{name}.db"));
        let summary = self.network.ok(&format!("mirror {name}.db --timeout 120s"));
        let stored = number(&summary["ledgers"][0]["height"]);
        assert!(stored >= self.height, "{summary}");
        stored
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_low_height_that_arrives_first_does_not_end_the_mirror() {
    let cluster = Cluster::start(0);
    cluster.set(0, Duration::ZERO, Some(0), |_| HONEST);
    (1..3).for_each(|node| cluster.set(node, FAR, Some(cluster.height), |_| HONEST));
    let stored = cluster.mirror("fresh");
    // Now the false height is below the mirror's own.
    (1..3).for_each(|node| cluster.set(node, FAR, Some(stored), |_| HONEST));
    cluster.mirror("fresh");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_low_height_during_an_election_is_not_another_chain() {
    let cluster = Cluster::start(6);
    // The nodes may differ in their last blocks.
    let common = cluster.height;
    let block = move |height| if height <= common { HONEST } else { NO_LEADER };
    cluster.set(0, Duration::ZERO, Some(0), |_| HONEST);
    (1..3).for_each(|node| cluster.set(node, Duration::ZERO, None, block));
    let stopped = cluster.network.run("mirror fresh.db --timeout 1s");
    assert_eq!(stopped.expect(5).error().0, "no_leader");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_low_height_does_not_hide_that_the_other_nodes_have_pruned() {
    let cluster = Cluster::start(0);
    let from = Height(cluster.height);
    let pruned = move |_| (Duration::ZERO, Some(ResponseBody::Unavailable(Unavailable::NotKnownHere { from })));
    cluster.set(0, Duration::ZERO, Some(0), |_| HONEST);
    (1..3).for_each(|node| cluster.set(node, Duration::ZERO, Some(cluster.height), pruned));
    let stopped = cluster.network.run("mirror fresh.db --timeout 1s");
    assert_eq!(stopped.expect(1).error().0, "not_whole");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_node_that_claims_the_most_blocks_and_sends_them_slowly_is_left() {
    quipu_testkit::needs_quiet(
        "the false node handles only requests for single blocks, and a longer chain is read in ranges",
    );
    let cluster = Cluster::start(60);
    let highest = Arc::new(AtomicU64::new(0));
    let asked = Arc::clone(&highest);
    let first_request = std::sync::OnceLock::new();
    // One block a second is never a timeout.
    cluster.set(0, Duration::ZERO, Some(u64::MAX), move |height| {
        asked.fetch_max(height, Ordering::Relaxed);
        let elapsed = first_request.get_or_init(std::time::Instant::now).elapsed();
        (Duration::from_secs(height).saturating_sub(elapsed), None)
    });
    (1..3).for_each(|node| cluster.set(node, FAR, Some(cluster.height), |_| HONEST));
    // On a busy machine the survey may end before the liar has answered, and the mirror then never asks it.
    let mut names = (0..).map(|number| format!("fresh{number}"));
    wait_until("a mirror has asked the liar for blocks", || {
        cluster.mirror(&names.next().unwrap());
        highest.load(Ordering::Relaxed) > 0
    });
    let highest = highest.load(Ordering::Relaxed);
    assert!(highest < cluster.height, "the liar was asked for block {highest} of {}", cluster.height);
}
