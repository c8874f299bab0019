//! State sync of real nodes: a node joins during writes, survives being killed, and backfills the whole chain. Invalid
//! data from a peer is rejected and fetched from another.

use crate::change_request;
mod deceiver;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use deceiver::{Deceiver, Lie};
use processes::{Processes, body, copies};
use quipu_client::protocol::{NodeStatus, RequestBody, ResponseBody, Unavailable};
use quipu_client::{Client, ClientSettings, Endpoint};
use quipu_crypto::id::{Height, Slot, TimeMs};
use quipu_genesis::NodeFile;
use quipu_ledger::block::Block;
use quipu_ledger::codec;
use quipu_ledger::membership::{Node, NodeRole};
use quipu_ledger::sync::SignedManifest;
use quipu_ledger::transaction::SignedTransaction;
use quipu_ledger::verify::{self, SnapshotVerdict};
use quipu_node::clock;
use quipu_node::config::ConfigFile;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::processes;

/// Transactions are forgotten after twice as long, so a chain is soon older than what a joining node must have.
const LIFETIME_MS: u64 = 10_000;
const EAGER_BLOCKS: u64 = 50;
const WAIT: Duration = Duration::from_secs(10);

fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap()
}

/// A node takes a snapshot where it is a few blocks behind already.
fn eager(config: &mut ConfigFile) {
    config.history.snapshot_blocks = EAGER_BLOCKS;
}

/// Writes large values one after the other, until it is told to stop; answers with how many.
struct Load {
    stop: Arc<AtomicBool>,
    task: JoinHandle<u64>,
}

impl Load {
    fn begin(network: &Processes) -> Self {
        Self::with_pause(network, Duration::from_millis(5))
    }

    /// For a test that waits until transactions are forgotten. More writes would not shorten that wait.
    fn long_running(network: &Processes) -> Self {
        Self::with_pause(network, Duration::from_millis(quipu_testkit::by_tier(50, 5)))
    }

    fn with_pause(network: &Processes, pause: Duration) -> Self {
        let (client, key, id) = (
            network.client(),
            network.client_key.clone(),
            network.genesis.network_id(),
        );
        let stop = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let mut count = 0;
            while !told.load(Ordering::Relaxed) {
                let value = format!("{count} ").repeat(1_000);
                let mut body = body(&key, id, &format!("key{}", count % 1_500), &value);
                body.expires_at = TimeMs(clock::wall().get() + LIFETIME_MS - 1_000);
                let transaction = SignedTransaction::sign(body, &key).unwrap();
                let answer = client.submit(&transaction, WAIT).await.unwrap();
                assert!(matches!(answer, ResponseBody::Executed(_)), "{answer:?}");
                count += 1;
                tokio::time::sleep(pause).await;
            }
            client.close().await;
            count
        });
        Self { stop, task }
    }

    async fn end(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// Writes until an [`eager`] newcomer is far behind, however slow the machine is.
async fn grow(network: &Processes, client: &Client) {
    let load = Load::begin(network);
    let is_far = |status: &NodeStatus| status.executed.height >= Height(4 * EAGER_BLOCKS);
    until(network, client, Slot(1), "far ahead", is_far).await;
    load.end().await;
}

/// Has the network take a node in, as one that listens; gives its slot.
pub(crate) async fn add(client: &Client, file: &NodeFile) -> Slot {
    let begin = Instant::now();
    loop {
        let Ok(ResponseBody::Block { block: Some(bytes), .. }) = client.call(RequestBody::Membership, WAIT).await
        else {
            continue;
        };
        let in_force = Block::decode(&bytes).unwrap();
        let mut membership = in_force.membership().unwrap().clone();
        if let Some(node) = membership
            .node_by_key(&file.key)
            .filter(|_| membership.outgoing.is_empty())
        {
            return node.slot;
        }
        let slot = membership.next_slot;
        membership.outgoing.clear();
        membership.next_slot = slot.next();
        membership.nodes.retain(|node| node.key != file.key);
        membership.nodes.push(Node {
            slot,
            name: file.name.clone(),
            organisation: membership.nodes[0].organisation.clone(),
            key: file.key,
            incarnation: file.incarnation,
            address: file.address.clone(),
            role: NodeRole::Learner,
        });
        let request = codec::encode(&change_request::request(&in_force, membership, clock::wall()));
        let _asked_again = client
            .call(RequestBody::Change { request }, Duration::from_secs(1))
            .await;
        assert!(begin.elapsed() < Duration::from_secs(60), "the node is not taken in");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// A client of one node.
pub(crate) fn client_of(network: &Processes, slot: Slot, file: &NodeFile) -> Client {
    let endpoint = Endpoint {
        slot,
        name: file.name.clone(),
        address: file.address.clone(),
        key: file.key,
    };
    Client::new(vec![endpoint], &network.client_key, ClientSettings::default()).unwrap()
}

async fn status(client: &Client, slot: Slot) -> Option<NodeStatus> {
    match client
        .call_node(slot, RequestBody::Status, Duration::from_millis(500))
        .await
    {
        Ok(ResponseBody::Status(status)) => Some(*status),
        _ => None,
    }
}

/// Asks one node, and asks again while an election is under way.
async fn call_with_leader(client: &Client, slot: Slot, call: &RequestBody) -> ResponseBody {
    let begin = Instant::now();
    loop {
        let answer = client.call_node(slot, call.clone(), WAIT).await.unwrap();
        if !matches!(answer, ResponseBody::Unavailable(Unavailable::NoLeader)) || begin.elapsed() > WAIT {
            return answer;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

pub(crate) async fn until(
    network: &Processes,
    client: &Client,
    slot: Slot,
    what: &str,
    wanted: impl Fn(&NodeStatus) -> bool,
) {
    let begin = Instant::now();
    loop {
        let found = status(client, slot).await;
        if found.as_ref().is_some_and(&wanted) {
            return;
        }
        let log = network.tail(network.count() - 1);
        assert!(
            begin.elapsed() < Duration::from_secs(90),
            "it is not {what}: {found:?}\n{log}"
        );
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn a_node_joins_by_a_snapshot_while_writes_go_on_through_every_kill_and_ends_with_the_whole_chain() {
    let runtime = runtime();
    let _context = runtime.enter();
    let mut network = Processes::make_forgetful(3, LIFETIME_MS, eager);
    (0..3).for_each(|node| network.launch(node));
    let load = Load::long_running(&network);
    let client = network.client();
    let file = network.join(eager);
    let slot = runtime.block_on(async {
        // Until the first blocks are older than anything that is remembered.
        tokio::time::sleep(Duration::from_millis(3 * LIFETIME_MS + 8_000)).await;
        add(&client, &file).await
    });
    // Killed sooner and later after it has begun, so at whatever it does.
    const BEGUN: &str = "downloading a state snapshot";
    for life_ms in [5, 15, 30, 50, 80, 120, 170] {
        let lives = |network: &Processes| [BEGUN, "node started"].map(|words| network.logged(3).matches(words).count());
        let before = lives(&network);
        network.launch(3);
        let launched = Instant::now();
        while lives(&network) == before {
            assert!(launched.elapsed() < Duration::from_secs(60), "{}", network.tail(3));
            std::thread::sleep(Duration::from_millis(1));
        }
        std::thread::sleep(Duration::from_millis(life_ms));
        network.kill(3);
    }
    let interrupted = network.logged(3).matches(BEGUN).count();
    println!("it was interrupted {interrupted} times");
    assert!(interrupted > 1, "{}", network.tail(3));
    network.launch(3);
    runtime.block_on(async {
        let newcomer = client_of(&network, slot, &file);
        until(&network, &newcomer, slot, "a learner", |status| {
            status.role == "learner"
        })
        .await;
        assert!(network.logged(3).contains("state sync complete"), "{}", network.tail(3));
        // What it does not know it does not deny.
        let early = RequestBody::Block {
            height: Some(Height(3)),
        };
        let answer = call_with_leader(&newcomer, slot, &early).await;
        let unknown = matches!(answer, ResponseBody::Unavailable(Unavailable::NotKnownHere { .. }));
        assert!(unknown || matches!(answer, ResponseBody::Block { .. }), "{answer:?}");
        println!("unknown at first: {unknown}");

        until(&network, &newcomer, slot, "complete", |status| {
            status.arriving.is_none()
        })
        .await;
        let answer = call_with_leader(&newcomer, slot, &early).await;
        assert!(
            matches!(answer, ResponseBody::Block { block: Some(_), .. }),
            "{answer:?}"
        );
        println!("{} writes went on meanwhile", load.end().await);
        let founders = network.genesis.membership().nodes.iter().map(|node| node.slot);
        let slots: Vec<Slot> = founders.chain([slot]).collect();
        let all = [&client, &newcomer];
        converged(&network, &all, &slots).await;
        newcomer.close().await;
        client.close().await;
    });
    network.stop_all_alike();
    copies::compare(&network);
    copies::verify(&network);
}

/// The others have pruned what it lacks, and it is not so far behind that it would take a snapshot of its own accord.
#[test]
fn a_node_that_nobody_has_the_next_block_for_begins_again_with_a_snapshot() {
    let runtime = runtime();
    let _context = runtime.enter();
    let forgetful = |config: &mut ConfigFile| {
        config.history.keep_blocks = 50;
        config.history.snapshot_blocks = 1_000_000;
    };
    let mut network = Processes::make_forgetful(3, LIFETIME_MS, forgetful);
    (0..3).for_each(|node| network.launch(node));
    let client = network.client();
    let load = Load::long_running(&network);
    runtime.block_on(tokio::time::sleep(Duration::from_secs(1)));
    network.stop(2);
    let missed = runtime.block_on(async {
        loop {
            if let Some(status) = status(&client, Slot(1)).await {
                return status.tip.height;
            }
        }
    });
    let begin = Instant::now();
    while !(0..2).all(|node| pruned(&network, node) > missed) {
        assert!(begin.elapsed() < Duration::from_secs(120), "{}", network.tail(0));
        std::thread::sleep(Duration::from_millis(200));
    }
    // A leader may still have them in memory.
    for node in 0..2 {
        network.stop(node);
        network.launch(node);
    }
    network.launch(2);
    let founders = network.genesis.membership().nodes.iter().map(|node| node.slot);
    let slots: Vec<Slot> = founders.collect();
    runtime.block_on(async {
        let begin = Instant::now();
        while !network.logged(2).contains("state sync complete") {
            assert!(begin.elapsed() < Duration::from_secs(60), "{}", network.tail(2));
            // SIGHUP must not kill the node, not even at the moment when it replaces its own process.
            let has_started = network.logged(2).matches("node started").count() > 1;
            for _ in 0..100 {
                if has_started {
                    network.signal(2, rustix::process::Signal::HUP);
                }
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        println!("{} writes went on meanwhile", load.end().await);
        converged(&network, &[&client], &slots).await;
        client.close().await;
    });
    assert!(network.logged(2).contains("cannot catch up by replication"));
    network.stop_all();
    copies::verify(&network);
}

/// The first block of which this node still has the transactions, as it told last.
fn pruned(network: &Processes, node: usize) -> Height {
    let log = network.logged(node);
    let told = log.lines().rev().find(|line| line.contains("pruned the transactions"));
    let from = told.and_then(|line| line.rsplit_once("from=")?.1.trim().parse().ok());
    Height(from.unwrap_or_default())
}

/// Waits until all these nodes have executed the same tip.
async fn converged(network: &Processes, clients: &[&Client], slots: &[Slot]) {
    let begin = Instant::now();
    loop {
        let mut tips = Vec::new();
        for slot in slots {
            for client in clients {
                tips.extend(status(client, *slot).await.map(|status| (status.tip, status.executed)));
            }
        }
        let equal = tips.iter().all(|tip| *tip == tips[0] && tip.1.height == tip.0.height);
        if tips.len() == slots.len() && equal {
            return;
        }
        assert!(
            begin.elapsed() < Duration::from_secs(60),
            "{tips:#?}\n{}",
            network.tail(3)
        );
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// The first node is in the hands of a deceiver: a new one asks it first. Gives what the new one has logged.
fn deceived(lie: Lie) -> String {
    let runtime = runtime();
    let _context = runtime.enter();
    let mut network = Processes::make(3, |_| {}, eager);
    (0..3).for_each(|node| network.launch(node));
    let client = network.client();
    let file = network.join(eager);
    let slot = runtime.block_on(async {
        grow(&network, &client).await;
        add(&client, &file).await
    });
    network.stop(0);
    let deceiver = runtime.block_on(async { Deceiver::begin(&network, lie) });
    network.launch(3);
    runtime.block_on(async {
        let newcomer = client_of(&network, slot, &file);
        until(&network, &newcomer, slot, "a learner that names who lies", |status| {
            status.role == "learner" && status.accused.is_empty() == (lie != Lie::Manifest)
        })
        .await;
        newcomer.close().await;
        client.close().await;
        deceiver.end().await;
    });
    let log = network.logged(3);
    assert!(log.contains("state sync complete"), "{log}");
    network.stop_all();
    assert_evidence(&network, lie);
    log
}

/// What only somebody with the chain can tell is kept for such.
fn assert_evidence(network: &Processes, lie: Lie) {
    let kept = std::fs::read(network.dir(3).join("evidence-1-false_image")).ok();
    assert_eq!(kept.is_some(), lie == Lie::Manifest);
    if let Some(bytes) = kept {
        let signed = SignedManifest::decode(&bytes).unwrap();
        let genesis = network.genesis.block();
        let (report, verdict) = verify::verify_snapshot(&network.dir(1), &genesis, signed, &mut |_| ()).unwrap();
        let SnapshotVerdict::False(guilty) = verdict else {
            panic!("{verdict:?}, {report:?}")
        };
        assert_eq!((guilty.slot, guilty.node.node.as_str()), (Slot(1), "node1"));
    }
}

/// Nobody but the first node is named, and what it did.
fn assert_named(log: &str, word: &str, expected: &str) {
    let named: Vec<&str> = log.lines().filter(|line| line.contains(word)).collect();
    assert_eq!(named.len(), 1, "{log}");
    assert!(named[0].contains("node1") && named[0].contains(expected), "{log}");
}

#[test]
fn a_false_chunk_is_refused_and_comes_from_another_node() {
    assert_named(&deceived(Lie::Chunk), "sent invalid sync data", "invalid chunk");
}

#[test]
fn a_false_manifest_is_refused_and_another_node_gives_its_own() {
    assert_named(&deceived(Lie::Manifest), "sent invalid sync data", "invalid manifest");
}

#[test]
fn false_headers_are_refused_and_come_from_another_node() {
    assert_named(&deceived(Lie::Headers), "sent invalid sync data", "invalid headers");
}

#[test]
fn an_image_of_a_height_that_nobody_reaches_is_given_up_for_that_of_another_node() {
    assert_named(
        &deceived(Lie::Height),
        "snapshot is unusable",
        "the download has stalled",
    );
}

#[test]
fn a_node_that_keeps_no_promise_holds_nobody_up() {
    let log = deceived(Lie::Promise);
    assert!(!log.contains("sent invalid sync data"), "{log}");
}

#[test]
fn an_image_for_which_there_is_no_room_holds_nobody_up_and_leaves_nothing() {
    let runtime = runtime();
    let _context = runtime.enter();
    let mut network = Processes::make(3, |_| {}, |_| {});
    (0..3).for_each(|node| network.launch(node));
    let client = network.client();
    let file = network.join(|config| {
        eager(config);
        config.disk.min_free_mib = 1_048_576;
    });
    runtime.block_on(async {
        grow(&network, &client).await;
        add(&client, &file).await;
        client.close().await;
    });
    network.launch(3);
    let begin = Instant::now();
    while !network.logged(3).contains("node started") {
        assert!(begin.elapsed() < Duration::from_secs(60), "{}", network.tail(3));
        std::thread::sleep(Duration::from_millis(100));
    }
    assert_eq!(
        network
            .logged(3)
            .matches("not enough free disk space for the snapshot")
            .count(),
        3
    );
    let chunks = network.dir(3).join("arrival").join("chunks");
    assert_eq!(std::fs::read_dir(chunks).unwrap().count(), 0);
    network.end_all();
}

#[test]
fn one_that_says_it_is_far_ahead_has_nobody_begin_again() {
    let runtime = runtime();
    let _context = runtime.enter();
    let mut network = Processes::make(3, |_| {}, eager);
    let deceiver = runtime.block_on(async { Deceiver::begin(&network, Lie::Ahead) });
    (1..3).for_each(|node| network.launch(node));
    // They look after five seconds, and then after ten more.
    std::thread::sleep(Duration::from_secs(18));
    runtime.block_on(deceiver.end());
    for node in 1..3 {
        assert!(
            !network.logged(node).contains("; restarting "),
            "{}",
            network.tail(node)
        );
    }
    network.stop_all();
}
